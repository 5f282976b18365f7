//! Converts learned sticky sessions to protobuf and back. A session maps a key (the hash of a session id that the proxy
//! has seen) to its server. [`LearnSessions`] is the command that adds sessions, and [`Sessions`] is the replicated
//! state with all of them.
//!
//! The sessions of a scope (a service) are stored in columns: one list for each field, with the keys concatenated into
//! one byte string. That takes at most 32 bytes for each session.

use std::sync::Arc;

use bytes::Bytes;
use pontoon_state::command::{LearnScope, LearnSessions, NewSession, Operation};
use pontoon_state::{Scope, Session, Sessions};

use super::{Error, proto};

const KEY_BYTES: usize = size_of::<u128>();

fn keys_to_proto(keys: impl Iterator<Item = u128>) -> Bytes {
    keys.flat_map(u128::to_be_bytes).collect::<Vec<u8>>().into()
}

fn keys_from_proto(bytes: &[u8]) -> impl Iterator<Item = u128> {
    let (keys, _) = bytes.as_chunks::<KEY_BYTES>();
    keys.iter().copied().map(u128::from_be_bytes)
}

/// Checks that `keys` consists of whole keys, and that both other columns have one element for each key.
fn check_columns(keys: &[u8], column_lengths: [usize; 2]) -> Result<(), Error> {
    let is_consistent =
        keys.len().is_multiple_of(KEY_BYTES) && column_lengths == [keys.len() / KEY_BYTES; 2];
    if is_consistent { Ok(()) } else { Err(Error::Missing("sessions of equal columns")) }
}

pub(super) fn learn_sessions_to_proto(learn: &LearnSessions) -> proto::LearnSessions {
    let scope = |scope: &LearnScope| proto::LearnScope {
        name: scope.name.clone(),
        ttl_ms: scope.ttl_ms,
        sessions_max: scope.sessions_max,
        keys: keys_to_proto(scope.sessions.iter().map(|session| session.key)),
        servers: scope.sessions.iter().map(|session| session.server).collect(),
        // The session's previous server, which can no longer serve it, or 0 if there is none.
        instead_of: scope.sessions.iter().map(|session| session.instead_of).collect(),
    };
    proto::LearnSessions { scopes: learn.scopes.iter().map(scope).collect() }
}

pub(super) fn learn_sessions_from_proto(message: proto::LearnSessions) -> Result<Operation, Error> {
    let scope = |scope: proto::LearnScope| {
        check_columns(&scope.keys, [scope.servers.len(), scope.instead_of.len()])?;
        let columns = keys_from_proto(&scope.keys).zip(scope.servers).zip(scope.instead_of);
        let session = |((key, server), instead_of)| NewSession { key, server, instead_of };
        Ok(LearnScope {
            name: scope.name,
            ttl_ms: scope.ttl_ms,
            sessions_max: scope.sessions_max,
            sessions: columns.map(session).collect(),
        })
    };
    let scopes = message.scopes.into_iter().map(scope).collect::<Result<_, Error>>()?;
    Ok(Operation::Learn(LearnSessions { scopes }))
}

pub(super) fn sessions_to_proto(sessions: &Sessions) -> proto::Sessions {
    let scope = |(name, scope): (&Arc<str>, &Scope)| proto::SessionScope {
        name: name.to_string(),
        ttl_ms: scope.ttl_ms,
        sessions_max: scope.sessions_max,
        // Both names mean the time of the last scan for expired sessions.
        looked_ms: scope.scanned_ms,
        keys: keys_to_proto(scope.sessions.keys().copied()),
        servers: scope.sessions.values().map(|session| session.server).collect(),
        used_ms: scope.sessions.values().map(|session| session.used_ms).collect(),
    };
    proto::Sessions {
        scopes: sessions.scopes.iter().map(scope).collect(),
        now_ms: sessions.now_ms,
        dropped: sessions.dropped,
    }
}

pub(super) fn sessions_from_proto(message: proto::Sessions) -> Result<Sessions, Error> {
    let scope = |scope: proto::SessionScope| {
        check_columns(&scope.keys, [scope.servers.len(), scope.used_ms.len()])?;
        let columns = keys_from_proto(&scope.keys).zip(scope.servers).zip(scope.used_ms);
        let restored = Scope {
            ttl_ms: scope.ttl_ms,
            sessions_max: scope.sessions_max,
            sessions: columns
                .map(|((key, server), used_ms)| (key, Session { server, used_ms }))
                .collect(),
            scanned_ms: scope.looked_ms,
        };
        Ok((Arc::from(scope.name), restored))
    };
    Ok(Sessions {
        scopes: message.scopes.into_iter().map(scope).collect::<Result<_, Error>>()?,
        now_ms: message.now_ms,
        dropped: message.dropped,
    })
}
