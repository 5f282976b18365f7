//! Roots of local CAs that expire, or no longer match their options, and local names that are sent to an ACME CA.

use pontoon_acme::local::{self, Chain, root};
use pontoon_acme::options::LocalCa;
use pontoon_acme::state::Record;
use pontoon_base::{clock, date};
use pontoon_config::local_names::is_local;

use super::finding::{Finding, Findings, Severity};
use crate::ControlPlane;

/// In seconds. Every client has to install the successor, which takes longer than a renewal.
const WARNING_MAX: u64 = 180 * 24 * 3600;

pub(super) fn inspect(plane: &ControlPlane, findings: &mut Findings) {
    let (inventory, startup) = (plane.store.inventory(), plane.features.startup.borrow().clone());
    for (resolver, options) in &startup.certificates_resolvers {
        let Some(options) = &options.local_ca else { continue };
        let Some(chain) = root::chain(&inventory, resolver, options) else { continue };
        if let Some(finding) = validity(resolver, options, &chain, clock::now().as_secs()) {
            findings.push(finding);
        }
        if !options.is_provided()
            && options.subtrees().is_ok_and(|it| !chain.is_constrained_to(&it))
        {
            let detail = "It was generated for other `localCA.domains`. A name must now be within both, \
                and clients trust the root for the earlier ones.";
            let finding =
                Finding::new(Severity::Warn, "certificatesResolvers", resolver, "root_outdated");
            findings.push(finding.with_text(
                format!("The root of the resolver {resolver} does not match its domains"),
                detail.to_owned(),
                replacement(resolver, options),
            ));
        }
    }
}

fn validity(resolver: &str, options: &LocalCa, chain: &Chain, now: u64) -> Option<Finding> {
    let (start, end) = (chain.not_before(), chain.not_after());
    let warning = end.saturating_sub(WARNING_MAX.min(end.saturating_sub(start) / 4));
    let (severity, verdict, effect, time) = if now >= end {
        (Severity::Bad, "has expired", "since", end)
    } else if now >= warning {
        (Severity::Warn, "expires soon", "from", end)
    } else if now < start {
        (Severity::Bad, "is not valid yet", "until", start)
    } else {
        return None;
    };
    Some(Finding::new(severity, "certificatesResolvers", resolver, "root_expiring").with_text(
        format!("The CA certificate of the resolver {resolver} {verdict}"),
        format!("Clients reject all that it has issued {effect} {}.", date::rfc3339(time)),
        replacement(resolver, options),
    ))
}

fn replacement(resolver: &str, options: &LocalCa) -> String {
    if options.is_provided() {
        return "Replace `certFile` and `keyFile` on every peer, and run `pontoon reload`."
            .to_owned();
    }
    format!(
        "Run `pontoon certificate root {resolver} --replace`, and have all clients trust the new root."
    )
}

/// The remedy for a failing order that a local CA has rejected, or that one should issue.
pub(super) fn order_hint(record: &Record) -> Option<String> {
    if record.failed_ca_server.starts_with(local::SCHEME) {
        return Some("Correct the name, or the resolver's `localCA`.".to_owned());
    }
    let name = record.names.iter().find(|name| is_local(name))?;
    Some(format!(
        "No public CA issues certificates for {name}. Add `local: {{localCA: {{}}}}` to `certificatesResolvers`, reload, \
         and trust the root that `pontoon certificate root` prints. If the CA is a private one, check that it reaches this name."
    ))
}
