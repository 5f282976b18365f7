//! Parses the heads (start line and headers) of requests and responses.
//!
//! httparse tokenizes a head. This module determines the body length, the host and keep-alive by RFC 9112, and rejects
//! anything ambiguous.
//!
//! Differs: requests are refused, not repaired, where a line ends without a carriage return or goes on in the next,
//! where `Content-Length` stands twice or beside `Transfer-Encoding`, where HTTP/1.0 has a `Transfer-Encoding`, where
//! the version is another than 1.0 and 1.1, and where the target has a fragment; an empty line before a
//! request is passed over; quotes and angle brackets in a query go on encoded. In responses, lines that are no fields are
//! left out, where Traefik answers 500.

use std::cell::RefCell;
use std::mem::MaybeUninit;

use bytes::{Buf, Bytes, BytesMut};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version, header};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};

use super::common;
use super::framing::Framing;
use crate::fields::ADDED_FIELDS;
use crate::path;

/// How large a head may be.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub head_bytes_max: usize,
    pub headers_max: usize,
}

/// Most fields that the map of headers can hold.
const HEADERS_MAX: usize = 16 * 1024;
/// Heads with more fields than this are parsed on the heap.
const HEADERS_ON_STACK: usize = 100;
/// Fields that a response may get on its way back: security headers, a cookie.
const ADDED_TO_RESPONSES: usize = 6;
/// What clients send as it is and `Uri` refuses.
const NOT_IN_URI: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');

/// Nothing but what is no ASCII is encoded.
const NOT_ASCII: &AsciiSet = &AsciiSet::EMPTY;

/// The error response to a request that is rejected before it reaches a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rejection {
    pub status: StatusCode,
    pub reason: &'static str,
    /// The client gets the reason, too, where Go tells it.
    pub shows_reason: bool,
}

const fn rejection(status: StatusCode, reason: &'static str) -> Rejection {
    Rejection { status, reason, shows_reason: false }
}

const fn bad_request(reason: &'static str) -> Rejection {
    rejection(StatusCode::BAD_REQUEST, reason)
}

const TOO_LARGE: Rejection =
    rejection(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "the request headers are too large");
/// Closes the connection, because the client may already have sent tunnel data.
const CONNECT_REJECTED: Rejection =
    rejection(StatusCode::NOT_IMPLEMENTED, "CONNECT is not supported");
const NO_HOST: Rejection =
    Rejection { shows_reason: true, ..bad_request("missing required Host header") };
const BAD_HOST: Rejection =
    Rejection { shows_reason: true, ..bad_request("malformed Host header") };

/// A request's head and what it says of the connection.
#[derive(Debug)]
pub struct RequestHead {
    pub parts: Box<Parts>,
    pub framing: Framing,
    pub keep_alive: bool,
    pub(crate) expect_continue: bool,
    /// Asks for another protocol.
    pub upgrade: bool,
}

/// A response's head and what it says of the connection.
#[derive(Debug)]
pub struct ResponseHead {
    pub status: StatusCode,
    pub version: Version,
    pub headers: HeaderMap,
    pub framing: Framing,
    pub keep_alive: bool,
}

/// Where a name and its value are in the head.
struct Field {
    name: (usize, usize),
    value: (usize, usize),
}

thread_local! {
    /// Reused by all heads of a thread.
    static FIELDS: RefCell<Vec<Field>> = const { RefCell::new(Vec::new()) };
}

/// The position of the subslice `part` in `whole`.
fn range_in(whole: &[u8], part: &[u8]) -> (usize, usize) {
    let start = part.as_ptr().addr().saturating_sub(whole.as_ptr().addr());
    (start, start + part.len())
}

