//! What `pontoon cluster init` adds to a startup configuration. Each addition depends only on the options that are set, so the
//! starter, an edited copy of it and a file of Traefik are treated alike.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use serde_json::{Value, json};

use super::draft::Draft;
use super::starter::{self, LOCAL_ENTRY_POINT, RESOLVER};
use crate::cli::output;

const MONITORING_ENTRY_POINT: &str = "monitoring";
/// Parts of a Docker endpoint that means another engine on each machine.
const LOCAL_ENDPOINTS: [&str; 4] = ["unix://", "://127.", "://localhost:", "://[::1]"];

/// Enables the starter's lines for HTTPS. Without them it only adds the resolver, because sites may rely on plain HTTP.
pub(super) fn https(draft: &mut Draft, email: &str) -> anyhow::Result<()> {
    let has_email = |draft: &Draft| {
        let resolvers = draft.startup.certificates_resolvers.values();
        resolvers.flat_map(|resolver| &resolver.acme).any(|acme| acme.email == email)
    };
    if has_email(draft) {
        return Ok(());
    }
    ensure!(
        draft.startup.certificates_resolvers.values().all(|it| it.local_ca.is_some()),
        "it has a certificate resolver with another email address: omit --email, or change the address there"
    );
    match Draft::new(&starter::with_https(&draft.text, email), draft.format) {
        Ok(enabled) if has_email(&enabled) => *draft = enabled,
        _ => output::line(&format!(
            "The entry points stay as they are, without a new redirect. For a certificate, give a router `tls: {{certResolver: {RESOLVER}}}`."
        )),
    }
    let option = |name| ["certificatesResolvers", RESOLVER, "acme", name];
    draft.add(
        &["certificatesResolvers", RESOLVER, "acme"],
        &json!({"email": email, "tlsChallenge": {}}),
    )?;
    draft.add(&option("keyType"), &json!("EC256"))?;
    let mut entry_points = draft.startup.entry_points.iter();
    if let Some((name, _)) = entry_points.find(|(_, it)| it.port() == Some(80) && !it.is_udp()) {
        let challenge = json!({ "entryPoint": name });
        draft.add(&option("httpChallenge"), &challenge)?;
    }
    Ok(())
}

/// Watches Docker if that `is_wanted`. Each peer watches a local engine itself, unless the operator has chosen a mode.
pub(super) fn docker(draft: &mut Draft, is_wanted: bool) -> anyhow::Result<()> {
    if is_wanted {
        let options = json!({"runsOn": "eachPeer", "localFirst": true, "exposedByDefault": false, "successorTimeout": "15s"});
        draft.add(&["providers", "docker"], &options)?;
    }
    let is_local = draft.startup.providers.docker.as_ref().is_some_and(|docker| {
        docker.endpoint.is_empty() || LOCAL_ENDPOINTS.iter().any(|it| docker.endpoint.contains(it))
    });
    let mode = ["providers", "docker", "runsOn"];
    if is_local && !draft.has(&mode) {
        let is_set = draft.add(&mode, &json!("eachPeer")).is_ok();
        let verb = if is_set { "this sets" } else { "before the start, set" };
        output::line(&format!(
            "Each machine has its own Docker engine, so {verb} `providers.docker.runsOn: eachPeer`."
        ));
    }
    Ok(())
}

/// Adds the loopback entry point, unless an entry point of its name is written or implied. `server_ports` are not taken for it.
pub(super) fn local_entry_point(draft: &mut Draft, server_ports: &[u16]) -> anyhow::Result<()> {
    if draft.startup.entry_points.contains_key(LOCAL_ENTRY_POINT) {
        return Ok(());
    }
    keep_implied_entry_points(draft)?;
    let port = starter::dashboard_port(&[ports(draft).as_slice(), server_ports].concat());
    draft.add(&["entryPoints", LOCAL_ENTRY_POINT], &entry_point(&format!("127.0.0.1:{port}")))
}

