//! Handles one HTTP/1 request: calls the handler, feeds it the body, and writes the response.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::request::Parts;
use http::{HeaderValue, Method, StatusCode, Version, header, response};
use http_body::Body as _;
use pontoon_base::timer;
use tokio::time::Instant;

use super::{
    CloseReason, Connection, DISCARD_BYTES_MAX, DISCARD_TIMEOUT, Disposition, FORWARD_BODY_TIMEOUT,
    HALF_CLOSE_DELAY, Service,
};
use crate::h1::encode::{BodyEncoder, HEAD_WRITE, put_field, put_length, put_status_line};
use crate::h1::framing::{Decoder, Framing};
use crate::h1::head::{RequestHead, parse_length};
use crate::h1::incoming::{Incoming, Interim, ReadError};
use crate::socket::Socket;
use crate::splice;
use crate::{Body, Drain, Informational, Piece, Response, aborts, date, linger, upgrade};

/// Room that is made to read a part of a body.
const BODY_READ: usize = 16 * 1024;
/// Room where much is to come.
const BODY_READ_LARGE: usize = 64 * 1024;
/// How often a connection is checked for a reset while the handler does not read the request body.
const RESET_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// What is remembered of a request when its head has gone to the handler.
struct Meta {
    version: Version,
    head: bool,
    keep_alive: bool,
}

/// What the handler gets.
struct Call {
    parts: Box<Parts>,
    body: Body,
    interim: Option<Informational>,
}