fn record_fields(input: &[u8], headers: &[httparse::Header<'_>], fields: &mut Vec<Field>) {
    fields.clear();
    fields.extend(headers.iter().map(|header| Field {
        name: range_in(input, header.name.as_bytes()),
        value: range_in(input, header.value),
    }));
}

/// False if the end of the head is certainly missing. The first `scanned` bytes of `input` were searched before, so a head
/// that arrives byte by byte is not parsed repeatedly.
fn may_be_complete(input: &[u8], scanned: &mut usize) -> bool {
    let from = scanned.saturating_sub(3);
    let first = *scanned == 0;
    *scanned = input.len();
    let new = input.get(from..).unwrap_or_default();
    first || new.windows(3).any(|three| three == b"\n\r\n" || three.starts_with(b"\n\n"))
}

/// Every line of a head ends with CRLF. httparse has refused a CR without LF; this refuses the opposite.
/// Lines end before each field's name, before the empty line, and with it.
fn has_bare_line_feed(head: &[u8], fields: &[Field]) -> bool {
    let follows_crlf =
        |field: &Field| head.get(..field.name.0).is_some_and(|before| before.ends_with(b"\r\n"));
    !(head.ends_with(b"\r\n\r\n") && fields.iter().all(follows_crlf))
}

/// Takes a request's head from `input`; `None` where more is needed.
pub fn request(
    input: &mut BytesMut,
    scanned: &mut usize,
    limits: &Limits,
) -> Result<Option<RequestHead>, Rejection> {
    // RFC 9112, section 2.2: an empty line before the request line is ignored. One, not many.
    if *scanned == 0 && input.starts_with(b"\r\n") {
        input.advance(2);
    }
    match input.first() {
        None => return Ok(None),
        Some(b'\r') if input.len() == 1 => return Ok(None),
        Some(b'\r' | b'\n') => return Err(bad_request("empty request line")),
        Some(_) => {}
    }
    let line = if may_be_complete(input, scanned) {
        FIELDS.with_borrow_mut(|fields| match request_line(input, limits, fields) {
            Err(_) if escape_target(input) => request_line(input, limits, fields),
            line => line,
        })?
    } else {
        None
    };
    let Some(line) = line else {
        return if input.len() > limits.head_bytes_max { Err(TOO_LARGE) } else { Ok(None) };
    };
    *scanned = 0;
    if line.used > limits.head_bytes_max {
        return Err(TOO_LARGE);
    }
    let head = input.split_to(line.used).freeze();
    FIELDS.with_borrow(|fields| build_request(&head, line, fields)).map(Some)
}

/// Encodes a target that is no UTF-8, which httparse does not take. False where nothing was to be done.
fn escape_target(input: &mut BytesMut) -> bool {
    let end = input.iter().position(|&byte| byte == b'\n').unwrap_or(input.len());
    let (line, rest) = input.split_at(end);
    let method = line.split(|&byte| byte == b' ').next().unwrap_or_default();
    if !method.is_ascii() || std::str::from_utf8(line).is_ok() {
        return false;
    }
    let escaped = percent_encode(line, NOT_ASCII).to_string();
    *input = [escaped.as_bytes(), rest].concat().as_slice().into();
    true
}

struct RequestLine {
    used: usize,
    method: Method,
    target: (usize, usize),
    version: Version,
}

fn request_line(
    input: &[u8],
    limits: &Limits,
    fields: &mut Vec<Field>,
) -> Result<Option<RequestLine>, Rejection> {
    let mut note = |parsed: &httparse::Request<'_, '_>, used: usize| {
        record_fields(input, parsed.headers, fields);
        let method = parsed.method.unwrap_or_default().as_bytes();
        let target = parsed.path.unwrap_or_default().as_bytes();
        let method = Method::from_bytes(method).map_err(|_error| bad_request("invalid method"))?;
        let version = parse_version(parsed.version);
        Ok(RequestLine { used, method, target: range_in(input, target), version })
    };
    let mut space = [const { MaybeUninit::uninit() }; HEADERS_ON_STACK];
    let mut parsed = httparse::Request::new(&mut []);
    match parsed.parse_with_uninit_headers(input, &mut space) {
        Ok(httparse::Status::Partial) => return Ok(None),
        Ok(httparse::Status::Complete(used)) if parsed.headers.len() <= limits.headers_max => {
            return note(&parsed, used).map(Some);
        }
        Ok(httparse::Status::Complete(_)) => return Err(TOO_LARGE),
        Err(httparse::Error::TooManyHeaders) => {}
        Err(error) => return Err(rejection_for(error, input)),
    }
    let mut space = vec![httparse::EMPTY_HEADER; limits.headers_max.min(HEADERS_MAX)];
    let mut parsed = httparse::Request::new(&mut space);
    match parsed.parse(input) {
        Ok(httparse::Status::Partial) => Ok(None),
        Ok(httparse::Status::Complete(used)) => note(&parsed, used).map(Some),
        Err(httparse::Error::TooManyHeaders) => Err(TOO_LARGE),
        Err(error) => Err(rejection_for(error, input)),
    }
}

fn parse_version(minor: Option<u8>) -> Version {
    if minor == Some(0) { Version::HTTP_10 } else { Version::HTTP_11 }
}

fn rejection_for(error: httparse::Error, input: &[u8]) -> Rejection {
    match error {
        httparse::Error::Version if has_other_version(input) => Rejection {
            status: StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            reason: "unsupported protocol version",
            shows_reason: true,
        },
        httparse::Error::Version => bad_request("invalid protocol version"),
        httparse::Error::HeaderName => bad_request("invalid header name"),
        httparse::Error::HeaderValue => bad_request("invalid header value"),
        httparse::Error::NewLine => bad_request("invalid line end"),
        httparse::Error::TooManyHeaders => TOO_LARGE,
        httparse::Error::Status | httparse::Error::Token => bad_request("invalid request line"),
    }
}

/// Whether the request line has three parts, and the last has the form `HTTP/DIGIT.DIGIT`.
fn has_other_version(input: &[u8]) -> bool {
    let line = input.split(|byte| matches!(byte, b'\r' | b'\n')).next().unwrap_or_default();
    let mut parts = line.split(|&byte| byte == b' ').skip(2);
    let version = parts.next().and_then(|part| part.strip_prefix(b"HTTP/"));
    parts.next().is_none()
        && matches!(version, Some([major, b'.', minor])
            if major.is_ascii_digit() && minor.is_ascii_digit())
}

/// The headers that determine framing and keep-alive.
#[derive(Default)]
struct FramingHeaders {
    hosts: usize,
    lengths: usize,
    length: u64,
    lengths_differ: bool,
    codings: usize,
    chunked: bool,
    close: bool,
    keep_alive: bool,
    upgrade_listed: bool,
    upgrade: bool,
    expect_continue: bool,
    expect_other: bool,
    bad_length: bool,
}

impl FramingHeaders {
    fn record(&mut self, name: &HeaderName, value: &HeaderValue) {
        if *name == header::HOST {
            self.hosts += 1;
        } else if *name == header::CONTENT_LENGTH {
            match parse_length(value) {
                Some(length) => {
                    self.lengths_differ |= self.lengths > 0 && self.length != length;
                    self.length = length;
                }
                None => self.bad_length = true,
            }
            self.lengths += 1;
        } else if *name == header::TRANSFER_ENCODING {
            self.codings += 1;
            self.chunked = value.as_bytes().eq_ignore_ascii_case(b"chunked");
        } else if *name == header::CONNECTION {
            for option in value.as_bytes().split(|&byte| byte == b',').map(<[u8]>::trim_ascii) {
                self.close |= option.eq_ignore_ascii_case(b"close");
                self.keep_alive |= option.eq_ignore_ascii_case(b"keep-alive");
                self.upgrade_listed |= option.eq_ignore_ascii_case(b"upgrade");
            }
        } else if *name == header::UPGRADE {
            self.upgrade = true;
        } else if *name == header::EXPECT {
            let known = value.as_bytes().eq_ignore_ascii_case(b"100-continue");
            self.expect_continue |= known;
            self.expect_other |= !known && !value.is_empty();
        }
    }

    fn keeps_alive(&self, version: Version) -> bool {
        !self.close && (version != Version::HTTP_10 || self.keep_alive)
    }
}

/// A `Content-Length`: digits and nothing else.
pub fn parse_length(value: &HeaderValue) -> Option<u64> {
    let text = value.as_bytes();
    if text.is_empty() || text.len() > 19 || !text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let length = text.iter().fold(0, |length, digit| length * 10 + u64::from(digit - b'0'));
    i64::try_from(length).is_ok().then_some(length)
}

/// Joins a folded value into one line (RFC 9112, section 5.2). Only responses may have one.
fn unfold(value: &[u8]) -> Vec<u8> {
    let lines = value.split(|&byte| byte == b'\n').map(<[u8]>::trim_ascii);
    lines.collect::<Vec<_>>().join(b" ".as_slice())
}

/// `room`: how many fields the map will get besides.
fn collect(
    head: &Bytes,
    fields: &[Field],
    room: usize,
) -> Result<(HeaderMap, FramingHeaders), &'static str> {
    let mut map = HeaderMap::try_with_capacity(fields.len() + room)
        .map_err(|_error| "the request has too many headers")?;
    let mut facts = FramingHeaders::default();
    for field in fields {
        let name = head.get(field.name.0..field.name.1).unwrap_or_default();
        let name = common::parse(name)
            .or_else(|| HeaderName::from_bytes(name).ok())
            .ok_or("invalid header name")?;
        // httparse has cut the blanks before the value; those after it go here.
        let value = head.get(field.value.0..field.value.1).unwrap_or_default();
        let end = field.value.0 + value.trim_ascii_end().len();
        let value = super::value::parse(head.slice(field.value.0..end))
            .or_else(|| HeaderValue::from_bytes(&unfold(value)).ok())
            .ok_or("invalid header value")?;
        facts.record(&name, &value);
        map.try_append(name, value).map_err(|_error| "the request has too many headers")?;
    }
    Ok((map, facts))
}

