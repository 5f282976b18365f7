//! A request in no format: what one is read into, and another is written from.

use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::json::{self, items, text};

/// The least that Anthropic takes.
pub(crate) const THINKING_TOKENS_MIN: u64 = 1024;
/// Tokens for thinking, by effort.
const EFFORTS: [(&str, u64); 6] = [
    ("none", 0),
    ("minimal", 1024),
    ("low", 2048),
    ("medium", 4096),
    ("high", 8192),
    ("xhigh", 16384),
];

#[derive(Default)]
pub(crate) struct Prompt<'a> {
    pub(crate) system: Vec<Part<'a>>,
    /// Those of the user and of the model alternate.
    pub(crate) turns: Vec<Turn<'a>>,
    pub(crate) tools: Vec<Tool<'a>>,
    pub(crate) tool_choice: Option<ToolChoice<'a>>,
    pub(crate) parallel_tools: Option<bool>,
    pub(crate) output_max: Option<u64>,
    pub(crate) temperature: Option<f64>,
    pub(crate) top_p: Option<f64>,
    pub(crate) top_k: Option<u64>,
    pub(crate) seed: Option<i64>,
    pub(crate) stop: Vec<&'a str>,
    pub user: Option<&'a str>,
    /// Tokens that the model may think for.
    pub(crate) thinking: Option<u64>,
    pub(crate) output: Output<'a>,
    pub(crate) streams: bool,
    /// Members that the client's format does not have: they are meant for the provider.
    pub(crate) unknown: Map<String, Value>,
}

pub(crate) struct Turn<'a> {
    pub(crate) is_model: bool,
    pub(crate) parts: Vec<Part<'a>>,
}

pub(crate) enum Part<'a> {
    Text {
        text: &'a str,
        cache_control: &'a Value,
    },
    /// A picture, a document or a sound, in Base64.
    Data {
        media_type: &'a str,
        data: &'a str,
    },
    Link {
        url: &'a str,
        is_image: bool,
    },
    Call {
        id: &'a str,
        name: &'a str,
        arguments: &'a Value,
    },
    Result {
        id: &'a str,
        parts: Vec<Part<'a>>,
        is_error: bool,
    },
}

pub(crate) struct Tool<'a> {
    pub(crate) name: &'a str,
    pub(crate) description: Option<&'a str>,
    pub(crate) schema: Value,
    pub(crate) strict: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ToolChoice<'a> {
    Auto,
    Any,
    None,
    Named(&'a str),
}

