//! The system prompt and the messages of a request to Converse.

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::compact;
use crate::messages::request::plain_id;
use crate::model::Model;
use crate::prompt::{Part, Prompt, object_of, system_as_text};
use crate::seal::Signer;
use crate::tool::digest;

const ID_BYTES_MAX: usize = 64;
const CACHE_POINTS_MAX: usize = 4;
const MEDIA: [&str; 4] = ["image", "document", "video", "audio"];
/// For places where the format requires text, and the conversation has none.
const FILLER: &str = ".";

struct Content<'a> {
    model: &'a Model,
    documents: usize,
    cache_points: usize,
    /// Each with whether it is the model's.
    messages: Vec<(bool, Vec<Value>)>,
}

/// Returns `system` and `messages`.
pub(super) fn write(prompt: &Prompt<'_>, model: &Model) -> Result<(Vec<Value>, Value), Failure> {
    let mut content = Content { model, documents: 0, cache_points: 0, messages: Vec::new() };
    let mut system = content.blocks(&prompt.system)?;
    content.place_cache_points(&mut system);
    for turn in &prompt.turns {
        let blocks = content.blocks(&turn.parts)?;
        if turn.is_model && has_any(&blocks, &MEDIA) {
            return Err(Failure::untranslatable("media in a message of the model"));
        }
        let (results, rest): (Vec<_>, Vec<_>) =
            blocks.into_iter().partition(|block| is_any(block, &["toolResult"]));
        let separates =
            model.converse.separate_results && !results.is_empty() && has_content(&rest);
        content.push(turn.is_model, results);
        if separates {
            content.push(true, vec![json!({"text": FILLER})]);
        }
        content.push(turn.is_model, rest);
    }
    let messages =
        std::mem::take(&mut content.messages).into_iter().map(|(is_model, mut blocks)| {
            if has_any(&blocks, &["document"]) && !has_any(&blocks, &["text"]) {
                blocks.push(json!({"text": FILLER}));
            }
            content.place_cache_points(&mut blocks);
            json!({"role": if is_model { "assistant" } else { "user" }, "content": blocks})
        });
    Ok((system, messages.collect()))
}