impl<IO: Socket> Connection<'_, IO> {
    /// Has a request answered, and writes the answer.
    pub(super) async fn exchange<S: Service>(
        &mut self,
        head: RequestHead,
        service: &S,
        drain: &Drain,
    ) -> Result<Disposition, CloseReason> {
        let (Call { parts, body, interim }, meta, upgrade) = self.begin(head);
        let response = {
            let mut call = pin!(service.call(parts, body, interim));
            poll_fn(|cx| self.poll_response(cx, call.as_mut())).await?
        };
        let (parts, mut body) = match upgrade {
            Some(upgrade) if response.status() == StatusCode::SWITCHING_PROTOCOLS => {
                self.put_upgrade_head(&response)?;
                return self.finish_upgrade(upgrade).await;
            }
            _ if response.status().is_informational() => bad_gateway().into_parts(),
            _ => response.into_parts(),
        };
        let (mut encoder, keep_alive) = self.put_head(&parts, &body, &meta, drain);
        drop(parts);
        let is_unframed = encoder == BodyEncoder::UntilClose;
        let is_read = self.cell.lock().is_read;
        self.wire.closes = !keep_alive && matches!(body, Body::Empty | Body::Full(_)) && !is_read;
        // Nothing else is to be done before the next head is waited for, or the connection is closed.
        let mut defers = (keep_alive || self.wire.closes)
            && !self.is_unread()
            && self.wire.read.is_empty()
            && !is_read;
        let written =
            poll_fn(|cx| self.poll_write(cx, &mut encoder, &mut body, std::mem::take(&mut defers)))
                .await;
        drop(body);
        // Without its last chunk the client sees that the response is not whole, and may have a use for what there is.
        if written == Err(CloseReason::Aborted) && encoder == BodyEncoder::Chunked {
            self.close(self.is_unread(), drain).await;
        }
        // A body without framing ends with the connection, so only a reset shows that it is incomplete.
        if written.is_err() && is_unframed {
            linger::reset_on_close(self.wire.socket());
        }
        written?;
        self.finish(keep_alive).await
    }

    /// Sets the connection to a new request, and makes what the handler gets.
    fn begin(&mut self, head: RequestHead) -> (Call, Meta, Option<upgrade::Sender>) {
        let RequestHead { mut parts, framing, keep_alive, expect_continue, upgrade } = head;
        let meta = Meta { version: parts.version, head: parts.method == Method::HEAD, keep_alive };
        self.session.requests += 1;
        self.head_put = false;
        self.wire.written = 0;
        self.decoder = Decoder::new(framing);
        let modern = meta.version == Version::HTTP_11;
        let number = self.cell.lock().begin(modern);
        let body = self.take_whole_body(framing).unwrap_or_else(|| {
            let length = self.decoder.left();
            Body::Client(Incoming::new(self.cell.0.clone(), number, length))
        });
        self.expects_continue = expect_continue && !self.decoder.is_done();
        let now = self.session.settings.write_timeout.map(|limit| (Instant::now(), limit));
        self.session.write_deadline = now.and_then(|(now, limit)| now.checked_add(limit));
        self.set_timer();
        let interim = Some(Informational::Http1(Interim::new(self.cell.0.clone(), number)));
        let sender = upgrade.then(|| {
            let (sender, on_upgrade) = upgrade::channel();
            parts.extensions.insert(on_upgrade);
            sender
        });
        (Call { parts, body, interim }, meta, sender)
    }

    /// The body, where it has come with the head or where there is none.
    fn take_whole_body(&mut self, framing: Framing) -> Option<Body> {
        match framing {
            Framing::Empty | Framing::Length(0) => Some(Body::Empty),
            Framing::Length(length) if self.wire.read.len() as u64 >= length => {
                let length = usize::try_from(length).ok()?;
                self.decoder = Decoder::Done;
                Some(Body::Full(self.wire.read.split_to(length).freeze()))
            }
            Framing::Length(_) | Framing::Chunked | Framing::UntilClose => None,
        }
    }

    /// The read timeout counts until the request is here, the write timeout until the response is gone.
    fn set_timer(&mut self) {
        if self.decoder.is_done() {
            self.read_deadline = None;
        }
        let deadline = match (self.read_deadline, self.session.write_deadline) {
            (Some(read), Some(write)) => Some(read.min(write)),
            (read, write) => read.or(write),
        };
        self.session.timer.set(deadline);
    }

    fn poll_response<F: Future<Output = Response>>(
        &mut self,
        cx: &mut Context<'_>,
        mut call: Pin<&mut F>,
    ) -> Poll<Result<Response, CloseReason>> {
        loop {
            if let Poll::Ready(response) = call.as_mut().poll(cx) {
                return Poll::Ready(Ok(response));
            }
            if !self.poll_input(cx)? {
                return Poll::Pending;
            }
        }
    }

    /// Sees to all that is not the response: interim heads, the request's body, timeouts, and whether the client is
    /// still there. True where the handler has something new to look at.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let (wanted, is_read, interim, deadlines) = {
            let mut state = self.cell.lock();
            state.register_waker(cx);
            let interim = std::mem::take(&mut state.interim);
            (state.wanted, state.is_read, interim, state.deadlines.take())
        };
        if let Some(deadlines) = deadlines {
            self.read_deadline = deadlines.read.map_or(self.read_deadline, Into::into);
            self.session.write_deadline =
                deadlines.write.map_or(self.session.write_deadline, Into::into);
            self.set_timer();
        }
        if !self.head_put {
            if self.expects_continue && wanted {
                self.expects_continue = false;
                self.wire.flat().extend_from_slice(CONTINUE);
            }
            // Interim responses are advisory: they are dropped for a client that does not read them.
            if self.wire.has_capacity() {
                self.wire.flat().extend_from_slice(&interim);
            }
            if matches!(self.wire.poll_flush(cx), Poll::Ready(Err(_))) {
                return Err(CloseReason::ClientGone);
            }
        }
        if is_read && !wanted && !self.decoder.is_done() {
            self.schedule_reset_check();
        }
        if self.session.timer.poll(cx).is_ready() {
            return self.on_deadline();
        }
        if self.broken {
            return Ok(false);
        }
        if self.decoder.is_done() {
            return self.poll_disconnect(cx);
        }
        if wanted {
            return self.poll_body(cx);
        }
        if self.head_put && !is_read {
            self.poll_unread_body(cx);
        }
        Ok(false)
    }

    /// Discards an unread request body while the response is written. A client that reads only after sending everything
    /// would otherwise deadlock with us.
    fn poll_unread_body(&mut self, cx: &mut Context<'_>) {
        match self.poll_discard(cx, &mut 0, u64::MAX) {
            Poll::Ready(true) => self.set_timer(),
            Poll::Ready(false) => self.broken = true,
            Poll::Pending => {}
        }
    }

    /// A socket with unread data is always readable, so the client's reset does not wake this task.
    fn schedule_reset_check(&mut self) {
        let check = timer::coarse_now() + RESET_CHECK_INTERVAL;
        let timer = &mut self.session.timer;
        timer.set(Some(timer.deadline().map_or(check, |deadline| deadline.min(check))));
    }

    fn on_deadline(&mut self) -> Result<bool, CloseReason> {
        let now = Instant::now();
        if self.session.write_deadline.is_some_and(|deadline| deadline <= now) {
            aborts::log_write_timeout();
            return Err(CloseReason::TimedOut);
        }
        if self.read_deadline.is_none_or(|deadline| deadline > now) {
            if self.wire.socket().tcp().is_some_and(|tcp| tcp.peer_addr().is_err()) {
                return Err(CloseReason::ClientGone);
            }
            self.set_timer();
            return Ok(true);
        }
        self.broken = true;
        self.read_deadline = None;
        self.set_timer();
        self.cell.lock().finish(Err(ReadError::Timeout));
        Ok(true)
    }

    /// Detects that the client has disconnected. Detection stops after one read of pipelined data.
    fn poll_disconnect(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        if self.wire.read.is_empty() {
            match self.wire.poll_fill_lazy(cx) {
                Poll::Ready(Ok(0) | Err(_)) => return Err(CloseReason::ClientGone),
                Poll::Ready(Ok(_)) | Poll::Pending => {}
            }
        }
        Ok(false)
    }

    /// Reads the next part of the request's body for the handler.
    fn poll_body(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        let piece = loop {
            match self.decoder.decode(&mut self.wire.read) {
                Ok(Some(frame)) => break Piece::Frame(frame),
                Ok(None) if self.decoder.is_done() => {
                    self.cell.lock().finish(Ok(()));
                    self.set_timer();
                    return Ok(true);
                }
                Ok(None) => {}
                Err(error) => {
                    self.broken = true;
                    self.cell.lock().finish(Err(ReadError::Decode(error)));
                    return Ok(true);
                }
            }
            if self.cell.lock().splices {
                match self.wire.poll_splice(cx, &mut self.decoder) {
                    Poll::Ready(Some(piped)) => break Piece::Piped(piped),
                    Poll::Ready(None) => {}
                    Poll::Pending => return Ok(false),
                }
            }
            let large = self.decoder.left().is_some_and(|left| left > BODY_READ as u64);
            let room = if large { BODY_READ_LARGE } else { BODY_READ };
            match self.wire.poll_fill(cx, room) {
                Poll::Pending => return Ok(false),
                Poll::Ready(Ok(0) | Err(_)) => return Err(CloseReason::ClientGone),
                Poll::Ready(Ok(_)) => {}
            }
        };
        self.cell.lock().deliver(piece);
        self.set_timer();
        Ok(true)
    }

    /// Puts the final head. Gives how the body is to be written, and whether the connection stays: in a drain as long as
    /// there are requests that the client has sent ahead.
    fn put_head(
        &mut self,
        parts: &response::Parts,
        body: &Body,
        meta: &Meta,
        drain: &Drain,
    ) -> (BodyEncoder, bool) {
        self.head_put = true;
        let interim = self.cell.lock().close_interim();
        // The upstream has accepted the request without a 100, and still wants the body.
        if self.expects_continue && parts.status.is_success() && self.cell.lock().is_read {
            self.expects_continue = false;
            self.wire.flat().extend_from_slice(CONTINUE);
        }
        let (encoder, length) = body_encoder(parts, body, meta);
        let mut keep_alive = meta.keep_alive
            && encoder != BodyEncoder::UntilClose
            && !(drain.has_begun() && self.wire.read.is_empty())
            && self.may_keep_alive();
        let mut dated = false;
        let out = self.wire.flat();
        out.reserve(HEAD_WRITE);
        out.extend_from_slice(&interim);
        put_status_line(out, meta.version, parts.status);
        for (name, value) in &parts.headers {
            if *name == header::CONNECTION {
                keep_alive &= !has_close_option(value);
            } else if *name != header::CONTENT_LENGTH && *name != header::TRANSFER_ENCODING {
                dated |= *name == header::DATE;
                put_field(out, name, value.as_bytes());
            }
        }
        if !dated {
            date::put(out);
        }
        if let Some(length) = length {
            put_length(out, length);
        }
        if encoder == BodyEncoder::Chunked {
            out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
        }
        if !keep_alive {
            out.extend_from_slice(b"Connection: close\r\n");
        } else if meta.version == Version::HTTP_10 {
            out.extend_from_slice(b"Connection: keep-alive\r\n");
        }
        out.extend_from_slice(b"\r\n");
        (encoder, keep_alive)
    }

    /// False if the connection has reached its limits, or the unread request body prevents reuse.
    fn may_keep_alive(&self) -> bool {
        let settings = &self.session.settings;
        let unread = if self.decoder.is_done() {
            false
        } else {
            let far = self.decoder.left().is_some_and(|left| left > DISCARD_BYTES_MAX);
            self.expects_continue || (far && !self.cell.lock().is_read)
        };
        !unread
            && !self.broken
            && settings.requests_max.is_none_or(|max| self.session.requests < max)
            && settings.connection_time_max.is_none_or(|max| self.session.started.elapsed() < max)
    }

    /// True where the client may still be sending.
    pub(super) fn is_unread(&self) -> bool {
        self.broken || !self.decoder.is_done()
    }

    /// Writes the response: as much at once as is there. With `defers`, a small one goes with the core's batch.
    fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        encoder: &mut BodyEncoder,
        body: &mut Body,
        defers: bool,
    ) -> Poll<Result<(), CloseReason>> {
        loop {
            loop {
                let mut waits = false;
                let hopes = matches!(encoder, BodyEncoder::Length(splice::BYTES_MIN..))
                    && self.wire.expects_splice();
                if *encoder != BodyEncoder::Done && (hopes || self.wire.has_capacity()) {
                    match encoder.poll_put(cx, &mut self.wire, body) {
                        Poll::Ready(Ok(_)) => continue,
                        Poll::Ready(Err(error)) => {
                            aborts::log_failed_body(&error);
                            if hopes {
                                // The client gets what there is, as without a look ahead.
                                drop(self.wire.poll_flush(cx));
                            }
                            return Poll::Ready(Err(CloseReason::Aborted));
                        }
                        Poll::Pending => waits = true,
                    }
                }
                if defers && *encoder == BodyEncoder::Done && self.wire.defer(cx) {
                    // The batch wakes a connection that closes, which then writes what its socket has not taken.
                    return if self.wire.closes { Poll::Pending } else { Poll::Ready(Ok(())) };
                }
                match self.wire.poll_flush(cx) {
                    Poll::Ready(Ok(())) if *encoder == BodyEncoder::Done => {
                        return Poll::Ready(Ok(()));
                    }
                    Poll::Ready(Ok(())) if !waits => {}
                    Poll::Ready(Ok(())) | Poll::Pending => break,
                    Poll::Ready(Err(_)) => return Poll::Ready(Err(CloseReason::ClientGone)),
                }
            }
            if !self.poll_input(cx)? {
                return Poll::Pending;
            }
        }
    }

    /// Makes the connection ready for the next request, or finds that it cannot be.
    async fn finish(&mut self, keep_alive: bool) -> Result<Disposition, CloseReason> {
        if self.cell.lock().is_read && !self.broken && !self.expects_continue {
            Box::pin(self.forward_remaining_body(keep_alive)).await;
        }
        // The handles of this request are dead from here.
        self.cell.lock().begin(false);
        if !keep_alive || self.broken {
            return Ok(Disposition::Close);
        }
        if !self.decoder.is_done() {
            self.session.timer.set_after(Some(DISCARD_TIMEOUT));
            let mut discarded = 0;
            let discard =
                poll_fn(|cx| match self.poll_discard(cx, &mut discarded, DISCARD_BYTES_MAX) {
                    Poll::Pending => self.session.timer.poll(cx).map(|()| false),
                    ready @ Poll::Ready(_) => ready,
                });
            if !discard.await {
                return Ok(Disposition::Close);
            }
        }
        Ok(Disposition::KeepAlive)
    }

    /// Keeps feeding the request body to its reader after the response, for a limited time: many upstreams respond before
    /// they read.
    async fn forward_remaining_body(&mut self, keep_alive: bool) {
        self.cell.lock().lingers = true;
        let latest = Instant::now() + FORWARD_BODY_TIMEOUT;
        let latest = self.read_deadline.take().map_or(latest, |read| read.min(latest));
        if !keep_alive {
            self.session.write_deadline = Some(latest.min(Instant::now() + HALF_CLOSE_DELAY));
            self.set_timer();
            if poll_fn(|cx| self.poll_forward_body(cx)).await
                || poll_fn(|cx| self.wire.poll_shutdown(cx)).await.is_err()
            {
                return;
            }
        }
        self.session.write_deadline = Some(latest);
        self.set_timer();
        poll_fn(|cx| self.poll_forward_body(cx)).await;
    }

    /// True once the reader has finished; false on timeout.
    fn poll_forward_body(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        loop {
            let wanted = {
                let mut state = self.cell.lock();
                state.register_waker(cx);
                if !state.is_read {
                    return Poll::Ready(true);
                }
                state.wanted && !self.decoder.is_done()
            };
            if self.session.timer.poll(cx).is_ready() {
                return Poll::Ready(false);
            }
            match if wanted { self.poll_body(cx) } else { Ok(false) } {
                Ok(true) => {}
                Ok(false) => return Poll::Pending,
                Err(_gone) => {
                    self.broken = true;
                    return Poll::Ready(true);
                }
            }
        }
    }

    /// Throws the rest of the request away; false where it is too much or cannot be understood.
    fn poll_discard(&mut self, cx: &mut Context<'_>, discarded: &mut u64, max: u64) -> Poll<bool> {
        loop {
            let before = self.wire.read.len();
            let frame = self.decoder.decode(&mut self.wire.read);
            *discarded += before.saturating_sub(self.wire.read.len()) as u64;
            match frame {
                Err(_) => return Poll::Ready(false),
                Ok(_) if self.decoder.is_done() => return Poll::Ready(true),
                Ok(_) if *discarded > max => return Poll::Ready(false),
                Ok(Some(_)) => continue,
                Ok(None) => {}
            }
            match ready!(self.wire.poll_fill(cx, BODY_READ)) {
                Ok(0) | Err(_) => return Poll::Ready(false),
                Ok(_) => {}
            }
        }
    }

    /// Queues the response head that switches protocols.
    fn put_upgrade_head(&mut self, response: &Response) -> Result<(), CloseReason> {
        // What follows the body could not be told from the new protocol.
        if !self.decoder.is_done() {
            return Err(CloseReason::Aborted);
        }
        self.head_put = true;
        self.cell.lock().begin(false);
        let out = self.wire.flat();
        put_status_line(out, Version::HTTP_11, response.status());
        for (name, value) in response.headers() {
            if *name != header::CONTENT_LENGTH && *name != header::TRANSFER_ENCODING {
                put_field(out, name, value.as_bytes());
            }
        }
        if !response.headers().contains_key(header::DATE) {
            date::put(out);
        }
        out.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Writes the response head that switches protocols.
    async fn finish_upgrade(
        &mut self,
        upgrade: upgrade::Sender,
    ) -> Result<Disposition, CloseReason> {
        poll_fn(|cx| match self.wire.poll_flush(cx) {
            Poll::Ready(result) => Poll::Ready(result.map_err(|_error| CloseReason::ClientGone)),
            Poll::Pending => self.session.timer.poll(cx).map(|()| Err(CloseReason::TimedOut)),
        })
        .await?;
        Ok(Disposition::Upgrade(upgrade))
    }
}

