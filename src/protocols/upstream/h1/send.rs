//! Writes an HTTP/1 request to the upstream.

use std::task::{Context, Poll};

use ::http::header;
use ::http::request::Parts;
use http_body::Body as _;
use pontoon_http::h1::{BodyEncoder, HEAD_WRITE, Wire, put_field, put_length};
use pontoon_http::socket::Socket;
use pontoon_http::{Body, Connection as Client, HeaderCase, forwarded};

use super::Error;
use crate::headers::declares_empty_body;
use crate::outbound::AbsoluteForm;

/// Writes a request, and tracks what remains to be sent.
pub(super) struct RequestWriter {
    body: Body,
    /// A second copy of a body that is in memory, for another try.
    again: Option<Body>,
    /// Something was taken out of the body.
    touched: bool,
    encoder: BodyEncoder,
    /// Waits for the server's 100.
    held: bool,
    /// Nothing was tried yet: a small request that is whole goes with the core's batch.
    defers: bool,
    /// All is written and flushed, or deferred.
    sent: bool,
    /// The server takes no more. It may have answered before.
    failed: Option<std::io::Error>,
    /// No more is to be sent although the body has not ended.
    stopped: bool,
}

impl RequestWriter {
    pub(super) fn new(parts: &Parts, body: Body) -> Self {
        let encoder = match body.size_hint().exact() {
            Some(0) => BodyEncoder::Done,
            Some(length) => BodyEncoder::Length(length),
            None => BodyEncoder::Chunked,
        };
        let again = match &body {
            Body::Empty => Some(Body::Empty),
            Body::Full(bytes) => Some(Body::Full(bytes.clone())),
            Body::Client(_) | Body::Stream(_) => None,
        };
        let held = encoder != BodyEncoder::Done
            && parts
                .headers
                .get(header::EXPECT)
                .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        Self {
            body,
            again,
            touched: false,
            encoder,
            held,
            defers: true,
            sent: false,
            failed: None,
            stopped: false,
        }
    }

    /// Puts the head: `Host` first, as Go does, then the others, then how the body is framed.
    pub(super) fn put_head<IO>(
        &self,
        wire: &mut Wire<IO>,
        parts: &Parts,
        forwarded: Option<&Client>,
    ) {
        let out = wire.flat();
        out.reserve(HEAD_WRITE);
        out.extend_from_slice(parts.method.as_str().as_bytes());
        out.push(b' ');
        if let Some(AbsoluteForm(origin)) = parts.extensions.get() {
            out.extend_from_slice(origin.as_bytes());
        }
        let authority = parts.uri.authority().map(::http::uri::Authority::as_str);
        let path = parts.uri.path_and_query().map_or("/", ::http::uri::PathAndQuery::as_str);
        // Only `*` does without a slash.
        if path.starts_with('?') || path.is_empty() {
            out.push(b'/');
        }
        out.extend_from_slice(path.as_bytes());
        out.extend_from_slice(b" HTTP/1.1\r\n");
        if let Some(host) = pontoon_http::fields::host(&parts.headers) {
            put_field(out, &header::HOST, host.as_bytes());
            if let Some(client) = forwarded {
                forwarded::put(out, host, client);
            }
        } else {
            put_field(out, &header::HOST, authority.unwrap_or_default().as_bytes());
        }
        let spelled = parts.extensions.get::<HeaderCase>().map(|spelled| &*spelled.0);
        for (name, value) in &parts.headers {
            let ours = *name == header::HOST
                || *name == header::CONTENT_LENGTH
                || *name == header::TRANSFER_ENCODING;
            if ours {
                continue;
            }
            match spelled.filter(|it| it.eq_ignore_ascii_case(name.as_str())) {
                Some(spelled) => {
                    for part in [spelled.as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                        out.extend_from_slice(part);
                    }
                }
                None => put_field(out, name, value.as_bytes()),
            }
        }
        match self.encoder {
            BodyEncoder::Length(length) => put_length(out, length),
            BodyEncoder::Chunked | BodyEncoder::UntilClose => {
                out.extend_from_slice(b"Transfer-Encoding: chunked\r\n");
            }
            BodyEncoder::Done if declares_empty_body(parts) => put_length(out, 0),
            BodyEncoder::Done => {}
        }
        out.extend_from_slice(b"\r\n");
    }

