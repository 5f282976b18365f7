//! Finds the operations that a checker cites in a finding.
//!
//! A finding reads `CHECKER: TEXT`. In the text, `[FROM to TO, ACTOR] WHAT` cites an operation; `to TO` and the actor are optional.

use std::time::Duration;

use super::model::{Evidence, Violation};
use crate::history::{Span, Timestamp};

impl Violation {
    /// A finding without citations keeps its whole text, and has no operations.
    pub(crate) fn from_finding(finding: &str) -> Self {
        let (checker, text) = finding.split_once(": ").unwrap_or(("", finding));
        let mut pieces = text.split('[');
        let mut headline = pieces.next().unwrap_or_default().to_owned();
        let mut operations: Vec<Evidence> = Vec::new();
        for piece in pieces {
            if let Some(operation) = citation(piece) {
                operations.push(operation);
            } else {
                let text = operations.last_mut().map_or(&mut headline, |last| &mut last.text);
                text.extend(["[", piece]);
            }
        }
        for operation in &mut operations {
            operation.text = trim(&operation.text);
        }
        let text = match operations.first() {
            Some(first) if headline.is_empty() => first.text.clone(),
            Some(_) | None => trim(&headline),
        };
        Self { checker: checker.to_owned(), text, operations }
    }
}

/// `piece` follows an opening bracket.
fn citation(piece: &str) -> Option<Evidence> {
    let (inside, text) = piece.split_once(']')?;
    let (times, actor) = inside.split_once(", ").unwrap_or((inside, ""));
    let (from, to) = times.split_once(" to ").unwrap_or((times, times));
    let span = Span { from: timestamp(from)?, to: timestamp(to)? };
    Some(Evidence { span, actor: actor.to_owned(), text: text.to_owned() })
}

fn timestamp(text: &str) -> Option<Timestamp> {
    let seconds = text.strip_suffix('s')?.parse().ok()?;
    Some(Timestamp(0).after(Duration::try_from_secs_f64(seconds).ok()?))
}

/// Removes the punctuation that joined a text to the next citation.
fn trim(text: &str) -> String {
    text.trim().trim_end_matches(" /").trim_end_matches(':').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Action, Operation, Outcome};

    #[test]
    fn cited_operations_are_found() {
        let read = |second| Operation {
            client: 4,
            peer: 0,
            register: 2,
            action: Action::Read,
            start: Timestamp::second(second),
            end: Timestamp::second(second + 1),
            outcome: Outcome::Ok { revision: 9, value: second },
        };
        let finding = format!("registers: two values at one revision: {} / {}", read(1), read(5));
        let evidence = |second| Evidence {
            span: Span::from_seconds(second, second + 1),
            actor: "client 4, peer 1".to_owned(),
            text: format!("read register 2: {second} at 9"),
        };
        let expected = Violation {
            checker: "registers".to_owned(),
            text: "two values at one revision".to_owned(),
            operations: vec![evidence(1), evidence(5)],
        };
        assert_eq!(Violation::from_finding(&finding), expected);
    }

    #[test]
    fn other_brackets_stay_in_the_text() {
        let cited = Violation::from_finding("sets: [2.000s] elements are lost: [1, 2] [-1s] [");
        assert_eq!(cited.text, "elements are lost: [1, 2] [-1s] [");
        assert_eq!(cited.operations.len(), 1);
        let plain = Violation::from_finding("agreement: they differ: [1] / [2]");
        assert_eq!((plain.text.as_str(), plain.operations.len()), ("they differ: [1] / [2]", 0));
    }
}
