//! What the gateway has done since its start: for metrics, by OpenTelemetry's conventions, and for the dashboard.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use ::http::Uri;
use pontoon_ai_formats::Usage;
use pontoon_base::cores::PerCore;
use pontoon_observe::family::{Durations, Family, Label, Point, Value, sorted};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::price::PARTS;

/// Series of one core. Clients choose names of models, so further ones count as `other`.
const SERIES_MAX: usize = 2000;
const BUCKETS: usize = 14;
/// First bound, and the factor from one to the next.
type Scale = [f64; 2];
const SECONDS: Scale = [0.01, 2.0];
const TOKENS: Scale = [1.0, 4.0];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A model was asked.
    #[default]
    Call,
    Cache,
    /// A budget or a content guard has refused, or masked.
    Guard,
    LlmGuard,
    Mcp,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Labels {
    pub kind: Kind,
    pub operation: &'static str,
    pub provider: &'static str,
    /// What the client has asked for; of MCP, its method.
    pub model: String,
    pub(crate) response_model: String,
    /// The target, or the middleware.
    pub target: Arc<str>,
    pub url: Arc<str>,
    pub key: Arc<str>,
    /// The type of an error, the status of a cache, the reason of a guard.
    pub outcome: String,
}

#[derive(Default)]
pub struct Sample {
    pub(crate) duration: Duration,
    pub(crate) first_token: Option<Duration>,
    pub usage: Option<Usage>,
    pub cost: u64,
    pub(crate) is_estimate: bool,
    pub(crate) has_unpriced: bool,
}

#[derive(Clone, Copy, Default)]
struct Histogram {
    buckets: [u64; BUCKETS],
    count: u64,
    sum: f64,
}

fn bounds([first, factor]: Scale) -> impl Iterator<Item = f64> {
    std::iter::successors(Some(first), move |bound| Some(bound * factor))
}

impl Histogram {
    fn note(&mut self, value: f64, scale: Scale) {
        self.count += 1;
        self.sum += value;
        if let Some((bucket, _)) =
            self.buckets.iter_mut().zip(bounds(scale)).find(|(_, bound)| value <= *bound)
        {
            *bucket += 1;
        }
    }

    fn value(&self, scale: Scale) -> Value {
        Value::Durations(Durations {
            count: self.count,
            sum: self.sum,
            buckets: bounds(scale).zip(self.buckets).collect(),
            samples: Vec::new(),
        })
    }
}

#[derive(Clone, Default)]
struct Series {
    duration: Histogram,
    first_token: Histogram,
    per_token: Histogram,
    input: Histogram,
    output: Histogram,
    cost: f64,
    estimated: f64,
    unpriced: f64,
}

pub struct Statistics(PerCore<HashMap<Labels, Box<Series>>>);

impl Default for Statistics {
    fn default() -> Self {
        Self(PerCore::new(HashMap::new))
    }
}

/// Sums by `models`, `keys` and `targets`, then by name, then by what is counted.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AIFigures")]
pub struct Summary(pub BTreeMap<String, BTreeMap<String, BTreeMap<String, f64>>>);

impl Summary {
    fn add<'a>(&mut self, table: &str, name: &str, figures: impl Iterator<Item = (&'a str, f64)>) {
        let row = self.0.entry(table.to_owned()).or_default().entry(name.to_owned()).or_default();
        for (figure, value) in figures {
            *row.entry(figure.to_owned()).or_default() += value;
        }
    }

    pub fn merge(&mut self, other: &Self) {
        for (table, rows) in &other.0 {
            for (name, figures) in rows {
                self.add(
                    table,
                    name,
                    figures.iter().map(|(figure, value)| (figure.as_str(), *value)),
                );
            }
        }
    }
}

