//! Shared by `redirectRegex` and `redirectScheme`: the requested URL, and the redirect response.

use ::http::{HeaderValue, Method, StatusCode, header};
use percent_encoding::{AsciiSet, utf8_percent_encode};
use pontoon_http::{ProxyError, Request, Response};

use super::{Next, status_response};

const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// The characters that Go escapes before a URL's query. Control characters are invalid in a URL.
const NOT_IN_URL: &AsciiSet = &AsciiSet::EMPTY
    .add(b' ')
    .add(b'"')
    .add(b'<')
    .add(b'>')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The parts of the requested URL.
pub(super) struct RequestedUrl<'a> {
    /// The entry point removed the header of a client that is not trusted, and set it from the connection.
    pub(super) forwarded_proto: Option<&'a str>,
    pub(super) over_tls: bool,
    /// `Host` with its port.
    pub(super) host: &'a str,
    /// Path and query.
    pub(super) target: &'a str,
}

impl<'a> RequestedUrl<'a> {
    pub(super) fn by(request: &'a Request) -> Self {
        let authority = request.uri().authority().map_or("", |authority| authority.as_str());
        Self {
            forwarded_proto: request
                .headers()
                .get(FORWARDED_PROTO)
                .and_then(|value| value.to_str().ok())
                .filter(|value| !value.is_empty()),
            over_tls: request.exchange().connection.tls.is_some(),
            host: request.host().unwrap_or(authority),
            target: request.written_target(),
        }
    }
}

/// Redirects to `new`, or passes the request on if that is already its URL.
pub(super) async fn to(
    new: String,
    old: &str,
    status: Status,
    request: Request,
    next: Next<'_>,
) -> Result<Response, ProxyError> {
    if new == old {
        return next.run(request).await;
    }
    let location = HeaderValue::try_from(escaped(&new))
        .map_err(|error| ProxyError::Internal(format!("redirecting: {error}")))?;
    let mut response = status_response(status.of(request.method()));
    response.headers_mut().insert(header::LOCATION, location);
    Ok(response)
}

/// `url` as Go writes it: a replacement may hold blanks and letters that a URL cannot.
fn escaped(url: &str) -> String {
    let escape = |text| utf8_percent_encode(text, NOT_IN_URL);
    match url.split_once('?') {
        Some((path, query)) => format!("{}?{query}", escape(path)),
        None => escape(url).to_string(),
    }
}

/// The status of a redirect.
#[derive(Debug, Clone, Copy)]
pub(super) enum Status {
    /// 302; 307 for other methods than GET.
    ForNow,
    /// 301; 308 for other methods than GET.
    ForGood,
    /// One status for all methods.
    Fixed(StatusCode),
}

impl Status {
    /// `code` counts where it is one of a redirect.
    pub(super) fn new(permanent: bool, code: u16) -> Self {
        match StatusCode::from_u16(code) {
            Ok(status) if status.is_redirection() => Self::Fixed(status),
            _ if permanent => Self::ForGood,
            _ => Self::ForNow,
        }
    }

    /// Only GET may lose its method on the way.
    fn of(self, method: &Method) -> StatusCode {
        match (self, method == Method::GET) {
            (Self::Fixed(status), _) => status,
            (Self::ForGood, true) => StatusCode::MOVED_PERMANENTLY,
            (Self::ForNow, true) => StatusCode::FOUND,
            (Self::ForGood, false) => StatusCode::PERMANENT_REDIRECT,
            (Self::ForNow, false) => StatusCode::TEMPORARY_REDIRECT,
        }
    }
}
