//! The demo's own clients, and what they measure. A client asks the peers in turn; where one does not answer it takes the
//! next, as browsers do with a name that has several addresses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::http::{Request, StatusCode, header};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use pontoon_base::task::Group;
use pontoon_upstream::outbound::{Client, Route};
use tokio::time::{Instant, MissedTickBehavior};

use super::HOST;

/// Clients that ask at the same time.
const CLIENTS: usize = 8;
/// Between two requests of a client.
const PAUSE: Duration = Duration::from_millis(40);
/// Longest wait for an answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long a client leaves out a peer that did not answer.
const AVOIDED: Duration = Duration::from_secs(3);
/// Largest answer.
const BODY_BYTES_MAX: usize = 1 << 10;

/// What has become of all requests.
#[derive(Debug, Clone, Default)]
pub(super) struct Counts {
    pub(super) requests: u64,
    /// Those that no peer answered with 200.
    pub(super) failed: u64,
    /// Those that a second peer answered, since the first did not.
    pub(super) elsewhere: u64,
    /// Answers by the peer they came through.
    pub(super) peers: BTreeMap<&'static str, u64>,
    /// Answers by the server that gave them.
    pub(super) servers: BTreeMap<String, u64>,
}

/// Clients that ask as long as the demo runs.
#[derive(Clone, Default)]
pub(super) struct Traffic(Arc<Mutex<Counts>>);

impl Traffic {
    /// Sends requests through `peers`: names and addresses.
    pub(super) fn start(peers: &[(&'static str, String)], tasks: &Group) -> anyhow::Result<Self> {
        let traffic = Self::default();
        for number in 0..CLIENTS {
            let mut servers = Vec::new();
            for (name, address) in peers {
                let url = format!("http://{address}");
                let server = Client::new(&url, Route::Direct)?;
                servers.push(Peer { name, server, avoided_until: None });
            }
            let middle = number % servers.len().max(1);
            servers.rotate_left(middle);
            let (traffic, stop) = (traffic.clone(), tasks.stop_token());
            tasks.spawn(async move {
                stop.run_until_cancelled(traffic.ask_on(servers)).await;
            });
        }
        Ok(traffic)
    }

    pub(super) fn counts(&self) -> Counts {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
    }

    async fn ask_on(&self, mut peers: Vec<Peer>) {
        let mut tick = tokio::time::interval(PAUSE);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            peers.rotate_left(1);
            let (answer, tried) = ask(&mut peers).await;
            let mut counts = self.lock();
            counts.requests += 1;
            match answer {
                Some((peer, server)) => {
                    counts.elsewhere += u64::from(tried > 1);
                    *counts.peers.entry(peer).or_default() += 1;
                    *counts.servers.entry(server).or_default() += 1;
                }
                None => counts.failed += 1,
            }
        }
    }
}

/// A peer as one client knows it.
struct Peer {
    name: &'static str,
    server: Client,
    avoided_until: Option<Instant>,
}

/// Asks one peer after the other until one answers: that peer and the server behind it, if all is well; and how many were
/// asked.
async fn ask(peers: &mut [Peer]) -> (Option<(&'static str, String)>, usize) {
    let now = Instant::now();
    // Those that did not answer lately are asked last.
    let mut order: Vec<&mut Peer> = peers.iter_mut().collect();
    order.sort_by_key(|peer| peer.avoided_until.is_some_and(|until| until > now));
    let mut tried = 0;
    for peer in order {
        tried += 1;
        let request = Request::get("/").header(header::HOST, HOST).body(Bytes::new());
        let Ok(request) = request else { break };
        match peer.server.fetch(request, ANSWER_MAX, BODY_BYTES_MAX).await {
            Ok(answer) => {
                peer.avoided_until = None;
                let body = String::from_utf8_lossy(answer.body());
                let server = body.split(' ').next().unwrap_or_default().to_owned();
                let is_well = answer.status() == StatusCode::OK;
                return (is_well.then_some((peer.name, server)), tried);
            }
            Err(_no_answer) => peer.avoided_until = Some(now + AVOIDED),
        }
    }
    (None, tried)
}
