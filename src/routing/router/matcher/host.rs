//! `Host(name)`: the request's host is `name`. `*.example.com` means exactly one label more, `**.example.com` one or
//! more, `*` any request.

use pontoon_config::host_pattern::HostPattern;

use super::{Arguments, Matcher, MatcherError, one};
use crate::Target;
use crate::rule::Tree;
use crate::target::canonical_host;

/// The pattern is in lower case, and has no final dot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Host(pub(crate) HostPattern);

pub(super) fn build(arguments: Arguments<'_>) -> Result<Tree, MatcherError> {
    one(arguments, |name| Ok(Matcher::Host(Host(HostPattern::parse(&checked(name)?).into_owned()))))
}

/// A name without wildcards, as in the syntax of v2.
pub(super) fn exact(name: &str) -> Result<Matcher, MatcherError> {
    checked(name).map(|name| Matcher::Host(Host(HostPattern::Exact(name))))
}

fn checked(name: &str) -> Result<Box<str>, MatcherError> {
    if !name.is_ascii() {
        return Err(MatcherError::NotAscii { matcher: "Host", value: name.to_owned() });
    }
    // A port in a rule never matches, as in Traefik: only the request's is taken off.
    if name.contains(':') && !name.starts_with('[') {
        return Ok(name.to_ascii_lowercase().into());
    }
    Ok(canonical_host(name).into())
}

impl Host {
    /// As in a rule of v3.
    pub(super) fn arguments(&self) -> Vec<String> {
        vec![self.0.to_string()]
    }

    pub(super) fn matches(&self, target: &Target<'_>) -> bool {
        self.0.matches(target.host()) || target.flat_host().is_some_and(|host| self.0.matches(host))
    }
}

#[cfg(test)]
mod tests {
    use crate::matcher::testing::{error, matches};
    use crate::testing::get;
    use crate::{Rule, Syntax};

    #[test]
    fn compares_canonical_names() {
        for (rule, host, is_match) in [
            ("example.com", "EXAMPLE.com:8080", true),
            ("Example.com", "example.com", true),
            ("example.com.", "example.com", true),
            ("example.com", "example.com.", true),
            ("example.com", "www.example.com", false),
            ("*.example.com", "a.example.com", true),
            ("*.example.com", "A.Example.com.:80", true),
            ("*.example.com", "a.b.example.com", false),
            ("*.example.com", "example.com", false),
            ("*.example.com", ".example.com", false),
            ("**.example.com", "a.example.com", true),
            ("**.Example.com.", "A.b.C.example.com.:80", true),
            ("**.example.com", "example.com", false),
            ("**.example.com", ".example.com", false),
            ("**.example.com", "an-example.com", false),
            ("**.com", "a.example.com", true),
            ("*", "anything", true),
            ("*", "", true),
            ("example.com", "", false),
            ("[::1]", "[::1]:80", true),
            ("::1", "[::1]", true),
            ("example.com:80", "example.com:80", false),
        ] {
            assert_eq!(
                matches(&format!("Host(`{rule}`)"), &get(host, "/")),
                is_match,
                "{rule} {host}"
            );
        }
    }

    /// `hostResolver`: used by `Host`.
    #[test]
    fn the_name_behind_an_alias_matches_too() {
        for (rule, is_match) in [
            ("Host(`alias.test`)", true),
            ("Host(`real.example.test`)", true),
            ("Host(`*.example.test`)", true),
            ("Host(`example.test`)", false),
            ("HostRegexp(`^real`)", true),
            ("HostRegexp(`^$`)", false),
        ] {
            let head = get("alias.test", "/");
            let target = head.target().with_flat_host(Some("real.example.test"));
            assert_eq!(Rule::parse(rule, Syntax::V3).unwrap().matches(&target), is_match, "{rule}");
        }
    }

    #[test]
    fn refuses_what_is_not_ascii() {
        assert_eq!(
            error("Host(`é.test`)", Syntax::V3),
            "error while adding rule Host: invalid value \"é.test\" for Host matcher, non-ASCII \
             characters are not allowed"
        );
    }
}
