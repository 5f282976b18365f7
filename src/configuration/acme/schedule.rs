//! What is to be ordered, renewed and given up, and when to look again. Pure: time is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use sha2::{Digest as _, Sha256};

use super::leaf::Leaf;
use super::renewal_info;
use super::state::{Place, Record, RenewalInfo, WAIT_MAX, id};

/// Exponential backoff after failures: the first pause, in seconds.
const PAUSE: u64 = 60;
/// The longest.
const PAUSE_MAX: u64 = 24 * 3600;

/// Between two renewals of a name that nobody has asked for, in seconds; less for what lives shortly.
const AGAIN: u64 = 24 * 3600;

/// Certificates that live shorter are renewed after half of their lifetime, as Let's Encrypt recommends.
const SHORT_LIFETIME: u64 = 10 * 24 * 3600;
/// How long the failure of an on-demand name is kept, for its backoff and its state.
const ON_DEMAND_MEMORY: u64 = 7 * 24 * 3600;

/// The options of a resolver that works, in seconds.
#[derive(Debug, Clone)]
pub(crate) struct Policy {
    /// How long an unused certificate is still renewed.
    pub keep_unused: u64,
    /// The longest lifetime that renewal times are calculated from.
    pub lifetime_max: u64,
    pub proves_wildcards: bool,
    pub is_on_demand: bool,
}

/// What the decision goes by. It is about a selection of the certificates, so that its cost is independent of their number.
pub(crate) struct Facts<'a> {
    /// Resolver and names of certificates that may be missing.
    pub wanted: &'a BTreeSet<(String, Vec<String>)>,
    /// All names that the configuration asks for.
    pub asked: &'a Asked,
    /// The selected certificates.
    pub held: &'a BTreeMap<Place, Leaf>,
    /// Their records, and all that have no certificate.
    pub records: &'a BTreeMap<Place, Record>,
    /// Whether any certificate that [is there to stay](is_lasting) lists exactly this name.
    pub is_listed: &'a dyn Fn(&str) -> bool,
    /// Renewals that were requested.
    pub requests: &'a BTreeMap<Place, u64>,
    /// Renewal information that is not stored yet.
    pub answers: &'a BTreeMap<Place, RenewalInfo>,
    /// Orders that are being carried out.
    pub running: &'a BTreeMap<Place, Vec<String>>,
    pub policies: &'a BTreeMap<String, Policy>,
    /// Seconds since 1970.
    pub now: u64,
}

/// What is to be done.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// To be ordered now, with their names: renewals by their expiry, then new certificates.
    pub due: Vec<(Place, Vec<String>)>,
    /// Certificates whose CA is to be asked when to renew them.
    pub queries: Vec<Place>,
    /// Records that are to be stored otherwise than they are; `None`: removed.
    pub records: BTreeMap<Place, Option<Record>>,
    /// Certificates that have ended and that nobody has asked for in long.
    pub ended: Vec<Place>,
    /// When each needs another look, in seconds since 1970.
    pub next: BTreeMap<Place, u64>,
}

impl Decision {
    fn at(&mut self, place: &Place, time: u64) {
        let next = self.next.entry(place.clone()).or_insert(time);
        *next = time.min(*next);
    }
}

/// Names that are asked for, by resolver, so that it is quickly known whether a certificate is of use.
#[derive(Default)]
pub(crate) struct Asked(BTreeMap<String, BTreeSet<String>>);

impl Asked {
    pub(crate) fn of(wanted: &BTreeSet<(String, Vec<String>)>) -> Self {
        let mut asked = Self::default();
        for (resolver, names) in wanted {
            let known = asked.0.entry(resolver.clone()).or_default();
            known.extend(
                names.iter().cloned().chain(names.iter().filter_map(|name| wildcard_for(name))),
            );
        }
        asked
    }

    /// True if somebody asks `resolver` for one of `names`, or for a name that one of them covers.
    pub(crate) fn any(&self, resolver: &str, names: &[String]) -> bool {
        self.0.get(resolver).is_some_and(|known| names.iter().any(|name| known.contains(name)))
    }

    /// What a certificate for `names` is renewed for after a failure: a name that nobody asks for any more, and that
    /// cannot be proved, must not end the others.
    fn still(&self, resolver: &str, names: &[String]) -> Vec<String> {
        let still = |name: &&String| self.any(resolver, std::slice::from_ref(*name));
        let asked: Vec<String> = names.iter().filter(still).cloned().collect();
        if asked.is_empty() { names.to_vec() } else { asked }
    }
}

