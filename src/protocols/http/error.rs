//! Request errors, and the one place where they become responses.

use std::io;

use ::http::{HeaderValue, StatusCode, header};
use pontoon_base::log_throttle;
use tracing::{debug, error};

use super::{Body, BodyError, Failure, ReadTimeout, Response};

/// Who failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Client,
    Upstream,
    Proxy,
}

/// Why a request got no answer from a server. The status codes are Traefik's.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    /// No router takes the request. 404, body as Go's `http.NotFound`.
    #[error("no router matches")]
    NotFound,
    /// The client sent something that is refused. The status, its text as body.
    #[error("bad request: {0}")]
    BadRequest(&'static str),
    /// The path has a code that the entry point or a middleware denies. 400, without a body.
    #[error("the path contains an encoded character that is denied")]
    EncodedCharacter,
    /// The TLS options of the handshake are not those of the request's host. 421.
    #[error("misdirected request: the handshake was for a host with other TLS options")]
    Misdirected,
    /// The client's body could not be read to its end. Differs: broken chunks are answered 400, not 500.
    #[error("reading the client's body: {0}")]
    ClientBody(String),
    /// The request's body was not read within `readTimeout`. 504, as Traefik answers.
    #[error("{ReadTimeout}")]
    ClientTimeout,
    /// A rule asks for what is in the body, and that is too large or cannot be read.
    #[error("{reason}")]
    Unread { status: StatusCode, reason: String },
    /// The balancer has no usable server. 503 `no available server`.
    #[error("no available server")]
    NoServer,
    /// No connection could be made: nothing was sent, a retry is safe. 502.
    #[error("connecting to {server}: {reason}")]
    Connect { server: String, reason: ConnectReason },
    /// No connection within the dial timeout: nothing was sent, a retry is safe. 504.
    #[error("connecting to {server}: timed out")]
    ConnectTimeout { server: String },
    /// The server's certificate is not accepted: nothing was sent. 500, as Traefik answers.
    #[error("certificate of {server}: {reason}")]
    Certificate { server: String, reason: String },
    /// The server broke off after something had been sent. 502.
    #[error("communicating with {server}: {reason}")]
    Upstream { server: String, reason: String },
    /// What the server has answered cannot be understood. 500, as Traefik answers.
    #[error("{server} does not speak HTTP: {reason}")]
    NotHttp { server: String, reason: String },
    /// No response head within `responseHeaderTimeout`. 504.
    #[error("waiting for {server}: timed out")]
    UpstreamTimeout { server: String },
    /// No response within the router's `writeTimeout`. 504.
    #[error("no response within the router's timeout")]
    ResponseTimeout,
    /// This peer lacks a resource for the connection, such as a file descriptor. Nothing was sent. 503 with the reason.
    #[error("connecting to {server}: {reason}")]
    Local { server: String, reason: String },
    /// The request was shed to protect the servers. Nothing was sent. 503 with the reason.
    #[error("{reason}")]
    Overloaded { reason: &'static str },
    /// Our own fault. 500.
    #[error("{0}")]
    Internal(String),
}

/// Why a connection could not be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConnectReason {
    /// `Other` unless the operating system reported the error.
    pub kind: io::ErrorKind,
    pub stage: ConnectStage,
    message: Box<str>,
}

/// The step of making a connection that has failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConnectStage {
    Lookup,
    Dial,
    Handshake,
}

impl ConnectReason {
    #[must_use]
    pub fn at(self, stage: ConnectStage) -> Self {
        Self { stage, ..self }
    }
}

impl From<io::Error> for ConnectReason {
    fn from(error: io::Error) -> Self {
        Self { kind: error.kind(), stage: ConnectStage::Dial, message: error.to_string().into() }
    }
}

impl From<String> for ConnectReason {
    fn from(message: String) -> Self {
        Self { kind: io::ErrorKind::Other, stage: ConnectStage::Dial, message: message.into() }
    }
}

impl From<&str> for ConnectReason {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

/// Among the extensions of a response that stands for an error with which no byte had reached a server: a middleware
/// that turns errors into responses must not hide that a retry is safe.
#[derive(Debug, Clone, Copy)]
pub struct NothingSent;

impl ProxyError {
    /// The client's body ended with `error`.
    pub fn client_body(error: &BodyError) -> Self {
        if error.is::<ReadTimeout>() {
            Self::ClientTimeout
        } else {
            Self::ClientBody(error.to_string())
        }
    }

