//! Conditions on JSON, as Traefik Hub writes them for claims, MCP policies and verdicts: ``Equals(`group`, `dev`) && !Exists(`guest`)``.

use std::borrow::Cow;

use pontoon_http::pattern::Pattern;
use pontoon_json::{Query, member, printed};
use pontoon_middleware::condition::{self, Condition, Literal, Operator, Parser};
use serde::Deserialize;
use serde_json::Value;

const FUNCTIONS: &str =
    "Equals, OneOf, Prefix, Contains, SplitContains, Regex, Exists, Lt, Lte, Gt, Gte";

#[derive(Deserialize)]
#[serde(try_from = "String")]
pub struct Predicate(Condition<Term>);

enum Term {
    Not(Box<Condition<Self>>),
    Call { subject: Subject, test: Test, operands: Vec<String> },
}

enum Subject {
    /// With one argument: what a judge has said.
    Said,
    Member(String),
    /// Of functions that begin with `JSON`, and how it was written.
    Query(Query, String),
}

enum Test {
    Equals,
    Prefix,
    Contains,
    SplitContains,
    Regex(Pattern),
    Exists,
    Compare(Operator),
}

/// What a predicate looks at.
#[derive(Clone, Copy)]
pub struct Facts<'a> {
    pub root: &'a Value,
    pub said: &'a Value,
    /// The path of what is not known yet.
    pub unknown: Option<&'a str>,
}

impl<'a> Facts<'a> {
    pub fn of(root: &'a Value) -> Self {
        Self { root, said: &Value::Null, unknown: None }
    }
}

impl TryFrom<String> for Predicate {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        condition::parse(&text, &mut term).map(Self)
    }
}

fn term(parser: &mut Parser<'_>) -> Result<Term, String> {
    if parser.eat("!") {
        return if parser.eat("!") {
            Err("duplicate `!`".to_owned())
        } else {
            Ok(Term::Not(Box::new(parser.one(&mut term)?)))
        };
    }
    let (name, literals) = parser.call()?;
    let mut operands: Vec<String> = literals
        .into_iter()
        .map(|literal| match literal {
            Literal::Text(text) => text.to_owned(),
            Literal::Integer(number) => number.to_string(),
            Literal::Float(number) => number.to_string(),
        })
        .collect();
    let plain = name.trim_start_matches("JSON");
    let subject = match operands.len() {
        0 => return Err(format!("`{name}` needs arguments")),
        _ if plain != name => {
            let path = operands.remove(0);
            Subject::Query(path.parse::<Query>().map_err(|error| error.to_string())?, path)
        }
        1 if name != "Exists" => Subject::Said,
        _ => Subject::Member(operands.remove(0)),
    };
    let test = match (plain, operands.as_slice()) {
        ("Equals", [_]) | ("OneOf", [_, ..]) => Test::Equals,
        ("Prefix", [_]) => Test::Prefix,
        ("Contains" | "StringContains", [_]) => Test::Contains,
        ("SplitContains", [_, _]) => Test::SplitContains,
        ("Regex", [pattern]) => {
            Test::Regex(Pattern::new(pattern).map_err(|error| error.to_string())?)
        }
        ("Exists", []) => Test::Exists,
        ("Lt", [_]) => Test::Compare(Operator::Less),
        ("Lte", [_]) => Test::Compare(Operator::LessOrEqual),
        ("Gt", [_]) => Test::Compare(Operator::Greater),
        ("Gte", [_]) => Test::Compare(Operator::GreaterOrEqual),
        _ => {
            return Err(format!(
                "there is no function `{name}` with these arguments; supported are {FUNCTIONS}"
            ));
        }
    };
    Ok(Term::Call { subject, test, operands })
}

impl Predicate {
    /// `assumed` is what it comes to where that depends on what is unknown.
    pub fn holds(&self, facts: Facts<'_>, assumed: bool) -> bool {
        self.0.holds(&|term| term.holds(facts, assumed))
    }

    /// The paths and queries that it reads, as they were written.
    pub fn paths(&self) -> Vec<&str> {
        paths(&self.0)
    }
}

fn paths(condition: &Condition<Term>) -> Vec<&str> {
    match condition {
        Condition::Any(parts) | Condition::All(parts) => parts.iter().flat_map(paths).collect(),
        Condition::Term(Term::Not(inner)) => paths(inner),
        Condition::Term(Term::Call { subject, operands, .. }) => {
            let own = match subject {
                Subject::Member(path) | Subject::Query(_, path) => Some(path.as_str()),
                Subject::Said => None,
            };
            let inserted = operands.iter().flat_map(|operand| operand.split("${").skip(1));
            inserted.filter_map(|rest| rest.split('}').next()).chain(own).collect()
        }
    }
}

