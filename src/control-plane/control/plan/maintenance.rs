//! Routers that an operator has put into maintenance: the document `.maintenance`, with one entry for each.

pub mod pending;

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_base::clock;
use pontoon_cluster::{Documents, Expected, PatchDocument, ProposeError, Reply, Revision, level};
use pontoon_compile::Settings;
use pontoon_middleware::maintenance::Notice;
use pontoon_provider::replicas::Aliases;

use self::pending::Switches;
use crate::documents::Store;
use crate::providers::hosts;

pub const DOCUMENT: &str = pontoon_cluster::MAINTENANCE;
/// When each router's maintenance was last ended. A deleted entry has no revision that a pending switch could be compared with.
const ENDED: &str = ".maintenance-ended";
const ENDED_MAX: usize = 1024;

/// By the router's qualified name.
pub type Notices = BTreeMap<String, Notice>;

/// What applies on this peer, including switches that wait for a quorum.
pub fn notices(store: &Store) -> Notices {
    let (documents, switches) = snapshot(store);
    effective(&documents, &switches)
}

/// An entry that cannot be read has the default notice.
fn committed(documents: &Documents) -> Notices {
    let entries = documents.documents.get(DOCUMENT).into_iter().flat_map(|it| it.entries.iter());
    entries
        .map(|(router, it)| {
            (router.to_string(), serde_json::from_slice(&it.bytes).unwrap_or_default())
        })
        .collect()
}

/// The documents, and the pending switches that they do not void.
fn snapshot(store: &Store) -> (Arc<Documents>, Switches) {
    // In this order: a switch stops being pending only after the documents have it.
    let mut switches = store.pending_maintenance().borrow().clone();
    let documents = store.documents();
    switches.retain(|router, switch| !switch.is_void(router, &documents));
    (documents, switches)
}

fn effective(documents: &Documents, switches: &Switches) -> Notices {
    let mut notices = committed(documents);
    for (router, switch) in switches {
        match &switch.notice {
            Some(notice) => notices.insert(router.clone(), notice.clone()),
            None => notices.remove(router),
        };
    }
    notices
}

/// Starts the maintenance of `router` through the log, or ends it if there is no `notice`.
pub async fn switch(
    store: &Store,
    router: &str,
    notice: Option<&Notice>,
    author: &str,
) -> Result<Reply, ProposeError> {
    if notice.is_none() {
        record_end(store, router, author).await?;
    }
    let reply = write(store, router, notice, Expected::Any, author).await?;
    store.pending_maintenance().send_if_modified(|all| all.remove(router).is_some());
    Ok(reply)
}

/// Ends the maintenance of a deleted router, unless its entry has changed since `revision`.
pub(super) async fn forget(
    store: &Store,
    router: &str,
    revision: Revision,
    author: &str,
) -> Result<Reply, ProposeError> {
    record_end(store, router, author).await?;
    write(store, router, None, Expected::At(revision), author).await
}

async fn write(
    store: &Store,
    router: &str,
    notice: Option<&Notice>,
    expected: Expected,
    author: &str,
) -> Result<Reply, ProposeError> {
    let mut patch = PatchDocument { provider: DOCUMENT.to_owned(), ..PatchDocument::default() };
    if let Some(notice) = notice {
        let bytes = serde_json::to_vec(notice).unwrap_or_default();
        patch.set.push((router.to_owned(), bytes.into(), expected));
    } else {
        patch.delete.push((router.to_owned(), expected));
    }
    store.patch(patch, author).await
}

async fn record_end(store: &Store, router: &str, author: &str) -> Result<(), ProposeError> {
    if store.cluster().is_none_or(|cluster| cluster.level() < level::AUDIT) {
        return Ok(());
    }
    let mut patch = PatchDocument { provider: ENDED.to_owned(), ..PatchDocument::default() };
    let ended = store.document(ENDED).unwrap_or_default();
    if ended.entries.len() >= ENDED_MAX && !ended.entries.contains_key(router) {
        let oldest = ended.entries.iter().min_by_key(|(_, entry)| entry.revision);
        patch.delete.extend(oldest.map(|(key, _)| (key.to_string(), Expected::Any)));
    }
    let now = clock::now_ms().to_string().into_bytes();
    patch.set.push((router.to_owned(), now.into(), Expected::Any));
    store.patch(patch, author).await.map(drop)
}

/// What the compiler's settings have.
#[derive(Default, PartialEq)]
pub(crate) struct Applied {
    /// Of the document, and of the names of merged Docker routers.
    revisions: [Option<Revision>; 2],
    switches: Switches,
    aliases: Aliases,
}

impl Applied {
    /// Passes the routers that are in maintenance to the compiler; true if they have changed.
    pub(crate) fn follow(
        &mut self,
        store: &Store,
        settings: &Settings,
        view: &hosts::View,
    ) -> bool {
        let (documents, switches) = snapshot(store);
        let document = documents.documents.get(DOCUMENT);
        let names = document.and(documents.documents.get(hosts::State::DOCUMENT));
        let revisions = [document, names].map(|it| it.map(|document| document.revision));
        let current = Self { revisions, switches, aliases: view.notes.router_aliases.clone() };
        if *self == current {
            return false;
        }
        *self = current;
        let hosts = hosts::State::stored(&documents);
        let all = effective(&documents, &self.switches);
        let mut built = BTreeMap::new();
        for (router, notice) in all {
            let name = hosts.merged_name("http/routers", &router).unwrap_or(router);
            let names = self.aliases.get(&name).into_iter().flatten().chain([&name]);
            built.extend(names.filter_map(|it| Some((it.as_str().into(), notice.build().ok()?))));
        }
        settings.maintenance.store(Arc::new(built));
        true
    }
}
