//! Adapts a request to a model of the client's own format. What needs no change keeps its bytes.

use bytes::Bytes;
use memchr::memmem;
use serde_json::{Value, json};

use crate::call::Call;
use crate::chat::request::{NO_REASONING, call_id};
use crate::failure::Failure;
use crate::format::Format;
use crate::json::{self, Members, compact, set, text};
use crate::messages::request::{read_thinking, write_effort, write_thinking};
use crate::model::{ChatTools, Effort, Model, Reasoning, Samples, Thinking};
use crate::{gemini, ids, seal};

type Changes = Vec<(&'static str, Value)>;

/// Whether `model` accepts this chat completion only as a request to the Responses API.
pub fn needs_responses(call: &Call, model: &Model) -> bool {
    let needs = |members: Members<'_>| {
        let effort = members.get::<Effort>("reasoning_effort");
        let reasons =
            effort.map_or(model.chat_tools == ChatTools::EffortNone, |it| it != Effort::None);
        reasons && members.raw("tools").is_some_and(|tools| tools.contains('{'))
    };
    model.chat_tools != ChatTools::Always && Members::parse(&call.bytes).is_ok_and(needs)
}

/// The body of `call` for `model`. `has_own_limit` is false where a budget, and not the client, has set the output limit.
pub fn adapt(call: &Call, model: &Model, has_own_limit: bool) -> Result<Bytes, Failure> {
    // A client that names the provider's model has chosen its parameters for it.
    let is_alias = model.name != call.model;
    let history = history(call, model)?;
    if !is_alias && has_own_limit && !call.lacks_usage && history.is_none() {
        return Ok(call.bytes.clone());
    }
    let bytes = call.edited(|members| {
        let mut changes: Changes = history.into_iter().collect();
        changes.extend(call.asking_usage(members));
        if matches!(call.format, Format::Chat | Format::Responses | Format::Messages) {
            if is_alias {
                changes.extend(parameters(call, members, model));
            }
            if is_alias || !has_own_limit {
                changes.extend(output_limit(call, members, model, has_own_limit));
            }
        }
        if is_alias && model.is_listed && call.format == Format::Gemini {
            changes.extend(["generationConfig", "generation_config"].into_iter().filter_map(
                |name| {
                    Some((name, gemini::adapt::generation_config(&member(members, name), model)?))
                },
            ));
        }
        if is_alias && call.format != Format::Gemini {
            changes.push(("model", model.name.as_str().into()));
        }
        // The first change of a member counts.
        let mut seen = Vec::new();
        changes.retain(|(name, _)| {
            !seen.contains(name) && {
                seen.push(*name);
                true
            }
        });
        changes
    });
    Ok(if ids::may_have_any(&bytes) { ids::unmark(&bytes).into_owned().into() } else { bytes })
}

fn member(members: &Members<'_>, name: &str) -> Value {
    members.get(name).unwrap_or_default()
}

fn output_limit(call: &Call, members: &Members<'_>, model: &Model, is_own: bool) -> Changes {
    let Some(wanted) = call.output_max else { return Vec::new() };
    let tokens = model.output_max(wanted);
    // The name of a model that is not in the table may be that of an Azure deployment.
    let is_renamed = call.format == Format::Chat
        && model.max_completion_tokens
        && (!is_own || model.reasoning != Reasoning::None);
    if is_renamed {
        vec![("max_completion_tokens", tokens.into()), ("max_tokens", Value::Null)]
    } else if tokens < wanted {
        call.limiting(members, &model.base_name, tokens)
    } else {
        Vec::new()
    }
}

/// Drops or converts the reasoning and sampling parameters that the model rejects.
fn parameters(call: &Call, members: &Members<'_>, model: &Model) -> Changes {
    let mut changes = Vec::new();
    let reasons = match call.format {
        Format::Messages => thinking(call, members, model, &mut changes),
        format => {
            let mut reasoning = member(members, "reasoning");
            let wanted = if format == Format::Chat {
                member(members, "reasoning_effort")
            } else {
                reasoning.get("effort").cloned().unwrap_or_default()
            };
            let wanted = Thinking::named(&wanted);
            let effort =
                if model.is_listed { model.effort(wanted) } else { wanted.map(|it| it.effort) };
            if effort != wanted.map(|it| it.effort) && format == Format::Chat {
                changes.push(("reasoning_effort", json!(effort)));
            } else if effort != wanted.map(|it| it.effort) {
                set(&mut reasoning, "effort", json!(effort));
                changes.push((
                    "reasoning",
                    (model.reasoning != Reasoning::None).then(|| compact(reasoning)).into(),
                ));
            }
            effort > Some(Effort::None)
        }
    };
    let wanted = Samples {
        temperature: members.get("temperature"),
        top_p: members.get("top_p"),
        top_k: members.get("top_k"),
    };
    let kept = if model.is_listed { model.samples(wanted, reasons) } else { wanted };
    let dropped = [
        ("temperature", kept.temperature.is_some() != wanted.temperature.is_some()),
        ("top_p", kept.top_p.is_some() != wanted.top_p.is_some()),
        ("top_k", kept.top_k != wanted.top_k),
    ];
    changes.extend(
        dropped
            .into_iter()
            .filter(|(_, is_dropped)| *is_dropped)
            .map(|(name, _)| (name, Value::Null)),
    );
    changes
}

