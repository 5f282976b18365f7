//! The HTTP/1.1 client: one connection, with one request at a time.
//!
//! There is no connection task. The request's future polls the connection until the response head, and then the response
//! body does. Only a response that precedes the end of its request needs a task (`early_response`). A reusable connection is
//! returned through `give_back` once request and response are complete.

mod cancelable;
mod early_response;
mod send;

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ::http::request::Parts;
use ::http::{Method, StatusCode, header};
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use pontoon_base::timer::Timer;
use pontoon_http::h1::{self, Decoder, Framing, Limits, ResponseHead, Wire};
use pontoon_http::socket::Socket;
use pontoon_http::{
    Body, BodyError, Connection as Client, Exchange, Informational, KeepUnknownLength, Piece,
    Response, Source, TokenBucket, Upgraded,
};
use tokio::time::Instant;

use self::cancelable::Cancelable;
use self::send::RequestWriter;
use super::stalled_upload;

/// Heads of responses.
///
/// Differs: a response whose head has more than 1 MiB, or more than 2000 fields, is refused and answered 500.
const LIMITS: Limits = Limits { head_bytes_max: 1024 * 1024, headers_max: 2000 };
/// A long job may send any number of interim responses (RFC 9110, 15.2). More than these, plus one per interval, are a flood.
const INTERIM_BURST: u32 = 1000;
const INTERIM_INTERVAL: Duration = Duration::from_millis(10);
/// How long the body is held back for a server's 100; then it is sent all the same, as Go does.
const CONTINUE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the request body is still sent after the response.
const REMAINING_BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// How much of the request body is still sent after the response.
const REMAINING_BODY_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A connection is reused only if its request completes within this time after the response (Go's value).
const REUSE_TIMEOUT: Duration = Duration::from_millis(50);
const READ: usize = 16 * 1024;
/// A body of unknown length with smaller reads, such as an event stream, holds no buffer while it waits.
const SMALL_READ_BYTES: usize = 2048;
const READ_LARGE: usize = 64 * 1024;
/// Reads grow to this while the server fills them and the client takes them.
const READ_MAX: usize = 256 * 1024;

/// Why there is no response, or no end of it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("sending the request: {0}")]
    Write(#[source] io::Error),
    #[error("reading the response: {0}")]
    Read(#[source] io::Error),
    #[error("the upstream closed the connection before responding")]
    Closed,
    #[error("invalid response: {0}")]
    Head(&'static str),
    #[error("timed out waiting for the response headers")]
    HeadTimeout,
    #[error("invalid body of the response: {0}")]
    Body(#[source] h1::DecodeError),
    /// Not the server's fault: the body to send ended early.
    #[error("reading the body of the request: {0}")]
    RequestBody(#[source] BodyError),
}

/// A request that got no response.
#[derive(Debug)]
pub(crate) struct Failure {
    pub error: Error,
    /// The complete request body, if it is still available and no byte of a response has arrived.
    pub(crate) body: Option<Body>,
    /// Some of the request may have reached the server.
    pub(crate) was_sent: bool,
}

/// What is sent, besides the head.
pub(crate) struct Extras<'a> {
    pub body: Body,
    /// Interim responses go there.
    pub informational: Option<&'a Informational>,
    /// From the end of the request to the end of the response's head; `None` for as long as it takes.
    pub(crate) head_timeout: Option<Duration>,
    /// The client's request, whose read timeout also ends a stalled upload.
    pub(crate) exchange: Option<&'a Exchange>,
    /// The client whose forwarded headers are not among those of the request.
    pub forwarded: Option<&'a Client>,
}

/// A response, or a protocol upgrade.
pub(crate) enum Outcome {
    Response(Response),
    /// The protocol changes: 101. The response has no body.
    Upgraded(Response, Upgraded),
}

/// A connection on which nothing is under way.
pub(crate) struct Connection<IO> {
    /// In a box, since it goes from hand to hand.
    wire: Box<Wire<IO>>,
    used: bool,
}

impl<IO> Connection<IO> {
    pub(crate) fn new(io: IO) -> Self {
        Self { wire: Box::new(Wire::new(io, Bytes::new())), used: false }
    }

    /// Whether it has carried an earlier request.
    pub(crate) fn is_reused(&self) -> bool {
        self.used
    }

    pub(crate) fn stream(&self) -> &IO {
        self.wire.stream()
    }

    /// Between two requests it holds no buffer.
    fn idle(mut wire: Box<Wire<IO>>) -> Self {
        wire.park();
        Self { wire, used: true }
    }
}

impl<IO: Socket + Send + 'static> Connection<IO> {
    /// False where the server has closed the connection, or has sent something that nobody asked for.
    pub(crate) fn is_alive(&mut self) -> bool {
        !self.wire.has_input()
    }

    /// Sends a request and waits for the head of its response. Field names and their order are as in `parts`, except
    /// for those that frame the message; hop-by-hop fields are the caller's business. `Host` must be among them,
    /// or the URI must have an authority.
    pub(crate) async fn send<G>(
        self,
        parts: &Parts,
        extras: Extras<'_>,
        give_back: G,
    ) -> Result<Outcome, Failure>
    where
        G: FnOnce(Self) + Send + Unpin + 'static,
    {
        let Extras { body, informational, head_timeout, exchange, forwarded } = extras;
        let mut round_trip = RoundTrip {
            wire: self.wire,
            sending: RequestWriter::new(parts, body),
            scanned: 0,
            received: false,
        };
        round_trip.wire.written = 0;
        round_trip.sending.put_head(&mut round_trip.wire, parts, forwarded);
        let head = round_trip
            .final_head(parts, informational, &Timeouts { head: head_timeout, exchange })
            .await;
        round_trip.sending.settle(&mut round_trip.wire);
        match head {
            Ok(head) => round_trip.into_outcome(head, parts, give_back),
            Err(error) => {
                let body = round_trip.sending.replayable_body().filter(|_| !round_trip.received);
                Err(Failure { error, body, was_sent: round_trip.wire.written > 0 })
            }
        }
    }
}

impl<IO> fmt::Debug for Connection<IO> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("used", &self.used).finish_non_exhaustive()
    }
}

/// See [`Extras`].
struct Timeouts<'a> {
    head: Option<Duration>,
    exchange: Option<&'a Exchange>,
}

