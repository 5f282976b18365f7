//! Certificates that expire soon, or cannot be obtained.

use std::collections::BTreeMap;

use pontoon_acme::inventory::Inventory;
use pontoon_acme::state::{Record, place_of};
use pontoon_acme::status::impaired;
use pontoon_base::date;
use pontoon_compile::Compiled;
use pontoon_startup::Startup;
use pontoon_tls::Pair;
use pontoon_tls::selection::Selector;

use super::finding::{Finding, Findings, Severity};
use crate::certificates::{fingerprint, is_in_use, is_presented, now, selector, status};

const DAY: i64 = 24 * 3600;
const EXPIRING: &str = "certificate_expiring";
pub(crate) const PREMATURE: &str = "certificate_premature";
pub(crate) const CA_HINT: &str = "Check the CA's status, its URL and the leader's network.";

/// What replaces a certificate before it expires.
#[derive(Clone, Copy)]
enum Renewal<'a> {
    /// It is configured.
    Manual,
    By(&'a str),
    Failing(&'a Record),
    /// This peer does not have its resolver.
    MissingResolver(&'a str),
}

/// Looks at what is served, and at what is on order.
pub(super) fn inspect(
    compiled: &Compiled,
    inventory: &Inventory,
    startup: &Startup,
    findings: &mut Findings,
) {
    let selector = selector(compiled, inventory);
    let time = selector.now;
    for pair in compiled.listed_certificates.iter() {
        inspect_configured(selector, pair, findings);
    }
    let mut failing: BTreeMap<_, _> =
        inventory.unsettled().filter(|(_, it)| it.is_failing()).collect();
    for stored in inventory.certificates().values() {
        let failed = failing.remove(&stored.key);
        let status = status(stored.not_before, stored.pair.not_after, time);
        if (failed.is_none() && status == "enabled") || !is_in_use(compiled, inventory, stored) {
            continue;
        }
        let is_rejected = status == "expired" || stored.is_revoked();
        let severity = if is_rejected { Severity::Bad } else { Severity::Warn };
        let resolver = stored.place().0;
        let renewal = match &failed {
            Some(record) => Renewal::Failing(record),
            None if startup.certificates_resolvers.contains_key(&resolver) => {
                Renewal::By(&resolver)
            }
            None => Renewal::MissingResolver(&resolver),
        };
        findings.add(severity, EXPIRING, || expiring(severity, &stored.pair, renewal));
    }
    for (key, record) in &failing {
        // `ca_unavailable` stands for all names that only wait for a CA.
        if record.failures == 0 && has_no_ca(inventory, &place_of(key).0, time.cast_unsigned()) {
            continue;
        }
        findings.add(Severity::Bad, "certificate_missing", || {
            let name = record.names.iter().min().map(String::as_str).unwrap_or_default();
            let title = format!("There is no certificate for {name}");
            let detail =
                format!("The resolver {} cannot obtain it: {}", place_of(key).0, record.last_error);
            let finding = Finding::new(Severity::Bad, "certificates", name, "certificate_missing");
            Finding {
                since: failed_at(record),
                hosts: record.names.clone(),
                ..finding.with_text(title, detail, retry_hint(record))
            }
        });
    }
}

fn inspect_configured(selector: Selector<'_>, pair: &Pair, findings: &mut Findings) {
    let status = status(pair.not_before, pair.not_after, selector.now);
    let is_premature = pair.not_before > selector.now;
    if (status == "enabled" && !is_premature) || !is_presented(selector, pair) {
        return;
    }
    if is_premature {
        findings.push(premature(pair, pair.not_before));
    } else if status == "expired" {
        findings.add(Severity::Bad, EXPIRING, || expiring(Severity::Bad, pair, Renewal::Manual));
    } else if !has_successor(selector, pair) {
        findings.add(Severity::Warn, EXPIRING, || expiring(Severity::Warn, pair, Renewal::Manual));
    }
}

/// Whether a certificate for the same names, which is not valid yet, takes over in time.
fn has_successor(selector: Selector<'_>, pair: &Pair) -> bool {
    let then = Selector { now: pair.not_after, ..selector };
    pair.names.first().and_then(|name| then.find(name)).is_some_and(|next| {
        next.names == pair.names
            && (selector.now..=then.now).contains(&next.not_before)
            && status(next.not_before, next.not_after, then.now) == "enabled"
    })
}

fn premature(pair: &Pair, start: i64) -> Finding {
    let name = pair.names.first().map_or("", String::as_str);
    let fingerprint = fingerprint(pair).unwrap_or_default();
    let finding = Finding::new(Severity::Bad, "certificates", &fingerprint, PREMATURE);
    Finding { hosts: pair.names.clone(), ..finding }.with_text(
        format!("The certificate of {name} is not valid yet"),
        format!("Clients reject it until {}.", date::rfc3339(start)),
        "Use the previous one until then, or correct this machine's clock.".to_owned(),
    )
}

fn has_no_ca(inventory: &Inventory, resolver: &str, time: u64) -> bool {
    impaired(inventory, time)
        .any(|(name, it)| name == resolver && !it.incidents.is_empty() && it.new_names_from > 0)
}

fn failed_at(record: &Record) -> Option<i64> {
    i64::try_from(record.failed_at).ok().filter(|time| *time > 0)
}

/// What to do about an order that fails.
pub(crate) fn retry_hint(record: &Record) -> String {
    let next = i64::try_from(record.next_try).ok().filter(|time| *time > now());
    let next = next.map(|time| format!(" The next retry is at {}.", date::rfc3339(time)));
    let advice = if record.failures == 0 {
        CA_HINT
    } else if record.has_failed_tls_challenge() {
        "`tlsChallenge` cannot pass a CDN, tunnel or load balancer that ends TLS: there, the resolver needs `httpChallenge` or \
         `dnsChallenge`, which the next retry uses. Check also that the names lead to this cluster on port 443."
    } else {
        "Check that its names resolve to this cluster, and that the CA is reachable."
    };
    let advice = super::roots::order_hint(record).unwrap_or_else(|| advice.to_owned());
    format!("{advice}{}", next.unwrap_or_default())
}

fn expiring(severity: Severity, pair: &Pair, renewal: Renewal<'_>) -> Finding {
    let (start, end) = (pair.not_before, pair.not_after);
    let name = pair.names.first().cloned().unwrap_or_else(|| pair.common_name());
    let (left, life) = ((end - now()) / DAY, (end - start) / DAY);
    let left = match end - now() {
        ..=0 => "It has expired: clients reject it.".to_owned(),
        1..DAY => "Less than a day is left.".to_owned(),
        _ => format!("Days left: {left} of {life}."),
    };
    let what = |text: &str| format!("The certificate of {name} {text}");
    let ends = if end <= now() { "has expired" } else { "expires soon" };
    let (title, detail, hint, since) = match renewal {
        Renewal::Failing(record) => {
            let detail = format!("{left} {}", record.last_error);
            (what("cannot be renewed"), detail, retry_hint(record), failed_at(record))
        }
        Renewal::MissingResolver(resolver) => {
            let detail = format!("{left} Its resolver {resolver} is no longer configured.");
            let hint =
                "Restore the resolver, or name another one in the router's `tls.certResolver`.";
            (what(ends), detail, hint.to_owned(), None)
        }
        Renewal::By(resolver) => {
            let hint = format!(
                "The resolver {resolver} should renew it; if it does not, check the leader's log."
            );
            (what(ends), left, hint, None)
        }
        Renewal::Manual => {
            let detail = format!("{left} No resolver renews it.");
            (what(ends), detail, "Replace it with a new one.".to_owned(), None)
        }
    };
    let fingerprint = fingerprint(pair).unwrap_or_default();
    let finding = Finding::new(severity, "certificates", &fingerprint, EXPIRING);
    Finding { since, hosts: pair.names.clone(), ..finding.with_text(title, detail, hint) }
}
