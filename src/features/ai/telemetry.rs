//! One attempt at a model. It is priced once, and budgets, access log, metrics, trace and daily totals all get that bill.

use std::sync::Arc;

use pontoon_ai_formats::{Call, Consumption, Failure, Progress, Unit, Usage};
use pontoon_http::{Exchange, ProxyError, Request, Response};
use pontoon_observe::AiUsage;
use pontoon_observe::trace::InSpan as _;
use pontoon_observe::trace::{Context, Kind, Span};
use serde_json::Value;
use tokio::time::Instant;

use super::bill::{Bill, Charge, Cost};
use super::budget::{Ceiling, Payers};
use super::caller::Caller;
use super::gateway::Gateway;
use super::meter::{Meter, Served, Withheld};
use super::price::{PARTS, Tariff};
use super::statistics::{Labels, Sample, server};
use super::targets::Profile;
use super::usage::{Row, today};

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

/// Among the notes of an exchange: how many reports of the client's call have begun.
#[derive(Clone, Copy, Default)]
struct Begun(u32);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Of a target of the service `ai`.
    Target,
    /// Of a middleware, for a service that makes no bills. It is void once a later report has begun.
    Forwarded { number: u32 },
    /// Of a call that a middleware makes for itself. Its tokens are not the client's, so only cost limits pay.
    Auxiliary,
    /// No model was called.
    Void,
}

/// Booked when it is dropped: without an end, its client has gone.
pub(crate) struct Report {
    gateway: Arc<Gateway>,
    role: Role,
    labels: Labels,
    pub(crate) span: Option<Box<Span>>,
    exchange: Arc<Exchange>,
    team: Option<Arc<str>>,
    payers: Payers,
    /// A forwarded call looks it up at its end, since most are void.
    tariff: Option<Tariff>,
    /// Without its body once a target has begun to respond.
    call: Call,
    outcome: Outcome,
    /// The response, if a limit has a `jsonQuery`.
    queried: Option<Value>,
    started: Instant,
    sample: Sample,
    error: &'static str,
}

enum Outcome {
    /// No count has arrived, but the provider has probably read the prompt.
    Unknown,
    Free,
    Used(Box<Consumption>),
    /// What a batch uses never passes the gateway.
    Batch,
}

impl Report {
    fn open(
        gateway: Arc<Gateway>,
        exchange: &Arc<Exchange>,
        call: &Call,
        target: &Profile,
    ) -> Self {
        let caller = Caller::of(exchange);
        let labels = Labels {
            operation: call.format.operation(),
            provider: target.provider,
            model: call.model.clone(),
            target: target.id.clone(),
            url: target.url.clone(),
            key: caller.name().unwrap_or_default(),
            ..Labels::default()
        };
        Self {
            gateway,
            role: Role::Target,
            labels,
            span: None,
            exchange: exchange.clone(),
            team: caller.team,
            payers: Payers::of(exchange),
            tariff: None,
            call: call.clone(),
            outcome: Outcome::Unknown,
            queried: None,
            started: Instant::now(),
            sample: Sample::default(),
            error: "cancelled",
        }
    }