impl Statistics {
    pub fn count(&self, mut labels: Labels, sample: &Sample) {
        for text in [&mut labels.model, &mut labels.response_model, &mut labels.outcome] {
            text.truncate(text.floor_char_boundary(128));
        }
        let mut all = self.0.local();
        if all.len() >= SERIES_MAX && !all.contains_key(&labels) {
            labels = Labels {
                model: "other".to_owned(),
                response_model: String::new(),
                key: "other".into(),
                url: Arc::default(),
                ..labels
            };
        }
        let series = all.entry(labels).or_default();
        series.duration.note(sample.duration.as_secs_f64(), SECONDS);
        series.cost += sample.cost as f64 / PARTS;
        series.estimated += f64::from(sample.is_estimate);
        series.unpriced += f64::from(sample.has_unpriced);
        let Some(usage) = sample.usage else { return };
        series.input.note(usage.input as f64, TOKENS);
        series.output.note(usage.output as f64, TOKENS);
        if let Some(first) = sample.first_token {
            series.first_token.note(first.as_secs_f64(), SECONDS);
            series.per_token.note(
                sample.duration.saturating_sub(first).as_secs_f64()
                    / (usage.output.max(2) - 1) as f64,
                SECONDS,
            );
        }
    }

    fn all(&self) -> Vec<(Labels, Box<Series>)> {
        let mut all = Vec::new();
        self.0.each(|core| all.extend(core.clone()));
        all
    }

    pub fn summary(&self) -> Summary {
        let mut summary = Summary::default();
        for (labels, series) in self.all() {
            let count = series.duration.count as f64;
            let figures = match (labels.kind, labels.outcome.as_str()) {
                (Kind::Call, outcome) => vec![
                    ("requests", count),
                    ("errors", if outcome.is_empty() { 0.0 } else { count }),
                    ("inputTokens", series.input.sum),
                    ("outputTokens", series.output.sum),
                    ("cost", series.cost),
                    ("estimatedRequests", series.estimated),
                    ("unpricedRequests", series.unpriced),
                    ("streams", series.first_token.count as f64),
                    ("firstTokenSeconds", series.first_token.sum),
                ],
                (Kind::Cache, "hit") => vec![("cacheHits", count)],
                (Kind::Cache, "shadow") => vec![("shadowHits", count)],
                (Kind::Guard | Kind::LlmGuard, _) if labels.operation == "refused" => {
                    vec![("refused", count)]
                }
                _ => continue,
            };
            let target = (labels.kind == Kind::Call).then_some(("targets", &*labels.target));
            for (table, name) in
                [("models", &*labels.model), ("keys", &*labels.key)].into_iter().chain(target)
            {
                summary.add(table, name, figures.iter().copied());
            }
        }
        summary
    }

    pub fn families(&self) -> Vec<Family> {
        let mut all = Families::default();
        for (labels, series) in self.all() {
            let count = Value::Counter(series.duration.count as f64);
            let (middleware, outcome) = (("middleware", &*labels.target), labels.outcome.as_str());
            let verdict = [middleware, ("action", labels.operation), ("reason", outcome)];
            match labels.kind {
                Kind::Call => all.add_call(&labels, &series),
                Kind::Cache => all.add(
                    "pontoon_ai_cache_requests_total",
                    "AI cache lookups.",
                    &[middleware, ("status", outcome)],
                    count,
                ),
                Kind::Guard => all.add(
                    "pontoon_ai_guarded_total",
                    "Requests rejected or masked by budgets and content guards.",
                    &verdict,
                    count,
                ),
                Kind::LlmGuard => all.add(
                    "traefik_hub_llm_guard_requests_total",
                    "Verdicts of guard models.",
                    &verdict,
                    count,
                ),
                Kind::Mcp => {
                    let labels = [
                        ("mcp.method.name", &*labels.model),
                        ("gen_ai.tool.name", &labels.response_model),
                        ("error.type", outcome),
                    ];
                    all.add(
                        "mcp.client.operation.duration",
                        "Time to the start of an MCP server's response.",
                        &labels,
                        series.duration.value(SECONDS),
                    );
                }
            }
        }
        let points = |points: Points| {
            let label = |(name, value)| Label::new(name, value);
            points
                .into_iter()
                .map(|(labels, value)| Point {
                    labels: sorted(labels.into_iter().map(label).collect()),
                    value,
                })
                .collect()
        };
        all.0
            .into_iter()
            .map(|([name, help], series)| Family {
                name: name.into(),
                help,
                points: points(series),
            })
            .collect()
    }
}

