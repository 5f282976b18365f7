//! The successor's end of the link: sends changes to the old process, and carries out its calls.

use std::convert::Infallible;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use pontoon_state::command::{Outcome, Revision};
use tokio::net::UnixStream;
use tokio::time::sleep;

use super::messages::{self, Request, Response, Wait};
use super::mirror::Content;
use crate::consensus::proposals::{Applied, ProposeError};
use crate::peer::replica::Replica;
use crate::protocol::codec;

const HEARTBEAT: Duration = Duration::from_millis(500);
/// Further calls wait in the socket.
const CALLS_MAX: usize = 1024;
/// Writers stop waiting for an old process that takes longer to activate a revision.
const LAG_MAX: Duration = Duration::from_millis(1500);

impl Replica {
    /// Serves the process that runs [`Self::follow_successor`] at the other end of `link`, until that closes.
    ///
    /// Meanwhile this peer reports a revision as active only once it is active in both processes.
    pub fn serve_predecessor(&self, link: UnixStream) -> BoxFuture<'static, ()> {
        let server = Server { replica: self.clone(), active: AtomicU64::new(0) };
        Box::pin(async move {
            tokio::select! {
                Err(error) = server.serve(link) => tracing::debug!(%error, "the link to the previous process has closed"),
                () = server.bound_lag() => {}
            }
            server.limit_reports(None);
        })
    }
}

struct Server {
    replica: Replica,
    /// The revision of the old process's plan.
    active: AtomicU64,
}

impl Server {
    async fn serve(&self, link: UnixStream) -> io::Result<Infallible> {
        let (mut reader, mut writer) = link.into_split();
        let mirrored = Revision(messages::read::<Request>(&mut reader).await?.revision);
        self.note_active(mirrored.0);
        // Unlike a future, a stream keeps a partly read request when another branch is selected.
        let mut requests = stream::unfold(reader, |mut reader| async move {
            Some((messages::read::<Request>(&mut reader).await.ok()?, reader))
        })
        .boxed();
        let (mut applied, mut calls) = (self.replica.watch(), FuturesUnordered::new());
        let (mut sent, mut response) = (None::<Content>, Response::default());
        loop {
            applied.mark_unchanged();
            let content = Content::of(&self.replica);
            // The mirror never goes back to an earlier state.
            if content.documents.revision >= mirrored {
                let mut update = match &sent {
                    Some(sent) => content.update_from(sent),
                    None => content.complete_update(mirrored),
                };
                if let Some(cluster) = self.replica.cluster() {
                    update.trouble = cluster.unready();
                    update.members = cluster.status().peers.into_iter().map(|it| it.name).collect();
                }
                (response.update, sent) = (Some(update), Some(content));
            }
            messages::write(&mut writer, std::mem::take(&mut response)).await?;
            tokio::select! {
                request = requests.next(), if calls.len() < CALLS_MAX => {
                    let request = request.ok_or(io::ErrorKind::UnexpectedEof)?;
                    self.note_active(request.revision);
                    if request.id != 0 {
                        calls.push(self.call(request));
                    }
                }
                Some(done) = calls.next() => response = done,
                Ok(()) = applied.changed() => {}
                () = sleep(HEARTBEAT) => {}
            }
        }
    }

    async fn call(&self, request: Request) -> Response {
        let mut response = Response { id: request.id, ..Response::default() };
        if let Some(bytes) = request.proposal {
            let Ok(proposal) = codec::proposal_of(bytes) else {
                return Response { is_rejected: true, ..response };
            };
            match self.replica.propose(proposal.command).await {
                Ok(Applied { reply, revision, term }) => {
                    response.outcome = Some(codec::outcome_to(&Outcome { reply, revision, term }));
                }
                Err(error) => response.is_rejected = error != ProposeError::Unknown,
            }
        } else if let Some((wait, cluster)) = request.wait.zip(self.replica.cluster()) {
            let Wait { revision, timeout_ms, skip_troubled } = wait;
            let timeout = Duration::from_millis(timeout_ms);
            let peers = cluster.wait(Revision(revision), timeout, skip_troubled).await;
            response.peers = peers.into_iter().collect();
        } else {
            response.is_rejected = self.replica.linearizable().await.is_err();
        }
        response
    }

    fn note_active(&self, revision: u64) {
        if self.active.fetch_max(revision, Ordering::Relaxed) < revision {
            self.limit_reports(Some(revision));
        }
    }

    /// An old process that hangs must not delay every write in the cluster. Never returns.
    async fn bound_lag(&self) {
        loop {
            let Revision(due) = self.replica.documents().revision;
            sleep(LAG_MAX).await;
            if self.active.load(Ordering::Relaxed) < due {
                self.active.store(u64::MAX, Ordering::Relaxed);
                self.limit_reports(None);
            }
        }
    }

    fn limit_reports(&self, revision: Option<u64>) {
        if let Some(cluster) = self.replica.cluster() {
            cluster
                .0
                .core
                .reports
                .change_predecessor(|predecessor| predecessor.revision = revision);
        }
    }
}
