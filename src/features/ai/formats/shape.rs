//! Nearly all events of a stream differ from the one before in their text alone. Those are known by comparing bytes, and never parsed.

use crate::json::string_length;

/// An event with holes where its successors may differ.
pub(crate) struct Shape {
    /// Each hole with what stands before it.
    parts: Vec<(Box<[u8]>, Hole)>,
    end: Box<[u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Hole {
    Output,
    Padding,
    Number,
}

impl Hole {
    fn of(member: &[u8]) -> Option<Self> {
        match member {
            b"content" | b"text" | b"delta" | b"reasoning" | b"reasoning_content" | b"thinking"
            | b"arguments" | b"partial_json" => Some(Self::Output),
            b"obfuscation" | b"p" => Some(Self::Padding),
            b"created" | b"sequence_number" => Some(Self::Number),
            _ => None,
        }
    }

    /// Of the value that `bytes` begin with; a string with its quotes.
    fn length(self, bytes: &[u8]) -> Option<usize> {
        match self {
            Self::Number => {
                bytes.iter().position(|byte| !byte.is_ascii_digit()).filter(|digits| *digits > 0)
            }
            Self::Output | Self::Padding => Some(string_length(bytes.strip_prefix(b"\"")?)? + 2),
        }
    }
}

impl Shape {
    /// Of an event that has brought one delta and nothing else.
    pub(crate) fn of(event: &[u8]) -> Option<Self> {
        let (mut parts, mut fixed, mut at) = (Vec::new(), 0, 0);
        while let Some(quote) = memchr::memchr(b'"', event.get(at..)?) {
            let start = at + quote + 1;
            let end = start + string_length(event.get(start..)?)?;
            at = end + 1;
            if let Some(value) = event.get(at..)?.strip_prefix(b":").map(<[u8]>::trim_ascii_start)
                && let Some(hole) = Hole::of(event.get(start..end)?)
                && let Some(length) =
                    hole.length(value).filter(|length| hole != Hole::Output || *length > 2)
            {
                let before = event.len() - value.len();
                parts.push((event.get(fixed..before)?.into(), hole));
                (fixed, at) = (before + length, before + length);
            }
        }
        let shape = Self { parts, end: event.get(fixed..)?.into() };
        shape.parts.iter().any(|(_, hole)| *hole == Hole::Output).then_some(shape)
    }

    /// If `bytes` begin with such an event: its output as a JSON string, and what follows the event.
    pub(crate) fn strip<'a>(&self, mut bytes: &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
        let mut output: &[u8] = &[];
        for (before, hole) in &self.parts {
            let value = bytes.strip_prefix(&**before)?;
            let (value, rest) = value.split_at_checked(hole.length(value)?)?;
            if *hole == Hole::Output {
                output = value;
            }
            bytes = rest;
        }
        Some((output, bytes.strip_prefix(&*self.end)?))
    }
}
