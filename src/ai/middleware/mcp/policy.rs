//! Which messages of MCP pass, and what a client is shown in lists.

use pontoon_ai_formats::json::{self, Members, text};
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::middleware::predicate::{Facts, Predicate};

/// Lists of results: their member, the method that lists, and the one that uses an item.
const LISTS: [[&str; 3]; 4] = [
    ["tools", "tools/list", "tools/call"],
    ["prompts", "prompts/list", "prompts/get"],
    ["resources", "resources/list", "resources/read"],
    ["resourceTemplates", "resources/templates/list", "resources/read"],
];
/// Levels of a message in which no member may stand twice.
const STRICT_DEPTH: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Action {
    #[serde(alias = "show")]
    Allow,
    #[serde(alias = "hide")]
    Deny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Policy {
    /// Condition over `mcp.*`, `jwt.*` and `key`. Required.
    #[serde(rename = "match")]
    matches: Predicate,
    /// What to do on a match; `show` and `hide` are aliases. Required.
    action: Action,
    /// Reason reported for a rejection.
    reason: Option<String>,
}

/// Of each list the first policy that matches decides.
pub(super) struct Policies {
    pub(super) calls: Vec<Policy>,
    pub(super) default: Action,
    pub(super) lists: Vec<Policy>,
    pub(super) list_default: Option<Action>,
}

/// The message of a body, or those of a batch. What a server might read otherwise than the policies is refused.
pub(super) fn messages(body: &[u8], policies: &Policies) -> Result<Vec<Value>, json::Error> {
    fn check(raw: &[u8], depth: usize) -> Result<(), json::Error> {
        let inner: Vec<&str> = match raw.trim_ascii_start().first() {
            Some(b'{' | 0xef) if depth > 0 => {
                Members::parse(raw)?.iter().map(|(_, value)| value).collect()
            }
            Some(b'[') if depth > 0 => serde_json::from_slice::<Vec<&RawValue>>(raw)?
                .into_iter()
                .map(RawValue::get)
                .collect(),
            _ => return Ok(()),
        };
        inner.into_iter().try_for_each(|value| check(value.as_bytes(), depth - 1))
    }
    let messages = match json::parse(body)? {
        Value::Array(batch) => batch,
        one => vec![one],
    };
    if policies.allow_all() {
        return Ok(messages);
    }
    check(body, STRICT_DEPTH)?;
    let objects = messages
        .iter()
        .flat_map(|message| [message, &message["params"]])
        .filter_map(Value::as_object);
    let known = ["method", "params", "name", "arguments", "uri"];
    let odd = objects.flatten().find(|(name, _)| {
        known.iter().any(|known| known != name && known.to_uppercase() == name.to_uppercase())
    });
    match odd {
        Some((name, _)) => Err(json::Error::Spelling(name.clone())),
        None => Ok(messages),
    }
}

impl Policies {
    pub(super) fn allow_all(&self) -> bool {
        self.calls.is_empty()
            && self.lists.is_empty()
            && self.default == Action::Allow
            && self.list_default != Some(Action::Deny)
    }

    /// Why `facts.root.mcp` may not pass. What is unknown is taken in its favour.
    pub(super) fn refusal(&self, facts: Facts<'_>) -> Option<&str> {
        // Answers to the server's own requests have no method.
        let method = text(facts.root.pointer("/mcp/method")?);
        let is_protocol = matches!(method, "initialize" | "server/discover" | "ping")
            || method.starts_with("notifications/");
        let policy = self
            .calls
            .iter()
            .find(|policy| policy.matches.holds(facts, policy.action == Action::Allow));
        let action = policy
            .map_or(if is_protocol { Action::Allow } else { self.default }, |policy| policy.action);
        (action == Action::Deny).then(|| {
            policy.and_then(|policy| policy.reason.as_deref()).unwrap_or("forbidden by policy")
        })
    }

    /// Takes out of a server's message, or batch, what the client is not to see; true if there was any.
    pub(super) fn filter(&self, message: &mut Value, caller: &mut Value) -> bool {
        if let Value::Array(batch) = message {
            return batch
                .iter_mut()
                .map(|message| usize::from(self.filter(message, caller)))
                .sum::<usize>()
                > 0;
        }
        let mut is_changed = false;
        for [member, lists, uses] in LISTS {
            let Some(Value::Array(items)) =
                message.get_mut("result").and_then(|result| result.get_mut(member))
            else {
                continue;
            };
            let before = items.len();
            items.retain(|item| {
                let params = json!({"name": item["name"], "uri": item.get("uriTemplate").unwrap_or(&item["uri"])});
                json::set(caller, "mcp", json!({"method": lists, "params": params}));
                let told = self.lists.iter().find(|policy| policy.matches.holds(Facts::of(caller), false)).map(|policy| policy.action);
                json::set(caller, "mcp", json!({"method": uses, "params": params}));
                let may_use = || self.refusal(Facts { unknown: Some("mcp.params.arguments"), ..Facts::of(caller) }).is_none();
                told.or(self.list_default).map_or_else(may_use, |action| action == Action::Allow)
            });
            is_changed |= items.len() < before;
        }
        is_changed
    }
}
