//! The parts of a peer's startup configuration that give the labels of a router their meaning.

use std::collections::BTreeSet;

use pontoon_router::{Rule, Syntax, tcp};
use serde_json::Value as Json;

use super::replica::strings;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Surroundings {
    pub entry_points: Vec<EntryPoint>,
    pub default_syntax: Syntax,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EntryPoint {
    pub name: String,
    pub is_udp: bool,
    /// Routers that name no entry point listen on it.
    pub is_default: bool,
    /// It gives `tls` to the HTTP routers that have none.
    pub has_tls: bool,
}

/// Routers compete only if they have one in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Listener<'a> {
    pub(super) entry_point: &'a str,
    pub(super) has_tls: bool,
}

impl Surroundings {
    pub(super) fn listeners(&self, protocol: &str, router: &Json) -> BTreeSet<Listener<'_>> {
        // `web@192.0.2.7` is a part of `web`.
        let named: Vec<&str> =
            strings(router.get("entryPoints")).filter_map(|it| it.split('@').next()).collect();
        let has_tls = router.get("tls").is_some_and(|tls| !tls.is_null());
        let is_used = |it: &&EntryPoint| {
            it.is_udp == (protocol == "udp")
                && if named.is_empty() { it.is_default } else { named.contains(&it.name.as_str()) }
        };
        let used = self.entry_points.iter().filter(is_used);
        used.map(|it| Listener {
            entry_point: &it.name,
            has_tls: has_tls || (it.has_tls && protocol == "http"),
        })
        .collect()
    }

    /// The first entry point that a router names, if this peer has none of them.
    pub(super) fn missing_entry_point<'a>(
        &self,
        protocol: &str,
        router: &'a Json,
    ) -> Option<&'a str> {
        let first = strings(router.get("entryPoints")).next()?;
        self.listeners(protocol, router).is_empty().then_some(first)
    }

    pub(super) fn syntax(&self, router: &Json) -> Syntax {
        let name = router.get("ruleSyntax").and_then(Json::as_str);
        Syntax::of(name.unwrap_or_default(), self.default_syntax)
    }

    /// Whether `rule` is valid in the syntax of `router`.
    pub(super) fn accepts(&self, protocol: &str, router: &Json, rule: &str) -> bool {
        if protocol == "http" {
            Rule::parse(rule, self.syntax(router)).is_ok()
        } else {
            tcp::Rule::parse(rule, self.syntax(router)).is_ok()
        }
    }
}
