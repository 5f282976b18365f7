//! A request in no format: what one is read into, and another is written from.

use std::borrow::Cow;

use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::json::{self, text};
use crate::model::{Samples, Thinking};
use crate::seal::{self, Seal, Signer};
use crate::tool::{ToolChoice, Tools, is_web_tool, unsupported_tool};

#[derive(Default)]
pub(crate) struct Prompt<'a> {
    pub(crate) system: Vec<Part<'a>>,
    /// Those of the user and of the model alternate.
    pub(crate) turns: Vec<Turn<'a>>,
    pub(crate) tools: Tools<'a>,
    pub(crate) tool_choice: Option<ToolChoice<'a>>,
    pub(crate) parallel_tools: Option<bool>,
    pub(crate) output_max: Option<u64>,
    pub(crate) samples: Samples,
    pub(crate) seed: Option<i64>,
    pub(crate) stop: Vec<&'a str>,
    pub(crate) user: Option<&'a str>,
    pub(crate) cache_key: Option<&'a str>,
    /// The `cache_control` of the whole request, which leaves the place of markers to the provider.
    pub(crate) cache_control: Option<&'a Value>,
    pub(crate) thinking: Option<Thinking>,
    pub(crate) output: Output<'a>,
    pub(crate) streams: bool,
    /// Members that the client's format does not have: they may be meant for the provider.
    pub(crate) unknown: Map<String, Value>,
}

pub(crate) struct Turn<'a> {
    pub(crate) is_model: bool,
    pub(crate) parts: Vec<Part<'a>>,
}

pub(crate) enum Part<'a> {
    Text(Cow<'a, str>),
    /// A system message within the conversation. Moving it to the front would defeat the provider's prompt cache.
    System(String),
    /// Earlier reasoning.
    Thought {
        text: Cow<'a, str>,
        seal: Option<Seal>,
    },
    /// The `cache_control` of the part before it.
    CacheMarker(&'a Value),
    /// A picture, a document or a sound, in Base64.
    Data {
        media_type: &'a str,
        data: Cow<'a, str>,
    },
    Link {
        url: &'a str,
        is_image: bool,
    },
    Call {
        id: Cow<'a, str>,
        name: Cow<'a, str>,
        arguments: Cow<'a, Value>,
    },
    Result {
        id: Cow<'a, str>,
        parts: Vec<Part<'a>>,
        is_error: bool,
    },
}

#[derive(Default)]
pub(crate) enum Output<'a> {
    #[default]
    Text,
    Json,
    Schema {
        schema: Cow<'a, Value>,
        strict: Option<bool>,
    },
}

impl<'a> Prompt<'a> {
    /// With what all formats of clients call alike. `known` are the other members of that format, parted by blanks.
    pub(crate) fn new(body: &'a Value, known: &str) -> Result<Self, Failure> {
        let common = "model stream temperature top_p top_k tools tool_choice metadata service_tier";
        let is_known = |name: &str| {
            known.split(' ').chain(common.split(' ')).any(|known| known.eq_ignore_ascii_case(name))
        };
        let unknown = body.as_object().into_iter().flatten().filter(|(name, _)| !is_known(name));
        let mut tools = Tools::default();
        tools.read(&body["tools"])?;
        let chosen = body.pointer("/tool_choice/name");
        let is_hosted =
            |tool: &&Value| tool.get("name") == chosen && is_web_tool(text(&tool["type"]));
        if let Some(tool) = chosen.and_then(|_| json::items(&body["tools"]).iter().find(is_hosted))
        {
            return Err(unsupported_tool(text(&tool["type"])));
        }
        Ok(Self {
            tools,
            tool_choice: ToolChoice::read(&body["tool_choice"])?,
            parallel_tools: body["parallel_tool_calls"].as_bool(),
            samples: Samples {
                temperature: body["temperature"].as_f64(),
                top_p: body["top_p"].as_f64(),
                top_k: body["top_k"].as_u64(),
            },
            cache_key: body["prompt_cache_key"].as_str(),
            user: body["user"].as_str().or(body["safety_identifier"].as_str()),
            unknown: unknown.map(|(name, value)| (name.clone(), value.clone())).collect(),
            ..Self::default()
        })
    }