fn wildcard_for(name: &str) -> Option<String> {
    name.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// Whether `is_listed` holds for `name` or for the wildcard that covers it.
pub(crate) fn is_covered(is_listed: &dyn Fn(&str) -> bool, name: &str) -> bool {
    is_listed(name) || wildcard_for(name).is_some_and(|wildcard| is_listed(&wildcard))
}

pub(crate) fn decide(facts: &Facts<'_>) -> Decision {
    let mut decision = Decision::default();
    let mut wanted = missing(facts);
    for (place, leaf) in facts.held {
        wanted
            .extend(review(facts, place, leaf, &mut decision).map(|names| (place.clone(), names)));
    }
    for (place, names) in wanted {
        if facts.running.contains_key(&place) {
            continue;
        }
        let not_before = facts.records.get(&place).map_or(0, |record| record.not_before(facts.now));
        if not_before <= facts.now || facts.requests.contains_key(&place) {
            decision.due.push((place, names));
        } else {
            decision.at(&place, not_before);
        }
    }
    decision
        .due
        .sort_by_key(|(place, _)| facts.held.get(place).map_or(u64::MAX, |it| it.not_after));
    abandoned(facts, &mut decision);
    decision
}

/// Whether a certificate is still renewed. The names of one that is not may be asked of another resolver, and must have
/// their next certificate before it expires. `unused_since` is from its record.
pub(crate) fn is_lasting(
    policy: Option<&Policy>,
    is_asked: bool,
    unused_since: u64,
    now: u64,
) -> bool {
    let since = if unused_since == 0 { now } else { unused_since.min(now) };
    is_asked
        || policy.is_some_and(|it| it.is_on_demand || since.saturating_add(it.keep_unused) > now)
}

/// Names that no certificate covers, as the certificates that they will have.
fn missing(facts: &Facts<'_>) -> BTreeMap<Place, Vec<String>> {
    let mut coming: BTreeSet<&str> = facts.running.values().flatten().map(String::as_str).collect();
    let mut missing = BTreeMap::new();
    // Wildcards first: what they cover is not ordered by itself.
    let wild = |names: &[String]| names.iter().any(|name| name.starts_with("*."));
    let mut wanted: Vec<_> = facts.wanted.iter().collect();
    wanted.sort_by_key(|(_, names)| !wild(names));
    for (resolver, names) in wanted {
        let Some(policy) = facts.policies.get(resolver) else { continue };
        let is_there = |name: &str| coming.contains(name) || (facts.is_listed)(name);
        let open: Vec<String> =
            names.iter().filter(|name| !is_covered(&is_there, name)).cloned().collect();
        let open = without_redundant(&open);
        if open.is_empty() {
            continue;
        }
        let place = (resolver.clone(), id(&open));
        // A name that is also asked for alone does not wait for an order that fails, nor for a wildcard that cannot be
        // validated. It does wait for other wildcards: hundreds of single orders would use up the CA's limits.
        let fails = facts.records.get(&place).is_some_and(|record| record.failures > 0);
        let waits =
            |name: &&String| if name.starts_with("*.") { policy.proves_wildcards } else { !fails };
        let ordered = names.iter().filter(|name| open.contains(name));
        coming.extend(ordered.filter(waits).map(String::as_str));
        missing.insert(place, open);
    }
    missing
}

/// Let's Encrypt rejects an order with a name that a wildcard of the same order covers.
fn without_redundant(names: &[String]) -> Vec<String> {
    let is_redundant =
        |name: &String| wildcard_for(name).is_some_and(|it| it != *name && names.contains(&it));
    names.iter().filter(|name| !is_redundant(name)).cloned().collect()
}

/// Brings the record of a certificate up to date. Returns its names if it must be renewed.
fn review(
    facts: &Facts<'_>,
    place: &Place,
    leaf: &Leaf,
    decision: &mut Decision,
) -> Option<Vec<String>> {
    let (policy, now) = (facts.policies.get(&place.0)?, facts.now);
    let record = facts.records.get(place).cloned().unwrap_or_default();
    let is_asked = facts.asked.any(&place.0, &leaf.names);
    let dropped = !is_lasting(Some(policy), is_asked, record.unused_since, now);
    // An on-demand certificate is ordered again by the next handshake.
    if leaf.not_after <= now && (dropped || (policy.is_on_demand && !is_asked)) {
        decision.ended.push(place.clone());
        decision.records.insert(place.clone(), None);
        return None;
    }
    let unused_since = match record.unused_since {
        _ if is_asked || policy.is_on_demand => 0,
        0 => now,
        // The clock may have been put back.
        since => since.min(now),
    };
    let info = facts.answers.get(place).or(record.renewal_info.as_ref());
    let info = info.filter(|info| info.certificate == renewal_info::tag(&leaf.identifier));
    // RFC 9773, 4.3: never about an expired certificate.
    let can_query = !leaf.identifier.is_empty() && leaf.not_after > now && !dropped;
    let awaits_info = can_query && info.is_none();
    let window = info.and_then(|info| info.window);
    // "Renew now", as after a revocation, is obeyed once even for a certificate that has just been issued.
    let guard = if window.is_some() && !record.was_early { 0 } else { soonest(&record, leaf, now) };
    let renew_at = renewal(policy, &place.1, leaf, window).max(guard);
    let is_requested = record.requested || facts.requests.contains_key(place);
    let due = !dropped && (is_requested || (renew_at <= now && !awaits_info));
    let next = Record {
        names: if record.names.is_empty() { &leaf.names } else { &record.names }.clone(),
        // Otherwise its certificate is there, and only the end of the order was not noted.
        order: record.order.clone().filter(|_| due || awaits_info),
        unused_since,
        renew_at: if dropped { 0 } else { renew_at },
        renewal_info: info.cloned(),
        ..record.clone()
    };
    let names = if record.failures > 0 {
        facts.asked.still(&place.0, &next.names)
    } else {
        next.names.clone()
    };
    if !facts.running.contains_key(place) {
        match info.map_or(0, |info| renewal_info::next_query(info, now)) {
            _ if !can_query => {}
            time if time <= now => decision.queries.push(place.clone()),
            time => decision.at(place, time),
        }
        if next != record {
            decision.records.insert(place.clone(), Some(next));
        }
    }
    let unused_until = (unused_since > 0).then(|| unused_since.saturating_add(policy.keep_unused));
    let times = [Some(leaf.not_after), Some(renew_at).filter(|_| !dropped), unused_until];
    if let Some(time) = times.into_iter().flatten().filter(|time| *time > now).min() {
        decision.at(place, time);
    }
    due.then(|| without_redundant(&names))
}

/// When a certificate is renewed: in the CA's window, else after two thirds of its lifetime, a little earlier for some.
fn renewal(policy: &Policy, id: &str, leaf: &Leaf, window: Option<(u64, u64)>) -> u64 {
    let life = leaf.not_after.saturating_sub(leaf.not_before);
    if let Some((start, end)) = window {
        let advised = start.saturating_add(share(id, end.saturating_sub(start)));
        return advised.min(leaf.not_after.saturating_sub(life / 10));
    }
    let counted = life.min(policy.lifetime_max);
    let age = if life < SHORT_LIFETIME { (life / 2).min(counted / 3 * 2) } else { counted / 3 * 2 };
    leaf.not_before.saturating_add(age).saturating_sub(share(id, counted / 20))
}

/// Before this time nothing is renewed again. Where the clock is months ahead, or an authority names a time that has gone
/// for what it has just issued, a certificate would be ordered for ever.
pub(crate) fn soonest(record: &Record, leaf: &Leaf, now: u64) -> u64 {
    let life = leaf.not_after.saturating_sub(leaf.not_before);
    match record.issued_at {
        // The clock has been put back.
        issued_at if issued_at > now => 0,
        issued_at => issued_at.saturating_add((life / 3).min(AGAIN)),
    }
}

/// A part of `whole` that is always the same for the same name, so that names are spread and peers agree.
pub(crate) fn share(name: &str, whole: u64) -> u64 {
    let digest: [u8; 32] = Sha256::digest(name).into();
    let number = digest.iter().take(4).fold(0, |number, byte| number << 8 | u64::from(*byte));
    // Below 2³², so that the product fits for thousands of years.
    whole.saturating_mul(number) >> 32
}

/// Records of certificates that never came and that nobody asks for any more, or not for these names together: some are in
/// another certificate.
fn abandoned(facts: &Facts<'_>, decision: &mut Decision) {
    for (place, record) in facts.records {
        if facts.held.contains_key(place) || facts.running.contains_key(place) {
            continue;
        }
        let is_on_demand = facts.policies.get(&place.0).is_some_and(|policy| policy.is_on_demand);
        let since = record.order.as_ref().map_or(0, |order| order.since).max(record.failed_at);
        let is_remembered = is_on_demand && since.abs_diff(facts.now) < ON_DEMAND_MEMORY;
        let is_wanted = is_remembered || facts.asked.any(&place.0, &record.names);
        if !is_wanted || record.names.iter().any(|name| is_covered(facts.is_listed, name)) {
            decision.records.insert(place.clone(), None);
        }
    }
}

/// How long to wait after so many failures: a minute, doubling, a day at most; longer where the authority wants it. What
/// lives for a day only, as `life` says of the certificate that is there, must not end between two tries.
pub(crate) fn pause(failures: u32, after: Option<u64>, life: Option<u64>) -> u64 {
    let longest = life.map_or(PAUSE_MAX, |life| (life / 24).clamp(PAUSE, PAUSE_MAX));
    let backoff = Backoff::new(Duration::from_secs(PAUSE), Duration::from_secs(longest));
    backoff
        .base_delay(failures.saturating_sub(1))
        .as_secs()
        .max(after.unwrap_or_default().min(WAIT_MAX))
}

#[cfg(test)]
mod tests;
