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

/// The members of a part that are translated, or that do not change what the model is asked.
const PART_MEMBERS: [&str; 10] = [
    "text",
    "thought",
    "thoughtSignature",
    "functionCall",
    "functionResponse",
    "inlineData",
    "fileData",
    "partMetadata",
    "mediaResolution",
    "mediaProcessing",
];
const WEB_TOOLS: [&str; 6] = [
    "googleSearch",
    "googleSearchRetrieval",
    "enterpriseWebSearch",
    "parallelAiSearch",
    "exaAiSearch",
    "urlContext",
];
/// Members of `generationConfig` that ask for what other formats cannot return.
const UNSUPPORTED_SETTINGS: [&str; 4] =
    ["responseLogprobs", "responseFormat", "translationConfig", "audioTranscriptionConfig"];
/// Keywords of a schema whose numbers Google's dialect may write as strings.
const BOUNDS: [&str; 6] =
    ["minItems", "maxItems", "minLength", "maxLength", "minProperties", "maxProperties"];

/// `name` is in camel case; Google's APIs also accept snake case.
pub(crate) fn is_named(given: &str, name: &str) -> bool {
    let letters = given.bytes().filter(|byte| *byte != b'_');
    letters
        .map(|byte| byte.to_ascii_lowercase())
        .eq(name.bytes().map(|byte| byte.to_ascii_lowercase()))
}

/// A member in any of its spellings.
pub(crate) fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut members = object.as_object().into_iter().flatten();
    members.find(|(given, _)| is_named(given, name)).map_or(&Value::Null, |(_, value)| value)
}

/// The names of the members that are set, and not among `known`.
fn others<'a>(object: &'a Value, known: &'a [&str]) -> impl Iterator<Item = &'a str> {
    let members = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    members
        .map(|(given, _)| given.as_str())
        .filter(move |given| !known.iter().any(|name| is_named(given, name)))
}

/// Google's APIs accept one object in place of a list.
pub(crate) fn list(value: &Value) -> &[Value] {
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
    let is_set = |name: &&str| !matches!(field(config, name), Value::Null | Value::Bool(false));
    if let Some(name) = UNSUPPORTED_SETTINGS.into_iter().find(is_set) {
        return Err(Failure::untranslatable(&format!("`{name}`")));
    }
    let calling = field(field(body, "toolConfig"), "functionCallingConfig");
    let mut prompt = Prompt {
        samples: Samples {
            temperature: config["temperature"].as_f64(),
            top_p: field(config, "topP").as_f64(),
            top_k: field(config, "topK").as_u64(),
        },
        seed: config["seed"].as_i64(),
        stop: items(field(config, "stopSequences")).iter().map(text).collect(),
        thinking: thinking(field(config, "thinkingConfig")),
        output: output(config)?,
        tool_choice: choice(calling),
        ..Prompt::default()
    };
    read_tools(&mut prompt, &body["tools"])?;
    let allowed: Vec<_> = items(field(calling, "allowedFunctionNames")).iter().map(text).collect();
    if !allowed.is_empty() && !matches!(prompt.tool_choice, Some(ToolChoice::Named(_))) {
        prompt.tools.restrict(&allowed);
    }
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

fn output(config: &Value) -> Result<Output<'_>, Failure> {
    let media_type = text(field(config, "responseMimeType"));
    if !matches!(media_type, "" | "text/plain" | "application/json") {
        return Err(Failure::untranslatable(&format!("output of type `{media_type}`")));
    }
    Ok(match schema(config, "responseJsonSchema", "responseSchema") {
        Some(schema) => Output::Schema { schema, strict: None },
        None if media_type == "application/json" => Output::Json,
        None => Output::Text,
    })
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

fn read_tools<'a>(prompt: &mut Prompt<'a>, tools: &'a Value) -> Result<(), Failure> {
    for tool in list(tools) {
        for kind in others(tool, &["functionDeclarations"]) {
            if !WEB_TOOLS.iter().any(|name| is_named(kind, name)) {
                return Err(Failure::untranslatable(&format!("a tool of type `{kind}`")));
            }
            prompt.tools.add_hosted(kind);
        }
        for function in list(field(tool, "functionDeclarations")) {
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
    Ok(())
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
            ("additionalProperties" | "additional_properties", _) => {
                ("additionalProperties", json_schema(value))
            }
            ("ref" | "$ref", Value::String(place)) => {
                ("$ref", place.replace("#/defs/", "#/$defs/").into())
            }
            ("properties" | "defs" | "$defs", Value::Object(inner)) => (
                if name == "properties" { "properties" } else { "$defs" },
                inner.iter().map(|(name, it)| (name.clone(), json_schema(it))).collect(),
            ),
            (name, _) => match BOUNDS.into_iter().find(|bound| is_named(name, bound)) {
                Some(bound) => (bound, printed(value).parse::<u64>().ok()?.into()),
                None => (name, value.clone()),
            },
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
        let [call, result] = ["functionCall", "functionResponse"].map(|name| field(part, name));
        check_members(part)?;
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
            let response = &result["response"];
            let said = Some(printed(response)).filter(|said| !said.is_empty());
            let mut parts: Vec<_> = said.map(Part::Text).into_iter().collect();
            for inner in list(&result["parts"]) {
                check_members(inner)?;
                parts.extend(text_or_media(inner)?);
            }
            let is_error = !text(&response["error"]).is_empty() || response["error"].is_object();
            Part::Result { id: self.open.remove(place).1, parts, is_error }
        } else {
            return text_or_media(part);
        }))
    }
}

fn check_members(part: &Value) -> Result<(), Failure> {
    if !part.is_object() {
        return Err(Failure::invalid("each of `parts` must be an object"));
    }
    let unknown = others(part, &PART_MEMBERS).next();
    unknown.map_or(Ok(()), |name| Err(Failure::untranslatable(&format!("a part with `{name}`"))))
}

fn text_or_media(part: &Value) -> Result<Option<Part<'_>>, Failure> {
    let (data, file) = (field(part, "inlineData"), field(part, "fileData"));
    Ok(Some(match text(&part["text"]) {
        _ if data.is_object() => {
            Part::data(text(field(data, "mimeType")), standard_base64(text(&data["data"])))
        }
        _ if file.is_object() => link(file)?,
        "" => return Ok(None),
        said if part["thought"] == true => Part::Thought { text: said.into(), seal: None },
        said => Part::Text(said.into()),
    }))
}

fn link(file: &Value) -> Result<Part<'_>, Failure> {
    let (url, media_type) = (text(field(file, "fileUri")), text(field(file, "mimeType")));
    if !url.starts_with("http") || url.starts_with("https://generativelanguage.googleapis.com/") {
        return Err(Failure::untranslatable("`fileData` that is stored at Google"));
    }
    let is_image = media_type.starts_with("image/");
    if !is_image && !matches!(media_type, "" | "application/pdf") {
        return Err(Failure::untranslatable(&format!("`fileData` of type `{media_type}`")));
    }
    Ok(Part::Link { url, is_image })
}
