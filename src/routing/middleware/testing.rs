//! Helpers for unit tests of single middlewares: requests, and a mock service.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::sync::Arc;

use ::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_http::{
    Body, BodyError, Connection, Exchange, Handler, ProxyError, Request, Response, SharedHandler,
    TlsSession,
};
use pontoon_replica::limits::Limits;
use rustls_pki_types::CertificateDer;
use tokio::time::Instant;

use super::{Build, BuildContext, BuildError, Lookup, Next, Shared};

/// Finds one service, named `pages`, or nothing.
struct Known(Option<SharedHandler>);

impl Lookup for Known {
    fn middleware_options(&self, name: &str) -> Result<Arc<super::Options>, BuildError> {
        self.middleware(name).map(|_| Arc::default())
    }

    fn middleware(&self, name: &str) -> Result<Shared, BuildError> {
        Err(BuildError::Other(format!("middleware \"{name}\" does not exist")))
    }

    fn service(&self, name: &str) -> Result<SharedHandler, BuildError> {
        let missing = || BuildError::Other(format!("the service \"{name}\" does not exist"));
        self.0.clone().filter(|_| name == "pages").ok_or_else(missing)
    }
}

/// Builds a middleware named `test@file` that can refer to nothing.
pub(crate) fn built(options: &impl Build) -> Result<Shared, BuildError> {
    built_of(options, &Known(None), &Limits::alone())
}

/// Builds a middleware that can refer to a service named `pages`.
pub(crate) fn built_with(options: &impl Build, pages: SharedHandler) -> Result<Shared, BuildError> {
    built_of(options, &Known(Some(pages)), &Limits::alone())
}

/// Builds a middleware of a peer that shares its limits.
pub(crate) fn built_among(
    options: &impl Build,
    limits: &Arc<Limits>,
) -> Result<Shared, BuildError> {
    built_of(options, &Known(None), limits)
}

fn built_of(
    options: &impl Build,
    lookup: &Known,
    limits: &Arc<Limits>,
) -> Result<Shared, BuildError> {
    let (name, user, warnings) = ("test@file", "router@file", &RefCell::default());
    options.build(&BuildContext {
        name,
        user,
        lookup,
        limits,
        plugins: &Default::default(),
        warnings,
        effects: &RefCell::default(),
    })
}

/// The warnings from building a middleware.
pub(crate) fn warnings(options: &impl Build) -> Vec<String> {
    let (name, user, limits) = ("test@file", "router@file", &Limits::alone());
    let warnings = &RefCell::default();
    let context = BuildContext {
        name,
        user,
        lookup: &Known(None),
        limits,
        plugins: &Default::default(),
        warnings,
        effects: &RefCell::default(),
    };
    assert!(options.build(&context).is_ok(), "must be built");
    warnings.take()
}

/// The text of the error that building gives.
pub(crate) fn refused(options: &impl Build) -> String {
    built(options).err().expect("must be refused").to_string()
}

fn request_of(
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    tls: Option<TlsSession>,
) -> Request {
    let mut builder = ::http::Request::builder().method(method).uri(uri);
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    let client = SocketAddr::from(([192, 0, 2, 1], 4711));
    let connection = Connection::new(client, "web".into(), tls);
    let exchange = Exchange::new(Arc::new(connection), Instant::now());
    let parts = builder.body(()).unwrap().into_parts().0;
    Request::new(Box::new(parts), Body::Empty, Arc::new(exchange))
}

/// A request from 192.0.2.1 without TLS.
pub(crate) fn request(method: &str, uri: &str, headers: &[(&str, &str)]) -> Request {
    request_of(method, uri, headers, None)
}

/// A request from 192.0.2.1 over TLS.
pub(crate) fn secure(method: &str, uri: &str, headers: &[(&str, &str)]) -> Request {
    over_tls(method, uri, headers, Vec::new())
}

/// A GET from 192.0.2.1 over TLS, from a client that has shown certificates.
pub(crate) fn with_certificates(
    uri: &str,
    headers: &[(&str, &str)],
    chain: Vec<CertificateDer<'static>>,
) -> Request {
    over_tls("GET", uri, headers, chain)
}

fn over_tls(
    method: &str,
    uri: &str,
    headers: &[(&str, &str)],
    peer_certificates: Vec<CertificateDer<'static>>,
) -> Request {
    let session = TlsSession {
        version: "1.3",
        cipher: "TLS_AES_128_GCM_SHA256",
        server_name: None,
        options: "default".into(),
        peer_certificates,
    };
    request_of(method, uri, headers, Some(session))
}

/// A service that responds by calling a function.
pub(crate) struct Service<F>(F);

#[async_methods]
impl<F> Handler for Service<F>
where
    F: Fn(Request) -> Result<Response, ProxyError> + Send + Sync,
{
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        (self.0)(request)
    }
}

/// Wraps a function as a shared service.
pub(crate) fn service<F>(respond: F) -> SharedHandler
where
    F: Fn(Request) -> Result<Response, ProxyError> + Send + Sync + 'static,
{
    Arc::new(Service(respond))
}

/// Runs a request through `options` to a service that calls `respond`.
pub(crate) async fn run_with<F>(
    options: &impl Build,
    request: Request,
    respond: F,
) -> Result<Response, ProxyError>
where
    F: Fn(Request) -> Result<Response, ProxyError> + Send + Sync + 'static,
{
    let last = service(respond);
    built(options)?.handle(request, Next::directly(&last)).await
}

impl From<BuildError> for ProxyError {
    fn from(error: BuildError) -> Self {
        Self::Internal(error.to_string())
    }
}

/// A 200 response with an empty body.
#[expect(clippy::unnecessary_wraps, reason = "it stands for a service, which may fail")]
pub(crate) fn fine(_: Request) -> Result<Response, ProxyError> {
    Ok(Response::new(Body::Empty))
}

/// The request as the service receives it. Panics if it does not arrive.
pub(crate) async fn passed(options: &impl Build, request: Request) -> Request {
    let seen = Arc::new(Mutex::new(None));
    let keep = seen.clone();
    let outcome = run_with(options, request, move |request| {
        *keep.lock() = Some(request);
        Ok(Response::new(Body::Empty))
    })
    .await;
    let seen = seen.lock().take();
    seen.unwrap_or_else(|| panic!("not forwarded: {outcome:?}"))
}

/// A GET for `uri` on `example.com`, as the service receives it.
pub(crate) async fn forwarded(options: &impl Build, uri: &str) -> Request {
    passed(options, request("GET", uri, &[("host", "example.com")])).await
}

/// The client's response if the service returns 200.
pub(crate) async fn response(options: &impl Build, request: Request) -> Response {
    run_with(options, request, fine).await.unwrap_or_else(ProxyError::into_response)
}

/// A body of `ab` whose trailers have these names.
pub(crate) fn ending_in(names: &[&'static str]) -> Body {
    let trailers =
        names.iter().map(|name| (HeaderName::from_static(name), HeaderValue::from_static("t")));
    let parts: [Result<_, BodyError>; 2] =
        [Ok(Frame::data(Bytes::from("ab"))), Ok(Frame::trailers(trailers.collect()))];
    Body::stream(StreamBody::new(futures_util::stream::iter(parts)))
}

/// A header as text; empty where there is none.
pub(crate) fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).map_or("", |value| value.to_str().unwrap())
}

/// The whole body as text.
pub(crate) async fn text(body: Body) -> String {
    String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap()
}
