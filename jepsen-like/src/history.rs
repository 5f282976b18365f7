//! The building blocks of a history: timestamps, operations and their outcomes, outages and failed requests.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Time since the run began, in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Timestamp(pub(crate) u64);

impl Timestamp {
    #[cfg(test)]
    pub(crate) fn second(second: u64) -> Self {
        Self(second * 1_000_000)
    }

    pub(crate) fn before(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(time.as_micros()).unwrap_or(u64::MAX)))
    }

    pub(crate) fn after(self, time: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(time.as_micros()).unwrap_or(u64::MAX)))
    }

    /// The time from `earlier` to this moment.
    pub(crate) fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.3}s", Duration::from_micros(self.0).as_secs_f64())
    }
}

/// A stretch of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) from: Timestamp,
    pub(crate) to: Timestamp,
}

impl Span {
    pub(crate) fn length(self) -> Duration {
        self.to.since(self.from)
    }

    pub(crate) fn contains(self, moment: Timestamp) -> bool {
        self.from <= moment && moment <= self.to
    }

    /// How much of this is covered by `others`, which do not overlap each other.
    pub(crate) fn covered(self, others: &[Self]) -> Duration {
        others.iter().map(|other| self.to.min(other.to).since(self.from.max(other.from))).sum()
    }

    /// The parts into which the ascending `moments` cut it.
    pub(crate) fn gaps(self, moments: impl Iterator<Item = Timestamp>) -> Vec<Self> {
        let mut from = self.from;
        let ends = moments.filter(|moment| self.contains(*moment)).chain([self.to]);
        ends.map(|to| Self { from: std::mem::replace(&mut from, to), to }).collect()
    }

    /// In whole seconds.
    #[cfg(test)]
    pub(crate) fn from_seconds(from: u64, to: u64) -> Self {
        Self { from: Timestamp::second(from), to: Timestamp::second(to) }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} to {}", self.from, self.to)
    }
}

/// The start of a successful request in milliseconds, and its latency in microseconds. A long run keeps millions of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Timing(u32, u32);

impl Timing {
    pub(crate) fn new(span: Span) -> Self {
        let start_ms = u32::try_from(span.from.0 / 1000).unwrap_or(u32::MAX);
        Self(start_ms, u32::try_from(span.length().as_micros()).unwrap_or(u32::MAX))
    }

    pub(crate) fn span(self) -> Span {
        let from = Timestamp(u64::from(self.0) * 1000);
        Span { from, to: from.after(Duration::from_micros(self.1.into())) }
    }
}

/// The clock of a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Clock(Instant);

impl Clock {
    pub(crate) fn start() -> Self {
        Self(Instant::now())
    }

    pub(crate) fn now(self) -> Timestamp {
        self.at(Instant::now())
    }

    pub(crate) fn at(self, instant: Instant) -> Timestamp {
        let since = instant.saturating_duration_since(self.0);
        Timestamp(u64::try_from(since.as_micros()).unwrap_or(u64::MAX))
    }
}

/// What a write wants to find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    /// Anything or nothing.
    Any,
    /// A value, whichever.
    Present,
    /// Nothing.
    Absent,
    /// The value of this revision.
    At(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Stores a value that no other write stores.
    Write { value: u64, condition: Condition },
    /// A linearizable read.
    Read,
}

/// What is known of an operation after its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Outcome {
    /// The register held, or holds since this write, `value` at `revision`. Both are 0 where it does not exist.
    Ok { revision: u64, value: u64 },
    /// Nothing was changed. `current` is the revision that the answer to an unmet condition named.
    Fail { reason: String, current: Option<u64> },
    /// It may have been carried out, or may still be.
    Unknown { reason: String },
    /// An answer that nobody should get here. Of what it did nothing is known.
    Wrong { reason: String },
}

/// One operation on one register, through one peer; the last one asked, where it was sent again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Operation {
    pub(crate) client: usize,
    pub(crate) peer: usize,
    pub(crate) register: usize,
    pub(crate) action: Action,
    pub(crate) start: Timestamp,
    pub(crate) end: Timestamp,
    pub(crate) outcome: Outcome,
}

impl Operation {
    /// What it saw or made: revision and value.
    pub(crate) fn seen(&self) -> Option<(u64, u64)> {
        match self.outcome {
            Outcome::Ok { revision, value } => Some((revision, value)),
            Outcome::Fail { .. } | Outcome::Unknown { .. } | Outcome::Wrong { .. } => None,
        }
    }

    /// The revision of an acknowledged write.
    pub(crate) fn acknowledged(&self) -> Option<u64> {
        match self.action {
            Action::Write { .. } => self.seen().map(|(revision, _)| revision),
            Action::Read => None,
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, peer, register, start, end, .. } = self;
        write!(formatter, "[{start} to {end}, client {client}, peer {}] ", peer + 1)?;
        match self.action {
            Action::Write { value, condition: Condition::Any } => {
                write!(formatter, "write {value} to register {register}")?;
            }
            Action::Write { value, condition } => {
                write!(formatter, "write {value} to register {register} if {condition:?}")?;
            }
            Action::Read => write!(formatter, "read register {register}")?,
        }
        match &self.outcome {
            Outcome::Ok { revision, value } => write!(formatter, ": {value} at {revision}"),
            Outcome::Fail { reason, .. } => write!(formatter, ": failed: {reason}"),
            Outcome::Unknown { reason } => write!(formatter, ": unknown: {reason}"),
            Outcome::Wrong { reason } => write!(formatter, ": no response expected: {reason}"),
        }
    }
}

/// A time in which a peer was down by our hand: from just before it was told to end until it listened again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Outage {
    pub(crate) peer: usize,
    pub(crate) from: Timestamp,
    /// `None` while it lasts.
    pub(crate) to: Option<Timestamp>,
    /// It was asked to end, and finishes what is under way.
    pub(crate) graceful: bool,
}

impl Outage {
    /// Whether the outage overlaps the time from `start` to `end`.
    pub(crate) fn overlaps(&self, start: Timestamp, end: Timestamp) -> bool {
        self.from <= end && self.to.is_none_or(|to| start <= to)
    }
}

/// A proxied request that was not answered as it should be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Loss {
    pub(crate) peer: usize,
    pub(crate) start: Timestamp,
    /// When its beginning was on its way; `None` if it never was.
    #[serde(default)]
    pub(crate) sent: Option<Timestamp>,
    pub(crate) end: Timestamp,
    pub(crate) reason: String,
}
