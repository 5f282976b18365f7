//! `buffering`: reads whole bodies, up to a limit, before forwarding them.
//!
//! Traefik v3: HTTP middlewares, `Buffering`. Differs: a request without a body is retried too, as Traefik documents; trailers
//! are forwarded.

mod expression;
mod spool;

use std::sync::Arc;

use ::http::{Method, StatusCode};
use http_body::{Body as _, Frame};
use pontoon_async_methods::async_methods;
use pontoon_http::attempts::Repeat;
use pontoon_http::held::{Lease, Purpose};
use pontoon_http::{Body, Exchange, ProxyError, Request, Response, Side};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use self::expression::{Condition, Outcome};
use self::spool::{Failure, Limits, Whole};

use super::guard::Access;
use super::{
    Build, BuildContext, BuildError, Middleware, Next, Shared, status_response, upstream_body_error,
};

/// The default number of bytes kept in memory.
const MEMORY: usize = 1024 * 1024;

/// The maximum number of retries, regardless of the expression.
const RETRIES_MAX: u32 = 10;

/// Reads whole requests and responses before forwarding them, and limits their size. What exceeds the memory limit goes to a
/// temporary file, which is deleted with the request; if the disk is full, the response is 500.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Buffering {
    /// Streams request bodies, regardless of `maxRequestBodyBytes`. Cannot be combined with `retryExpression`. Default: false.
    pub(crate) disable_request_buffer: bool,
    /// Streams response bodies, regardless of `maxResponseBodyBytes`. Cannot be combined with `retryExpression`. Default: false.
    pub(crate) disable_response_buffer: bool,
    /// Maximum request body size in bytes; larger requests get 413. Default: 0, no limit.
    pub max_request_body_bytes: i64,
    /// Bytes of a body kept in memory; the rest is buffered on disk. Default: 0, which means 1 MiB.
    pub mem_request_body_bytes: i64,
    /// Maximum response body size in bytes; larger responses become 500. Default: 0, no limit.
    pub(crate) max_response_body_bytes: i64,
    /// Bytes of a body kept in memory; the rest is buffered on disk. Default: 0, which means 1 MiB.
    pub mem_response_body_bytes: i64,
    /// Retry condition, such as `IsNetworkError() && Attempts() < 2`; at most ten times. Default: no retries.
    pub(crate) retry_expression: String,
}

impl Build for Buffering {
    const SPAN: Option<&'static str> = Some("Buffer");

    fn access(&self) -> Access {
        if self.max_request_body_bytes > 0 { Access::Limited } else { Access::Open }
    }

    fn build(&self, _: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let expression = Some(self.retry_expression.as_str()).filter(|text| !text.is_empty());
        if expression.is_some() && (self.disable_request_buffer || self.disable_response_buffer) {
            let text = "cannot be used with `disableRequestBuffer` or `disableResponseBuffer`: retries need buffering";
            return Err(BuildError::option("retryExpression", text));
        }
        let retry = expression.map(expression::parse).transpose();
        let [request, response] = self.limits()?;
        Ok(Arc::new(Buffer {
            request: (!self.disable_request_buffer).then_some(request),
            response: (!self.disable_response_buffer).then_some(response),
            retry: retry.map_err(|problem| BuildError::option("retryExpression", problem))?,
        }))
    }
}

impl Buffering {
    /// The limits for requests and for responses.
    fn limits(&self) -> Result<[Limits; 2], BuildError> {
        let max = |option, value| match bytes(option, value)? {
            0 => Ok(None),
            max => Ok(Some(max)),
        };
        let memory = |option, value| match bytes(option, value)? {
            0 => Ok(MEMORY),
            bytes => Ok(usize::try_from(bytes).unwrap_or(usize::MAX)),
        };
        let request = Limits {
            memory: memory("memRequestBodyBytes", self.mem_request_body_bytes)?,
            max: max("maxRequestBodyBytes", self.max_request_body_bytes)?,
        };
        let response = Limits {
            memory: memory("memResponseBodyBytes", self.mem_response_body_bytes)?,
            max: max("maxResponseBodyBytes", self.max_response_body_bytes)?,
        };
        Ok([request, response])
    }
}

