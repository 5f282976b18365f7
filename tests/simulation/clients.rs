//! What runs on each peer beside the cluster: clients that write and read, and the observers of [`crate::ledger`].

use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_cluster::{
    API_DOCUMENT, Applied, Cluster, Command, Expected, Leadership, LearnScope, LearnSessions,
    NewSession, PatchDocument, ProposeError, Reply, RestoreAuthor, RestoreError, Revision,
};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::ledger::{Failure, Ledger, Operation, SCOPE, Verdict, require};
use crate::machine::Machine;
use crate::network::name;
use crate::time::{Dice, now};

/// Few keys, so that writes conflict, and a write that is applied twice changes something twice.
const KEYS: [&str; 2] = ["a", "b"];
/// Longer than any run, and shorter than any clock is wrong.
const SESSION_TTL_MS: u64 = 3_600_000;

#[derive(Clone, Copy)]
struct Write<'a> {
    author: &'a str,
    key: &'a str,
    expected: Expected,
    /// [`Ledger::floor`] when it began.
    floor: Revision,
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) peer: usize,
    pub(crate) cluster: Cluster,
    pub(crate) ledger: Arc<Mutex<Ledger>>,
    pub(crate) machine: Machine,
    pub(crate) dice: Dice,
}

pub(crate) fn backup(cluster: &Cluster) -> Verdict<Vec<u8>> {
    let pieces: Result<Vec<_>, _> = cluster.local_snapshot().encrypt().collect();
    Ok(pieces.map_err(|error| Failure::new("restore", error.to_string()))?.concat())
}

impl Client {
    pub(crate) async fn restore(
        &self,
        backup: &[u8],
        author: &str,
    ) -> Result<Applied, RestoreError> {
        self.ledger.lock().records.begin_restore();
        let open = || Ok(std::io::Cursor::new(backup.to_vec()));
        self.cluster
            .restore(open, &(), true, RestoreAuthor { name: author, idempotency: None })
            .await
    }

    pub(crate) async fn run(self) {
        tokio::join!(self.observe_state(), self.observe_leadership(), self.operate());
    }

    async fn observe_state(&self) {
        let (mut applied, mut seen) = (self.cluster.replica().watch(), Revision(0));
        loop {
            {
                let mut ledger = self.ledger.lock();
                let verdict = ledger.observe(self.peer, &self.cluster, seen);
                ledger.note(verdict.map(|revision| seen = revision));
            }
            if applied.changed().await.is_err() {
                return;
            }
        }
    }

