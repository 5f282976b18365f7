//! The HTTP client for DNS providers' APIs, with helpers for JSON responses, forms and record names.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, Method, Response, StatusCode};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use pontoon_base::backoff::Backoff;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_http::retry_after;
use pontoon_upstream::outbound::{Client, Route};
use pontoon_upstream::{BuildError, FetchError};
use serde_json::Value;

/// How often a JSON call is retried after the status 429 or 503.
const RETRIES: u32 = 3;
/// The longest delay before a retry, even if `Retry-After` asks for more.
const DELAY_MAX: Duration = Duration::from_mins(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), DELAY_MAX);
/// The largest response that is read. It is generous, because some providers list a whole zone in one response.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
/// How many characters of a response an error message quotes.
const EXCERPT_MAX: usize = 512;
/// The characters that are percent-encoded in a complete URL.
const NOT_IN_URL: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'`');
const JSON: &str = "application/json";
pub(super) const FORM: &str = "application/x-www-form-urlencoded";

/// An API server, and the headers for all requests to it.
pub(super) struct Api {
    base: String,
    timeout: Duration,
    headers: Vec<(&'static str, String)>,
    /// Whether requests use the HTTP proxy of the environment.
    route: Route,
    retries: u32,
}

/// Request headers, as pairs of name and value.
pub(super) type Headers<'a> = &'a [(&'static str, &'a str)];

impl Api {
    pub(super) fn new(base: &str, timeout: Duration, headers: Headers<'_>) -> Self {
        let headers = [("accept", JSON), ("content-type", JSON)].iter().chain(headers);
        Self {
            base: base.trim().trim_end_matches('/').to_owned(),
            timeout,
            headers: headers.map(|&(name, value)| (name, value.to_owned())).collect(),
            route: Route::EnvironmentOrAll,
            retries: RETRIES,
        }
    }

    /// Bypasses any HTTP proxy. This is for a cloud's metadata service, which only this machine can reach.
    pub(super) fn without_proxy(self) -> Self {
        Self { route: Route::Direct, ..self }
    }

    /// Turns off retries, for callers whose request may be outdated after a delay.
    pub(super) fn without_retries(self) -> Self {
        Self { retries: 0, ..self }
    }

    pub(super) fn base(&self) -> &str {
        &self.base
    }

    /// Makes a JSON call. An empty response counts as an empty object. `body` is sent unless it is null.
    pub(super) async fn json(
        &self,
        method: Method,
        path: &str,
        headers: Headers<'_>,
        body: &Value,
    ) -> Result<Value, ApiError> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut retries = 0..self.retries;
        let text = loop {
            match (self.send(method.clone(), path, headers, body.clone()).await, retries.next()) {
                (Err(ApiError::Status { status: 429 | 503, retry_after, .. }), Some(retry)) => {
                    let delay = retry_after.unwrap_or_else(|| BACKOFF.delay(retry));
                    tokio::time::sleep(delay.min(DELAY_MAX)).await;
                }
                (result, _) => break result?.into_body(),
            }
        };
        serde_json::from_str(if text.trim().is_empty() { "{}" } else { &text })
            .map_err(|_error| format!("the response is not JSON: {}", excerpt(&text)).into())
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.json(Method::GET, path, &[], &Value::Null).await
    }

    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, ApiError> {
        self.json(Method::POST, path, &[], body).await
    }

    /// Sends `body` as `media_type`, without retries, and returns the body of the response as text.
    pub(super) async fn text(
        &self,
        method: Method,
        path: &str,
        media_type: &str,
        body: String,
    ) -> Result<String, ApiError> {
        let content_type = (!body.is_empty()).then_some(("content-type", media_type));
        Ok(self.send(method, path, content_type.as_slice(), body).await?.into_body())
    }

