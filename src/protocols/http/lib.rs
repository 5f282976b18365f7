//! The HTTP/1, HTTP/2 and HTTP/3 servers, and the request and response types that entry points, middlewares and
//! services share.
//!
//! This file defines [`Handler`], which every service and middleware chain implements, and the small *extensions*
//! (values in an `http::Extensions` map) by which one stage of a request informs a later one. A *guard* is a middleware
//! that admits only some clients.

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

/// A request extension: the client's address is not appended to `X-Forwarded-For`.
#[derive(Debug, Clone, Copy)]
pub struct KeepForwardedFor;

/// A request extension: a chunked response keeps its unknown length, even if all of it arrives with its head. A
/// middleware that decides by the length sets it, because its result must not depend on the timing of the network.
#[derive(Debug, Clone, Copy)]
pub struct KeepUnknownLength;

/// A request extension: `stripPrefix` has removed the whole path. The value is that path, which had no trailing slash.
#[derive(Debug, Clone)]
pub struct BarePrefix(pub String);

/// A request extension: the upstream's interim (1xx) responses are not forwarded to the client.
#[derive(Debug, Clone, Copy)]
pub struct SuppressInterim;

/// A request extension: the request must go to the server that holds its session. The value is a hash of its URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pinned(pub u64);

impl Pinned {
    /// Identifies the server with this URL. The hash is equal on all peers and in all releases.
    pub fn to(url: &str) -> Self {
        Self(siphasher::sip::SipHasher24::new().hash(url.as_bytes()))
    }
}

/// A request extension: a header name that HTTP/1 upstreams get in exactly this case, instead of Go's canonical form.
#[derive(Debug, Clone)]
pub struct HeaderCase(pub Arc<str>);

/// A request extension: the client's query has a `;`, which routers and servers see as `&`.
#[derive(Debug, Clone)]
pub struct Semicolons {
    /// The target that routers and servers see.
    pub seen: PathAndQuery,
    /// The target with the query as the client wrote it.
    pub written: PathAndQuery,
}

/// A request extension: the token that the next `jwt` middleware verifies, instead of looking for one itself.
#[derive(Debug, Clone)]
pub struct FoundToken(pub String);

/// A response extension: why a middleware has responded itself. It becomes the message of its span, in Traefik's words.
#[derive(Debug, Clone)]
pub struct Reason(pub Cow<'static, str>);

/// The id that identifies a request in logs and at servers. It is stored in [`Record::notes`].
#[derive(Debug, Clone)]
pub struct RequestId(pub Arc<str>);

/// A response on its way to the client.
pub type Response = ::http::Response<Body>;

/// Produces the response to a request. Services implement it, and so do internal endpoints such as `ping@internal`.
#[async_methods]
pub trait Handler: Send + Sync {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError>;

    /// What the entry point must prepare for all the middlewares within this handler.
    fn needs(&self) -> Needs {
        Needs::NONE
    }

    /// Whether this handler applies an API key's restrictions to AI files and batches. False for a service that may
    /// also pass requests to other services.
    fn checks_ai_objects(&self) -> bool {
        false
    }

    /// Returns the authenticator of a service that has credentials of its own. A service that may also pass requests to
    /// other services has none.
    fn authenticator(&self) -> Option<&dyn identity::Authenticator> {
        None
    }

    /// Whether the forwarded headers must be in the request's header map. False for a handler that passes requests
    /// straight to servers, because the headers can then be written directly into the upstream request.
    fn reads_forwarded(&self) -> bool {
        true
    }

    /// Whether a request may pass through a guard within this handler.
    fn has_guard(&self) -> bool {
        false
    }
}

/// The future of [`Handler::handle`], for implementations that use [`pinned`], which is cheaper than the box of
/// `async_methods`.
pub type ResponseFuture<'f> =
    Pin<Box<dyn Future<Output = Result<Response, ProxyError>> + Send + 'f>>;

/// A handler that several routes or services can share.
pub type SharedHandler = Arc<dyn Handler>;
