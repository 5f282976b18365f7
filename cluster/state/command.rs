//! The commands that clients propose, and their replies.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::records::Write;
use super::value::Value;

/// Largest command, encoded.
pub const COMMAND_BYTES_MAX: usize = 64 << 20;

/// When a value was last stored: the log index plus the offset of the [`crate::Lineage`]. 0 is before everything.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
#[serde(transparent)]
#[schemars(inline)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

/// What a write expects to find at a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Expected {
    /// Anything or nothing.
    #[default]
    Any,
    /// Nothing.
    Absent,
    /// A value, whichever.
    Present,
    /// A value that was stored at this revision.
    At(Revision),
}

impl Expected {
    /// What is expected where `revision` was read; 0: nothing was there.
    pub fn still(revision: Revision) -> Self {
        if revision.0 == 0 { Self::Absent } else { Self::At(revision) }
    }

    /// Whether it is met by a value of this revision; 0: there is none.
    pub fn is_met_by(self, current: Revision) -> bool {
        match self {
            Self::Any => true,
            Self::Absent => current.0 == 0,
            Self::Present => current.0 > 0,
            Self::At(revision) => current == revision,
        }
    }
}

/// Replaces the whole document of a provider.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PutDocument {
    /// Whose document it is.
    pub provider: String,
    /// All of its entries. Entries with equal bytes keep their revision.
    pub entries: Vec<(String, Value)>,
    /// What the document must be.
    pub expected: Expected,
    /// The term in which leader-only work made this. Refused when a later term has spoken.
    pub fence: Option<u64>,
}

/// Changes some entries of a document: all of them, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PatchDocument {
    /// Whose document it is. It need not exist.
    pub provider: String,
    /// Entries to store.
    pub set: Vec<(String, Value, Expected)>,
    /// Entries to delete; one that does not exist is passed over.
    pub delete: Vec<(String, Expected)>,
    /// What the document must be.
    pub expected_document: Expected,
    /// See [`PutDocument::fence`].
    pub fence: Option<u64>,
}

/// Replaces all documents with those of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restore {
    /// Provider and entries.
    pub documents: Vec<(String, Vec<(String, Value)>)>,
    /// Replace what is there. Without it, a cluster that holds documents refuses.
    pub force: bool,
    /// The revision at which the backup was taken. Revisions continue above it.
    pub revision: Revision,
    /// Records that were last written at or before this revision are deleted. Only release 0.2 proposes this.
    pub stale_records: Option<Revision>,
    /// What some of the documents must still be, because their new content was derived from them.
    pub expected: BTreeMap<String, Expected>,
}

/// Writes records: all of them, or none. Without writes it only deletes those that have expired.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteRecords {
    pub writes: Vec<Write>,
    /// A name and a term, as provider and fence of a [`PutDocument`].
    pub fence: Option<(String, u64)>,
}

/// Reports new sessions, and that known ones were used.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnSessions {
    /// Each with what is new in it. One without sessions lets those expire that are due.
    pub scopes: Vec<LearnScope>,
}

/// What is new in a scope.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LearnScope {
    /// Its name, up to 1 KiB.
    pub name: String,
    /// How long an entry is kept after its last use, in milliseconds.
    pub ttl_ms: u64,
    /// Most entries; above it the oldest are dropped. At most [`SESSIONS_MAX`](crate::SESSIONS_MAX).
    pub sessions_max: u32,
    /// The sessions.
    pub sessions: Vec<NewSession>,
}

/// A session that was used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSession {
    /// A hash of what the client sends.
    pub key: u128,
    /// A hash of the server's name.
    pub server: u64,
    /// The server that it belonged to before and that cannot have it any more; 0 for none. A session that belongs to
    /// any other by now stays there.
    pub instead_of: u64,
}

