//! Brings limits in line with those of the other peers: asks the leader for shares, and gives them while this peer leads.
//!
//! No request waits for it. What is lost on the way costs a part of a limit for a moment, and never lets more pass.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_cluster::{Cluster, Question, SecretError};
use pontoon_replica::limits::message::{self, Grants};
use pontoon_replica::limits::{Limits, Timing};
use pontoon_startup as startup;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::limit_shares::Shares;

/// What the question is about.
const TOPIC: &str = "limits";
/// How often the leader is asked while nothing is limited over all peers: it keeps who is reachable.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the leader looks whether the process of a silent peer has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// Starts the exchange, and gives what limiters count by.
pub fn start(
    cluster: &Cluster,
    options: &startup::Cluster,
    tasks: &Group,
) -> Result<Arc<Limits>, SecretError> {
    let interval = options.sync_interval.positive().unwrap_or(Duration::from_millis(50));
    let timing = Timing::new(interval, options.election_timeout.into());
    let key = cluster.derived_key("limits")?;
    let limits =
        Limits::shared(timing, &key, rand::random(), expected(cluster, options), Instant::now());
    let desk = Arc::new(Desk {
        timing,
        began: Instant::now(),
        members: Mutex::default(),
        shares: Mutex::default(),
    });
    let (answering, of) = (desk.clone(), limits.clone());
    let answerer = move |question: &Question<'_>| answering.answer(question, of.fingerprint());
    cluster.answer(TOPIC, Arc::new(answerer));
    let asking =
        Asking { cluster: cluster.clone(), limits: limits.clone(), desk: desk.clone(), timing };
    tasks.spawn(asking.run(tasks.stop_token()));
    tasks.spawn(look(desk, limits.clone(), tasks.stop_token()));
    Ok(limits)
}

/// How many peers there are, or will be: a new peer learns it from the log only after its limiters have begun.
fn expected(cluster: &Cluster, options: &startup::Cluster) -> u32 {
    let known = cluster.status().peers.len().max(options.initial_peers.len());
    // Who joins is never alone.
    let least = if options.join.is_empty() { 1 } else { 2 };
    u32::try_from(known.max(least)).unwrap_or(u32::MAX)
}

/// Asks for shares.
struct Asking {
    cluster: Cluster,
    limits: Arc<Limits>,
    desk: Arc<Desk>,
    timing: Timing,
}

impl Asking {
    async fn run(self, stop: CancellationToken) {
        let asking = async {
            let mut asked = Instant::now();
            loop {
                let soon = self.limits.in_use() || self.limits.is_new();
                let due = asked + if soon { self.timing.interval } else { IDLE_INTERVAL };
                tokio::select! {
                    () = sleep_until(due) => {}
                    () = self.limits.wanted() => sleep_until(asked + self.timing.interval / 5).await,
                }
                if Instant::now() > due + self.timing.confirmed / 2 {
                    // This process was stopped. Who leads may have changed, and the cluster's threads must notice first.
                    tokio::time::sleep(self.timing.confirmed / 2).await;
                }
                asked = Instant::now();
                self.ask(asked).await;
            }
        };
        stop.run_until_cancelled(asking).await;
    }

    async fn ask(&self, sent: Instant) {
        let peers = self.cluster.status().peers;
        if let Ok(members @ 1..) = u32::try_from(peers.len()) {
            self.limits.set_members(members);
        }
        *self.desk.members.lock() =
            peers.into_iter().map(|peer| (peer.name, peer.address)).collect();
        let Some(question) = self.limits.question(sent) else { return };
        let asked = self.cluster.ask_leader(TOPIC, question.encode(), self.timing.answer).await;
        match asked {
            Ok(answer) => {
                if let Some(grants) = Grants::decode(&answer.bytes) {
                    self.limits.follow(answer.term, &grants, sent, Instant::now());
                }
            }
            Err(error) => debug!(%error, "no shares of limits"),
        }
    }
}

/// Gives shares, while this peer leads.
struct Desk {
    timing: Timing,
    began: Instant,
    /// Name and address of each peer.
    members: Mutex<Vec<(String, String)>>,
    /// Of one term.
    shares: Mutex<Option<(u64, Shares)>>,
}

impl Desk {
    fn answer(&self, asked: &Question<'_>, fingerprint: u64) -> Option<Vec<u8>> {
        let question = message::Question::decode(asked.bytes)?;
        let names: Vec<String> = self.members.lock().iter().map(|(name, _)| name.clone()).collect();
        let mut shares = self.shares.lock();
        let now = self.began.elapsed();
        let stands = shares
            .as_ref()
            .is_some_and(|(term, known)| *term == asked.term && known.names() == names);
        if !stands {
            *shares = Some((asked.term, Shares::new(self.timing, fingerprint, names, now)));
        }
        let (term, shares) = shares.as_mut()?;
        let this_term = question.term == *term;
        Some(shares.answer(asked.peer, &question, this_term, now)?.encode())
    }

    /// Addresses of peers that do not ask, while this one is asked.
    fn silent(&self) -> Vec<(String, String)> {
        let now = self.began.elapsed();
        let shares = self.shares.lock();
        let Some((_, shares)) = shares.as_ref() else { return Vec::new() };
        let silent = shares.silent(now);
        if silent.len() == shares.names().len() {
            return Vec::new();
        }
        let members = self.members.lock();
        members.iter().filter(|(name, _)| silent.contains(name)).cloned().collect()
    }

    fn gone(&self, name: &str, at: Instant) {
        if let Some((_, shares)) = self.shares.lock().as_mut() {
            shares.gone(name, at.saturating_duration_since(self.began));
        }
    }
}

/// Finds out which silent peers have ended, so that their shares can be used: where nobody listens at the peer port, the
/// system refuses at once. A machine that is gone, or cut off, keeps its share.
async fn look(desk: Arc<Desk>, limits: Arc<Limits>, stop: CancellationToken) {
    let looking = async {
        loop {
            tokio::time::sleep(LOOK_INTERVAL).await;
            if !limits.in_use() {
                continue;
            }
            for (name, address) in desk.silent() {
                let at = Instant::now();
                let connected = timeout(desk.timing.answer, TcpStream::connect(&address)).await;
                if let Ok(Err(error)) = connected
                    && error.kind() == io::ErrorKind::ConnectionRefused
                {
                    desk.gone(&name, at);
                }
            }
        }
    };
    stop.run_until_cancelled(looking).await;
}
