//! The parts of the authenticator's response that reach the server or the client: headers, cookies, or the whole response.

use ::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use ::regex::Regex;
use bytes::Bytes;
use pontoon_http::fields::canonical;
use pontoon_http::{Body, ProxyError, Request, Response, Template, alias};

use super::location::Base;
use crate::claimed::{Fields, Names, claim};
use crate::sanitize_header_value;

/// The authenticator must not change a request's destination, framing or protocol.
const KEPT: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// The response headers that are copied to the request: the options `authResponseHeaders` and `authResponseHeadersRegex`.
#[derive(Clone)]
pub(super) struct Copied {
    pub(super) names: Names,
    /// Matches names in Go's canonical form, such as `X-Auth-User`.
    pub(super) pattern: Option<Regex>,
}

impl Copied {
    /// Replaces the client's values of these headers with the authenticator's.
    pub(super) fn apply(
        &self,
        request: &mut Request,
        auth_response: &HeaderMap,
    ) -> Result<(), ProxyError> {
        if self.names.is_empty() && self.pattern.is_none() {
            return Ok(());
        }
        let given: Names =
            auth_response.keys().filter(|name| self.contains(name)).cloned().collect();
        claim(request, &Ours { copied: self.clone(), given: given.clone() }, |headers| {
            for name in given.iter() {
                for value in auth_response.get_all(name) {
                    headers.try_append(name.clone(), value.clone()).map_err(|_error| {
                        ProxyError::Internal(
                            "the authentication response has too many headers".to_owned(),
                        )
                    })?;
                }
            }
            Ok(())
        })
    }

    fn contains(&self, name: &HeaderName) -> bool {
        !KEPT.contains(name) && (self.names.has(name) || self.matches(name.as_str()))
    }

    fn matches(&self, name: &str) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| pattern.is_match(&canonical(name)))
    }
}

/// The configured names, and the matching ones in the response, because a pattern may match only one spelling of a name.
#[derive(Clone)]
struct Ours {
    copied: Copied,
    given: Names,
}

impl Fields for Ours {
    fn cover(&self, name: &HeaderName) -> bool {
        !KEPT.contains(name)
            && (self.copied.names.cover(name)
                || self.given.cover(name)
                || self.copied.matches(name.as_str())
                || self.copied.matches(&alias::normalize(name.as_str())))
    }
}

/// Cookies of the response that go to the client: option `addAuthCookiesToResponse`.
pub(super) struct Cookies {
    pub(super) names: Vec<String>,
    /// Adds the unlisted ones too.
    pub(super) passes_all: bool,
}

impl Cookies {
    /// The cookies of `auth_response` for the client. `None` if it sets no cookies, which leaves the client's response
    /// unchanged.
    pub(super) fn of(&self, auth_response: &HeaderMap) -> Option<Vec<HeaderValue>> {
        if (self.names.is_empty() && !self.passes_all)
            || !auth_response.contains_key(header::SET_COOKIE)
        {
            return None;
        }
        let set = auth_response.get_all(header::SET_COOKIE).iter();
        Some(set.filter(|line| self.passes_all || self.contains(line)).cloned().collect())
    }

    /// Puts `cookies` in the place of the server's of the listed names.
    pub(super) fn put(&self, response: &mut HeaderMap, cookies: Vec<HeaderValue>) {
        let own: Vec<HeaderValue> = response
            .get_all(header::SET_COOKIE)
            .iter()
            .filter(|line| !self.contains(line))
            .cloned()
            .collect();
        response.remove(header::SET_COOKIE);
        for line in own.into_iter().chain(cookies) {
            response.append(header::SET_COOKIE, line);
        }
    }

    fn contains(&self, line: &HeaderValue) -> bool {
        let name = line.as_bytes().split(|byte| *byte == b'=').next().unwrap_or_default();
        self.names.iter().any(|listed| listed.as_bytes() == name.trim_ascii())
    }
}

/// Builds the response for a rejected client.
pub(super) struct Refusal {
    /// Option `preserveLocationHeader`.
    pub(super) keeps_location: bool,
    /// The redirect to `sign_in` has the cookies of the 401.
    pub(super) passes_cookies: bool,
    /// Option `authSigninURL`.
    pub(super) sign_in: Option<Template>,
}

impl Refusal {
    /// The authenticator's own response, or a redirect to the sign-in page.
    pub(super) fn response(
        &self,
        auth_response: ::http::Response<Bytes>,
        request: &Request,
        base: &Base,
    ) -> Result<Response, ProxyError> {
        if let Some(url) = &self.sign_in
            && auth_response.status() == StatusCode::UNAUTHORIZED
        {
            let mut response = redirect(&url.expand(request))?;
            if self.passes_cookies {
                for cookie in auth_response.headers().get_all(header::SET_COOKIE) {
                    response.headers_mut().append(header::SET_COOKIE, cookie.clone());
                }
            }
            return Ok(response);
        }
        let (head, body) = auth_response.into_parts();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = head.status;
        *response.headers_mut() = head.headers;
        let headers = response.headers_mut();
        if *request.method() != Method::HEAD {
            headers.remove(header::CONTENT_LENGTH);
        }
        let location = headers.get(header::LOCATION).filter(|value| !value.is_empty());
        if let Some(location) = location.filter(|_| !self.keeps_location) {
            let unusable = || {
                ProxyError::Internal(
                    "the authentication response's Location is not a URL".to_owned(),
                )
            };
            let text = location.to_str().map_err(|_error| unusable())?;
            let absolute = base.resolve(text).ok_or_else(unusable)?;
            let value = HeaderValue::try_from(absolute).map_err(|_error| unusable())?;
            headers.insert(header::LOCATION, value);
        }
        Ok(response)
    }
}

fn redirect(url: &str) -> Result<Response, ProxyError> {
    let url = HeaderValue::try_from(sanitize_header_value(url))
        .map_err(|error| ProxyError::Internal(format!("where to sign in: {error}")))?;
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(header::LOCATION, url);
    Ok(response)
}
