//! Checkers, one file per property. They see only the recorded history, never a peer or the network.
//!
//! Each returns the violations that it finds, as readable messages. An empty history is a violation too, since it proves
//! nothing. A message cites an operation as `[FROM to TO, ACTOR] WHAT`, which the report draws (`page/finding.rs`).

pub(crate) mod agreement;
pub(crate) mod budgets;
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod excuses;
pub(crate) mod floating;
pub(crate) mod guards;
pub(crate) mod limits;
pub(crate) mod linearizable;
pub(crate) mod liveness;
pub(crate) mod members;
pub(crate) mod protocols;
pub(crate) mod provider;
pub(crate) mod registers;
pub(crate) mod relays;
pub(crate) mod reloads;
pub(crate) mod revocations;
pub(crate) mod sessions;
pub(crate) mod sets;
pub(crate) mod slow_limits;
pub(crate) mod steering;
pub(crate) mod traffic;
pub(crate) mod watch;

use crate::journal::History;
use crate::workload::{self, Workload};
use excuses::Tally;

/// Name and what it says.
pub(crate) const CHECKERS: &[(&str, &str)] = &[
    ("registers", "no acknowledged write is lost or reordered; reads follow the revisions"),
    ("linearizable", "an order of all operations explains each response (Wing and Gong's search)"),
    ("changes", "each acknowledged write is in the history of every peer"),
    ("sets", "no acknowledged element is lost, and none is partially written"),
    ("watch", "each change is delivered once and in order, across connections and peers"),
    ("traffic", "no proxied request is lost at a peer that is not down, no byte of it differs"),
    (
        "limits",
        "no window exceeds what burst and average allow; 95 % of a load below the limit passes",
    ),
    ("slow-limits", "what a client has spent is not given again when one peer or all crash"),
    ("sessions", "no session leaves its server"),
    ("provider", "the version never goes back, and rises again after each fault"),
    ("certificates", "each order and renewal is issued once, and every peer serves it promptly"),
    ("members", "a joining peer becomes a voter, and a leaving peer is removed"),
    ("budgets", "no team gets more than `onNoQuorum` allows, or far less; no text is duplicated"),
    ("plugin", "each request is served, and none without the plugin's mark"),
    ("firewall", "no forbidden request reaches the server, and every harmless one does"),
    ("relays", "only its owner connects to a server, and every peer that reaches it serves it"),
    ("reloads", "each reload succeeds, keeps connections open, and applies to their next request"),
    ("floating", "no floating address is on two peers at once"),
    ("protocols", "no HTTP/2, HTTP/3, WebSocket or gRPC stream breaks at a peer that is not down"),
    ("resumption", "every peer resumes the TLS sessions of every other"),
    ("steering", "DNS answers, /ready/fit and published records never keep naming only dead peers"),
    (
        "liveness",
        "a majority accepts writes under a stable leader; other peers are current or not ready",
    ),
    ("agreement", "all peers have equal documents and plans, before and after they are restarted"),
    ("excuses", "no checker excuses most of its checks"),
];

/// The limit that the workload `limits` has put in force.
pub(crate) fn limit(history: &History) -> limits::Limit {
    limits::Limit {
        average: workload::limits::AVERAGE.into(),
        burst: workload::limits::BURST.into(),
        peers: history.plan.peers,
    }
}

fn check_upper_bound(history: &History) -> Vec<String> {
    let limit = limit(history);
    limits::check(&history.passed, &limits::allowances(history, limit), limit)
}

