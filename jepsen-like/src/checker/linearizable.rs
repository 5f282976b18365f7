//! `linearizable`: the operations on each register have a total order that explains every response and respects real time.
//!
//! This is Wing and Gong's search with Lowe's just-in-time linearization and memoization: when an operation completes, only
//! the orders in which it has taken effect are kept. Unlike `registers`, it uses only values, so wrong revisions cannot hide
//! a violation.

use std::collections::{BTreeMap, HashMap, HashSet};

use crate::history::{Action, Condition, Operation, Outcome, Timestamp};

/// Orders that are followed at once. More than some thousand only come of a history that is hopelessly wrong.
const ORDERS_MAX: usize = 200_000;

/// What an operation needs the register to hold, and what it makes of that. 0 stands for nothing.
#[derive(Debug, Clone, Copy)]
struct Effect {
    needs: Precondition,
    writes: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
enum Precondition {
    Anything,
    Something,
    Exactly(u64),
}

impl Effect {
    fn apply(self, value: u64) -> Option<u64> {
        let met = match self.needs {
            Precondition::Anything => true,
            Precondition::Something => value != 0,
            Precondition::Exactly(wanted) => value == wanted,
        };
        met.then_some(self.writes.unwrap_or(value))
    }
}

/// An operation that has taken effect between `start` and `end`.
struct Step<'a> {
    operation: &'a Operation,
    effect: Effect,
    end: Timestamp,
}

/// What is wrong with a history, register by register.
pub(crate) fn check(operations: &[Operation]) -> Vec<String> {
    let mut registers: BTreeMap<usize, Vec<&Operation>> = BTreeMap::new();
    for operation in operations {
        registers.entry(operation.register).or_default().push(operation);
    }
    registers.into_iter().filter_map(|(register, all)| search(register, &steps(&all))).collect()
}

/// What certainly took effect. Writes whose outcome is unknown did so if their value, which nobody else writes, was seen:
/// before whoever saw it first had ended. The others can be left out: nothing that was answered needs them.
fn steps<'a>(operations: &[&'a Operation]) -> Vec<Step<'a>> {
    let mut values: HashMap<u64, u64> = HashMap::from([(0, 0)]);
    for operation in operations {
        values.extend(operation.seen());
    }
    let seen = |operation: &Operation| -> Option<Effect> {
        let value = |revision: u64| values.get(&revision).copied();
        match (operation.action, &operation.outcome) {
            (Action::Read, Outcome::Ok { value, .. }) => {
                Some(Effect { needs: Precondition::Exactly(*value), writes: None })
            }
            (Action::Write { value: written, condition }, Outcome::Ok { .. }) => {
                let needs = match condition {
                    Condition::Any => Precondition::Anything,
                    Condition::Present => Precondition::Something,
                    Condition::Absent => Precondition::Exactly(0),
                    Condition::At(revision) => {
                        value(revision).map_or(Precondition::Anything, Precondition::Exactly)
                    }
                };
                Some(Effect { needs, writes: Some(written) })
            }
            // Who is refused is told what is there.
            (Action::Write { .. }, Outcome::Fail { current: Some(revision), .. }) => {
                Some(Effect { needs: Precondition::Exactly(value(*revision)?), writes: None })
            }
            _ => None,
        }
    };
    let known: Vec<Step<'_>> = operations
        .iter()
        .filter_map(|operation| {
            Some(Step { operation, effect: seen(operation)?, end: operation.end })
        })
        .collect();
    let mut first_seen: HashMap<u64, Timestamp> = HashMap::new();
    for step in &known {
        if let Precondition::Exactly(value) = step.effect.needs {
            let first = first_seen.entry(value).or_insert(step.end);
            *first = step.end.min(*first);
        }
    }
    let found = operations.iter().filter_map(|operation| {
        let (Action::Write { value, .. }, Outcome::Unknown { .. }) =
            (operation.action, &operation.outcome)
        else {
            return None;
        };
        let end = *first_seen.get(&value)?;
        let effect = Effect { needs: Precondition::Anything, writes: Some(value) };
        // Seen before it began: `registers` says so.
        Some(Step { operation, effect, end: end.max(operation.start) })
    });
    let found: Vec<Step<'_>> = found.collect();
    known.into_iter().chain(found).collect()
}

/// A value of the register, and which of the operations under way have made it so, in order of their numbers.
type Order = (u64, Vec<usize>);

