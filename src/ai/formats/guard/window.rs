//! Guards a stream. An entity may be spread over many events, so each waits until enough text has followed it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::quotes::{Letter, Syntax};
use super::rules::{self, Blocked, Rule, Rules};
use crate::format::Format;
use crate::json::{self, items, text};
use crate::sse;

/// Bytes of events that wait, before all their text is judged as it is.
const HELD_BYTES_MAX: usize = 1 << 20;
/// Longest entity that is waited for.
const ENTITY_BYTES_MAX: usize = 16 << 10;
/// Texts that grow side by side; further ones are judged together.
const CHANNELS_MAX: u64 = 128;

/// A text that deltas add to: that of a choice, or the arguments of one of its calls.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    choice: u64,
    /// Some servers tell their reasoning in two members at once.
    member: &'static str,
    call: Option<u64>,
}

#[derive(Default)]
struct Channel {
    /// What is not judged yet, behind a little that is: expressions look at what stands before them.
    text: String,
    judged: usize,
    /// Judged and masked, for the events that wait.
    ready: VecDeque<Letter>,
    /// At the end of what is judged.
    syntax: Syntax,
}

impl Channel {
    /// Judges all but the last `window` bytes, and no part of an entity or a number that reaches into them.
    fn judge(&mut self, rules: &[Rule], window: usize) -> Result<(), Blocked> {
        let window = if self.text.len() > ENTITY_BYTES_MAX { 0 } else { window };
        let mut end = self.text.floor_char_boundary(self.text.len().saturating_sub(window));
        if end <= self.judged {
            return Ok(());
        }
        let mut found = rules::find(rules, &self.text, self.judged);
        let fresh = |end: usize| self.text.get(self.judged..end).unwrap_or_default();
        loop {
            if window > 0 {
                end = self.judged + self.syntax.settled(fresh(end)).len();
            }
            let open = found.iter().find(|one| one.range.start < end && end < one.range.end);
            let Some(open) = open else { break };
            end = open.range.start;
        }
        found.retain(|one| one.range.end <= end);
        let masked = rules::treat(self.text.get(..end).unwrap_or_default(), self.judged, &found)?;
        self.syntax.quote(fresh(end), &masked, |letter| self.ready.push_back(letter));
        let kept =
            if window == 0 { end } else { self.text.floor_char_boundary(end.saturating_sub(8)) };
        self.text.drain(..kept);
        self.judged = end - kept;
        Ok(())
    }
}

/// Text inside of an event.
struct Piece {
    pointer: String,
    key: Key,
    letters: usize,
}

struct Held {
    event: Bytes,
    data: Value,
    /// Those that are not judged yet.
    pieces: VecDeque<Piece>,
    is_masked: bool,
}

pub struct Window {
    rules: Arc<Rules>,
    format: Format,
    bytes: usize,
    channels: BTreeMap<Key, Channel>,
    held: VecDeque<Held>,
    held_bytes: usize,
    has_masked: bool,
}

impl Window {
    /// It finds what shows within `bytes` of text.
    pub fn new(rules: Arc<Rules>, format: Format, bytes: usize) -> Self {
        Self {
            rules,
            format,
            bytes,
            channels: BTreeMap::new(),
            held: VecDeque::new(),
            held_bytes: 0,
            has_masked: false,
        }
    }

    pub fn has_masked(&self) -> bool {
        self.has_masked
    }

