//! Keeps the request's head as the client sent it, for middlewares that must not depend on the edits of others.
//!
//! Copying the head has a cost, so each route declares its [`Needs`]: whether a middleware reads the [`Original`] head,
//! and which query parameters hold credentials that must be redacted from logs and traces.

use std::borrow::Cow;
use std::sync::Arc;

use ::http::header::{HOST, LOCATION, REFERER};
use ::http::uri::PathAndQuery;
use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use percent_encoding::percent_decode_str;

use super::Exchange;

/// The head of a request before any middleware has edited it. The entry point has already normalized the path, and has
/// removed the `X-Forwarded-*` headers unless they came from a trusted proxy.
#[derive(Clone, Copy)]
pub struct Original<'a> {
    pub method: &'a Method,
    pub uri: &'a Uri,
    pub headers: &'a HeaderMap,
    pub(crate) over_tls: bool,
}

impl<'a> Original<'a> {
    /// The path and the query.
    pub fn target(self) -> &'a str {
        self.uri.path_and_query().map_or("/", PathAndQuery::as_str)
    }

    /// The `Host` header with its port, or an empty string if the client sent none.
    pub fn host(self) -> &'a str {
        self.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default()
    }

    /// The host in the client's address bar: a trusted proxy's `X-Forwarded-Host` if it is valid, and otherwise `Host`.
    pub fn public_host(self) -> &'a str {
        let forwarded = self.headers.get("x-forwarded-host").and_then(|line| line.to_str().ok());
        let is_host_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
        forwarded
            .and_then(|hosts| hosts.split(',').next())
            .map(str::trim)
            .filter(|host| !host.is_empty() && host.bytes().all(is_host_byte))
            .unwrap_or_else(|| self.host())
    }

    /// The scheme that the client used. It is also `https` if a trusted proxy has terminated TLS.
    pub fn scheme(self) -> &'static str {
        let forwarded = || self.headers.get("x-forwarded-proto").map(HeaderValue::as_bytes);
        if self.over_tls || matches!(forwarded(), Some(b"https" | b"wss")) {
            "https"
        } else {
            "http"
        }
    }

    /// The prefix that has been removed from the path, according to all lines of `X-Forwarded-Prefix`.
    pub fn prefix(self) -> Cow<'a, str> {
        let lines = self.headers.get_all("x-forwarded-prefix").into_iter();
        let parts =
            lines.filter_map(|line| line.to_str().ok()).map(|part| part.trim_end_matches('/'));
        parts
            .filter(|part| part.starts_with('/'))
            .fold(Cow::Borrowed(""), |prefix, part| prefix + part)
    }
}

/// The owned copy of a head, from which an [`Original`] borrows.
pub(crate) struct SavedHead {
    method: Method,
    uri: Uri,
    headers: HeaderMap,
}

impl From<Original<'_>> for SavedHead {
    fn from(head: Original<'_>) -> Self {
        Self { method: head.method.clone(), uri: head.uri.clone(), headers: head.headers.clone() }
    }
}

/// Omits the headers and the query, which may hold credentials.
impl std::fmt::Debug for SavedHead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.method, self.uri.path())
    }
}

impl Exchange {
    /// Returns the saved head, which exists only if a middleware of the route declares [`Needs::ORIGINAL`].
    pub fn original(&self) -> Option<Original<'_>> {
        let SavedHead { method, uri, headers } = &**self.original.get()?;
        Some(Original { method, uri, headers, over_tls: self.connection.tls.is_some() })
    }
}

/// What the entry point has to do for a route before any middleware runs.
#[derive(Debug, Clone, Default)]
pub struct Needs {
    original: bool,
    /// The query parameters that carry credentials.
    credentials: Option<Arc<Vec<String>>>,
}

impl Needs {
    pub const NONE: Self = Self { original: false, credentials: None };
    /// Saves the head for [`super::Request::original`].
    pub const ORIGINAL: Self = Self { original: true, credentials: None };

