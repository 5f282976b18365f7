//! What of the authenticator's answer reaches the server and the client: headers, cookies, or the answer itself.

use ::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use ::regex::Regex;
use bytes::Bytes;
use pontoon_http::fields::canonical;
use pontoon_http::{Body, ProxyError, Request, Response, Template, alias};

use super::location::Base;
use crate::claimed::{Fields, Names, claim};
use crate::in_a_header;

/// Whose message it is, where it ends and what it turns into is not for the authenticator to say.
const KEPT: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::HOST,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// Headers of the answer that go on to the server: options `authResponseHeaders` and `authResponseHeadersRegex`.
#[derive(Clone)]
pub(super) struct Copied {
    pub(super) names: Names,
    /// Looks at names as Go writes them, `X-Auth-User`.
    pub(super) pattern: Option<Regex>,
}

impl Copied {
    /// Takes what the client says in these headers off the request, and puts the answer's.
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

/// What the options name, and what the answer has of it: a pattern may know only one of a name's spellings.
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

/// Cookies of the answer that go to the client: option `addAuthCookiesToResponse`.
pub(super) struct Cookies {
    pub(super) names: Vec<String>,
    /// Adds the unlisted ones too.
    pub(super) passes_all: bool,
}

impl Cookies {
    /// The cookies of `auth_response` that the client gets. `None` where the response stays as it is: the answer sets none at
    /// all.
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

/// What a client gets that may not pass.
pub(super) struct Refusal {
    /// Option `preserveLocationHeader`.
    pub(super) keeps_location: bool,
    /// The redirect to `sign_in` has the cookies of the 401.
    pub(super) passes_cookies: bool,
    /// Option `authSigninURL`.
    pub(super) sign_in: Option<Template>,
}

impl Refusal {
    /// The authenticator's own answer, or a redirect to where one can sign in.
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
    let url = HeaderValue::try_from(in_a_header(url))
        .map_err(|error| ProxyError::Internal(format!("where to sign in: {error}")))?;
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::FOUND;
    response.headers_mut().insert(header::LOCATION, url);
    Ok(response)
}
