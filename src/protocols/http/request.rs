//! A request: its head, its body and its per-request context.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use ::http::request::Parts;
use ::http::uri::PathAndQuery;
use ::http::{Extensions, HeaderMap, Method, Uri, Version};
use pontoon_base::prefetch::Region;

use super::client_address::SenderTrust;
use super::{Body, EditedHeaders, Exchange, OnUpgrade, Original, Semicolons, fields, forwarded};

/// A request on its way to a server. Middlewares change it in place. Its head is boxed where it is made: a request
/// passes through a dozen futures.
pub struct Request {
    parts: Box<Parts>,
    body: Body,
    exchange: Arc<Exchange>,
    /// Its forwarded headers are not in the map. Only handlers without [`super::Handler::reads_forwarded`] get it so.
    pub defers_forwarded: bool,
}

impl Request {
    pub fn new(parts: Box<Parts>, body: Body, exchange: Arc<Exchange>) -> Self {
        Self { parts, body, exchange, defers_forwarded: false }
    }

    /// Puts deferred forwarded headers into the map, for somebody who reads them.
    pub fn insert_forwarded(&mut self) {
        if std::mem::take(&mut self.defers_forwarded) {
            forwarded::insert(&mut self.parts.headers, &self.exchange.connection);
        }
    }

    pub fn into_parts(self) -> (Box<Parts>, Body, Arc<Exchange>) {
        (self.parts, self.body, self.exchange)
    }

    /// The memory that is used again when the response arrives.
    #[inline]
    pub fn regions(&self) -> [Region; 3] {
        let headers = fields::region(self.headers(), self.headers().keys_len());
        [Region::of(&*self.parts), Region::of(&*self.exchange), headers]
    }

    pub fn version(&self) -> Version {
        self.parts.version
    }

    /// The parts of a request that may have to be sent again.
    pub fn parts_mut(&mut self) -> (&mut Parts, &mut Body, &Arc<Exchange>) {
        (&mut self.parts, &mut self.body, &self.exchange)
    }

    pub fn method(&self) -> &Method {
        &self.parts.method
    }

    pub fn set_method(&mut self, method: Method) {
        self.parts.method = method;
    }

    /// The request target. Its path is as it came or as middlewares rewrote it, still percent-encoded.
    pub fn uri(&self) -> &Uri {
        &self.parts.uri
    }

    pub fn uri_mut(&mut self) -> &mut Uri {
        &mut self.parts.uri
    }

    /// Path and query, with the semicolons that the client wrote unless the target was changed since.
    pub fn written_target(&self) -> &str {
        let target = self.parts.uri.path_and_query();
        let semicolons = self.parts.extensions.get::<Semicolons>();
        let written = semicolons.filter(|it| Some(&it.seen) == target).map(|it| &it.written);
        written.or(target).map_or("/", PathAndQuery::as_str)
    }

    /// `Host` is always among the headers, whatever the client's protocol: HTTP/2's `:authority` is copied there.
    pub fn headers(&self) -> &HeaderMap {
        &self.parts.headers
    }

    pub fn headers_mut(&mut self) -> &mut HeaderMap {
        &mut self.parts.headers
    }

    /// What goes with the request besides its head: its span, its way to an upgrade, marks of middlewares.
    pub fn extensions(&self) -> &Extensions {
        &self.parts.extensions
    }

    pub fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.parts.extensions
    }

    /// The body, leaving an empty one behind.
    pub fn take_body(&mut self) -> Body {
        std::mem::take(&mut self.body)
    }

    pub fn replace_body(&mut self, body: Body) {
        self.body = body;
    }

    pub fn exchange(&self) -> &Arc<Exchange> {
        &self.exchange
    }

    /// The `Host` header as it came; `None` when the client sent none.
    pub fn host(&self) -> Option<&str> {
        self.parts.headers.get(::http::header::HOST).and_then(|host| host.to_str().ok())
    }

    /// What `stripPrefix`, or a trusted proxy, has taken off the path.
    pub fn stripped_prefix(&self) -> Cow<'_, str> {
        self.head().prefix()
    }

    /// The scheme that the client used, as far as we know it.
    pub fn scheme(&self) -> &'static str {
        self.head().scheme()
    }

    /// Whether the client uses TLS: to this peer, or to a trusted proxy that says so.
    #[inline]
    pub fn is_client_over_tls(&self) -> bool {
        self.exchange.connection.tls.is_some()
            || (self.exchange.sender_trust != SenderTrust::None && self.scheme() == "https")
    }

    /// The head before any middleware, for one that declares [`super::Needs::ORIGINAL`]. Otherwise it may be the current one.
    pub fn original(&self) -> Original<'_> {
        self.exchange.original().unwrap_or_else(|| self.head())
    }

    /// Copies the head for [`Self::original`]. The first call counts.
    pub fn save_original(&self) {
        self.exchange.original.get_or_init(|| Arc::new(self.head().into()));
    }

    fn head(&self) -> Original<'_> {
        let Parts { method, uri, headers, .. } = &*self.parts;
        Original { method, uri, headers, over_tls: self.exchange.connection.tls.is_some() }
    }

    /// A copy of the head that takes this request's place in another try.
    #[must_use]
    pub fn for_retry(&self) -> Self {
        Self {
            parts: self.parts.clone(),
            body: Body::Empty,
            exchange: self.exchange.clone(),
            ..*self
        }
    }

    /// A copy of the head with `body`, for a mirror or an error page: it cannot upgrade the client's connection, and
    /// its edits are its own. No cache is selected for it.
    #[must_use]
    pub fn with_body(&self, body: Body) -> Self {
        let mut copy = Self { body, ..self.for_retry() };
        copy.parts.extensions.remove::<OnUpgrade>();
        copy.parts.extensions.remove::<EditedHeaders>();
        copy.parts.extensions.remove::<crate::edge::Selection>();
        copy
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Request")
            .field("method", &self.parts.method)
            .field("uri", &self.parts.uri)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;
    use crate::{Connection, KeepForwardedFor, SuppressInterim};

    /// Where `headers` had taken `X-Forwarded-For` away, mirrors got the client's
    /// address all the same.
    #[test]
    fn a_copy_does_not_tell_the_clients_address_either() {
        let connection = Connection::new("192.0.2.1:1".parse().unwrap(), "web".into(), None);
        let exchange = Arc::new(Exchange::new(Arc::new(connection), Instant::now()));
        let parts = ::http::Request::new(()).into_parts().0;
        let mut request = Request::new(Box::new(parts), Body::Empty, exchange);
        let kept = |request: &Request| {
            request.with_body(Body::Empty).extensions_mut().get::<KeepForwardedFor>().is_some()
        };
        assert!(!kept(&request));
        request.extensions_mut().insert(KeepForwardedFor);
        assert!(kept(&request));

        request.extensions_mut().insert(SuppressInterim);
        request.extensions_mut().insert(EditedHeaders::default());
        let copy = request.with_body(Body::Empty);
        assert!(copy.extensions().get::<SuppressInterim>().is_some());
        assert!(copy.extensions().get::<EditedHeaders>().is_none());
        assert!(request.for_retry().extensions().get::<EditedHeaders>().is_some());
    }
}