impl Content<'_> {
    /// Roles must alternate, beginning with the user.
    fn push(&mut self, is_model: bool, blocks: Vec<Value>) {
        match self.messages.last_mut() {
            Some((was_model, last)) if *was_model == is_model => last.extend(blocks),
            _ if !has_content(&blocks) => {}
            None if is_model => {
                self.messages = vec![(false, vec![json!({"text": FILLER})]), (true, blocks)];
            }
            _ => self.messages.push((is_model, blocks)),
        }
    }

    /// Moves each cache point back to the nearest block that may precede one, or removes it.
    fn place_cache_points(&mut self, blocks: &mut Vec<Value>) {
        let is_allowed =
            !(self.model.converse.basic_cache && has_any(blocks, &["toolUse", "toolResult"]));
        let mut place = None;
        for block in std::mem::take(blocks) {
            if !is_any(&block, &["cachePoint"]) {
                if !is_any(&block, &["document", "video", "reasoningContent"]) {
                    place = Some(blocks.len() + 1);
                }
                blocks.push(block);
            } else if is_allowed
                && self.cache_points < CACHE_POINTS_MAX
                && let Some(place) = place.take()
            {
                self.cache_points += 1;
                blocks.insert(place, block);
            }
        }
    }

    fn blocks(&mut self, parts: &[Part<'_>]) -> Result<Vec<Value>, Failure> {
        let mut all = Vec::new();
        for part in parts {
            let block = match part {
                Part::Text(text) if !text.trim().is_empty() => json!({"text": text}),
                Part::System(text) => json!({"text": system_as_text(text)}),
                Part::Thought { seal: Some(seal), .. } if seal.signer == Signer::Converse => {
                    json!({"reasoningContent": {"reasoningText": {"text": seal.text, "signature": seal.signature}}})
                }
                Part::Thought { seal: Some(seal), .. }
                    if seal.signer == Signer::ConverseRedacted =>
                {
                    json!({"reasoningContent": {"redactedContent": seal.signature}})
                }
                Part::CacheMarker(marker) if self.model.cache_markers => {
                    let is_long = marker["ttl"] == "1h" && !self.model.converse.basic_cache;
                    json!({"cachePoint": compact(json!({"type": "default", "ttl": is_long.then_some("1h")}))})
                }
                Part::Text(_) | Part::Thought { .. } | Part::CacheMarker(_) => continue,
                Part::Data { media_type, data } => self.media(media_type, data)?,
                Part::Link { .. } => return Err(Failure::untranslatable("content given by URL")),
                Part::Call { id, name, arguments } => {
                    json!({"toolUse": {"toolUseId": call_id(id), "name": name, "input": object_of(arguments)}})
                }
                Part::Result { id, parts, is_error } => {
                    all.extend(self.result(id, parts, *is_error)?);
                    continue;
                }
            };
            all.push(block);
        }
        Ok(all)
    }

    /// A tool result, followed by those of its blocks that it may not contain.
    fn result(
        &mut self,
        id: &str,
        parts: &[Part<'_>],
        is_error: bool,
    ) -> Result<Vec<Value>, Failure> {
        let mut kinds = vec!["text"];
        kinds.extend(MEDIA.into_iter().filter(|kind| self.model.converse.allows_in_result(kind)));
        let (mut inside, mut blocks): (Vec<_>, Vec<_>) =
            self.blocks(parts)?.into_iter().partition(|block| is_any(block, &kinds));
        // Few models accept `status`.
        if is_error {
            inside.insert(0, json!({"text": "Error:"}));
        } else if inside.is_empty() {
            let note = if has_content(&blocks) { "See the attachment." } else { "(no output)" };
            inside.push(json!({"text": note}));
        }
        blocks.insert(0, json!({"toolResult": {"toolUseId": call_id(id), "content": inside}}));
        Ok(blocks)
    }

    fn media(&mut self, media_type: &str, data: &str) -> Result<Value, Failure> {
        let (kind, format) = media_format(media_type)
            .ok_or_else(|| Failure::untranslatable(&format!("content of type `{media_type}`")))?;
        // Names must differ within a request, and stay equal between turns for the prompt cache.
        let name = (kind == "document").then(|| {
            self.documents += 1;
            format!("Document {}", self.documents)
        });
        Ok(
            json!({kind: compact(json!({"format": format, "name": name, "source": {"bytes": data}}))}),
        )
    }
}

/// The kind of block for a media type, and its `format`.
fn media_format(media_type: &str) -> Option<(&str, &str)> {
    let (kind, subtype) = media_type.split_once('/')?;
    let subtype = subtype.trim_start_matches("x-");
    let format = match (kind, subtype) {
        ("image", "png" | "jpeg" | "gif" | "webp")
        | ("video", "mp4" | "mov" | "webm" | "flv" | "mpeg" | "mpg" | "wmv")
        | (
            "audio",
            "mp3" | "mp4" | "m4a" | "mpeg" | "wav" | "aac" | "flac" | "ogg" | "opus" | "webm",
        )
        | ("application", "pdf") => subtype,
        ("image", "jpg") => "jpeg",
        ("video", "quicktime") => "mov",
        ("video", "matroska") => "mkv",
        ("video", "3gpp") => "three_gp",
        ("application", "msword") => "doc",
        ("application", "vnd.ms-excel") => "xls",
        ("application", "vnd.openxmlformats-officedocument.wordprocessingml.document") => "docx",
        ("application", "vnd.openxmlformats-officedocument.spreadsheetml.sheet") => "xlsx",
        _ => return None,
    };
    Some((if kind == "application" { "document" } else { kind }, format))
}

fn call_id(id: &str) -> String {
    if (1..=ID_BYTES_MAX).contains(&id.len()) { plain_id(id) } else { digest(id) }
}

fn is_any(block: &Value, kinds: &[&str]) -> bool {
    kinds.iter().any(|kind| block.get(kind).is_some())
}

fn has_any(blocks: &[Value], kinds: &[&str]) -> bool {
    blocks.iter().any(|block| is_any(block, kinds))
}

fn has_content(blocks: &[Value]) -> bool {
    blocks.iter().any(|block| !is_any(block, &["cachePoint"]))
}
