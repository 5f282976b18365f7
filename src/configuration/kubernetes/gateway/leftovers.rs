//! Handles the connections and requests that match no route, whether or not a listener has their name.
//!
//! Gateway API: `Gateway`, "listeners". A connection belongs to the listener whose hostname fits its server name best, and so do
//! the requests on it.

use std::collections::BTreeSet;

use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::backends::{fixed_response, refusing};
use super::hosts::Hosts;
use super::listeners::Open;
use super::routes::route_of;
use super::rules;
use crate::draft::{Draft, MIDDLEWARES, ROUTERS, TCP_ROUTERS, object};
use crate::references::hash;

/// Tried after all others.
const LAST: i64 = -1_000_000_000;

impl Open<'_> {
    /// `tls` of its routers.
    pub(super) fn tls(&self) -> Value {
        match (self.listener.protocol.as_str(), self.tls_options.as_str()) {
            ("HTTPS", "") => json!({}),
            ("HTTPS", options) => json!({"options": options}),
            _ => Value::Null,
        }
    }

    /// The hosts of a rule. A router with its own TLS options must list them, because handshakes select options by name.
    pub(super) fn named(&self, hosts: &Hosts) -> Hosts {
        let mut hosts = hosts.clone();
        if hosts.names.is_empty() && !self.tls_options.is_empty() {
            hosts.names.push("*".to_owned());
        }
        hosts
    }

    /// The middleware that rejects misdirected requests, if their connection could belong to another listener.
    pub(super) fn guard(&self, draft: &mut Draft) -> Option<String> {
        if !self.is_shared {
            return None;
        }
        let names = Some(&self.listener.hostname).filter(|name| !name.is_empty());
        let names: Vec<&String> = names.into_iter().collect();
        let made = json!({"serverName": {"names": names, "except": self.except}});
        let name = format!("listener-{}", hash(&[&made.to_string()]));
        Some(draft.share(MIDDLEWARES, name, made))
    }
}

/// Adds catch-all routers. HTTPS listeners that are not alone or verify client certificates respond with 404, so that handshakes
/// know their names. TLS listeners close the connection.
pub(super) fn add(listeners: &[Open<'_>], draft: &mut Draft) {
    let mut closed = BTreeSet::new();
    for open in listeners.iter().filter(|open| open.routes > 0 && !open.entry_point.is_empty()) {
        for place in open.places() {
            match open.listener.protocol.as_str() {
                "HTTPS" if open.is_shared || !open.tls_options.is_empty() => {
                    not_found(open, &place, draft);
                }
                "TLS" if closed.insert(place.clone()) => close(open, &place, draft),
                _ => {}
            }
        }
    }
}

fn not_found(open: &Open<'_>, entry_point: &str, draft: &mut Draft) {
    let hostname = if open.listener.hostname.is_empty() { "*" } else { &open.listener.hostname };
    let hosts = Hosts { names: vec![hostname.to_owned()], except: open.except.clone() };
    let rule = rules::listener(&hosts);
    let service = fixed_response(404, "not-found".to_owned(), draft);
    let guard = open.guard(draft);
    let made = object([
        ("entryPoints", json!([entry_point])),
        ("rule", rule.as_str().into()),
        ("ruleSyntax", "default".into()),
        ("priority", LAST.into()),
        ("middlewares", guard.into_iter().collect()),
        ("service", service.into()),
        ("tls", open.tls()),
    ]);
    let parts = [entry_point, "https", &rule, &open.tls_options];
    let name = format!("listener-{}-https-{}", normalized(entry_point), hash(&parts));
    draft.put(ROUTERS, name, made);
}

fn close(open: &Open<'_>, entry_point: &str, draft: &mut Draft) {
    let service = refusing(route_of("TLSRoute", "", open), "closes".to_owned(), draft);
    let made = json!({
        "entryPoints": [entry_point],
        "rule": "HostSNI(\"*\")",
        "ruleSyntax": "default",
        "priority": LAST,
        "service": service,
        "tls": {"passthrough": true},
    });
    draft.put(TCP_ROUTERS, format!("listener-{}-tls", normalized(entry_point)), made);
}
