//! Diagnoses certificates that expire soon, have expired, are not valid yet, or cannot be obtained.
//!
//! Each [`Finding`] becomes an entry of `GET /api/problems`. A certificate comes either from a provider, such as a
//! file, or from a resolver. The [`Inventory`] is the replicated state of the resolvers: their certificates, and an
//! [`OrderRecord`] of each order.

use std::collections::BTreeMap;

use pontoon_acme::inventory::Inventory;
use pontoon_acme::state::{OrderRecord, split_key};
use pontoon_acme::status::impaired;
use pontoon_base::date;
use pontoon_compile::Compiled;
use pontoon_startup::Startup;
use pontoon_tls::Pair;
use pontoon_tls::selection::Selector;

use super::finding::{Finding, Findings, Severity};
use crate::certificates::{
    Expiry, fingerprint, handshake_selector, is_in_use, is_served_in_handshakes, now_seconds,
};

const SECONDS_PER_DAY: i64 = 24 * 3600;
/// The kinds of problems that this module reports in several places.
const CERTIFICATE_EXPIRING: &str = "certificate_expiring";
pub(crate) const CERTIFICATE_PREMATURE: &str = "certificate_premature";
pub(crate) const CA_UNAVAILABLE_HINT: &str =
    "Check the CA's status, its URL and the leader's network.";