/// Runs the checkers for the workloads of a run. Each violation comes with its checker's name.
pub(crate) fn check_all(history: &History) -> Vec<String> {
    let History { operations, outages, stalls, .. } = history;
    let (absences, has) = (history.absences(), |workload| history.plan.has(workload));
    // Some things are only known at the end, which a run that broke off has not reached.
    let ended = !history.ends.is_empty();
    let mut wrong = Vec::new();
    let mut say = |name: &str, found: Vec<String>| {
        wrong.extend(found.into_iter().map(|text| format!("{name}: {text}")));
    };
    if has(Workload::Documents) {
        say("registers", registers::check(operations));
        say("linearizable", linearizable::check(operations));
    }
    if has(Workload::Changes) {
        say("changes", history.changes.check(operations).0);
    }
    if has(Workload::Sets) {
        say("sets", sets::check(&history.adds, &history.lists));
    }
    if has(Workload::Watch) {
        say("watch", watch::check(&history.told, operations, workload::watch::WATCHERS));
    }
    if has(Workload::Traffic) {
        say("traffic", traffic::check(&history.answered, &history.losses, &absences, stalls));
    }
    if has(Workload::Limits) {
        say("limits", check_upper_bound(history));
    }
    if has(Workload::Limits) && ended {
        say("limits", limits::check_offers(&history.offers, stalls));
        say("limits", limits::check_sparse(&history.sparse_loads, stalls));
    }
    if has(Workload::SlowLimits) && ended {
        say("slow-limits", slow_limits::check(history));
    }
    if has(Workload::Sessions) {
        say("sessions", sessions::check(history));
    }
    if has(Workload::Provider) {
        say("provider", provider::check(&history.seen, outages));
        say("provider", provider::check_progress(history));
    }
    if has(Workload::Certificates) && ended {
        say("certificates", certificates::check(history));
    }
    if has(Workload::Members) {
        say("members", members::check(&history.stays));
    }
    if has(Workload::Budgets) {
        say("budgets", budgets::check(history));
    }
    if has(Workload::Relays) {
        say("relays", relays::check(history));
    }
    if has(Workload::Reloads) {
        say("reloads", reloads::check(history));
    }
    check_ingress(history, &mut say);
    for guard in history.plan.workloads.iter().filter_map(|workload| workload.guard()) {
        let seen = history.guarded.get(&guard).cloned().unwrap_or_default();
        say(guard.name(), guards::check(guard, &seen, &absences, stalls));
    }
    for (kind, seen) in history.revoked.iter().filter(|_| ended) {
        say(kind.name(), revocations::check(seen, &history.troubles));
    }
    say("liveness", liveness::check(history));
    say("agreement before the restart", agreement::check(&history.before_restart));
    say("agreement", agreement::check(&history.ends));
    say("excuses", excuses::check(history, &tallies(history)));
    wrong
}

/// The checkers of how clients find and reach a peer.
fn check_ingress(history: &History, say: &mut impl FnMut(&str, Vec<String>)) {
    if history.plan.has(Workload::Floating) {
        say("floating", floating::check(&workload::floating::ADDRESSES, &history.holdings));
    }
    if history.plan.has(Workload::Protocols) {
        say("protocols", protocols::check(history));
        say("resumption", protocols::check_resumption(history));
    }
    if history.plan.steers() {
        say("steering", steering::check(history));
    }
    if history.plan.steers() && !history.ends.is_empty() {
        say("steering", steering::check_coverage(history));
    }
}

/// How much each checker that has excuses has judged and excused.
pub(crate) fn tallies(history: &History) -> Vec<(&'static str, Tally)> {
    let (absences, stalls) = (history.absences(), &history.stalls);
    let mut tallies = vec![
        ("traffic", traffic::tally(&history.answered, &history.losses, &absences, stalls)),
        ("limits", limits::tally(&history.offers, stalls)),
        ("sparse limits", limits::tally_sparse(&history.sparse_loads, stalls)),
        ("sessions", sessions::tally(history)),
        ("budgets", budgets::tally(history)),
        ("relays", relays::tally(history)),
        ("reloads", reloads::tally(history)),
        ("liveness", liveness::tally(history)),
    ];
    for (guard, seen) in &history.guarded {
        let answered = [seen.served.as_slice(), &seen.refused].concat();
        tallies.push((guard.name(), traffic::tally(&answered, &seen.losses, &absences, stalls)));
    }
    tallies.extend(
        history
            .revoked
            .iter()
            .map(|(kind, seen)| (kind.name(), revocations::tally(seen, &history.troubles))),
    );
    tallies.extend(protocols::tallies(history));
    tallies.retain(|(_, tally)| tally.judged > 0);
    tallies
}