    /// For an attempt at a target.
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        request: &Origin<'_>,
        call: &Call,
        target: &Profile,
    ) -> Self {
        let mut report = Self::open(gateway, request.exchange, call, target);
        report.tariff = Some(report.payers.priced(Tariff::of_target(&target.catalog, &call.model)));
        report.supersede();
        report.trace(request);
        report
    }

    /// For a call that a middleware passes on to whatever is behind it.
    pub(crate) fn forwarded(
        gateway: Arc<Gateway>,
        exchange: &Arc<Exchange>,
        call: &Call,
        middleware: &Profile,
    ) -> Self {
        let mut report = Self::open(gateway, exchange, call, middleware);
        report.role = Role::Forwarded { number: report.supersede() };
        report
    }

    pub(crate) fn auxiliary(
        gateway: Arc<Gateway>,
        exchange: &Arc<Exchange>,
        call: &Call,
        target: &Profile,
    ) -> Self {
        let mut report = Self::open(gateway, exchange, call, target);
        report.tariff = Some(Tariff::of_target(&target.catalog, &call.model));
        report.role = Role::Auxiliary;
        report
    }

    /// Voids the reports of the middlewares in front, and returns the number of this one.
    fn supersede(&self) -> u32 {
        let mut record = self.exchange.record();
        let Begun(count) = record.notes.get_or_insert_default::<Begun>();
        *count += 1;
        *count
    }

    pub(crate) fn is_void(&self) -> bool {
        match self.role {
            Role::Forwarded { number } => {
                self.exchange.record().notes.get::<Begun>().is_some_and(|it| it.0 != number)
            }
            Role::Target | Role::Auxiliary => false,
            Role::Void => true,
        }
    }

    pub(crate) fn trace(&mut self, request: &Origin<'_>) {
        let Labels { operation, model, .. } = &self.labels;
        self.span = request
            .span
            .map(|context| Box::new(context.child(format!("{operation} {model}"), Kind::Client)));
    }

    /// The provider has rejected the request, or never got it.
    pub(crate) fn fail(&mut self, failure: &Failure) {
        (self.error, self.outcome) = (failure.kind(), Outcome::Free);
    }

    /// The provider has the request, but its response is late or lost.
    pub(crate) fn abandon(&mut self, failure: &Failure) {
        self.error = failure.kind();
    }

    /// The provider has accepted a batch.
    pub(crate) fn finish_batch(mut self) {
        (self.error, self.outcome) = ("", Outcome::Batch);
    }

    /// Ends a forwarded call, unless `response` is a success that has yet to be read.
    pub(crate) fn receive(mut self, response: &Response) -> Option<Self> {
        if let Some(Withheld(progress)) = response.extensions().get() {
            self.finish(progress, None);
        } else if response.extensions().get::<Served>().is_some() {
            self.role = Role::Void;
            return response.status().is_success().then_some(self);
        } else if response.status().is_success() {
            return Some(self);
        } else {
            let failure = Failure::new(response.status().as_u16(), "", "");
            let origin_status = self.exchange.record().origin_status;
            // A middleware behind this one could not use what the provider had delivered.
            if (200..300).contains(&origin_status) {
                self.abandon(&failure);
            } else {
                self.fail(&failure);
            }
        }
        None
    }

    /// Ends a forwarded call that got no response.
    pub(crate) fn lose(mut self, error: &ProxyError) {
        let failure = Failure::new(error.status().as_u16(), "", "");
        if error.status() == 504 && !error.nothing_sent() {
            self.abandon(&failure);
        } else {
            self.fail(&failure);
        }
    }

    /// Under a cost limit, a service without prices has those by which the call was admitted.
    fn tariff_of_forwarded(&self) -> Tariff {
        let priced = |tariff| self.payers.priced(tariff);
        let Some(quoted) = self.payers.quoted() else {
            return priced(Tariff::without_target(&self.call.model));
        };
        // A middleware may have changed the model since.
        let current = self.gateway.targets.quote(&self.call, priced);
        current.map_or_else(|_unpriced| quoted.clone(), |(tariff, _)| tariff)
    }

    fn bill(&mut self) -> Option<Bill> {
        let used = match std::mem::replace(&mut self.outcome, Outcome::Free) {
            Outcome::Free => return None,
            Outcome::Batch => return Some(batch_bill()),
            Outcome::Unknown => Consumption::of_request(&self.call),
            Outcome::Used(used) => *used,
        };
        let tariff = self.tariff.take().unwrap_or_else(|| self.tariff_of_forwarded());
        Some(self.payers.bill(&tariff, &used, self.queried.as_ref()))
    }

    fn book(&mut self, bill: &Bill) {
        if self.role == Role::Auxiliary {
            self.payers.pay(Usage::default(), bill.cost(), None);
        } else {
            self.payers.pay(bill.usage, bill.cost(), self.queried.as_ref());
        }
        for middleware in self.payers.with_cost_limit() {
            self.gateway.unpriced.observe(middleware, &self.labels.target, bill);
        }
        let row = Row {
            day: today(),
            key: self.labels.key.clone(),
            team: self.team.clone().unwrap_or_default(),
            model: self.labels.model.clone(),
            target: self.labels.target.clone(),
            ..Row::default()
        };
        self.gateway.ledger.book(&row, bill);
        self.sample = Sample {
            usage: Some(bill.usage),
            cost: bill.cost(),
            is_estimate: bill.is_estimate,
            has_unpriced: bill.has_unpriced(),
            ..self.sample
        };
    }

    /// Adds the attempt to its request's line in the access log.
    fn log(&self, bill: Option<&Bill>) {
        let (mut record, labels) = (self.exchange.record(), &self.labels);
        let noted = record.notes.get_or_insert_default::<AiUsage>();
        if self.role != Role::Auxiliary || noted.target.is_empty() {
            noted.model.clone_from(&labels.model);
            noted.provider_model = bill.map(|bill| bill.model.to_string());
            noted.target = labels.target.clone();
        }
        noted.key = (!labels.key.is_empty()).then(|| labels.key.clone());
        noted.team.clone_from(&self.team);
        let Some(bill) = bill else { return };
        noted.input_tokens += bill.usage.input;
        noted.cached_tokens += bill.usage.cached;
        noted.output_tokens += bill.usage.output;
        noted.estimated_calls += u64::from(bill.is_estimate);
        noted.unpriced_calls += u64::from(bill.has_unpriced());
        if let Some(cost) = bill.known_cost() {
            *noted.cost.get_or_insert(0.0) += cost as f64 / PARTS;
        }
    }

    fn describe_span(&mut self, bill: Option<&Bill>) {
        let (Some(span), labels) = (&mut self.span, &self.labels) else { return };
        let (address, port) = server(&labels.url);
        span.text("gen_ai.operation.name", labels.operation);
        span.text("gen_ai.provider.name", labels.provider);
        span.text("gen_ai.request.model", &labels.model);
        span.text("server.address", address);
        span.number("server.port", port.into());
        if !self.error.is_empty() {
            span.text("error.type", self.error);
            span.fail(self.error);
        }
        let Some(bill) = bill else { return };
        span.number("gen_ai.usage.input_tokens", bill.usage.input);
        span.number("gen_ai.usage.output_tokens", bill.usage.output);
        span.text("pontoon.ai.tier", &*bill.tier);
        span.number("pontoon.ai.estimated", bill.is_estimate.into());
        span.number("pontoon.ai.unpriced", bill.has_unpriced().into());
        if let Some(cost) = bill.known_cost() {
            span.number("pontoon.ai.cost_billionths", cost);
        }
    }
}

