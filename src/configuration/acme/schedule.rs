//! Decides which certificates to order, renew and drop, and when to check again. It is pure: the time is an argument.

mod missing;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_base::backoff::Backoff;
use sha2::{Digest as _, Sha256};

use super::coverage::{Coverage, Held};
use super::leaf::Leaf;
use super::policy::Policy;
use super::renewal_info;
use super::state::{Place, Record, RenewalInfo, WAIT_MAX, place_of};
use super::wanted::{Group, without_redundant};

/// Exponential backoff after failures: the first pause, in seconds.
const PAUSE: u64 = 60;
/// The longest.
const PAUSE_MAX: u64 = 24 * 3600;

/// The delay between the rejection of an on-demand name and a renewal that a visitor triggers.
const RETURN_PAUSE: u64 = 5;

/// The minimum time between two automatic renewals of a name, in seconds. It is less for short-lived certificates.
const AGAIN: u64 = 24 * 3600;

/// Certificates that live shorter are renewed after half of their lifetime, as Let's Encrypt recommends.
const SHORT_LIFETIME: u64 = 10 * 24 * 3600;
/// How long the failure of an on-demand name is kept, for its backoff and its state.
const ON_DEMAND_MEMORY: u64 = 7 * 24 * 3600;
/// After this many failures, which take a week, an on-demand name is retried only for a visitor, and an expired certificate
/// that no rule names is given up.
const ON_DEMAND_FAILURES_MAX: u32 = 17;

/// The input of a decision. It is about a selection of the certificates, so that its cost is independent of their number.
pub(crate) struct Facts<'a> {
    pub coverage: &'a Coverage<'a>,
    /// Configured names that may need an order.
    pub uncovered: &'a BTreeSet<Group>,
    /// The selected certificates.
    pub held: &'a [Held<'a>],
    /// Renewal information that is not stored yet.
    pub renewal_infos: &'a BTreeMap<Place, RenewalInfo>,
    /// Orders that are being carried out.
    pub running: &'a BTreeMap<Place, Vec<String>>,
}

/// The actions that are due.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// To be ordered now, each with the record to start from: renewals by their expiry, then new certificates.
    pub due: Vec<(Place, Record)>,
    /// Certificates whose renewal information must be fetched.
    pub queries: Vec<Place>,
    /// Records to update; `None` deletes one.
    pub records: BTreeMap<Place, Option<Record>>,
    /// Expired certificates that have long been unused.
    pub ended: Vec<Place>,
    /// The time of each one's next check, in seconds since 1970.
    pub next: BTreeMap<Place, u64>,
}

impl Decision {
    fn at(&mut self, place: &Place, time: u64) {
        let next = self.next.entry(place.clone()).or_insert(time);
        *next = time.min(*next);
    }
}

pub(crate) fn decide(facts: &Facts<'_>) -> Decision {
    let (coverage, mut decision) = (facts.coverage, Decision::default());
    let (inventory, now) = (coverage.inventory, coverage.now);
    let unsettled = inventory.unsettled().map(|(key, record)| (place_of(key), record));
    let (pending, failing_renewals): (BTreeMap<_, _>, _) =
        unsettled.partition(|(place, _)| inventory.at(place).is_none());
    let mut orders = missing::orders(facts, &pending, &failing_renewals);
    for (place, record) in pending {
        let is_planned = orders.contains_key(&place) || facts.running.contains_key(&place);
        if !is_planned && is_abandoned(coverage, &place, &record) {
            decision.records.insert(place, None);
        }
    }
    for held in facts.held.iter().filter(|held| !facts.running.contains_key(&held.place)) {
        if has_ended(coverage, held) {
            decision.ended.push(held.place.clone());
            decision.records.insert(held.place.clone(), None);
        } else if let Some(record) = review(facts, held, &mut decision) {
            orders.insert(held.place.clone(), record);
        }
    }
    orders.retain(|place, _| !facts.running.contains_key(place));
    for (place, record) in orders {
        let not_before = record.not_before(now);
        if not_before <= now || inventory.has_open_request(&place.0, &place.1) {
            decision.due.push((place, record));
        } else {
            decision.at(&place, not_before);
        }
    }
    decision.due.sort_by_cached_key(|(place, _)| {
        inventory.at(place).map_or(i64::MAX, |it| it.pair.not_after)
    });
    decision
}

