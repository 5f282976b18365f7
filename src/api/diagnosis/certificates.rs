//! Certificates that expire soon, or cannot be obtained.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_acme::customers::is_needed;
use pontoon_acme::inventory::Inventory;
use pontoon_acme::state::{Record, place_of};
use pontoon_acme::status::impaired;
use pontoon_base::date;
use pontoon_tls::Pair;

use super::finding::{Finding, Findings, Severity};
use crate::certificates::{fingerprint, life, now, status};

const DAY: i64 = 24 * 3600;
pub(crate) const PREMATURE: &str = "certificate_premature";
pub(crate) const CA_HINT: &str = "Check the CA's status, its URL and the leader's network.";

/// Looks at what is served, and at what is on order.
pub(super) fn inspect(pairs: &[Arc<Pair>], inventory: &Inventory, findings: &mut Findings) {
    let time = now();
    let mut failing: BTreeMap<_, _> =
        inventory.unsettled().filter(|(_, it)| it.is_failing()).collect();
    // Another one for the same names may have taken its place.
    let mut newest: BTreeMap<&[String], &Arc<Pair>> = BTreeMap::new();
    for pair in pairs {
        let known = newest.entry(&pair.names).or_insert(pair);
        if known.not_after < pair.not_after {
            *known = pair;
        }
    }
    let is_replaced = |pair: &Pair| {
        let stored =
            pair.names.iter().take(1).flat_map(|name| inventory.listing(name)).map(|it| &it.pair);
        let mut others = stored.chain(newest.get(&*pair.names).copied());
        others.any(|other| other.names == pair.names && other.not_after > pair.not_after)
    };
    let configured = newest.values().filter_map(|pair| Some((*pair, life(pair)?.0, None)));
    let stored = inventory.certificates().values().map(|it| (&it.pair, it.not_before, Some(it)));
    for (pair, start, stored) in configured.chain(stored) {
        if stored.is_none() && start > time && is_preferred(pairs, pair, time) {
            findings.push(premature(pair, start));
        }
        let key = stored.map(|it| &it.key);
        let (failed, status) =
            (key.and_then(|key| failing.remove(key)), status(start, pair.not_after, time));
        let matters = || match stored {
            Some(certificate) => is_needed(inventory, certificate, time.cast_unsigned()),
            None => !is_replaced(pair),
        };
        if (failed.is_some() || status != "enabled") && matters() {
            let is_rejected = status == "expired" || stored.is_some_and(|it| it.is_revoked());
            let severity = if is_rejected { Severity::Bad } else { Severity::Warn };
            findings.add(severity, "certificate_expiring", || {
                let order = key.map(|key| (place_of(key).0, failed.unwrap_or_default()));
                served(
                    severity,
                    pair,
                    start,
                    pair.not_after,
                    order.as_ref().map(|(resolver, it)| (&**resolver, it)),
                )
            });
        }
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

/// Of those with the same names, the first one is served until it expires.
fn is_preferred(pairs: &[Arc<Pair>], pair: &Arc<Pair>, time: i64) -> bool {
    let first = pairs.iter().find(|it| it.names == pair.names && it.not_after > time);
    first.is_some_and(|first| Arc::ptr_eq(first, pair))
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

fn served(
    severity: Severity,
    pair: &Pair,
    start: i64,
    end: i64,
    order: Option<(&str, &Record)>,
) -> Finding {
    let name = pair.names.first().cloned().unwrap_or_else(|| pair.common_name());
    let (left, life) = ((end - now()) / DAY, (end - start) / DAY);
    let left = match end - now() {
        ..=0 => "It has expired: clients reject it.".to_owned(),
        1..DAY => "Less than a day is left.".to_owned(),
        _ => format!("Days left: {left} of {life}."),
    };
    let what = |text: &str| format!("The certificate of {name} {text}");
    let ends = if end <= now() { "has expired" } else { "expires soon" };
    let (title, detail, hint, since) = match order {
        Some((_, record)) if record.is_failing() => {
            let detail = format!("{left} {}", record.last_error);
            (what("cannot be renewed"), detail, retry_hint(record), failed_at(record))
        }
        Some((resolver, _)) => {
            let hint = format!(
                "The resolver {resolver} should renew it; if it does not, check the leader's log."
            );
            (what(ends), left, hint, None)
        }
        None => {
            let detail = format!("{left} No resolver renews it.");
            (what(ends), detail, "Replace it with a new one.".to_owned(), None)
        }
    };
    let fingerprint = fingerprint(pair).unwrap_or_default();
    let finding = Finding::new(severity, "certificates", &fingerprint, "certificate_expiring");
    Finding { since, hosts: pair.names.clone(), ..finding.with_text(title, detail, hint) }
}
