//! `pause`: a process that stands still and then goes on as if nothing had happened, as after a stop of its virtual machine.

use super::{ActiveFault, Repair};
use crate::peers::Peers;

pub(super) async fn begin(peer: usize, peers: &mut Peers) -> anyhow::Result<ActiveFault> {
    peers.signal(peer, "STOP").await?;
    let text = format!("{} is paused", peers.name(peer));
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Continue(peer) })
}