fn bytes(option: &'static str, value: i64) -> Result<u64, BuildError> {
    u64::try_from(value).map_err(|_negative| BuildError::option(option, "cannot be negative"))
}

struct Buffer {
    /// `None`: bodies stream.
    request: Option<Limits>,
    response: Option<Limits>,
    retry: Option<Condition>,
}

#[async_methods]
impl Middleware for Buffer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let Some(limits) = self.request else {
            return self.run_attempt(request, next).await.result;
        };
        let lease = Lease::new(request.exchange(), Purpose::Required);
        let body = match Whole::read(request.take_body(), limits, lease).await {
            Ok(body) => body,
            Err(Failure::TooLarge) => return Ok(status_response(StatusCode::PAYLOAD_TOO_LARGE)),
            Err(Failure::Source(error)) => return Err(ProxyError::client_body(&error)),
            Err(failure @ Failure::Disk(_)) => {
                return Err(ProxyError::Internal(failure.to_string()));
            }
        };
        let mut attempts = 1;
        while let Some(retry) = self.retry.as_ref().filter(|_| attempts <= RETRIES_MAX) {
            let again = request.for_retry();
            request.replace_body(body.body());
            let Attempt { result, may_retry } = self.run_attempt(request, next).await;
            let status = match &result {
                Ok(response) => response.status(),
                Err(error) => error.status(),
            };
            let outcome = Outcome { attempts, status, method: again.method() };
            let is_allowed = again.exchange().record().attempts.allows(Repeat::Configured);
            if !may_retry || !is_allowed || !retry.holds(&|term| term.holds(outcome)) {
                return result;
            }
            again.exchange().begin_repeat(Repeat::Configured);
            attempts += 1;
            request = again;
        }
        request.replace_body(body.body());
        drop(body);
        self.run_attempt(request, next).await.result
    }
}

/// The result of one attempt.
struct Attempt {
    result: Result<Response, ProxyError>,
    /// False where another try could not be sent, or would end the same.
    may_retry: bool,
}

impl Buffer {
    async fn run_attempt(&self, request: Request, next: Next<'_>) -> Attempt {
        let has_body = request.method() != Method::HEAD && request.method() != Method::CONNECT;
        let exchange = request.exchange().clone();
        let mut response = match next.run(request).await {
            Ok(response) => response,
            Err(error) => {
                let may_retry = error.side() != Side::Client;
                return Attempt { result: Err(error), may_retry };
            }
        };
        if response.status().is_informational() {
            return Attempt { result: Ok(response), may_retry: false };
        }
        let Some(limits) = self.response.filter(|_| has_body) else {
            return Attempt { result: Ok(response), may_retry: true };
        };
        let body = std::mem::take(response.body_mut());
        let body = if limits.max.is_some() { counted(body, &exchange) } else { body };
        match Whole::read(body, limits, Lease::new(&exchange, Purpose::Required)).await {
            Ok(body) => {
                *response.body_mut() = body.body();
                Attempt { result: Ok(response), may_retry: true }
            }
            Err(Failure::TooLarge) => {
                let refusal = status_response(StatusCode::INTERNAL_SERVER_ERROR);
                Attempt { result: Ok(refusal), may_retry: false }
            }
            Err(Failure::Source(error)) => {
                Attempt { result: Err(upstream_body_error(&exchange, &error)), may_retry: true }
            }
            Err(failure @ Failure::Disk(_)) => {
                let error = ProxyError::Internal(failure.to_string());
                Attempt { result: Err(error), may_retry: false }
            }
        }
    }
}

/// Counts the upstream's bytes for the service's metrics, because an oversized response never reaches the client.
fn counted(body: Body, exchange: &Arc<Exchange>) -> Body {
    if exchange.connection.noted.size {
        return body;
    }
    let length = body.size_hint().exact();
    exchange.record().origin_bytes = Some(length.unwrap_or(0));
    if length.is_some() {
        return body;
    }
    let exchange = exchange.clone();
    Body::watched(body, move |given| {
        let data = given.and_then(|given| given.as_ref().ok()).and_then(Frame::data_ref);
        if let (Some(data), Some(bytes)) = (data, &mut exchange.record().origin_bytes) {
            *bytes += data.len() as u64;
        }
    })
}

#[cfg(test)]
mod tests;
