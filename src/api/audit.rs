//! How the history shows tokens, maintenance, drained peers and the bans of operators.

use std::sync::Arc;

use pontoon_cluster::{
    API_TOKENS, Change, ChangeKind, DRAINED, Entry, LAST_BAN, MAINTENANCE, REVOKED_TOKENS,
};
use serde_json::Value;

pub(super) fn source(document: &str) -> Option<&'static str> {
    match document {
        API_TOKENS | REVOKED_TOKENS => Some("tokens"),
        MAINTENANCE => Some("maintenance"),
        DRAINED => Some("drains"),
        LAST_BAN => Some("bans"),
        _ => None,
    }
}

pub(super) fn path(document: &str, key: &str) -> Option<String> {
    let name = match (document, key.split_once(' ')) {
        (REVOKED_TOKENS, Some((name, _))) | (LAST_BAN, Some((_, name))) => name,
        _ => key,
    };
    Some(format!("state.{}.{name}", source(document)?))
}

/// Revoking a file's token and lifting a ban add an entry, but operators see them as deletions.
pub(super) fn as_action(mut change: Arc<Change>) -> Arc<Change> {
    if !matches!(&*change.provider, REVOKED_TOKENS | LAST_BAN) {
        return change;
    }
    let Change { provider, keys, revision, .. } = Arc::make_mut(&mut change);
    // Each ban displaces the one before it from the document.
    keys.retain(|entry| entry.kind == ChangeKind::Set);
    for entry in keys {
        entry.previous = None;
        if provider == REVOKED_TOKENS || entry.key.starts_with("lifted ") {
            entry.kind = ChangeKind::Deleted;
            entry.previous = Some(Entry { revision: *revision, bytes: b"{}".to_vec().into() });
        }
    }
    change
}

/// The digest of a token is the only secret in internal documents that have a history.
pub(super) fn redact(mut object: Value) -> Value {
    if let Some(members) = object.as_object_mut() {
        members.remove("sha256");
    }
    object
}