    /// Takes an event, and adds those that may go on to `out`.
    pub fn push(&mut self, event: &[u8], out: &mut Vec<u8>) -> Result<(), Blocked> {
        let Ok(mut data) = json::parse(&sse::data(event)) else {
            if *sse::data(event) == *sse::DONE {
                self.flush(out)?;
            }
            let checked = self.rules.check(event, Format::Custom)?;
            out.extend_from_slice(checked.as_deref().unwrap_or(event));
            return Ok(());
        };
        let mut pieces = VecDeque::new();
        for (key, pointer) in places(&data) {
            let Some(more) = data.pointer(&pointer).map(text).filter(|more| !more.is_empty())
            else {
                continue;
            };
            let channel = self.channels.entry(key).or_default();
            channel.text.push_str(more);
            channel.judge(&self.rules.0, self.bytes)?;
            pieces.push_back(Piece { pointer, key, letters: more.chars().count() });
        }
        // A text is over once its choice goes on with something else.
        self.close(|key| {
            key.call.is_none()
                && pieces.iter().any(|piece| piece.key.choice == key.choice)
                && pieces.iter().all(|piece| piece.key != key)
        })?;
        self.close_ended(&data)?;
        // Other events may repeat whole texts.
        let is_masked = pieces.is_empty() && rules::apply(&self.rules.0, &mut data, self.format)?;
        self.held_bytes += event.len();
        self.held.push_back(Held { event: Bytes::copy_from_slice(event), data, pieces, is_masked });
        if self.held_bytes > HELD_BYTES_MAX {
            return self.flush(out);
        }
        self.release(out);
        Ok(())
    }

    /// No more text follows.
    pub fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), Blocked> {
        self.close(|_| true)?;
        self.release(out);
        Ok(())
    }

    fn close_ended(&mut self, data: &Value) -> Result<(), Blocked> {
        for choice in items(&data["choices"])
            .iter()
            .filter(|choice| !text(&choice["finish_reason"]).is_empty())
        {
            self.close(|key| key.choice == index(choice))?;
        }
        let ends = matches!(
            text(&data["type"]).rsplit(['.', '_']).next(),
            Some("stop" | "done" | "completed" | "incomplete" | "error")
        );
        self.close(|_| ends)
    }

    fn close(&mut self, has_ended: impl Fn(Key) -> bool) -> Result<(), Blocked> {
        for (_, channel) in self.channels.iter_mut().filter(|(key, _)| has_ended(**key)) {
            channel.judge(&self.rules.0, 0)?;
            channel.syntax = Syntax::default();
        }
        Ok(())
    }

    fn release(&mut self, out: &mut Vec<u8>) {
        while let Some(held) = self.held.front_mut() {
            while let Some(piece) = held.pieces.front() {
                let channel = self.channels.get_mut(&piece.key);
                let Some(channel) = channel.filter(|channel| channel.ready.len() >= piece.letters)
                else {
                    return;
                };
                let judged: String =
                    channel.ready.drain(..piece.letters).flat_map(Letter::spelt).collect();
                if let Some(value) =
                    held.data.pointer_mut(&piece.pointer).filter(|value| **value != judged)
                {
                    (*value, held.is_masked) = (judged.into(), true);
                }
                held.pieces.pop_front();
            }
            self.held_bytes -= held.event.len();
            if held.is_masked {
                rules::drop_logprobs(&mut held.data);
                held.event = sse::with_data(&held.event, &held.data);
                self.has_masked = true;
            }
            out.extend_from_slice(&held.event);
            self.held.pop_front();
        }
    }
}

fn index(of: &Value) -> u64 {
    of["index"].as_u64().unwrap_or(0).min(CHANNELS_MAX)
}

/// Where an event of any format may have more text.
fn places(data: &Value) -> Vec<(Key, String)> {
    let Some(choices) = data["choices"].as_array() else {
        let pointers = [
            "/delta",
            "/delta/text",
            "/delta/thinking",
            "/delta/partial_json",
            "/content_block/text",
            "/candidates/0/content/parts/0/text",
        ];
        return pointers.map(|pointer| (Key::default(), pointer.to_owned())).into();
    };
    let mut places = Vec::new();
    for (number, choice) in choices.iter().enumerate() {
        let key = Key { choice: index(choice), ..Key::default() };
        for name in [
            "delta/reasoning_content",
            "delta/reasoning",
            "delta/reasoning_details/0/text",
            "delta/reasoning_details/0/summary",
            "delta/content",
            "delta/content/0/text",
            "delta/refusal",
            "text",
        ] {
            places.push((Key { member: name, ..key }, format!("/choices/{number}/{name}")));
        }
        for (place, call) in
            choice.pointer("/delta/tool_calls").map(items).unwrap_or_default().iter().enumerate()
        {
            places.push((
                Key { call: Some(index(call)), ..key },
                format!("/choices/{number}/delta/tool_calls/{place}/function/arguments"),
            ));
        }
    }
    places
}
