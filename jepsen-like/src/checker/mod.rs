//! What must hold, and what did not. One file for each property; none of them knows a peer or a network.
//!
//! Each says of a history what is wrong with it, in words for people. A history in which nothing happened is wrong,
//! too, since it shows nothing.

pub(crate) mod agreement;
pub(crate) mod budgets;
pub(crate) mod certificates;
pub(crate) mod changes;
pub(crate) mod guards;
pub(crate) mod limits;
pub(crate) mod linearizable;
pub(crate) mod members;
pub(crate) mod provider;
pub(crate) mod registers;
pub(crate) mod sessions;
pub(crate) mod sets;
pub(crate) mod traffic;
pub(crate) mod watch;

use crate::journal::History;
use crate::peers::PEERS;
use crate::workload::{self, Workload};

/// Name and what it says.
pub(crate) const CHECKERS: &[(&str, &str)] = &[
    ("registers", "no acknowledged write is lost or reordered; reads follow the revisions"),
    ("linearizable", "an order of all operations explains each answer (Wing and Gong's search)"),
    ("changes", "each acknowledged write stands in the history of every peer"),
    ("sets", "no acknowledged element is lost, and none is there by half"),
    ("watch", "each change is told once and in order, across connections and peers"),
    ("traffic", "no proxied request is lost at a peer that is not down, no byte of it differs"),
    ("limits", "no window has more requests than burst, average and slack allow (P7)"),
    ("sessions", "no session leaves its server (P8)"),
    ("provider", "nothing that an old leader polled comes after its successor's"),
    ("certificates", "each name has one certificate, issued once, which every peer serves"),
    ("members", "who joins gets a vote, who is to go is gone"),
    ("budgets", "no team gets more than its quota and 2 %, or far less; no text is doubled"),
    ("plugin", "each request is served, and none without the plugin's mark"),
    ("firewall", "no forbidden request reaches the server, each harmless one does"),
    ("agreement", "all peers end with equal documents and equal plans"),
];

/// The limit that the workload `limits` has put in force.
pub(crate) const LIMIT: limits::Limit = limits::Limit {
    average: workload::limits::AVERAGE as f64,
    burst: workload::limits::BURST as f64,
    peers: PEERS,
};

/// What all checkers say of a run, each about what it did; with the checker's name before it.
pub(crate) fn judge(history: &History) -> Vec<String> {
    let History { operations, outages, .. } = history;
    let mut wrong = Vec::new();
    let mut say = |name: &str, found: Vec<String>| {
        wrong.extend(found.into_iter().map(|text| format!("{name}: {text}")));
    };
    let has = |workload| history.plan.has(workload);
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
        say("traffic", traffic::check(&history.answered, &history.losses, outages));
    }
    if has(Workload::Limits) {
        say("limits", limits::check(&history.passed, outages, LIMIT));
    }
    if has(Workload::Sessions) {
        say("sessions", sessions::check(&history.visits, &history.troubles));
    }
    if has(Workload::Provider) {
        say("provider", provider::check(&history.seen, outages));
    }
    // Peers are asked for them at the end, which a run that broke off has not reached.
    if has(Workload::Certificates) && !history.ends.is_empty() {
        say("certificates", certificates::check(&history.certificates));
    }
    if has(Workload::Members) {
        say("members", members::check(&history.stays));
    }
    if has(Workload::Budgets) {
        say("budgets", budgets::check(history));
    }
    for guard in history.plan.workloads.iter().filter_map(|workload| workload.guard()) {
        let seen = history.guarded.get(&guard).cloned().unwrap_or_default();
        say(guard.name(), guards::check(guard, &seen, outages));
    }
    say("agreement", agreement::check(&history.ends));
    wrong
}
