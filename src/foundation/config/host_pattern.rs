//! Host names with wildcards, as users write them in rules, in the limits of tokens and in lists of domains.
//!
//! Names are compared as they are. Callers pass them in lower case, without a port or a final dot.

use std::fmt;

/// A host name, or a set of host names. `Name` is `&str` for a pattern that borrows its text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum HostPattern<Name = Box<str>> {
    Exact(Name),
    /// `*.NAME` matches the hosts that have exactly one more label.
    Wildcard(Name),
    /// `**.NAME` matches the hosts that have at least one more label.
    Nested(Name),
    /// `*` matches every request, even one without a host.
    Any,
}

impl<'a> HostPattern<&'a str> {
    /// A star in any other position is an ordinary character. [`crate::name::is_host_pattern`] rejects such text.
    pub fn parse(text: &'a str) -> Self {
        match text.split_once('.') {
            None if text == "*" => Self::Any,
            Some(("*", parent)) if !parent.is_empty() => Self::Wildcard(parent),
            Some(("**", parent)) if !parent.is_empty() => Self::Nested(parent),
            Some(_) | None => Self::Exact(text),
        }
    }

    /// The name without its wildcard. `*` has none.
    pub fn name(self) -> Option<&'a str> {
        match self {
            Self::Exact(name) | Self::Wildcard(name) | Self::Nested(name) => Some(name),
            Self::Any => None,
        }
    }

    pub fn into_owned(self) -> HostPattern {
        match self {
            Self::Exact(name) => HostPattern::Exact(name.into()),
            Self::Wildcard(parent) => HostPattern::Wildcard(parent.into()),
            Self::Nested(parent) => HostPattern::Nested(parent.into()),
            Self::Any => HostPattern::Any,
        }
    }

    /// Whether this pattern matches every host that `other` matches.
    pub fn covers(self, other: HostPattern<&str>) -> bool {
        match (self, other) {
            (Self::Any, _) => true,
            (_, HostPattern::Exact(host)) => self.matches(host),
            (Self::Wildcard(parent), HostPattern::Wildcard(other)) => parent == other,
            (Self::Nested(parent), HostPattern::Wildcard(other) | HostPattern::Nested(other)) => {
                parent == other || is_below(other, parent)
            }
            _ => false,
        }
    }
}

impl<Name: AsRef<str>> HostPattern<Name> {
    #[inline]
    pub fn matches(&self, host: &str) -> bool {
        match self {
            Self::Exact(name) => !host.is_empty() && host == name.as_ref(),
            Self::Wildcard(parent) => wildcard_parent(host) == Some(parent.as_ref()),
            Self::Nested(parent) => is_below(host, parent.as_ref()),
            Self::Any => true,
        }
    }

    pub fn is_exact(&self) -> bool {
        matches!(self, Self::Exact(_))
    }

    pub fn is_nested(&self) -> bool {
        matches!(self, Self::Nested(_))
    }
}

impl<Name: fmt::Display> fmt::Display for HostPattern<Name> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(name) => write!(f, "{name}"),
            Self::Wildcard(parent) => write!(f, "*.{parent}"),
            Self::Nested(parent) => write!(f, "**.{parent}"),
            Self::Any => f.write_str("*"),
        }
    }
}

/// The name that follows the first label of `host`. Tables store a [`HostPattern::Wildcard`] under it.
#[inline]
pub fn wildcard_parent(host: &str) -> Option<&str> {
    let (label, parent) = host.split_once('.')?;
    if label.is_empty() { None } else { Some(parent) }
}

/// The wildcard with which a certificate covers `host`, unless `host` is such a wildcard itself.
pub fn certificate_wildcard(host: &str) -> Option<String> {
    if matches!(HostPattern::parse(host), HostPattern::Wildcard(_)) {
        return None;
    }
    wildcard_parent(host).map(|parent| HostPattern::Wildcard(parent).to_string())
}

/// The text of each pattern other than `*` that covers `host`, for lookups in a set of patterns.
pub fn patterns_covering(host: &str) -> impl Iterator<Item = String> {
    let parents = std::iter::successors(wildcard_parent(host), |name| wildcard_parent(name));
    let nested = parents.map(|parent| HostPattern::Nested(parent).to_string());
    let is_nested = HostPattern::parse(host).is_nested();
    let wildcard = if is_nested { None } else { certificate_wildcard(host) };
    std::iter::once(host.to_owned()).chain(wildcard).chain(nested)
}

/// Whether `host` consists of `parent` and at least one more label.
fn is_below(host: &str, parent: &str) -> bool {
    let labels = host.strip_suffix(parent).and_then(|labels| labels.strip_suffix('.'));
    labels.is_some_and(|labels| !labels.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATTERNS: [&str; 9] = [
        "a.test",
        "xa.test",
        "x.a.test",
        "y.x.a.test",
        "*.a.test",
        "**.a.test",
        "*.x.a.test",
        "**.test",
        "*",
    ];
    const HOSTS: [&str; 9] = [
        "a.test",
        "xa.test",
        "x.a.test",
        "z.a.test",
        "y.x.a.test",
        "z.x.a.test",
        "z.y.x.a.test",
        "b.test",
        "other",
    ];

    #[test]
    fn one_star_stands_for_one_label_and_two_for_several() {
        let matched = |pattern| {
            let hosts = ["a.test", ".a.test", "x.a.test", "y.x.a.test", "xa.test", ""];
            hosts.map(|host| HostPattern::parse(pattern).matches(host))
        };
        assert_eq!(matched("a.test"), [true, false, false, false, false, false]);
        assert_eq!(matched("*.a.test"), [false, false, true, false, false, false]);
        assert_eq!(matched("**.a.test"), [false, false, true, true, false, false]);
        assert_eq!(matched("*a.test"), [false; 6]);
        assert_eq!(matched("*"), [true; 6]);
    }

    #[test]
    fn covering_agrees_with_matching_and_with_the_lookup() {
        for wide in PATTERNS {
            let pattern = HostPattern::parse(wide);
            assert_eq!(pattern.into_owned().to_string(), wide);
            for narrow in PATTERNS {
                let other = HostPattern::parse(narrow);
                let expected = HOSTS.iter().all(|it| !other.matches(it) || pattern.matches(it));
                assert_eq!(pattern.covers(other), expected, "{wide} {narrow}");
                let is_found = wide == "*" || patterns_covering(narrow).any(|it| it == wide);
                assert_eq!(is_found, expected, "{wide} {narrow}");
            }
        }
    }
}
