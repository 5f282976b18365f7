//! The gate never changes a verdict.

#[path = "../tests/firewall/location.rs"]
mod location;

use proptest::prelude::*;

use super::*;
use crate::{
    Library,
    matcher::{self, Kind},
    seclang::{
        Directive,
        operator::{Condition, Operator},
    },
};

/// Writes a text that matches, assertions aside. `choose` picks a number below its argument.
fn sample(hir: &Hir, choose: &mut dyn FnMut(usize) -> usize, out: &mut Vec<u8>) {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => {}
        HirKind::Literal(literal) => out.extend(&literal.0),
        HirKind::Class(Class::Bytes(class)) => {
            let range = class.ranges()[choose(class.ranges().len())];
            out.extend((range.start()..=range.end()).nth(choose(range.len())));
        }
        HirKind::Class(Class::Unicode(class)) => {
            out.extend(class.ranges()[choose(class.ranges().len())].end().to_string().bytes());
        }
        HirKind::Capture(capture) => sample(&capture.sub, choose, out),
        HirKind::Repetition(repetition) => {
            for _ in 0..(repetition.min as usize + choose(3))
                .min(repetition.max.unwrap_or(u32::MAX) as usize)
            {
                sample(&repetition.sub, choose, out);
            }
        }
        HirKind::Concat(parts) => parts.iter().for_each(|part| sample(part, choose, out)),
        HirKind::Alternation(branches) => sample(&branches[choose(branches.len())], choose, out),
    }
}

fn gate(expressions: &[Hir]) -> Gate {
    let clauses: Vec<_> = expressions.iter().map(required).collect();
    Gate::new(&clauses.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn expression() -> impl Strategy<Value = String> {
    let atoms = vec!["a", "B", "ab", "<", "[ab]", "[^a]", r"\b", "^", "$", ".", "", "é", r"\s"];
    prop::sample::select(atoms).prop_map(String::from).prop_recursive(4, 24, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 2..5).prop_map(|parts| parts.concat()),
            prop::collection::vec(inner.clone(), 2..4)
                .prop_map(|parts| format!("({})", parts.join("|"))),
            (inner, r"[*+?]|\{2\}|").prop_map(|(part, times)| format!("(?i:{part}){times}")),
        ]
    })
}

proptest! {
    #[test]
    fn what_an_expression_matches_is_admitted(pattern in expression(), values in prop::collection::vec("[abAB< é]{0,10}", 30)) {
        let gate = gate(&[matcher::syntax(&pattern).unwrap()]);
        let regex = matcher::regex(&pattern).unwrap();
        for value in values.iter().filter(|value| regex.is_match(value)) {
            prop_assert!(gate.scan(value.as_bytes()).admits(0), "{value}");
        }
    }
}

#[test]
fn a_value_must_meet_every_clause() {
    let gate = gate(&[matcher::syntax(r"(?i)(?:sleep|wait)\s*\(").unwrap()]);
    assert_eq!(
        ["WAIT (", "sleep well", "f(x)"].map(|value| gate.scan(value.as_bytes()).admits(0)),
        [true, false, false]
    );
}

#[test]
#[ignore = "needs PONTOON_TEST_CRS"]
fn what_the_core_rule_set_matches_is_admitted() {
    let path = location::core_rule_set();
    let library = Library::read(&path).unwrap();
    let mut expressions = Vec::new();
    for statement in library.find("*.conf").into_iter().flat_map(|file| file.statements().unwrap())
    {
        if let Directive::Rule(Some(Condition { operator: Operator::Compiled(source), .. }), _) =
            &statement.directive
            && source.kind == Kind::Expression
        {
            expressions.push(matcher::syntax(&source.text).unwrap());
        }
    }
    assert!(expressions.len() > 300);
    let gate = gate(&expressions);
    let mut state = 1_u32;
    let mut choose = |count: usize| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 12) as usize % count
    };
    for (index, hir) in expressions.iter().enumerate() {
        for _ in 0..200 {
            let mut value = Vec::new();
            sample(hir, &mut choose, &mut value);
            assert!(gate.scan(&value).admits(index), "{index}: {}", value.escape_ascii());
        }
    }
}
