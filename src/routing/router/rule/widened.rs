//! Cheap replacements for expensive matchers. Each matches at least what the original does, so a router that is too large to
//! compile can still keep its requests from other routers.

use pontoon_http::pattern::translate;
use regex_syntax::hir::{Hir, HirKind, Look};

use super::{MatcherKind, Syntax, Tree};
use crate::matcher::Arguments;

/// Even parsing a longer expression may take megabytes.
const PATTERN_BYTES_MAX: usize = 1024;
/// A routing table copies the paths of a rule for each of its hosts.
pub(super) const PATHS_MAX: usize = 16;

/// Matches everything.
pub(super) fn anything<M>() -> Tree<M> {
    Tree::All(Box::default())
}

/// Replaces a matcher of patterns by the domain or path prefix that they require, if they do.
pub(super) fn matcher<M: MatcherKind>(
    name: &str,
    patterns: Arguments<'_>,
    syntax: Syntax,
) -> Tree<M> {
    let widen = |pattern: &str| match name {
        "HostRegexp" => domain("Host", pattern, syntax),
        "HostSNIRegexp" => domain("HostSNI", pattern, syntax),
        "PathRegexp" | "Path" | "PathPrefix" => {
            literal("PathPrefix", &ends(pattern, syntax)?.prefix)
        }
        _ => None,
    };
    let all: Option<Vec<_>> = patterns.iter().map(|pattern| widen(pattern)).collect();
    all.map_or_else(anything, |terms| Tree::Widened(Box::new(Tree::any(terms))))
}

fn domain<M: MatcherKind>(matcher: &str, pattern: &str, syntax: Syntax) -> Option<Tree<M>> {
    let Ends { suffix, is_literal, .. } = ends(pattern.trim_start_matches("(?i)"), syntax)?;
    let is_label = |label: &str| {
        !label.is_empty()
            && label.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let name = if is_literal { &suffix } else { suffix.split_once('.')?.1 };
    if !name.split('.').all(is_label) {
        return None;
    }
    if is_literal {
        return literal(matcher, name);
    }
    // The wildcard does not match an empty first label, which the pattern may.
    Some(Tree::any(vec![
        literal(matcher, &format!("**.{name}"))?,
        literal(matcher, &format!(".{name}"))?,
    ]))
}

/// What every host that matches a regular expression ends with, in lower case; empty if that is unknown.
pub(crate) fn required_suffix(pattern: &str) -> String {
    let ends = ends(pattern.trim_start_matches("(?i)"), Syntax::V3);
    ends.map_or_default(|it| it.suffix.to_ascii_lowercase())
}

fn literal<M: MatcherKind>(matcher: &str, argument: &str) -> Option<Tree<M>> {
    M::find(matcher, Syntax::V3).filter(|_| argument.is_ascii())?.build(&[argument.into()]).ok()
}

/// What each matching text begins and ends with.
struct Ends {
    prefix: String,
    suffix: String,
    /// Both are the whole text.
    is_literal: bool,
}

fn ends(pattern: &str, syntax: Syntax) -> Option<Ends> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return None;
    }
    if syntax == Syntax::V2 {
        let (prefix, suffix) =
            (pattern.split('{').next()?.into(), pattern.rsplit('}').next()?.into());
        return Some(Ends { prefix, suffix, is_literal: !pattern.contains('{') });
    }
    let HirKind::Concat(parts) = regex_syntax::parse(&translate(pattern)).ok()?.into_kind() else {
        return None;
    };
    let (prefix, suffix) =
        (anchored(parts.iter(), Look::Start), anchored(parts.iter().rev(), Look::End));
    let is_literal = parts.len() == 3 && !prefix.is_empty() && !suffix.is_empty();
    Some(Ends { prefix, suffix, is_literal })
}

/// The literal next to `anchor`, if `parts` begin with these two.
fn anchored<'a>(mut parts: impl Iterator<Item = &'a Hir>, anchor: Look) -> String {
    match (parts.next().map(Hir::kind), parts.next().map(Hir::kind)) {
        (Some(HirKind::Look(look)), Some(HirKind::Literal(text))) if *look == anchor => {
            String::from_utf8_lossy(&text.0).into_owned()
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::get;
    use crate::{Rule, Syntax};

    #[test]
    fn a_widened_rule_matches_all_that_the_rule_does_and_keeps_its_literal_ends() {
        let hosts = ["a.test", "x.a.test", ".a.test", "xa.test", "b.test", "a.test.org"];
        let paths = ["/", "/a", "/ab", "/A", "/a/1", "/b"];
        for (syntax, text, spared) in [
            (Syntax::V3, r"HostRegexp(`^.*\.a\.test$`)", Some(("b.test", "/"))),
            (Syntax::V3, r"HostRegexp(`(?i)A\.TEST$`)", Some(("a.test.org", "/"))),
            (Syntax::V3, r"HostRegexp(`^a\.test$`)", Some(("b.test", "/"))),
            (Syntax::V3, r"HostRegexp(`a\.test`)", None),
            (Syntax::V3, r"HostRegexp(`^b|\.a\.test$`)", None),
            (Syntax::V3, "PathRegexp(`^/ab?`)", Some(("a.test", "/b"))),
            (Syntax::V3, "PathRegexp(`(?i)^/a`)", None),
            (Syntax::V3, "Host(`a.test`) && !PathRegexp(`^/a.+`)", Some(("b.test", "/"))),
            (Syntax::V3, "!(Path(`/b`) || PathRegexp(`^/a.+`))", Some(("a.test", "/b"))),
            (Syntax::V2, "HostRegexp(`{x}.a.test`, `b.test`)", Some(("xa.test", "/"))),
            (Syntax::V2, "Path(`/a/{id:[0-9]{1,2}}`, `/b`)", Some(("a.test", "/ab"))),
        ] {
            let exact = Rule::parse(text, syntax).unwrap();
            let widened = Rule::parse_widened(text, syntax).unwrap();
            assert_eq!(widened.hosts(), exact.hosts());
            for (host, path) in hosts.iter().flat_map(|host| paths.map(|path| (*host, path))) {
                let request = get(host, path);
                let matches = widened.matches(&request.target());
                assert!(matches || !exact.matches(&request.target()), "{text} misses {host}{path}");
                assert!(!matches || spared != Some((host, path)), "{text} takes {host}{path}");
            }
        }
    }
}
