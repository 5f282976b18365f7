//! Finds out whether a request that normally has no body really has one.
//!
//! HTTP/2 and HTTP/3 clients may end a GET in a frame of its own, after its headers. Forwarded at once, it would be a chunked
//! request, which some servers reject. Go's transport waits in the same way.

use std::time::Duration;

use ::http::Method;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt as _;
use pontoon_http::{Body, BodyError};
use tokio::time::timeout;

const WAIT_MAX: Duration = Duration::from_millis(200);

/// Whether [`probe`] is needed.
pub(super) fn is_possible(method: &Method, body: &Body) -> bool {
    matches!(body, Body::Client(_) | Body::Stream(_))
        && matches!(method.as_str(), "GET" | "HEAD" | "DELETE" | "OPTIONS" | "PROPFIND" | "SEARCH")
        && body.size_hint().exact().is_none()
}

/// Waits briefly for the first frame, and leaves an empty body if the request ends without one.
pub(super) async fn probe(body: &mut Body) -> Result<(), BodyError> {
    let Ok(first) = timeout(WAIT_MAX, body.frame()).await else { return Ok(()) };
    let rest = std::mem::take(body);
    *body = match first.transpose()?.map(http_body::Frame::into_data) {
        None => Body::Empty,
        Some(Ok(data)) => rest.behind(data, None),
        Some(Err(last)) => {
            Body::Empty.behind(Bytes::new(), last.into_trailers().ok()).without_length()
        }
    };
    Ok(())
}
