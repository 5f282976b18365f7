//! Guards a stream. An entity may be spread over many events, so each waits until enough text has followed it.
//!
//! A signature arrives after the reasoning that it covers. Reasoning with something to mask therefore waits for its end: it is sent
//! unchanged if it was signed, and masked if not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::entity::CONTEXT_BYTES;
use super::event::{self, Key};
use super::quotes::{Letter, Syntax};
use super::rules::{self, Blocked, Rule, Rules};
use super::text::{Scope, drop_logprobs};
use crate::format::Format;
use crate::json::{self, text};
use crate::sse;

/// Bytes of events that wait, before all their text is judged as it is.
const HELD_BYTES_MAX: usize = 1 << 20;
/// Longest entity that is waited for.
const ENTITY_BYTES_MAX: usize = 16 << 10;
/// Longest word that is waited for.
const WORD_BYTES_MAX: usize = ENTITY_BYTES_MAX / 2;
/// A comment, so that a connection does not look idle while reasoning waits for its signature.
const KEEP_ALIVE: &[u8] = b":\n\n";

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
        let held = if window == 0 { 0 } else { window.max(open_word(&self.text)) };
        let mut end = self.text.floor_char_boundary(self.text.len().saturating_sub(held));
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
        let kept = if window == 0 {
            end
        } else {
            self.text.floor_char_boundary(end.saturating_sub(CONTEXT_BYTES))
        };
        self.text.drain(..kept);
        self.judged = end - kept;
        Ok(())
    }
}

/// The length of the word that a text ends with. Only its end tells a token from a cursor, or a password in a URL from a port.
fn open_word(text: &str) -> usize {
    let is_of_word = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.+/=:%~".contains(byte);
    let length = text.bytes().rev().take(WORD_BYTES_MAX).take_while(is_of_word).count();
    if length < WORD_BYTES_MAX { length } else { 0 }
}

/// Text inside of an event.
struct Piece {
    pointer: String,
    key: Key,
    letters: usize,
    /// `None` for reasoning that has not ended.
    is_signed: Option<bool>,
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
    /// Choices whose reasoning has not ended.
    reasoning: BTreeSet<u64>,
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
            reasoning: BTreeSet::new(),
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
        let pieces = self.take_pieces(&data)?;
        // A text is over once its choice goes on with something else.
        self.close(|key| {
            key.call.is_none()
                && pieces.iter().any(|piece| piece.key.choice == key.choice)
                && pieces.iter().all(|piece| piece.key != key)
        })?;
        self.close(|key| event::ends_text(&data, key.choice))?;
        let is_masked = self.check_rest(&mut data, &pieces)?;
        let ended: Vec<_> = self
            .reasoning
            .iter()
            .filter_map(|choice| Some((*choice, event::ends_reasoning(&data, *choice)?)))
            .collect();
        self.held_bytes += event.len();
        self.held.push_back(Held { event: Bytes::copy_from_slice(event), data, pieces, is_masked });
        for (choice, is_signed) in ended {
            self.end_reasoning(choice, is_signed);
        }
        if self.held_bytes > HELD_BYTES_MAX {
            return self.flush(out);
        }
        self.release(out);
        Ok(())
    }

    /// No more text follows.
    pub fn flush(&mut self, out: &mut Vec<u8>) -> Result<(), Blocked> {
        self.close(|_| true)?;
        while let Some(choice) = self.reasoning.first() {
            self.end_reasoning(*choice, false);
        }
        self.release(out);
        Ok(())
    }

    /// Adds the deltas of an event to their texts.
    fn take_pieces(&mut self, data: &Value) -> Result<VecDeque<Piece>, Blocked> {
        let mut pieces = VecDeque::new();
        for (key, pointer) in event::deltas(data) {
            let Some(more) = data.pointer(&pointer).map(text).filter(|more| !more.is_empty())
            else {
                continue;
            };
            let channel = self.channels.entry(key).or_default();
            channel.text.push_str(more);
            channel.judge(&self.rules.0, self.bytes)?;
            if key.may_be_signed {
                self.reasoning.insert(key.choice);
            }
            let is_signed = (!key.may_be_signed).then_some(false);
            pieces.push_back(Piece { pointer, key, letters: more.chars().count(), is_signed });
        }
        Ok(pieces)
    }

    /// Applies the rules to what an event has beside its deltas, such as a whole text or call. True if something was masked.
    fn check_rest(&self, data: &mut Value, pieces: &VecDeque<Piece>) -> Result<bool, Blocked> {
        let deltas: Vec<_> =
            pieces.iter().map(|piece| data.pointer_mut(&piece.pointer).map(Value::take)).collect();
        // An event with a delta is in a known format, whatever the path of the request was.
        let scope = if pieces.is_empty() { Scope::of(self.format) } else { Scope::Format };
        let is_masked = rules::apply(&self.rules.0, data, scope)?;
        for (piece, delta) in pieces.iter().zip(deltas) {
            if let (Some(place), Some(delta)) = (data.pointer_mut(&piece.pointer), delta) {
                *place = delta;
            }
        }
        Ok(is_masked)
    }

    fn end_reasoning(&mut self, choice: u64, is_signed: bool) {
        self.reasoning.remove(&choice);
        let pieces = self.held.iter_mut().flat_map(|held| &mut held.pieces);
        for piece in pieces.filter(|piece| piece.key.choice == choice) {
            piece.is_signed.get_or_insert(is_signed);
        }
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
                let letters = channel.ready.iter().take(piece.letters);
                let judged: String = letters.copied().flat_map(Letter::spelt).collect();
                let masked =
                    held.data.pointer_mut(&piece.pointer).filter(|value| **value != judged);
                match (masked, piece.is_signed) {
                    (Some(_), None) => return out.extend_from_slice(KEEP_ALIVE),
                    (Some(value), Some(false)) => (*value, held.is_masked) = (judged.into(), true),
                    (Some(_), Some(true)) | (None, _) => {}
                }
                channel.ready.drain(..piece.letters);
                held.pieces.pop_front();
            }
            self.held_bytes -= held.event.len();
            if held.is_masked {
                drop_logprobs(&mut held.data);
                held.event = sse::with_data(&held.event, &held.data);
                self.has_masked = true;
            }
            out.extend_from_slice(&held.event);
            self.held.pop_front();
        }
    }
}
