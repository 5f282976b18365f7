//! Docker's documents below feature level 5, when some peer may dial every address on its own bridge.
//!
//! Such peers keep the host-local addresses that they already have, and get no others. The complete object is stored beside
//! theirs, under a key that they skip.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_cluster::{Document, Documents, Entry, PeerStatus};
use pontoon_config::entry_key::entry_key;
use pontoon_provider::docker::RunsOn;
use pontoon_provider::replicas::inventory::{self, Engine};
use pontoon_provider::replicas::{Conflicts, Context, Host, merge};
use pontoon_provider::{Entries, entries_after};
use serde_json::Value as Json;

use super::PROVIDER;

/// Followed by the key of the entry that it replaces.
const OWNED_PREFIX: &str = ".owned/";
const SERVERS: &str = "/loadBalancer/servers";

/// Whether all peers evidently use the leader's engine. Older peers do not report theirs.
pub(super) fn is_shared(inventory: &Entries, peers: &[PeerStatus]) -> bool {
    let machines: BTreeSet<_> =
        peers.iter().map(|it| it.address.rsplit_once(':').map(|(host, _)| host)).collect();
    Engine::read(inventory).is_some_and(|engine| {
        engine.runs_on == RunsOn::Leader
            && (engine.is_remote || (peers.len() > 1 && machines.len() == 1))
    })
}

/// The entries that replace `stored`.
pub(super) fn entries(
    inventory: &Entries,
    peer: &str,
    stored: &Document,
    is_shared: bool,
) -> Entries {
    let host =
        Host { name: peer.to_owned(), replicas: inventory::replicas(inventory), ..Host::default() };
    let context = Context {
        provider: PROVIDER,
        peers: &BTreeSet::new(),
        only_host: None,
        previous: &Conflicts::default(),
        now_seconds: 0,
    };
    entries_after(&Entries::new(), withhold(merge(&[host], context).0, stored, is_shared))
}

fn withhold(
    complete: BTreeMap<String, Vec<u8>>,
    stored: &Document,
    is_shared: bool,
) -> BTreeMap<String, Vec<u8>> {
    let (mut entries, mut emptied) = (BTreeMap::new(), BTreeSet::new());
    // In reverse order, services come before the routers of their protocol.
    for (key, bytes) in complete.into_iter().rev() {
        let mut object: Json = serde_json::from_slice(&bytes).unwrap_or_default();
        let servers = object.pointer_mut(SERVERS).and_then(Json::as_array_mut);
        if let Some(servers) = servers.filter(|all| all.iter().any(|it| it.get("owner").is_some()))
        {
            let known = addresses(stored.entries.get(key.as_str()));
            servers.retain_mut(|server| {
                let owner = server.as_object_mut().and_then(|it| it.shift_remove("owner"));
                owner.is_none() || is_shared || address(server).is_some_and(|it| known.contains(it))
            });
            emptied.extend(servers.is_empty().then(|| key.clone()));
            entries.extend((!is_shared).then(|| (format!("{OWNED_PREFIX}{key}"), bytes)));
            entries.insert(key, object.to_string().into_bytes());
        } else if service_of(&key, &object).is_some_and(|service| emptied.contains(&service)) {
            // Without this router, an older peer uses the one of its own replica.
            entries.insert(format!("{OWNED_PREFIX}{key}"), bytes);
        } else {
            entries.insert(key, bytes);
        }
    }
    entries
}

fn service_of(key: &str, router: &Json) -> Option<String> {
    let (protocol, _) = key.split_once("/routers/")?;
    Some(entry_key(&format!("{protocol}/services"), router.get("service")?.as_str()?))
}

pub(super) fn address(server: &Json) -> Option<&str> {
    server.get("url").or_else(|| server.get("address"))?.as_str()
}

pub(super) fn servers(service: Option<&Entry>) -> Vec<Json> {
    let service: Json =
        service.and_then(|it| serde_json::from_slice(&it.bytes).ok()).unwrap_or_default();
    service.pointer(SERVERS).and_then(Json::as_array).cloned().unwrap_or_default()
}

fn addresses(service: Option<&Entry>) -> BTreeSet<String> {
    servers(service).iter().filter_map(address).map(str::to_owned).collect()
}

/// The complete objects, by the keys that they replace.
fn owned(document: &Document) -> impl Iterator<Item = (&str, &Entry)> {
    let rest = document.entries.iter_from(OWNED_PREFIX);
    rest.map_while(|(key, entry)| Some((key.strip_prefix(OWNED_PREFIX)?, entry)))
}

/// A document as peers of this release compile it.
pub(crate) fn with_owned_entries(stored: &Document) -> Cow<'_, Document> {
    let mut document = Cow::Borrowed(stored);
    for (key, entry) in owned(stored) {
        let entries = &mut document.to_mut().entries;
        entries.remove(format!("{OWNED_PREFIX}{key}").as_str());
        entries.insert(Arc::from(key), entry.clone());
    }
    document
}

/// The services of which older peers lack a server, as `KEY@PROVIDER`.
pub fn withheld_services(documents: &Documents) -> Vec<String> {
    let mut withheld = Vec::new();
    for (provider, document) in &documents.documents {
        for (key, entry) in owned(document) {
            if addresses(Some(entry)) != addresses(document.entries.get(key)) {
                withheld.push(format!("{key}@{provider}"));
            }
        }
    }
    withheld
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::Revision;
    use serde_json::json;

    use super::*;

    fn site(protocol: &str, servers: &[Json]) -> BTreeMap<String, Vec<u8>> {
        let service = json!({"loadBalancer": {"servers": servers}});
        [("routers", json!({"service": "a"})), ("services", service)]
            .map(|(kind, it)| (format!("{protocol}/{kind}/a"), it.to_string().into_bytes()))
            .into()
    }

    fn document(entries: BTreeMap<String, Vec<u8>>) -> Document {
        let revision = Revision(1);
        let entry =
            |(key, bytes): (String, Vec<u8>)| (key.into(), Entry { revision, bytes: bytes.into() });
        Document { revision, entries: entries.into_iter().map(entry).collect() }
    }

    #[test]
    fn older_peers_get_no_new_host_local_address() {
        for (protocol, field) in [("http", "url"), ("tcp", "address"), ("udp", "address")] {
            let plain = |address: &str| json!({(field): address});
            let local = |address: &str| json!({(field): address, "owner": {"peers": ["a"]}});
            let stored = document(site(protocol, &[plain("old")]));
            let complete = site(protocol, &[local("old"), local("new"), plain("public")]);
            let mut written = withhold(complete.clone(), &stored, false);
            assert_eq!(*with_owned_entries(&document(written.clone())), document(complete));
            written.retain(|key, _| !key.starts_with(OWNED_PREFIX));
            assert_eq!(written, site(protocol, &[plain("old"), plain("public")]));

            let complete = site(protocol, &[local("new")]);
            let written = withhold(complete.clone(), &stored, false);
            assert!(!written.contains_key(&format!("{protocol}/routers/a")));
            assert_eq!(*with_owned_entries(&document(written)), document(complete.clone()));
            assert_eq!(withhold(complete, &stored, true), site(protocol, &[plain("new")]));
        }
    }
}
