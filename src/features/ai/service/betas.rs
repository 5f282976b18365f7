//! Anthropic's beta flags. Bedrock and Vertex AI reject a request with a flag that they do not know.

use ::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use pontoon_ai_formats::{Failure, json};
use pontoon_service::ai::{self, Provider};
use serde_json::Value;

pub(super) const HEADER: &str = "anthropic-beta";
/// Their name in Bedrock's requests, and in `parameters.drop` of any target.
pub(super) const PARAMETER: &str = "anthropic_beta";

const TOOL_SEARCH: &str = "tool-search-tool-2025-10-19";
/// Allows `output_config` in a message.
const TURN_CONFIG: &str = "mid-conversation-output-config-2026-07-01";
const BOTH_CLOUDS: &[&str] = &[
    "compact-2026-01-12",
    "computer-use-2024-10-22",
    "computer-use-2025-01-24",
    "computer-use-2025-11-24",
    "context-1m-2025-08-07",
    "context-management-2025-06-27",
    "dangerous-tool-use-2026-09-03",
    "fine-grained-tool-streaming-2025-05-14",
    "interleaved-thinking-2025-05-14",
    "output-128k-2025-02-19",
    "thinking-binding-controls-2026-08-01",
    "thinking-display-updates-2026-08-18",
    "token-efficient-tools-2025-02-19",
    TOOL_SEARCH,
];
const BEDROCK: &[&str] = &[
    "dev-full-thinking-2025-05-14",
    "effort-2025-11-24",
    TURN_CONFIG,
    "mid-conversation-tool-changes-2026-07-01",
    "tool-examples-2025-10-29",
];
const VERTEX: &[&str] =
    &["compact-2026-09-04", "per-turn-control-2026-07-01", "web-search-2025-03-05"];

pub(super) fn of(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = headers.get_all(HEADER).iter().filter_map(|value| value.to_str().ok());
    lists.flat_map(|list| list.split(',')).map(str::trim).filter(|flag| !flag.is_empty())
}

/// Adds `flags` to those that the target's own `headers` have.
pub(super) fn add<'a>(headers: &mut HeaderMap, flags: impl Iterator<Item = &'a str>) {
    let mut all: Vec<_> = of(headers).map(str::to_owned).collect();
    let mut more: Vec<_> =
        flags.filter(|flag| !all.iter().any(|own| own == flag)).map(str::to_owned).collect();
    more.dedup();
    all.extend(more);
    if let Some(value) = HeaderValue::try_from(all.join(",")).ok().filter(|value| !value.is_empty())
    {
        headers.insert(HEADER, value);
    }
}

/// The name under which `target` gets a client's flag, if at all.
pub(super) fn accepted<'a>(flag: &'a str, target: &ai::Target) -> Option<&'a str> {
    let is_dropped = |flag: &str| {
        let mut paths =
            target.parameters.drop.iter().filter_map(|path| path.strip_prefix(PARAMETER));
        paths.any(|rest| rest.is_empty() || rest.strip_prefix('.') == Some(flag))
    };
    let own = match target.provider {
        _ if is_dropped(flag) => return None,
        Provider::Bedrock => BEDROCK,
        Provider::Vertex => VERTEX,
        _ => return Some(flag),
    };
    let flag = match flag {
        "advanced-tool-use-2025-11-20" => TOOL_SEARCH,
        "per-turn-control-2026-07-01" if target.provider == Provider::Bedrock => TURN_CONFIG,
        other => other,
    };
    ((BOTH_CLOUDS.contains(&flag) || own.contains(&flag)) && !is_dropped(flag)).then_some(flag)
}

/// Removes `scope` from cache markers if the client's flag for it is not `sent`: the provider would reject the field.
pub(super) fn without_cache_scope(
    bytes: Bytes,
    client: &HeaderMap,
    sent: &HeaderMap,
) -> Result<Bytes, Failure> {
    fn remove(owner: &mut Value) {
        if let Some(Value::Object(marker)) = owner.get_mut("cache_control") {
            marker.shift_remove("scope");
        }
        for name in ["system", "tools", "messages", "content"] {
            if let Some(Value::Array(items)) = owner.get_mut(name) {
                items.iter_mut().for_each(remove);
            }
        }
    }
    let has_flag =
        |headers: &HeaderMap| of(headers).any(|flag| flag.starts_with("prompt-caching-scope-"));
    if !has_flag(client) || has_flag(sent) {
        return Ok(bytes);
    }
    let mut body = json::parse(&bytes)?;
    remove(&mut body);
    Ok(body.to_string().into())
}
