//! Renders routers, services and middlewares for Traefik's endpoints.
//!
//! An *element* is one flat JSON object with the options and the status of such an object. `/api/rawdata` has the *raw*
//! form. Lists and details add the name, the provider and the type to it.
//!
//! The input is the compiler's *report* on each object: its options, status and errors. *Stream* means TCP or UDP. A
//! service is *built* only if a router leads to it.
//!
//! Differs: secrets and the contents of files are redacted, where Traefik shows the secrets and the names of the files.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_compile::source::{qualify, split};
use pontoon_compile::{
    ObjectReport, Report, RouterReport, ServiceReport, Status, StreamServiceReport, Streams,
};
use pontoon_feature::problems::SourceLocation;
use pontoon_middleware as middleware;
use pontoon_provider::Place;
use pontoon_service::{ServerStatus, State, cookie_name};
use pontoon_tcp as tcp;
use pontoon_udp as udp;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::flow::Flow;
use super::mask::Masker;
use super::response_schemas as schemas;

/// The members of an element.
type Fields = Map<String, Value>;

/// What a router has beside its options.
#[derive(Serialize, JsonSchema)]
pub(super) struct RouterState {
    /// The effective priority.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<i64>,
    status: Status,
    /// The entry points that it listens on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    using: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    error: Vec<String>,
}

/// What a service or a middleware has beside its options.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectState {
    status: Status,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    used_by: Vec<Arc<str>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    error: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServerStates {
    /// `UP` or `DOWN` for each server.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    server_status: Map<String, Value>,
    /// The servers that an operator has drained or taken down.
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, State>")]
    server_state: Map<String, Value>,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExactPriority {
    /// For clients whose numbers have less than 64 bits.
    priority_str: String,
}

/// What lists and details have, but not the raw data.
#[derive(Serialize, JsonSchema)]
pub(super) struct Identity {
    /// `NAME@PROVIDER`
    name: String,
    provider: String,
    #[serde(rename = "type", skip_serializing_if = "String::is_empty")]
    kind: String,
}

/// What only the response for one object has.
#[derive(Serialize, JsonSchema)]
pub(super) struct Details {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) source: Option<SourceLocation>,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct RouterDetails {
    pub(super) flow: Option<Flow>,
}

/// Objects by their qualified names.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RawData {
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawHttpRouter>")]
    routers: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawHttpMiddleware>")]
    middlewares: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawHttpService>")]
    services: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawTcpRouter>")]
    tcp_routers: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawTcpMiddleware>")]
    tcp_middlewares: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawTcpService>")]
    tcp_services: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawUdpRouter>")]
    udp_routers: Map<String, Value>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    #[schemars(with = "BTreeMap<String, schemas::RawUdpService>")]
    udp_services: Map<String, Value>,
}

/// Converts a provider's source location to its form in responses. An unknown one is empty.
pub(super) fn to_source_location(place: Option<Place>) -> SourceLocation {
    place.map_or_default(|Place { file, line }| SourceLocation { file: Some(file), line })
}

pub(super) fn http_router(name: &str, report: &RouterReport) -> Value {
    with_priority(with_tls_options(raw_http_router(name, report)), name, report)
}

pub(super) fn tcp_router(name: &str, report: &RouterReport<tcp::options::Router>) -> Value {
    with_priority(raw_tcp_router(report), name, report)
}

pub(super) fn udp_router(name: &str, report: &RouterReport<udp::options::Router>) -> Value {
    let mut fields = raw_stream_router(report);
    fields.remove("priority");
    with_identity(fields, name, "")
}

pub(super) fn http_service(name: &str, report: &ServiceReport) -> Value {
    with_identity(raw_service(name, report), name, &service_type(report))
}

pub(super) fn tcp_service(name: &str, report: &StreamServiceReport) -> Value {
    with_identity(raw_stream_service(name, report), name, &type_of(&*report.object.options))
}

pub(super) fn http_middleware(name: &str, report: &ObjectReport<middleware::Options>) -> Value {
    with_identity(raw_object(report), name, &report.options.type_name())
}

/// The element of a TCP middleware or a UDP service, which need no special fields.
pub(super) fn object<O: Serialize>(name: &str, report: &ObjectReport<O>) -> Value {
    with_identity(raw_object(report), name, &type_of(&*report.options))
}

