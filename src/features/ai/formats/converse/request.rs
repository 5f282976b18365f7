//! Requests to Converse.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::content;
use super::rules::EffortField;
use crate::failure::Failure;
use crate::json::{compact, set};
use crate::model::{Effort, Model};
use crate::prompt::{Output, Part, Prompt};
use crate::tool::ToolChoice;

/// The members of the format.
pub(crate) const MEMBERS: &str = "messages system inferenceConfig toolConfig guardrailConfig additionalModelRequestFields outputConfig \
    performanceConfig requestMetadata serviceTier";

pub(crate) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<Value, Failure> {
    let (mut system, messages) = content::write(prompt, model)?;
    let tools = tool_config(prompt, model, &mut system);
    let mut output = json!({});
    match &prompt.output {
        Output::Text => {}
        Output::Json => {
            system.push(json!({"text": "Answer with one JSON object and nothing else."}));
        }
        Output::Schema { schema, .. } => {
            let schema = json!({"name": "answer", "schema": schema.to_string()});
            output =
                json!({"textFormat": {"type": "json_schema", "structure": {"jsonSchema": schema}}});
        }
    }
    let effort = model.effort(prompt.thinking);
    let additional = effort.map(|effort| match model.converse.effort {
        EffortField::OutputConfig | EffortField::Nova if effort == Effort::None => Value::Null,
        EffortField::OutputConfig => {
            set(&mut output, "effort", json!(effort.max(Effort::Low)));
            Value::Null
        }
        EffortField::Chat => json!({"reasoning_effort": effort}),
        EffortField::Responses => json!({"reasoning": {"effort": effort}}),
        EffortField::Nova => {
            json!({"reasoningConfig": {"type": "enabled", "maxReasoningEffort": effort}})
        }
        EffortField::Qwen => json!({"reasoning_config": effort}),
    });
    let samples = model.samples(prompt.samples, effort > Some(Effort::None));
    Ok(json!({
        "system": system,
        "messages": messages,
        "toolConfig": tools,
        "outputConfig": (output != json!({})).then_some(output),
        "additionalModelRequestFields": additional,
        "inferenceConfig": compact(json!({
            "maxTokens": prompt.output_max.map(|tokens| model.output_max(tokens)),
            "temperature": samples.temperature.map(|temperature| temperature.min(1.0)),
            "topP": samples.top_p,
            "stopSequences": prompt.stop.iter().filter(|stop| !stop.is_empty()).collect::<Vec<_>>(),
        })),
    }))
}

/// The format requires tools for a history with calls, and has no choice that forbids them: then `system` does.
fn tool_config(prompt: &Prompt<'_>, model: &Model, system: &mut Vec<Value>) -> Option<Value> {
    let choice = match prompt.choice() {
        None | Some(ToolChoice::Auto) => prompt.has_tools().then_some(Value::Null),
        Some(ToolChoice::Any) => Some(json!({"any": {}})),
        Some(ToolChoice::Named(name)) => Some(json!({"tool": {"name": name}})),
        Some(ToolChoice::None) => None,
    };
    if let Some(choice) = choice {
        let tools = prompt.tools.functions.iter().map(|tool| {
            json!({"toolSpec": compact(json!({
                "name": tool.name,
                "description": tool.description.as_ref().filter(|text| !text.is_empty()),
                "inputSchema": {"json": tool.schema},
                "strict": tool.strict.filter(|strict| *strict && model.converse.strict_tools),
            }))})
        });
        return Some(compact(json!({"tools": tools.collect::<Value>(), "toolChoice": choice})));
    }
    let parts = prompt.turns.iter().flat_map(|turn| &turn.parts);
    let called: BTreeSet<_> = parts
        .filter_map(|part| if let Part::Call { name, .. } = part { Some(name) } else { None })
        .collect();
    if called.is_empty() {
        return None;
    }
    system.push(json!({"text": "Do not call any tool now."}));
    let tools = called.into_iter().map(|name| {
        let schema = json!({"type": "object", "properties": {}});
        json!({"toolSpec": {"name": name, "description": "Not available now.", "inputSchema": {"json": schema}}})
    });
    Some(json!({"tools": tools.collect::<Value>()}))
}
