//! `documents`: reads and writes registers, which are stored as routers, through every peer.
//!
//! Each write stores a unique value. About half carry an idempotency key, and are retried through other peers while their
//! outcome is unknown.

use std::time::Duration;

use tokio::time::sleep;

use super::RunContext;
use crate::client::Write;
use crate::history::{Action, Condition, Operation, Outcome, Timestamp};
use crate::random::Random;

/// Users at once.
pub(crate) const CLIENTS: usize = 9;
/// Registers; few, so that users meet.
pub(crate) const REGISTERS: usize = 6;
/// Longest pause between two operations of a user.
const PAUSE_MAX: Duration = Duration::from_millis(15);
/// How often a write with an unknown outcome is retried.
const RETRIES_MAX: usize = 8;
/// The delay before such a retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// One user.
pub(crate) struct User {
    number: usize,
    random: Random,
    setting: RunContext,
    /// Writes so far.
    writes: u64,
    /// The newest revision of each register that this user has seen.
    known: [u64; REGISTERS],
}

/// An operation without its outcome.
#[derive(Clone, Copy)]
struct Invocation {
    peer: usize,
    register: usize,
    action: Action,
    start: Timestamp,
}

impl User {
    pub(crate) fn new(number: usize, setting: RunContext) -> Self {
        let user = u64::try_from(number).unwrap_or(0);
        let random = Random::for_client(setting.seed, 1000 + user);
        Self { number, random, setting, writes: 0, known: [0; REGISTERS] }
    }

    /// Works until told to stop.
    pub(crate) async fn run(mut self) {
        while !self.setting.stop.is_cancelled() {
            let operation = self.operate().await;
            self.setting.journal.open().operations.push(operation);
            let pause = self.random.up_to(PAUSE_MAX);
            let _stopped = self.setting.stop.run_until_cancelled(sleep(pause)).await;
        }
    }

    /// Makes one operation that the seed chooses.
    async fn operate(&mut self) -> Operation {
        let peer = self.random.below(self.setting.peers());
        let register = self.random.below(REGISTERS);
        let (kind, with_key) = (self.random.below(100), self.random.percent(50));
        let known = self.known.get(register).copied().unwrap_or(0);
        let condition = match kind {
            0..30 => return self.read(peer, register).await,
            30..65 => Condition::Any,
            65..70 => Condition::Present,
            70..74 => Condition::Absent,
            _ if known == 0 => Condition::Absent,
            _ => Condition::At(known),
        };
        let operation = self.write(peer, register, condition, with_key).await;
        // Whoever lost against another writer looks at what is there, as users do.
        if let (Outcome::Fail { current: Some(current), .. }, Some(known)) =
            (&operation.outcome, self.known.get_mut(register))
        {
            *known = *current;
        }
        operation
    }

    pub(crate) async fn read(&mut self, peer: usize, register: usize) -> Operation {
        let start = self.setting.clock.now();
        let outcome = self.setting.client.read(peer, register).await;
        self.complete(Invocation { peer, register, action: Action::Read, start }, outcome)
    }

    pub(crate) async fn write(
        &mut self,
        mut peer: usize,
        register: usize,
        condition: Condition,
        with_key: bool,
    ) -> Operation {
        let number = u64::try_from(self.number).unwrap_or(0);
        self.writes += 1;
        let value = self.writes * 1000 + number + 1;
        let key = format!("value-{value}");
        let idempotency_key = with_key.then_some(key.as_str());
        let write = Write { register, value, condition, idempotency_key };
        let start = self.setting.clock.now();
        let mut outcome = self.setting.client.write(peer, &write).await;
        if with_key && matches!(outcome, Outcome::Unknown { .. }) {
            for _ in 0..RETRIES_MAX {
                sleep(RETRY_INTERVAL).await;
                peer = (peer + 1) % self.setting.peers();
                // Another answer than success says nothing of the write that was sent before.
                if let done @ Outcome::Ok { .. } = self.setting.client.write(peer, &write).await {
                    outcome = done;
                    break;
                }
            }
        }
        let action = Action::Write { value, condition };
        self.complete(Invocation { peer, register, action, start }, outcome)
    }

    fn complete(&mut self, invocation: Invocation, outcome: Outcome) -> Operation {
        let Invocation { peer, register, action, start } = invocation;
        let end = self.setting.clock.now();
        let operation =
            Operation { client: self.number, peer, register, action, start, end, outcome };
        if let (Some((revision, _)), Some(known)) = (operation.seen(), self.known.get_mut(register))
        {
            *known = revision;
        }
        operation
    }
}
