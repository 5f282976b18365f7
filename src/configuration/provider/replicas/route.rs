//! The requests that a router takes, which distinguish replicas from unrelated containers.

use std::collections::BTreeSet;

use pontoon_router::{Options, Rule, Syntax, tcp};
use serde_json::{Value as Json, json};

use super::replica::strings;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Route<'a> {
    /// Empty for UDP.
    pub(super) rule: &'a str,
    has_tls: bool,
    /// Empty: the default ones.
    entry_points: BTreeSet<&'a str>,
}

impl<'a> Route<'a> {
    pub(super) fn of(router: &'a Json) -> Self {
        Self {
            rule: router.get("rule").and_then(Json::as_str).unwrap_or_default(),
            has_tls: router.get("tls").is_some_and(|tls| !tls.is_null()),
            entry_points: strings(router.get("entryPoints")).collect(),
        }
    }

    /// Whether both have an equal rule on a common entry point.
    pub(super) fn overlaps(&self, other: &Self) -> bool {
        self.rule == other.rule && self.shares_port(other)
    }

    pub(super) fn shares_port(&self, other: &Self) -> bool {
        self.has_tls == other.has_tls && self.shares_entry_point(other)
    }

    pub(super) fn shares_entry_point(&self, other: &Self) -> bool {
        self.entry_points.is_empty()
            || other.entry_points.is_empty()
            || !self.entry_points.is_disjoint(&other.entry_points)
    }

    /// Whether `other`, which overlaps it, leaves it no entry point. UDP has no priorities, so any overlap counts.
    pub(super) fn is_within(&self, other: &Self) -> bool {
        let is_explicit = !self.entry_points.is_empty();
        self == other
            || self.rule.is_empty()
            || (is_explicit && self.entry_points.is_subset(&other.entry_points))
    }

    /// The hosts to which the rule is confined, which may be none. `None` if it is no rule.
    fn hosts(&self) -> Option<Vec<String>> {
        [Syntax::V3, Syntax::V2].into_iter().find_map(|syntax| {
            let hosts = if let Ok(rule) = Rule::parse_widened(self.rule, syntax) {
                rule.requires_host().then(|| rule.hosts())
            } else {
                let rule = tcp::Rule::parse_widened(self.rule, syntax).ok()?;
                rule.requires_server_name().then(|| rule.server_names())
            };
            Some(hosts.unwrap_or_default())
        })
    }

    pub(super) fn is_readable(&self) -> bool {
        self.rule.is_empty() || self.hosts().is_some()
    }

    /// Whether every request that matches is for a particular host or domain.
    pub(super) fn names_host(&self) -> bool {
        let rule = with_names_for_patterns(self.rule);
        let names_host = [Syntax::V3, Syntax::V2].into_iter().find_map(|syntax| {
            if let Ok(rule) = Rule::parse_widened(&rule, syntax) {
                return Some(rule.requires_host() && rule.hosts().iter().all(|it| it != "*"));
            }
            tcp::Rule::parse_widened(&rule, syntax).ok().map(|it| it.requires_server_name())
        });
        names_host == Some(true)
    }

    /// A rule for its hosts that is valid in both syntaxes. `None` if it has only patterns.
    pub(super) fn host_rule(&self, protocol: &str) -> Option<String> {
        let matcher = if protocol == "http" { "Host" } else { "HostSNI" };
        let terms: Vec<_> = self.hosts()?.iter().map(|it| format!("{matcher}(`{it}`)")).collect();
        (!terms.is_empty()).then(|| terms.join(" || "))
    }

    /// Its rule, without the requests that one of the `excluded` rules matches.
    pub(super) fn rule_without(&self, excluded: &BTreeSet<String>) -> String {
        let excluded: Vec<&str> = excluded.iter().map(String::as_str).collect();
        format!("({}) && !({})", self.rule, excluded.join(" || "))
    }

    pub(super) fn may_share_host(&self, other: &Self) -> bool {
        let [own, theirs] = [self, other].map(|it| it.hosts().unwrap_or_default());
        let is_open =
            |hosts: &[String]| hosts.is_empty() || hosts.iter().any(|it| it.contains('*'));
        is_open(&own) || is_open(&theirs) || own.iter().any(|it| theirs.contains(it))
    }

    /// Whether both take all requests for a common host, as before and after an alias is added.
    pub(super) fn shares_whole_host(&self, other: &Self) -> bool {
        let is_whole = |it: &Self| {
            Rule::parse_widened(it.rule, Syntax::V3).is_ok_and(|it| it.has_only_hosts())
        };
        self.shares_port(other) && is_whole(self) && is_whole(other) && self.may_share_host(other)
    }

    /// Equal for equal routes, in every release.
    pub(super) fn identity(&self) -> String {
        json!([self.rule, self.has_tls, self.entry_points]).to_string()
    }
}

/// A regular expression names a host if it has a literal dot, as every domain does. This replaces each such matcher by one for a name.
fn with_names_for_patterns(rule: &str) -> String {
    let mut result = String::with_capacity(rule.len());
    let mut parts = rule.split('`');
    while let Some(code) = parts.next() {
        let Some(argument) = parts.next() else { return result + code };
        // In a template of the syntax v2, such as `{name:.+}.example.com`, a dot needs no escape.
        let has_dot = ["\\.", "[.]", "}."].into_iter().any(|dot| argument.contains(dot));
        let matcher = code.trim_end().strip_suffix("Regexp(");
        match matcher.filter(|it| has_dot && (it.ends_with("Host") || it.ends_with("HostSNI"))) {
            Some(start) => result.extend([start, "(`name.example`"]),
            None => result.extend([code, "`", argument, "`"]),
        }
    }
    result
}

/// The effective priority.
pub(super) fn priority(router: &Json) -> i64 {
    let rule = Route::of(router).rule;
    let explicit = router.get("priority").and_then(Json::as_i64).filter(|it| *it != 0);
    explicit.unwrap_or_else(|| match tcp::Rule::parse(rule, Syntax::V3) {
        Ok(parsed) => parsed.default_priority(rule),
        Err(_) => Options { rule: rule.into(), ..Options::default() }.effective_priority(),
    })
}
