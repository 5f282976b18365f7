//! The HTTP client for every call that Pontoon makes on its own behalf, and the policy that those calls share.
//!
//! A call uses the egress proxy of the environment (`route`), trusts the system's CAs unless its options name others
//! (`trust_store`), sends the credentials of its URL, and has a timeout and a size limit. Proxied requests and health checks
//! use [`Server`] instead, and always connect directly.

mod proxy;
mod route;
mod token_cache;

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ::http::header::AUTHORIZATION;
use ::http::uri::Authority;
use ::http::{HeaderMap, HeaderValue, Method, Request, Response, Uri};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use percent_encoding::percent_decode_str;
use pontoon_config::value::ClientTls;
use pontoon_http::url::{host_of, without_secrets};
use pontoon_http::{Body, pinned};

pub(crate) use self::proxy::AbsoluteForm;
pub use self::proxy::Proxy;
pub use self::route::Route;
pub use self::token_cache::TokenCache;
use crate::{BuildError, FetchError, Options, Server, Transport};

/// Calls the server of one URL. Building it opens no connection, and clones share their connections.
#[derive(Debug, Clone)]
pub struct Client {
    server: Server,
    target: Uri,
    authorization: Option<HeaderValue>,
    follows_redirects: bool,
}

impl Client {
    /// A client with the default TLS settings.
    pub fn new(url: &str, route: Route) -> Result<Self, BuildError> {
        Self::with_transport(url, Transport::outbound(&Options::default(), route)?)
    }

    /// A client for a URL or for `unix://PATH`, with a `tls` option whose files are read now.
    pub fn with_tls(
        url: &str,
        tls: Option<&ClientTls>,
        idle_connections: i64,
    ) -> Result<Self, BuildError> {
        let tls = tls.cloned().unwrap_or_default().read().map_err(BuildError::Tls)?;
        let transport = Transport::of_client(&tls, idle_connections)
            .map_err(|error| BuildError::Tls(error.to_string()))?;
        match url.strip_prefix("unix://") {
            Some(path) => Ok(Server::at_socket(Path::new(path), transport).into()),
            None => Self::with_transport(url, transport),
        }
    }

    /// A client that shares the settings and connections of `transport`. Errors show the URL without its secrets.
    pub fn with_transport(url: &str, transport: Arc<Transport>) -> Result<Self, BuildError> {
        let invalid = |problem| BuildError::Url { url: without_secrets(url), problem };
        let uri: Uri = url.parse().map_err(|_error| invalid("is not a URL"))?;
        // Only the parser may choose the host: `without_secrets` guesses where a malformed password ends.
        let authority = uri.authority().map_or("", Authority::as_str);
        let base = url.split('?').next().unwrap_or(url).replacen(authority, host_of(authority), 1);
        let server = Server::new(&base, false, true, transport).map_err(|error| match error {
            BuildError::Url { problem, .. } => invalid(problem),
            other => other,
        })?;
        let query = uri.query().map_or_default(|query| format!("?{query}"));
        let target = pontoon_http::path::target(format!("{}{query}", uri.path()).into());
        Ok(Self {
            target: target.map_err(|_error| invalid("has no usable path"))?.into(),
            authorization: credentials(&uri).map(|[user, password]| basic_auth(user, password)),
            ..server.into()
        })
    }

    /// Makes [`Self::fetch`] follow up to ten redirects. Credentials are not sent to another origin.
    #[must_use]
    pub fn following_redirects(self) -> Self {
        Self { follows_redirects: true, ..self }
    }

    /// The servers behind the URL's host name. Empty for an IP address, and if an egress proxy resolves the name.
    pub async fn addresses(&self) -> Vec<SocketAddr> {
        let name = self.server.name().filter(|_| self.server.target().proxy.is_none());
        let Some(name) = name else { return Vec::new() };
        name.resolve().await.targets.iter().map(|target| target.address).collect()
    }

    /// This client at one of its [`Self::addresses`]. `Host` and SNI stay the same.
    #[must_use]
    pub fn bound_to(self, address: SocketAddr) -> Self {
        Self { server: self.server.bound_to(address), ..self }
    }

    pub fn server(&self) -> &Server {
        &self.server
    }

    /// The path and query of the URL.
    pub fn target(&self) -> &Uri {
        &self.target
    }

    /// A request for the URL itself.
    pub fn request(&self, method: Method, headers: HeaderMap, body: Bytes) -> Request<Bytes> {
        let mut request = Request::new(body);
        *request.method_mut() = method;
        *request.uri_mut() = self.target.clone();
        *request.headers_mut() = headers;
        self.authorize(request)
    }

    /// Sends `request`, whose URI is a path and query, and reads the whole response within `timeout`.
    pub fn fetch(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        body_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, FetchError>> {
        let request = self.authorize(request);
        pinned(move || self.server.fetch(request, self.follows_redirects, timeout, body_bytes_max))
    }

    /// For watches and other streams: `timeout` covers only the response headers, and the caller limits the body.
    pub fn open(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Response<Body>, FetchError>> {
        Box::pin(self.server.open(self.authorize(request), timeout))
    }

    /// Stops reusing connections: if one has gone silent, the others probably have too.
    pub fn discard_connections(&self) {
        self.server.discard_connections();
    }

    /// As in Go, an explicit `Authorization` header has precedence over the URL.
    fn authorize(&self, mut request: Request<Bytes>) -> Request<Bytes> {
        if let Some(value) = &self.authorization {
            request.headers_mut().entry(AUTHORIZATION).or_insert_with(|| value.clone());
        }
        request
    }
}

impl From<Server> for Client {
    fn from(server: Server) -> Self {
        Self { server, target: Uri::default(), authorization: None, follows_redirects: false }
    }
}

/// The header value for basic authentication (RFC 7617).
pub fn basic_auth(user: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> HeaderValue {
    let pair = STANDARD.encode([user.as_ref(), b":", password.as_ref()].concat());
    let mut value =
        HeaderValue::try_from(format!("Basic {pair}")).expect("base64 is valid in a header");
    value.set_sensitive(true);
    value
}

/// The decoded user name and password of a URL.
fn credentials(uri: &Uri) -> Option<[Vec<u8>; 2]> {
    let (userinfo, _host) = uri.authority()?.as_str().rsplit_once('@')?;
    let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
    Some([user, password].map(|text| percent_decode_str(text).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_of_a_url_are_sent_but_never_shown() {
        let client = Client::new("http://ann:p%40ss@a.test?key=1", Route::Direct).unwrap();
        let request = client.request(Method::GET, HeaderMap::new(), Bytes::new());
        assert_eq!(request.headers()[AUTHORIZATION], "Basic YW5uOnBAc3M=");
        assert_eq!(request.uri(), "/?key=1");
        assert_eq!(&**client.server().url(), "http://a.test");
        for url in [
            "ftp://ann:hidden@a.test",
            "http://ann:hidden@a b/?hidden",
            "http://ann:hidden/@a.test",
        ] {
            let error = Client::new(url, Route::Direct).unwrap_err().to_string();
            assert!(!error.contains("hidden"), "{error}");
        }
    }
}
