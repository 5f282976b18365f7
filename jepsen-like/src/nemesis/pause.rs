//! `pause`: a process that stands still and then goes on as if nothing had happened, as after a stop of its virtual machine.

use super::{Begun, Repair};
use crate::peers::Peers;

pub(super) async fn begin(peer: usize, peers: &mut Peers) -> anyhow::Result<Begun> {
    peers.signal(peer, "STOP").await?;
    let text = format!("{} is paused", peers.name(peer));
    Ok(Begun { peers: vec![peer], text, repair: Repair::Continue(peer) })
}
