//! Supplies what a target needs and the client's format leaves to the provider: an output limit, cache markers, valid tool names.

use std::borrow::Cow;
use std::sync::LazyLock;

use serde_json::{Value, json};

use crate::call::Call;
use crate::format::Format;
use crate::model::Model;
use crate::prompt::{Part, Prompt, Turn};
use crate::tool::{Alias, Form, ToolChoice, portable_name};

/// An output limit that every model accepts.
pub(crate) const SAFE_OUTPUT_TOKENS: u64 = 4096;

static EPHEMERAL: LazyLock<Value> = LazyLock::new(|| json!({"type": "ephemeral"}));

impl<'a> Prompt<'a> {
    pub(crate) fn fit(&mut self, call: &Call, to: Format, model: &Model) {
        // Messages require a limit, and Converse defaults to a low one.
        if matches!(to, Format::Messages | Format::Converse) {
            self.output_max = self.output_max.or_else(|| highest_limit(call, model));
        }
        self.move_system_media();
        self.rename_tools();
        // Clients of Messages know about markers, so one that sets none wants none.
        let by_default =
            model.prompt_caching && call.format != Format::Messages && self.is_likely_continued();
        let marker = self.cache_control.or(by_default.then(|| LazyLock::force(&EPHEMERAL)));
        if let Some(marker) = marker.filter(|_| !self.has_markers()) {
            self.mark_prefix(marker);
        }
    }

    /// Most formats allow only text in a system prompt.
    fn move_system_media(&mut self) {
        let (mut parts, system): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.system).into_iter().partition(Part::is_media);
        self.system = system;
        match self.turns.first_mut() {
            _ if parts.is_empty() => {}
            Some(first) if !first.is_model => {
                parts.append(&mut first.parts);
                first.parts = parts;
            }
            _ => self.turns.insert(0, Turn { is_model: false, parts }),
        }
    }

    fn rename_tools(&mut self) {
        let aliases = &mut self.tools.aliases;
        let mut rename = |name: &mut Cow<'a, str>| {
            if let Some(function) = portable_name(name) {
                let name = std::mem::replace(name, function.clone().into()).into_owned();
                aliases.push(Alias { function, namespace: None, name, form: Form::Renamed });
            }
        };
        for tool in &mut self.tools.functions {
            rename(&mut tool.name);
        }
        for part in self.turns.iter_mut().flat_map(|turn| &mut turn.parts) {
            if let Part::Call { name, .. } = part {
                rename(name);
            }
        }
        if let Some(ToolChoice::Named(name)) = &mut self.tool_choice {
            rename(name);
        }
    }

    /// Writing to the cache costs more than plain input, which a single question never earns back.
    fn is_likely_continued(&self) -> bool {
        self.has_tools() || self.cache_key.is_some() || self.turns.iter().any(|turn| turn.is_model)
    }

    fn has_markers(&self) -> bool {
        fn any_in(parts: &[Part<'_>]) -> bool {
            parts.iter().any(|part| {
                matches!(part, Part::CacheMarker(_))
                    || matches!(part, Part::Result { parts, .. } if any_in(parts))
            })
        }
        self.unknown.contains_key("cache_control")
            || self.tools.functions.iter().any(|tool| !tool.cache_control.is_null())
            || any_in(&self.system)
            || self.turns.iter().any(|turn| any_in(&turn.parts))
    }

    /// Uses three of the four markers that a request may have.
    fn mark_prefix(&mut self, marker: &'a Value) {
        // Other conversations share the tools and the system prompt.
        if !self.system.is_empty() {
            self.system.push(Part::CacheMarker(marker));
        } else if let Some(tool) = self.tools.functions.last_mut() {
            tool.cache_control = marker;
        }
        // Anthropic looks back only 20 blocks from a marker, so the end of the previous request gets one too.
        for turn in self.turns.iter_mut().rev().filter(|turn| !turn.is_model).take(2) {
            turn.parts.push(Part::CacheMarker(marker));
        }
    }
}

fn highest_limit(call: &Call, model: &Model) -> Option<u64> {
    // The prompt's size is an estimate, which is low for code.
    let prompt = call.input_estimate.saturating_mul(3) / 2;
    let room = model.max_total_tokens.unwrap_or(u64::MAX).saturating_sub(prompt);
    Some(model.max_output_tokens?.min(room.max(SAFE_OUTPUT_TOKENS)))
}