fn build_request(
    head: &Bytes,
    line: RequestLine,
    fields: &[Field],
) -> Result<RequestHead, Rejection> {
    if has_bare_line_feed(head, fields) {
        return Err(bad_request("line feed without carriage return"));
    }
    if line.method == Method::CONNECT {
        return Err(CONNECT_REJECTED);
    }
    let (mut headers, facts) = collect(head, fields, ADDED_FIELDS).map_err(bad_request)?;
    let framing = request_framing(&facts, &line)?;
    check_host(&headers, &facts, line.version)?;
    if facts.expect_other {
        return Err(rejection(StatusCode::EXPECTATION_FAILED, "unknown expectation"));
    }
    let target = head.slice(line.target.0..line.target.1);
    let uri = parse_target(&target, &line.method, &mut headers)?;
    let mut parts = Box::new(http::Request::new(()).into_parts().0);
    parts.method = line.method;
    parts.uri = uri;
    parts.version = line.version;
    parts.headers = headers;
    Ok(RequestHead {
        keep_alive: facts.keeps_alive(line.version),
        expect_continue: facts.expect_continue && line.version == Version::HTTP_11,
        upgrade: facts.upgrade && facts.upgrade_listed && line.version == Version::HTTP_11,
        parts,
        framing,
    })
}