    pub(super) fn is_held(&self) -> bool {
        self.held
    }

    /// Starts sending a body that was held back for a 100 (Continue).
    pub(super) fn resume_body(&mut self) {
        self.held = false;
    }

    /// An error has come in place of the 100: the body is not sent at all.
    pub(super) fn stop_if_held(&mut self) {
        if self.held {
            self.stopped = true;
            self.body = Body::Empty;
        }
    }

    /// From here on, what counts as written is so.
    pub(super) fn settle<IO>(&mut self, wire: &mut Wire<IO>) {
        self.sent &= !wire.settle();
    }

    /// True where the whole request was written.
    pub(super) fn is_sent(&self) -> bool {
        self.sent && self.failed.is_none()
    }

    /// Whether there is more to send, and the server still accepts it.
    pub(super) fn is_sending(&self) -> bool {
        !self.sent && !self.stopped && self.failed.is_none()
    }

    /// The original body, if it is still available for a retry.
    pub(super) fn replayable_body(&mut self) -> Option<Body> {
        if self.touched { self.again.take() } else { Some(std::mem::take(&mut self.body)) }
    }

    /// Fails if the rest of the body has timed out while the server was not reading.
    pub(super) fn check_body(&mut self, cx: &mut Context<'_>) -> Result<(), Error> {
        if self.encoder == BodyEncoder::Done {
            return Ok(());
        }
        crate::stalled_upload::check(&mut self.body, cx).map_err(Error::RequestBody)
    }

    /// Why the request could not be written.
    pub(super) fn failure(&mut self) -> Option<Error> {
        self.failed.take().map(Error::Write)
    }

    /// Writes what can be written; true once there is nothing more to write. An error is the body's own: that the
    /// server takes no more is kept, since it may have answered before it closed.
    pub(super) fn poll<IO: Socket>(
        &mut self,
        cx: &mut Context<'_>,
        wire: &mut Wire<IO>,
    ) -> Result<bool, Error> {
        self.sent &= !wire.has_unsent(cx);
        if self.sent || self.stopped || self.failed.is_some() {
            return Ok(self.sent);
        }
        loop {
            let mut waits = self.held;
            if !self.held && self.encoder != BodyEncoder::Done && wire.has_capacity() {
                match self.encoder.poll_put(cx, wire, &mut self.body) {
                    Poll::Ready(Ok(was_piece)) => {
                        self.touched |= was_piece;
                        continue;
                    }
                    Poll::Ready(Err(error)) => return Err(Error::RequestBody(error)),
                    Poll::Pending => waits = true,
                }
            }
            if std::mem::take(&mut self.defers)
                && self.encoder == BodyEncoder::Done
                && wire.defer(cx)
            {
                self.sent = true;
                wire.park();
                return Ok(true);
            }
            match wire.poll_flush(cx) {
                Poll::Ready(Ok(())) if self.encoder == BodyEncoder::Done => {
                    self.sent = true;
                    wire.park();
                    return Ok(true);
                }
                Poll::Ready(Ok(())) if !waits => {}
                Poll::Ready(Ok(())) | Poll::Pending => return Ok(false),
                // A server that takes nothing for too long has no answer either.
                Poll::Ready(Err(error)) if error.kind() == std::io::ErrorKind::TimedOut => {
                    return Err(Error::Write(error));
                }
                Poll::Ready(Err(error)) => {
                    self.failed = Some(error);
                    return Ok(false);
                }
            }
        }
    }
}
