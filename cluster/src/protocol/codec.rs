//! Converts commands, Raft's types and the replicated state to protobuf messages and back.
//!
//! The functions come in pairs, `x_to_proto` and `x_from_proto`, which mostly copy field by field. The types of
//! `pontoon_state` document what the fields mean. Comments here explain only where a message differs from its type.

pub(crate) mod records;
mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use openraft::EntryPayload;
use pontoon_state::command::{
    Command, Expected, Idempotency, Operation, Outcome, PatchDocument, Proposal, ProposalId,
    PutDocument, Refusal, Reply, Restore, Revision,
};
use pontoon_state::level;
use pontoon_state::records::Records;
use pontoon_state::value::Value;
use pontoon_state::{
    Change, ChangeKind, Document, Entry, History, IdempotentOutcome, KeyChange, Lineage,
    OutcomeCache, PeerOutcomes, State, Store,
};
use prost::Message as _;

use super::types::{LogId, Membership, Peer, RaftEntry, StoredMembership, Vote, log_id};

/// The message types that prost generates. `tests/generated.rs` regenerates the file.
#[expect(
    clippy::pedantic,
    clippy::allow_attributes,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    unused_qualifications,
    reason = "generated code"
)]
pub(crate) mod proto {
    include!("../../proto/generated/pontoon.cluster.v1.rs");
}