/// A request and its response in progress.
struct RoundTrip<IO> {
    wire: Box<Wire<IO>>,
    sending: RequestWriter,
    scanned: usize,
    /// Some byte of a response has come.
    received: bool,
}

impl<IO: Socket + Send + 'static> RoundTrip<IO> {
    /// The head that is not an interim one.
    async fn final_head(
        &mut self,
        parts: &Parts,
        informational: Option<&Informational>,
        timeouts: &Timeouts<'_>,
    ) -> Result<ResponseHead, Error> {
        let mut timer = Timer::default();
        let mut stage = Stage::New;
        // Boxed, like the `yield_now` below, because this future is part of every request's.
        let mut interim: Option<Box<TokenBucket>> = None;
        loop {
            {
                let head = poll_fn(|cx| {
                    self.poll_timers(cx, &mut timer, &mut stage, timeouts)?;
                    match self.poll_head(cx, &parts.method) {
                        Poll::Pending => self.poll_timeout(cx, &mut timer, &mut stage, timeouts),
                        ready @ Poll::Ready(_) => ready,
                    }
                })
                .await?;
                match head.status {
                    StatusCode::CONTINUE => self.sending.resume_body(),
                    StatusCode::SWITCHING_PROTOCOLS => return Ok(head),
                    status if status.is_informational() => {
                        if let Some(informational) = informational {
                            informational.send(status, &head.headers);
                        }
                    }
                    _ => return Ok(head),
                }
                let now = Instant::now();
                let bucket = || Box::new(TokenBucket::new(INTERIM_BURST, INTERIM_INTERVAL, now));
                if !interim.get_or_insert_with(bucket).take(now) {
                    return Err(Error::Head("too many interim responses"));
                }
            }
            Box::pin(tokio::task::yield_now()).await;
        }
    }

    /// Sends what can be sent and sets the timer that the state of the request asks for.
    fn poll_timers(
        &mut self,
        cx: &mut Context<'_>,
        timer: &mut Timer,
        stage: &mut Stage,
        timeouts: &Timeouts<'_>,
    ) -> Result<(), Error> {
        let sent = self.sending.poll(cx, &mut self.wire)?;
        let now = match (sent, self.sending.is_held()) {
            (true, _) => Stage::Waiting,
            (false, true) => Stage::Held,
            (false, false) => Stage::Sending,
        };
        if now != *stage {
            *stage = now;
            match now {
                Stage::New | Stage::Sending => {
                    timer.set(stalled_upload::deadline(timeouts.exchange));
                }
                Stage::Held => timer.set_after(Some(CONTINUE_TIMEOUT)),
                Stage::Waiting => timer.set_after(timeouts.head),
            }
        }
        Ok(())
    }

    /// Handles the timers while no response has arrived.
    fn poll_timeout(
        &mut self,
        cx: &mut Context<'_>,
        timer: &mut Timer,
        stage: &mut Stage,
        timeouts: &Timeouts<'_>,
    ) -> Poll<Result<ResponseHead, Error>> {
        while timer.poll(cx).is_ready() {
            if *stage == Stage::Waiting {
                return Poll::Ready(Err(Error::HeadTimeout));
            }
            if *stage == Stage::Sending {
                timer.set(stalled_upload::extended_deadline(timeouts.exchange));
                if timer.deadline().is_some() {
                    continue;
                }
                self.sending.check_body(cx)?;
            }
            timer.set(None);
            self.sending.resume_body();
            self.poll_timers(cx, timer, stage, timeouts)?;
        }
        Poll::Pending
    }

    fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        method: &Method,
    ) -> Poll<Result<ResponseHead, Error>> {
        loop {
            if !self.wire.read.is_empty() {
                let input = &mut self.wire.read;
                match h1::parse_response(input, &mut self.scanned, &LIMITS, method) {
                    Ok(Some(head)) => return Poll::Ready(Ok(head)),
                    Ok(None) => {}
                    Err(invalid) => return Poll::Ready(Err(Error::Head(invalid.0))),
                }
            }
            match ready!(self.wire.poll_fill_lazy(cx)) {
                Ok(0) if self.received => return Poll::Ready(Err(Error::Head("it is truncated"))),
                Ok(0) => return Poll::Ready(Err(self.sending.failure().unwrap_or(Error::Closed))),
                Ok(_) => self.received = true,
                Err(error) => {
                    let error = self.sending.failure().unwrap_or(Error::Read(error));
                    return Poll::Ready(Err(error));
                }
            }
        }
    }

    /// Whether the connection is ready for another request.
    fn is_reusable(&self) -> bool {
        self.sending.is_sent() && self.wire.is_written() && self.wire.read.is_empty()
    }

    /// Builds the response from its head and the buffered bytes after it.
    fn into_outcome<G>(
        mut self,
        head: ResponseHead,
        parts: &Parts,
        give_back: G,
    ) -> Result<Outcome, Failure>
    where
        G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
    {
        let fail = |error| Failure { error, body: None, was_sent: true };
        let ResponseHead { status, version, headers, framing, keep_alive } = head;
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = status;
        *response.version_mut() = version;
        *response.headers_mut() = headers;
        if status == StatusCode::SWITCHING_PROTOCOLS {
            if !parts.headers.contains_key(header::UPGRADE) {
                return Err(fail(Error::Head("unrequested protocol switch")));
            }
            if !self.sending.is_sent() {
                return Err(fail(Error::Head("protocol switch before the end of the request")));
            }
            let (io, read) = self.wire.into_parts();
            return Ok(Outcome::Upgraded(response, Upgraded::new(io, read)));
        }
        // An upstream may accept a request without a 100, and then read its body (RFC 9110, 10.1.1).
        if status.is_client_error() || status.is_server_error() {
            self.sending.stop_if_held();
        } else {
            self.sending.resume_body();
        }
        let keeps_unknown_length = matches!(framing, Framing::Chunked)
            && parts.extensions.get::<KeepUnknownLength>().is_some();
        let mut receiving = ResponseBody {
            decoder: Decoder::new(framing),
            ahead: VecDeque::new(),
            round_trip: Some(self),
            give_back: keep_alive.then_some(give_back),
            fault: None,
            last_read: 0,
        };
        let complete = receiving.take_complete().map_err(|error| fail(Error::Body(error)))?;
        *response.body_mut() = match complete {
            Body::Full(_) if keeps_unknown_length => complete.without_length(),
            Body::Empty if !receiving.has_ended() => match &receiving.round_trip {
                Some(round_trip) if round_trip.sending.is_sending() => {
                    early_response::receive(receiving)
                }
                _ => Body::stream(Cancelable(receiving)),
            },
            _ => complete,
        };
        Ok(Outcome::Response(response))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    New,
    Sending,
    /// The body waits for a 100.
    Held,
    /// All is sent.
    Waiting,
}

