//! Peers that reach each other through relays, which add distance or reject one of them as a firewall does.

use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep_until};

use super::peers::{ALL, Peers, peer_addresses};

/// The state of the network.
#[derive(Clone, Copy, Default)]
struct Links {
    round_trip: Duration,
    /// The number of a peer, and of its process.
    rejected: Option<(usize, u32)>,
}

/// They end when this is dropped.
pub(super) struct Relays {
    links: watch::Sender<Links>,
    _tasks: JoinSet<()>,
}

impl Relays {
    /// Three peers with a leader. `more` is as for [`Peers::start`].
    pub(super) async fn start(more: &str) -> (Peers, Self) {
        let mut peers = Peers::prepare(more).await;
        let (links, mut tasks) = (watch::Sender::new(Links::default()), JoinSet::new());
        let relays = peer_addresses(3);
        for (peer, relay) in relays.iter().enumerate() {
            let path = peers.home(peer).join("pontoon.yml");
            let mut startup = std::fs::read_to_string(&path).unwrap();
            for (other, relay) in peers.all.iter().zip(&relays) {
                let line = |address| format!("{}: {address}\n", other.name);
                startup = startup.replace(&line(&other.address), &line(relay));
            }
            let advertised = format!("\ncluster:\n  advertise: {relay}\n");
            std::fs::write(path, startup.replace("\ncluster:\n", &advertised)).unwrap();
            let listener = TcpListener::bind(relay).await.unwrap();
            tasks.spawn(listen(listener, peer, peers.all[peer].address.clone(), links.subscribe()));
        }
        peers.spawn(&ALL).await;
        peers.wait_leader(&ALL).await;
        (peers, Self { links, _tasks: tasks })
    }

    pub(super) fn set_round_trip(&self, round_trip: Duration) {
        self.links.send_modify(|links| links.round_trip = round_trip);
    }

    /// Connections to the peer are refused, and those from it are closed.
    pub(super) fn reject(&self, peers: &Peers, peer: usize) {
        self.links.send_modify(|links| links.rejected = Some((peer, peers.all[peer].process())));
    }
}

async fn listen(listener: TcpListener, peer: usize, to: String, mut links: watch::Receiver<Links>) {
    let (mut connections, of_connections) = (JoinSet::new(), links.clone());
    let accepting = async {
        while let Ok((near, _)) = listener.accept().await {
            connections.spawn(relay(near, to.clone(), of_connections.clone()));
        }
    };
    tokio::select! {
        () = accepting => {}
        _ = links.wait_for(|links| links.rejected.is_some_and(|(rejected, _)| rejected == peer)) => {}
    }
}

async fn relay(near: TcpStream, to: String, links: watch::Receiver<Links>) -> std::io::Result<()> {
    let ports = (near.peer_addr()?.port(), near.local_addr()?.port());
    let links = &links;
    let is_rejected = || async move {
        let Some((_, process)) = links.borrow().rejected else { return false };
        // Reading the table of sockets takes long enough to stall the other connections.
        spawn_blocking(move || owns(process, ports)).await.unwrap()
    };
    let mut changes = links.clone();
    changes.mark_unchanged();
    if is_rejected().await {
        return Ok(());
    }
    let far = TcpStream::connect(to).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((from_near, to_near), (from_far, to_far)) = (near.into_split(), far.into_split());
    tokio::select! {
        () = async { while changes.changed().await.is_ok() && !is_rejected().await {} } => {}
        () = carry(from_near, to_far, links) => {}
        () = carry(from_far, to_near, links) => {}
    }
    Ok(())
}

async fn carry(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, links: &watch::Receiver<Links>) {
    let (sender, mut under_way) = mpsc::channel(1024);
    let reading = async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let due = Instant::now() + links.borrow().round_trip / 2;
            if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                break;
            }
        }
    };
    let writing = async move {
        while let Some((due, bytes)) = under_way.recv().await {
            sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                break;
            }
        }
    };
    tokio::join!(reading, writing);
}

/// The sockets that are connected from one port to another.
fn sockets((from, to): (u16, u16)) -> Vec<PathBuf> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    table
        .lines()
        .filter(|line| line.contains(&from))
        .map(|line| line.split_whitespace().collect::<Vec<_>>())
        .filter(|row| row[1].ends_with(&from) && row[2].ends_with(&to))
        .map(|row| format!("socket:[{}]", row[9]).into())
        .collect()
}

/// Whether the connection between these ports is one that `process` has opened.
fn owns(process: u32, ports: (u16, u16)) -> bool {
    // The table is not read atomically: a row may be skipped while other connections close.
    let sockets =
        (0..5).map(|_| sockets(ports)).find(|found| !found.is_empty()).unwrap_or_default();
    let files = std::fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    files.filter_map(|file| std::fs::read_link(file.path()).ok()).any(|it| sockets.contains(&it))
}
