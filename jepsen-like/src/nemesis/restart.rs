//! `restart`: a peer is shut down gracefully, as by a service manager, and started again.

use super::{ActiveFault, Repair};
use crate::peers::Peers;

pub(super) async fn begin(peer: usize, peers: &mut Peers) -> anyhow::Result<ActiveFault> {
    let took = peers.stop(peer).await?;
    let text =
        format!("stopped {} gracefully, which took {} ms", peers.name(peer), took.as_millis());
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Start(vec![peer]) })
}
