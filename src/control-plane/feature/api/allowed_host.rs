//! The host names that a token is limited to.

use std::fmt;

use pontoon_config::host_pattern::HostPattern;
use pontoon_config::name::is_host_pattern;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A host name. As in rules, `*.` stands for one label and `**.` for one or more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String")]
#[schemars(rename = "HostPattern")]
pub struct AllowedHost(String);

#[derive(Debug, thiserror::Error)]
#[error(
    "`{0}` is not a host name: write `shop.example`, `*.shop.example` or `**.shop.example`, in ASCII and without a scheme or port"
)]
pub struct InvalidHost(String);

impl TryFrom<String> for AllowedHost {
    type Error = InvalidHost;

    fn try_from(text: String) -> Result<Self, InvalidHost> {
        let pattern = text.trim();
        let pattern = pattern.strip_suffix('.').unwrap_or(pattern).to_ascii_lowercase();
        if is_host_pattern(&pattern) { Ok(Self(pattern)) } else { Err(InvalidHost(text)) }
    }
}

impl fmt::Display for AllowedHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl AllowedHost {
    /// Whether this pattern matches every host that `other`, a name or a pattern, matches.
    pub fn covers(&self, other: &str) -> bool {
        let Ok(Self(other)) = Self::try_from(other.to_owned()) else { return false };
        HostPattern::parse(&self.0).covers(HostPattern::parse(&other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_covers_only_what_it_matches_completely() {
        let others =
            ["a.test", "A.Test.", "x.a.test", "y.x.a.test", "*.a.test", "**.a.test", "*.x.a.test"];
        for (pattern, expected) in [
            ("a.test", [true, true, false, false, false, false, false]),
            ("*.a.test", [false, false, true, false, true, false, false]),
            ("**.a.test", [false, false, true, true, true, true, true]),
        ] {
            let pattern = AllowedHost::try_from(pattern.to_owned()).unwrap();
            assert_eq!(others.map(|other| pattern.covers(other)), expected, "{pattern}");
            for other in ["", "*", "*.test", "xa.test", ".a.test", "a.test.b", "b.test,x.a.test"] {
                assert!(!pattern.covers(other), "{pattern} {other}");
            }
        }
    }
}
