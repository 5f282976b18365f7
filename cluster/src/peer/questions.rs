//! Questions that the log does not hear of, to the leader or to each peer: bytes there, bytes back. What they mean is not
//! known here.

use std::sync::Arc;

/// Longest question, and longest answer.
pub const QUESTION_BYTES_MAX: usize = 1 << 20;

/// What a peer asks.
#[derive(Debug, Clone, Copy)]
pub struct Question<'a> {
    /// Name of the peer that asks.
    pub peer: &'a str,
    /// The term in which this peer leads; 0 where each peer answers for itself.
    pub term: u64,
    /// As it was sent.
    pub bytes: &'a [u8],
}

/// Returns the response to a call, if it has one. It runs on a blocking thread, possibly beside other calls.
pub type Answerer = Arc<dyn Fn(&Question<'_>) -> Option<Vec<u8>> + Send + Sync>;

/// Who answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Whom {
    Leader,
    Each,
}

/// What the leader said.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answer {
    /// The term in which it leads. Of two answers the one with the higher term counts.
    pub term: u64,
    /// As its answerer gave them.
    pub bytes: Vec<u8>,
}

/// Why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AskError {
    /// No leader is known, or who was asked does not lead with a quorum.
    #[error("no response from a leader")]
    NoLeader,
    /// Longer than [`QUESTION_BYTES_MAX`].
    #[error("the request has {0} bytes, more than the limit of {QUESTION_BYTES_MAX}")]
    TooLarge(usize),
    /// The leader could not be reached in time.
    #[error("no response: {0}")]
    Failed(String),
    /// This peer is shutting down.
    #[error("this peer is shutting down or cannot write to its disk: see its log")]
    Shutdown,
}
