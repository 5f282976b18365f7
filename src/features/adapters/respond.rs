//! The responses that adapters make themselves.

use std::fmt::Display;

use http::header::{CONTENT_TYPE, LOCATION};
use http::{HeaderValue, StatusCode};
use pontoon_base::log_throttle;
use pontoon_http::{Body, Failure, FailureKind, Response};
use pontoon_middleware::{because, sanitize_header_value, status_response};
use tracing::error;

pub(crate) const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

/// Without a body; `reason` is for the log and the dashboard.
pub(crate) fn reject(status: StatusCode, reason: &'static str) -> Response {
    because(reason, empty(status))
}

pub(crate) fn page(status: StatusCode, media_type: HeaderValue, body: impl Into<Body>) -> Response {
    let mut response = empty(status).map(|_| body.into());
    response.headers_mut().insert(CONTENT_TYPE, media_type);
    response
}

pub(crate) fn redirect(status: StatusCode, location: &str) -> Response {
    let mut response = status_response(status);
    response.headers_mut().extend(header_value(location).map(|value| (LOCATION, value)));
    response
}

/// A path and query as a `Location`: with two slashes in front it would name another host.
pub(crate) fn same_host(target: &str) -> String {
    if target.starts_with("//") || target.starts_with("/\\") {
        format!("/.{target}")
    } else {
        target.to_owned()
    }
}

pub(crate) fn header_value(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(sanitize_header_value(text).trim().as_bytes()).ok()
}

/// Logs that a server which the middleware depends on has failed.
pub(crate) fn log_outage(middleware: &str, error: &dyn Display) {
    if let Some(left_out) = log_throttle::due(middleware, "outage") {
        error!(middleware, %error, left_out, "a plugin's server has failed");
    }
}

/// Marks `response` as caused by an outage, so that operators do not take it for a rejection.
pub(crate) fn outage(middleware: &str, error: &dyn Display, mut response: Response) -> Response {
    log_outage(middleware, error);
    let failure = Failure {
        middleware: Some(middleware.into()),
        ..Failure::new(FailureKind::AuthenticatorFailed, error.to_string())
    };
    response.extensions_mut().insert(failure);
    response
}