/// RFC 9112, section 6.3, without any of its leave to repair.
fn request_framing(facts: &FramingHeaders, line: &RequestLine) -> Result<Framing, Rejection> {
    if facts.bad_length || facts.lengths > 1 {
        return Err(bad_request("invalid Content-Length"));
    }
    Ok(if facts.codings > 0 {
        if facts.lengths > 0 {
            return Err(bad_request("both Content-Length and Transfer-Encoding"));
        }
        if line.version == Version::HTTP_10 {
            return Err(bad_request("Transfer-Encoding in HTTP/1.0"));
        }
        if facts.codings > 1 || !facts.chunked {
            return Err(rejection(StatusCode::NOT_IMPLEMENTED, "unsupported Transfer-Encoding"));
        }
        Framing::Chunked
    } else if facts.length > 0 {
        Framing::Length(facts.length)
    } else {
        Framing::Empty
    })
}

fn check_host(
    headers: &HeaderMap,
    facts: &FramingHeaders,
    version: Version,
) -> Result<(), Rejection> {
    match facts.hosts {
        0 if version == Version::HTTP_10 => Ok(()),
        0 => Err(NO_HOST),
        1 if crate::fields::host(headers).is_some_and(|host| is_host(host.as_bytes())) => Ok(()),
        1 => Err(BAD_HOST),
        _ => Err(bad_request("duplicate Host header")),
    }
}

