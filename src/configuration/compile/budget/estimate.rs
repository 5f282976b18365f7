//! What each kind of object adds to a plan, and what it refers to. The sizes are rounded measurements on x86-64.

use std::sync::Arc;

use pontoon_dynamic::references;
use pontoon_router::{Outline, Syntax};
use pontoon_service::balancer::TURNS_MAX;
use serde::Serialize;
use serde_json::Value;

use super::nesting::{Id, MIDDLEWARES, Node, SERVICES};
use super::pattern;
use crate::models::default_entry_points;
use crate::settings::Settings;
use crate::source::qualify;

/// Options are held decoded and built; this is their size for each byte of JSON.
const TEXT_FACTOR: u64 = 6;
const OBJECT_BYTES: u64 = 1024;
const MIDDLEWARE_BYTES: u64 = 4 << 10;
/// With the text of its URL, this comes to about 2 kB.
const SERVER_BYTES: u64 = 1792;
/// An entry in a chain, or in a routing table.
pub(super) const LINK_BYTES: u64 = 64;
const TLS_BYTES: u64 = 16 << 10;
/// Options with `clientAuth` each list all others that are as strict.
const CLIENT_AUTH_BYTES: u64 = 256 << 10;
/// The state of `rateLimit` or `inFlightReq` for one router.
const LIMITER_BYTES: u64 = 5 << 10;
const CIRCUIT_BREAKER_BYTES: u64 = 44 << 10;
/// A firewall's copy of the Core Rule Set.
const FIREWALL_BYTES: u64 = 512 << 10;
const FIREWALL_RULE_BYTES: u64 = 16 << 10;
/// Keeps sums from overflowing.
const OBJECT_BYTES_MAX: u64 = 1 << 40;

/// Parts of the names of options, and of plugins, whose strings are regular expressions.
const PATTERN_KEYS: [&str; 5] = ["regex", "pattern", "useragent", "entities", "htransformation"];

#[derive(Default)]
pub(super) struct Estimate {
    pub(super) bytes: u64,
    /// The HTTP middlewares that it instantiates, by qualified name, and how often.
    pub(super) uses: Vec<(Arc<str>, u64)>,
    pub(super) node: Option<Node>,
}

impl From<u64> for Estimate {
    fn from(bytes: u64) -> Self {
        Self { bytes, ..Self::default() }
    }
}

pub(super) struct Estimator<'a> {
    settings: &'a Settings,
    default_entry_points: Vec<String>,
}

impl<'a> Estimator<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        Self { settings, default_entry_points: default_entry_points(settings) }
    }

    pub(super) fn estimate(&self, provider: &str, object: &dyn Object) -> Estimate {
        let estimate = object.estimate(provider, self);
        Estimate { bytes: estimate.bytes.min(OBJECT_BYTES_MAX), ..estimate }
    }

    /// The size of a parsed rule, and of its entries in one routing table.
    fn rule(&self, rule: &str, syntax: &str) -> (u64, u64) {
        let outline = Outline::of(rule, Syntax::of(syntax, self.settings.default_syntax));
        let patterns: u64 = outline.patterns.iter().map(|it| pattern::bytes(it)).sum();
        let per_host = (1 + outline.paths) * LINK_BYTES + outline.path_bytes;
        (rule.len() as u64 * TEXT_FACTOR + patterns, outline.hosts.max(1) * per_host)
    }
}

