//! Keeps the sets of limited tokens from the API, and from changing how an entry point treats others' connections.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_config::entry_key::entry_key;
use pontoon_config::text::Text;
use pontoon_http::identity::Authenticator;
use pontoon_http::{Handler, ProxyError, Request, Response, SharedHandler, plain_text};
use pontoon_plan::near_name;
use pontoon_router::options::check_priority;

use super::compilation::Compiled;
use super::models::default_entry_points;
use super::routers::all::All;
use super::settings::Settings;
use super::source::{Sources, split};
use super::streams::Streams;

/// The internal services that read or change the objects of all owners.
const MANAGEMENT: [&str; 4] =
    ["api@internal", "dashboard@internal", "prometheus@internal", "rest@internal"];

/// How a router would affect the connections of others.
#[derive(Debug)]
pub enum Disturbance {
    /// The entry point would wait for a TLS handshake, where a TCP router now gets its connections at once.
    FirstTls(String),
    /// At this address of an entry point, its redirection or its ACME challenges would outrank all other routers.
    Address(String),
}

/// Whether the object of a qualified name belongs to a limited token's set.
pub(crate) fn is_limited(sources: &Sources, kind: &str, name: &str) -> bool {
    let (name, provider) = split(name);
    let keys = sources.get(provider).map(|source| &source.limited);
    keys.is_some_and(|keys| !keys.is_empty() && keys.contains_key(entry_key(kind, name).as_str()))
}

/// Whether the TLS routers of limited sets count at an entry point, because the operator has meant it for HTTPS.
pub(crate) fn is_for_https(settings: &Settings, entry_point: &str) -> bool {
    let model = settings.entry_points.get(whole(entry_point));
    model.is_some_and(|model| model.tls.is_some() || model.port == Some(443))
}

/// Whether a router with TLS takes connections at `place`, and `counts` by its kind and qualified name.
pub(crate) fn has_tls_router(
    routers: &All,
    streams: &Streams,
    place: &str,
    counts: &dyn Fn(&str, &str) -> bool,
) -> bool {
    let is_here = |using: &[Text]| using.iter().any(|it| *it == place || *it == whole(place));
    let mut tcp =
        streams.tcp.routers.iter().filter(|(name, it)| matches!(it.entry(name), Some((_, true))));
    let mut http =
        routers.iter().filter(|it| it.tls().is_some() && it.entry.is_some() && it.rule.is_some());
    tcp.any(|(name, it)| is_here(&it.report.using) && counts("tcp/routers", name))
        || http.any(|it| is_here(&it.report.using) && counts("http/routers", it.origin()))
}

fn whole(place: &str) -> &str {
    near_name(place).map_or(place, |(name, _)| name)
}

impl Compiled {
    /// The entry points, or addresses of them, whose TCP routers get connections at once. `is_own` says whether a router, by
    /// its kind and qualified name, belongs to the set that is about to be limited.
    pub fn plain_entry_points(
        &self,
        settings: &Settings,
        is_own: &dyn Fn(&str, &str) -> bool,
    ) -> BTreeSet<&str> {
        let memory = &self.memory;
        let plain = memory
            .streams
            .tcp
            .routers
            .iter()
            .filter(|(name, it)| matches!(it.entry(name), Some((_, false))));
        let mut places: BTreeSet<&str> =
            plain.flat_map(|(_, it)| it.report.using.iter()).map(|place| &**place).collect();
        places.retain(|place| {
            !has_tls_router(&memory.routers, &memory.streams, place, &|kind, name| {
                is_for_https(settings, place)
                    || !(is_own(kind, name) || is_limited(&memory.sources, kind, name))
            })
        });
        places
    }

    /// The entry points on which a router leads to the API.
    pub fn management_entry_points(&self) -> BTreeSet<&str> {
        let services = MANAGEMENT.iter().filter_map(|name| self.report.services.get(*name));
        let routers = services
            .flat_map(|it| it.object.used_by.keys())
            .filter_map(|name| self.memory.routers.get(name));
        routers.flat_map(|it| it.report.using.iter()).map(|place| whole(place)).collect()
    }
}

/// Checks an outermost router by its `entry_points` as written. `plain` is from [`Compiled::plain_entry_points`].
pub fn disturbance(
    settings: &Settings,
    plain: &BTreeSet<&str>,
    mut entry_points: Vec<String>,
    has_tls: bool,
) -> Option<Disturbance> {
    if entry_points.is_empty() {
        entry_points = default_entry_points(settings);
    }
    entry_points.into_iter().find_map(|place| {
        let name = whole(&place);
        let has_tls = has_tls || settings.entry_points.get(name)?.tls.is_some();
        if has_tls && plain.iter().any(|it| *it == place || *it == name || whole(it) == place) {
            return Some(Disturbance::FirstTls(place));
        }
        let mut outranked =
            settings.internal.routers.values().filter(|it| check_priority(it.priority).is_ok());
        let reorders =
            name != place && outranked.any(|it| it.entry_points.iter().any(|it| *it == name));
        reorders.then_some(Disturbance::Address(place))
    })
}

/// The handler of the internal service `name`, closed to limited sets if it is for management.
pub(crate) fn guarded(name: &str, handler: &SharedHandler) -> SharedHandler {
    if MANAGEMENT.contains(&name) { Arc::new(Management(handler.clone())) } else { handler.clone() }
}

/// A request that a set passes through the proxy comes from the peer's own address, which allow lists usually trust.
struct Management(SharedHandler);

#[async_methods]
impl Handler for Management {
    fn checks_ai_objects(&self) -> bool {
        self.0.checks_ai_objects()
    }

    fn authenticator(&self) -> Option<&dyn Authenticator> {
        self.0.authenticator()
    }

    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        if request.exchange().connection.passes.is_limited {
            let text = "a limited token's set cannot use the proxy's API as a server\n";
            return Ok(plain_text(StatusCode::FORBIDDEN, text));
        }
        self.0.handle(request).await
    }
}
