//! `pontoon explain`: shows which router matches a sample request, and why the others do not.
//!
//! The explanation comes from a running peer, or, with `--config`, from compiling a file in this process.
//!
//! It has one part for each entry point, because each entry point has its own routers. *Internal* routers, whose names
//! end in `@internal`, are built into the proxy.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use pontoon_api::explain::{EntryPointExplanation, RequestExplanation, SampleRequest};
use pontoon_api::health::Site;
use pontoon_compile::explain::Service;
use pontoon_compile::{Compiled, compile};
use pontoon_feature::api::CacheExplanation;
use pontoon_service::State;
use serde::Deserialize;
use serde_json::Value;

use super::call::Call;
use super::check::{self, Installation};
use super::client::{Api, print_json, url_escape};
use super::output::{self, cell, one_line};
use super::response::decode;
use super::status;
use crate::app;

const EXAMPLES: &str = "Examples:
  pontoon explain http://shop.example/cart
  pontoon explain https://shop.example/cart -X POST -H 'X-Tenant: blue'
  pontoon explain /cart -H 'Host: shop.example' --config dynamic.yaml
  pontoon explain http://shop.example/ --api http://10.0.0.2:8080";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Request URL, with https:// for TLS, or only a path
    url: String,
    /// Request header as `Name: value`; can be repeated
    #[arg(short = 'H', long = "header", value_name = "HEADER")]
    headers: Vec<String>,
    /// Request method
    #[arg(short = 'X', long = "request", value_name = "METHOD", default_value = "GET")]
    method: String,
    /// Client address, for `ClientIP`
    #[arg(long, value_name = "IP")]
    client: Option<String>,
    /// Model in the request body, for `Model`
    #[arg(long, value_name = "NAME")]
    model: Option<String>,
    /// Consider only this entry point
    #[arg(long, value_name = "NAME")]
    entry_point: Option<String>,
    /// Use this startup or dynamic configuration file instead of a running peer
    #[arg(long, visible_alias = "configFile", alias = "configfile", value_name = "FILE")]
    config: Option<PathBuf>,
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    api: Api,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let response = &match &arguments.config {
        Some(path) => explain_from_file(arguments, path)?,
        None => explain_by_peer(arguments)?,
    };
    let explained: RequestExplanation = decode(response)?;
    let cache_states: CacheStates = decode(response)?;

    // Entry points at which only an internal router matches are left out, unless `--entry-point` was given.
    let shows_internal_routers = arguments.entry_point.is_some();
    let entry_points = explained.entry_points.iter().zip(&cache_states.entry_points);
    let relevant: Vec<_> = entry_points
        .filter(|(explanation, _)| shows_internal_routers || is_relevant_to_sites(explanation))
        .collect();

    if arguments.json {
        print_json(response);
    } else if relevant.is_empty() {
        let is_secure = explained.url.starts_with("https:") || explained.url.starts_with("wss:");
        let preposition = if is_secure { "with" } else { "without" };
        output::line(&format!("no entry point has a router {preposition} `tls`: 404"));
    } else {
        for (explanation, cache_states) in &relevant {
            output::line(
                &format_entry_point(explanation, &cache_states.middlewares, shows_internal_routers)
                    .join("\n"),
            );
        }
    }
    let is_matched = relevant.iter().any(|(explanation, _)| explanation.routing.router.is_some());
    Ok(if is_matched { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The fields that the cache feature adds to the middlewares of a [`RequestExplanation`], decoded from the same
/// response.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct CacheStates {
    entry_points: Vec<EntryPointCacheStates>,
}

#[derive(Deserialize)]
struct EntryPointCacheStates {
    middlewares: Vec<CacheExplanation>,
}

/// Whether this entry point's result is relevant to a user who asks about a site.
///
/// The internal routers of the dashboard and the API match any host, but are not what the user means. An entry point's
/// redirection is internal too, but does concern all sites.
fn is_relevant_to_sites(explanation: &EntryPointExplanation) -> bool {
    // The router of a redirection never calls a service, so it has the dummy service `noop@internal`.
    let redirects =
        explanation.routing.service.as_ref().is_some_and(|service| service.name == "noop@internal");
    let router = explanation.routing.router.as_ref();
    let is_internal = router.is_some_and(|router| router.name.ends_with("@internal"));
    redirects || !is_internal
}

/// Requests the explanation from a running peer.
fn explain_by_peer(arguments: &Arguments) -> anyhow::Result<Value> {
    let mut path = format!(
        "/api/explain?method={}&url={}",
        url_escape(&arguments.method),
        url_escape(&arguments.url)
    );
    let mut add = |name: &str, value: &str| {
        path.extend(["&", name, "=", &url_escape(value)]);
    };
    for header in &arguments.headers {
        add("header", header);
    }
    if let Some(client) = &arguments.client {
        add("client", client);
    }
    if let Some(model) = &arguments.model {
        add("model", model);
    }
    if let Some(entry_point) = &arguments.entry_point {
        add("entryPoint", entry_point);
    }
    arguments.api.json(&Call::new("GET", path))
}

/// Compiles the file at `path`, and explains the request in the same form as the API does.
fn explain_from_file(arguments: &Arguments, path: &Path) -> anyhow::Result<Value> {
    let Installation { loaded_startup, dynamic, findings, .. } =
        Installation::read(&[path.to_owned()]);
    let sources = dynamic.sources();
    // A file with only routes has no startup configuration. Make one up, with the entry points that its routers name.
    let startup = loaded_startup
        .map_or_else(|| check::placeholder_startup(&sources), |loaded| loaded.startup);

    // Errors in the file do not stop the command. They are printed, so that the explanation is not misread.
    findings.errors.iter().for_each(|error| output::error(&error.to_string()));
    let settings = app::settings(&startup, app::names_of_internal_services(&startup))?;
    let compiled = compile(&sources, &settings, &Compiled::default());
    let headers: Vec<&str> = arguments.headers.iter().map(String::as_str).collect();
    SampleRequest::new(&arguments.method, &arguments.url, &headers, arguments.client.as_deref())
        .map(|request| request.with_model(arguments.model.as_deref()))
        .and_then(|request| request.explain(&compiled, &settings, arguments.entry_point.as_deref()))
        .map_err(Into::into)
}

/// Formats the explanation for one entry point. `cache_states` has an element for each of its middlewares.
fn format_entry_point(
    explanation: &EntryPointExplanation,
    cache_states: &[CacheExplanation],
    shows_internal_routers: bool,
) -> Vec<String> {
    let routing = &explanation.routing;
    let mut lines = vec![format!("entry point {}", routing.entry_point)];
    if let Some(router) = &routing.router {
        lines.push(format!("  router {}, priority {}", router.name, router.priority));
        lines.push(format!("    {}", router.rule));
        if let Some(reason) = &routing.disabled {
            lines.push(format!("    disabled, responds with 503: {reason}"));
        }
    } else {
        lines.push("  no router: 404".to_owned());
    }
    for (middleware, cache_explanation) in routing.middlewares.iter().zip(cache_states) {
        lines.push(format!("  middleware {} ({})", middleware.name, middleware.kind));
        lines.extend(
            cache_explanation
                .cache
                .iter()
                .map(|entry| format!("    at {}: {}", entry.peer, entry.state)),
        );
    }
    if let Some(router) = &routing.maintenance {
        lines.push(format!(
            "  {router} is in maintenance: it responds with 503, and only allowed clients continue"
        ));
    }
    if let Some(service) = &routing.service {
        add_service(service, 1, &mut lines);
    }
    if let Some(site) = &explanation.site {
        add_site_health(site, &mut lines);
    }

    // List the routers that did not get the request, each with the reason.
    for other in routing
        .others
        .iter()
        .filter(|other| shows_internal_routers || !other.name.ends_with("@internal"))
    {
        lines.push(format!("  not {}, priority {}: {}", other.name, other.priority, other.reason));
    }
    if routing.omitted > 0 {
        lines.push(format!("  and {} more", routing.omitted));
    }
    lines
}

/// Appends the health of the requested host: its certificate, what happens to plain HTTP requests, and its faults.
fn add_site_health(site: &Site, lines: &mut Vec<String>) {
    if let Some(certificate) = &site.certificate {
        lines.push(format!("  certificate: {}", status::describe_certificate(certificate)));
        lines.push(format!("  http://{}/ is {}", one_line(&site.host), cell(site.http)));
    }
    for fault in &site.faults {
        lines.push(format!("  {}: {}", cell(fault.state).to_uppercase(), one_line(&fault.detail)));
        lines.push(format!("    {}", one_line(&fault.hint)));
    }
}

/// Appends a service with its servers, and then its child services, each indented one level deeper.
fn add_service(service: &Service, depth: usize, lines: &mut Vec<String>) {
    let indent = "  ".repeat(depth);
    lines.push(format!("{indent}service {} ({})", service.name, service.kind));
    for server in &service.servers {
        // `state` is what an operator has set with `pontoon server`, and `up` is the server's health.
        let state = match (server.state, server.up) {
            (State::Down, _) => ", taken down",
            (State::Drain, true) => ", drained: only requests of its sessions",
            (State::Ready, true) => "",
            (_, false) => ", down",
        };
        let via = server.via.as_ref().map_or_default(|peer| format!(" via {peer}"));
        lines.push(format!("{indent}  server {}{via}{state}", server.url));
    }
    for child in &service.services {
        add_service(child, depth + 1, lines);
    }
}