    /// Sends one request. A status other than 2xx is an error.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        headers: Headers<'_>,
        body: String,
    ) -> Result<Response<String>, ApiError> {
        let url = utf8_percent_encode(&format!("{}{path}", self.base), NOT_IN_URL).to_string();
        let client = Client::new(&url, self.route.clone())?;
        let request = client.request(method, self.header_map(headers)?, body.into());
        let response = client.fetch(request, self.timeout, RESPONSE_BYTES_MAX).await?;
        let response = response.map(|body| String::from_utf8_lossy(&body).into_owned());
        match response.status() {
            status if status.is_success() => Ok(response),
            StatusCode::UNAUTHORIZED => Err(ApiError::Credentials),
            status => Err(ApiError::Status {
                status: status.as_u16(),
                retry_after: retry_after(response.headers()),
                body: excerpt(response.body()),
            }),
        }
    }

    /// Builds the headers of a request. Those in `extra` override the common ones.
    fn header_map(&self, extra: Headers<'_>) -> Result<HeaderMap, String> {
        let common = self.headers.iter().map(|(name, value)| (*name, value.as_str()));
        let mut headers = HeaderMap::new();
        for (name, value) in common.chain(extra.iter().copied()) {
            let invalid = |_error| format!("the value for the header `{name}` is invalid");
            headers.insert(name, HeaderValue::from_str(value).map_err(invalid)?);
        }
        Ok(headers)
    }
}

fn excerpt(body: &str) -> String {
    body.trim().chars().take(EXCERPT_MAX).collect()
}

/// Why a call has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error(transparent)]
    Url(#[from] BuildError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error("the provider does not accept the credentials")]
    Credentials,
    #[error("HTTP {status}: {body}")]
    Status { status: u16, retry_after: Option<Duration>, body: String },
    #[error("{0}")]
    Other(String),
}

impl ApiError {
    /// Whether the provider responded with the status 404.
    pub(super) fn is_not_found(&self) -> bool {
        matches!(self, Self::Status { status: 404, .. })
    }

    /// Whether the body of the provider's error response contains `text` in its first [`EXCERPT_MAX`] characters. The
    /// body of a 401 is not kept, so it never matches.
    pub(super) fn contains(&self, text: &str) -> bool {
        matches!(self, Self::Status { body, .. } if body.contains(text))
    }
}

impl From<String> for ApiError {
    fn from(reason: String) -> Self {
        Self::Other(reason)
    }
}

impl From<ApiError> for String {
    fn from(error: ApiError) -> Self {
        error.to_string()
    }
}

/// Returns the access token and its lifetime from the response of an OAuth token endpoint (RFC 6749 §5.1). The default
/// lifetime is five minutes.
pub(super) fn parse_token_response(response: &Value) -> Result<(String, Duration), String> {
    let token = response.get("access_token").and_then(Value::as_str);
    let token = token.ok_or("no token was given")?.to_owned();
    // Some servers send the number as a string.
    let lifetime = response.get("expires_in").map_or_default(ToString::to_string);
    let lifetime = lifetime.trim_matches('"').parse().unwrap_or(300);
    Ok((token, Duration::from_secs(lifetime)))
}

/// Returns `name` relative to `zone`. For the zone's apex, that is the empty string.
pub(super) fn relative_name<'a>(name: &'a str, zone: &str) -> &'a str {
    let name = name.trim_end_matches('.');
    let zone = zone.trim_end_matches('.');
    name.strip_suffix(zone).map_or(name, |rest| rest.trim_end_matches('.'))
}

/// Returns the string at a JSON pointer (RFC 6901), or an empty string if there is none.
pub(super) fn text_at<'a>(response: &'a Value, pointer: &str) -> &'a str {
    response.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// Yields the elements of the array at a JSON pointer, or nothing if there is no array.
pub(super) fn list_at<'a>(response: &'a Value, pointer: &str) -> impl Iterator<Item = &'a Value> {
    response.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
}

/// Percent-encodes one component of a URL or a form.
pub(super) fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, NOT_IN_QUERY_VALUE).to_string()
}

/// Encodes `fields` as a form or a query string.
pub(super) fn encode_form(fields: &[(&str, &str)]) -> String {
    let fields =
        fields.iter().map(|(name, value)| format!("{}={}", url_encode(name), url_encode(value)));
    fields.collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_has_a_name_in_its_zone() {
        assert_eq!(relative_name("_acme-challenge.a.test.", "a.test."), "_acme-challenge");
        assert_eq!(relative_name("_acme-challenge.b.a.test.", "a.test"), "_acme-challenge.b");
        assert_eq!(relative_name("a.test.", "a.test."), "");
        assert_eq!(encode_form(&[("a", "b c"), ("d", "&")]), "a=b%20c&d=%26");
    }
}