    /// Like [`Self::ORIGINAL`], and also keeps the value of the query parameter `name` out of logs and traces. An empty
    /// name gives [`Self::NONE`].
    pub fn query_credential(name: &str) -> Self {
        if name.is_empty() {
            return Self::NONE;
        }
        Self { original: true, credentials: Some(Arc::new(vec![name.to_owned()])) }
    }

    /// Returns the union of both needs.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        self.original |= other.original;
        for name in other.credential_names() {
            if !self.credential_names().contains(name) {
                Arc::make_mut(self.credentials.get_or_insert_default()).push(name.clone());
            }
        }
        self
    }

    #[inline]
    pub fn wants_original(&self) -> bool {
        self.original
    }

    #[inline]
    pub fn wants_redaction(&self) -> bool {
        self.credentials.is_some()
    }

    fn credential_names(&self) -> &[String] {
        self.credentials.as_deref().map_or_default(Vec::as_slice)
    }

    /// Returns `query` with the values of credential parameters replaced by `REDACTED`.
    pub fn redact_query<'q>(&self, query: &'q str) -> Cow<'q, str> {
        if !self.wants_redaction() {
            return query.into();
        }
        let is_credential = |name: &str| {
            let decoded = percent_decode_str(name).decode_utf8_lossy();
            self.credential_names()
                .iter()
                .any(|known| known == name || known.eq_ignore_ascii_case(&decoded))
        };
        let pairs = query.split('&').map(|pair| match pair.split_once('=') {
            Some((name, _)) if is_credential(name) => format!("{name}=REDACTED"),
            _ => pair.to_owned(),
        });
        pairs.collect::<Vec<_>>().join("&").into()
    }

    /// Returns `url` with its credentials redacted, or `None` if it has none.
    pub fn redact_url(&self, url: &str) -> Option<String> {
        let (start, query) = url.split_once('?')?;
        let redacted = self.redact_query(query);
        (redacted != query).then(|| format!("{start}?{redacted}"))
    }

    /// Like [`Self::redact_url`], for a header that may repeat the URL of a request. Returns `None` for other headers.
    pub fn redact_header(&self, name: &HeaderName, value: &HeaderValue) -> Option<HeaderValue> {
        let is_url = name == REFERER
            || name == LOCATION
            || ["-uri", "-url"].iter().any(|end| name.as_str().ends_with(end));
        if !is_url {
            return None;
        }
        self.redact_url(&String::from_utf8_lossy(value.as_bytes()))?.parse().ok()
    }
}

impl FromIterator<Self> for Needs {
    fn from_iter<I: IntoIterator<Item = Self>>(items: I) -> Self {
        items.into_iter().fold(Self::NONE, |total, needs| total.and(&needs))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_values_of_credentials_are_redacted() {
        let needs: Needs = ["key", "", "jwt"].into_iter().map(Needs::query_credential).collect();
        let redacted = needs.redact_url("/a?key=1&monkey=2&%6Awt=3=&key=4&key").unwrap();
        assert_eq!(redacted, "/a?key=REDACTED&monkey=2&%6Awt=REDACTED&key=REDACTED&key");
        assert_eq!(needs.redact_url("/key=1?=2"), None);
    }

    #[test]
    fn a_forwarded_host_counts_only_if_it_is_a_host() {
        for (forwarded, expected) in [
            ("a.test:8443, b.test", "a.test:8443"),
            ("a.test/x", "inner"),
            ("me@a.test", "inner"),
            ("", "inner"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, HeaderValue::from_static("inner"));
            headers.insert("x-forwarded-host", HeaderValue::from_static(forwarded));
            let (method, uri) = (Method::GET, Uri::default());
            let head = Original { method: &method, uri: &uri, headers: &headers, over_tls: false };
            assert_eq!(head.public_host(), expected);
        }
    }
}
