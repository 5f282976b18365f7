//! Bodies that the gateway reads whole, within limits, and the answers that it gives itself.

use std::borrow::Cow;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, EXPECT, RETRY_AFTER};
use ::http::{HeaderMap, HeaderValue, Method, StatusCode, Version};
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use percent_encoding::percent_decode_str;
use pontoon_ai_formats::json::{self, Members};
use pontoon_ai_formats::{Call, Failure, Format, GeminiMethod, gemini_call};
use pontoon_http::held::{self, Buffer, Exhausted, Lease, Purpose};
use pontoon_http::{Body, BodyError, ProxyError, Reason, Request, Response};
use pontoon_observe::Protocol;
use pontoon_router::ModelReader;

use crate::encoding::{self, Encoding};
use crate::form::{self, Form};

/// What providers take, pictures included.
pub const REQUEST_BYTES: usize = 32 << 20;
/// A full batch of embeddings, as numbers.
const ANSWER_BYTES_MAX: usize = 128 << 20;
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const EVENTS: HeaderValue = HeaderValue::from_static("text/event-stream");

/// `hub.aigateway.maxRequestBodySize`
pub(crate) static AI_BYTES_MAX: AtomicUsize = AtomicUsize::new(REQUEST_BYTES);
/// `hub.mcpgateway.maxRequestBodySize`
pub(crate) static MCP_BYTES_MAX: AtomicUsize = AtomicUsize::new(REQUEST_BYTES);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("is larger than {0} bytes")]
    TooLarge(usize),
    #[error("cannot be buffered: {0}")]
    Exhausted(#[from] Exhausted),
    #[error("was aborted: {0}")]
    Broken(#[from] BodyError),
    #[error("does not match its Content-Encoding: {0}")]
    Undecodable(#[from] io::Error),
}

async fn gather(mut body: Body, limit: usize, lease: Lease) -> Result<Bytes, Error> {
    match held::read_all(&mut body, limit, lease).await {
        Ok(bytes) => bytes.ok_or(Error::TooLarge(limit)),
        Err(held::Error::Exhausted(error)) => Err(error.into()),
        Err(held::Error::Aborted(error)) => Err(error.into()),
    }
}

/// Off the core, because a few kilobytes can decode to `limit`.
async fn decode(
    bytes: Bytes,
    encoding: Encoding,
    limit: usize,
    lease: Lease,
) -> Result<Bytes, Error> {
    let decoded = tokio::task::spawn_blocking(move || {
        let (mut decoder, mut all) = (encoding.decoder(&bytes)?, Buffer::new(lease));
        let mut piece = vec![0; 32 << 10];
        loop {
            match decoder.read(&mut piece)? {
                0 => return Ok(all.take()),
                length if all.len() + length > limit => return Err(Error::TooLarge(limit)),
                length => all.push(piece.get(..length).unwrap_or_default())?,
            }
        }
    });
    decoded.await.map_err(io::Error::other)?
}

fn is_encoded(headers: &HeaderMap) -> bool {
    headers.get_all(CONTENT_ENCODING).iter().any(|encoding| encoding != "identity")
}

/// The body of a request, which keeps it. A compressed one is replaced by its content, so that upstreams get what guards have seen.
pub(crate) async fn of_request(
    request: &mut Request,
    limit: &AtomicUsize,
) -> Result<Bytes, Failure> {
    let failure = |error: Error| match &error {
        Error::TooLarge(_) => Failure::new(
            413,
            "request_too_large",
            format!("the body {error}, the gateway's maxRequestBodySize"),
        ),
        Error::Exhausted(_) => Failure::new(503, "overloaded", format!("the body {error}")),
        Error::Broken(_) | Error::Undecodable(_) => Failure::invalid(format!("the body {error}")),
    };
    let (encoding, limit) = (Encoding::of(request.headers())?, limit.load(Relaxed));
    let lease = Lease::new(request.exchange(), Purpose::Required);
    let mut bytes = gather(request.take_body(), limit, lease.another()).await.map_err(failure)?;
    if let Some(encoding) = encoding.filter(|_| !bytes.is_empty()) {
        bytes = decode(bytes, encoding, limit, lease).await.map_err(failure)?;
        request.headers_mut().remove(CONTENT_ENCODING);
        if let Some(length) = request.headers_mut().get_mut(CONTENT_LENGTH) {
            *length = bytes.len().into();
        }
    }
    request.replace_body(bytes.clone().into());
    Ok(bytes)
}

pub async fn call(request: &mut Request, format: Format) -> Result<Call, Failure> {
    let bytes = of_request(request, &AI_BYTES_MAX).await?;
    let is_current = |Parsed(call): &Parsed| {
        call.format == format && call.bytes.as_ptr_range() == bytes.as_ptr_range()
    };
    match request.extensions_mut().remove().filter(is_current) {
        Some(Parsed(call)) => Ok(call),
        None => parse(request, format, bytes),
    }
}

/// Among a request's extensions: saves the next [`call`] from parsing a body that has not changed.
#[derive(Clone)]
struct Parsed(Call);

pub(crate) fn remember(request: &mut Request, call: &Call) {
    // The others take their model from the path or from a form.
    if !matches!(call.format, Format::Gemini | Format::Custom)
        && (call.format != Format::Embeddings || gemini_address(request).is_none())
    {
        request.extensions_mut().insert(Parsed(call.clone()));
    }
}

fn parse(request: &Request, format: Format, bytes: Bytes) -> Result<Call, Failure> {
    if format == Format::Custom && form::is_upload(request) {
        let model = Form::parse(request.headers(), bytes.clone())?.model();
        return Call::opaque(bytes).addressed(&model, false);
    }
    let Some((model, streams)) = gemini_address(request) else { return Call::parse(format, bytes) };
    // The member `input` tells OpenAI's embeddings from Gemini's.
    if format == Format::Embeddings && Members::parse(&bytes)?.raw("input").is_some() {
        return Err(Failure::invalid("this endpoint takes `content` or `requests`, not `input`"));
    }
    let call = Call { format, ..Call::parse(Format::Gemini, bytes)? };
    call.addressed(&model, streams && wants_events(request))
}

/// The model that a path of Gemini's format names, and whether it asks for a stream.
pub(crate) fn gemini_address(request: &Request) -> Option<(String, bool)> {
    gemini_call(&path(request))
        .map(|(model, method)| (model.to_owned(), method == GeminiMethod::Stream))
}

/// Otherwise Gemini streams one JSON array.
fn wants_events(request: &Request) -> bool {
    request.uri().query().unwrap_or_default().split('&').any(|pair| pair == "alt=sse")
}

/// As [`call`], for guards: they also look at what is no JSON.
pub(crate) async fn any_call(request: &mut Request, format: Format) -> Result<Call, Failure> {
    let bytes = of_request(request, &AI_BYTES_MAX).await?;
    if bytes.is_empty() || (format == Format::Custom && !json::may_be_object(&bytes)) {
        return Ok(Call::opaque(bytes));
    }
    parse(request, format, bytes)
}

/// False for what certainly has no JSON object as its body. The first bytes decide: many servers ignore the content type.
pub(crate) async fn may_have_object(request: &mut Request) -> Result<bool, ProxyError> {
    // The server of a gRPC stream may be the first to speak.
    let is_grpc =
        request.version() >= Version::HTTP_2 && Protocol::of(request.headers()) == Protocol::Grpc;
    if request.method() != Method::POST || is_grpc {
        return Ok(false);
    }
    let mut body = request.take_body();
    let Some(frame) = body.frame().await else { return Ok(false) };
    let (first, trailers) =
        match frame.map_err(|error| ProxyError::client_body(&error))?.into_data() {
            Ok(data) => (data, None),
            Err(frame) => (Bytes::new(), frame.into_trailers().ok()),
        };
    let may = encoding::may_be_object(request.headers(), &first);
    request.replace_body(if body.is_end_stream() && trailers.is_none() {
        first.into()
    } else {
        body.behind(first, trailers)
    });
    Ok(may)
}

/// Gives routing what the matcher `Model` compares.
pub const MODEL_READER: ModelReader = ModelReader::new(|request| Box::pin(model(request)));

/// Empty if the request names no model.
pub(crate) async fn model(request: &mut Request) -> Result<String, ProxyError> {
    if let Some((model, _)) = gemini_address(request) {
        return Ok(model);
    }
    let unread =
        |failure: Failure| ProxyError::Unread { status: status(&failure), reason: failure.message };
    if form::is_upload(request) {
        return Ok(call(request, Format::Custom).await.map_err(unread)?.model);
    }
    if !may_have_object(request).await? {
        return Ok(String::new());
    }
    match Members::parse(&of_request(request, &AI_BYTES_MAX).await.map_err(unread)?) {
        Ok(members) => Ok(members.get("model").unwrap_or_default()),
        Err(json::Error::Syntax(_)) => Ok(String::new()),
        Err(error) => Err(unread(error.into())),
    }
}

/// Gives a request another body, and has its answer come in a form that can be read.
pub(crate) fn forward(request: &mut Request, body: Bytes) {
    pontoon_http::accept_encoding::request_plain_response(request);
    let headers = request.headers_mut();
    headers.remove(EXPECT);
    if let Some(length) = headers.get_mut(CONTENT_LENGTH) {
        *length = body.len().into();
    }
    request.replace_body(body.into());
}

/// The body of an answer, which keeps it.
pub(crate) async fn of_response(response: &mut Response) -> Result<Bytes, Failure> {
    if is_encoded(response.headers()) {
        return Err(Failure::broken("the response uses a Content-Encoding that was not requested"));
    }
    let bytes =
        gather(std::mem::take(response.body_mut()), ANSWER_BYTES_MAX, Lease::default()).await;
    let bytes = bytes.map_err(|error| Failure::broken(format!("the response {error}")))?;
    *response.body_mut() = bytes.clone().into();
    Ok(bytes)
}

/// Gives an answer another body.
pub fn replace(response: &mut Response, body: impl FnOnce(Body) -> Body) {
    response.headers_mut().remove(CONTENT_LENGTH);
    *response.body_mut() = body(std::mem::take(response.body_mut()));
}

pub(crate) fn media_type(response: &Response) -> &str {
    response.headers().get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// True for events that can be read as they come.
pub(crate) fn is_stream(response: &Response) -> bool {
    let kind = media_type(response).get(..EVENTS.len());
    kind.is_some_and(|kind| kind.eq_ignore_ascii_case("text/event-stream"))
        && !is_encoded(response.headers())
}

/// The path as servers read it.
pub(crate) fn path(request: &Request) -> Cow<'_, str> {
    percent_decode_str(request.uri().path()).decode_utf8_lossy()
}

pub fn format(request: &Request) -> Format {
    Format::of_path(&path(request))
}

/// The format in which a client expects errors.
pub(crate) fn dialect(request: &Request) -> Format {
    match format(request) {
        _ if gemini_address(request).is_some() => Format::Gemini,
        Format::Custom if request.headers().contains_key("anthropic-version") => Format::Messages,
        format => format,
    }
}

pub fn answer(media_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

fn status(failure: &Failure) -> StatusCode {
    StatusCode::from_u16(failure.status).unwrap_or(StatusCode::BAD_GATEWAY)
}

pub fn refusal(format: Format, failure: Failure) -> Response {
    let mut response = answer(JSON, failure.body(format).to_string());
    *response.status_mut() = status(&failure);
    response.extensions_mut().insert(Reason(failure.message.into()));
    response
}

/// Tells an SDK when to ask again, and whether to do so by itself.
pub(crate) fn advise(response: &mut Response, wait: Duration, is_worth_it: bool) {
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    response.headers_mut().insert(RETRY_AFTER, seconds.max(1).into());
    if !is_worth_it {
        response.headers_mut().insert("x-should-retry", HeaderValue::from_static("false"));
    }
}

/// Whether `response` is the output of a model, which ends by itself.
pub fn is_completion(response: &Response) -> bool {
    response.extensions().get::<crate::meter::Served>().is_some()
}
