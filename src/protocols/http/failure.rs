//! Classifies failed requests: a kind for logs and metrics, and details for the diagnosis of a single request.

use std::borrow::Cow;
use std::io::ErrorKind;
use std::sync::Arc;

use super::error::ConnectStage;
use super::{BodyError, ProxyError, Reason, Record, Response};

/// The reason of a response with a status of 400 or more, or of an incomplete one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FailureKind {
    NoRouter,
    BadRequest,
    ClientTimeout,
    ClientClosed,
    /// A middleware, or a service without servers, has responded itself.
    Rejected,
    /// A server has responded with 4xx.
    UpstreamRejected,
    /// A server has responded with 5xx.
    UpstreamError,
    RouterDisabled,
    NoHealthyServer,
    /// The request was shed: the servers are at their limit, or this peer lacks a resource.
    Overloaded,
    Dns,
    ConnectionRefused,
    ConnectFailed,
    ConnectTimeout,
    Tls,
    Timeout,
    ConnectionLost,
    InvalidResponse,
    AuthenticatorFailed,
    Internal,
}

impl FailureKind {
    pub const ALL: [Self; 20] = [
        Self::NoRouter,
        Self::BadRequest,
        Self::ClientTimeout,
        Self::ClientClosed,
        Self::Rejected,
        Self::UpstreamRejected,
        Self::UpstreamError,
        Self::RouterDisabled,
        Self::NoHealthyServer,
        Self::Overloaded,
        Self::Dns,
        Self::ConnectionRefused,
        Self::ConnectFailed,
        Self::ConnectTimeout,
        Self::Tls,
        Self::Timeout,
        Self::ConnectionLost,
        Self::InvalidResponse,
        Self::AuthenticatorFailed,
        Self::Internal,
    ];

    /// The name in logs, metrics and the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::NoRouter => "no_router",
            Self::BadRequest => "bad_request",
            Self::ClientTimeout => "client_timeout",
            Self::ClientClosed => "client_closed",
            Self::Rejected => "rejected",
            Self::UpstreamRejected => "upstream_rejected",
            Self::UpstreamError => "upstream_error",
            Self::RouterDisabled => "router_disabled",
            Self::NoHealthyServer => "no_healthy_server",
            Self::Overloaded => "overloaded",
            Self::Dns => "dns",
            Self::ConnectionRefused => "connection_refused",
            Self::ConnectFailed => "connect_failed",
            Self::ConnectTimeout => "connect_timeout",
            Self::Tls => "tls",
            Self::Timeout => "timeout",
            Self::ConnectionLost => "connection_lost",
            Self::InvalidResponse => "invalid_response",
            Self::AuthenticatorFailed => "authenticator_failed",
            Self::Internal => "internal",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == name)
    }

    /// A connection could not be made.
    pub fn from_connect_stage(stage: ConnectStage, error: ErrorKind) -> Self {
        match (stage, error) {
            (ConnectStage::Lookup, _) => Self::Dns,
            (ConnectStage::Handshake, _) => Self::Tls,
            (ConnectStage::Dial, ErrorKind::ConnectionRefused) => Self::ConnectionRefused,
            (ConnectStage::Dial, ErrorKind::TimedOut) => Self::ConnectTimeout,
            (ConnectStage::Dial, _) => Self::ConnectFailed,
        }
    }

    /// The proxy could not do its job. The other kinds also occur while everything works as configured.
    pub fn needs_operator(self) -> bool {
        self >= Self::RouterDisabled
    }
}

/// Why one request has failed. A response that the proxy has made for it carries it as an extension.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: FailureKind,
    /// It holds no credentials and no query.
    pub message: Cow<'static, str>,
    /// The qualified name of the middleware that has responded.
    pub middleware: Option<Arc<str>>,
}

/// Among a response's extensions: it comes from behind the middlewares, so none of them has rejected the request.
#[derive(Debug, Clone, Copy)]
pub struct FromService;

/// Whether a response has a [`Failure`].
pub fn has_failed(response: &Response) -> bool {
    response.status().as_u16() >= 400
}

impl Failure {
    pub fn new(kind: FailureKind, message: impl Into<Cow<'static, str>>) -> Self {
        Self { kind, message: message.into(), middleware: None }
    }

    /// A server has responded with `status`.
    pub fn from_status(status: u16) -> Self {
        let kind =
            if status >= 500 { FailureKind::UpstreamError } else { FailureKind::UpstreamRejected };
        Self::new(kind, format!("the server responded with {status}"))
    }

