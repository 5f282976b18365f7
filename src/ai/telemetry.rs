//! The span and the statistics of one call to a model.

use std::sync::Arc;

use pontoon_ai_formats::{Call, Failure, Progress};
use pontoon_http::{Exchange, Request};
use pontoon_observe::trace::InSpan as _;
use pontoon_observe::trace::{Context, Kind, Span};
use pontoon_service::ai::Price;
use tokio::time::Instant;

use super::caller::Caller;
use super::gateway::Gateway;
use super::meter::Meter;
use super::price;
use super::statistics::{Labels, Sample, server};
use super::targets::Profile;

/// The request that a call is made for, without its body.
pub(crate) struct Origin<'a> {
    pub headers: &'a ::http::HeaderMap,
    pub(crate) exchange: &'a Arc<Exchange>,
    span: Option<&'a Context>,
}

impl<'a> Origin<'a> {
    pub(crate) fn of(request: &'a Request) -> Self {
        Self { headers: request.headers(), exchange: request.exchange(), span: request.span() }
    }
}

/// Told when it is dropped: without an end, its client has gone.
pub(crate) struct Report {
    pub gateway: Arc<Gateway>,
    /// `None` once another one tells of this call.
    pub(crate) labels: Option<Labels>,
    pub(crate) span: Option<Box<Span>>,
    price: Option<Price>,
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
        let labels = Labels {
            operation: call.format.operation(),
            provider: target.provider,
            model: call.model.clone(),
            target: target.id.clone(),
            url: target.url.clone(),
            key: Caller::of(request.exchange).name().unwrap_or_default(),
            ..Labels::default()
        };
        let span = request.span.map(|context| {
            Box::new(context.child(format!("{} {}", labels.operation, call.model), Kind::Client))
        });
        Self {
            gateway,
            labels: Some(labels),
            span,
            price: target.price,
            started: Instant::now(),
            sample: Sample::default(),
            error: "cancelled",
        }
    }

    pub(crate) fn fail(&mut self, failure: &Failure) {
        self.error = failure.kind();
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
        if progress.failure.is_none() || progress.has_output() {
            self.sample.usage = Some(progress.usage());
            self.sample.cost = self.price.map_or(0, |price| price::cost(&price, progress.usage()));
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
        self.sample.duration = self.started.elapsed();
        self.gateway
            .statistics
            .count(Labels { outcome: self.error.to_owned(), ..labels }, &self.sample);
    }
}
