//! What is gathered: families of series. Each sink writes them in its own way.

use std::borrow::Cow;

/// Series of one name.
#[derive(Debug, Clone, PartialEq)]
pub struct Family {
    pub name: Cow<'static, str>,
    pub help: &'static str,
    /// At least one; all of the same kind.
    pub points: Vec<Point>,
}

/// A series and its value.
#[derive(Debug, Clone, PartialEq)]
pub struct Point {
    /// In the order of their names.
    pub labels: Vec<Label>,
    pub value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub name: Cow<'static, str>,
    pub value: String,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    Counter(f64),
    Gauge(f64),
    Durations(Durations),
}

/// Times in seconds; in `gen_ai.client.token.usage`, tokens.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Durations {
    pub count: u64,
    pub sum: f64,
    /// Upper bounds, and how many have it as their first one that they do not exceed.
    pub buckets: Vec<(f64, u64)>,
    /// Single times, where the sink wants them: at most as many as `count`.
    pub samples: Vec<f32>,
}

impl Family {
    /// Of a histogram whose buckets are those of OpenTelemetry's conventions for AI, whatever a sink has configured.
    pub(super) fn conventional_unit(&self) -> Option<&'static str> {
        let unit = if self.name.ends_with(".token.usage") { "{token}" } else { "s" };
        (self.name.starts_with("gen_ai.") || self.name.starts_with("mcp.")).then_some(unit)
    }
}

impl Label {
    pub fn new(name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        Self { name: name.into(), value: value.into() }
    }
}

/// Labels in the order of their names.
pub fn sorted(mut labels: Vec<Label>) -> Vec<Label> {
    labels.sort_by(|one, other| one.name.cmp(&other.name));
    labels
}