/// Whether a certificate is no longer valid, and will neither be renewed nor missed.
fn has_ended(coverage: &Coverage<'_>, held: &Held<'_>) -> bool {
    let is_withdrawn = held.record.departed && held.certificate.is_revoked();
    if held.record.failures >= ON_DEMAND_FAILURES_MAX
        && held.certificate.is_expired(coverage.now)
        && coverage.is_only_matched(held)
    {
        return true;
    }
    if held.is_used || !(is_withdrawn || held.certificate.is_expired(coverage.now)) {
        return false;
    }
    match held.policy {
        // The next handshake orders it again, if it is allowed.
        Some(policy) if policy.is_on_demand => {
            held.record.departed
                || held.record.failures >= ON_DEMAND_FAILURES_MAX
                || coverage.has_moved(held)
        }
        Some(_) => !coverage.is_renewed(held) && !coverage.is_last_resort(held),
        // Its resolver may be missing on this peer only.
        None => coverage.has_moved(held) && !coverage.is_last_resort(held),
    }
}

/// Brings the record of a certificate up to date. Returns the record for its order if it must be renewed.
fn review(facts: &Facts<'_>, held: &Held<'_>, decision: &mut Decision) -> Option<Record> {
    let (coverage, leaf, mut record) =
        (facts.coverage, held.certificate.leaf(), held.record.clone());
    record.superseded =
        held.names().iter().filter(|name| coverage.is_superseded(held, name)).cloned().collect();
    let mut times = vec![leaf.not_after, held.urgency_time()];
    times.extend((!held.is_used || held.policy.is_none()).then(|| held.handover_time()));
    let mut is_due = false;
    if let Some(policy) = held.policy {
        if record.names.is_empty() {
            record.names = leaf.names;
        }
        note_use(coverage, held, policy, &mut record);
        is_due = plan_renewal(facts, held, policy, &mut record, decision);
        times.push(record.renew_at);
        times.extend(
            (record.unused_since > 0)
                .then(|| record.unused_since.saturating_add(policy.keep_unused)),
        );
    }
    if let Some(time) = times.into_iter().filter(|time| *time > coverage.now).min() {
        decision.at(&held.place, time);
    }
    if record != coverage.inventory.order(&held.certificate.key).unwrap_or_default() {
        decision.records.insert(held.place.clone(), Some(record.clone()));
    }
    let names = is_due.then(|| names_to_renew(coverage, held, &record))?;
    Some(record.with_names(names))
}

/// Notes the CA of an imported certificate, since when one is unused, and that a customer has returned.
fn note_use(coverage: &Coverage<'_>, held: &Held<'_>, policy: &Policy, record: &mut Record) {
    if let Some(directory) = policy.directory(&record.directory) {
        directory.clone_into(&mut record.directory);
    } else if record.directory.is_empty() && policy.is_staging() == held.certificate.is_staging() {
        // An assumption, without which a later change of `caServer` would go unnoticed.
        policy.ca_server().clone_into(&mut record.directory);
    }
    record.unused_since = match record.unused_since {
        _ if held.is_used || policy.is_on_demand => 0,
        0 => coverage.now,
        // The clock may have been put back.
        since => since.min(coverage.now),
    };
    if !record.departed {
        return;
    }
    let is_allowed = record.names.iter().any(|name| coverage.is_allowed(&held.place.0, name));
    if (is_allowed || held.is_used) && record.ca_failures > 0 {
        // Its renewal still waits for the CA, so the error remains.
        record.departed = false;
    } else if held.is_used || is_allowed || !policy.is_on_demand {
        record.clear_failures();
    } else if coverage.is_demanded(&held.place) {
        // Not without a pause, because `ask` may respond differently to the leader.
        let next_try = record.failed_at.saturating_add(RETURN_PAUSE);
        record.clear_failures();
        record.next_try = next_try;
    }
}