/// What a command does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Replaces a document.
    Put(PutDocument),
    /// Changes entries of a document.
    Patch(PatchDocument),
    /// Replaces everything.
    Restore(Restore),
    /// Raises the feature level of the cluster. Proposed by the cluster itself.
    RaiseLevel(u32),
    /// Reports learned sessions.
    Learn(LearnSessions),
    /// Writes records.
    Records(WriteRecords),
}

/// By which a request that is sent again is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Idempotency {
    /// As the client chose it; 1 to 256 bytes.
    pub key: String,
    /// A digest of what the client asked for; at most 64 bytes. A key belongs to one request.
    pub request: Bytes,
}

/// One write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// What it does.
    pub operation: Operation,
    /// Who asked for it: the name of a token or a provider. Stands in the history.
    pub author: String,
    /// Makes a second command of the same request, key and author answer as the first did, for 24 h, whatever it
    /// would do by now; an answer `Conflict` is not remembered.
    pub idempotency: Option<Idempotency>,
}

impl Command {
    /// A command that replaces a document.
    pub fn put(document: PutDocument, author: impl Into<String>) -> Self {
        Self { operation: Operation::Put(document), author: author.into(), idempotency: None }
    }

    /// A command that changes entries of a document.
    pub fn patch(patch: PatchDocument, author: impl Into<String>) -> Self {
        Self { operation: Operation::Patch(patch), author: author.into(), idempotency: None }
    }
}

impl From<LearnSessions> for Command {
    /// Nobody asked for it: it stands in no history.
    fn from(learn: LearnSessions) -> Self {
        Self { operation: Operation::Learn(learn), author: String::new(), idempotency: None }
    }
}

impl From<WriteRecords> for Command {
    /// Records have no history, and so no author.
    fn from(write: WriteRecords) -> Self {
        Self { operation: Operation::Records(write), author: String::new(), idempotency: None }
    }
}

/// The state machine's answer to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Stored.
    Stored {
        /// The document's new revision.
        revision: Revision,
        /// The document was new, or, for a patch, at least one of the keys that it set.
        created: bool,
    },
    /// Nothing differed; nothing was stored.
    Unchanged,
    /// Something had another revision than expected; nothing was stored.
    Conflict {
        /// The key, or none for the document itself.
        key: Option<String>,
        /// The revision it has; 0: it does not exist.
        current: Revision,
    },
    /// The command cannot be carried out; nothing was stored.
    Refused {
        /// Why, for the one who asked.
        reason: String,
        /// Why, for programs.
        #[serde(default)]
        kind: Refusal,
    },
}

/// Why a command was refused, as far as it makes a difference to whoever proposed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Refusal {
    /// The reason says it.
    #[default]
    Other,
    /// The idempotency key is none, or belongs to another request.
    Key,
    /// All documents, or all records of a kind, would exceed their limit.
    TooLarge,
}

impl Reply {
    /// Refuses for a reason that makes no difference to programs.
    pub fn refused(reason: impl Into<String>) -> Self {
        Self::Refused { reason: reason.into(), kind: Refusal::Other }
    }
}

/// A reply, and where in the log it was given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub reply: Reply,
    pub revision: Revision,
    pub term: u64,
}

/// Who proposed a command. Two proposals with equal values are the same proposal, sent twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Proposer {
    pub peer: u64,
    pub boot: u64,
    pub sequence: u64,
}

/// A command on its way into the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposal {
    pub command: Command,
    /// Milliseconds since 1970, by the leader's clock, made to rise with every command.
    pub stamp_ms: u64,
    /// Milliseconds since 1970 as the leader's clock shows them; older releases do not tell.
    pub wall_ms: Option<u64>,
    /// See [`crate::clock::Stamp::passed_ms`]; older releases do not tell.
    pub passed_ms: Option<u64>,
    /// Random, chosen by the leader. It makes the entries of two histories differ, and seeds the [`crate::Lineage`].
    pub nonce: u64,
    /// Not 0 if the leader's quorum may have lost writes: the first command with this id skips their revisions.
    pub skip_id: u64,
    pub proposer: Proposer,
}
