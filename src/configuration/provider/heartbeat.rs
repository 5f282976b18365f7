//! Distinguishes an idle source from a dead connection.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use pontoon_base::waits::capped;
use pontoon_upstream::FetchError;
use pontoon_upstream::outbound::Client;

/// A watch that is idle for this long is checked.
pub(crate) const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(5);
const BODY_BYTES_MAX: usize = 1 << 20;

/// Any status counts, so that the request needs no permission.
pub(crate) async fn ping(client: &Client, request: Request<Bytes>) -> Result<(), FetchError> {
    let response = client.fetch(request, capped(TIMEOUT), BODY_BYTES_MAX).await;
    response.map(drop).inspect_err(|_| client.discard_connections())
}

/// Returns when the server stops responding.
pub(crate) async fn failure(client: &Client, request: Request<Bytes>) -> FetchError {
    loop {
        tokio::time::sleep(capped(INTERVAL)).await;
        if let Err(error) = ping(client, request.clone()).await {
            return error;
        }
    }
}
