//! When the expiry or revocation of a credential ends an open response.

use pontoon_ai::body::is_completion;
use pontoon_http::{Response, TunnelGuards, access};

/// False for a download and for a model's output: a short-lived token must not break those.
pub(super) fn is_open_ended(response: &Response) -> bool {
    is_tunnel(response) || !(access::is_download(response) || is_completion(response))
}

pub(super) fn is_tunnel(response: &Response) -> bool {
    response.extensions().get::<TunnelGuards>().is_some()
}

pub(super) async fn wait_while(is_valid: impl Fn() -> bool) {
    loop {
        tokio::time::sleep(access::CHECK_INTERVAL).await;
        if !is_valid() {
            return;
        }
    }
}