/// Converts between Claude's two ways to ask for thinking. Returns whether the request asks for it.
fn thinking(call: &Call, members: &Members<'_>, model: &Model, changes: &mut Changes) -> bool {
    let (given, mut config) = (&member(members, "thinking"), member(members, "output_config"));
    let wanted = read_thinking(given, &config);
    let is_rejected = match text(&given["type"]) {
        "enabled" => model.reasoning != Reasoning::Budget,
        "adaptive" => model.reasoning != Reasoning::Effort,
        _ => false,
    };
    if model.is_listed && is_rejected {
        let output_max = model.output_max(call.output_max.unwrap_or(u64::MAX));
        changes.push(("thinking", write_thinking(wanted, model, output_max).into()));
        if !config.is_object() {
            config = json!({});
        }
        set(&mut config, "effort", json!(write_effort(wanted, model)));
        changes.push(("output_config", Some(compact(config)).filter(|it| *it != json!({})).into()));
    }
    wanted.is_some_and(Thinking::is_on)
}

/// The conversation without what other providers have left in it, if it may have any of that.
fn history(call: &Call, model: &Model) -> Result<Option<(&'static str, Value)>, Failure> {
    let has = |text: &str| memmem::find(&call.bytes, text.as_bytes()).is_some();
    let is_alias = model.is_listed && model.name != call.model;
    let has_marks = || ids::may_have_any(&call.bytes);
    let name = match call.format {
        Format::Chat
            if has_marks()
                || ((model.short_call_ids || model.reasoning_content) && has("\"tool_calls\"")) =>
        {
            "messages"
        }
        Format::Messages
            if model.signed_thinking
                && (has_marks() || has(r#""signature":"""#) || has(r#""signature": """#)) =>
        {
            "messages"
        }
        Format::Responses if has_marks() => "input",
        // `_pontoons`, which begins a list of seals, in Base64.
        Format::Gemini if has("X3BvbnRvb25z") || (is_alias && has("\"function")) => "contents",
        _ => return Ok(None),
    };
    let mut body = json::parse(&call.bytes)?;
    let is_foreign = |id: &Value| ids::account_of(text(id)).is_some_and(|it| it != model.account);
    let is_reference = |item: &&Value| item["type"] == "item_reference";
    let given = &body;
    let references =
        json::items(&given["input"]).iter().filter(is_reference).map(|item| &item["id"]);
    if references.chain([&given["previous_response_id"]]).any(is_foreign) {
        return Err(Failure::new(
            400,
            "previous_response_not_found",
            "the conversation is stored in the account of another target",
        ));
    }
    let mut list = body.get_mut(name).map_or_default(Value::take);
    let before = list.clone();
    if let Value::Array(items) = &mut list {
        items.retain_mut(|item| match call.format {
            Format::Chat => chat_message(item, model),
            Format::Messages => message(item),
            Format::Gemini => {
                gemini::adapt::content(item, model, is_alias);
                true
            }
            _ => response_item(item, &is_foreign),
        });
    }
    // A marked `previous_response_id` alone also needs an edit.
    Ok((list != before || ids::last_account(&call.bytes).is_some()).then_some((name, list)))
}

fn chat_message(message: &mut Value, model: &Model) -> bool {
    let fit = |id: Option<&mut Value>| {
        if let Some(Value::String(id)) = id {
            *id = call_id(id, model).into_owned();
        }
    };
    fit(message.get_mut("tool_call_id"));
    let Some(Value::Array(calls)) = message.get_mut("tool_calls") else { return true };
    for call in calls.iter_mut() {
        fit(call.get_mut("id"));
    }
    if model.reasoning_content
        && !calls.is_empty()
        && text(&message["reasoning_content"]).is_empty()
    {
        set(message, "reasoning_content", NO_REASONING);
    }
    true
}

fn message(message: &mut Value) -> bool {
    let Some(Value::Array(blocks)) = message.get_mut("content") else { return true };
    blocks.retain(|block| {
        block["signature"].as_str().is_none_or(|it| !it.is_empty() && !seal::is_seal(it))
    });
    !blocks.is_empty()
}

fn response_item(item: &mut Value, is_foreign: &dyn Fn(&Value) -> bool) -> bool {
    let (id, encrypted) = (&item["id"], &item["encrypted_content"]);
    let is_known = !is_foreign(id) && ids::response_of(text(id)).is_none();
    if item["type"] == "reasoning" {
        return is_known && !is_foreign(encrypted) && !seal::is_seal(text(encrypted));
    }
    if let Some(members) = item.as_object_mut().filter(|_| !is_known) {
        members.shift_remove("id");
    }
    true
}
