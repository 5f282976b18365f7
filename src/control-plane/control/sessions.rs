//! Replicates learned sticky sessions.
//!
//! New sessions are proposed in one command per `syncInterval`, and committed ones are copied to the table that requests read.
//! Without a quorum, new sessions stay queued.

#[cfg(test)]
mod tests;

use std::time::Duration;

use pontoon_cluster::{
    Cluster, Command, Expected, LearnScope, LearnSessions, PatchDocument, ProposeError,
    Sessions as All,
};
use pontoon_replica::sessions::{Secret, Sessions};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::documents::Store;

/// Holds what session values are hashed with.
const DOCUMENT: &str = ".sessions";
const SECRET: &str = "secret";
/// Most sessions in one command: some 250 KiB.
const BATCH: usize = 8192;
/// How often it is looked whether sessions have to expire.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Sessions expire by the time of commands: one comes at least this often within the shortest time to live.
const TICKS: u64 = 16;
const TICK_MIN: Duration = Duration::from_millis(50);
/// Wait after a command that was not accepted.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Takes over what is known, before the first request. A peer alone has nobody to agree with on a secret.
pub async fn prepare(store: &Store, sessions: &Sessions) {
    if store.cluster().is_none() {
        agree_on_secret(store).await;
    }
    follow_now(store, sessions);
}

fn follow_now(store: &Store, sessions: &Sessions) {
    sessions.follow(|| store.replica().sessions());
    if !sessions.has_secret()
        && let Some(document) = store.document(DOCUMENT)
        && let Some(entry) = document.entries.get(SECRET)
        && let Ok(secret) = Secret::try_from(&*entry.bytes)
    {
        sessions.set_secret(secret);
    }
}

/// Keeps following what the cluster applies.
pub async fn follow(store: Store, sessions: Sessions, stop: CancellationToken) {
    let mut applied = store.watch();
    loop {
        applied.borrow_and_update();
        follow_now(&store, &sessions);
        match stop.run_until_cancelled(applied.changed()).await {
            Some(Ok(())) => {}
            _ => return,
        }
    }
}

/// Sends what is noted, every `interval` while there is something.
pub async fn send(store: Store, sessions: Sessions, interval: Duration, stop: CancellationToken) {
    let mut sender = Sender { store, sessions, last: (0, Instant::now()), waits: false };
    let work = async {
        loop {
            let news = tokio::time::timeout(sender.next_poll(), sender.sessions.news()).await;
            if news.is_ok() {
                // Others may come within the same interval.
                tokio::time::sleep(interval).await;
            }
            while sender.round().await {
                tokio::time::sleep(interval).await;
            }
        }
    };
    stop.run_until_cancelled(work).await;
}

/// How often a command must come so that sessions expire in time; `None` where there are none.
fn tick(sessions: &All) -> Option<Duration> {
    let shortest = sessions.scopes.values().map(|scope| scope.ttl_ms).min();
    shortest.map(|ttl_ms| Duration::from_millis(ttl_ms / TICKS).max(TICK_MIN))
}

struct Sender {
    store: Store,
    sessions: Sessions,
    /// The time of the last command about sessions, and when it was first seen here.
    last: (u64, Instant),
    /// The cluster does not accept anything, which was said.
    waits: bool,
}

impl Sender {
    fn applied(&self) -> All {
        self.store.replica().sessions()
    }

    /// How long to wait for news before looking whether sessions expire.
    fn next_poll(&self) -> Duration {
        tick(&self.applied()).map_or(POLL_INTERVAL, |tick| tick.min(POLL_INTERVAL))
    }

    /// Sends one command, if there is something to say. True if there may be more.
    async fn round(&mut self) -> bool {
        if !self.sessions.has_secret() && self.sessions.are_wanted() {
            agree_on_secret(&self.store).await;
        }
        let noted = self.sessions.noted(BATCH);
        if noted.is_empty() && !self.is_silent() {
            return false;
        }
        match self.report(noted.clone()).await {
            Ok(()) => {
                self.sessions.settle(&noted);
                if std::mem::take(&mut self.waits) {
                    info!("learned sessions are replicated again");
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut self.waits, true) {
                    warn!(%error, "learned sessions stay on this peer until the cluster accepts them");
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
        !noted.is_empty()
    }

    /// True if time has to be told so that sessions expire: by the leader alone, and if nobody else has done it.
    fn is_silent(&mut self) -> bool {
        let applied = self.applied();
        if self.last.0 != applied.now_ms {
            self.last = (applied.now_ms, Instant::now());
            return false;
        }
        let leads = |cluster: &Cluster| cluster.leadership().borrow().me;
        tick(&applied).is_some_and(|tick| self.last.1.elapsed() >= tick)
            && self.store.cluster().is_none_or(leads)
    }

    async fn report(&self, scopes: Vec<LearnScope>) -> Result<(), ProposeError> {
        let replica = self.store.replica();
        replica.propose(Command::from(LearnSessions { scopes })).await?;
        self.sessions.follow(|| replica.sessions());
        Ok(())
    }
}

/// The first peer that needs it makes one for all. Which it was is seen when the document is followed.
async fn agree_on_secret(store: &Store) {
    let secret: Secret = rand::random();
    let patch = PatchDocument {
        provider: DOCUMENT.to_owned(),
        set: vec![(SECRET.to_owned(), secret.to_vec().into(), Expected::Absent)],
        ..PatchDocument::default()
    };
    if let Err(error) = store.patch(patch, "pontoon").await {
        warn!(%error, "sessions are not learned until the peers agree on a secret");
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
