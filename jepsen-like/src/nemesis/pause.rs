//! `pause`: a process is suspended and later resumed, as when its virtual machine is paused.

use super::{ActiveFault, Repair};
use crate::peers::Peers;

pub(super) async fn begin(peer: usize, peers: &mut Peers) -> anyhow::Result<ActiveFault> {
    peers.signal(peer, "STOP").await?;
    let text = format!("{} is paused", peers.name(peer));
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Continue(peer) })
}
