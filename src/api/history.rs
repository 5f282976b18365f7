//! `GET /api/config/history`: everything that has changed behavior, by source: the API, providers, drained servers, the membership.

use std::sync::Arc;

use http::StatusCode;
use pontoon_cluster::{Change, Compacted, MEMBERS, PEOPLE, Revision, SERVER_STATES};
use pontoon_control::membership::members::FIRST_COPY;
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use serde_json::Value;

use super::changes::Changes;
use super::parts::{ApiState, RequestHead, number};
use super::{json_response, watch};

const LIMIT_DEFAULT: usize = 100;
/// Objects that are listed for one change of a provider, which may have a hundred thousand.
const OBJECTS_MAX: usize = 100;

/// The name of a document in the API.
pub(super) fn source_of(provider: &str) -> &str {
    match provider {
        SERVER_STATES => "servers",
        MEMBERS => "members",
        other => other,
    }
}

impl ApiState {
    /// Newest first.
    fn changes(&self, head: &RequestHead) -> impl Iterator<Item = Arc<Change>> {
        let source = head.query.get("source").map(str::to_owned);
        self.replica().all_changes().into_iter().rev().filter(move |change| {
            source.as_ref().is_none_or(|source| source == source_of(&change.provider))
                && !(change.provider == MEMBERS && change.author == FIRST_COPY)
        })
    }

    /// Releases before 0.2.0 listed only the API's changes. Up to the last of those, the list stays as it was.
    fn start_of_all_sources(&self) -> Option<Revision> {
        let replica = self.replica();
        replica.cluster()?;
        let (changes, members) = (replica.all_changes(), replica.document(MEMBERS));
        // The first leader after the upgrade has copied the members. The copy itself may not be in the history.
        let of_members = changes.iter().filter(|change| change.provider == MEMBERS);
        let replaced =
            of_members.flat_map(|change| &change.keys).filter_map(|key| key.previous.as_ref());
        let current =
            members.iter().flat_map(|members| members.entries.iter().map(|(_, entry)| entry));
        let upgrade = replaced.chain(current).map(|entry| entry.revision).min();
        let written =
            changes.iter().filter(|change| change.provider == PEOPLE).map(|change| change.revision);
        written.filter(|revision| upgrade.is_none_or(|upgrade| *revision < upgrade)).max()
    }

    pub(super) fn history(&self, head: &RequestHead) -> Result<Response, Problem> {
        let limit = number(head, "limit")?.and_then(|limit| usize::try_from(limit).ok());
        let start = self.start_of_all_sources().filter(|_| head.query.get("source").is_none());
        let is_listed =
            |change: &Arc<Change>| change.provider == PEOPLE || Some(change.revision) > start;
        let changes = self.changes(head).filter(is_listed).take(limit.unwrap_or(LIMIT_DEFAULT));
        Ok(json_response(
            StatusCode::OK,
            &changes.map(|change| listed(&change)).collect::<Vec<_>>(),
        ))
    }

    /// One change, with each object before and after it. Blocks.
    pub(super) fn change(&self, head: &RequestHead, revision: &str) -> Result<Response, Problem> {
        let revision = revision.parse().map(Revision);
        let revision =
            revision.map_err(|_error| Problem::bad_request("the revision must be a number"))?;
        let replica = self.replica();
        let before = Revision(revision.0.saturating_sub(1));
        if replica.has_skipped(revision) || replica.has_skipped(before) {
            return Err(Problem::not_found(format!("this cluster has no revision {revision}")));
        }
        let gone = |compacted: Compacted| watch::gone(compacted.floor);
        // A restore changes several documents in one revision.
        let changes = self.changes(head).filter(|change| change.revision == revision);
        let Some(change) = changes.max_by_key(|change| change.provider == PEOPLE) else {
            replica.changes_since(PEOPLE, before).map_err(gone)?;
            return Err(Problem::not_found(format!(
                "nothing was changed here at revision {revision}"
            )));
        };
        let after = replica.document_at(&change.provider, revision).map_err(gone)?;
        let mut shown = listed(&change);
        if let Some(fields) = shown.as_object_mut() {
            fields.insert("changes".to_owned(), Changes::of_change(&shortened(&change), &after));
        }
        Ok(json_response(StatusCode::OK, &shown))
    }
}

fn shortened(change: &Change) -> Change {
    let limit = if change.provider == PEOPLE { usize::MAX } else { OBJECTS_MAX };
    Change {
        revision: change.revision,
        stamp_ms: change.stamp_ms,
        author: change.author.clone(),
        provider: change.provider.clone(),
        keys: change.keys.iter().take(limit).cloned().collect(),
    }
}

fn listed(change: &Change) -> Value {
    let short = shortened(change);
    let mut shown = watch::shown(&short);
    if let Some(fields) = shown.as_object_mut() {
        fields.insert("source".to_owned(), source_of(&change.provider).into());
        let omitted = change.keys.len() - short.keys.len();
        fields.extend((omitted > 0).then(|| ("omitted".to_owned(), omitted.into())));
    }
    shown
}
