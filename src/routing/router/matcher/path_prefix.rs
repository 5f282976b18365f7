//! `PathPrefix(prefix)`: the routing path begins with `prefix`, wherever its segments end: `/foo` takes `/foobar`.

use super::path::check_slash;
use super::{Arguments, Matcher, MatcherError, one};
use crate::Target;
use crate::rule::Tree;

#[derive(Debug)]
pub(crate) struct PathPrefix(Box<str>);

pub(super) fn build(arguments: Arguments<'_>) -> Result<Tree, MatcherError> {
    one(arguments, literal)
}

pub(super) fn literal(prefix: &str) -> Result<Matcher, MatcherError> {
    check_slash(prefix)?;
    Ok(Matcher::PathPrefix(PathPrefix(prefix.into())))
}

impl PathPrefix {
    /// As in a rule of v3.
    pub(super) fn arguments(&self) -> Vec<String> {
        vec![self.0.to_string()]
    }

    pub(crate) fn literal(&self) -> &str {
        &self.0
    }

    pub(super) fn matches(&self, target: &Target<'_>) -> bool {
        target.path().starts_with(self.0.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use crate::Syntax;
    use crate::matcher::testing::{error, matches};
    use crate::testing::get;

    #[test]
    fn is_a_prefix_of_the_text() {
        for (prefix, uri, is_match) in [
            ("/foo", "/foo", true),
            ("/foo", "/foobar", true),
            ("/foo/", "/foo", false),
            ("/foo", "/fo", false),
            ("/", "/%2F", true),
            ("/a/", "/a%2Fb", false),
        ] {
            let rule = format!("PathPrefix(`{prefix}`)");
            assert_eq!(matches(&rule, &get("h", uri)), is_match, "{rule} {uri}");
        }
        assert!(error("PathPrefix(`x`)", Syntax::V3).ends_with("does not start with a '/'"));
    }
}