    async fn observe_leadership(&self) {
        let (mut leadership, mut before) = (self.cluster.leadership(), Leadership::default());
        loop {
            {
                let (mut ledger, now) =
                    (self.ledger.lock(), leadership.borrow_and_update().clone());
                let verdict = ledger.leadership(&name(self.peer), &before, &now);
                ledger.note(verdict);
                before = now;
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    /// Starts operations at random times, whether or not earlier ones have ended.
    async fn operate(&self) {
        loop {
            sleep(self.dice.ms(10..=1000)).await;
            let (client, key) = (self.clone(), self.dice.pick(&KEYS));
            Handle::current().spawn(async move {
                match client.dice.below(10) {
                    0..4 => client.write(key, 0, Expected::Any).await,
                    4..6 => {
                        client
                            .write(key, 0, Expected::unchanged_since(client.revision_of(key)))
                            .await;
                    }
                    6..9 => client.read().await,
                    _ => {
                        client.use_session().await;
                        crate::records::write(&client, key).await;
                    }
                }
            });
        }
    }

    fn revision_of(&self, key: &str) -> Revision {
        let documents = self.cluster.replica().documents();
        let entry =
            documents.documents.get(API_DOCUMENT).and_then(|document| document.entries.get(key));
        entry.map_or_default(|entry| entry.revision)
    }

    /// Returns the operation's number, and the newest revision that it must see.
    fn begin(&self, is_write: bool) -> (usize, Revision) {
        let mut ledger = self.ledger.lock();
        ledger.operations.push(Operation {
            peer: self.peer,
            started: now(),
            ended: None,
            is_write,
        });
        (ledger.operations.len() - 1, ledger.floor)
    }

    fn end<T>(&self, number: usize, result: &Result<T, impl ToString>, verdict: Verdict) {
        let error = result.as_ref().err().map(ToString::to_string);
        tracing::debug!(number, ?error, "operation ended");
        let mut ledger = self.ledger.lock();
        ledger.operations[number].ended = Some((now(), error));
        ledger.note(verdict);
    }

    /// Stores a value that no other write has, padded to `bytes`.
    pub(crate) async fn write(&self, key: &str, bytes: usize, expected: Expected) {
        let (number, floor) = self.begin(true);
        let author = format!("write-{number}");
        let mut value = author.clone().into_bytes();
        value.resize(bytes.max(value.len()), b'.');
        let wanted = match expected {
            Expected::At(revision) => Some(revision),
            Expected::Absent => Some(Revision(0)),
            Expected::Any | Expected::Present => None,
        };
        self.ledger.lock().expectations.extend(wanted.map(|wanted| (author.clone(), wanted)));
        let set = vec![(key.to_owned(), value.into(), expected)];
        let patch =
            PatchDocument { provider: API_DOCUMENT.to_owned(), set, ..PatchDocument::default() };
        let result = self.cluster.propose(Command::patch(patch, &author)).await;
        let verdict = match &result {
            Ok(applied) => {
                self.judge_reply(Write { author: &author, key, expected, floor }, applied)
            }
            Err(ProposeError::NoQuorum { .. }) => self.ledger.lock().rejected(&author),
            Err(ProposeError::Unknown | ProposeError::Shutdown) => Ok(()),
            Err(error) => Err(Failure::new("writes", format!("{author}: {error}"))),
        };
        self.end(number, &result, verdict);
    }

    fn judge_reply(&self, write: Write<'_>, applied: &Applied) -> Verdict {
        let Write { author, key, expected, floor } = write;
        let mut ledger = self.ledger.lock();
        match &applied.reply {
            Reply::Stored { revision, .. } => ledger.stored(author, *revision, floor),
            Reply::Conflict { current, .. } => {
                require!(
                    applied.revision > floor
                        && !expected.is_met_by(*current)
                        && (current.0 == 0 || *current >= ledger.revision_of(key, floor)),
                    "compare-and-set",
                    "{author} expected {expected:?} after {floor}, and got {applied:?}"
                );
                ledger.rejected(author)
            }
            // Its value is unique, so only the write itself can have stored it before.
            Reply::Unchanged => Err(Failure::new("applied-once", format!("{author} ran twice"))),
            Reply::Refused { reason, .. } => Err(Failure::new("writes", reason)),
        }
    }

    pub(crate) async fn read(&self) {
        let (number, floor) = self.begin(false);
        let result = self.cluster.linearizable().await;
        let judge = |revision: Revision| {
            let revision = revision.min(self.cluster.replica().documents().revision);
            require!(
                revision >= floor,
                "stale-read",
                "p{} read {revision} after {floor}",
                self.peer
            );
            let mut ledger = self.ledger.lock();
            ledger.floor = ledger.floor.max(revision);
            Ok(())
        };
        self.end(number, &result, result.clone().map_or(Ok(()), judge));
    }

    /// Learns the session, or has the cluster expire those that are due.
    async fn use_session(&self) {
        let is_new = self.ledger.lock().session_since.is_none();
        let session = is_new.then_some(NewSession { key: 1, server: 1, instead_of: 0 });
        let scope = LearnScope {
            name: SCOPE.to_owned(),
            ttl_ms: SESSION_TTL_MS,
            sessions_max: 10,
            sessions: session.into_iter().collect(),
        };
        let result = self.cluster.propose(LearnSessions { scopes: vec![scope] }.into()).await;
        if let Some(applied) = result.ok().filter(|_| is_new) {
            self.ledger.lock().session_since.get_or_insert(applied.revision);
        }
    }
}