fn search(register: usize, steps: &[Step<'_>]) -> Option<String> {
    // At one moment all that begins comes before all that ends: they may be in any order.
    let starts = steps.iter().enumerate().map(|(index, step)| (step.operation.start, 0, index));
    let ends = steps.iter().enumerate().map(|(index, step)| (step.end, 1, index));
    let mut events: Vec<(Timestamp, u8, usize)> = starts.chain(ends).collect();
    events.sort_unstable();
    let mut orders: HashSet<Order> = HashSet::from([(0, Vec::new())]);
    let mut under_way: Vec<usize> = Vec::new();
    for (_, kind, index) in events {
        if kind == 0 {
            under_way.push(index);
            orders = orders.into_iter().map(|order| apply_reads(order, &[index], steps)).collect();
            continue;
        }
        let before: HashSet<u64> = orders.iter().map(|(value, _)| *value).collect();
        let Some(after) = linearize(index, orders, &under_way, steps) else {
            return Some(format!("register {register}: too many possible orders to check"));
        };
        under_way.retain(|other| *other != index);
        if after.is_empty() {
            let mut before: Vec<u64> = before.into_iter().collect();
            before.sort_unstable();
            let operation = steps.get(index).map(|step| step.operation.to_string());
            return Some(format!(
                "register {register}: no order of the operations explains {}; until then it held one of {before:?}",
                operation.unwrap_or_default()
            ));
        }
        orders = after;
    }
    None
}

fn add(done: &mut Vec<usize>, index: usize) {
    let place = done.partition_point(|other| *other < index);
    if done.get(place) != Some(&index) {
        done.insert(place, index);
    }
}

/// Linearizes read-only operations as early as possible, which excludes no order and shrinks the search.
fn apply_reads(order: Order, under_way: &[usize], steps: &[Step<'_>]) -> Order {
    let (value, mut done) = order;
    for index in under_way {
        let effect = steps.get(*index).map(|step| step.effect);
        if effect.is_some_and(|effect| effect.writes.is_none() && effect.apply(value).is_some()) {
            add(&mut done, *index);
        }
    }
    (value, done)
}

/// All orders in which operation `index` has taken effect by its completion; `None` if there are too many.
fn linearize(
    index: usize,
    orders: HashSet<Order>,
    under_way: &[usize],
    steps: &[Step<'_>],
) -> Option<HashSet<Order>> {
    let mut after = HashSet::new();
    let mut tried = orders.clone();
    let mut waiting: Vec<Order> = orders.into_iter().collect();
    while let Some((value, done)) = waiting.pop() {
        if done.contains(&index) {
            let left = done.into_iter().filter(|other| *other != index).collect();
            after.insert((value, left));
            continue;
        }
        for next in under_way.iter().filter(|next| !done.contains(next)) {
            let Some(value) = steps.get(*next).and_then(|step| step.effect.apply(value)) else {
                continue;
            };
            let mut done = done.clone();
            add(&mut done, *next);
            let order = apply_reads((value, done), under_way, steps);
            if tried.insert(order.clone()) {
                waiting.push(order);
            }
        }
        if tried.len() > ORDERS_MAX {
            return None;
        }
    }
    Some(after)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::random::Random;

    fn operation(action: Action, time: Range<u64>, outcome: Outcome) -> Operation {
        let (start, end) = (Timestamp(time.start), Timestamp(time.end));
        Operation { client: 0, peer: 0, register: 0, action, start, end, outcome }
    }

    /// Revisions are ten times the value here.
    fn write(value: u64, time: Range<u64>) -> Operation {
        write_if(Condition::Any, value, time)
    }

    fn write_if(condition: Condition, value: u64, time: Range<u64>) -> Operation {
        let outcome = Outcome::Ok { revision: value * 10, value };
        operation(Action::Write { value, condition }, time, outcome)
    }

    fn read(value: u64, time: Range<u64>) -> Operation {
        operation(Action::Read, time, Outcome::Ok { revision: value * 10, value })
    }

    fn unknown(value: u64, time: Range<u64>) -> Operation {
        let action = Action::Write { value, condition: Condition::Any };
        operation(action, time, Outcome::Unknown { reason: "no answer".to_owned() })
    }

    fn refused(value: u64, time: Range<u64>, current: u64) -> Operation {
        let action = Action::Write { value, condition: Condition::At(1) };
        let outcome = Outcome::Fail { reason: "412".to_owned(), current: Some(current * 10) };
        operation(action, time, outcome)
    }

    #[track_caller]
    fn good(history: &[Operation]) {
        assert_eq!(check(history), Vec::<String>::new());
    }

    #[track_caller]
    fn bad(history: &[Operation]) {
        assert_eq!(check(history).len(), 1);
    }

    #[test]
    fn good_histories_are_accepted() {
        good(&[]);
        good(&[read(0, 0..1), write(1, 2..5), read(1, 6..7)]);
        // Two reads during a write: the old value, then the new one.
        good(&[write(1, 0..1), write(2, 2..9), read(1, 3..4), read(2, 5..6)]);
        // Both writes at once: either may be last.
        good(&[write(1, 0..9), write(2, 0..9), read(1, 10..11)]);
        good(&[write(1, 0..9), write(2, 0..9), read(2, 10..11)]);
        good(&[write_if(Condition::Absent, 1, 0..1), write_if(Condition::At(10), 2, 2..3)]);
        good(&[write(1, 0..1), refused(2, 2..3, 1), write_if(Condition::Present, 3, 4..5)]);
        // An end and a beginning at the same moment say nothing.
        good(&[write(1, 0..5), read(0, 5..6)]);
    }

    #[test]
    fn writes_of_unknown_outcome_come_late_or_never() {
        good(&[write(1, 0..1), unknown(2, 2..3), read(1, 4..5), read(1, 6..7)]);
        good(&[write(1, 0..1), unknown(2, 2..3), read(1, 4..5), read(2, 6..7)]);
        bad(&[write(1, 0..1), unknown(2, 2..3), read(2, 4..5), read(1, 6..7)]);
        bad(&[write(1, 0..1), read(2, 2..3), unknown(2, 4..5)]);
    }

    #[test]
    fn bad_histories_are_refused() {
        // Lost.
        bad(&[write(1, 0..1), write(2, 2..3), read(1, 4..5)]);
        bad(&[write(1, 0..1), read(0, 2..3)]);
        // Two readers see two writes in different orders.
        bad(&[write(1, 0..9), write(2, 0..9), read(1, 10..11), read(2, 12..13)]);
        // Stale, while a write is under way that somebody has seen.
        bad(&[write(1, 0..1), write(2, 2..9), read(2, 3..4), read(1, 5..6)]);
        // Both have found nothing, or the same value.
        bad(&[write_if(Condition::Absent, 1, 0..9), write_if(Condition::Absent, 2, 0..9)]);
        bad(&[
            write(1, 0..1),
            write_if(Condition::At(10), 2, 2..9),
            write_if(Condition::At(10), 3, 2..9),
        ]);
        // Refused by what had been written over.
        bad(&[write(1, 0..1), write(2, 2..3), refused(3, 4..5, 1)]);
    }

    /// A history that a true register made, with operations that overlap.
    fn made(seed: u64) -> Vec<Operation> {
        let mut random = Random::new(seed);
        let (mut value, mut history) = (0, Vec::new());
        for number in 1..=400_u64 {
            // It takes effect at ten times its number, somewhere between its start and its end.
            let at = number * 10;
            let before = u64::try_from(random.below(60)).unwrap();
            let after = u64::try_from(random.below(60)).unwrap();
            let time = at.saturating_sub(before)..at + after;
            match random.below(4) {
                0 => {
                    value = number;
                    history.push(write(value, time));
                }
                1 => {
                    let lost = random.percent(30);
                    value = if lost { value } else { number };
                    history.push(unknown(number, time));
                }
                _ => history.push(read(value, time)),
            }
        }
        history
    }

    #[test]
    fn what_a_true_register_answers_is_accepted_and_a_changed_answer_is_not() {
        let mut found = 0;
        for seed in 0..50 {
            let mut history = made(seed);
            good(&history);
            // The last read tells what the first one saw.
            let first = history.iter().find(|one| one.action == Action::Read).unwrap().clone();
            let last = history.iter_mut().rev().find(|one| one.action == Action::Read).unwrap();
            if last.outcome != first.outcome {
                last.outcome = first.outcome;
                found += usize::from(!check(&history).is_empty());
            }
        }
        assert!(found > 40, "{found}");
    }
}
