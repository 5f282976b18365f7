//! The hosts that a rule takes without naming them. They decide which certificates a router depends on.

use std::fmt;
use std::sync::OnceLock;

use pontoon_config::host_pattern::HostPattern;
use pontoon_http::pattern::Pattern;

use super::rule::required_suffix;

/// One matcher of a rule. What else the rule asks for is ignored, so it takes at least the hosts that the rule does.
#[derive(Debug)]
pub enum HostFilter {
    Wildcard(HostPattern),
    Regexp {
        pattern: Pattern,
        /// What every match ends with. Finding it parses the expression again, so that waits until it is needed.
        suffix: OnceLock<String>,
    },
}

impl HostFilter {
    pub(crate) const ANY: Self = Self::Wildcard(HostPattern::Any);

    /// `None` for an exact name.
    pub(crate) fn wildcard(pattern: &HostPattern) -> Option<Self> {
        (!pattern.is_exact()).then(|| Self::Wildcard(pattern.clone()))
    }

    pub(crate) fn regexp(pattern: &Pattern) -> Self {
        Self::Regexp { pattern: pattern.clone(), suffix: OnceLock::new() }
    }

    /// `name` is in lower case. For `*.parent`, it is true unless no host that the wildcard covers can match.
    pub fn takes(&self, name: &str) -> bool {
        match self {
            Self::Wildcard(pattern) => pattern.matches(name),
            Self::Regexp { pattern, suffix } => {
                let Some(domain) = name.strip_prefix('*') else { return pattern.is_match(name) };
                let suffix = suffix.get_or_init(|| required_suffix(pattern.as_str()));
                domain.ends_with(suffix.as_str())
                    || suffix.strip_suffix(domain).is_some_and(|label| !label.contains('.'))
            }
        }
    }
}

impl fmt::Display for HostFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wildcard(pattern) => write!(f, "{pattern}"),
            Self::Regexp { pattern, .. } => write!(f, "/{}/", pattern.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Rule, Syntax, tcp};

    const NAMES: [&str; 4] = ["a.x.test", "a.b.x.test", "*.x.test", "*.y.test"];

    #[test]
    fn a_rule_takes_the_names_that_it_may_need_a_certificate_for() {
        for (rule, expected) in [
            ("Host(`a.x.test`) && Path(`/`)", [false, false, false, false]),
            ("Host(`a.x.test`) || Path(`/`)", [true, true, true, true]),
            ("Host(`*.x.test`)", [true, false, true, false]),
            ("Host(`**.x.test`)", [true, true, true, false]),
            (r"HostRegexp(`^(a|shop)\.x\.test$`)", [true, false, true, false]),
            (r"HostRegexp(`^a\.x\.test$`)", [true, false, true, false]),
            (r"HostRegexp(`^a\.b\.x\.test$`)", [false, true, false, false]),
            (r"HostRegexp(`^a\.x\.(test|example)$`)", [true, false, true, true]),
        ] {
            let filters = Rule::parse(rule, Syntax::V3).unwrap().host_filters();
            let taken = NAMES.map(|name| filters.iter().any(|it| it.takes(name)));
            assert_eq!(taken, expected, "{rule}");
            let rule = rule.replace("Host", "HostSNI").replace("Path(`/`)", "ALPN(`h2`)");
            let filters = tcp::Rule::parse(&rule, Syntax::V3).unwrap().host_filters();
            let taken = NAMES.map(|name| filters.iter().any(|it| it.takes(name)));
            assert_eq!(taken, expected, "{rule}");
        }
    }
}
