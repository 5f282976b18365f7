//! One HTTP/3 request stream: reads the headers, awaits the handler's response and sends it.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use ::http::request::Parts;
use ::http::{HeaderMap, Method, StatusCode};
use bytes::Bytes;
use http_body::Body as _;
use pontoon_base::timer::Timer;
use quinn::{RecvStream, SendStream, VarInt};
use tracing::debug;

use super::body::BodyWanted;
use super::frames::{self, Error, Section};
use super::incoming::{CloseGuard, Incoming};
use super::turns::WriteScheduler;
use super::{Shared, body, code, head, varint};
use crate::h2;
use crate::interim::Interim;
use crate::{Body, Informational, Response, aborts, find_cause, pinned, plain_text};

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// With a response, or with a reset of ours.
    Completed,
    /// The client took it back before there was a response.
    Cancelled,
}

/// Handles one request, from its first byte until the client has acknowledged the whole response and ended its body.
pub(super) async fn serve_request<S, F>(
    shared: Arc<Shared>,
    service: Arc<S>,
    send: SendStream,
    receive: RecvStream,
) -> Outcome
where
    S: Fn(Box<Parts>, Body, Option<Informational>) -> F,
    F: Future<Output = Response>,
{
    let incoming = Incoming::new(receive);
    let _close_guard = CloseGuard(&incoming);
    let id = send.id().into();
    let mut reply =
        ResponseStream { stream: send, turns: &shared.turns, reset: Some(code::INTERNAL_ERROR) };
    // Ready when the client wants no response any more; after its end, when all of it has arrived.
    let mut stopped = pin!(reply.stream.stopped());
    let mut timer = Timer::default();
    timer.set_after(shared.settings.read_timeout);
    let read = tokio::select! {
        biased;
        read = read(&shared, &incoming, id) => read,
        _ = stopped.as_mut() => return Outcome::Cancelled,
        () = poll_fn(|cx| timer.poll(cx)) => Err(TIMED_OUT),
    };
    timer.set_after(shared.settings.write_timeout);
    let interim = shared.interims.for_stream(id);
    let mut late = poll_fn(|cx| {
        if let Some(deadline) = interim.take_write_deadline() {
            timer.set(deadline.into());
        }
        timer.poll(cx).map(|()| aborts::log_write_timeout())
    });
    let (response, is_head) = match read {
        Ok((parts, body, wanted)) => {
            let is_head = parts.method == Method::HEAD;
            let informational = Some(Informational::Http2(interim.clone()));
            // Boxed, so that its memory goes with it.
            let response = pinned(|| service(parts, body, informational));
            let response = tokio::select! {
                biased;
                response = reply.wait(response, &interim, wanted) => match response {
                    Ok(response) => response,
                    Err(_stopped) => return Outcome::Cancelled,
                },
                _ = stopped.as_mut() => return Outcome::Cancelled,
                () = &mut late => return Outcome::Completed,
            };
            (response, is_head)
        }
        // Without a body, because the unread method may be HEAD.
        Err(Error::TooLong) => (plain_text(TOO_LONG, ""), false),
        Err(error) => return reply.reject(&shared, &error),
    };
    tokio::select! {
        biased;
        sent = async {
            shared.pause.resumed().await;
            reply.send(response, is_head).await
        } => if let Err(failure) = sent {
            failure.log();
            return Outcome::Completed;
        },
        _ = stopped.as_mut() => return Outcome::Completed,
        () = late => return Outcome::Completed,
        never = incoming.discard() => match never {},
    }
    incoming.linger().await;
    // What has not arrived would be lost with the connection.
    tokio::select! {
        biased;
        _ = stopped.as_mut() => Outcome::Completed,
        never = incoming.discard() => match never {},
    }
}

const TOO_LONG: StatusCode = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
const TIMED_OUT: Error =
    Error::Request(code::REQUEST_INCOMPLETE, "timed out reading the request headers");
const UNEXPECTED: Error =
    Error::Connection(code::FRAME_UNEXPECTED, "a request must begin with HEADERS");

/// Reads a request as far as it takes to hand it on.
async fn read(
    shared: &Arc<Shared>,
    incoming: &Incoming,
    id: u64,
) -> Result<(Box<Parts>, Body, Option<BodyWanted>), Error> {
    let request = match read_head(shared, incoming).await {
        Ok(request) => request,
        Err(error) => {
            match error {
                Error::Request(code, _) => incoming.with(|it| it.stop(code)),
                Error::Gone | Error::Connection(..) | Error::TooLong => incoming.abandon(),
            }
            return Err(error);
        }
    };
    let head::Request { parts, length } = request;
    let (body, wanted) =
        body::request_body(incoming.clone(), &parts.headers, length, shared.clone(), id).await?;
    Ok((parts, body, wanted))
}