/// The response of `/api/rawdata`: for each kind, the raw elements by qualified name. Empty maps are left out.
pub(super) fn rawdata(report: &Report, masker: &Masker) -> RawData {
    let redact = |kind: &str, mut map: Fields| {
        for (name, element) in &mut map {
            *element = masker.redact_element(kind, name, element.take());
        }
        map
    };
    let Streams { tcp, udp, .. } = &*report.streams;
    RawData {
        routers: redact(
            "http/routers",
            by_name(
                report.routers.iter().map(|(name, router)| (name, raw_http_router(name, router))),
            ),
        ),
        middlewares: redact(
            "http/middlewares",
            by_name(
                report.middlewares.iter().map(|(name, middleware)| (name, raw_object(middleware))),
            ),
        ),
        services: redact(
            "http/services",
            by_name(
                report.services.iter().map(|(name, service)| (name, raw_service(name, service))),
            ),
        ),
        tcp_routers: redact(
            "tcp/routers",
            by_name(
                tcp.routers.iter().map(|(name, router)| (name, raw_tcp_router(&router.report))),
            ),
        ),
        tcp_middlewares: redact(
            "tcp/middlewares",
            by_name(
                tcp.middlewares.iter().map(|(name, middleware)| (name, raw_object(middleware))),
            ),
        ),
        tcp_services: redact(
            "tcp/services",
            by_name(
                tcp.services
                    .iter()
                    .map(|(name, service)| (name, raw_stream_service(name, service))),
            ),
        ),
        udp_routers: redact(
            "udp/routers",
            by_name(udp.routers.iter().map(|(name, router)| (name, raw_stream_router(router)))),
        ),
        udp_services: redact(
            "udp/services",
            by_name(udp.services.iter().map(|(name, service)| (name, raw_object(service)))),
        ),
    }
}

fn by_name<'a>(objects: impl Iterator<Item = (&'a Arc<str>, Fields)>) -> Fields {
    objects.map(|(name, fields)| (name.to_string(), Value::Object(fields))).collect()
}

/// Serializes options into the members of an object.
fn to_fields(options: &impl Serialize) -> Fields {
    match serde_json::to_value(options) {
        Ok(Value::Object(fields)) => fields,
        _ => Fields::new(),
    }
}

fn raw_http_router(name: &str, report: &RouterReport) -> Fields {
    // The effective options have the entry points resolved, and the middlewares' names qualified.
    raw_router(&report.effective_options(name), report)
}

/// Fills in the default `tls.options`, as Traefik does in lists and details.
fn with_tls_options(mut fields: Fields) -> Fields {
    if let Some(Value::Object(tls)) = fields.get_mut("tls") {
        tls.entry("options").or_insert_with(|| json!("default"));
    }
    fields
}

/// As in Traefik, `tls.passthrough` is present even if it is false.
fn raw_tcp_router<O: Serialize>(report: &RouterReport<O>) -> Fields {
    let mut fields = raw_stream_router(report);
    if let Some(Value::Object(tls)) = fields.get_mut("tls") {
        tls.entry("passthrough").or_insert(Value::Bool(false));
    }
    fields
}

fn raw_stream_router<O: Serialize>(report: &RouterReport<O>) -> Fields {
    raw_router(&*report.options, report)
}

fn raw_router<O: Serialize>(options: &O, report: &RouterReport<O>) -> Fields {
    let state = RouterState {
        priority: Some(report.priority).filter(|priority| *priority != 0),
        status: report.status,
        using: report.using.iter().map(|name| str::to_owned(name)).collect(),
        error: report.errors.iter().map(|error| str::to_owned(error)).collect(),
    };
    with_fields_of(to_fields(options), &state)
}

/// Adds the members of `extra` to `base`.
fn with_fields_of(mut base: Fields, extra: &impl Serialize) -> Fields {
    base.extend(to_fields(extra));
    base
}

/// Completes the element of an HTTP or TCP router with its exact priority and its identity.
fn with_priority<O>(fields: Fields, name: &str, report: &RouterReport<O>) -> Value {
    let priority = ExactPriority { priority_str: report.priority.to_string() };
    with_identity(with_fields_of(fields, &priority), name, "")
}

