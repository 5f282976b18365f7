//! Reads the beginning of a request's body for inspection, and leaves the request whole.

use bytes::Bytes;
use http::StatusCode;
use http_body_util::BodyExt as _;
use pontoon_http::held::Held;
use pontoon_http::{ProxyError, Request};
use tokio::sync::Semaphore;

/// Bytes that all adapters together hold.
static ROOM: Semaphore = Semaphore::const_new(256 << 20);

/// The whole body if it has at most `limit` bytes; otherwise a beginning that is longer than that.
pub(crate) async fn beginning(request: &mut Request, limit: usize) -> Result<Bytes, ProxyError> {
    let (mut body, mut held, mut trailers) = (request.take_body(), Held::new(&ROOM), None);
    while held.size() <= limit
        && let Some(frame) = body.frame().await
    {
        let data = match frame.map_err(|error| ProxyError::client_body(&error))?.into_data() {
            Ok(data) => data,
            Err(frame) => {
                trailers = frame.into_trailers().ok();
                break;
            }
        };
        held.push(&data).map_err(|error| ProxyError::Unread {
            status: StatusCode::SERVICE_UNAVAILABLE,
            reason: error.to_string(),
        })?;
    }
    let bytes = held.into_bytes();
    let is_whole = bytes.len() <= limit && trailers.is_none();
    request.replace_body(if is_whole {
        bytes.clone().into()
    } else {
        body.behind(bytes.clone(), trailers)
    });
    Ok(bytes)
}