fn batch_bill() -> Bill {
    let (model, tier) = (Arc::<str>::from("unknown"), Arc::<str>::from("batch"));
    let charge = Charge {
        model: model.clone(),
        tier: tier.clone(),
        unit: Unit::Batch,
        amount: 1,
        cost: Cost::Unpriced,
    };
    Bill { model, tier, charges: vec![charge], is_estimate: true, ..Bill::default() }
}

impl Meter for Report {
    fn begin(&mut self) {
        self.sample.first_token = Some(self.started.elapsed());
        if self.tariff.is_some() {
            self.call.bytes = bytes::Bytes::new();
        }
    }

    fn finish(mut self, progress: &Progress, whole: Option<&[u8]>) {
        if progress.is_done || progress.stop.is_some() {
            self.error = progress.failure.as_ref().map_or("", Failure::kind);
        }
        self.outcome = match (progress.billed(), &progress.failure) {
            (Some(used), _) => Outcome::Used(Box::new(used)),
            (None, Some(failure)) if failure.code == "timeout" => Outcome::Unknown,
            (None, _) => Outcome::Free,
        };
        self.queried = self.payers.queried(whole);
        self.labels.response_model.clone_from(&progress.model);
        if let Some(span) = &mut self.span {
            span.text("gen_ai.response.id", &progress.id);
            span.text("gen_ai.response.model", &progress.model);
        }
    }
}

impl Drop for Report {
    fn drop(&mut self) {
        if self.is_void() {
            return;
        }
        if let Role::Forwarded { .. } = self.role {
            let record = self.exchange.record();
            // The request has ended in a guard or in the queue of a limit.
            if record.server_url.is_none()
                && matches!(self.outcome, Outcome::Unknown | Outcome::Free)
            {
                return;
            }
            self.labels.url = record.server_url.clone().unwrap_or_default();
            if self.labels.target.is_empty() {
                self.labels.target = record.service.clone().unwrap_or_default();
            }
        }
        let bill = self.bill();
        if let Some(bill) = &bill {
            self.book(bill);
        }
        self.log(bill.as_ref());
        self.describe_span(bill.as_ref());
        self.sample.duration = self.started.elapsed();
        let labels = Labels { outcome: self.error.to_owned(), ..std::mem::take(&mut self.labels) };
        self.gateway.statistics.count(labels, &self.sample);
    }
}
