//! The headers that are sent to the authenticator: the client's, and `X-Forwarded-*`.

use ::http::{HeaderMap, HeaderName, HeaderValue, Uri, header};
use pontoon_http::{Request, alias, fields, forwarded};
use pontoon_upstream::OUR_NAME;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_METHOD: HeaderName = HeaderName::from_static("x-forwarded-method");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Headers that are hop-by-hop, or are set again for the next hop. `Proxy-Authorization` is passed on, because the authenticator
/// may have requested it.
const NOT_PASSED_ON: [&str; 11] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "trailers",
    "transfer-encoding",
    "upgrade",
];

/// How far the client's `X-Forwarded-*` are trusted: the option `trustForwardHeader`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trust {
    /// All of them.
    All,
    /// None of them.
    None,
    /// Traefik's default: For, Proto, Method, Host and Uri are replaced, and the others are forwarded.
    Unsaid,
}

impl From<Option<bool>> for Trust {
    fn from(option: Option<bool>) -> Self {
        match option {
            Some(true) => Self::All,
            Some(false) => Self::None,
            None => Self::Unsaid,
        }
    }
}

/// Builds the headers of the request to the authenticator.
pub(super) struct RequestHeaders {
    pub(super) trust: Trust,
    /// The only headers that are passed on; `None`: all.
    pub(super) only: Option<Vec<HeaderName>>,
}

impl RequestHeaders {
    /// The headers of the request to the authenticator.
    pub(super) fn headers(&self, request: &Request) -> HeaderMap {
        let sent = request.headers();
        let mut headers = HeaderMap::new();
        for (name, value) in sent {
            let managed = forwarded::is_managed(name.as_str());
            if managed && alias::is_alias(name.as_str()) {
                // It would be ambiguous next to the value that is set below.
                continue;
            }
            let believed = self.trust == Trust::All && managed;
            let listed = self.only.as_ref().is_none_or(|only| only.contains(name));
            if (listed || believed) && !NOT_PASSED_ON.contains(&name.as_str()) {
                headers.append(name.clone(), value.clone());
            }
        }
        remove_listed(&mut headers, sent);
        if self.trust == Trust::None {
            forget_forwarded(&mut headers, request);
        }
        self.forwarded(&mut headers, request);
        self.introduce(&mut headers);
        headers
    }

    /// Adds a `User-Agent` if there is none, unless `trustForwardHeader` is set and all headers are forwarded. Removes an empty
    /// one.
    fn introduce(&self, headers: &mut HeaderMap) {
        if self.only.is_some() || self.trust == Trust::Unsaid {
            headers.entry(header::USER_AGENT).or_insert(OUR_NAME);
        }
        if headers.get(header::USER_AGENT).is_some_and(HeaderValue::is_empty) {
            headers.remove(header::USER_AGENT);
        }
    }

    fn forwarded(&self, headers: &mut HeaderMap, request: &Request) {
        let connection = &request.exchange().connection;
        let believed =
            |name: &HeaderName| if self.trust == Trust::All { given(request, name) } else { None };
        let chain = match self.trust {
            Trust::All => chain(request.headers(), &connection.remote_ip),
            Trust::None | Trust::Unsaid => connection.remote_ip.clone(),
        };
        headers.insert(&FORWARDED_FOR, chain);
        let method = HeaderValue::from_str(request.method().as_str()).ok();
        put(headers, &FORWARDED_METHOD, believed(&FORWARDED_METHOD).or(method));
        let scheme = if connection.tls.is_some() { "https" } else { "http" };
        let scheme = HeaderValue::from_static(scheme);
        put(headers, &FORWARDED_PROTO, believed(&FORWARDED_PROTO).or(Some(scheme)));
        let host = request.headers().get(header::HOST).cloned();
        if self.trust != Trust::Unsaid {
            let port = believed(&FORWARDED_PORT)
                .unwrap_or_else(|| forwarded::port(headers, host.as_ref(), connection));
            headers.insert(&FORWARDED_PORT, port);
        }
        put(headers, &FORWARDED_HOST, believed(&FORWARDED_HOST).or(host));
        put(headers, &FORWARDED_URI, believed(&FORWARDED_URI).or(target(request.uri())));
    }
}

fn put(headers: &mut HeaderMap, name: &HeaderName, value: Option<HeaderValue>) {
    match value {
        Some(value) => headers.insert(name, value),
        None => headers.remove(name),
    };
}

fn target(uri: &Uri) -> Option<HeaderValue> {
    HeaderValue::from_str(uri.path_and_query()?.as_str()).ok()
}

fn given(request: &Request, name: &HeaderName) -> Option<HeaderValue> {
    request.headers().get(name).filter(|value| !value.is_empty()).cloned()
}

/// Appends the client's address to `X-Forwarded-For`.
fn chain(headers: &HeaderMap, client: &HeaderValue) -> HeaderValue {
    let mut lines: Vec<&[u8]> = headers
        .get_all(&FORWARDED_FOR)
        .iter()
        .filter(|line| !line.is_empty())
        .map(HeaderValue::as_bytes)
        .collect();
    lines.push(client.as_bytes());
    // Values joined by a comma are a value again.
    HeaderValue::from_bytes(&lines.join(&b", "[..])).unwrap_or_else(|_error| client.clone())
}

/// Removes the headers that the client's `Connection` lists.
fn remove_listed(headers: &mut HeaderMap, sent: &HeaderMap) {
    let lines = sent.get_all(header::CONNECTION).iter();
    for name in lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b',')) {
        if let Ok(name) = HeaderName::from_bytes(name.trim_ascii()) {
            headers.remove(name);
        }
    }
}

/// Takes off all that speaks of the way here, in each spelling; the address is that of the connection.
fn forget_forwarded(headers: &mut HeaderMap, request: &Request) {
    let real_ip = headers.contains_key(&REAL_IP);
    fields::remove(headers, is_forwarding_header);
    if real_ip {
        headers.insert(&REAL_IP, request.exchange().connection.remote_ip.clone());
    }
}

/// `X-Forwarded-*`, `X-Real-Ip` and their aliases, which CGI-like servers take for the same.
fn is_forwarding_header(name: &HeaderName) -> bool {
    let name = alias::normalize(name.as_str());
    name.starts_with("x-forwarded-") || name == "x-real-ip"
}
