//! One request's way through an instance: messages are lent to the guest, and taken back with the right framing.

use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;

use http::header::CONTENT_ENCODING;
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use parking_lot::Mutex;
use pontoon_http::held;

use crate::body::{Recording, append_all};
use crate::content::Content;
use crate::exchange::{Exchange, Phase, Side};
use crate::instance::Instance;
use crate::message::set_length;
use crate::module::Reads;
use crate::pool::Lease;
use crate::{Body, Failure};

/// What a guest has decided about a request.
pub enum Verdict {
    /// The guest answers itself.
    Answer(Response<Body>),
    /// The request goes on, and the guest waits for the response.
    Next(Session),
}

/// An instance between request and response. If this is dropped, the instance goes with all that it knows of the
/// request, and its place is free again.
pub struct Session {
    lease: Lease,
    context: u32,
    /// Whether the client asked with HEAD, whatever the guest made of it.
    is_head: bool,
    request_body: Option<Arc<Mutex<Recording>>>,
}

impl Session {
    pub(crate) async fn begin(
        mut lease: Lease,
        parts: &mut Parts,
        body: &mut Body,
        source: SocketAddr,
        memory: held::Lease,
    ) -> Result<Verdict, Failure> {
        let (is_head, reads) = (parts.method == Method::HEAD, lease.reads());
        let exchange = lease.instance.exchange();
        exchange.phase = Phase::BeforeNext;
        exchange.method = parts.method.clone();
        exchange.uri = reads.uri.then(|| parts.uri.clone());
        exchange.version = parts.version;
        exchange.source = SocketAddr::new(source.ip().to_canonical(), source.port());
        mem::swap(&mut exchange.request.headers, &mut parts.headers);
        exchange.request.content = Content::new(mem::take(body), memory.another());
        exchange.response.content = Content::new(Body::default(), memory.another());

        let loan = Loan::new(&mut lease.instance, |exchange| {
            exchange.request.restore(&mut parts.headers, body);
        });
        let next = loan.instance.handle_request().await?;
        loan.settle();

        let exchange = lease.instance.exchange();
        let Some(context) = next else {
            // The server has to drain the body that the client sends, not one that the guest wrote.
            mem::swap(&mut exchange.request.headers, &mut parts.headers);
            *body = exchange.request.content.take_original();
            let answer = take_answer(exchange, is_head);
            lease.release();
            return Ok(Verdict::Answer(answer));
        };
        let request_body = take_request(exchange, reads, parts, body, memory);
        Ok(Verdict::Next(Self { lease, context, is_head, request_body }))
    }

    /// Lets the guest read or change the response.
    pub async fn handle_response(mut self, response: &mut Response<Body>) -> Result<(), Failure> {
        let exchange = self.lease.instance.exchange();
        if let Some(recording) = self.request_body.take() {
            exchange.request.content = Content::recorded(&mut recording.lock());
        }
        lend_response(exchange, response)?;

        let loan = Loan::new(&mut self.lease.instance, |exchange| {
            let mut body = Body::default();
            exchange.response.restore(response.headers_mut(), &mut body);
            if !is_upgrade(response) {
                *response.body_mut() = body;
            }
        });
        loan.instance.handle_response(self.context).await?;
        loan.settle();

        take_response(self.lease.instance.exchange(), response, self.is_head);
        self.lease.release();
        Ok(())
    }
}

/// Gives a message back to its owner if the call fails or is cancelled.
struct Loan<'a, F: FnOnce(&mut Exchange)> {
    instance: &'a mut Instance,
    restore: Option<F>,
}

impl<'a, F: FnOnce(&mut Exchange)> Loan<'a, F> {
    fn new(instance: &'a mut Instance, restore: F) -> Self {
        Self { instance, restore: Some(restore) }
    }

    fn settle(mut self) {
        self.restore = None;
    }
}

impl<F: FnOnce(&mut Exchange)> Drop for Loan<'_, F> {
    fn drop(&mut self) {
        if let Some(restore) = self.restore.take() {
            restore(self.instance.exchange());
        }
    }
}