/// A handler switches protocols although the client did not ask.
fn bad_gateway() -> Response {
    let mut response = Response::new(Body::from("Bad Gateway"));
    *response.status_mut() = StatusCode::BAD_GATEWAY;
    response
}

/// Whether a `Connection` value contains `close`.
fn has_close_option(value: &HeaderValue) -> bool {
    let mut options = value.as_bytes().split(|&byte| byte == b',');
    options.any(|option| option.trim_ascii().eq_ignore_ascii_case(b"close"))
}

/// How the body is written, and the `Content-Length` to write: RFC 9112, section 6.
fn body_encoder(parts: &response::Parts, body: &Body, meta: &Meta) -> (BodyEncoder, Option<u64>) {
    let declared = || parts.headers.get(header::CONTENT_LENGTH).and_then(parse_length);
    let known = body.size_hint().exact();
    // RFC 9110, section 8.6, lets a 304 tell what a 200 would have had; Go leaves it out.
    if matches!(parts.status, StatusCode::NO_CONTENT | StatusCode::NOT_MODIFIED) {
        return (BodyEncoder::Done, None);
    }
    if meta.head {
        // The length of what a GET would have given; an empty body here says nothing of it.
        return (BodyEncoder::Done, declared().or(known.filter(|&length| length > 0)));
    }
    match known.or_else(declared) {
        Some(0) => (BodyEncoder::Done, Some(0)),
        Some(length) => (BodyEncoder::Length(length), Some(length)),
        None if meta.version == Version::HTTP_10 => (BodyEncoder::UntilClose, None),
        None => (BodyEncoder::Chunked, None),
    }
}
