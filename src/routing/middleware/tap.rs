//! `tap`: sends a record of each request and each response to other services.
//!
//! Traefik v3.8: HTTP middlewares, `Tap`.
//!
//! Differs: at most 32 MiB of a body are recorded, even if `maxRecordBodySize` is -1. A response's record is sent in the
//! background, unless `rejectOnRecordError` holds the response back. Once 64 MiB of records wait for slow services, further ones
//! are dropped, which is logged.

mod destination;
mod record;

use std::sync::Arc;

use ::http::{HeaderName, StatusCode};
use http_body::Frame;
use pontoon_async_methods::async_methods;
use pontoon_config::secret::Mark;
use pontoon_config::value::Duration;
use pontoon_http::held::{self, Lease, Prefix, Purpose};
use pontoon_http::{Body, Exchange, ProxyError, Request, Response, SuppressInterim, plain_text};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use self::destination::Destination;
use self::record::{Described, Head};
use super::guard::Access;
use super::{
    Build, BuildContext, BuildError, Middleware, Next, Shared, because, upstream_body_error,
};

/// Bytes of a body that are recorded, whatever the options allow.
const BODY_BYTES_MAX: usize = 32 << 20;

/// Sends records of requests and responses to another service. At least one of the two must be set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Tap {
    /// Records requests. Default: off.
    pub request: Option<TapRequest>,
    /// Records responses. Default: off.
    pub response: Option<TapResponse>,
}

/// Options of `tap.request`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TapRequest {
    /// Service that receives the records, by POST. Required.
    pub service: String,
    /// Path that records are sent to. Default: `/`.
    #[schemars(transform = Mark::Url)]
    pub path: String,
    /// Also records the body. Default: false.
    pub(crate) record_body: bool,
    /// Maximum bytes of the body to record, which are held in memory; -1 means 32 MiB. Required with `recordBody`.
    pub(crate) max_record_body_size: Option<i64>,
    /// Responds with 500 if the record is not accepted, so that no request passes unrecorded; otherwise the failure is logged.
    /// Default: false.
    pub(crate) reject_on_record_error: bool,
    /// Timeout for delivering a record; 0 means no limit. Default: 10 s.
    #[default(ten_seconds())]
    pub timeout: Duration,
}

/// Options of `tap.response`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct TapResponse {
    /// Service that receives the records, by POST. Required.
    pub service: String,
    /// Path that records are sent to. Default: `/`.
    #[schemars(transform = Mark::Url)]
    pub path: String,
    /// Also records the body. Default: false.
    pub(crate) record_body: bool,
    /// Maximum bytes of the body to record, which are held in memory; -1 means 32 MiB. Required with `recordBody`.
    pub(crate) max_record_body_size: Option<i64>,
    /// Holds the response until its record is accepted, and responds with 500 if it is not; interim responses are dropped.
    /// Otherwise the failure is logged. Default: false.
    pub(crate) reject_on_record_error: bool,
    /// Timeout for delivering a record; 0 means no limit. Default: 10 s.
    #[default(ten_seconds())]
    pub timeout: Duration,
    /// Request headers to include in the response's record, together with the request line. Default: none.
    pub(crate) request_headers: Vec<String>,
}

fn ten_seconds() -> Duration {
    Duration::from_secs(10)
}

impl TapResponse {
    /// The options that both kinds of records share.
    fn common(&self) -> TapRequest {
        TapRequest {
            service: self.service.clone(),
            path: self.path.clone(),
            record_body: self.record_body,
            max_record_body_size: self.max_record_body_size,
            reject_on_record_error: self.reject_on_record_error,
            timeout: self.timeout,
        }
    }
}

impl Build for Tap {
    const SPAN: Option<&'static str> = Some("Tap");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if self.request.is_none() && self.response.is_none() {
            let text = "at least one of `request` and `response` must be given";
            return Err(BuildError::Other(text.to_owned()));
        }
        let side = |options: TapRequest| Side::new(&options, context);
        let names = self.response.iter().flat_map(|response| &response.request_headers);
        let names = names.map(|name| {
            HeaderName::try_from(name)
                .map_err(|error| BuildError::option("requestHeaders", format!("`{name}`: {error}")))
        });
        Ok(Arc::new(Recorder {
            request: self.request.clone().map(side).transpose()?,
            response: self.response.as_ref().map(TapResponse::common).map(side).transpose()?,
            response_record_headers: names.collect::<Result<_, _>>()?,
        }))
    }
}

/// Requests, or responses.
struct Side {
    destination: Arc<Destination>,
    /// `None`: bodies are not recorded.
    body_bytes_max: Option<usize>,
    rejects: bool,
}

