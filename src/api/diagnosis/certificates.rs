//! Certificates that end soon, and those that cannot be had.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_acme::state::{Record, State};
use pontoon_tls::Pair;

use super::finding::{Finding, Findings, Severity};
use crate::certificates::{SOON, fingerprint, instant, life, now, sorted, status};

const DAY: i64 = 24 * 3600;

/// Looks at what is served, and at what is on order.
pub(super) fn look(pairs: &[Arc<Pair>], orders: &State, findings: &mut Findings) {
    let mut records: BTreeMap<Vec<String>, (&str, &Record)> = BTreeMap::new();
    for ((resolver, _), record) in &orders.records {
        records.insert(sorted(&record.names), (resolver, record));
    }
    // Another one for the same names may have taken its place.
    let mut newest: BTreeMap<&[String], &Arc<Pair>> = BTreeMap::new();
    for pair in pairs {
        let known = newest.entry(&pair.names).or_insert(pair);
        if known.not_after < pair.not_after {
            *known = pair;
        }
    }
    for (names, pair) in newest {
        let order = records.remove(names);
        let fails = order.is_some_and(|(_, record)| record.failures > 0);
        if !fails && pair.not_after - now() >= SOON {
            continue;
        }
        let Some((start, end)) = life(pair) else { continue };
        let status = status(start, end, now());
        if fails || status != "enabled" {
            let severity = if status == "expired" { Severity::Bad } else { Severity::Warn };
            findings.add(severity, || served(severity, pair, start, end, order));
        }
    }
    for (names, (resolver, record)) in records {
        if record.failures > 0 {
            findings.add(Severity::Bad, || {
                let name = names.first().map(String::as_str).unwrap_or_default();
                let title = format!("There is no certificate for {name}");
                let detail =
                    format!("The resolver {resolver} cannot obtain it: {}", record.last_error);
                let finding = Finding::new(Severity::Bad, "certificates", name, "order");
                Finding { since: failed_at(record), ..finding.saying(title, detail, again(record)) }
            });
        }
    }
}

fn failed_at(record: &Record) -> Option<i64> {
    i64::try_from(record.failed_at).ok().filter(|time| *time > 0)
}

/// What to do about an order that fails.
fn again(record: &Record) -> String {
    let next = i64::try_from(record.next_try).ok().filter(|time| *time > now());
    let next = next.map(|time| format!(" The next retry is at {}.", instant(time)));
    format!(
        "Check that its names resolve to this cluster, and that the CA is reachable.{}",
        next.unwrap_or_default()
    )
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
        Some((_, record)) if record.failures > 0 => {
            let detail = format!("{left} {}", record.last_error);
            (what("cannot be renewed"), detail, again(record), failed_at(record))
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
    let finding = Finding::new(severity, "certificates", &fingerprint, "certificate");
    Finding { since, ..finding.saying(title, detail, hint) }
}
