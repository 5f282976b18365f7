//! `pontoon cluster join, leave, remove, promote, demote, transfer, drain, undrain`: the members and their roles.

use std::process::ExitCode;

use serde_json::Value;

use super::call::Call;
use super::client::{Api, escape};
use super::output;

/// Asks a peer for a change, and says what has become of it.
pub(super) fn change(api: &Api, call: &str, name: Option<&str>) -> anyhow::Result<ExitCode> {
    let query = name.map(|name| format!("?name={}", escape(name))).unwrap_or_default();
    let answer = api.json(&Call::new("POST", format!("/api/cluster/{call}{query}")))?;
    let leader = text(&answer, "leader").unwrap_or("not known yet");
    output::line(&format!("done; the leader is {leader}"));
    if call == "remove" {
        output::note(
            "That machine still knows the cluster secret. If it is no longer trusted, rotate the secret: see docs/guides/CLUSTER.md.",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// Has the peer that is asked join the cluster of the peers at `addresses`.
pub(super) fn join(api: &Api, addresses: &[String]) -> anyhow::Result<ExitCode> {
    let addresses: Vec<String> =
        addresses.iter().map(|address| format!("address={}", escape(address))).collect();
    let call = format!("/api/cluster/join?{}", addresses.join("&"));
    let answer = api.json(&Call::new("POST", call))?;
    output::line(&format!(
        "{} is a {}",
        text(&answer, "joined").unwrap_or_default(),
        text(&answer, "role").unwrap_or("voter")
    ));
    Ok(ExitCode::SUCCESS)
}

/// Has the peer that is asked drain, leave and end.
pub(super) fn leave(api: &Api) -> anyhow::Result<ExitCode> {
    let answer = api.json(&Call::new("POST", "/api/cluster/leave"))?;
    let name = text(&answer, "leaving").unwrap_or_default();
    output::line(&format!(
        "{name} is draining its connections, and will leave the cluster and exit; query another \
         peer for the status"
    ));
    Ok(ExitCode::SUCCESS)
}

pub(super) fn drain(api: &Api, name: &str) -> anyhow::Result<ExitCode> {
    api.json(&Call::new("POST", format!("/api/cluster/drain?name={}", escape(name))))?;
    output::line(&output::one_line(&format!("{name} is drained")));
    output::note(
        "New clients go to other peers where the DNS responder, a floating address or `/ready/fit` steers them. Wait for the TTL \
         before you stop it.",
    );
    Ok(ExitCode::SUCCESS)
}

pub(super) fn undrain(api: &Api, name: &str) -> anyhow::Result<ExitCode> {
    api.json(&Call::new("POST", format!("/api/cluster/undrain?name={}", escape(name))))?;
    output::line(&output::one_line(&format!("{name} is no longer drained")));
    Ok(ExitCode::SUCCESS)
}

fn text<'a>(answer: &'a Value, name: &str) -> Option<&'a str> {
    answer.get(name).and_then(Value::as_str)
}