/// Why a message cannot be decoded.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Error {
    #[error("malformed message: {0}")]
    Malformed(#[from] prost::DecodeError),
    #[error("message without `{0}`")]
    Missing(&'static str),
    #[error("command from a newer release: upgrade this peer")]
    Newer,
    #[error("the cluster's feature level is {0}, but this release supports only {own}: upgrade this \
         peer", own = level::CURRENT)]
    Level(u32),
}

/// Decodes a precondition from its two fields: the expected revision, where 0 means that the key must be absent, and a
/// flag that requires the key to exist at any revision.
fn expected_from_proto(expected: Option<u64>, present: bool) -> Expected {
    match expected {
        None if present => Expected::Present,
        None => Expected::Any,
        Some(0) => Expected::Absent,
        Some(revision) => Expected::At(Revision(revision)),
    }
}

/// Encodes a precondition as the two fields that [`expected_from_proto`] reads.
fn expected_to_proto(expected: Expected) -> (Option<u64>, bool) {
    match expected {
        Expected::Any => (None, false),
        Expected::Absent => (Some(0), false),
        Expected::Present => (None, true),
        Expected::At(revision) => (Some(revision.0), false),
    }
}

fn put_to_proto(put: &PutDocument) -> proto::PutDocument {
    let entry = |(key, value): &(String, Value)| proto::NewEntry {
        key: key.clone(),
        value: value.to_bytes(),
        expected: None,
        present: false,
    };
    let (expected, present) = expected_to_proto(put.expected);
    proto::PutDocument {
        provider: put.provider.clone(),
        entries: put.entries.iter().map(entry).collect(),
        expected,
        fence: put.fence,
        present,
    }
}

fn put_from_proto(put: proto::PutDocument) -> PutDocument {
    PutDocument {
        provider: put.provider,
        entries: put.entries.into_iter().map(|entry| (entry.key, entry.value.into())).collect(),
        expected: expected_from_proto(put.expected, put.present),
        fence: put.fence,
    }
}

fn operation_to_proto(operation: &Operation) -> proto::command::Operation {
    match operation {
        Operation::Put(put) => proto::command::Operation::Put(put_to_proto(put)),
        Operation::Patch(patch) => {
            let set = patch.set.iter().map(|(key, value, expected)| {
                let (expected, present) = expected_to_proto(*expected);
                proto::NewEntry { key: key.clone(), value: value.to_bytes(), expected, present }
            });
            let delete = patch.delete.iter().map(|(key, expected)| {
                let (expected, present) = expected_to_proto(*expected);
                proto::GoneEntry { key: key.clone(), expected, present }
            });
            let (expected_document, present) = expected_to_proto(patch.expected_document);
            proto::command::Operation::Patch(proto::PatchDocument {
                provider: patch.provider.clone(),
                set: set.collect(),
                delete: delete.collect(),
                expected_document,
                fence: patch.fence,
                present,
            })
        }
        Operation::Restore(restore) => {
            proto::command::Operation::Restore(restore_to_proto(restore))
        }
        Operation::RaiseLevel(level) => {
            proto::command::Operation::RaiseLevel(proto::RaiseLevel { level: *level })
        }
        Operation::Learn(learn) => {
            proto::command::Operation::LearnSessions(sessions::learn_sessions_to_proto(learn))
        }
        Operation::Records(command) => {
            proto::command::Operation::WriteRecords(records::write_records_to_proto(command))
        }
    }
}

/// Encodes a restore command. A backup file stores its documents in this message too.
pub(crate) fn restore_to_proto(restore: &Restore) -> proto::Restore {
    let document = |(provider, entries): &(String, Vec<(String, Value)>)| {
        let provider = provider.clone();
        let entries = entries.clone();
        let expected = restore.expected.get(&provider).copied().unwrap_or_default();
        put_to_proto(&PutDocument { provider, entries, expected, fence: None })
    };
    proto::Restore {
        documents: restore.documents.iter().map(document).collect(),
        force: restore.force,
        revision: restore.revision.0,
        stale_records: restore.stale_records.map(|revision| revision.0),
    }
}

pub(crate) fn restore_from_proto(restore: proto::Restore) -> Restore {
    let documents: Vec<_> = restore.documents.into_iter().map(put_from_proto).collect();
    let conditional = documents.iter().filter(|put| put.expected != Expected::Any);
    Restore {
        expected: conditional.map(|put| (put.provider.clone(), put.expected)).collect(),
        documents: documents.into_iter().map(|put| (put.provider, put.entries)).collect(),
        force: restore.force,
        revision: Revision(restore.revision),
        stale_records: restore.stale_records.map(Revision),
    }
}

fn operation_from_proto(operation: proto::command::Operation) -> Result<Operation, Error> {
    Ok(match operation {
        proto::command::Operation::Put(put) => Operation::Put(put_from_proto(put)),
        proto::command::Operation::Patch(patch) => {
            let set = patch.set.into_iter().map(|entry| {
                (entry.key, entry.value.into(), expected_from_proto(entry.expected, entry.present))
            });
            let delete = patch
                .delete
                .into_iter()
                .map(|entry| (entry.key, expected_from_proto(entry.expected, entry.present)));
            Operation::Patch(PatchDocument {
                provider: patch.provider,
                set: set.collect(),
                delete: delete.collect(),
                expected_document: expected_from_proto(patch.expected_document, patch.present),
                fence: patch.fence,
            })
        }
        proto::command::Operation::Restore(restore) => {
            Operation::Restore(restore_from_proto(restore))
        }
        proto::command::Operation::RaiseLevel(raise) => Operation::RaiseLevel(raise.level),
        proto::command::Operation::LearnSessions(learn) => {
            sessions::learn_sessions_from_proto(learn)?
        }
        proto::command::Operation::WriteRecords(command) => {
            records::write_records_from_proto(command)?
        }
    })
}

pub(crate) fn proposal_to_proto(proposal: &Proposal) -> proto::Proposal {
    let Proposal { command, stamp_ms, wall_ms, passed_ms, nonce, skip_id, proposer } = proposal;
    proto::Proposal {
        command: Some(proto::Command {
            operation: Some(operation_to_proto(&command.operation)),
            author: command.author.clone(),
            idempotency_key: command.idempotency.as_ref().map(|id| id.key.clone()),
            request: command.idempotency.as_ref().map_or_default(|id| id.request.clone()),
        }),
        stamp_ms: *stamp_ms,
        wall_ms: *wall_ms,
        passed_ms: *passed_ms,
        nonce: *nonce,
        skip_id: *skip_id,
        proposer: Some(proto::Proposer {
            peer: proposer.peer,
            boot: proposer.boot,
            sequence: proposer.sequence,
        }),
    }
}

/// Fails if this release does not support the feature level `level`, which is the cluster's protocol version. If the
/// peer continued, its state would diverge from that of the others.
fn check_level(level: u32) -> Result<(), Error> {
    if level > level::CURRENT { Err(Error::Level(level)) } else { Ok(()) }
}

/// Decodes the proposal of a log entry.
pub(crate) fn decode_proposal(bytes: Bytes) -> Result<Proposal, Error> {
    let message = proto::Proposal::decode(bytes)?;
    let command = message.command.ok_or(Error::Missing("command"))?;
    // prost decodes an operation that this release does not know as `None`.
    let operation = operation_from_proto(command.operation.ok_or(Error::Newer)?)?;
    if let Operation::RaiseLevel(level) = operation {
        check_level(level)?;
    }
    let proposer = message.proposer.ok_or(Error::Missing("proposer"))?;
    let request = command.request;
    let idempotency = command.idempotency_key.map(|key| Idempotency { key, request });
    Ok(Proposal {
        command: Command { operation, author: command.author, idempotency },
        stamp_ms: message.stamp_ms,
        wall_ms: message.wall_ms,
        passed_ms: message.passed_ms,
        nonce: message.nonce,
        skip_id: message.skip_id,
        proposer: ProposalId {
            peer: proposer.peer,
            boot: proposer.boot,
            sequence: proposer.sequence,
        },
    })
}

pub(crate) fn outcome_to_proto(outcome: &Outcome) -> proto::Outcome {
    let reply = match &outcome.reply {
        Reply::Stored { revision, created } => {
            proto::outcome::Reply::Stored(proto::Stored { revision: revision.0, created: *created })
        }
        Reply::Unchanged => proto::outcome::Reply::Unchanged(proto::Unchanged {}),
        Reply::Conflict { key, current } => proto::outcome::Reply::Conflict(proto::Conflict {
            key: key.clone(),
            current: current.0,
        }),
        Reply::Refused { reason, kind } => {
            let kind = match kind {
                Refusal::Other => proto::Refusal::Unspecified,
                Refusal::Key => proto::Refusal::Key,
                Refusal::TooLarge => proto::Refusal::TooLarge,
            };
            let reason = reason.clone();
            let kind = kind.into();
            proto::outcome::Reply::Refused(proto::Refused { reason, kind })
        }
    };
    proto::Outcome { reply: Some(reply), revision: outcome.revision.0, term: outcome.term }
}

pub(crate) fn outcome_from_proto(outcome: proto::Outcome) -> Result<Outcome, Error> {
    let reply = match outcome.reply.ok_or(Error::Missing("reply"))? {
        proto::outcome::Reply::Stored(stored) => {
            Reply::Stored { revision: Revision(stored.revision), created: stored.created }
        }
        proto::outcome::Reply::Unchanged(proto::Unchanged {}) => Reply::Unchanged,
        proto::outcome::Reply::Conflict(conflict) => {
            Reply::Conflict { key: conflict.key, current: Revision(conflict.current) }
        }
        proto::outcome::Reply::Refused(refused) => {
            let kind = match refused.kind() {
                proto::Refusal::Unspecified => Refusal::Other,
                proto::Refusal::Key => Refusal::Key,
                proto::Refusal::TooLarge => Refusal::TooLarge,
            };
            Reply::Refused { reason: refused.reason, kind }
        }
    };
    Ok(Outcome { reply, revision: Revision(outcome.revision), term: outcome.term })
}

pub(crate) fn log_id_to_proto(id: &LogId) -> proto::LogId {
    proto::LogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

pub(crate) fn log_id_from_proto(id: &proto::LogId) -> LogId {
    log_id(id.term, id.leader, id.index)
}

pub(crate) fn vote_to_proto(vote: &Vote) -> proto::Vote {
    let leader = &vote.leader_id;
    proto::Vote { term: leader.term, peer: leader.node_id, committed: vote.committed }
}

pub(crate) fn vote_from_proto(vote: &proto::Vote) -> Vote {
    if vote.committed {
        Vote::new_committed(vote.term, vote.peer)
    } else {
        Vote::new(vote.term, vote.peer)
    }
}

fn membership_to_proto(membership: &Membership) -> proto::Membership {
    let voters =
        |set: &BTreeSet<u64>| proto::Voters { peers: set.iter().copied().collect::<Vec<_>>() };
    let peer = |(id, peer): (&u64, &Peer)| proto::PeerAddress {
        id: *id,
        name: peer.name.clone(),
        address: peer.address.clone(),
    };
    proto::Membership {
        configurations: membership.get_joint_config().iter().map(voters).collect(),
        peers: membership.nodes().map(peer).collect(),
    }
}

fn membership_from_proto(message: proto::Membership) -> Membership {
    let mut peers: BTreeMap<u64, Peer> = message
        .peers
        .into_iter()
        .map(|peer| (peer.id, Peer { name: peer.name, address: peer.address }))
        .collect();
    let sets = message.configurations.into_iter();
    let sets: Vec<BTreeSet<u64>> = sets.map(|set| set.peers.into_iter().collect()).collect();
    // openraft rejects a membership in which a voter has no entry in `peers`. No release writes such a membership, but
    // if one occurs, the voter gets an empty name and address.
    for id in sets.iter().flatten() {
        peers.entry(*id).or_default();
    }
    Membership::new(sets, peers).unwrap_or_default()
}

pub(crate) fn stored_membership_to_proto(membership: &StoredMembership) -> proto::StoredMembership {
    proto::StoredMembership {
        id: membership.log_id().as_ref().map(log_id_to_proto),
        membership: Some(membership_to_proto(membership.membership())),
    }
}

pub(crate) fn stored_membership_from_proto(message: proto::StoredMembership) -> StoredMembership {
    let membership = message.membership.map_or_default(membership_from_proto);
    StoredMembership::new(message.id.as_ref().map(log_id_from_proto), membership)
}

pub(crate) fn entry_to_proto(entry: &RaftEntry) -> proto::LogEntry {
    let payload = match &entry.payload {
        EntryPayload::Blank => proto::log_entry::Payload::Blank(proto::Blank {}),
        EntryPayload::Normal(proposal) => proto::log_entry::Payload::Proposal(proposal.0.clone()),
        EntryPayload::Membership(membership) => {
            proto::log_entry::Payload::Membership(membership_to_proto(membership))
        }
    };
    proto::LogEntry { id: Some(log_id_to_proto(&entry.log_id)), payload: Some(payload) }
}

pub(crate) fn entry_from_proto(entry: proto::LogEntry) -> Result<RaftEntry, Error> {
    let log_id = log_id_from_proto(&entry.id.ok_or(Error::Missing("id"))?);
    let payload = match entry.payload.ok_or(Error::Missing("payload"))? {
        proto::log_entry::Payload::Blank(proto::Blank {}) => EntryPayload::Blank,
        proto::log_entry::Payload::Proposal(bytes) => {
            EntryPayload::Normal(crate::protocol::types::EncodedProposal(bytes))
        }
        proto::log_entry::Payload::Membership(membership) => {
            EntryPayload::Membership(membership_from_proto(membership))
        }
    };
    Ok(RaftEntry { log_id, payload })
}

fn stored_entry_to_proto(key: &str, entry: &Entry) -> proto::StoredEntry {
    proto::StoredEntry {
        key: key.to_owned(),
        value: entry.bytes.to_bytes(),
        revision: entry.revision.0,
    }
}

/// Copies the value, because a slice would keep the whole encoded snapshot in memory.
fn stored_entry_from_proto(entry: proto::StoredEntry) -> (Arc<str>, Entry) {
    let bytes = (&*entry.value).into();
    (entry.key.into(), Entry { revision: Revision(entry.revision), bytes })
}

fn change_to_proto(change: &Change) -> proto::Change {
    let key = |key: &KeyChange| proto::KeyChange {
        key: key.key.to_string(),
        deleted: key.kind == ChangeKind::Deleted,
        // The previous entry has the same key, so it is stored with an empty one.
        previous: key.previous.as_ref().map(|entry| stored_entry_to_proto("", entry)),
    };
    proto::Change {
        revision: change.revision.0,
        stamp_ms: change.stamp_ms,
        author: change.author.clone(),
        provider: change.provider.clone(),
        keys: change.keys.iter().map(key).collect(),
    }
}

fn change_from_proto(change: proto::Change) -> Change {
    let key = |key: proto::KeyChange| KeyChange {
        key: key.key.into(),
        kind: if key.deleted { ChangeKind::Deleted } else { ChangeKind::Set },
        previous: key.previous.map(|entry| stored_entry_from_proto(entry).1),
    };
    Change {
        revision: Revision(change.revision),
        stamp_ms: change.stamp_ms,
        author: change.author,
        provider: change.provider,
        keys: change.keys.into_iter().map(key).collect(),
    }
}

/// Encodes the replies to recent commands, by which a retry is recognized, as two lists. `Answers` holds them by
/// proposing peer, and `Remembered` by the idempotency key of an API client.
fn outcome_cache_to_proto(cache: &OutcomeCache) -> (Vec<proto::Answers>, Vec<proto::Remembered>) {
    let peer = |(id, peer): (&u64, &PeerOutcomes)| proto::Answers {
        peer: *id,
        boot: peer.boot,
        forgotten: peer.forgotten,
        answers: peer
            .by_sequence
            .iter()
            .map(|(sequence, outcome)| proto::Answer {
                sequence: *sequence,
                outcome: Some(outcome_to_proto(outcome)),
            })
            .collect(),
    };
    let by_key = cache.idempotent_outcomes().map(|((author, key), value)| proto::Remembered {
        author: author.clone(),
        key: key.clone(),
        stamp_ms: value.stamp_ms,
        fingerprint: value.request.clone(),
        outcome: Some(outcome_to_proto(&value.outcome)),
    });
    (cache.peers.iter().map(peer).collect(), by_key.collect())
}

fn outcome_cache_from_proto(
    by_peer: Vec<proto::Answers>,
    by_key: Vec<proto::Remembered>,
) -> Result<OutcomeCache, Error> {
    let mut cache = OutcomeCache::default();
    for peer in by_peer {
        let mut by_sequence = BTreeMap::new();
        for answer in peer.answers {
            let outcome = answer.outcome.ok_or(Error::Missing("outcome"))?;
            by_sequence.insert(answer.sequence, outcome_from_proto(outcome)?);
        }
        let restored = PeerOutcomes { boot: peer.boot, forgotten: peer.forgotten, by_sequence };
        cache.peers.insert(peer.peer, restored);
    }

    for message in by_key {
        let outcome = outcome_from_proto(message.outcome.ok_or(Error::Missing("outcome"))?)?;
        let request = Bytes::copy_from_slice(&message.fingerprint);
        let value = IdempotentOutcome { stamp_ms: message.stamp_ms, request, outcome };
        cache.remember((message.author, message.key), value);
    }
    Ok(cache)
}

/// Encodes the cluster id, and the mapping from log indexes to revisions.
fn lineage_to_proto(lineage: &Lineage) -> proto::Lineage {
    let Lineage { cluster, former_cluster, generation, offset, ref gaps, skip_id } = *lineage;
    let gaps = gaps.iter().map(|gap| proto::RevisionGap { first: *gap.start(), last: *gap.end() });
    proto::Lineage { cluster, former_cluster, generation, offset, gaps: gaps.collect(), skip_id }
}

fn lineage_from_proto(message: proto::Lineage) -> Lineage {
    let proto::Lineage { cluster, former_cluster, generation, offset, gaps, skip_id } = message;
    let gaps = gaps.into_iter().map(|gap| gap.first..=gap.last).collect();
    Lineage { cluster, former_cluster, generation, offset, gaps, skip_id }
}

/// Encodes the state without its records, which [`records::encode_batches`] encodes separately.
pub(crate) fn state_to_proto(state: &State) -> proto::State {
    let document = |(provider, document): (&String, &Arc<Document>)| proto::StoredDocument {
        provider: provider.clone(),
        revision: document.revision.0,
        entries: document
            .entries
            .iter()
            .map(|(key, entry)| stored_entry_to_proto(key, entry))
            .collect(),
    };
    let (answers, remembered) = outcome_cache_to_proto(&state.outcomes);
    // The history has one queue of changes by operators (`people` in the message), and one of changes by providers. A
    // queue's floor is the revision up to which its changes have been dropped.
    let [operators_floor, providers_floor] = state.history.floors();
    let fence = |(provider, term): (&String, &u64)| proto::Fence {
        provider: provider.clone(),
        term: *term,
    };
    proto::State {
        stamp_ms: state.stamp_ms,
        documents: state.store.documents.iter().map(document).collect(),
        history: state
            .history
            .changes()
            .into_iter()
            .map(|change| change_to_proto(change))
            .collect(),
        floor: providers_floor.0,
        people_floor: Some(operators_floor.0),
        answers,
        remembered,
        fences: state.fences.iter().map(fence).collect(),
        level: state.level,
        lineage: Some(lineage_to_proto(&state.lineage)),
        sessions: Some(sessions::sessions_to_proto(&state.sessions)),
    }
}

/// Decodes the state, and adds the `records`, which were decoded separately.
pub(crate) fn state_from_proto(message: proto::State, records: Records) -> Result<State, Error> {
    check_level(message.level)?;
    let document = |document: proto::StoredDocument| {
        let entries = document.entries.into_iter().map(stored_entry_from_proto).collect();
        let restored = Document { revision: Revision(document.revision), entries };
        (document.provider, Arc::new(restored))
    };
    let changes = message.history.into_iter().map(change_from_proto);
    // Snapshots of older releases have one floor for both queues of the history.
    let floors = [message.people_floor.unwrap_or(message.floor), message.floor].map(Revision);
    Ok(State {
        stamp_ms: message.stamp_ms,
        store: Store::new(message.documents.into_iter().map(document).collect()),
        history: History::new(changes, floors),
        outcomes: outcome_cache_from_proto(message.answers, message.remembered)?,
        fences: message.fences.into_iter().map(|fence| (fence.provider, fence.term)).collect(),
        level: message.level,
        lineage: message.lineage.map_or_default(lineage_from_proto),
        sessions: message
            .sessions
            .map(sessions::sessions_from_proto)
            .transpose()?
            .unwrap_or_default(),
        records,
    })
}