/// `server.address` and `server.port`
pub(super) fn server(url: &str) -> (String, u16) {
    let uri: Uri = url.parse().unwrap_or_default();
    (
        uri.host().unwrap_or_default().to_owned(),
        uri.port_u16().unwrap_or(if url.starts_with("https") { 443 } else { 80 }),
    )
}

type Points = BTreeMap<Vec<(&'static str, String)>, Value>;

#[derive(Default)]
struct Families(BTreeMap<[&'static str; 2], Points>);

impl Families {
    /// Series that come to have equal labels are summed.
    fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: Value,
    ) {
        if matches!(value, Value::Durations(Durations { count: 0, .. })) {
            return;
        }
        let labels: Vec<_> = labels
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| (*name, (*value).to_owned()))
            .collect();
        let points = self.0.entry([name, help]).or_default();
        match (points.get_mut(&labels), value) {
            (Some(Value::Counter(sum)), Value::Counter(more)) => *sum += more,
            (Some(Value::Durations(sum)), Value::Durations(more)) => {
                sum.count += more.count;
                sum.sum += more.sum;
                sum.buckets
                    .iter_mut()
                    .zip(more.buckets)
                    .for_each(|((_, sum), (_, more))| *sum += more);
            }
            (_, value) => drop(points.insert(labels, value)),
        }
    }

    fn add_call(&mut self, labels: &Labels, series: &Series) {
        let (address, port) = server(&labels.url);
        let port = port.to_string();
        let common = [
            ("gen_ai.operation.name", labels.operation),
            ("gen_ai.provider.name", labels.provider),
            ("gen_ai.request.model", &labels.model),
            ("gen_ai.response.model", &labels.response_model),
            ("server.address", &address),
            ("server.port", &port),
        ];
        let own = [("model", &*labels.model), ("key", &labels.key), ("target", &labels.target)];
        for (kind, tokens) in [("input", &series.input), ("output", &series.output)] {
            self.add(
                "gen_ai.client.token.usage",
                "Tokens per call.",
                &[&common[..], &[("gen_ai.token.type", kind)]].concat(),
                tokens.value(TOKENS),
            );
            self.add(
                "pontoon_ai_tokens_total",
                "Tokens by key and target.",
                &[&own[..], &[("type", kind)]].concat(),
                Value::Counter(tokens.sum),
            );
        }
        for (name, help, value) in [
            ("pontoon_ai_cost_total", "Cost of all use that has a price.", series.cost),
            (
                "pontoon_ai_estimated_calls_total",
                "Calls whose use is an estimate.",
                series.estimated,
            ),
            (
                "pontoon_ai_unpriced_calls_total",
                "Calls with use that has no price.",
                series.unpriced,
            ),
        ] {
            self.add(name, help, &own, Value::Counter(value));
        }
        let with_error = [&common[..], &[("error.type", &labels.outcome)]].concat();
        self.add(
            "gen_ai.client.operation.duration",
            "Duration of a call to a model.",
            &with_error,
            series.duration.value(SECONDS),
        );
        self.add(
            "gen_ai.client.operation.time_to_first_chunk",
            "Time to the first output of a stream.",
            &common,
            series.first_token.value(SECONDS),
        );
        self.add(
            "gen_ai.server.time_per_output_token",
            "Time per output token after the first.",
            &common,
            series.per_token.value(SECONDS),
        );
    }
}
