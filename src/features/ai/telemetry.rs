//! The span and the statistics of one call to a model.

use std::sync::Arc;

use pontoon_ai_formats::{Call, Failure, Progress};
use pontoon_http::{Exchange, Request};
use pontoon_observe::AiUsage;
use pontoon_observe::trace::InSpan as _;
use pontoon_observe::trace::{Context, Kind, Span};
use pontoon_service::ai::Price;
use tokio::time::Instant;

use super::budget::Ceiling;
use super::caller::Caller;
use super::gateway::Gateway;
use super::meter::Meter;
use super::price;
use super::statistics::{Labels, Sample, server};
use super::targets::Profile;
use super::usage::{Row, Totals, today};

/// Of the subject of a token, in the daily totals.
const KEY_BYTES_MAX: usize = 256;

/// The request that a call is made for, without its body.
pub(crate) struct Origin<'a> {
    pub headers: &'a ::http::HeaderMap,
    pub(crate) path: &'a str,
    pub(crate) exchange: &'a Arc<Exchange>,
    span: Option<&'a Context>,
    /// A budget may have added an output limit to a request without one.
    pub(crate) had_no_limit: bool,
}

impl<'a> Origin<'a> {
    pub(crate) fn of(request: &'a Request) -> Self {
        let had_no_limit = request
            .extensions()
            .get::<Ceiling>()
            .is_some_and(|it| it.original.output_max.is_none());
        Self {
            headers: request.headers(),
            path: request.uri().path(),
            exchange: request.exchange(),
            span: request.span(),
            had_no_limit,
        }
    }
}

/// Told when it is dropped: without an end, its client has gone.
pub(crate) struct Report {
    pub gateway: Arc<Gateway>,
    /// `None` once another one tells of this call.
    pub(crate) labels: Option<Labels>,
    pub(crate) span: Option<Box<Span>>,
    pub(crate) price: Option<Price>,
    exchange: Arc<Exchange>,
    team: Option<Arc<str>>,
    started: Instant,
    sample: Sample,
    error: &'static str,
}

impl Report {
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        request: &Origin<'_>,
        call: &Call,
        target: &Profile,
    ) -> Self {
        let caller = Caller::of(request.exchange);
        let labels = Labels {
            operation: call.format.operation(),
            provider: target.provider,
            model: call.model.clone(),
            target: target.id.clone(),
            url: target.url.clone(),
            key: caller.name().unwrap_or_default(),
            ..Labels::default()
        };
        let span = request.span.map(|context| {
            Box::new(context.child(format!("{} {}", labels.operation, call.model), Kind::Client))
        });
        Self {
            gateway,
            labels: Some(labels),
            span,
            price: None,
            exchange: request.exchange.clone(),
            team: caller.team,
            started: Instant::now(),
            sample: Sample::default(),
            error: "cancelled",
        }
    }

    pub(crate) fn fail(&mut self, failure: &Failure) {
        self.error = failure.kind();
    }

    /// Adds the call to its request's line in the access log, and to the daily totals.
    fn book(&self, labels: &Labels) {
        let (usage, cost) = (self.sample.usage.unwrap_or_default(), self.sample.cost);
        let mut record = self.exchange.record();
        let noted = record.notes.get_or_insert_default::<AiUsage>();
        noted.model.clone_from(&labels.model);
        noted.target = labels.target.clone();
        noted.key = (!labels.key.is_empty()).then(|| labels.key.clone());
        noted.team.clone_from(&self.team);
        noted.input_tokens += usage.input;
        noted.cached_tokens += usage.cached;
        noted.output_tokens += usage.output;
        if self.price.is_some() {
            *noted.cost.get_or_insert(0.0) += cost as f64 / price::PARTS;
        }
        drop(record);
        if self.sample.usage.is_some() {
            let key = labels.key.get(..labels.key.floor_char_boundary(KEY_BYTES_MAX));
            let key = key
                .filter(|key| key.len() < labels.key.len())
                .map_or_else(|| labels.key.clone(), Arc::from);
            let row = Row {
                day: today(),
                key,
                team: self.team.clone().unwrap_or_default(),
                model: labels.model.clone(),
            };
            let totals = Totals {
                calls: 1,
                unpriced: self.price.is_none().into(),
                input: usage.input,
                cached: usage.cached,
                output: usage.output,
                cost,
            };
            self.gateway.ledger.count(row, totals);
        }
    }
}

impl Meter for Report {
    fn begin(&mut self) {
        self.sample.first_token = Some(self.started.elapsed());
    }

    fn finish(mut self, progress: &Progress, _whole: Option<&[u8]>) {
        if progress.is_done || progress.stop.is_some() {
            self.error = progress.failure.as_ref().map_or("", Failure::kind);
        }
        if let Some(usage) = progress.billed() {
            self.sample.usage = Some(usage);
            self.sample.cost = self.price.map_or(0, |price| price::cost(&price, usage));
        }
        if let Some(labels) = &mut self.labels {
            labels.response_model.clone_from(&progress.model);
        }
        if let Some(span) = &mut self.span {
            span.text("gen_ai.response.id", &progress.id);
            span.text("gen_ai.response.model", &progress.model);
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        let Some(labels) = self.labels.take() else { return };
        if let Some(span) = &mut self.span {
            let (address, port) = server(&labels.url);
            span.text("gen_ai.operation.name", labels.operation);
            span.text("gen_ai.provider.name", labels.provider);
            span.text("gen_ai.request.model", &labels.model);
            span.text("server.address", address);
            span.number("server.port", port.into());
            if let Some(usage) = self.sample.usage {
                span.number("gen_ai.usage.input_tokens", usage.input);
                span.number("gen_ai.usage.output_tokens", usage.output);
            }
            if !self.error.is_empty() {
                span.text("error.type", self.error);
                span.fail(self.error);
            }
        }
        self.book(&labels);
        self.sample.duration = self.started.elapsed();
        self.gateway
            .statistics
            .count(Labels { outcome: self.error.to_owned(), ..labels }, &self.sample);
    }
}
