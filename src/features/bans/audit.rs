//! Lists the bans that operators add or lift in the cluster's history.

use pontoon_cluster::{Command, Expected, LAST_BAN, PutDocument, level};
use pontoon_feature::api::Call;
use serde_json::{Value, json};

/// Addresses that one entry lists.
const LISTED_MAX: usize = 100;

/// `action` is `added` or `lifted`. The ban is already active, so a failure is only logged.
pub(crate) async fn record(call: &Call, action: &str, addresses: &[String], reason: Option<&str>) {
    let is_supported = call.replica().cluster().is_none_or(|it| it.level() >= level::AUDIT);
    let Some((first, rest)) = addresses.split_first().filter(|_| is_supported) else { return };
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    // With the revision, a repetition is a change too.
    let entry = json!({
        "addresses": addresses.iter().take(LISTED_MAX).cloned().collect::<Value>(),
        "reason": reason,
        "revision": call.replica().documents().revision,
    });
    let document = PutDocument {
        provider: LAST_BAN.to_owned(),
        entries: vec![(format!("{action} {first}{more}"), entry.to_string().into_bytes().into())],
        expected: Expected::Any,
        fence: None,
    };
    if let Err(error) = call.replica().propose(Command::put(document, &call.author)).await {
        tracing::warn!(%error, by = call.author, action, address = first, "the history lacks a ban");
    }
}
