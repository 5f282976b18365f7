//! Reads the content parts of requests in chat completions, Responses and Messages; their types do not collide.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use crate::failure::Failure;
use crate::json::{items, text};
use crate::prompt::Part;
use crate::seal::{self, Signer};
use crate::tool::portable_name;

pub(crate) const PDF: &str = "application/pdf";
/// `%PDF-` in Base64.
const PDF_START: &str = "JVBERi";

pub(crate) fn unsupported(kind: &str) -> Failure {
    Failure::untranslatable(&format!("this content of type `{kind}`"))
}

impl<'a> Part<'a> {
    /// Reads a string, a part or a list of parts.
    pub(crate) fn read(content: &'a Value) -> Result<Vec<Self>, Failure> {
        let parts = if content.is_array() || content.is_null() {
            items(content)
        } else {
            std::slice::from_ref(content)
        };
        let mut read = Vec::new();
        for part in parts {
            match text(&part["type"]) {
                "document" | "search_result" => read.extend(document(part)?),
                _ => read.extend(one(part)?),
            }
            Self::mark(&mut read, part);
        }
        Ok(read)
    }

    /// Content in Base64. A text file becomes text, which every provider accepts.
    pub(crate) fn data(media_type: &'a str, data: Cow<'a, str>) -> Self {
        if (media_type.starts_with("text/") || media_type == "application/json")
            && let Ok(bytes) = STANDARD.decode(data.as_bytes())
            && let Ok(text) = String::from_utf8(bytes)
            && !text.is_empty()
        {
            return Self::Text(text.into());
        }
        Self::Data { media_type, data }
    }
}

/// `None` is a harmless omission.
fn one(part: &Value) -> Result<Option<Part<'_>>, Failure> {
    let kind = text(&part["type"]);
    let found = match kind {
        _ if part.is_string() => return Ok(nonempty(part)),
        "text" | "input_text" | "output_text" => return Ok(nonempty(&part["text"])),
        "refusal" => return Ok(nonempty(&part["refusal"])),
        // It only marks where another model took over.
        "fallback" => return Ok(None),
        "thinking" => Some(Part::thought(
            text(&part["thinking"]).into(),
            text(&part["signature"]),
            Signer::Anthropic,
        )),
        "redacted_thinking" => {
            Some(Part::thought("".into(), text(&part["data"]), Signer::AnthropicRedacted))
        }
        "tool_reference" => Some(available(text(&part["tool_name"]))),
        "tool_addition" => changed_tool(part).map(available),
        "tool_removal" => changed_tool(part).map(|tool| tool_note(tool, "no longer available")),
        "image_url" | "input_image" => {
            let image = &part["image_url"];
            at(image.get("url").unwrap_or(image), true)
        }
        "file" | "input_file" => file(part.get("file").unwrap_or(part)),
        "input_audio" => audio(part),
        "image" => source(&part["source"], true),
        "tool_use" => Some(Part::Call {
            id: seal::bare(text(&part["id"])).into(),
            name: text(&part["name"]).into(),
            arguments: Cow::Borrowed(&part["input"]),
        }),
        // Other formats have one result for each call.
        "tool_result" if part["status"] != "running" => Some(Part::result(
            &part["tool_use_id"],
            Part::read(&part["content"])?,
            part["is_error"] == true || part["status"] == "failed",
        )),
        _ => None,
    };
    found.map(Some).ok_or_else(|| unsupported(kind))
}

/// What a search for tools has found. A translated request offers all tools that it knows, so the name is enough.
pub(crate) fn available<'a>(tool: &str) -> Part<'a> {
    tool_note(tool, "available")
}

fn tool_note<'a>(tool: &str, state: &str) -> Part<'a> {
    let renamed = portable_name(tool);
    Part::Text(format!("The tool `{}` is {state}.", renamed.as_deref().unwrap_or(tool)).into())
}

/// The name of the function that a `tool_addition` or `tool_removal` is about; `None` for other kinds of tools.
pub(crate) fn changed_tool(change: &Value) -> Option<&str> {
    let tool = &change["tool"];
    let definition = &tool["definition"];
    match text(&tool["type"]) {
        "tool_reference" => tool["name"].as_str(),
        "tool_definition" if definition["input_schema"].is_object() => definition["name"].as_str(),
        _ => None,
    }
}

fn nonempty(value: &Value) -> Option<Part<'_>> {
    Some(text(value)).filter(|text| !text.is_empty()).map(|text| Part::Text(text.into()))
}

/// A document or a search result, after the texts that describe it.
fn document(part: &Value) -> Result<Vec<Part<'_>>, Failure> {
    if part.pointer("/citations/enabled") == Some(&Value::Bool(true)) {
        return Err(Failure::untranslatable("a request for `citations`"));
    }
    let origin = &part["source"];
    let mut parts: Vec<_> =
        [&part["title"], origin, &part["context"]].into_iter().filter_map(nonempty).collect();
    match text(&origin["type"]) {
        _ if part["type"] == "search_result" => parts.extend(Part::read(&part["content"])?),
        "text" => parts.extend(nonempty(&origin["data"])),
        "content" => parts.extend(Part::read(&origin["content"])?),
        other => parts.push(source(origin, false).ok_or_else(|| {
            Failure::untranslatable(&format!("a `document` with a source of type `{other}`"))
        })?),
    }
    Ok(parts)
}

fn source(source: &Value, is_image: bool) -> Option<Part<'_>> {
    if source["type"] == "base64" {
        return Some(Part::data(text(&source["media_type"]), text(&source["data"]).into()));
    }
    at(&source["url"], is_image)
}

fn file(file: &Value) -> Option<Part<'_>> {
    match text(&file["file_data"]) {
        data if data.starts_with(PDF_START) => Some(Part::data(PDF, data.into())),
        url if url.contains(':') => at(&file["file_data"], false),
        _ => at(&file["file_url"], false),
    }
}

fn audio(part: &Value) -> Option<Part<'_>> {
    let Some(audio) = part.get("input_audio") else { return inline(part["audio_url"].as_str()?) };
    let media_type = match text(&audio["format"]) {
        "" | "wav" => "audio/wav",
        "mp3" => "audio/mp3",
        "aac" => "audio/aac",
        "flac" => "audio/flac",
        "ogg" => "audio/ogg",
        _ => return None,
    };
    Some(Part::data(media_type, audio["data"].as_str()?.into()))
}

fn at(url: &Value, is_image: bool) -> Option<Part<'_>> {
    let url = url.as_str()?;
    if url.starts_with("data:") { inline(url) } else { Some(Part::Link { url, is_image }) }
}

fn inline(url: &str) -> Option<Part<'_>> {
    let (media_type, data) = url.strip_prefix("data:")?.split_once(";base64,")?;
    Some(Part::data(media_type.split(';').next()?, data.into()))
}
