//! Logs the responses that the proxy aborts, in every version of HTTP.
//!
//! The client sees only a reset or a closed connection, and the access log has the status with which the response began.

use pontoon_base::log_throttle;
use tracing::warn;

use super::{BodyError, ReadTimeout, find_cause};

/// The response's body has ended with `error`.
#[cold]
pub(crate) fn log_failed_body(error: &BodyError) {
    let is_timeout = find_cause::<ReadTimeout>(error).is_some();
    if let Some(left_out) = due(if is_timeout { "read timeout" } else { "failed body" }) {
        warn!(%error, left_out, "response aborted");
    }
}

#[cold]
pub(crate) fn log_write_timeout() {
    if let Some(left_out) = due("write timeout") {
        let error = "it timed out: raise `respondingTimeouts.writeTimeout` to allow more time";
        warn!(error, left_out, "response aborted");
    }
}

fn due(cause: &str) -> Option<u64> {
    log_throttle::due("aborted responses", cause)
}
