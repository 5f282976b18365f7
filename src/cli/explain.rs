//! `pontoon explain`: which router takes a request, and why the others do not.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use pontoon_api::explain::SampleRequest;
use pontoon_compile::{Compiled, compile};
use serde_json::Value;

use super::call::Call;
use super::check::{self, Installation};
use super::client::{Api, escape, print};
use super::output::{self, member};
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
    let answer = &match &arguments.config {
        Some(path) => from_file(arguments, path)?,
        None => from_peer(arguments)?,
    };
    let all = answer["entryPoints"].as_array().map(Vec::as_slice).unwrap_or_default();
    // The dashboard and its like take any host: nobody who asks for a site of their own means them.
    // The redirection of an entry point, which leads to `noop@internal`, is for all sites.
    let is_own = |one: &&Value| {
        let router = one.pointer("/router/name").and_then(Value::as_str);
        let redirects =
            one.pointer("/service/name").and_then(Value::as_str) == Some("noop@internal");
        arguments.entry_point.is_some()
            || redirects
            || !router.is_some_and(|name| name.ends_with("@internal"))
    };
    let own: Vec<&Value> = all.iter().filter(is_own).collect();
    if arguments.json {
        print(answer);
    } else if own.is_empty() {
        let url = answer["url"].as_str().unwrap_or_default();
        let secure = url.starts_with("https:") || url.starts_with("wss:");
        let with = if secure { "with" } else { "without" };
        output::line(&format!("no entry point has a router {with} `tls`: 404"));
    } else {
        own.iter()
            .flat_map(|one| told(one, arguments.entry_point.is_some()))
            .for_each(|line| output::line(&line));
    }
    let found = own.iter().any(|one| one["router"].is_object());
    Ok(if found { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn from_peer(arguments: &Arguments) -> anyhow::Result<Value> {
    let mut path =
        format!("/api/explain?method={}&url={}", escape(&arguments.method), escape(&arguments.url));
    let mut add = |name: &str, value: &str| {
        path.extend(["&", name, "=", &escape(value)]);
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

fn from_file(arguments: &Arguments, path: &Path) -> anyhow::Result<Value> {
    let Installation { loaded, files, findings, .. } = Installation::read(&[path.to_owned()]);
    let sources = files.sources();
    let startup = loaded.map_or_else(|| check::standing_in(&sources), |loaded| loaded.startup);
    // What is wrong is `check`'s business; here it is said, so that the answer is not misread.
    findings.errors.iter().for_each(|error| output::error(&error.to_string()));
    let settings = app::settings(&startup, app::names_of_internal_services(&startup))?;
    let compiled = compile(&sources, &settings, &Compiled::default());
    let headers: Vec<&str> = arguments.headers.iter().map(String::as_str).collect();
    SampleRequest::new(&arguments.method, &arguments.url, &headers, arguments.client.as_deref())
        .map(|asked| asked.with_model(arguments.model.as_deref()))
        .and_then(|asked| asked.explain(&compiled, &settings, arguments.entry_point.as_deref()))
        .map_err(Into::into)
}

/// What one entry point does, in lines.
fn told(one: &Value, with_internal: bool) -> Vec<String> {
    let text = |value: &Value, name: &str| value[name].as_str().unwrap_or_default().to_owned();
    let mut lines = vec![format!("entry point {}", text(one, "entryPoint"))];
    if one["router"].is_object() {
        let router = &one["router"];
        lines.push(format!("  router {}, priority {}", text(router, "name"), router["priority"]));
        lines.push(format!("    {}", text(router, "rule")));
        if let Some(reason) = one["disabled"].as_str() {
            lines.push(format!("    disabled, responds with 503: {reason}"));
        }
    } else {
        lines.push("  no router: 404".to_owned());
    }
    for middleware in one["middlewares"].as_array().into_iter().flatten() {
        lines.push(format!(
            "  middleware {} ({})",
            text(middleware, "name"),
            text(middleware, "type")
        ));
        for state in middleware["cache"].as_array().into_iter().flatten() {
            lines.push(format!("    at {}: {}", text(state, "peer"), text(state, "state")));
        }
    }
    if let Some(router) = one["maintenance"].as_str() {
        lines.push(format!(
            "  {router} is in maintenance: it responds with 503, and only allowed clients continue"
        ));
    }
    if one["service"].is_object() {
        add_service(&one["service"], 1, &mut lines);
    }
    add_health(&one["site"], &mut lines);
    let others = one["others"].as_array().into_iter().flatten();
    for other in others.filter(|other| with_internal || !text(other, "name").ends_with("@internal"))
    {
        lines.push(format!(
            "  not {}, priority {}: {}",
            text(other, "name"),
            other["priority"],
            text(other, "reason")
        ));
    }
    match one["omitted"].as_u64() {
        None | Some(0) => {}
        Some(number) => lines.push(format!("  and {number} more")),
    }
    lines
}

fn add_health(site: &Value, lines: &mut Vec<String>) {
    if site["certificate"].is_object() {
        lines.push(format!("  certificate: {}", status::certificate(site)));
        lines.push(format!("  http://{}/ is {}", member(site, "host"), member(site, "http")));
    }
    for fault in status::list(&site["faults"]) {
        lines.push(format!(
            "  {}: {}",
            member(fault, "state").to_uppercase(),
            member(fault, "detail")
        ));
        lines.push(format!("    {}", member(fault, "hint")));
    }
}

fn add_service(service: &Value, depth: usize, lines: &mut Vec<String>) {
    let text = |value: &Value, name: &str| value[name].as_str().unwrap_or_default().to_owned();
    let indent = "  ".repeat(depth);
    lines.push(format!("{indent}service {} ({})", text(service, "name"), text(service, "type")));
    for server in service["servers"].as_array().into_iter().flatten() {
        let state = match (server["state"].as_str(), server["up"] == true) {
            (Some("down"), _) => ", taken down",
            (Some("drain"), true) => ", drained: only requests of its sessions",
            (_, true) => "",
            (_, false) => ", down",
        };
        let via = if server["via"].is_string() {
            format!(" via {}", text(server, "via"))
        } else {
            String::new()
        };
        lines.push(format!("{indent}  server {}{via}{state}", text(server, "url")));
    }
    for child in service["services"].as_array().into_iter().flatten() {
        add_service(child, depth + 1, lines);
    }
}
