//! Asking the leader, or each peer, and answering them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::questions::{Answer, Answerer, AskError, QUESTION_BYTES_MAX, Question, Whom};
use crate::consensus::contacts::Contacts;
use crate::consensus::context::PeerContext;
use crate::consensus::leadership::LeaderState;
use crate::health::reports::Reports;
use crate::protocol::codec::proto;

pub(crate) struct Questions {
    /// The id of this peer.
    own: u64,
    contacts: Arc<Contacts>,
    lead: Arc<LeaderState>,
    reports: Arc<Reports>,
    /// By topic.
    answerers: Mutex<BTreeMap<(Whom, &'static str), Answerer>>,
}

impl Questions {
    pub(crate) fn new(base: &PeerContext, reports: Arc<Reports>) -> Self {
        Self {
            own: base.identity.id,
            contacts: Arc::clone(&base.contacts),
            lead: Arc::clone(&base.lead),
            reports,
            answerers: Mutex::default(),
        }
    }

    /// The last one for a topic counts.
    pub(crate) fn set(&self, whom: Whom, topic: &'static str, answerer: Answerer) {
        self.answerers.lock().insert((whom, topic), answerer);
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
            self.answer(leader, topic, &question).ok_or(AskError::NoLeader)?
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

    /// Answers as the leader. A leader that a quorum has not confirmed within one election timeout is silent: no other one
    /// can have been elected before.
    pub(crate) fn answer(&self, peer: u64, topic: &str, question: &[u8]) -> Option<(u64, Vec<u8>)> {
        let term = self.lead.confirmed_term()?;
        let question = Question { peer: &self.contacts.name(peer), term, bytes: question };
        let answer = self.dispatch(Whom::Leader, topic, &question)?;
        Some((term, answer))
    }

    /// Answers for itself.
    pub(crate) fn tell(&self, peer: u64, topic: &str, question: &[u8]) -> Option<Vec<u8>> {
        let question = Question { peer: &self.contacts.name(peer), term: 0, bytes: question };
        self.dispatch(Whom::Each, topic, &question)
    }

    fn dispatch(&self, whom: Whom, topic: &str, question: &Question<'_>) -> Option<Vec<u8>> {
        if question.bytes.len() > QUESTION_BYTES_MAX {
            return None;
        }
        let answerer = Arc::clone(self.answerers.lock().get(&(whom, topic))?);
        let answer = answerer(question)?;
        (answer.len() <= QUESTION_BYTES_MAX).then_some(answer)
    }

    /// Asks all others that have been heard lately. Who does not answer in time is left out.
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