/// Sets the time of the renewal, and plans the query for the CA's advice. Returns whether the renewal is due.
fn plan_renewal(
    facts: &Facts<'_>,
    held: &Held<'_>,
    policy: &Policy,
    record: &mut Record,
    decision: &mut Decision,
) -> bool {
    let (coverage, place, leaf) = (facts.coverage, &held.place, held.certificate.leaf());
    let (now, is_renewed, is_revoked) =
        (coverage.now, coverage.is_renewed(held), held.certificate.is_revoked());
    let info = facts.renewal_infos.get(place).cloned().or(record.renewal_info.take());
    let info = info.filter(|info| info.certificate == renewal_info::tag(&leaf.identifier));
    let is_issuer_configured = !held.has_wrong_ca()
        && (record.directory.is_empty() || policy.directory(&record.directory).is_some());
    // RFC 9773, 4.3: never about an expired certificate.
    let can_query = !leaf.identifier.is_empty()
        && policy.local_key.is_none()
        && leaf.not_after > now
        && is_renewed
        && is_issuer_configured
        && !is_revoked;
    match info.as_ref().map_or(0, |info| renewal_info::next_query(info, now)) {
        _ if !can_query => {}
        time if time <= now => decision.queries.push(place.clone()),
        time => decision.at(place, time),
    }
    let window = info.as_ref().and_then(|info| info.window);
    // A revocation, or the advice to renew now, is followed once even for a certificate that has just been issued.
    let is_exempt = (is_revoked || window.is_some()) && !record.was_early;
    let guard = if is_exempt { 0 } else { soonest(record, &leaf, now) };
    // Constant, so that the record is not rewritten in each decision.
    let overdue = leaf.not_before.min(now).max(1);
    record.renew_at = if !is_renewed {
        0
    } else if held.has_wrong_ca() && (held.is_used || policy.is_on_demand) {
        overdue
    } else if is_revoked {
        overdue.max(guard)
    } else {
        renewal(policy, &place.1, &leaf, window).max(guard)
    };
    let awaits_info = can_query && info.is_none();
    record.renewal_info = info;
    let is_requested = record.requested || coverage.inventory.has_open_request(&place.0, &place.1);
    let is_due = is_renewed && (is_requested || (record.renew_at <= now && !awaits_info));
    if !is_due && !awaits_info {
        // The certificate has arrived, or the reason for the order is gone.
        record.order = None;
        if record.failures > 0 && !record.departed {
            record.clear_failures();
        }
    }
    is_due
}

/// After a failure, a renewal omits the names that are unused or have another certificate by now.
fn names_to_renew(coverage: &Coverage<'_>, held: &Held<'_>, record: &Record) -> Vec<String> {
    let is_needed = |name: &String| coverage.is_needed(held, name);
    let mut names = record.names.clone();
    // A name that an earlier retry omitted may be wanted again.
    names.extend(
        held.names().iter().filter(|name| !record.names.contains(name) && is_needed(name)).cloned(),
    );
    if record.failures > 0 && names.iter().any(is_needed) {
        names.retain(is_needed);
    } else if record.failures > 0 && held.is_used {
        // Only unused names were left to fail.
        names = held.names().to_vec();
        names.retain(|name| coverage.wanted.uses(&held.place.0, name));
    } else if held.policy.is_some_and(|policy| policy.is_on_demand) {
        names = without_suspects(names, held.names(), record);
    }
    without_redundant(&names)
}

/// The names to retry of an on-demand certificate that lists `all`. A customer may have moved away and still be allowed. If not,
/// the next handshake orders the omitted name by itself.
fn without_suspects(mut names: Vec<String>, all: &[String], record: &Record) -> Vec<String> {
    if record.suspects_any_name() {
        names.truncate(names.len().div_ceil(2));
        return names;
    }
    let others = |among: &[String]| -> Vec<String> {
        among.iter().filter(|name| !record.failed_names.contains(name)).cloned().collect()
    };
    [others(&names), others(all)].into_iter().find(|others| !others.is_empty()).unwrap_or(names)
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

/// The earliest time for another renewal. Without it, a clock that is months ahead, or a CA that suggests a past time for a new
/// certificate, would cause endless orders.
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

/// Whether the names of a record without a certificate are no longer needed, or not together.
fn is_abandoned(coverage: &Coverage<'_>, place: &Place, record: &Record) -> bool {
    let is_needed =
        |name: &String| coverage.wanted.has(&place.0, name) && !coverage.is_covered(&place.0, name);
    let is_configured = !record.names.is_empty() && record.names.iter().all(is_needed);
    let is_remembered = missing::is_on_demand(coverage, place, record)
        && !coverage.is_demand_met(&place.0, &place.1)
        && (record.failures < ON_DEMAND_FAILURES_MAX
            || record.failed_at.abs_diff(coverage.now) < ON_DEMAND_MEMORY);
    !is_configured && !is_remembered
}

/// The backoff after `failures` failures: one minute, doubling up to a day, or longer if the CA demands it. `life` is the
/// current certificate's lifetime; a short-lived one must not expire between two attempts.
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
