//! Reads a client's request to `generateContent`.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::{items, printed, set, text};
use crate::model::{Effort, Samples, Thinking};
use crate::prompt::{Output, Part, Prompt};
use crate::seal;
use crate::tool::{Tool, ToolChoice};

/// A member by its name in camel case; Google's APIs also accept snake case.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let is_named = |given: &str| {
        let letters = given.bytes().filter(|byte| *byte != b'_');
        letters
            .map(|byte| byte.to_ascii_lowercase())
            .eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
    };
    let mut members = object.as_object().into_iter().flatten();
    members.find(|(given, _)| is_named(given)).map_or(&Value::Null, |(_, value)| value)
}

/// Google's APIs accept one object in place of a list.
fn list(value: &Value) -> &[Value] {
    if value.is_object() { std::slice::from_ref(value) } else { items(value) }
}

/// Google's SDKs write bytes in the URL-safe alphabet of Base64.
fn standard_base64(data: &str) -> Cow<'_, str> {
    if data.contains(['-', '_']) {
        data.replace('-', "+").replace('_', "/").into()
    } else {
        data.into()
    }
}

/// The seals in the `thoughtSignature` of a part; empty for a signature of Google's.
pub(crate) fn seals(part: &Value) -> Vec<seal::Seal> {
    let bytes = STANDARD.decode(&*standard_base64(text(field(part, "thoughtSignature"))));
    seal::attached(&String::from_utf8_lossy(&bytes.unwrap_or_default())).collect()
}

pub(crate) fn read(body: &Value) -> Result<Prompt<'_>, Failure> {
    let config = field(body, "generationConfig");
    if !field(body, "cachedContent").is_null() {
        return Err(Failure::untranslatable("`cachedContent`"));
    }
    if field(config, "candidateCount").as_u64() > Some(1) {
        return Err(Failure::untranslatable("`candidateCount` above 1"));
    }
    if items(field(config, "responseModalities"))
        .iter()
        .any(|kind| !text(kind).eq_ignore_ascii_case("text"))
    {
        return Err(Failure::untranslatable("output other than text"));
    }
    let mut prompt = Prompt {
        samples: Samples {
            temperature: config["temperature"].as_f64(),
            top_p: field(config, "topP").as_f64(),
            top_k: field(config, "topK").as_u64(),
        },
        seed: config["seed"].as_i64(),
        stop: items(field(config, "stopSequences")).iter().map(text).collect(),
        thinking: thinking(field(config, "thinkingConfig")),
        output: output(config),
        tool_choice: choice(field(field(body, "toolConfig"), "functionCallingConfig")),
        ..Prompt::default()
    };
    read_tools(&mut prompt, &body["tools"]);
    let mut calls = Calls::default();
    prompt.system = calls.parts(field(body, "systemInstruction"))?;
    for content in list(&body["contents"]) {
        let role = if content["role"] == "model" { "assistant" } else { "user" };
        prompt.add(role, calls.parts(content)?)?;
    }
    Ok(prompt)
}

fn thinking(config: &Value) -> Option<Thinking> {
    let budget = field(config, "thinkingBudget");
    // A budget of -1 leaves the amount to the model.
    let is_dynamic = budget == -1
        || config.as_object().is_some_and(|_| field(config, "includeThoughts") == true);
    Thinking::named(field(config, "thinkingLevel"))
        .or(budget.as_u64().map(Thinking::of_tokens))
        .or(is_dynamic.then(|| Thinking::of_effort(Effort::Medium)))
}

fn output(config: &Value) -> Output<'_> {
    match schema(config, "responseJsonSchema", "responseSchema") {
        Some(schema) => Output::Schema { schema, strict: None },
        None if field(config, "responseMimeType") == "application/json" => Output::Json,
        None => Output::Text,
    }
}

fn choice(config: &Value) -> Option<ToolChoice<'_>> {
    Some(
        match (
            text(&config["mode"]).to_ascii_uppercase().as_str(),
            items(field(config, "allowedFunctionNames")),
        ) {
            ("ANY", [name]) => ToolChoice::Named(text(name).into()),
            ("ANY", _) => ToolChoice::Any,
            ("NONE", _) => ToolChoice::None,
            _ => return None,
        },
    )
}

