//! Resolves conflicts between routers that require different TLS options for one host on one entry point.
//!
//! A handshake knows only the host, so a host can have only one set of options. Traefik documents this under "TLS
//! options" of routers.
//!
//! This differs from Traefik: if one of the conflicting options requests client certificates, the host still requests
//! them; Traefik falls back to the default options, which do not. If the options require different CAs, or one of them
//! does not exist, the host rejects handshakes. Other hosts of the same routers keep their options.
//!
//! For example, the routers `a` and `b` both serve `example.com` on `websecure`, with different `tls.options`. Each is
//! replaced there by a copy, such as `websecure-conflicted-a@file`, whose warning says which options the host gets.
//!
//! Terms:
//!
//! - A *draft* is a router that is still being compiled. It collects the results and errors of each step.
//! - A *site* is a host on one entry point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::reason::{Kind, Reason};
use pontoon_config::text::Text;
use pontoon_router::Rule;

use super::object_report::Status;
use super::routers::compiled::CompiledRouter;
use super::routers::draft::{Context, Draft};
use super::tls::{ConflictResolution, DEFAULT};

/// The prefix of each message, as in Traefik.
const CONFLICT: &str = "router's TLSOptions configuration is conflicting with other routers on the same entrypoint and host";

/// An entry point's name, and a host on that entry point.
type Site = (Text, String);

/// Returns the sites for which routers require different TLS options, with the names of those options. `staying` are
/// the compiled routers that the drafts do not replace.
pub(super) fn find<'a>(
    drafts: &[Draft],
    staying: impl Iterator<Item = &'a Arc<CompiledRouter>>,
) -> BTreeMap<Site, BTreeSet<Text>> {
    let mut requested: BTreeMap<Site, BTreeSet<Text>> = BTreeMap::new();
    let mut require = |entry_point_names: &[Text], rule: Option<&Arc<Rule>>, options: &Text| {
        let hosts = rule.map_or_default(|rule| rule.hosts());
        for entry_point in entry_point_names {
            for host in &hosts {
                let site = (entry_point.clone(), host.clone());
                requested.entry(site).or_default().insert(options.clone());
            }
        }
    };

    for draft in drafts.iter().filter(|draft| terminates_tls(draft)) {
        require(&draft.valid_entry_points, draft.rule.as_ref(), &draft.tls_options);
    }
    for router in staying {
        if let Some(options) = router.tls_options_name() {
            require(router.report.valid_entry_points(), router.rule.as_ref(), options);
        }
    }
    requested.retain(|_, options| options.len() > 1);
    requested
}

/// Whether the router terminates TLS. The `tls` option of a child router (one with `parentRefs`) is ignored, since only
/// routers without a parent take part in handshakes.
fn terminates_tls(draft: &Draft) -> bool {
    draft.options.tls.is_some() && !draft.is_child()
}

/// Splits off a renamed copy of each conflicting router for each affected entry point, and records the outcome on that
/// copy. Returns whether there are conflicts.
pub(super) fn resolve(context: &Context<'_>, drafts: &mut Vec<Draft>) -> bool {
    if drafts.iter().all(|draft| draft.tls_options == DEFAULT) {
        return false;
    }
    let conflicts = find(drafts, std::iter::empty());
    if conflicts.is_empty() {
        return false;
    }

    let resolve_site = |(site, requested): (Site, BTreeSet<Text>)| {
        let requested: Vec<&Text> = requested.iter().collect();
        (site, context.tls.resolve_conflict(&requested))
    };
    let conflicts: BTreeMap<Site, ConflictResolution> =
        conflicts.into_iter().map(resolve_site).collect();

    let mut resulting = Vec::with_capacity(drafts.len());
    for mut draft in std::mem::take(drafts) {
        if !terminates_tls(&draft) {
            resulting.push(draft);
            continue;
        }

        let mut unaffected = Vec::new();
        let mut has_conflict = false;
        for entry_point in &draft.entry_points {
            let site = |host: &String| (entry_point.clone(), host.clone());
            let hosts = draft.hosts.iter().map(|host| (&**host, conflicts.get(&site(host))));
            let hosts: Vec<(&str, Option<&ConflictResolution>)> = hosts.collect();
            if hosts.iter().all(|(_, resolution)| resolution.is_none()) {
                unaffected.push(entry_point.clone());
                continue;
            }
            has_conflict = true;
            resulting.push(conflicting_copy(
                &draft,
                entry_point,
                &hosts,
                context.settings.strict_tls_options,
            ));
        }

        // The router keeps its name on the entry points without a conflict, if there are any.
        if has_conflict {
            draft.valid_entry_points.retain(|entry_point| unaffected.contains(entry_point));
            draft.entry_points = unaffected.into();
        }
        if !has_conflict || !draft.entry_points.is_empty() {
            resulting.push(draft);
        }
    }
    *drafts = resulting;
    true
}

/// Returns the copy of a router for one entry point on which it conflicts, with a warning for each outcome.
///
/// `hosts` has the outcome for each of the router's hosts, or `None` for a host without a conflict. `strict` is the
/// option `core.strictTLSOptions`, with which any conflict disables the router.
fn conflicting_copy(
    draft: &Draft,
    entry_point: &Text,
    hosts: &[(&str, Option<&ConflictResolution>)],
    strict: bool,
) -> Draft {
    let mut draft = draft.clone();
    draft.name = format!("{entry_point}-conflicted-{}", draft.name).into();
    draft.valid_entry_points.retain(|name| name == entry_point);
    draft.entry_points = vec![entry_point.clone()].into();

    // Group the conflicting hosts by their outcome, so that each outcome gets one warning.
    let mut outcomes: BTreeMap<&ConflictResolution, Vec<&str>> = BTreeMap::new();
    for (host, resolution) in hosts {
        if let Some(resolution) = resolution {
            outcomes.entry(resolution).or_default().push(host);
        }
    }

    // The router stays enabled if at least one of its hosts still accepts handshakes.
    let mut is_served = hosts.iter().any(|(_, resolution)| resolution.is_none());
    for (resolution, names) in &outcomes {
        let names = names.join(", ");
        let reason = match resolution {
            _ if strict => {
                format!("{CONFLICT} ({names}), which core.strictTLSOptions forbids").into()
            }
            ConflictResolution::Use(options) => {
                is_served = true;
                let instead = if *options == draft.tls_options { "" } else { "instead " };
                format!("{CONFLICT}, {options} TLS options will be used {instead}for {names}")
                    .into()
            }
            ConflictResolution::Missing(options) => {
                let text = format!(
                    "{CONFLICT}, and {options} does not exist: connections for {names} are rejected"
                );
                Reason::missing(Kind::TlsOptions, options, text)
            }
            ConflictResolution::Incompatible => format!(
                "{CONFLICT}, and no client certificate can satisfy all of them: connections for \
                 {names} are rejected"
            )
            .into(),
        };
        draft.warn(reason);
    }
    if strict || !is_served {
        draft.status = Status::Disabled;
    }

    // If there is a single outcome, which applies to all the router's hosts and selects other options than the router's
    // own, the API shows the selected options instead of the configured ones.
    if let ([(ConflictResolution::Use(options), names)], Some(tls)) =
        (&*outcomes.into_iter().collect::<Vec<_>>(), &mut Arc::make_mut(&mut draft.options).tls)
        && names.len() == hosts.len()
        && *options != draft.tls_options
    {
        tls.options = options.to_string();
    }
    draft
}