/// RFC 3986, `host [ ":" port ]`. Empty where the target has no host.
fn is_host(text: &[u8]) -> bool {
    let (name, port) = match text.iter().rposition(|&byte| byte == b':') {
        Some(colon) if !text.ends_with(b"]") => text.split_at(colon),
        _ => (text, &b""[..]),
    };
    let port_is_good = port.iter().skip(1).all(u8::is_ascii_digit) && port.len() <= 6;
    let name_is_good = match name.strip_prefix(b"[") {
        Some(address) => address.strip_suffix(b"]").is_some_and(|address| {
            !address.is_empty()
                && address.iter().all(|byte| {
                    byte.is_ascii_alphanumeric()
                        || matches!(byte, b':' | b'.' | b'%' | b'-' | b'_' | b'~')
                })
        }),
        None => name.iter().all(|byte| {
            byte.is_ascii_alphanumeric()
                || matches!(byte, b'!' | b'$'..=b'.' | b';' | b'=' | b'_' | b'~')
        }),
    };
    port_is_good && name_is_good
}

/// RFC 9112, section 3.2: the forms, each where it belongs.
fn parse_target(
    target: &Bytes,
    method: &Method,
    headers: &mut HeaderMap,
) -> Result<Uri, Rejection> {
    if path::is_too_long(target) {
        return Err(rejection(StatusCode::URI_TOO_LONG, "the request path is too long"));
    }
    // A fragment is never sent; `Uri` would cut it in silence, and others would not.
    if target.contains(&b'#') {
        return Err(bad_request("fragment in the request target"));
    }
    if target.starts_with(b"/") {
        let origin = origin_form(target).ok_or(bad_request("invalid request target"))?;
        return Ok(Uri::from(origin));
    }
    let uri = Uri::from_maybe_shared(target.clone());
    let uri = uri.map_err(|_error| bad_request("invalid request target"))?;
    match uri.path() {
        "*" if *method == Method::OPTIONS && target.starts_with(b"*") => Ok(uri),
        _ => origin_of_absolute(uri, headers),
    }
}

/// Path and query of a target that begins with a slash, over any version of HTTP. `?query=up>0` and bytes that are no UTF-8:
/// Go takes what is visible, and means the same by it as by its escape. `None` for control characters and fragments.
pub fn origin_form(target: &Bytes) -> Option<PathAndQuery> {
    let is_odd = |byte: &u8| byte.is_ascii_control() || *byte == b'#';
    if !target.starts_with(b"/") || target.iter().any(is_odd) {
        return None;
    }
    path::target(target.clone())
        .or_else(|_error| path::target(percent_encode(target, NOT_IN_URI).to_string().into()))
        .ok()
}

/// RFC 9112, section 3.2.2: the authority of an absolute target replaces `Host`.
fn origin_of_absolute(uri: Uri, headers: &mut HeaderMap) -> Result<Uri, Rejection> {
    let parts = uri.into_parts();
    let known = parts.scheme.as_ref().is_some_and(|scheme| {
        *scheme == http::uri::Scheme::HTTP || *scheme == http::uri::Scheme::HTTPS
    });
    let authority = parts.authority.filter(|it| known && is_host(it.as_str().as_bytes()));
    let Some(authority) = authority else {
        return Err(bad_request("invalid request target"));
    };
    let host =
        HeaderValue::from_str(authority.as_str()).map_err(|_error| bad_request("invalid Host"))?;
    headers.insert(header::HOST, host);
    let path = parts.path_and_query.unwrap_or(PathAndQuery::from_static("/"));
    if !path.as_str().starts_with('/') {
        let path = format!("/{}", path.as_str());
        return Uri::try_from(path).map_err(|_error| bad_request("invalid request target"));
    }
    Ok(Uri::from(path))
}

/// A response head that violates RFC 9112 or a limit, with the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidResponse(pub &'static str);

