//! What a request is: the types that pass from the entry point through middlewares and services to a server.

pub(crate) mod accept_encoding;
pub(crate) mod alias;
pub(crate) mod batch;
pub(crate) mod body;
mod boxed_in_place;
mod client_resources;
mod connection;
mod date;
mod drain;
mod edited;
mod error;
mod exchange;
pub(crate) mod fields;
pub(crate) mod forwarded;
pub(crate) mod grpc;
pub(crate) mod h1;
pub(crate) mod h2;
pub(crate) mod h3;
mod huffman;
mod informational;
mod interim;
pub(crate) mod path;
pub(crate) mod pattern;
mod request;
mod request_timeouts;
pub(crate) mod splice;
pub(crate) mod trace_ids;
pub(crate) mod upgrade;
pub(crate) mod url;
mod validation;
mod variables;

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;

use ::http::uri::PathAndQuery;
use async_trait::async_trait;

pub(crate) use body::{Body, BodyError, Late, Piece, Source};

pub(crate) use connection::{Connection, Noted, TlsSession};

pub(crate) use date::{retry_after, text as date_text};

pub(crate) use drain::{Closing, Drain};

pub(crate) use edited::Edited;

pub(crate) use error::{ConnectReason, NothingSent, ProxyError, Side, plain_text, reason};

pub(crate) use exchange::{Exchange, Record, Translated};

pub(crate) use informational::{Deadline, Deadlines, Informational};

pub(crate) use request_timeouts::Limited;

pub(crate) use boxed_in_place::{boxed, pinned};

pub(crate) use request::Request;

pub(crate) use upgrade::{OnUpgrade, UntilEnd, Upgraded, guarded};

pub(crate) use variables::Template;

/// Among a request's extensions: the client's address is not appended to `X-Forwarded-For`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct KeepForwardedFor;

/// Among a request's extensions: the client gets no interim responses of the server.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SilentInterim;

/// Among a request's extensions: the server that has its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pinned(pub(crate) u64);

impl Pinned {
    /// Equal on all peers and in all releases.
    pub(crate) fn to(url: &str) -> Self {
        Self(siphasher::sip::SipHasher24::new().hash(url.as_bytes()))
    }
}

/// Among a request's extensions: a header's name as HTTP/1 servers get it, where it is not to be written as Go does.
#[derive(Debug, Clone)]
pub(crate) struct Spelled(pub(crate) Arc<str>);

/// Among a request's extensions where its query has a `;` that routers and servers see as `&`.
#[derive(Debug, Clone)]
pub(crate) struct Semicolons {
    /// The target as they see it.
    pub(crate) seen: PathAndQuery,
    /// The target with the query as the client wrote it.
    pub(crate) written: PathAndQuery,
}

/// Among a response's extensions: why a middleware has answered itself. The message of its span, in Traefik's words.
#[derive(Debug, Clone)]
pub(crate) struct Reason(pub(crate) Cow<'static, str>);

/// A response on its way to the client.
pub(crate) type Response = ::http::Response<Body>;

/// Answers a request: a service, or an internal endpoint such as `ping@internal`.
#[async_trait]
pub(crate) trait Handler: Send + Sync {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError>;

    /// False where it hands requests straight to servers, whose heads can get the forwarded headers as text.
    fn reads_forwarded(&self) -> bool {
        true
    }
}

/// What [`Handler::handle`] gives, for those who write it themselves: [`pinned`] costs less than `async_trait`'s box.
pub(crate) type Answering<'f> =
    Pin<Box<dyn Future<Output = Result<Response, ProxyError>> + Send + 'f>>;

/// A handler that others share.
pub(crate) type SharedHandler = Arc<dyn Handler>;
