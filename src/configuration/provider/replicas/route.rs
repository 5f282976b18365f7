//! The requests that a router takes, by which replicas are told from unrelated containers.

use std::collections::BTreeSet;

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
        (self.rule, self.has_tls) == (other.rule, other.has_tls)
            && (self.entry_points.is_empty()
                || other.entry_points.is_empty()
                || !self.entry_points.is_disjoint(&other.entry_points))
    }

    /// Equal for equal routes, in every release.
    pub(super) fn identity(&self) -> String {
        json!([self.rule, self.has_tls, self.entry_points]).to_string()
    }
}