fn read_tools<'a>(prompt: &mut Prompt<'a>, tools: &'a Value) {
    for tool in list(tools) {
        let functions = list(field(tool, "functionDeclarations"));
        if let Some(kind) =
            tool.as_object().and_then(|it| it.keys().next()).filter(|_| functions.is_empty())
        {
            prompt.tools.add_hosted(kind);
        }
        for function in functions {
            let mut schema = schema(function, "parametersJsonSchema", "parameters")
                .map_or_else(|| json!({"properties": {}}), Cow::into_owned);
            set(&mut schema, "type", "object");
            prompt.tools.functions.push(Tool {
                name: text(&function["name"]).into(),
                description: function["description"].as_str().map(Cow::from),
                schema,
                strict: None,
                cache_control: &Value::Null,
            });
        }
    }
}

/// The member `plain`, which is a JSON schema, or else `own`, which is in Google's dialect.
fn schema<'a>(owner: &'a Value, plain: &str, own: &str) -> Option<Cow<'a, Value>> {
    let object = |name| Some(field(owner, name)).filter(|schema| schema.is_object());
    object(plain).map(Cow::Borrowed).or_else(|| Some(Cow::Owned(json_schema(object(own)?))))
}

fn json_schema(schema: &Value) -> Value {
    let Some(members) = schema.as_object() else { return schema.clone() };
    let converted = members.iter().filter_map(|(name, value)| {
        Some(match (name.as_str(), value) {
            ("nullable" | "propertyOrdering" | "property_ordering", _) => return None,
            ("type", Value::String(kind)) if schema["nullable"] == true => {
                ("type", json!([kind.to_lowercase(), "null"]))
            }
            ("type", Value::String(kind)) => ("type", kind.to_lowercase().into()),
            ("items", _) => ("items", json_schema(value)),
            ("anyOf" | "any_of", Value::Array(inner)) => {
                ("anyOf", inner.iter().map(json_schema).collect())
            }
            ("properties", Value::Object(inner)) => (
                "properties",
                inner.iter().map(|(name, it)| (name.clone(), json_schema(it))).collect(),
            ),
            (name, _) => (name, value.clone()),
        })
    });
    converted.collect()
}

/// Calls need no id in this format, but do in all others.
#[derive(Default)]
struct Calls<'a> {
    count: usize,
    /// The names and ids of the last calls that have no result yet.
    open: Vec<(&'a str, Cow<'a, str>)>,
}

impl<'a> Calls<'a> {
    const OPEN_MAX: usize = 1024;

    fn parts(&mut self, content: &'a Value) -> Result<Vec<Part<'a>>, Failure> {
        let (mut thoughts, mut parts) = (Vec::new(), Vec::new());
        for part in list(&content["parts"]) {
            let sealed = seals(part).into_iter();
            thoughts.extend(sealed.map(|seal| Part::Thought { text: "".into(), seal: Some(seal) }));
            parts.extend(self.part(part)?);
        }
        thoughts.extend(parts);
        Ok(thoughts)
    }

    fn part(&mut self, part: &'a Value) -> Result<Option<Part<'a>>, Failure> {
        let [call, result, data, file] =
            ["functionCall", "functionResponse", "inlineData", "fileData"]
                .map(|name| field(part, name));
        Ok(Some(if call.is_object() {
            self.count += 1;
            let id = call["id"]
                .as_str()
                .map_or_else(|| format!("call_{}", self.count).into(), Cow::from);
            if self.open.len() < Self::OPEN_MAX {
                self.open.push((text(&call["name"]), id.clone()));
            }
            let arguments = call.get("args").map_or_else(|| Cow::Owned(json!({})), Cow::Borrowed);
            Part::Call { id, name: text(&call["name"]).into(), arguments }
        } else if result.is_object() {
            let by_id = self.open.iter().position(|(_, id)| result["id"] == **id);
            let place =
                by_id.or_else(|| self.open.iter().position(|(name, _)| result["name"] == *name));
            let place = place.ok_or_else(|| {
                Failure::invalid("a `functionResponse` has no `functionCall` before it")
            })?;
            let parts = vec![Part::Text(printed(&result["response"]))];
            Part::Result { id: self.open.remove(place).1, parts, is_error: false }
        } else if data.is_object() {
            Part::Data {
                media_type: text(field(data, "mimeType")),
                data: standard_base64(text(&data["data"])),
            }
        } else if file.is_object() {
            Part::Link {
                url: text(field(file, "fileUri")),
                is_image: text(field(file, "mimeType")).starts_with("image/"),
            }
        } else {
            match part["text"].as_str() {
                Some("") => return Ok(None),
                Some(text) if part["thought"] == true => {
                    Part::Thought { text: text.into(), seal: None }
                }
                Some(text) => Part::Text(text.into()),
                None if field(part, "thoughtSignature").is_string() => return Ok(None),
                None => return Err(Failure::untranslatable("this kind of part")),
            }
        }))
    }
}
