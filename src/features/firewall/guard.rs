//! Takes a request and its response through the phases of the firewall. They wait only for phases that can refuse them.

use std::sync::Arc;

use http_body::Body as _;
use pontoon_async_methods::async_methods;
use pontoon_http::held::{self, Prefix, Purpose};
use pontoon_http::length_limit::LengthLimit;
use pontoon_http::{Body, BodyError, Exchange, ProxyError, Request, Response};
use pontoon_middleware::effect::KeepPlain;
use pontoon_middleware::{Middleware, Next, upstream_body_error};
use pontoon_waf::{BodyLimit, Rules, Transaction};

use super::inspection::{INLINE_BYTES_MAX, Inspection, Reporter, Stop, verdict};
use super::observation::Observation;
use super::overload::Overload;

pub(super) struct Guard {
    pub(super) rules: Rules,
    pub(super) reporter: Arc<Reporter>,
    pub(super) reads_geo: bool,
}

/// Stands for a firewall that is to block, and has no rule set: it lets nothing pass uninspected.
pub(super) struct Unavailable {
    pub(super) reason: String,
    pub(super) reporter: Arc<Reporter>,
}

#[async_methods]
impl Middleware for Guard {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let mut inspection = Inspection::new(self.reporter.clone(), &request);
        inspection.begin(&self.rules, &mut request);
        if self.reads_geo {
            inspection.locate();
        }
        let length_limit = match check_request(&mut inspection, &mut request).await {
            Ok(length_limit) => length_limit,
            Err(stop) => return inspection.stop(stop),
        };
        if inspection.phase < 2 {
            let observation = Observation::new(inspection);
            observation.watch_request(&mut request);
            let mut response = next.run(request).await?;
            observation.watch_response(&mut response);
            return Ok(response);
        }
        pontoon_http::edge::ReadsBody::mark(&mut request);
        if self.rules.inspects_response_bodies() {
            request.extensions_mut().insert(KeepPlain);
            request.extensions_mut().insert(pontoon_http::accept_encoding::Decompress);
        }
        let exchange = request.exchange().clone();
        let outcome = next.run(request).await;
        if length_limit.is_some_and(|limit| limit.is_exceeded())
            && let Err(stop) = too_long(&mut inspection)
        {
            return inspection.stop(stop);
        }
        match check_response(&mut inspection, outcome?, &exchange).await {
            Ok(mut response) if inspection.phase < 4 => {
                Observation::new(inspection).watch_response(&mut response);
                Ok(response)
            }
            Ok(response) => Ok(response),
            Err(stop) => inspection.stop(stop),
        }
    }
}

#[async_methods]
impl Middleware for Unavailable {
    async fn handle(&self, request: Request, _: Next<'_>) -> Result<Response, ProxyError> {
        Ok(Inspection::new(self.reporter.clone(), &request).unavailable(&self.reason))
    }
}

/// Runs phases 1 and 2, as far as they can refuse.
async fn check_request(
    inspection: &mut Inspection,
    request: &mut Request,
) -> Result<Option<LengthLimit>, Stop> {
    let head_bytes = inspection.head_bytes;
    // A small head is read in any case: its rules may show that the body need not be copied.
    if head_bytes > INLINE_BYTES_MAX && !inspection.transaction()?.may_refuse(1) {
        return Ok(None);
    }
    inspection.phase = 1;
    inspection.run(head_bytes, Transaction::request_head).await?;
    let transaction = inspection.transaction()?;
    if !transaction.may_refuse(2) {
        return Ok(None);
    }
    let body = request.parts_mut().1;
    let (limit, length_max) = match body {
        Body::Empty => (None, None),
        _ => (transaction.request_body_limit(), transaction.request_length_max()),
    };
    let length = body.size_hint().exact();
    if length.zip(length_max).is_some_and(|(length, most)| length > most as u64) {
        too_long(inspection)?;
    }
    let failed = |error: BodyError| ProxyError::client_body(&error);
    let Prefix { bytes, is_cut } = hold(inspection, body, limit, failed).await?;
    inspection.phase = 2;
    let cost = head_bytes + bytes.len();
    inspection.run(cost, move |transaction| transaction.request_body(&bytes, !is_cut)).await?;
    let is_open_ended = length.is_none() && (limit.is_none() || is_cut);
    let is_enforced = is_open_ended && inspection.transaction()?.blocks();
    Ok(length_max.filter(|_| is_enforced).map(|most| LengthLimit::apply(body, most)))
}

/// Runs phases 3 and 4, as far as they can refuse.
async fn check_response(
    inspection: &mut Inspection,
    response: Response,
    exchange: &Exchange,
) -> Result<Response, Stop> {
    let (parts, mut body) = response.into_parts();
    inspection.phase = 3;
    let transaction = inspection.transaction()?;
    verdict(transaction.response_head(&parts))?;
    if transaction.may_refuse(4) {
        let limit = transaction.response_body_limit();
        let failed = |error: BodyError| upstream_body_error(exchange, &error);
        let Prefix { bytes, is_cut } = hold(inspection, &mut body, limit, failed).await?;
        inspection.phase = 4;
        let cost = bytes.len();
        inspection.run(cost, move |transaction| transaction.response_body(&bytes, !is_cut)).await?;
    }
    Ok(Response::from_parts(parts, body))
}

async fn hold(
    inspection: &mut Inspection,
    body: &mut Body,
    limit: Option<BodyLimit>,
    failed: impl FnOnce(BodyError) -> ProxyError,
) -> Result<Prefix, Stop> {
    let Some(limit) = limit else { return Ok(Prefix::default()) };
    held::peek(body, limit.bytes, inspection.lease(Purpose::Required)).await.map_err(|error| {
        match error {
            held::Error::Exhausted(error) => Stop::Overloaded(Overload::Memory(error)),
            held::Error::Aborted(error) => Stop::Failed(failed(error)),
        }
    })
}

fn too_long(inspection: &mut Inspection) -> Result<(), Stop> {
    verdict(inspection.transaction()?.request_too_long())
}