#[derive(Default, Clone, Copy)]
pub(crate) enum Output<'a> {
    #[default]
    Text,
    Json,
    Schema {
        schema: &'a Value,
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
        Ok(Self {
            tools: items(&body["tools"]).iter().map(Tool::read).collect::<Result<_, _>>()?,
            tool_choice: ToolChoice::read(&body["tool_choice"])?,
            parallel_tools: body["parallel_tool_calls"].as_bool(),
            temperature: body["temperature"].as_f64(),
            top_p: body["top_p"].as_f64(),
            top_k: body["top_k"].as_u64(),
            user: body["user"].as_str().or(body["safety_identifier"].as_str()),
            unknown: unknown.map(|(name, value)| (name.clone(), value.clone())).collect(),
            ..Self::default()
        })
    }

    /// Messages of one side in a row become one turn.
    pub(crate) fn add(&mut self, role: &str, parts: Vec<Part<'a>>) -> Result<(), Failure> {
        let is_model = role == "assistant";
        match (role, self.turns.last_mut()) {
            ("system" | "developer", _) => self.system.extend(parts),
            ("user" | "assistant", _) if parts.is_empty() => {}
            ("user" | "assistant", Some(last)) if last.is_model == is_model => {
                last.parts.extend(parts);
            }
            ("user" | "assistant", _) => self.turns.push(Turn { is_model, parts }),
            _ => return Err(Failure::untranslatable(&format!("the role `{role}`"))),
        }
        Ok(())
    }

    /// `request` with the unknown members. None of them replaces what was translated: limits and guards have seen that.
    pub(crate) fn completed(&self, request: Value) -> Value {
        fn merge(into: &mut Value, more: &Map<String, Value>) {
            for (name, value) in more {
                match (into.get_mut(name), value) {
                    (Some(inner), Value::Object(more)) => merge(inner, more),
                    (Some(_), _) => {}
                    (None, _) => json::set(into, name, value.clone()),
                }
            }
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

pub(crate) fn thinking_of(effort: &Value) -> Option<u64> {
    EFFORTS.iter().find(|(name, _)| effort == name).map(|(_, tokens)| *tokens)
}

/// The three that all servers know.
pub(crate) fn effort_of(thinking: u64) -> &'static str {
    match thinking {
        0..=2048 => "low",
        2049..=4096 => "medium",
        _ => "high",
    }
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
        .filter_map(|part| if let Part::Text { text, .. } = part { Some(*text) } else { None });
    texts.collect::<Vec<_>>().join("\n\n")
}

impl<'a> Part<'a> {
    /// `content` in any format of clients: their types of parts do not collide.
    pub(crate) fn read(content: &'a Value) -> Result<Vec<Self>, Failure> {
        let parts = if content.is_array() || content.is_null() {
            items(content)
        } else {
            std::slice::from_ref(content)
        };
        parts.iter().filter_map(|part| Self::one(part).transpose()).collect()
    }

    fn one(part: &'a Value) -> Result<Option<Self>, Failure> {
        let said = |value: &'a Value| {
            let text = text(value);
            (!text.is_empty()).then(|| Self::Text { text, cache_control: &part["cache_control"] })
        };
        let (kind, source) = (text(&part["type"]), &part["source"]);
        let found = match kind {
            _ if part.is_string() => return Ok(said(part)),
            "text" | "input_text" | "output_text" => return Ok(said(&part["text"])),
            "refusal" => return Ok(said(&part["refusal"])),
            // Earlier reasoning means nothing to another model.
            "thinking" | "redacted_thinking" => return Ok(None),
            "image_url" | "input_image" => {
                let image = &part["image_url"];
                Self::at(image.get("url").unwrap_or(image), true)
            }
            "file" | "input_file" => {
                let file = part.get("file").unwrap_or(part);
                Self::at(&file["file_data"], false).or_else(|| Self::at(&file["file_url"], false))
            }
            "input_audio" => {
                let audio = &part["input_audio"];
                let media_type = if audio["format"] == "mp3" { "audio/mp3" } else { "audio/wav" };
                Some(Self::Data { media_type, data: text(&audio["data"]) })
            }
            "image" | "document" => match text(&source["type"]) {
                "base64" => Some(Self::Data {
                    media_type: text(&source["media_type"]),
                    data: text(&source["data"]),
                }),
                "text" => return Ok(said(&source["data"])),
                _ => Self::at(&source["url"], kind == "image"),
            },
            "tool_use" => Some(Self::Call {
                id: text(&part["id"]),
                name: text(&part["name"]),
                arguments: &part["input"],
            }),
            "tool_result" => Some(Self::Result {
                id: text(&part["tool_use_id"]),
                parts: Self::read(&part["content"])?,
                is_error: part["is_error"] == true,
            }),
            _ => None,
        };
        found
            .map(Some)
            .ok_or_else(|| Failure::untranslatable(&format!("this content of type `{kind}`")))
    }

    fn at(url: &'a Value, is_image: bool) -> Option<Self> {
        let url = url.as_str()?;
        let Some(inline) = url.strip_prefix("data:") else {
            return Some(Self::Link { url, is_image });
        };
        let (media_type, data) = inline.split_once(";base64,")?;
        Some(Self::Data { media_type: media_type.split(';').next()?, data })
    }

    pub(crate) fn is_media(&self) -> bool {
        matches!(self, Self::Data { .. } | Self::Link { .. })
    }
}

impl<'a> Tool<'a> {
    fn read(tool: &'a Value) -> Result<Self, Failure> {
        if tool["type"] != "function" && tool.get("input_schema").is_none() {
            return Err(Failure::untranslatable(&format!(
                "a tool of type `{}`",
                text(&tool["type"])
            )));
        }
        let tool = tool.get("function").unwrap_or(tool);
        let schema = [&tool["parameters"], &tool["input_schema"]]
            .into_iter()
            .find(|schema| schema.is_object());
        let mut schema = schema.cloned().unwrap_or_else(|| json!({"properties": {}}));
        json::set(&mut schema, "type", "object");
        Ok(Self {
            name: text(&tool["name"]),
            description: tool["description"].as_str(),
            schema,
            strict: tool["strict"].as_bool(),
        })
    }
}

impl<'a> ToolChoice<'a> {
    fn read(choice: &'a Value) -> Result<Option<Self>, Failure> {
        Ok(Some(match text(choice.get("type").unwrap_or(choice)) {
            "" => return Ok(None),
            "auto" => Self::Auto,
            "any" | "required" => Self::Any,
            "none" => Self::None,
            "function" | "tool" => {
                Self::Named(text(&choice.get("function").unwrap_or(choice)["name"]))
            }
            other => return Err(Failure::untranslatable(&format!("the tool choice `{other}`"))),
        }))
    }
}

impl<'a> Output<'a> {
    pub(crate) fn read(format: &'a Value) -> Self {
        let described = format.get("json_schema").unwrap_or(format);
        match text(&format["type"]) {
            "json_schema" => {
                Self::Schema { schema: &described["schema"], strict: described["strict"].as_bool() }
            }
            "json_object" => Self::Json,
            _ => Self::Text,
        }
    }
}