    /// The body of a response was interrupted after its headers were sent.
    #[cold]
    pub fn from_body_error(error: &BodyError) -> Self {
        let kind = if error.is::<super::access::Withdrawn>() {
            FailureKind::Rejected
        } else if super::find_cause::<super::ReadTimeout>(error).is_some() {
            FailureKind::ClientTimeout
        } else {
            FailureKind::ConnectionLost
        };
        Self::new(kind, format!("the response is incomplete: {error}"))
    }

    /// The failure behind a response, if its status is 400 or more.
    pub fn from_response(response: &Response, record: &Record) -> Option<Self> {
        if !has_failed(response) {
            return None;
        }
        let status = response.status().as_u16();
        Some(match response.extensions().get::<Self>() {
            Some(failure) => failure.clone(),
            None if record.origin_status == status => Self::from_status(status),
            None => Self::rejection(response),
        })
    }

    /// Attributes a failed response to `middleware`, unless it comes from behind that.
    #[cold]
    pub fn attribute(response: &mut Response, middleware: &Arc<str>) {
        let extensions = response.extensions();
        if extensions.get::<Self>().is_none() && extensions.get::<FromService>().is_none() {
            let failure =
                Self { middleware: Some(middleware.clone()), ..Self::rejection(response) };
            response.extensions_mut().insert(failure);
        }
    }

    fn rejection(response: &Response) -> Self {
        let status = response.status().canonical_reason().unwrap_or("rejected");
        let reason = response.extensions().get::<Reason>();
        Self::new(FailureKind::Rejected, reason.map_or(status.into(), |reason| reason.0.clone()))
    }
}

impl From<&ProxyError> for Failure {
    fn from(error: &ProxyError) -> Self {
        let kind = match error {
            // Scanners cause floods of it, so its message is not allocated.
            ProxyError::NotFound => return Self::new(FailureKind::NoRouter, "no router matches"),
            ProxyError::Unread { status, .. } if status.is_server_error() => FailureKind::Rejected,
            ProxyError::BadRequest(_)
            | ProxyError::EncodedCharacter
            | ProxyError::Misdirected
            | ProxyError::ClientBody(_)
            | ProxyError::Unread { .. } => FailureKind::BadRequest,
            ProxyError::ClientTimeout => FailureKind::ClientTimeout,
            ProxyError::NoServer => FailureKind::NoHealthyServer,
            ProxyError::Connect { reason, .. } => {
                FailureKind::from_connect_stage(reason.stage, reason.kind)
            }
            ProxyError::ConnectTimeout { .. } => FailureKind::ConnectTimeout,
            ProxyError::Certificate { .. } => FailureKind::Tls,
            ProxyError::Upstream { .. } => FailureKind::ConnectionLost,
            ProxyError::NotHttp { .. } => FailureKind::InvalidResponse,
            ProxyError::UpstreamTimeout { .. } | ProxyError::ResponseTimeout => {
                FailureKind::Timeout
            }
            ProxyError::Local { .. } | ProxyError::Overloaded { .. } => FailureKind::Overloaded,
            ProxyError::Internal(_) => FailureKind::Internal,
        };
        Self::new(kind, error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use ::http::StatusCode;

    use super::*;
    use crate::{ConnectReason, plain_text};

    fn kind_of(response: &Response, origin_status: u16) -> Option<FailureKind> {
        Failure::from_response(response, &Record { origin_status, ..Record::default() })
            .map(|it| it.kind)
    }

    #[test]
    fn a_failed_connection_is_named_by_its_stage() {
        let refused = || ConnectReason::from(std::io::Error::from(ErrorKind::ConnectionRefused));
        for (reason, kind) in [
            (refused(), FailureKind::ConnectionRefused),
            (refused().at(ConnectStage::Lookup), FailureKind::Dns),
            (refused().at(ConnectStage::Handshake), FailureKind::Tls),
            ("no route to host".into(), FailureKind::ConnectFailed),
        ] {
            let response =
                ProxyError::Connect { server: "a:80".to_owned(), reason }.into_response();
            assert_eq!(kind_of(&response, 502), Some(kind));
        }
    }

    #[test]
    fn only_the_innermost_source_of_a_response_is_named() {
        let mut rejected = plain_text(StatusCode::FORBIDDEN, "");
        Failure::attribute(&mut rejected, &"inner@file".into());
        Failure::attribute(&mut rejected, &"outer@file".into());
        let failure = Failure::from_response(&rejected, &Record::default()).unwrap();
        assert_eq!(failure.middleware.as_deref(), Some("inner@file"));

        let mut forwarded = plain_text(StatusCode::BAD_GATEWAY, "");
        forwarded.extensions_mut().insert(FromService);
        Failure::attribute(&mut forwarded, &"outer@file".into());
        assert_eq!(kind_of(&forwarded, 502), Some(FailureKind::UpstreamError));
        assert_eq!(kind_of(&plain_text(StatusCode::FOUND, ""), 302), None);
    }
}
