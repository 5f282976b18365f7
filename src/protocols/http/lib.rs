//! The HTTP/1, HTTP/2 and HTTP/3 servers, and the request and response types that entry points, middlewares and services
//! share.

mod aborts;
pub mod accept_encoding;
pub mod access;
pub mod alias;
pub mod attempts;
pub mod batch;
pub mod blocks;
pub(crate) mod body;
mod boxed_in_place;
mod cancel_limit;
pub mod client_address;
mod client_resources;
pub mod conditions;
mod connection;
pub mod content;
pub mod cookies;
mod date;
mod drain;
pub mod edge;
mod edited;
mod error;
mod exchange;
mod failure;
pub mod fields;
pub mod forwarded;
pub mod geo;
pub mod grpc;
pub mod h1;
pub mod h2;
pub mod h3;
pub mod held;
mod huffman;
pub mod identity;
mod informational;
mod interim;
pub mod interned;
pub mod length_limit;
pub mod linger;
pub mod networks;
mod original;
pub mod outcomes;
mod pages;
pub mod passes;
pub mod path;
pub mod pattern;
pub mod ranges;
mod request;
mod request_timeouts;
pub mod socket;
pub mod splice;
mod token_bucket;
pub mod trace_ids;
pub mod upgrade;
pub mod upload_progress;
pub mod url;
mod validation;
mod variables;

use std::borrow::Cow;
use std::pin::Pin;
use std::sync::Arc;

use ::http::uri::PathAndQuery;
use pontoon_async_methods::async_methods;

pub use body::{Body, BodyError, Piece, ReadTimeout, Source, find_cause};

pub(crate) use cancel_limit::CancelLimit;
pub use token_bucket::TokenBucket;

pub use connection::{CapturedFields, Connection, TlsSession};

pub use date::{retry_after, text as date_text};

pub use drain::{AcceptDeadline, Drain};

pub use edited::EditedHeaders;

pub use error::{ConnectReason, ConnectStage, NothingSent, ProxyError, Side, plain_text, reason};

pub use exchange::{Exchange, GrpcWebResponse, Record};

pub use failure::{Failure, FailureKind, FromService, has_failed};

pub use informational::{Deadline, Deadlines, Informational};

pub use request_timeouts::TimeoutHandler;

pub use boxed_in_place::{boxed, pinned};

pub use original::{Needs, Original};

pub use request::Request;

pub use upgrade::{OnUpgrade, TunnelGuards, Upgraded, guarded};

pub use variables::{Template, UnknownVariable};

/// Among a request's extensions: the client's address is not appended to `X-Forwarded-For`.
#[derive(Debug, Clone, Copy)]
pub struct KeepForwardedFor;

/// A request extension: a stripped prefix was the whole path, which is this one and has no trailing slash.
#[derive(Debug, Clone)]
pub struct BarePrefix(pub String);

/// A request extension: the upstream's interim (1xx) responses are not forwarded to the client.
#[derive(Debug, Clone, Copy)]
pub struct SuppressInterim;

/// Among a request's extensions: the server that has its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pinned(pub u64);

impl Pinned {
    /// Equal on all peers and in all releases.
    pub fn to(url: &str) -> Self {
        Self(siphasher::sip::SipHasher24::new().hash(url.as_bytes()))
    }
}

/// A request extension: a header name that HTTP/1 upstreams get in exactly this case, instead of Go's canonical form.
#[derive(Debug, Clone)]
pub struct HeaderCase(pub Arc<str>);

/// Among a request's extensions where its query has a `;` that routers and servers see as `&`.
#[derive(Debug, Clone)]
pub struct Semicolons {
    /// The target as they see it.
    pub seen: PathAndQuery,
    /// The target with the query as the client wrote it.
    pub written: PathAndQuery,
}

/// Among a request's extensions: the token that the next `jwt` middleware checks instead of looking for one.
#[derive(Debug, Clone)]
pub struct FoundToken(pub String);

/// Among a response's extensions: why a middleware has answered itself. The message of its span, in Traefik's words.
#[derive(Debug, Clone)]
pub struct Reason(pub Cow<'static, str>);

/// Among the notes of a [`Record`]: the id that the request has in logs and at servers.
#[derive(Debug, Clone)]
pub struct RequestId(pub Arc<str>);

/// A response on its way to the client.
pub type Response = ::http::Response<Body>;

/// Answers a request: a service, or an internal endpoint such as `ping@internal`.
#[async_methods]
pub trait Handler: Send + Sync {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError>;

    /// The sum of what the middlewares within it need.
    fn needs(&self) -> Needs {
        Needs::NONE
    }

    /// Whether it applies an API key's restrictions to files and batches. False for a service that also leads to others.
    fn checks_ai_objects(&self) -> bool {
        false
    }

    /// Present if it has credentials of its own. A service that also leads to others has none.
    fn authenticator(&self) -> Option<&dyn identity::Authenticator> {
        None
    }

    /// False where it hands requests straight to servers, whose heads can get the forwarded headers as text.
    fn reads_forwarded(&self) -> bool {
        true
    }

    /// Whether a request may pass a middleware here that admits only some clients.
    fn has_guard(&self) -> bool {
        false
    }
}

/// The future of [`Handler::handle`], for implementations that use [`pinned`], which is cheaper than the box of `async_methods`.
pub type ResponseFuture<'f> =
    Pin<Box<dyn Future<Output = Result<Response, ProxyError>> + Send + 'f>>;

/// A handler that others share.
pub type SharedHandler = Arc<dyn Handler>;
