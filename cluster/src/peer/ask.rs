//! Calls to the leader or to other peers, and their dispatch to handlers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tracing::warn;

use super::questions::{Answer, Answerer, AskError, QUESTION_BYTES_MAX, Question, Whom};
use crate::common::host::{Host, Work};
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::health::reports::Reports;
use crate::protocol::codec::proto;

/// Concurrent calls of one topic. With only one, a busy machine would add its scheduling delay for each queued call.
const HANDLERS_MAX: usize = 8;

pub(crate) struct Questions {
    /// The id of this peer.
    own: u64,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    reports: Arc<Reports>,
    host: Arc<dyn Host>,
    topics: Mutex<BTreeMap<(Whom, &'static str), Arc<Topic>>>,
}

struct Topic {
    /// The first one that returns a response counts.
    handlers: Mutex<Vec<Answerer>>,
    /// Bounds its threads, so that a slow topic delays no other.
    slots: Arc<Semaphore>,
    was_oversized: AtomicBool,
}

impl Questions {
    pub(crate) fn new(base: &PeerContext, reports: Arc<Reports>) -> Self {
        Self {
            own: base.identity.id,
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            reports,
            host: Arc::clone(&base.host),
            topics: Mutex::default(),
        }
    }

    pub(crate) fn register(&self, whom: Whom, topic: &'static str, handler: Answerer) {
        let new = || {
            Arc::new(Topic {
                handlers: Mutex::default(),
                slots: Arc::new(Semaphore::new(HANDLERS_MAX)),
                was_oversized: AtomicBool::new(false),
            })
        };
        self.topics.lock().entry((whom, topic)).or_insert_with(new).handlers.lock().push(handler);
    }

    pub(crate) async fn ask(
        &self,
        topic: &'static str,
        question: Vec<u8>,
        limit: Duration,
    ) -> Result<Answer, AskError> {
        if question.len() > QUESTION_BYTES_MAX {
            return Err(AskError::TooLarge(question.len()));
        }
        let leader = self.contacts.leader().ok_or(AskError::NoLeader)?;
        let (term, bytes) = if leader == self.own {
            let call = self.dispatch(Whom::Leader, leader, topic, question.into());
            tokio::time::timeout(limit, call)
                .await
                .map_err(|elapsed| AskError::Failed(elapsed.to_string()))?
                .ok_or(AskError::NoLeader)?
        } else {
            let link = self.contacts.link(leader).ok_or(AskError::NoLeader)?;
            let question = question.into();
            let request =
                proto::AskRequest { topic: topic.to_owned(), question, ..Default::default() };
            let response = link.ask(request, limit).await;
            let response = response.map_err(|error| AskError::Failed(error.to_string()))?;
            (response.term, response.answer.into())
        };
        if term == 0 {
            return Err(AskError::NoLeader);
        }
        Ok(Answer { term, bytes })
    }

    /// Runs the handlers of a topic outside Raft's threads. Returns the leader's term, or 0, and the response.
    ///
    /// A leader responds only if a quorum has confirmed it within one election timeout: no other can have been elected before.
    pub(crate) async fn dispatch(
        &self,
        whom: Whom,
        caller: u64,
        name: &str,
        request: Bytes,
    ) -> Option<(u64, Vec<u8>)> {
        if request.len() > QUESTION_BYTES_MAX {
            return None;
        }
        let topic = Arc::clone(self.topics.lock().get(&(whom, name))?);
        let slot = Arc::clone(&topic.slots).acquire_owned().await.ok()?;
        let (peer, leader) = (self.contacts.name(caller), Arc::clone(&self.lead));
        let handlers = topic.handlers.lock().clone();
        let job = move || {
            let _slot = slot;
            let term = match whom {
                Whom::Leader => leader.confirmed_term()?,
                Whom::Each => 0,
            };
            let call = Question { peer: &peer, term, bytes: &request };
            Some((term, handlers.iter().find_map(|handler| handler(&call))?))
        };
        let (term, response) = self.host.run(Work::Handler, job).await.ok()??;
        let fits = response.len() <= QUESTION_BYTES_MAX;
        if !fits && !topic.was_oversized.swap(true, Relaxed) {
            warn!(
                topic = name,
                bytes = response.len(),
                "a response is too large: its caller lists this peer as missing"
            );
        }
        fits.then_some((term, response))
    }

    /// Calls all reachable peers, and omits those that do not respond in time.
    pub(crate) async fn ask_others(
        &self,
        topic: &'static str,
        question: &Bytes,
        limit: Duration,
    ) -> Vec<(String, Vec<u8>)> {
        let asked = self.reports.reachable().into_iter().map(|id| async move {
            Some((self.contacts.name(id), self.ask_one(id, topic, question.clone(), limit).await?))
        });
        let answers: Vec<_> = asked.collect::<FuturesUnordered<_>>().collect().await;
        answers.into_iter().flatten().collect()
    }

    pub(crate) async fn ask_peer(
        &self,
        name: &str,
        topic: &str,
        question: Bytes,
        limit: Duration,
    ) -> Option<Vec<u8>> {
        let (id, _) =
            self.contacts.members().into_iter().find(|(_, (peer, _))| peer.name == name)?;
        self.ask_one(id, topic, question, limit).await
    }

    async fn ask_one(
        &self,
        id: u64,
        topic: &str,
        question: Bytes,
        limit: Duration,
    ) -> Option<Vec<u8>> {
        let request =
            proto::AskRequest { caller: None, topic: topic.to_owned(), question, of_each: true };
        let response = self.contacts.link(id)?.ask(request, limit).await.ok()?;
        response.of_each.then(|| response.answer.into())
    }
}