    /// Messages of one side in a row become one turn.
    pub(crate) fn add(&mut self, role: &str, parts: Vec<Part<'a>>) -> Result<(), Failure> {
        let is_model = role == "assistant";
        match (role, self.turns.last_mut()) {
            ("system" | "developer", None) => self.system.extend(parts),
            ("system" | "developer", Some(_)) => {
                let text = Some(joined(&parts)).filter(|text| !text.is_empty());
                let (media, others): (Vec<_>, Vec<_>) = parts.into_iter().partition(Part::is_media);
                let marker = others.into_iter().rfind(|part| matches!(part, Part::CacheMarker(_)));
                let parts = text.map(Part::System).into_iter().chain(media).chain(marker);
                self.add("user", parts.collect())?;
            }
            ("user" | "assistant", _) if parts.is_empty() => {}
            ("user" | "assistant", Some(last)) if last.is_model == is_model => {
                last.parts.extend(parts);
            }
            ("user" | "assistant", _) => self.turns.push(Turn { is_model, parts }),
            _ => return Err(Failure::untranslatable(&format!("the role `{role}`"))),
        }
        Ok(())
    }

    /// The choice, if there is anything to choose from.
    pub(crate) fn choice(&self) -> Option<&ToolChoice<'a>> {
        self.tool_choice.as_ref().filter(|_| self.has_tools())
    }

    pub(crate) fn has_tools(&self) -> bool {
        !self.tools.functions.is_empty()
    }

    /// `request` with the unknown members that are among `accepted`, which are separated by blanks; `None` accepts all.
    /// None of them replaces what was translated: limits and guards have seen that.
    pub(crate) fn completed(mut self, request: Value, accepted: Option<&str>) -> Value {
        fn merge(into: &mut Value, more: &Map<String, Value>) {
            let translated: Vec<_> =
                into.as_object().into_iter().flat_map(Map::keys).cloned().collect();
            for (name, value) in more {
                // Some servers ignore case, and take the last of two names.
                let has_twin = translated.iter().any(|known| known.eq_ignore_ascii_case(name));
                match (into.get_mut(name), value) {
                    (Some(inner), Value::Object(more)) => merge(inner, more),
                    (None, _) if !has_twin => json::set(into, name, value.clone()),
                    _ => {}
                }
            }
        }
        if let Some(accepted) = accepted {
            self.unknown.retain(|name, _| accepted.split(' ').any(|known| known == name));
        }
        let mut request = json::compact(request);
        merge(&mut request, &self.unknown);
        request
    }
}

/// Refuses a request that has one of these members.
pub(crate) fn refuse(body: &Value, names: &[&str]) -> Result<(), Failure> {
    let given = names.iter().find(|name| !matches!(body[**name], Value::Null | Value::Bool(false)));
    given.map_or(Ok(()), |name| Err(Failure::untranslatable(&format!("`{name}`"))))
}

/// A system message for a model that accepts them only at the start.
pub(crate) fn system_as_text(text: &str) -> String {
    format!("<system>\n{text}\n</system>")
}

/// Arguments of a call as an object, whether they are one or its text.
pub(crate) fn object_of(arguments: &Value) -> Value {
    let parsed = arguments
        .as_str()
        .map_or_else(|| Some(arguments.clone()), |text| json::parse(text.as_bytes()).ok());
    parsed.filter(Value::is_object).unwrap_or_else(|| json!({}))
}

/// The texts among `parts`, as paragraphs.
pub(crate) fn joined(parts: &[Part<'_>]) -> String {
    let texts = parts
        .iter()
        .filter_map(|part| if let Part::Text(text) = part { Some(&**text) } else { None });
    texts.collect::<Vec<_>>().join("\n\n")
}

impl<'a> Part<'a> {
    /// Adds the `cache_control` of `owner` to the last of `parts`.
    pub(crate) fn mark(parts: &mut Vec<Self>, owner: &'a Value) {
        if owner["cache_control"].is_object() && !parts.is_empty() {
            parts.push(Self::CacheMarker(&owner["cache_control"]));
        }
    }

    /// Reasoning with `signature`, which is a seal, or else was made by `signer`.
    pub(crate) fn thought(text: Cow<'a, str>, signature: &str, signer: Signer) -> Self {
        let is_native = !signature.is_empty() && !seal::is_seal(signature);
        let native = || is_native.then(|| Seal::native(signer, signature, &text));
        Self::Thought { seal: Seal::decode(signature).or_else(native), text }
    }

    pub(crate) fn result(id: &'a Value, parts: Vec<Self>, is_error: bool) -> Self {
        Self::Result { id: seal::bare(text(id)).into(), parts, is_error }
    }

    pub(crate) fn is_media(&self) -> bool {
        matches!(self, Self::Data { .. } | Self::Link { .. })
    }
}

impl<'a> Output<'a> {
    pub(crate) fn read(format: &'a Value) -> Result<Self, Failure> {
        let described = format.get("json_schema").unwrap_or(format);
        Ok(match text(&format["type"]) {
            "json_schema" => Self::Schema {
                schema: Cow::Borrowed(&described["schema"]),
                strict: described["strict"].as_bool(),
            },
            "json_object" => Self::Json,
            "" | "text" => Self::Text,
            other => return Err(Failure::untranslatable(&format!("the output format `{other}`"))),
        })
    }
}
