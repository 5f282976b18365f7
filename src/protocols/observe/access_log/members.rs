//! Writes the fields of a line as members of a JSON object, or as OTLP attributes.
#![expect(
    clippy::inline_always,
    reason = "each call has a constant field, whose name then becomes a few stores"
)]

use std::time::Duration;

use time::UtcOffset;

use super::fields::{Field, Fields, Name};
use super::{text, times};
use crate::otlp;
use crate::otlp::messages::KeyValue;

/// Takes the members of a line, one after the other.
pub(super) trait Members {
    fn text(&mut self, name: &Name, value: &str);
    /// ASCII text in parts, in which nothing needs an escape.
    fn plain(&mut self, name: &Name, parts: &[&[u8]]);
    fn number(&mut self, name: &Name, value: u64);
    fn ratio(&mut self, name: &Name, value: f64);
    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset);
    /// `name` consists of tokens of HTTP.
    fn header(&mut self, name: &str, value: &str);
}

/// Passes on the fields that `accessLog.fields` keeps.
pub(super) struct Kept<'a, M> {
    fields: &'a Fields,
    pub(super) members: M,
}

impl<'a, M: Members> Kept<'a, M> {
    pub(super) fn new(fields: &'a Fields, members: M) -> Self {
        Self { fields, members }
    }

    #[inline(always)]
    pub(super) fn text(&mut self, field: Field, value: &str) {
        if self.fields.keeps(field) {
            self.members.text(field.name(), value);
        }
    }

    #[inline(always)]
    pub(super) fn optional(&mut self, field: Field, value: Option<impl AsRef<str>>) {
        if self.fields.keeps(field)
            && let Some(value) = value
        {
            self.members.text(field.name(), value.as_ref());
        }
    }

    #[inline(always)]
    pub(super) fn plain(&mut self, field: Field, parts: &[&[u8]]) {
        if self.fields.keeps(field) {
            self.members.plain(field.name(), parts);
        }
    }

    #[inline(always)]
    pub(super) fn number(&mut self, field: Field, value: impl Into<u64>) {
        if self.fields.keeps(field) {
            self.members.number(field.name(), value.into());
        }
    }

    #[inline(always)]
    pub(super) fn ratio(&mut self, field: Field, value: Option<f64>) {
        if self.fields.keeps(field)
            && let Some(value) = value
        {
            self.members.ratio(field.name(), value);
        }
    }

    #[inline(always)]
    pub(super) fn time(&mut self, field: Field, since_epoch: Duration, offset: UtcOffset) {
        if self.fields.keeps(field) {
            self.members.time(field.name(), since_epoch, offset);
        }
    }
}

/// A JSON object that is being written.
pub(super) struct Json<'a>(pub(super) &'a mut Vec<u8>);

impl Members for Json<'_> {
    #[inline(always)]
    fn text(&mut self, name: &Name, value: &str) {
        self.0.extend_from_slice(name.before_value());
        text::json(self.0, value);
    }

    #[inline(always)]
    fn plain(&mut self, name: &Name, parts: &[&[u8]]) {
        self.0.extend_from_slice(name.before_text());
        for part in parts {
            self.0.extend_from_slice(part);
        }
        self.0.push(b'"');
    }

    #[inline(always)]
    fn number(&mut self, name: &Name, value: u64) {
        self.0.extend_from_slice(name.before_value());
        if value == 0 { self.0.push(b'0') } else { text::number(self.0, value) }
    }

    fn ratio(&mut self, name: &Name, value: f64) {
        self.0.extend_from_slice(name.before_value());
        self.0.extend_from_slice(value.to_string().as_bytes());
    }

    #[inline(always)]
    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset) {
        self.0.extend_from_slice(name.before_text());
        times::put_rfc3339(self.0, since_epoch, offset);
        self.0.push(b'"');
    }

    fn header(&mut self, name: &str, value: &str) {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        text::json(self.0, value);
    }
}

/// Attributes of a log record.
impl Members for Vec<KeyValue> {
    fn text(&mut self, name: &Name, value: &str) {
        self.push(otlp::text(name.text, value));
    }

    fn plain(&mut self, name: &Name, parts: &[&[u8]]) {
        self.text(name, &String::from_utf8_lossy(&parts.concat()));
    }

    fn number(&mut self, name: &Name, value: u64) {
        self.push(otlp::int(name.text, i64::try_from(value).unwrap_or(i64::MAX)));
    }

    fn ratio(&mut self, name: &Name, value: f64) {
        self.push(otlp::double(name.text, value));
    }

    fn time(&mut self, name: &Name, since_epoch: Duration, offset: UtcOffset) {
        let mut text = Vec::new();
        times::put_rfc3339(&mut text, since_epoch, offset);
        self.plain(name, &[&text]);
    }

    fn header(&mut self, name: &str, value: &str) {
        self.push(otlp::text(name, value));
    }
}
