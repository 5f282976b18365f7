//! The tunnel after a protocol upgrade: copies bytes in both directions until both have ended.
//!
//! As in Traefik, there is no idle timeout. A half-close is forwarded, and the other direction continues. The tunnel closes
//! when the client's entry point does.

use pontoon_http::{OnUpgrade, Upgraded};

use super::relay;

/// Waits until the client has got its response, then copies.
pub(super) async fn run(client: OnUpgrade, mut server: Upgraded) {
    let mut client = match client.await {
        Ok(client) => client,
        Err(error) => {
            tracing::debug!(%error, "the client disconnected before the protocol switch");
            return;
        }
    };
    relay::copy_bidirectional(&mut client, &mut server, None).await;
}
