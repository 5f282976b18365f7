//! An outgoing request, which can be redirected to another server until its first byte is sent.

use std::sync::Arc;

use ::http::{HeaderValue, Uri};
use http_body::Body as _;
use pontoon_http::{Exchange, ProxyError, Request, Response};
use tokio::time::Instant;

use super::pool::Lease;

/// A request that can be sent to any server of a service, until something of it was sent.
pub struct Outgoing {
    pub(super) request: Request,
    pub(super) started: Instant,
    /// What belongs to no server in particular was done.
    pub(super) is_prepared: bool,
    /// The protocol that the client wants to switch to.
    pub(super) upgrade: Option<HeaderValue>,
    /// We have asked for gzip, the client has not.
    pub(super) unpacks: bool,
    /// The target without the path of a server, where one was put before it.
    pub(super) target: Option<Box<Uri>>,
}

/// Which connection a request may use.
pub enum ConnectionChoice {
    /// One that is there, or a new one.
    Any,
    /// One that is there: whoever sends the request sees to new ones.
    Ready,
    /// This one.
    Established(Established),
}

/// A connection that was opened for one request.
pub struct Established(pub(super) Lease);

impl Outgoing {
    pub fn new(request: Request) -> Self {
        Self {
            request,
            started: Instant::now(),
            is_prepared: false,
            upgrade: None,
            unpacks: false,
            target: None,
        }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    pub fn started(&self) -> Instant {
        self.started
    }

    /// Notes what has become of the request so far.
    pub fn record_result(&self, result: &mut Result<Response, ProxyError>) {
        let exchange = self.request.exchange();
        if exchange.connection.noted.any() {
            record_result(result, exchange);
        }
        let mut record = exchange.record();
        record.origin_status = match &result {
            Ok(response) => response.status().as_u16(),
            Err(error) => error.status().as_u16(),
        };
        record.origin_duration = self.started.elapsed();
    }
}

/// Notes for the access log what a server has answered, or the proxy in its place.
fn record_result(result: &mut Result<Response, ProxyError>, exchange: &Arc<Exchange>) {
    let noted = exchange.connection.noted;
    let mut record = exchange.record();
    let response = match result {
        Ok(response) => response,
        Err(error) => {
            let text = error.status().canonical_reason().unwrap_or_default();
            record.origin_bytes = noted.size.then_some(text.len() as u64);
            record.origin_headers = None;
            return;
        }
    };
    record.origin_headers = noted.headers.then(|| Box::new(response.headers().clone()));
    if !noted.size {
        return;
    }
    let size = response.body().size_hint().exact();
    record.origin_bytes = Some(size.unwrap_or(0));
    if size.is_none() {
        let (body, exchange) = (std::mem::take(response.body_mut()), exchange.clone());
        *response.body_mut() = body.counted(move |piece| {
            if let (Some(Ok(piece)), Some(bytes)) = (piece, &mut exchange.record().origin_bytes) {
                *bytes += piece.len();
            }
        });
    }
}
