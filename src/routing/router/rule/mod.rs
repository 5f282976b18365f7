//! Rules: which requests, or which connections, a router takes. Parsed once, matched for each.
//!
//! Traefik v3: HTTP routers, rules. Errors read as Traefik's do.

mod comparison;
mod doubts;
mod lexer;
mod outline;
mod parser;
mod tree;
mod widened;

pub use outline::Outline;
pub(super) use parser::Precision;
pub(super) use tree::Tree;
pub(super) use widened::required_suffix;

use std::fmt;

use pontoon_config::reason::{About, Kind, Reason};

use super::matcher::{Definition, Matcher, MatcherError};
use super::{HostFilter, Target};

/// Limit of a rule's text.
const TEXT_BYTES_MAX: usize = 256 * 1024;

/// The two rule languages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Syntax {
    /// The language of today.
    #[default]
    V3,
    /// That of Traefik v2: matchers take lists, paths and hosts are templates.
    V2,
}

impl Syntax {
    /// The language of a router whose option `ruleSyntax` is `name`. Names that Traefik does not know mean v3.
    pub fn of(name: &str, default: Self) -> Self {
        match name {
            "" => default,
            "v2" => Self::V2,
            _ => Self::V3,
        }
    }
}

/// A kind of matchers that rules are made of: those for requests, those for connections.
pub(crate) trait MatcherKind: fmt::Display + Sized + 'static {
    /// What is asked something of.
    type Target<'t>;

    /// The matcher that `name` means.
    fn find(name: &str, syntax: Syntax) -> Option<&'static Definition<Self>>;

    fn matches(&self, target: &Self::Target<'_>) -> bool;
}

/// A rule about requests, ready to match.
#[derive(Debug)]
pub struct Rule {
    tree: Tree,
}

/// Why a text is no rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RuleError {
    #[error("error while parsing rule {rule}: parsing rule {rule}: {source}")]
    Parse {
        rule: String,
        #[source]
        source: SyntaxError,
    },
    #[error(
        "error while parsing rule {rule}: adding rule {rule}: error while adding rule {matcher}: {source}"
    )]
    Matcher {
        rule: String,
        matcher: String,
        #[source]
        source: MatcherError,
    },
    #[error("error while parsing rule {start}…: longer than {TEXT_BYTES_MAX} bytes")]
    TooLong { start: String },
}

impl RuleError {
    /// The words for the rule of an HTTP router.
    pub fn to_http_reason(&self) -> Reason {
        let remedy = self.remedy().map_or_default(|remedy| format!("; {remedy}"));
        self.reason(Kind::Matcher, format!("{self}{remedy}")).with_brief(self.brief() + &remedy)
    }

    /// For the forms that users of other proxies write.
    fn remedy(&self) -> Option<String> {
        if let Self::Matcher {
            matcher, source: MatcherError::Count { expected: [1], .. }, ..
        } = self
        {
            return Some(format!("write one value in each: {matcher}(`…`) || {matcher}(`…`)"));
        }
        let Self::Parse { rule, .. } = self else { return None };
        let is_bare = |c: char| c.is_alphanumeric() || "./:*_-".contains(c);
        let text = rule.trim();
        if text.contains(['.', '/']) && text.chars().all(is_bare) {
            let text = text.rsplit("://").next().unwrap_or_default();
            let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));
            let host = host.split(':').next().filter(|host| !host.is_empty());
            let path = Some(path)
                .filter(|path| host.is_none() || *path != "/")
                .filter(|path| !path.is_empty());
            let matchers = [
                host.map(|it| format!("Host(`{it}`)")),
                path.map(|it| format!("PathPrefix(`{it}`)")),
            ];
            return Some(format!(
                "write {}",
                matchers.into_iter().flatten().collect::<Vec<_>>().join(" && ")
            ));
        }
        (rule.contains("('") && !rule.contains('`'))
            .then(|| format!("write {}", rule.replace('\'', "`")))
    }

    /// What Traefik says of the rule's names where its router has TLS: a mistake in its syntax.
    pub fn to_handshake_reason(&self) -> Option<Reason> {
        match self {
            Self::Parse { rule, source } => {
                let text = format!(
                    "invalid rule {rule}, error: error while parsing rule {rule}: {source}"
                );
                Some(self.reason(Kind::Matcher, text).with_brief(self.brief()))
            }
            Self::Matcher { .. } | Self::TooLong { .. } => None,
        }
    }

    /// The words for the rule of a TCP router.
    pub fn to_tcp_reason(&self) -> Reason {
        let text = match self {
            Self::Parse { rule, source } => format!("invalid rule: \"{rule}\" , {source}"),
            Self::Matcher { rule, source, .. } => {
                let remedy = self.remedy().map_or_default(|remedy| format!("; {remedy}"));
                format!("error while adding rule {rule}: {source}{remedy}")
            }
            Self::TooLong { .. } => self.to_string(),
        };
        self.reason(Kind::TcpMatcher, text)
    }

    /// The message with the rule only once; in Traefik's, each layer repeats it.
    fn brief(&self) -> String {
        match self {
            Self::Parse { rule, source } => format!("error while parsing rule {rule}: {source}"),
            Self::Matcher { rule, matcher, source } => {
                format!(
                    "error while parsing rule {rule}: error while adding rule {matcher}: {source}"
                )
            }
            Self::TooLong { .. } => self.to_string(),
        }
    }

    /// The error in the words of `text`. A matcher that does not exist would be of the kind `matcher`.
    fn reason(&self, matcher: Kind, text: String) -> Reason {
        match self {
            Self::Parse { source: SyntaxError::UnsupportedFunction(name), rule }
                if rule.contains('(') =>
            {
                Reason::missing(matcher, name, text)
            }
            Self::Parse { rule, .. } | Self::Matcher { rule, .. } => {
                Reason::new(text, About::Value(rule.as_str().into()))
            }
            Self::TooLong { .. } => text.into(),
        }
    }
}

