//! `GET /config/watch`: each change of the document, as server-sent events.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use pontoon_cluster::{Change, ChangeKind, Cluster, PEOPLE, Replica, Revision, Standing};
use pontoon_feature::api::problem::Problem;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::{Instant, timeout};

use super::changes::path_in;
use super::events::{CHECK_INTERVAL, Events};

/// The provider whose document these calls are about.
pub(crate) const PROVIDER: &str = PEOPLE;
/// A watch ends when its peer has received no updates for this long, which outlasts an election.
const ISOLATION_MAX: Duration = Duration::from_secs(5);

/// A change as history and watch show it. What was changed to what is not told: documents hold secrets.
pub(crate) fn shown(change: &Change) -> Value {
    let nanoseconds = i128::from(change.stamp_ms) * 1_000_000;
    let time = OffsetDateTime::from_unix_timestamp_nanos(nanoseconds)
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok());
    json!({
        "revision": change.revision,
        "time": time,
        "author": change.author,
        "objects": objects(change),
    })
}

/// The paths of the objects that a change is about, and what happened to them.
pub(crate) fn objects(change: &Change) -> Value {
    let keys = change.keys.iter().map(|key| {
        let what = match (key.kind, &key.previous) {
            (ChangeKind::Deleted, _) => "deleted",
            (ChangeKind::Set, Some(_)) => "changed",
            (ChangeKind::Set, None) => "created",
        };
        json!({ "path": path_in(&change.provider, &key.key), "change": what })
    });
    keys.collect()
}

/// 410
pub(crate) fn gone(floor: Revision) -> Problem {
    let detail = format!("revisions before {floor} have been compacted");
    Problem::new(StatusCode::GONE, detail).with("oldest", json!(floor))
}

/// 410, too: whoever asks for what comes after it has seen another cluster, or one that was set up anew since.
pub(crate) fn ahead(newest: Revision) -> Problem {
    let detail = format!(
        "this cluster is only at revision {newest}; if it was recreated, read the document again"
    );
    Problem::new(StatusCode::GONE, detail).with("revision", json!(newest))
}

/// Sends the changes after `from`, until the stream has to end.
pub(super) async fn feed(replica: Replica, mut from: Revision, mut events: Events) {
    let (mut applied, mut in_contact) = (replica.watch(), Instant::now());
    while events.keep_alive().await {
        if replica.cluster().is_none_or(receives_updates) {
            in_contact = Instant::now();
        } else if in_contact.elapsed() > ISOLATION_MAX {
            // The client continues at another peer, from the last revision that it has seen.
            events.send(Bytes::from_static(b"event: isolated\ndata: {}\n\n")).await;
            return;
        }
        applied.borrow_and_update();
        let Ok(changes) = replica.changes_since(PROVIDER, from) else {
            // Too slow: the client asks again and is told what there is.
            events.send(Bytes::from_static(b"event: compacted\ndata: {}\n\n")).await;
            return;
        };
        for change in changes {
            from = change.revision;
            if !events.send(event(&change)).await {
                return;
            }
        }
        if let Ok(Err(_closed)) = timeout(CHECK_INTERVAL, applied.changed()).await {
            return;
        }
    }
}

fn receives_updates(cluster: &Cluster) -> bool {
    let status = cluster.status();
    let is_member = *cluster.standing().borrow() == Standing::Member;
    is_member && status.leader.is_some() && status.reaches_majority() && cluster.trouble().is_none()
}

fn event(change: &Arc<Change>) -> Bytes {
    format!("id: {}\nevent: change\ndata: {}\n\n", change.revision, shown(change)).into()
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::KeyChange;

    use super::*;

    #[test]
    fn a_change_shows_objects_and_no_contents() {
        let key =
            KeyChange { key: "http/routers/a%2Fb".into(), kind: ChangeKind::Set, previous: None };
        let change = Change {
            revision: Revision(7),
            stamp_ms: 1_700_000_000_000,
            author: "ann".into(),
            provider: PROVIDER.into(),
            keys: vec![key],
        };
        let expected = json!({
            "revision": 7,
            "time": "2023-11-14T22:13:20Z",
            "author": "ann",
            "objects": [{ "path": "http.routers.a/b", "change": "created" }],
        });
        assert_eq!(shown(&change), expected);
    }
}