async fn read_head(shared: &Arc<Shared>, incoming: &Incoming) -> Result<head::Request, Error> {
    let bytes_max = shared.settings.head_bytes_max;
    loop {
        let Some(begun) = poll_fn(|cx| incoming.with(|it| it.poll_head(cx))).await? else {
            return Err(Error::Request(code::REQUEST_INCOMPLETE, "missing HEADERS frame"));
        };
        if begun.kind == frames::HEADERS {
            // No encoding makes fields longer than they count.
            if begun.length > bytes_max {
                return Err(Error::TooLong);
            }
            break;
        }
        if begun.kind == frames::DATA || frames::is_unexpected(begun.kind) {
            return Err(UNEXPECTED);
        }
    }
    let mut section = Section::new(shared.heads.clone());
    let section = poll_fn(|cx| incoming.with(|it| it.poll_section(cx, &mut section))).await?;
    Ok(head::request(&section, bytes_max)?)
}

/// The sending half of a request stream. Dropping it before the response is complete resets the stream.
struct ResponseStream<'a> {
    stream: SendStream,
    turns: &'a WriteScheduler,
    /// `None` once all is sent.
    reset: Option<VarInt>,
}

impl Drop for ResponseStream<'_> {
    fn drop(&mut self) {
        if let Some(code) = self.reset {
            // An error means that the client has stopped it already.
            drop(self.stream.reset(code));
        }
    }
}

/// Why a response was not sent to its end.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("the client disconnected: {0}")]
    Client(#[from] quinn::WriteError),
    #[error("the body was aborted: {0}")]
    Body(crate::BodyError),
}

impl Failure {
    fn log(&self) {
        match self {
            Self::Body(error) if !matches!(find_cause(error), Some(Error::Gone)) => {
                aborts::log_failed_body(error);
            }
            Self::Body(_) | Self::Client(_) => debug!(failure = %self, "response aborted"),
        }
    }
}

/// Whether the client gets its 100 (Continue) now. An upstream may accept the request without one, and still want the body.
fn is_continue_due(
    wanted: &mut Option<BodyWanted>,
    response: &Poll<Response>,
    cx: &mut Context<'_>,
) -> bool {
    let Some(receiver) = wanted else { return false };
    let polled = Pin::new(receiver).poll(cx);
    if polled.is_ready() {
        *wanted = None;
    }
    match response {
        Poll::Pending => matches!(polled, Poll::Ready(Ok(()))),
        Poll::Ready(response) => {
            response.status().is_success() && !matches!(polled, Poll::Ready(Err(_)))
        }
    }
}

impl ResponseStream<'_> {
    /// Reports an invalid request to the client.
    fn reject(mut self, shared: &Shared, error: &Error) -> Outcome {
        debug!(%error, "request rejected");
        match error {
            Error::Gone => {
                self.reset = Some(code::REQUEST_INCOMPLETE);
                return Outcome::Cancelled;
            }
            Error::Request(code, _) => self.reset = Some(*code),
            Error::Connection(code, reason) => shared.close(*code, reason),
            Error::TooLong => {}
        }
        Outcome::Completed
    }

    /// Waits for the response, and sends what comes before it.
    async fn wait<F: Future<Output = Response>>(
        &mut self,
        mut response: Pin<Box<F>>,
        interim: &Interim,
        mut wanted: Option<BodyWanted>,
    ) -> Result<Response, quinn::WriteError> {
        loop {
            let mut early = Vec::new();
            let polled = poll_fn(|cx| {
                let polled = response.as_mut().poll(cx);
                if is_continue_due(&mut wanted, &polled, cx) {
                    interim.send(StatusCode::CONTINUE, &HeaderMap::new());
                }
                early = interim.take();
                if polled.is_pending() && early.is_empty() {
                    return Poll::Pending;
                }
                Poll::Ready(polled)
            });
            let polled = polled.await;
            for one in early {
                let head = head::response(one.status(), one.headers());
                self.turns.write(&mut self.stream, &mut [head.into()]).await?;
            }
            if let Poll::Ready(response) = polled {
                return Ok(response);
            }
        }
    }

    async fn send(&mut self, response: Response, is_head: bool) -> Result<(), Failure> {
        let (mut parts, mut body) = response.into_parts();
        let bodiless = matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED);
        let is_empty = bodiless || body.is_end_stream();
        let length = if is_empty { None } else { body.size_hint().exact() };
        h2::complete(&mut parts.headers, length);
        let head = head::response(parts.status, &parts.headers);
        drop(parts);
        self.turns.write(&mut self.stream, &mut [head.into()]).await?;
        if !is_empty && !is_head {
            while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
                match frame.map_err(Failure::Body)?.into_data() {
                    Ok(data) => self.send_data(data).await?,
                    Err(frame) => {
                        if let Ok(mut trailers) = frame.into_trailers() {
                            h2::remove_connection_specific(&mut trailers);
                            let frame = head::trailer_frame(&trailers);
                            self.turns.write(&mut self.stream, &mut [frame.into()]).await?;
                            break;
                        }
                    }
                }
            }
        }
        // An error means that the client has stopped it.
        if self.stream.finish().is_ok() {
            self.reset = None;
        }
        Ok(())
    }

    async fn send_data(&mut self, data: Bytes) -> Result<(), quinn::WriteError> {
        if data.is_empty() {
            return Ok(());
        }
        let mut head = Vec::with_capacity(1 + varint::BYTES_MAX);
        varint::put(&mut head, frames::DATA);
        varint::put(&mut head, data.len() as u64);
        self.turns.write(&mut self.stream, &mut [head.into(), data]).await
    }
}