/// Takes a response's head from `input`; `None` where more is needed. `method` is the request's.
pub fn response(
    input: &mut BytesMut,
    scanned: &mut usize,
    limits: &Limits,
    method: &Method,
) -> Result<Option<ResponseHead>, InvalidResponse> {
    let line = if may_be_complete(input, scanned) {
        FIELDS
            .with_borrow_mut(|fields| status_line(input, limits, fields))
            .map_err(InvalidResponse)?
    } else {
        None
    };
    let too_large = InvalidResponse("the response headers are too large");
    let Some((used, status, version)) = line else {
        return if input.len() > limits.head_bytes_max { Err(too_large) } else { Ok(None) };
    };
    *scanned = 0;
    if used > limits.head_bytes_max {
        return Err(too_large);
    }
    let head = input.split_to(used).freeze();
    let (mut headers, facts) = FIELDS
        .with_borrow(|fields| collect(&head, fields, ADDED_TO_RESPONSES))
        .map_err(InvalidResponse)?;
    let framing =
        response_framing(&mut headers, &facts, method, status, version).map_err(InvalidResponse)?;
    let keep_alive = facts.keeps_alive(version)
        && framing != Framing::UntilClose
        // Both at once: RFC 9112 lets it be read as chunked, but then the connection ends.
        && (facts.codings == 0 || facts.lengths == 0);
    Ok(Some(ResponseHead { status, version, headers, framing, keep_alive }))
}

fn status_line(
    input: &[u8],
    limits: &Limits,
    fields: &mut Vec<Field>,
) -> Result<Option<(usize, StatusCode, Version)>, &'static str> {
    let mut note = |parsed: &httparse::Response<'_, '_>, used: usize| {
        record_fields(input, parsed.headers, fields);
        let status = StatusCode::from_u16(parsed.code.unwrap_or_default())
            .map_err(|_error| "invalid status code")?;
        Ok(Some((used, status, parse_version(parsed.version))))
    };
    // As Go's client: what nginx makes of a long policy in several lines is read, what is no field is left out.
    let mut config = httparse::ParserConfig::default();
    config.allow_obsolete_multiline_headers_in_responses(true);
    config.allow_multiple_spaces_in_response_status_delimiters(true);
    config.ignore_invalid_headers_in_responses(true);
    let mut space = [const { MaybeUninit::uninit() }; HEADERS_ON_STACK];
    let mut parsed = httparse::Response::new(&mut []);
    match config.parse_response_with_uninit_headers(&mut parsed, input, &mut space) {
        Ok(httparse::Status::Partial) => return Ok(None),
        Ok(httparse::Status::Complete(used)) => return note(&parsed, used),
        Err(httparse::Error::TooManyHeaders) => {}
        Err(error) => return Err(response_error(error)),
    }
    let mut space = vec![httparse::EMPTY_HEADER; limits.headers_max.min(HEADERS_MAX)];
    let mut parsed = httparse::Response::new(&mut space);
    match config.parse_response(&mut parsed, input) {
        Ok(httparse::Status::Partial) => Ok(None),
        Ok(httparse::Status::Complete(used)) => note(&parsed, used),
        Err(error) => Err(response_error(error)),
    }
}

fn response_error(error: httparse::Error) -> &'static str {
    match error {
        httparse::Error::HeaderName => "invalid header name in the response",
        httparse::Error::HeaderValue => "invalid header value in the response",
        httparse::Error::NewLine => "invalid line end in the response",
        httparse::Error::Status | httparse::Error::Token => "invalid status line",
        httparse::Error::TooManyHeaders => "the response has too many headers",
        httparse::Error::Version => "the response is not HTTP/1",
    }
}

fn response_framing(
    headers: &mut HeaderMap,
    facts: &FramingHeaders,
    method: &Method,
    status: StatusCode,
    version: Version,
) -> Result<Framing, &'static str> {
    if facts.bad_length || facts.lengths_differ {
        return Err("invalid Content-Length in the response");
    }
    if facts.lengths > 1 {
        headers.insert(header::CONTENT_LENGTH, HeaderValue::from(facts.length));
    }
    let bodiless = status.is_informational()
        || status == StatusCode::NO_CONTENT
        || status == StatusCode::NOT_MODIFIED
        || *method == Method::HEAD;
    if facts.codings > 0 {
        headers.remove(header::TRANSFER_ENCODING);
        if bodiless {
            return Ok(Framing::Empty);
        }
        if facts.codings > 1 || !facts.chunked || version == Version::HTTP_10 {
            return Err("unsupported Transfer-Encoding in the response");
        }
        headers.remove(header::CONTENT_LENGTH);
        return Ok(Framing::Chunked);
    }
    if bodiless {
        return Ok(Framing::Empty);
    }
    Ok(if facts.lengths > 0 { Framing::Length(facts.length) } else { Framing::UntilClose })
}

#[cfg(test)]
mod tests;