/// How a certificate gets replaced before it expires.
#[derive(Clone, Copy)]
enum Renewal<'a> {
    /// It comes from a provider, so an operator has to replace it.
    Manual,
    /// The named resolver renews it.
    ByResolver(&'a str),
    /// Its renewal order fails.
    OrderFailing(&'a OrderRecord),
    /// The named resolver issued it, but is not configured on this peer.
    MissingResolver(&'a str),
}

/// Adds the findings about the certificates of providers and of resolvers, and about failing orders.
pub(super) fn inspect(
    compiled: &Compiled,
    inventory: &Inventory,
    startup: &Startup,
    findings: &mut Findings,
) {
    let selector = handshake_selector(compiled, inventory);
    let now = selector.now;
    for pair in compiled.listed_certificates.iter() {
        inspect_provider_certificate(selector, pair, findings);
    }

    let mut failing_orders: BTreeMap<_, _> =
        inventory.pending_or_failing_orders().filter(|(_, order)| order.is_failing()).collect();
    for certificate in inventory.certificates().values() {
        let failing_order = failing_orders.remove(&certificate.key);
        let expiry = Expiry::classify(certificate.not_before, certificate.pair.not_after, now);
        // Skip a certificate that is fine, and one that nothing uses.
        let is_fine = failing_order.is_none() && expiry == Expiry::Distant;
        if is_fine || !is_in_use(compiled, inventory, certificate) {
            continue;
        }
        let is_rejected_by_clients = expiry == Expiry::Passed || certificate.is_revoked();
        let severity = if is_rejected_by_clients { Severity::Bad } else { Severity::Warn };
        let (resolver, _id) = certificate.scoped_id();
        let renewal = match &failing_order {
            Some(order) => Renewal::OrderFailing(order),
            None if startup.certificates_resolvers.contains_key(&resolver) => {
                Renewal::ByResolver(&resolver)
            }
            None => Renewal::MissingResolver(&resolver),
        };
        findings.push_with(severity, CERTIFICATE_EXPIRING, || {
            expiry_finding(severity, &certificate.pair, renewal)
        });
    }

    // The remaining failing orders have no certificate at all.
    for (key, order) in &failing_orders {
        let (resolver, _id) = split_key(key);
        // `failures` does not count attempts that ran into an outage of the CA. So a failing order with 0 `failures`
        // only waits for its CA, which the problem `ca_unavailable` already reports.
        if order.failures == 0 && has_no_available_ca(inventory, &resolver, now.cast_unsigned()) {
            continue;
        }
        findings.push_with(Severity::Bad, "certificate_missing", || {
            let name = order.names.iter().min().map_or_default(String::as_str);
            let title = format!("There is no certificate for {name}");
            let detail = format!("The resolver {resolver} cannot obtain it: {}", order.last_error);
            let finding = Finding::new(Severity::Bad, "certificates", name, "certificate_missing");
            Finding {
                since: time_of_failure(order),
                hosts: order.names.clone(),
                ..finding.with_text(title, detail, failing_order_hint(order))
            }
        });
    }
}

/// Inspects a certificate from a provider. One that no handshake gets has no findings.
fn inspect_provider_certificate(selector: Selector<'_>, pair: &Pair, findings: &mut Findings) {
    let expiry = Expiry::classify(pair.not_before, pair.not_after, selector.now);
    let is_premature = pair.not_before > selector.now;
    let is_fine = expiry == Expiry::Distant && !is_premature;
    if is_fine || !is_served_in_handshakes(selector, pair) {
        return;
    }
    if is_premature {
        findings.push(not_yet_valid_finding(pair));
    } else if expiry == Expiry::Passed {
        findings.push_with(Severity::Bad, CERTIFICATE_EXPIRING, || {
            expiry_finding(Severity::Bad, pair, Renewal::Manual)
        });
    } else if !has_successor(selector, pair) {
        findings.push_with(Severity::Warn, CERTIFICATE_EXPIRING, || {
            expiry_finding(Severity::Warn, pair, Renewal::Manual)
        });
    }
}

/// Whether `pair` has a successor: a certificate for the same names that is not valid yet, but becomes valid before
/// `pair` expires, and is not about to expire itself by then.
fn has_successor(selector: Selector<'_>, pair: &Pair) -> bool {
    // This selector tells which certificate a handshake would get at the moment when `pair` expires.
    let at_expiry = Selector { now: pair.not_after, ..selector };
    pair.names.first().and_then(|name| at_expiry.find(name)).is_some_and(|next| {
        next.names == pair.names
            && (selector.now..=at_expiry.now).contains(&next.not_before)
            && Expiry::classify(next.not_before, next.not_after, at_expiry.now) == Expiry::Distant
    })
}

fn not_yet_valid_finding(pair: &Pair) -> Finding {
    let name = pair.names.first().map_or("", String::as_str);
    let fingerprint = fingerprint(pair).unwrap_or_default();
    let finding = Finding::new(Severity::Bad, "certificates", &fingerprint, CERTIFICATE_PREMATURE);
    Finding { hosts: pair.names.clone(), ..finding }.with_text(
        format!("The certificate of {name} is not valid yet"),
        format!("Clients reject it until {}.", date::rfc3339(pair.not_before)),
        "Use the previous one until then, or correct this machine's clock.".to_owned(),
    )
}

/// Whether none of the resolver's CAs accepts orders for new names at this time.
fn has_no_available_ca(inventory: &Inventory, resolver: &str, time: u64) -> bool {
    impaired(inventory, time).any(|(name, status)| {
        // An incident is an outage or a rate limit of a CA. `new_names_from` is the time from which new names can be
        // ordered again, or 0 if some CA takes such orders now.
        name == resolver && !status.incidents.is_empty() && status.new_names_from > 0
    })
}

fn time_of_failure(order: &OrderRecord) -> Option<i64> {
    i64::try_from(order.failed_at).ok().filter(|time| *time > 0)
}

/// The remedy for a failing order, with the time of its next retry.
pub(crate) fn failing_order_hint(order: &OrderRecord) -> String {
    let retry_time = i64::try_from(order.next_try).ok().filter(|time| *time > now_seconds());
    let retry_sentence =
        retry_time.map(|time| format!(" The next retry is at {}.", date::rfc3339(time)));
    let advice = if order.failures == 0 {
        CA_UNAVAILABLE_HINT
    } else if order.has_failed_tls_challenge() {
        "`tlsChallenge` cannot pass a CDN, tunnel or load balancer that ends TLS: there, the resolver needs `httpChallenge` or \
         `dnsChallenge`, which the next retry uses. Check also that the names lead to this cluster on port 443."
    } else {
        "Check that its names resolve to this cluster, and that the CA is reachable."
    };
    // The advice about a local CA or a local name is more specific, so it takes precedence.
    let advice = super::roots::local_name_or_ca_hint(order).unwrap_or_else(|| advice.to_owned());
    format!("{advice}{}", retry_sentence.unwrap_or_default())
}

/// The finding about a certificate that expires soon or has expired. Its text depends on who should renew it.
fn expiry_finding(severity: Severity, pair: &Pair, renewal: Renewal<'_>) -> Finding {
    let start = pair.not_before;
    let end = pair.not_after;
    let name = pair.names.first().cloned().unwrap_or_else(|| pair.common_name());
    let days_left = (end - now_seconds()) / SECONDS_PER_DAY;
    let lifetime_days = (end - start) / SECONDS_PER_DAY;
    let remaining = match end - now_seconds() {
        ..=0 => "It has expired: clients reject it.".to_owned(),
        1..SECONDS_PER_DAY => "Less than a day is left.".to_owned(),
        _ => format!("Days left: {days_left} of {lifetime_days}."),
    };
    let title_with = |text: &str| format!("The certificate of {name} {text}");
    let expiry_state = if end <= now_seconds() { "has expired" } else { "expires soon" };

    let (title, detail, hint, since) = match renewal {
        Renewal::OrderFailing(order) => {
            let detail = format!("{remaining} {}", order.last_error);
            (
                title_with("cannot be renewed"),
                detail,
                failing_order_hint(order),
                time_of_failure(order),
            )
        }
        Renewal::MissingResolver(resolver) => {
            let detail = format!("{remaining} Its resolver {resolver} is no longer configured.");
            let hint =
                "Restore the resolver, or name another one in the router's `tls.certResolver`.";
            (title_with(expiry_state), detail, hint.to_owned(), None)
        }
        Renewal::ByResolver(resolver) => {
            let hint = format!(
                "The resolver {resolver} should renew it; if it does not, check the leader's log."
            );
            (title_with(expiry_state), remaining, hint, None)
        }
        Renewal::Manual => {
            let detail = format!("{remaining} No resolver renews it.");
            (title_with(expiry_state), detail, "Replace it with a new one.".to_owned(), None)
        }
    };
    let fingerprint = fingerprint(pair).unwrap_or_default();
    let finding = Finding::new(severity, "certificates", &fingerprint, CERTIFICATE_EXPIRING);
    Finding { since, hosts: pair.names.clone(), ..finding.with_text(title, detail, hint) }
}
