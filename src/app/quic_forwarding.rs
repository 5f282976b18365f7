//! Carries the datagrams of moved HTTP/3 connections to the peer that has those connections.
//!
//! Anybody with a connection can cause this traffic, which shares its link with Raft. So each issuer has one call of a bounded
//! size in flight at a time, and what does not fit into its queue is dropped.

use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pontoon_cluster::Cluster;
use pontoon_entrypoint::forward::{Datagram, Inbox, Outgoing};
use pontoon_peers::Topic;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Returns the positions of the datagrams that no listener has taken. Peers of 0.4.0 do not respond.
const TOPIC: Topic<Vec<Encoded>, Vec<usize>> =
    Topic::json("quic-datagrams", Duration::from_secs(1));
const QUEUED_DATAGRAMS_MAX: usize = 1024;
/// A call ends with the datagram that reaches this size.
const CALL_BYTES: usize = 64 * 1024;
/// An estimate of what the addresses and field names add to a datagram.
const OVERHEAD_BYTES: usize = 96;
/// The pause after each call, which bounds their rate where round trips are short.
const CALL_PAUSE: Duration = Duration::from_millis(5);

#[derive(Serialize, Deserialize)]
struct Encoded {
    source: SocketAddr,
    destination: SocketAddr,
    base64: String,
}

/// Passes the datagrams of other peers to the listeners of the returned inbox.
pub(super) fn serve(cluster: &Cluster) -> Inbox {
    let inbox = Inbox::default();
    let listeners = inbox.clone();
    TOPIC.serve(cluster, move |_, batch| {
        let is_taken = |encoded| decode(encoded).is_some_and(|it| listeners.deliver(&it));
        let refused = batch.iter().enumerate().filter(|(_, encoded)| !is_taken(*encoded));
        Some(refused.map(|(position, _)| position).collect())
    });
    inbox
}

pub(super) fn queue() -> (mpsc::Sender<Outgoing>, mpsc::Receiver<Outgoing>) {
    mpsc::channel(QUEUED_DATAGRAMS_MAX)
}

/// Sends what is queued to the member that `find_peer` names, until the queue is closed.
pub(super) async fn forward(
    cluster: &Cluster,
    find_peer: impl Fn() -> Option<String>,
    mut queue: mpsc::Receiver<Outgoing>,
) {
    let mut peer = None;
    while let Some(first) = queue.recv().await {
        let batch = take_batch(first, &mut queue);
        peer = peer.or_else(&find_peer);
        let encoded: Vec<Encoded> = batch.iter().map(|it| encode(&it.datagram)).collect();
        let refused = match &peer {
            Some(peer) => TOPIC.call(cluster, peer.clone(), &encoded).await,
            None => None,
        };
        let refused = refused.unwrap_or_else(|| (0..batch.len()).collect());
        for outgoing in refused.into_iter().filter_map(|position| batch.get(position)) {
            outgoing.count_as_dropped();
        }
        sleep(CALL_PAUSE).await;
    }
}

fn take_batch(first: Outgoing, queue: &mut mpsc::Receiver<Outgoing>) -> Vec<Outgoing> {
    let mut bytes = first.datagram.bytes.len() + OVERHEAD_BYTES;
    let mut batch = vec![first];
    while bytes < CALL_BYTES
        && let Ok(next) = queue.try_recv()
    {
        bytes += next.datagram.bytes.len() + OVERHEAD_BYTES;
        batch.push(next);
    }
    batch
}

fn encode(datagram: &Datagram) -> Encoded {
    let base64 = STANDARD.encode(&datagram.bytes);
    Encoded { source: datagram.source, destination: datagram.destination, base64 }
}

fn decode(encoded: &Encoded) -> Option<Datagram> {
    let bytes = STANDARD.decode(&encoded.base64).ok()?;
    Some(Datagram { source: encoded.source, destination: encoded.destination, bytes })
}
