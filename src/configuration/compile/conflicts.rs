//! Resolves conflicts between routers that require different TLS options for one host on one entry point.
//!
//! Traefik: routers, TLS options. A handshake knows only the host, so a host can have only one set of options.
//!
//! Differs: if one of the conflicting options requests client certificates, the host still requests them; Traefik falls back to
//! the default options, which do not. If the options require different CAs, or one of them does not exist, the host rejects
//! handshakes. Other hosts of the same routers keep their options.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::reason::{Kind, Reason};
use pontoon_config::text::Text;
use pontoon_router::Rule;

use super::object_report::Status;
use super::routers::compiled::Kept;
use super::routers::draft::{Context, Draft};
use super::tls::{Agreed, DEFAULT};

/// The prefix of each message, as in Traefik.
const CONFLICT: &str = "router's TLSOptions configuration is conflicting with other routers on the same entrypoint and host";

/// An entry point and a host of it.
type Place = (Text, String);

/// The places for which routers require different TLS options, with those options. `staying` are the routers other than the
/// drafts.
pub(super) fn between<'a>(
    drafts: &[Draft],
    staying: impl Iterator<Item = &'a Arc<Kept>>,
) -> BTreeMap<Place, BTreeSet<Text>> {
    let mut requested: BTreeMap<Place, BTreeSet<Text>> = BTreeMap::new();
    let mut require = |using: &[Text], rule: Option<&Arc<Rule>>, options: &Text| {
        let hosts = rule.map(|rule| rule.hosts()).unwrap_or_default();
        for entry_point in using {
            for host in &hosts {
                let place = (entry_point.clone(), host.clone());
                requested.entry(place).or_default().insert(options.clone());
            }
        }
    };
    for draft in drafts.iter().filter(|draft| takes_part(draft)) {
        require(&draft.using, draft.rule.as_ref(), &draft.tls_options);
    }
    for router in staying {
        if let Some(options) = router.tls() {
            require(&router.report.using, router.rule.as_ref(), options);
        }
    }
    requested.retain(|_, options| options.len() > 1);
    requested
}

fn takes_part(draft: &Draft) -> bool {
    draft.options.tls.is_some() && !draft.is_layered()
}

/// Records the outcome on each conflicting router, separately for each affected entry point. Returns whether there are
/// conflicts.
pub(super) fn settle(context: &Context<'_>, drafts: &mut Vec<Draft>) -> bool {
    if drafts.iter().all(|draft| draft.tls_options == DEFAULT) {
        return false;
    }
    let conflicts = between(drafts, std::iter::empty());
    if conflicts.is_empty() {
        return false;
    }
    let agreed = |(place, requested): (Place, BTreeSet<Text>)| {
        let requested: Vec<&Text> = requested.iter().collect();
        (place, context.tls.agreed(&requested))
    };
    let conflicts: BTreeMap<Place, Agreed> = conflicts.into_iter().map(agreed).collect();
    let mut settled = Vec::with_capacity(drafts.len());
    for mut draft in std::mem::take(drafts) {
        let (mut calm, mut clash) = (Vec::new(), false);
        for entry_point in draft.entry_points.iter().filter(|_| takes_part(&draft)) {
            let place = |host: &String| (entry_point.clone(), host.clone());
            let found = draft.hosts.iter().map(|host| (&**host, conflicts.get(&place(host))));
            let found: Vec<(&str, Option<&Agreed>)> = found.collect();
            if found.iter().all(|(_, agreed)| agreed.is_none()) {
                calm.push(entry_point.clone());
                continue;
            }
            clash = true;
            settled.push(conflicted(
                &draft,
                entry_point,
                &found,
                context.settings.strict_tls_options,
            ));
        }
        // A router without a conflict is unchanged.
        if clash {
            draft.using.retain(|one| calm.contains(one));
            draft.entry_points = calm.into();
        }
        if !clash || !draft.entry_points.is_empty() {
            settled.push(draft);
        }
    }
    *drafts = settled;
    true
}

/// The router on one entry point, with the outcome for each of its hosts; `None` for hosts without a conflict.
fn conflicted(
    draft: &Draft,
    entry_point: &Text,
    hosts: &[(&str, Option<&Agreed>)],
    strict: bool,
) -> Draft {
    let mut draft = draft.clone();
    draft.name = format!("{entry_point}-conflicted-{}", draft.name).into();
    draft.using.retain(|one| one == entry_point);
    draft.entry_points = vec![entry_point.clone()].into();
    let mut outcomes: BTreeMap<&Agreed, Vec<&str>> = BTreeMap::new();
    for (host, agreed) in hosts {
        if let Some(agreed) = agreed {
            outcomes.entry(agreed).or_default().push(host);
        }
    }
    let mut served = hosts.iter().any(|(_, agreed)| agreed.is_none());
    for (agreed, names) in &outcomes {
        let names = names.join(", ");
        let reason = match agreed {
            _ if strict => {
                format!("{CONFLICT} ({names}), which core.strictTLSOptions forbids").into()
            }
            Agreed::On(options) => {
                served = true;
                let instead = if *options == draft.tls_options { "" } else { "instead " };
                format!("{CONFLICT}, {options} TLS options will be used {instead}for {names}")
                    .into()
            }
            Agreed::Missing(options) => {
                let text = format!(
                    "{CONFLICT}, and {options} does not exist: connections for {names} are rejected"
                );
                Reason::missing(Kind::TlsOptions, options, text)
            }
            Agreed::Nothing => format!(
                "{CONFLICT}, and no client certificate can satisfy all of them: connections for \
                 {names} are rejected"
            )
            .into(),
        };
        draft.warn(reason);
    }
    if strict || !served {
        draft.status = Status::Disabled;
    }
    // Reports the effective options if all its hosts share them.
    if let ([(Agreed::On(options), names)], Some(tls)) =
        (&*outcomes.into_iter().collect::<Vec<_>>(), &mut Arc::make_mut(&mut draft.options).tls)
        && names.len() == hosts.len()
        && *options != draft.tls_options
    {
        tls.options = options.to_string();
    }
    draft
}
