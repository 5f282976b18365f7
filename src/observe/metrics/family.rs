//! What is gathered: families of series. Each sink writes them in its own way.

use std::borrow::Cow;

/// Series of one name.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Family {
    pub(crate) name: Cow<'static, str>,
    pub(crate) help: &'static str,
    /// At least one; all of the same kind.
    pub(crate) points: Vec<Point>,
}

/// A series and its value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Point {
    /// In the order of their names.
    pub(crate) labels: Vec<Label>,
    pub(crate) value: Value,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Label {
    pub(crate) name: Cow<'static, str>,
    pub(crate) value: String,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    Counter(f64),
    Gauge(f64),
    Durations(Durations),
}

/// Times in seconds; in `gen_ai.client.token.usage`, tokens.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Durations {
    pub(crate) count: u64,
    pub(crate) sum: f64,
    /// Upper bounds, and how many have it as their first one that they do not exceed.
    pub(crate) buckets: Vec<(f64, u64)>,
    /// Single times, where the sink wants them: at most as many as `count`.
    pub(crate) samples: Vec<f32>,
}

impl Family {
    /// Of a histogram whose buckets are those of OpenTelemetry's conventions for AI, whatever a sink has configured.
    pub(super) fn conventional_unit(&self) -> Option<&'static str> {
        let unit = if self.name.ends_with(".token.usage") { "{token}" } else { "s" };
        (self.name.starts_with("gen_ai.") || self.name.starts_with("mcp.")).then_some(unit)
    }
}

impl Label {
    pub(crate) fn new(name: impl Into<Cow<'static, str>>, value: impl Into<String>) -> Self {
        Self { name: name.into(), value: value.into() }
    }
}

/// Labels in the order of their names.
pub(crate) fn sorted(mut labels: Vec<Label>) -> Vec<Label> {
    labels.sort_by(|one, other| one.name.cmp(&other.name));
    labels
}