/// A mistake in the syntax of a rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    #[error("1:{column}: expected {expected}, found {found}")]
    Unexpected { column: usize, expected: &'static str, found: String },
    #[error("1:{column}: {reason}")]
    Malformed { column: usize, reason: &'static str },
    #[error("unsupported function: {0}")]
    UnsupportedFunction(String),
    #[error("1:{column}: nested deeper than {max} levels")]
    TooDeep { column: usize, max: usize },
    #[error("more than {max} regular expressions")]
    TooManyPatterns { max: usize },
}

impl Rule {
    /// Parses `text`. Depth and size of the result are limited.
    pub fn parse(text: &str, syntax: Syntax) -> Result<Self, RuleError> {
        Ok(Self { tree: parse(text, syntax, Precision::Exact)? })
    }

    /// A rule without regular expressions that matches at least what `text` does.
    pub fn parse_widened(text: &str, syntax: Syntax) -> Result<Self, RuleError> {
        Ok(Self { tree: parse(text, syntax, Precision::Widened)? })
    }

    pub fn matches(&self, target: &Target<'_>) -> bool {
        self.tree.matches(target)
    }

    /// The first thing that the rule asks and the request does not have; `None` where it matches.
    pub fn refusal(&self, target: &Target<'_>) -> Option<String> {
        self.tree.refusal(target)
    }

    /// True if the rule takes requests for the host of this one, whatever else it asks.
    pub fn matches_host(&self, target: &Target<'_>) -> bool {
        let (mut asks, mut fits) = (false, false);
        self.tree.visit_positive(&mut |matcher| {
            if matches!(matcher, Matcher::Host(_) | Matcher::HostRegexp(_)) {
                asks = true;
                fits |= matcher.matches(target);
            }
        });
        fits || !asks
    }

    /// The names in `Host` matchers that are not negated, in lower case, in the order of the rule.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        self.tree.visit_positive(&mut |matcher| {
            if let Matcher::Host(host) = matcher {
                let name = host.0.to_string();
                if !hosts.contains(&name) {
                    hosts.push(name);
                }
            }
        });
        hosts
    }

    /// The hosts that it takes besides the exact ones of [`Self::hosts`].
    pub fn host_filters(&self) -> Vec<HostFilter> {
        let is_about_host =
            |it: &Matcher| matches!(it, Matcher::Host(_) | Matcher::HostRegexp(_)).then_some(());
        if self.tree.required(&is_about_host).is_none() {
            return vec![HostFilter::ANY];
        }
        let mut filters = Vec::new();
        self.tree.visit_positive(&mut |matcher| {
            if let Matcher::HostRegexp(regexp) = matcher {
                filters.push(regexp.filter());
            } else if let Matcher::Host(host) = matcher {
                filters.extend(HostFilter::wildcard(&host.0));
            }
        });
        filters
    }

    /// Whether only requests for one of [`Self::hosts`] can match.
    pub fn requires_host(&self) -> bool {
        self.tree.required(&|matcher| matches!(matcher, Matcher::Host(_)).then_some(())).is_some()
    }

    /// Whether exactly the requests for [`Self::hosts`] match.
    pub fn has_only_hosts(&self) -> bool {
        let is_host = |tree: &Tree| matches!(tree, Tree::Is(Matcher::Host(_)));
        is_host(&self.tree) || matches!(&self.tree, Tree::Any(terms) if terms.iter().all(is_host))
    }

    /// What is valid, but most likely a mistake, each with its remedy.
    pub fn doubts(&self) -> Vec<String> {
        let mut found = Vec::new();
        doubts::find(&self.tree, &mut found);
        found
    }

    pub(super) fn tree(&self) -> &Tree {
        &self.tree
    }
}

/// Parses `text`. Depth and size of the result are limited.
pub(super) fn parse<M: MatcherKind>(
    text: &str,
    syntax: Syntax,
    precision: Precision,
) -> Result<Tree<M>, RuleError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(RuleError::TooLong { start: text.chars().take(64).collect() });
    }
    parser::parse(text, syntax, precision).map_err(|error| error.of_rule(text))
}

#[cfg(test)]
mod tests;