impl Side {
    fn new(options: &TapRequest, context: &BuildContext<'_>) -> Result<Self, BuildError> {
        let limit = match (options.record_body, options.max_record_body_size) {
            (false, _) => None,
            (true, Some(size)) => {
                Some(usize::try_from(size).unwrap_or(BODY_BYTES_MAX).min(BODY_BYTES_MAX))
            }
            (true, None) => {
                let text = "must be given with `recordBody`";
                return Err(BuildError::option("maxRecordBodySize", text));
            }
        };
        Ok(Self {
            destination: Arc::new(Destination::new(options, context)?),
            body_bytes_max: limit.filter(|limit| *limit > 0),
            rejects: options.reject_on_record_error,
        })
    }

    /// The recorded prefix of `body`. It is empty if memory is exhausted, unless the record is mandatory.
    async fn peek(&self, body: &mut Body, exchange: &Exchange) -> Result<Prefix, held::Error> {
        let Some(max) = self.body_bytes_max else { return Ok(Prefix::default()) };
        let purpose = if self.rejects { Purpose::Required } else { Purpose::Optional };
        match held::peek(body, max, Lease::new(exchange, purpose)).await {
            Err(held::Error::Exhausted(_)) if !self.rejects => {
                Ok(Prefix { is_cut: true, ..Prefix::default() })
            }
            result => result,
        }
    }
}

struct Recorder {
    request: Option<Side>,
    response: Option<Side>,
    /// Option `response.requestHeaders`.
    response_record_headers: Box<[HeaderName]>,
}

#[async_methods]
impl Middleware for Recorder {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let head = Head::new(&request);
        if let Some(side) = &self.request {
            let (_, body, exchange) = request.parts_mut();
            let taken = side.peek(body, exchange).await.map_err(held::Error::of_client)?;
            let record = head.of_request(Described::of(&request, None), &taken);
            if !side.destination.deliver(record).await && side.rejects {
                return Ok(refusal("request"));
            }
        }
        let Some(side) = &self.response else { return next.run(request).await };
        let names = Some(&*self.response_record_headers).filter(|names| !names.is_empty());
        let described = names.map(|names| Described::of(&request, Some(names)));
        if side.rejects {
            request.extensions_mut().insert(SuppressInterim);
        }
        let exchange = request.exchange().clone();
        // Errors become responses here already, since they are recorded, too.
        let mut response = next.run(request).await.unwrap_or_else(ProxyError::into_response);
        let response_head = record::ResponseHead::new(head, described, &response);
        // An upgraded connection cannot be held back.
        if !side.rejects || response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let recorder = side.body_bytes_max.map(|max| {
                held::Recorder::new(response.body(), max, Lease::new(&exchange, Purpose::Optional))
            });
            let destination = Arc::clone(&side.destination);
            follow(&mut response, Following { destination, recorder, response_head });
            return Ok(response);
        }
        let taken =
            side.peek(response.body_mut(), &exchange).await.map_err(|error| match error {
                held::Error::Exhausted(error) => error.into(),
                held::Error::Aborted(error) => upstream_body_error(&exchange, &error),
            })?;
        if side.destination.deliver(response_head.record(&taken)).await {
            Ok(response)
        } else {
            Ok(refusal("response"))
        }
    }
}

fn refusal(what: &str) -> Response {
    let response = plain_text(StatusCode::INTERNAL_SERVER_ERROR, "Internal Server Error\n");
    because(format!("Unable to record the {what}"), response)
}

/// Records a response while it streams to the client, and sends the record when it ends.
struct Following {
    destination: Arc<Destination>,
    recorder: Option<held::Recorder>,
    response_head: record::ResponseHead,
}

impl Following {
    fn record(&mut self, data: &[u8]) {
        if let Some(recorder) = &mut self.recorder {
            recorder.push(data);
        }
    }
}

impl Drop for Following {
    fn drop(&mut self) {
        let taken = self.recorder.as_mut().map_or_default(held::Recorder::finish);
        self.destination.deliver_in_background(self.response_head.record(&taken));
    }
}

fn follow(response: &mut Response, mut following: Following) {
    let body = std::mem::take(response.body_mut());
    *response.body_mut() = match body {
        Body::Empty => Body::Empty,
        body => Body::watched(body, move |given| {
            let data = given.and_then(|given| given.as_ref().ok()).and_then(Frame::data_ref);
            if let Some(data) = data {
                following.record(data);
            }
        }),
    };
}

#[cfg(test)]
mod tests;
