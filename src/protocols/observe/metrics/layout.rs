//! What the cores count, so that every sink can be served.

use ::http::{HeaderMap, HeaderName};
use tracing::warn;

use super::Sinks;
use super::reader::{self, Keeps, Reading};
use crate::Error;

/// Characters of a header that become the value of a label.
const HEADER_VALUE_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct Layout {
    pub(super) readings: Vec<Reading>,
    pub(super) add_internals: bool,
    /// Bounds of all readers.
    pub(super) bounds: Box<[f64]>,
    /// A reader wants single durations.
    pub(super) samples: bool,
    /// A reader wants durations by OpenTelemetry's conventions.
    pub(super) conventions: bool,
    /// Names of the labels that are taken from `headers`.
    pub(super) header_labels: Vec<String>,
    /// `None` for an invalid header name, whose label stays empty.
    pub(super) headers: Vec<Option<HeaderName>>,
}

impl Layout {
    pub(crate) fn new(sinks: &Sinks, add_internals: bool) -> Result<Self, Error> {
        let Sinks { readings, headers, .. } = sinks;
        let all: Vec<f64> = readings.iter().flat_map(|one| one.bounds.iter().copied()).collect();
        let bounds = reader::clean(&all);
        let (mut header_labels, mut names) = (Vec::new(), Vec::new());
        for (label, header) in headers {
            let name = HeaderName::try_from(header.as_str()).ok();
            if name.is_none() {
                warn!(label, header, "metrics.prometheus.headerLabels: invalid header name");
            }
            names.push(name);
            let usable = label_name(label).filter(|label| !header_labels.contains(label));
            header_labels.push(usable.ok_or_else(|| Error::Label(label.clone()))?);
        }
        Ok(Self {
            readings: readings.clone(),
            add_internals,
            bounds: bounds.into(),
            samples: readings.iter().any(|reading| reading.keeps == Keeps::Changes),
            conventions: readings.iter().any(|reading| reading.wanted.conventions),
            header_labels,
            headers: names,
        })
    }

    pub(crate) fn wants_headers(&self) -> bool {
        !self.headers.is_empty()
    }

    pub(super) fn labels_of(&self, headers: Option<&HeaderMap>) -> Box<[String]> {
        let value = |name: &HeaderName| {
            let value = headers?.get(name)?;
            let text = String::from_utf8_lossy(value.as_bytes());
            Some(text.chars().take(HEADER_VALUE_MAX).collect())
        };
        let values = self.headers.iter().map(|name| name.as_ref().and_then(value));
        values.map(Option::unwrap_or_default).collect()
    }
}

/// `name` as Prometheus takes it for a label, with `_` for all that cannot stand there; `None` for those of ours.
fn label_name(name: &str) -> Option<String> {
    let ours = ["code", "method", "protocol", "entrypoint", "router", "service"];
    let fits = |at: usize, letter: char| match letter {
        '0'..='9' => at > 0,
        letter => letter.is_ascii_alphabetic(),
    };
    let letters = name.chars().enumerate();
    let name: String = letters.map(|(at, it)| if fits(at, it) { it } else { '_' }).collect();
    (!name.is_empty() && !ours.contains(&&*name)).then_some(name)
}
