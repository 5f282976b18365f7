//! `sets`: every read after an element was acknowledged contains both parts of that element.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::Outcome;
use crate::journal::{Add, SetRead};

/// What is wrong.
pub(crate) fn check(adds: &[Add], lists: &[SetRead]) -> Vec<String> {
    let mut wrong = Vec::new();
    if !adds.iter().any(|add| matches!(add.outcome, Outcome::Ok { .. })) || lists.is_empty() {
        wrong.push("no element was added, or none was read: the run is inconclusive".to_owned());
    }
    let by_element: BTreeMap<u64, &Add> = adds.iter().map(|add| (add.element, add)).collect();
    for SetRead { peer, start, end, elements, halves } in lists {
        let read = format!("[{start} to {end}, peer {}]", peer + 1);
        if !halves.is_empty() {
            wrong.push(format!("{read} partially written elements: {halves:?}"));
        }
        let there: BTreeSet<u64> = elements.iter().copied().collect();
        for element in &there {
            match by_element.get(element) {
                None => wrong.push(format!("{read} {element} was never added")),
                Some(add) if matches!(add.outcome, Outcome::Fail { .. }) => {
                    wrong.push(format!("{read} {element} is present, but adding it failed"));
                }
                Some(add) if add.start > *end => {
                    wrong.push(format!("{read} {element} is present before it was added"));
                }
                Some(_) => {}
            }
        }
        let lost = adds.iter().filter(|add| {
            let acknowledged = matches!(add.outcome, Outcome::Ok { .. }) && add.end < *start;
            acknowledged && !there.contains(&add.element)
        });
        let lost: Vec<u64> = lost.map(|add| add.element).collect();
        if !lost.is_empty() {
            wrong.push(format!("{read} acknowledged elements are lost: {lost:?}"));
        }
    }
    for add in adds {
        if let Outcome::Wrong { reason } = &add.outcome {
            let (start, peer) = (add.start, add.peer + 1);
            wrong.push(format!("[{start}, peer {peer}] adding {}: {reason}", add.element));
        }
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Timestamp;

    fn add(element: u64, outcome: Outcome) -> Add {
        Add { peer: 0, element, start: Timestamp(10), end: Timestamp(20), outcome }
    }

    fn adds() -> Vec<Add> {
        let reason = "503".to_owned();
        vec![
            add(1, Outcome::Ok { revision: 5, value: 1 }),
            add(2, Outcome::Fail { reason: reason.clone(), current: None }),
            add(3, Outcome::Unknown { reason }),
        ]
    }

    fn listed(start: u64, elements: &[u64], halves: &[u64]) -> SetRead {
        let (elements, halves) = (elements.to_vec(), halves.to_vec());
        SetRead { peer: 1, start: Timestamp(start), end: Timestamp(start + 5), elements, halves }
    }

    #[test]
    fn what_was_acknowledged_is_there_and_the_unknown_may_be() {
        let lists = [listed(0, &[], &[]), listed(15, &[], &[]), listed(30, &[1], &[])];
        assert_eq!(check(&adds(), &lists), Vec::<String>::new());
        assert_eq!(check(&adds(), &[listed(30, &[1, 3], &[])]), Vec::<String>::new());
    }

    #[test]
    fn what_is_lost_halved_or_from_nowhere_is_found() {
        for (list, why) in [
            (listed(30, &[3], &[]), "are lost: [1]"),
            (listed(30, &[1], &[3]), "partially written"),
            (listed(30, &[1, 2], &[]), "adding it failed"),
            (listed(30, &[1, 9], &[]), "9 was never added"),
            (listed(0, &[3], &[]), "before it was added"),
        ] {
            let wrong = check(&adds(), &[list]);
            assert!(wrong.len() == 1 && wrong[0].contains(why), "{why}: {wrong:?}");
        }
        assert_eq!(check(&[], &[]).len(), 1);
    }
}