fn raw_object<O: Serialize>(report: &ObjectReport<O>) -> Fields {
    let state = ObjectState {
        status: report.status,
        used_by: report.used_by.keys().cloned().collect(),
        error: report.errors.iter().map(|error| str::to_owned(error)).collect(),
    };
    with_fields_of(to_fields(&*report.options), &state)
}

/// The type of a service or a middleware: the name of its only option, in lower case.
pub(super) fn type_of(options: &impl Serialize) -> String {
    to_fields(options).keys().next().map_or_default(|kind| kind.to_lowercase())
}

fn raw_service(name: &str, report: &ServiceReport) -> Fields {
    let statuses = report.built.as_ref().map(|service| service.server_statuses());
    raw_any_service(name, &report.object, statuses)
}

fn raw_stream_service(name: &str, report: &StreamServiceReport) -> Fields {
    let statuses = report.built.as_ref().map(|service| service.server_statuses());
    raw_any_service(name, &report.object, statuses)
}

/// The raw element of an HTTP or TCP service. `statuses` is `Some` if the service has been built.
fn raw_any_service<O: Serialize>(
    name: &str,
    report: &ObjectReport<O>,
    statuses: Option<Vec<ServerStatus>>,
) -> Fields {
    let mut fields = raw_object(report);
    let in_use = statuses.is_some() || !report.errors.is_empty();
    if in_use {
        resolve_names(&mut fields, name);
    }
    with_statuses(fields, statuses.unwrap_or_default())
}

/// Replaces configured names with the effective ones, as shown for a service in use: the name of its sticky cookie, and
/// its transport with the provider.
fn resolve_names(fields: &mut Fields, service: &str) {
    for kind in ["loadBalancer", "weighted"] {
        let Some(Value::Object(options)) = fields.get_mut(kind) else { continue };
        if let Some(Value::String(transport)) = options.get_mut("serversTransport") {
            *transport = qualify(transport, split(service).1);
        }
        let cookie = options.get_mut("sticky").and_then(|sticky| sticky.get_mut("cookie"));
        if let Some(Value::Object(cookie)) = cookie {
            let configured = cookie.get("name").and_then(Value::as_str).unwrap_or_default();
            let name = cookie_name(configured, service);
            cookie.insert("name".to_owned(), json!(name));
        }
    }
}

/// Adds `serverStatus`, as in Traefik, and `serverState`, which lists the servers that an operator has drained or taken
/// down.
fn with_statuses(fields: Fields, statuses: Vec<ServerStatus>) -> Fields {
    let mut health = Fields::new();
    let mut states = Fields::new();
    for status in statuses {
        if status.state != State::Ready {
            states.insert(status.server.to_string(), json!(status.state));
        }
        health.insert(status.server.to_string(), json!(if status.up() { "UP" } else { "DOWN" }));
    }
    with_fields_of(fields, &ServerStates { server_status: health, server_state: states })
}

pub(super) fn service_type(report: &ServiceReport) -> String {
    let kinds = report.object.options.kinds();
    kinds.first().map_or_default(|kind| kind.to_lowercase())
}

/// Adds the name, the provider and the type, which lists and details have in addition to the raw element.
fn with_identity(fields: Fields, name: &str, kind: &str) -> Value {
    let provider = name.rsplit_once('@').map_or("", |(_, provider)| provider);
    let identity =
        Identity { name: name.to_owned(), provider: provider.to_owned(), kind: kind.to_owned() };
    Value::Object(with_fields_of(fields, &identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn services_in_use_have_all_their_names() {
        let mut shown = to_fields(
            &json!({"loadBalancer": {"serversTransport": "st", "sticky": {"cookie": {}}}}),
        );
        resolve_names(&mut shown, "plain@file");
        let expected =
            json!({"serversTransport": "st@file", "sticky": {"cookie": {"name": "_196da"}}});
        assert_eq!(shown["loadBalancer"], expected);
        let mut shown = to_fields(&json!({"weighted": {"sticky": {"cookie": {"name": "a b"}}}}));
        resolve_names(&mut shown, "plain@file");
        assert_eq!(shown["weighted"]["sticky"]["cookie"]["name"], "a_b");
    }
}