/// Serves `/ready`, `/ping` and `/metrics` at `address`, and no sites.
pub(super) fn monitoring_port(draft: &mut Draft, address: &str, port: u16) -> anyhow::Result<()> {
    let options: [&[&str]; 2] = [&["ping", "entryPoint"], &["metrics", "prometheus", "entryPoint"]];
    ensure!(
        !options.iter().any(|option| draft.has(option))
            && !draft.has(&["entryPoints", MONITORING_ENTRY_POINT]),
        "it already has an entry point for monitoring: change that there, in the place of --monitoring-port"
    );
    // The loopback entry point can share its port with another address.
    let mut others = draft.startup.entry_points.values().filter(|it| !is_loopback(&it.address));
    ensure!(
        others.all(|it| it.port() != Some(port)),
        "--monitoring-port {port} is taken: choose another, such as 8082"
    );
    keep_implied_entry_points(draft)?;
    // Routers without `entryPoints` are served on all entry points, unless some are the default.
    if !draft.startup.entry_points.values().any(|it| it.as_default) {
        // The starter's lines for HTTPS would repeat `asDefault`.
        *draft = Draft::new(&starter::without_https(&draft.text), draft.format)?;
        for (name, options) in draft.startup.entry_points.clone() {
            if name != LOCAL_ENTRY_POINT && !options.is_udp() {
                draft.add(&["entryPoints", &name, "asDefault"], &json!(true))?;
            }
        }
        ensure!(
            draft.startup.entry_points.values().any(|it| it.as_default),
            "its sites would be served on --monitoring-port too: set `asDefault: true` on their entry points"
        );
    }
    draft.add(&["entryPoints", MONITORING_ENTRY_POINT], &entry_point(address))?;
    options.iter().try_for_each(|option| draft.add(option, &json!(MONITORING_ENTRY_POINT)))
}

/// Serves `/ready`, `/ping` and `/metrics` on the local entry point, unless they are configured or would become public.
pub(super) fn local_monitoring(draft: &mut Draft) -> anyhow::Result<()> {
    let sections: [&[&str]; 2] = [&["ping"], &["metrics", "prometheus"]];
    for section in sections {
        ensure!(
            draft.has(section) || local_address(draft).is_some(),
            "the entry point `{LOCAL_ENTRY_POINT}` is not on loopback: if its port is private, set `ping: {{}}` and `metrics.prometheus: {{}}`"
        );
        draft.add(section, &json!({}))?;
    }
    Ok(())
}

/// Lets the tokens in `token_file` make changes. An API that has tokens, or that the operator has not opened for changes and
/// that other machines may reach, stays as it is.
pub(super) fn api(draft: &mut Draft, token_file: &Path) -> anyhow::Result<()> {
    let token_file = json!(token_file.display().to_string());
    let is_local = local_address(draft).is_some();
    let Some(api) = &draft.startup.api else {
        let options = json!({"insecure": is_local, "writable": true, "tokenFile": token_file});
        return draft.add(&["api"], &options);
    };
    if api.token_file.is_empty() && api.writable.unwrap_or(api.insecure && is_local) {
        draft.add(&["api", "tokenFile"], &token_file)?;
        draft.add(&["api", "writable"], &json!(true))?;
    }
    Ok(())
}

/// The address of the entry point of the API, if only this machine reaches it.
pub(super) fn local_address(draft: &Draft) -> Option<&str> {
    let address = &draft.startup.entry_points.get(LOCAL_ENTRY_POINT)?.address;
    is_loopback(address).then_some(address.as_str())
}

fn is_loopback(address: &str) -> bool {
    let address = address.trim_end_matches("/tcp");
    address.starts_with("localhost:")
        || address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback())
}

/// Writes down the entry points that exist by default. The one on port 80 would vanish as soon as another is written.
fn keep_implied_entry_points(draft: &mut Draft) -> anyhow::Result<()> {
    for (name, options) in draft.startup.entry_points.clone() {
        draft.add(&["entryPoints", &name], &json!({"address": options.address}))?;
    }
    Ok(())
}

fn ports(draft: &Draft) -> Vec<u16> {
    draft.startup.entry_points.values().filter_map(pontoon_entrypoint::Options::port).collect()
}

fn entry_point(address: &str) -> Value {
    json!({"address": address, "http": {"aliasHeadersStrategy": "keep"}})
}
