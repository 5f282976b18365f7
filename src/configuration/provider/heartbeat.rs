//! Tells a source that has no news from a connection that has gone silent.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use pontoon_upstream::{FetchError, Server};

/// A watch that is idle for this long is checked.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 1 << 20;

/// Any status counts, so that the request needs no permission.
pub(crate) async fn ping(server: &Server, request: Request<Bytes>) -> Result<(), FetchError> {
    let response = server.fetch(request, false, TIMEOUT, BODY_BYTES_MAX).await;
    response.map(drop).inspect_err(|_| server.discard_connections())
}

/// Returns when the server stops responding.
pub(crate) async fn failure(server: &Server, request: Request<Bytes>) -> FetchError {
    loop {
        tokio::time::sleep(INTERVAL).await;
        if let Err(error) = ping(server, request.clone()).await {
            return error;
        }
    }
}