pub(super) trait Object {
    fn estimate(&self, provider: &str, estimator: &Estimator<'_>) -> Estimate;
}

impl Object for pontoon_router::Options {
    fn estimate(&self, provider: &str, estimator: &Estimator<'_>) -> Estimate {
        let has_defaults = self.entry_points.is_empty() && self.parent_refs.is_empty();
        let defaults = estimator.default_entry_points.iter().filter(|_| has_defaults);
        let (mut tables, mut copies, mut uses) = (self.parent_refs.len() as u64, 0, Vec::new());
        for name in self.entry_points.iter().map(|it| &**it).chain(defaults.map(String::as_str)) {
            tables += 1;
            let model = estimator.settings.entry_point(name, provider);
            if let Some(model) = model.filter(|model| model.changes_routers()) {
                copies += 1;
                uses.extend(model.middlewares.iter().map(|it| (qualify(it, provider).into(), 1)));
            }
        }
        copies += u64::from(copies < tables);
        uses.extend(self.middlewares.iter().map(|it| (qualify(it, provider).into(), copies)));
        let (rule, entries) = estimator.rule(&self.rule, &self.rule_syntax);
        let one = OBJECT_BYTES + rule + self.middlewares.len() as u64 * LINK_BYTES;
        let bytes = one.saturating_mul(copies).saturating_add(entries.saturating_mul(tables));
        Estimate { bytes, uses, node: None }
    }
}

impl Object for pontoon_tcp::options::Router {
    fn estimate(&self, _: &str, estimator: &Estimator<'_>) -> Estimate {
        let (rule, entries) = estimator.rule(&self.rule, &self.rule_syntax);
        let tables = self.entry_points.len().max(1) as u64;
        (plain(self) + rule + entries * tables + self.middlewares.len() as u64 * OBJECT_BYTES)
            .into()
    }
}

impl Object for pontoon_service::Options {
    fn estimate(&self, provider: &str, _: &Estimator<'_>) -> Estimate {
        let json = serde_json::to_value(self).unwrap_or_default();
        let servers = self.load_balancer.iter().flat_map(|it| &it.servers).map(|it| it.weight);
        let children = self.weighted.iter().flat_map(|it| &it.services).map(|it| it.weight);
        let members = balancer(servers.chain(children));
        Estimate {
            bytes: plain(self) + members,
            uses: self.middlewares.iter().map(|name| (qualify(name, provider).into(), 1)).collect(),
            node: Node::new(nested(SERVICES, &json, provider), 0),
        }
    }
}

macro_rules! stream_services {
    ($($kind:literal $options:ty;)*) => {$(
        impl Object for $options {
            fn estimate(&self, provider: &str, _: &Estimator<'_>) -> Estimate {
                let Self { load_balancer, weighted } = self;
                let servers = load_balancer.iter().flat_map(|it| &it.servers).map(|_| None);
                let children = weighted.iter().flat_map(|it| &it.services);
                let members = balancer(servers.chain(children.map(|it| it.weight)));
                let json = serde_json::to_value(self).unwrap_or_default();
                let node = Node::new(nested($kind, &json, provider), 0);
                Estimate { bytes: plain(self) + members, uses: Vec::new(), node }
            }
        }
    )*};
}

stream_services! {
    "tcp/services" pontoon_tcp::options::Service;
    "udp/services" pontoon_udp::options::Service;
}

impl Object for pontoon_middleware::Options {
    fn estimate(&self, provider: &str, _: &Estimator<'_>) -> Estimate {
        let json = serde_json::to_value(self).unwrap_or_default();
        let text = if self.plugin.is_some() { Strings::Unknown } else { Strings::Plain };
        let is_firewall = self
            .plugin
            .iter()
            .flat_map(|it| it.0.keys())
            .any(|it| it.eq_ignore_ascii_case("coraza"));
        // `rewriteBody` compiles a second expression, which finds unfinished matches.
        let compiled = patterns(&json, text) * (1 + u64::from(self.rewrite_body.is_some()));
        let options = plain(&json);
        let bytes_per_use = match self.circuit_breaker {
            Some(_) => CIRCUIT_BREAKER_BYTES + options,
            None if self.is_per_user() => LIMITER_BYTES + options - OBJECT_BYTES,
            None => 0,
        };
        // A ban only observes the middlewares that it names.
        let references = nested(MIDDLEWARES, &json, provider).filter(|_| self.ban.is_none());
        Estimate {
            bytes: MIDDLEWARE_BYTES + options + compiled + u64::from(is_firewall) * FIREWALL_BYTES,
            uses: Vec::new(),
            node: Node::new(references, bytes_per_use),
        }
    }
}

impl Object for pontoon_tls::options::Options {
    fn estimate(&self, _: &str, _: &Estimator<'_>) -> Estimate {
        let verifies = self
            .client_auth
            .as_ref()
            .is_some_and(|it| !it.client_auth_type.is_empty() || !it.ca_files.is_empty());
        (plain(self) + if verifies { CLIENT_AUTH_BYTES } else { TLS_BYTES }).into()
    }
}

macro_rules! fixed_size {
    ($($options:ty => $bytes:expr;)*) => {$(
        impl Object for $options {
            fn estimate(&self, _: &str, _: &Estimator<'_>) -> Estimate {
                plain(self).saturating_add($bytes).into()
            }
        }
    )*};
}

fixed_size! {
    pontoon_upstream::Options => TLS_BYTES;
    pontoon_tcp::options::ServersTransport => TLS_BYTES;
    pontoon_tcp::options::Middleware => 0;
    pontoon_udp::options::Router => 0;
    pontoon_tls::options::StoreOptions => 0;
}

/// The services and middlewares that an object names. A transport adds no level.
fn nested(kind: &str, object: &Value, provider: &str) -> impl Iterator<Item = Id> {
    references::read(kind, object)
        .into_iter()
        .filter(|it| !it.kind.ends_with("/serversTransports"))
        .map(move |it| Id::named(it.kind, it.name, provider))
}

fn plain(options: &impl Serialize) -> u64 {
    OBJECT_BYTES + serde_json::to_vec(options).map_or(0, |json| json.len() as u64) * TEXT_FACTOR
}

/// The members of a balancer, and its precomputed round.
fn balancer(weights: impl Iterator<Item = Option<i64>>) -> u64 {
    let (mut members, mut turns) = (0, 0_u64);
    for weight in weights {
        members += 1;
        turns = turns.saturating_add(weight.map_or(1, i64::unsigned_abs));
    }
    members * SERVER_BYTES + turns.min(TURNS_MAX) * size_of::<u32>() as u64
}

/// What the strings in some options are.
#[derive(Clone, Copy)]
enum Strings {
    Plain,
    Patterns,
    /// A plugin's, which may have expressions inside rules and conditions.
    Unknown,
}

fn patterns(options: &Value, strings: Strings) -> u64 {
    match (options, strings) {
        (Value::Array(items), _) => items.iter().map(|item| patterns(item, strings)).sum(),
        (Value::Object(fields), _) => {
            let field = |(key, value): (&String, &Value)| {
                let key = key.to_ascii_lowercase();
                if key == "replacement" {
                    return 0;
                }
                let has_patterns = PATTERN_KEYS.iter().any(|part| key.contains(part));
                patterns(value, if has_patterns { Strings::Patterns } else { strings })
            };
            fields.iter().map(field).sum()
        }
        (Value::String(text), Strings::Patterns) => pattern::bytes(text),
        (Value::String(text), Strings::Unknown) => text.lines().map(embedded_patterns).sum(),
        _ => 0,
    }
}

fn embedded_patterns(line: &str) -> u64 {
    let is_rule =
        line.split_whitespace().next().is_some_and(|it| it.eq_ignore_ascii_case("SecRule"));
    if pattern::expands(line) {
        pattern::bytes(line)
    } else {
        u64::from(is_rule) * FIREWALL_RULE_BYTES
    }
}