/// Takes the changed request, and leaves the guest what it may still read. A body that streams is recorded on its way.
fn take_request(
    exchange: &mut Exchange,
    reads: Reads,
    parts: &mut Parts,
    body: &mut Body,
    memory: held::Lease,
) -> Option<Arc<Mutex<Recording>>> {
    parts.method = exchange.method.clone();
    if let Some(uri) = &exchange.uri {
        parts.uri = uri.clone();
    }
    let keeps_body = exchange.buffers(Side::Request) && (reads.bodies || reads.headers);
    let request = &mut exchange.request;
    mem::swap(&mut request.headers, &mut parts.headers);
    let is_changed = request.content.is_changed();
    *body = request.content.take();
    if is_changed {
        set_length(&mut parts.headers, body.size_hint().exact());
    }
    if reads.headers {
        request.headers = parts.headers.clone();
    }
    if !keeps_body {
        return None;
    }
    if let Body::Full(data) = body {
        request.content = Content::new(Body::Full(data.clone()), memory);
        return None;
    }
    Some(body.record(if reads.bodies { exchange.body_bytes_max } else { 0 }, memory))
}

fn take_answer(exchange: &mut Exchange, is_head: bool) -> Response<Body> {
    let mut answer = Response::new(exchange.response.content.take());
    *answer.status_mut() = exchange.status.unwrap_or_default();
    mem::swap(answer.headers_mut(), &mut exchange.response.headers);
    let length = answer.body().size_hint().exact();
    frame(&mut answer, length, is_head);
    answer
}

/// Joins the response with what the guest has set of it before next.
fn lend_response(exchange: &mut Exchange, response: &mut Response<Body>) -> Result<(), Failure> {
    exchange.phase = Phase::AfterNext;
    // By the ABI an unbuffered head has left with the guest's first status or byte, so the server's comes too late.
    let is_written = exchange.response.content.is_written();
    let has_left = (exchange.status.is_some() || is_written)
        && !exchange.buffers(Side::Response)
        && !is_upgrade(response);
    let message = &mut exchange.response;
    if has_left {
        // Without it nobody could read the server's body.
        for coding in response.headers().get_all(CONTENT_ENCODING).iter().filter(|_| !is_written) {
            drop(message.headers.try_append(CONTENT_ENCODING, coding.clone()));
        }
        message.original_headers = Some(mem::take(response.headers_mut()));
    } else if message.headers.is_empty() {
        mem::swap(&mut message.headers, response.headers_mut());
    } else {
        append_all(&mut message.headers, response.headers()).map_err(Failure::ResponseBody)?;
        message.original_headers = Some(mem::take(response.headers_mut()));
    }
    if !has_left {
        exchange.status = Some(response.status());
    }
    let body = if is_upgrade(response) { Body::default() } else { mem::take(response.body_mut()) };
    message.content.continue_with(body)?;
    Ok(())
}

fn take_response(exchange: &mut Exchange, response: &mut Response<Body>, is_head: bool) {
    let before = mem::replace(response.status_mut(), exchange.status.unwrap_or_default());
    mem::swap(response.headers_mut(), &mut exchange.response.headers);
    if is_upgrade(response) {
        return;
    }
    let server_saw_head = exchange.method == Method::HEAD;
    let is_changed = exchange.response.content.is_changed()
        || allows_body(before) != allows_body(response.status())
        || server_saw_head != is_head;
    *response.body_mut() = exchange.response.content.take();
    if is_changed {
        // The guest got no body to work on, so nobody knows how long the answer to a GET would be.
        let is_unknown = is_head && server_saw_head;
        let length = response.body().size_hint().exact().filter(|_| !is_unknown);
        frame(response, length, is_head);
    }
}

/// Announces `length`, and drops a body that may not be sent (RFC 9110, 6.4.1 and 8.6).
fn frame(response: &mut Response<Body>, length: Option<u64>, is_head: bool) {
    let allows_body = allows_body(response.status());
    set_length(response.headers_mut(), length.filter(|_| allows_body));
    if is_head || !allows_body {
        *response.body_mut() = Body::default();
    }
}

fn allows_body(status: StatusCode) -> bool {
    !matches!(status.as_u16(), 100..200 | 204 | 304)
}

/// What follows such a head is another protocol, which guests do not see.
fn is_upgrade(response: &Response<Body>) -> bool {
    response.status() == StatusCode::SWITCHING_PROTOCOLS
}