impl Term {
    fn holds(&self, facts: Facts<'_>, assumed: bool) -> bool {
        let (subject, test, operands) = match self {
            Self::Not(inner) => return !inner.holds(&|term| term.holds(facts, !assumed)),
            Self::Call { subject, test, operands } => (subject, test, operands),
        };
        let is_unknown =
            |text: &String| facts.unknown.is_some_and(|unknown| text.contains(unknown));
        let values = match subject {
            _ if operands.iter().any(is_unknown) => return assumed,
            Subject::Member(path) if is_unknown(path) => return assumed,
            Subject::Member(path) => member(facts.root, path).into_iter().collect(),
            Subject::Query(query, _) => query.find(facts.root),
            Subject::Said => vec![facts.said],
        };
        let operands: Option<Vec<String>> =
            operands.iter().map(|operand| substituted(operand, facts.root)).collect();
        let Some(operands) = operands else { return false };
        // Models do not keep to the case that they are asked for.
        let is_loose = !matches!(subject, Subject::Member(_));
        values.into_iter().any(|value| !value.is_null() && test.holds(value, &operands, is_loose))
    }
}

/// With `${path}` filled in, once; `None` where there is nothing at a path.
fn substituted(operand: &str, root: &Value) -> Option<String> {
    let mut parts = operand.split("${");
    let first = parts.next()?.to_owned();
    parts.try_fold(first, |done, part| {
        let (path, rest) = part.split_once('}')?;
        Some(format!(
            "{done}{}{rest}",
            printed(member(root, path).filter(|value| !value.is_null())?)
        ))
    })
}

impl Test {
    fn holds(&self, value: &Value, operands: &[String], is_loose: bool) -> bool {
        let plain = |text: Cow<'_, str>| {
            if is_loose { text.trim().to_lowercase() } else { text.into_owned() }
        };
        let (text, operands) = (
            plain(printed(value)),
            operands.iter().map(|operand| plain(operand.into())).collect::<Vec<_>>(),
        );
        let first = operands.first().map_or("", String::as_str);
        match (self, value) {
            (Self::Equals | Self::Contains, Value::Array(items)) => {
                items.iter().any(|item| operands.contains(&plain(printed(item))))
            }
            (Self::Equals, _) => operands.contains(&text),
            (Self::Contains, _) => text.contains(first),
            (Self::Prefix, _) => text.starts_with(first),
            (Self::SplitContains, _) => {
                text.split(first).any(|word| operands.last().is_some_and(|wanted| word == wanted))
            }
            (Self::Regex(pattern), _) => pattern.is_match(&printed(value)),
            (Self::Exists, _) => true,
            (Self::Compare(operator), _) => {
                matches!((text.trim().parse::<f64>(), first.parse()), (Ok(left), Ok(right)) if operator.holds(left, right))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn functions_look_at_members_and_what_is_missing_holds_nothing() {
        let root = json!({"a": {"n": 5, "x.y": "dot"}, "groups": ["dev", "ops"], "scope": "read write", "max": "7", "trick": "${max}"});
        for (text, expected) in [
            ("Equals(`a.n`, `5`) && Equals(`a.x.y`, `dot`)", true),
            ("Contains(`groups`, `de`)", false),
            ("OneOf(`groups`, `x`, `ops`) && SplitContains(`scope`, ` `, `write`)", true),
            ("Lte(`a.n`, `${max}`) && !Gt(`a.n`, 5)", true),
            ("Lte(`a.n`, `${trick}`) || Prefix(`scope`, `${none}`) || Lt(`none`, 1)", false),
            ("!(Exists(`none`) || Prefix(`scope`, `write`)) && Regex(`max`, `^\\d$`)", true),
            ("JSONStringContains(\".groups[-1]\", \"OP\")", true),
        ] {
            assert_eq!(
                Predicate::try_from(text.to_owned()).unwrap().holds(Facts::of(&root), false),
                expected,
                "{text}"
            );
        }
        for text in [
            "Equal(`a`, `b`)",
            "Equals()",
            "JSONGt(`.a`)",
            &"!".repeat(100_000),
            &"!(".repeat(100_000),
        ] {
            assert!(Predicate::try_from(text.to_owned()).is_err());
        }
    }
}
