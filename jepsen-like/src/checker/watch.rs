//! `watch`: a watcher receives each change exactly once and in order, even across reconnections to other peers.

use std::collections::{BTreeMap, BTreeSet};

use crate::client::register;
use crate::history::Operation;
use crate::journal::WatchEvent;

/// The contiguous events that one watcher received from revision `from` on.
struct Segment<'a> {
    watcher: usize,
    from: u64,
    changes: BTreeMap<u64, &'a [String]>,
}

impl Segment<'_> {
    fn last(&self) -> u64 {
        self.changes.last_key_value().map_or(self.from, |(revision, _)| *revision)
    }
}

/// What is wrong. `from`: the revision from which all watched.
pub(crate) fn check(told: &[WatchEvent], operations: &[Operation], watchers: usize) -> Vec<String> {
    let mut wrong = Vec::new();
    let stretches = segments(told, &mut wrong);
    let writes: Vec<&Operation> =
        operations.iter().filter(|operation| operation.acknowledged().is_some()).collect();
    for stretch in &stretches {
        for write in &writes {
            let revision = write.acknowledged().unwrap_or_default();
            if revision <= stretch.from || revision > stretch.last() {
                continue;
            }
            let name = register(write.register);
            let here = stretch.changes.get(&revision);
            if !here.is_some_and(|routers| routers.contains(&name)) {
                let watcher = stretch.watcher;
                wrong.push(format!("watcher {watcher} was not notified of a write: {write}"));
            }
        }
    }
    compare(&stretches, &mut wrong);
    let newest = writes.iter().filter_map(|write| write.acknowledged()).max().unwrap_or(0);
    for watcher in 0..watchers {
        let own = stretches.iter().filter(|stretch| stretch.watcher == watcher);
        let last = own.map(Segment::last).max().unwrap_or(0);
        if last < newest {
            wrong.push(format!("watcher {watcher} was notified only up to {last} of {newest}"));
        }
    }
    wrong
}

fn segments<'a>(told: &'a [WatchEvent], wrong: &mut Vec<String>) -> Vec<Segment<'a>> {
    let mut stretches: Vec<Segment<'a>> = Vec::new();
    for one in told {
        let WatchEvent { watcher, peer, at, revision, routers } = one;
        let current = stretches.iter_mut().rev().find(|stretch| stretch.watcher == *watcher);
        match (routers, current) {
            (Some(routers), Some(stretch)) => {
                if *revision <= stretch.last() {
                    let last = stretch.last();
                    wrong.push(format!(
                        "[{at}, peer {}] watcher {watcher} was notified of {revision} after {last}",
                        peer + 1
                    ));
                }
                stretch.changes.insert(*revision, routers);
            }
            (Some(routers), None) => {
                // What came before the first one is not known to have been watched.
                let changes = BTreeMap::from([(*revision, routers.as_slice())]);
                stretches.push(Segment { watcher: *watcher, from: revision - 1, changes });
            }
            (None, _) => {
                let changes = BTreeMap::new();
                stretches.push(Segment { watcher: *watcher, from: *revision, changes });
            }
        }
    }
    stretches
}

/// Where two watched, they were told the same.
fn compare(stretches: &[Segment<'_>], wrong: &mut Vec<String>) {
    let Some((first, others)) = stretches.split_first() else { return };
    for other in others {
        let (from, to) = (first.from.max(other.from), first.last().min(other.last()));
        if from >= to {
            continue;
        }
        let within = |stretch: &Segment<'_>| -> BTreeSet<(u64, Vec<String>)> {
            let changes = stretch.changes.range(from + 1..=to);
            changes.map(|(revision, routers)| (*revision, routers.to_vec())).collect()
        };
        let (one, two) = (within(first), within(other));
        if let Some((revision, routers)) = one.symmetric_difference(&two).next() {
            let (first, other) = (first.watcher, other.watcher);
            wrong.push(format!(
                "watchers {first} and {other} received different changes for {revision}: \
                 {routers:?}"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Condition, Outcome, Timestamp};

    fn told(watcher: usize, revision: u64, register: Option<usize>) -> WatchEvent {
        let routers = register.map(|number| vec![crate::client::register(number)]);
        WatchEvent { watcher, peer: 0, at: Timestamp(1), revision, routers }
    }

    fn write(register: usize, revision: u64) -> Operation {
        let action = Action::Write { value: revision, condition: Condition::Any };
        let outcome = Outcome::Ok { revision, value: revision };
        let (start, end) = (Timestamp(0), Timestamp(1));
        Operation { client: 0, peer: 0, register, action, start, end, outcome }
    }

    #[track_caller]
    fn refused(told: &[WatchEvent], operations: &[Operation], why: &str) {
        let wrong = check(told, operations, 2);
        assert!(wrong.iter().any(|wrong| wrong.contains(why)), "{why}: {wrong:?}");
    }

    #[test]
    fn each_change_once_and_in_order_is_accepted() {
        let all = [
            told(0, 5, Some(0)),
            told(1, 5, Some(0)),
            told(1, 7, Some(1)),
            told(0, 7, Some(1)),
            // Too slow: it begins anew.
            told(0, 20, None),
            told(0, 21, Some(0)),
            told(1, 12, Some(0)),
            told(1, 21, Some(0)),
        ];
        let writes = [write(0, 5), write(1, 7), write(0, 12), write(0, 21)];
        assert_eq!(check(&all, &writes, 2), Vec::<String>::new());
    }

    #[test]
    fn what_is_missing_repeated_or_different_is_found() {
        let one = [told(0, 5, Some(0)), told(0, 9, Some(0))];
        refused(&one, &[write(1, 7)], "was not notified of a write");
        refused(&one, &[write(1, 9)], "was not notified of a write");
        refused(&[told(0, 5, Some(0)), told(0, 5, Some(0))], &[], "was notified of 5 after 5");
        let two =
            [told(0, 5, Some(0)), told(0, 7, Some(0)), told(1, 5, Some(0)), told(1, 8, Some(0))];
        refused(&two, &[], "received different changes for 7");
        refused(&one, &[write(0, 5), write(0, 9), write(0, 11)], "only up to 9 of 11");
        refused(&one, &[write(0, 5)], "watcher 1 was notified only up to 0");
    }
}