    pub fn status(&self) -> StatusCode {
        match self {
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Unread { status, .. } => *status,
            Self::BadRequest(_) | Self::EncodedCharacter | Self::ClientBody(_) => {
                StatusCode::BAD_REQUEST
            }
            Self::Misdirected => StatusCode::MISDIRECTED_REQUEST,
            Self::NoServer | Self::Local { .. } | Self::Overloaded { .. } => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::Connect { .. } | Self::Upstream { .. } => StatusCode::BAD_GATEWAY,
            Self::ClientTimeout
            | Self::ConnectTimeout { .. }
            | Self::UpstreamTimeout { .. }
            | Self::ResponseTimeout => StatusCode::GATEWAY_TIMEOUT,
            Self::Certificate { .. } | Self::NotHttp { .. } | Self::Internal(_) => {
                StatusCode::INTERNAL_SERVER_ERROR
            }
        }
    }

    pub fn side(&self) -> Side {
        match self {
            Self::NotFound
            | Self::BadRequest(_)
            | Self::EncodedCharacter
            | Self::Misdirected
            | Self::Unread { .. }
            | Self::ClientBody(_)
            | Self::ClientTimeout => Side::Client,
            Self::NoServer
            | Self::Connect { .. }
            | Self::ConnectTimeout { .. }
            | Self::Certificate { .. }
            | Self::Upstream { .. }
            | Self::NotHttp { .. }
            | Self::UpstreamTimeout { .. }
            | Self::ResponseTimeout => Side::Upstream,
            Self::Local { .. } | Self::Overloaded { .. } | Self::Internal(_) => Side::Proxy,
        }
    }

    /// True where no byte of the request has reached a server.
    pub fn nothing_sent(&self) -> bool {
        matches!(
            self,
            Self::Connect { .. }
                | Self::ConnectTimeout { .. }
                | Self::Certificate { .. }
                | Self::Local { .. }
                | Self::Overloaded { .. }
        )
    }

    /// Whether a server could not be reached, as opposed to a request that this peer has shed.
    pub fn is_connect_failure(&self) -> bool {
        self.nothing_sent() && self.side() == Side::Upstream
    }

    /// Logs an error that does not become the response, and so would go unseen: all that would be answered with 500, such as a
    /// certificate that is not accepted. Each cause is logged once in a while, since every request meets it.
    pub fn log(&self, service: &str) {
        if self.status() != StatusCode::INTERNAL_SERVER_ERROR {
            debug!(error = %self, side = ?self.side(), "request failed");
            return;
        }
        if let Some(left_out) = log_throttle::due(service, &self.to_string()) {
            error!(service, error = %self, left_out, "request failed");
        }
    }

    /// The response that the client gets.
    pub fn into_response(self) -> Response {
        let (nothing_sent, failure) = (self.is_connect_failure(), Failure::from(&self));
        let mut response = self.written();
        response.extensions_mut().insert(failure);
        if nothing_sent {
            response.extensions_mut().insert(NothingSent);
        }
        response
    }

    fn written(self) -> Response {
        match self {
            Self::NotFound => plain_text(StatusCode::NOT_FOUND, "404 page not found\n"),
            Self::NoServer => plain_text(StatusCode::SERVICE_UNAVAILABLE, "no available server\n"),
            Self::BadRequest(_) => plain_text(StatusCode::BAD_REQUEST, "Bad Request\n"),
            Self::Unread { status, reason } => plain_text(status, reason + "\n"),
            Self::Local { reason, .. } => {
                plain_text(StatusCode::SERVICE_UNAVAILABLE, reason + "\n")
            }
            Self::Overloaded { reason } => {
                plain_text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
            }
            Self::ClientTimeout => plain_text(StatusCode::GATEWAY_TIMEOUT, format!("{self}\n")),
            Self::EncodedCharacter => untyped_text(StatusCode::BAD_REQUEST, ""),
            Self::Misdirected => {
                plain_text(StatusCode::MISDIRECTED_REQUEST, "Misdirected Request\n")
            }
            other => {
                let status = other.status();
                untyped_text(status, reason(status).unwrap_or_default())
            }
        }
    }
}

/// Go's text of a status, which is the IANA registry's of its time. `None`: the code has none.
pub fn reason(status: StatusCode) -> Option<&'static str> {
    match status.as_u16() {
        203 => Some("Non-Authoritative Information"),
        413 => Some("Request Entity Too Large"),
        414 => Some("Request URI Too Long"),
        416 => Some("Requested Range Not Satisfiable"),
        _ => status.canonical_reason(),
    }
}

/// A text response without `Content-Type`, as Traefik's proxy writes its errors.
fn untyped_text(status: StatusCode, text: &'static str) -> Response {
    let mut response = Response::new(Body::from(text));
    *response.status_mut() = status;
    response
}

/// A response as Go's `http.Error` writes it.
pub fn plain_text(status: StatusCode, text: impl Into<Body>) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A client that is too slow was told that its request is bad.
    #[test]
    fn a_late_body_is_told_from_a_broken_one() {
        let status = |error: BodyError| ProxyError::client_body(&error).status().as_u16();
        assert_eq!((status(ReadTimeout.into()), status("broken".into())), (504, 400));
    }
}