/// A response body that did not arrive completely with its head.
struct ResponseBody<IO, G> {
    decoder: Decoder,
    /// Decoded, not taken yet.
    ahead: VecDeque<Frame<Bytes>>,
    /// Until the connection is given back or found useless.
    round_trip: Option<RoundTrip<IO>>,
    give_back: Option<G>,
    /// Why the request could not be sent to its end, until it is told.
    fault: Option<BodyError>,
    /// Bytes that the last read has brought: the next one makes room by them.
    last_read: usize,
}

impl<IO, G> ResponseBody<IO, G>
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    /// The body, if all of it is buffered: most are short, and need no stream. Otherwise the buffered part is kept for
    /// later.
    fn take_complete(&mut self) -> Result<Body, h1::DecodeError> {
        let Some(round_trip) = &mut self.round_trip else {
            return Ok(Body::Empty);
        };
        let first = self.decoder.decode(&mut round_trip.wire.read)?;
        let second = match first {
            Some(_) if !self.decoder.is_done() => self.decoder.decode(&mut round_trip.wire.read)?,
            _ => None,
        };
        if self.decoder.is_done() {
            self.release();
        }
        self.ahead.extend(second);
        match first.map(Frame::into_data) {
            Some(Ok(data)) if self.decoder.is_done() && self.ahead.is_empty() => {
                return Ok(Body::Full(data));
            }
            Some(Ok(data)) => self.ahead.push_front(Frame::data(data)),
            Some(Err(frame)) => self.ahead.push_front(frame),
            None => {}
        }
        Ok(Body::Empty)
    }

    /// The response is through: the connection goes back or ends, once the request is sent too.
    fn release(&mut self) {
        let Some(round_trip) = self.round_trip.take() else { return };
        let give_back = self.give_back.take();
        if round_trip.sending.is_sending() {
            super::spawn(early_response::finish_request(round_trip, give_back));
        } else if let Some(give_back) = give_back
            && round_trip.is_reusable()
        {
            give_back(Connection::idle(round_trip.wire));
        }
    }

    /// Sends what can be sent, whatever becomes of the response.
    fn poll_send(&mut self, cx: &mut Context<'_>) {
        if let Some(round_trip) = &mut self.round_trip
            && let Err(error) = round_trip.sending.poll(cx, &mut round_trip.wire)
        {
            self.round_trip = None;
            self.fault = Some(error.into());
        }
    }
}

