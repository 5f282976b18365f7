//! The subcommands of `pontoon cluster` that change the members and their roles: `join`, `leave`, `remove`, `promote`,
//! `demote`, `transfer`, `drain` and `undrain`.
//!
//! To *drain* a peer is to send new clients to the other peers, through DNS, floating IP addresses, or a load
//! balancer's health check. The drained peer keeps running and voting.

use std::collections::BTreeMap;
use std::process::ExitCode;

use pontoon_api::responses::{Joined, Leaving, MembersChanged, ServerInfo};
use pontoon_presence::SteeringStatus;
use pontoon_service::State;

use super::call::Call;
use super::client::{Api, url_escape};
use super::{output, server};

/// How many dependent services the warning after a drain names, to keep it readable.
const SERVICES_SHOWN_MAX: usize = 20;

/// Requests the membership change `action`, such as `promote`, for the peer `name`, and prints the leader afterwards.
pub(super) fn change(api: &Api, action: &str, name: Option<&str>) -> anyhow::Result<ExitCode> {
    let query = name.map_or_default(|name| format!("?name={}", url_escape(name)));
    let changed: MembersChanged =
        api.fetch(&Call::new("POST", format!("/api/cluster/{action}{query}")))?;
    let leader = changed.leader.as_deref().unwrap_or("not known yet");
    output::line(&format!("done; the leader is {leader}"));
    if action == "remove" {
        output::note(
            "That machine still knows the cluster secret. If it is no longer trusted, rotate the secret: see docs/guides/CLUSTER.md.",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Makes the called peer join the cluster of the peers at `addresses`.
pub(super) fn join(api: &Api, addresses: &[String]) -> anyhow::Result<ExitCode> {
    let addresses: Vec<String> =
        addresses.iter().map(|address| format!("address={}", url_escape(address))).collect();
    let path = format!("/api/cluster/join?{}", addresses.join("&"));
    let Joined { name, role } = api.fetch(&Call::for_one_peer(path))?;
    output::line(&format!("{name} is a {role}"));
    Ok(ExitCode::SUCCESS)
}

/// Makes the called peer finish its open connections, leave the cluster and exit.
pub(super) fn leave(api: &Api) -> anyhow::Result<ExitCode> {
    let Leaving { leaving: name } = api.fetch(&Call::for_one_peer("/api/cluster/leave"))?;
    output::line(&format!(
        "{name} is draining its connections, and will leave the cluster and exit; query another \
         peer for the status"
    ));
    Ok(ExitCode::SUCCESS)
}

/// Drains the peer `name`. Then prints advice on when to stop it, and warns about the services that depend on it.
pub(super) fn drain(api: &Api, name: &str) -> anyhow::Result<ExitCode> {
    api.json(&Call::new("POST", format!("/api/cluster/drain?name={}", url_escape(name))))?;
    output::line(&output::one_line(&format!("{name} is drained")));

    // The drain has succeeded, so a failure of the further calls must not fail the command.
    let steering = api.fetch::<SteeringStatus>(&Call::new("GET", "/api/cluster")).ok();
    output::note(steering.as_ref().and_then(super::steering::drain_advice).as_deref().unwrap_or(
        "New clients go to other peers where the DNS responder, a floating address or `/ready/fit` steers them. Wait for the TTL \
         before you stop it.",
    ));

    let warning = match server::fetch_all(api) {
        Ok(servers) => dependency_warning(&servers, name),
        Err(error) => Some(format!("cannot check which services depend on {name}: {error}")),
    };
    if let Some(warning) = warning {
        output::note(&format!("warning: {}", output::one_line(&warning)));
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns a warning that names the services whose working servers all become unreachable when `peer` stops. A server
/// depends on `peer` in two cases. It belongs to the peer, such as a container on the peer's machine. Or only `peer`
/// can reach it, and relays the connections of the other peers (`via`).
fn dependency_warning(servers: &[ServerInfo], peer: &str) -> Option<String> {
    // The name of a server that belongs to a peer ends in `#PEER`.
    let suffix = format!("#{peer}");
    let is_working = |server: &&ServerInfo| {
        server.state == State::Ready && server.configured && server.healthy != Some(false)
    };
    // For each service, by name and protocol: whether all of its working servers so far depend on `peer`.
    let mut depends_on_peer = BTreeMap::<_, bool>::new();
    for server in servers.iter().filter(is_working) {
        let is_dependent = server.server.ends_with(&suffix) || server.via.as_deref() == Some(peer);
        *depends_on_peer.entry((&*server.service, &server.protocol)).or_insert(true) &=
            is_dependent;
    }
    depends_on_peer.retain(|_, is_dependent| *is_dependent);
    if depends_on_peer.is_empty() {
        return None;
    }

    let names: Vec<_> =
        depends_on_peer.keys().map(|(name, _)| *name).take(SERVICES_SHOWN_MAX).collect();
    Some(format!(
        "{} may fail when {peer} stops, because each working server is reached through it: {} (see `pontoon server list`)",
        output::plural(depends_on_peer.len(), "service"),
        names.join(", ")
    ))
}

pub(super) fn undrain(api: &Api, name: &str) -> anyhow::Result<ExitCode> {
    api.json(&Call::new("POST", format!("/api/cluster/undrain?name={}", url_escape(name))))?;
    output::line(&output::one_line(&format!("{name} is no longer drained")));
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::dependency_warning;

    #[test]
    fn only_a_working_server_elsewhere_prevents_the_warning() {
        let owned = json!({"service": "shop", "server": "http://app#a", "state": "ready", "configured": true});
        for (field, value, is_warned) in [
            ("healthy", json!(true), false),
            ("via", json!("b"), false),
            ("via", json!("a"), true),
            ("healthy", json!(false), true),
            ("configured", json!(false), true),
            ("state", json!("drain"), true),
            ("protocol", json!("tcp"), true),
        ] {
            let mut other = json!({"service": "shop", "server": "http://app", "state": "ready", "configured": true});
            other.as_object_mut().unwrap().insert(field.to_owned(), value);
            let servers =
                [owned.clone(), other.clone()].map(|it| serde_json::from_value(it).unwrap());
            assert_eq!(dependency_warning(&servers, "a").is_some(), is_warned, "{other}");
        }
    }
}
