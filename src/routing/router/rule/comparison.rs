//! Compares two versions of a rule by their structure. What that does not prove is taken to be false.

use pontoon_config::host_pattern::HostPattern;

use super::{Rule, Tree};
use crate::matcher::{Host, Matcher};

/// Deeply nested rules would take exponential time.
const STEPS_MAX: u32 = 100_000;

impl Rule {
    /// Whether it matches every request that `other` matches.
    pub fn covers(&self, other: &Self) -> bool {
        let mut steps = STEPS_MAX;
        covers(&self.tree, &other.tree, &mut steps)
    }

    /// Whether it may exclude requests of `former`, other than by naming another host or an unrelated path in the same place.
    pub fn narrows(&self, former: &Self) -> bool {
        !replaces(&self.tree, &former.tree) && !self.covers(former)
    }
}

fn covers(wide: &Tree, narrow: &Tree, steps: &mut u32) -> bool {
    let Some(left) = steps.checked_sub(1) else { return false };
    *steps = left;
    match (wide, narrow) {
        (Tree::Is(Matcher::PathPrefix(prefix)), _) if prefix.literal() == "/" => true,
        (Tree::Is(wide), Tree::Is(narrow)) | (Tree::IsNot(narrow), Tree::IsNot(wide)) => {
            includes(wide, narrow)
        }
        (_, Tree::Any(terms)) => terms.iter().all(|term| covers(wide, term, steps)),
        (Tree::All(terms), _) => terms.iter().all(|term| covers(term, narrow, steps)),
        (Tree::Any(terms), _) if terms.iter().any(|term| covers(term, narrow, steps)) => true,
        (_, Tree::All(terms)) => terms.iter().any(|term| covers(wide, term, steps)),
        _ => false,
    }
}

fn includes(wide: &Matcher, narrow: &Matcher) -> bool {
    match (wide, path(narrow)) {
        (Matcher::PathPrefix(prefix), Some(path)) => path.starts_with(prefix.literal()),
        _ => wide.to_string() == narrow.to_string(),
    }
}

fn replaces(new: &Tree, old: &Tree) -> bool {
    match (new, old) {
        (Tree::All(new), Tree::All(old)) | (Tree::Any(new), Tree::Any(old)) => {
            new.len() == old.len() && new.iter().zip(old).all(|(new, old)| replaces(new, old))
        }
        (
            Tree::Is(Matcher::Host(_) | Matcher::HostRegexp(_)),
            Tree::Is(Matcher::Host(Host(HostPattern::Exact(_)))),
        ) => true,
        (Tree::Is(new), Tree::Is(old)) => {
            includes(new, old) || (path(new).and(path(old)).is_some() && !includes(old, new))
        }
        (Tree::IsNot(new), Tree::IsNot(old)) => includes(old, new),
        _ => false,
    }
}

fn path(matcher: &Matcher) -> Option<&str> {
    if let Matcher::Path(path) = matcher {
        return Some(path.literal());
    }
    if let Matcher::PathPrefix(prefix) = matcher { Some(prefix.literal()) } else { None }
}

#[cfg(test)]
mod tests {
    use crate::{Rule, Syntax};

    #[test]
    fn a_rule_is_narrowed_unless_it_is_provably_wider_or_has_moved() {
        for (old, new, expected) in [
            ("Host(`a`)", "Host(`a`) && PathPrefix(`/public`)", true),
            ("Host(`a`)", "Host(`a`) && !Path(`/metrics`)", true),
            ("Host(`a`) || Host(`b`)", "Host(`a`)", true),
            ("Host(`*.a`)", "Host(`b.a`)", true),
            ("PathPrefix(`/a`)", "PathPrefix(`/a/b`)", true),
            ("!PathPrefix(`/a/b`)", "!PathPrefix(`/a`)", true),
            ("ClientIP(`10.0.0.0/8`)", "ClientIP(`10.0.0.0/16`)", true),
            ("Header(`Key`, `a`)", "Header(`Key`, `b`)", true),
            ("Host(`a`) && Path(`/a`)", "Host(`b`) && Path(`/a`)", false),
            ("Host(`a`) && Path(`/a`)", "PathPrefix(`/a`) && (Host(`b`) || Host(`a`))", false),
            ("Host(`a`)", "Host(`a`) && PathPrefix(`/`)", false),
            ("PathPrefix(`/api`)", "PathPrefix(`/aip`)", false),
        ] {
            let [former, rule] = [old, new].map(|it| Rule::parse(it, Syntax::V3).unwrap());
            assert_eq!(rule.narrows(&former), expected, "{old} to {new}");
        }
    }
}