impl<IO, G> Source for ResponseBody<IO, G>
where
    IO: Socket + Send + 'static,
    G: FnOnce(Connection<IO>) + Send + Unpin + 'static,
{
    fn poll_piece(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        splices: bool,
    ) -> Poll<Option<Result<Piece, BodyError>>> {
        let this = &mut *self;
        if let Some(frame) = this.ahead.pop_front() {
            return Poll::Ready(Some(Ok(Piece::Frame(frame))));
        }
        loop {
            this.poll_send(cx);
            let Some(round_trip) = &mut this.round_trip else {
                return Poll::Ready(this.fault.take().map(Err));
            };
            let mut piece =
                this.decoder.decode(&mut round_trip.wire.read).map(|frame| frame.map(Piece::Frame));
            if splices && matches!(piece, Ok(None)) {
                piece =
                    Ok(ready!(round_trip.wire.poll_splice(cx, &mut this.decoder))
                        .map(Piece::Piped));
            }
            if this.decoder.is_done() || piece.is_err() {
                if piece.is_err() {
                    this.give_back = None;
                }
                this.release();
                return Poll::Ready(piece.map_err(|error| Error::Body(error).into()).transpose());
            }
            if let Ok(Some(piece)) = piece {
                return Poll::Ready(Some(Ok(piece)));
            }
            let read = match this.decoder.left() {
                None if this.last_read < SMALL_READ_BYTES => {
                    round_trip.wire.park();
                    round_trip.wire.poll_fill_lazy(cx)
                }
                Some(left) if left <= READ as u64 => round_trip.wire.poll_fill(cx, READ),
                _ => {
                    round_trip.wire.poll_fill(cx, (2 * this.last_read).clamp(READ_LARGE, READ_MAX))
                }
            };
            let result = match ready!(read) {
                Ok(count @ 1..) => {
                    this.last_read = count;
                    continue;
                }
                Ok(0) => this.decoder.end_of_input().map_err(Error::Body),
                Err(error) => Err(Error::Read(error)),
            };
            this.give_back = None;
            if result.is_ok() {
                this.release();
            }
            this.round_trip = None;
            return Poll::Ready(result.err().map(|error| Err(error.into())));
        }
    }

    fn has_ended(&self) -> bool {
        self.ahead.is_empty() && self.round_trip.is_none() && self.fault.is_none()
    }

    fn left(&self) -> SizeHint {
        let ahead = self.ahead.iter().filter_map(Frame::data_ref).map(Bytes::len).sum::<usize>();
        match &self.decoder {
            Decoder::Length(left) => SizeHint::with_exact(left + ahead as u64),
            Decoder::Done if self.ahead.iter().all(Frame::is_data) => {
                SizeHint::with_exact(ahead as u64)
            }
            Decoder::Done | Decoder::Chunked(_) | Decoder::UntilClose => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests;
