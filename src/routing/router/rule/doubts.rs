//! Valid rules that most likely do not mean what their author wants.

use super::Tree;
use crate::matcher::Matcher;

const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Adds a sentence with a remedy for each doubt.
pub(super) fn find(tree: &Tree, found: &mut Vec<String>) {
    match tree {
        Tree::Is(matcher) | Tree::IsNot(matcher) => found.extend(of_matcher(matcher)),
        Tree::All(terms) => {
            found.extend(contradiction(terms));
            terms.iter().for_each(|term| find(term, found));
        }
        Tree::Widened(_) => {}
        Tree::Any(terms) => terms.iter().for_each(|term| find(term, found)),
    }
}

fn of_matcher(matcher: &Matcher) -> Option<String> {
    if let Matcher::Method(method) = matcher {
        // Other methods are legal, so only a usual one with swapped letters is doubted.
        let name = method.arguments().concat();
        let is_anagram = |usual: &&&str| **usual != name && letters(usual) == letters(&name);
        return METHODS
            .iter()
            .find(is_anagram)
            .map(|usual| format!("{matcher}: did you mean `{usual}`?"));
    }
    let path = if let Matcher::Path(path) = matcher {
        path.literal()
    } else if let Matcher::PathPrefix(prefix) = matcher {
        prefix.literal()
    } else {
        return None;
    };
    let prefix = path.strip_suffix('*')?;
    Some(format!("{matcher} matches only a literal `*`: write PathPrefix(`{prefix}`)"))
}

fn letters(word: &str) -> Vec<u8> {
    let mut letters = word.as_bytes().to_vec();
    letters.sort_unstable();
    letters
}

/// A request has one host, one path and one method.
fn contradiction(terms: &[Tree]) -> Option<String> {
    let mut first: [Option<&Matcher>; 3] = [None; 3];
    for term in terms {
        let Tree::Is(matcher) = term else { continue };
        let kinds = [
            matches!(matcher, Matcher::Host(host) if host.0.is_exact()),
            matches!(matcher, Matcher::Path(_)),
            matches!(matcher, Matcher::Method(_)),
        ];
        let Some((first, _)) = first.iter_mut().zip(kinds).find(|(_, is_kind)| *is_kind) else {
            continue;
        };
        let first = first.get_or_insert(matcher);
        if first.to_string() != matcher.to_string() {
            return Some(format!(
                "no request matches both {first} and {matcher}: join them with `||`"
            ));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::rule::{Rule, Syntax};

    fn doubts(rule: &str) -> String {
        Rule::parse(rule, Syntax::V3).unwrap().doubts().concat()
    }

    #[test]
    fn common_mistakes_have_a_remedy() {
        assert!(doubts("Path(`/`) || Host(`a`) && Method(`GET`) && Host(`b`)").ends_with("`||`"));
        assert!(doubts("Method(`GTE`)").ends_with("did you mean `GET`?"));
        assert!(doubts("!Path(`/api/*`)").ends_with("write PathPrefix(`/api/`)"));
    }

    #[test]
    fn unusual_rules_that_work_are_not_doubted() {
        for rule in ["Host(`*.a`) && Host(`b.a`)", "Host(`a`) && !Host(`b`)", "Method(`PROPFIND`)"]
        {
            assert_eq!(doubts(rule), "", "{rule}");
        }
    }
}
