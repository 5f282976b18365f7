//! The [`Inventory`]: each peer's in-memory index of the replicated certificates and order records.
//!
//! Handshakes, the API and the leader's scheduler all read it. An update takes time in proportion to what has changed,
//! and a clone is cheap, because the maps share their contents.
//!
//! - The cluster's *record store* ([`Records`], with one table for each [`Kind`]) has each certificate and its
//!   [`OrderRecord`] under the key `RESOLVER/ID`. The resolver is an entry of `certificatesResolvers`.
//! - The *document* `.acme`, a replicated map of entries, has accounts, challenge responses and renewal requests.
//! - While some peer is too old for the record store, the *legacy layout* applies: certificates are entries of the
//!   documents `RESOLVER.acme`, and order records are entries of `.acme`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::map::Map;
use pontoon_state::records::{Kind, Records};
use pontoon_state::value::Value;
use pontoon_state::{Document, Documents, Entry, Revision};
use pontoon_tls::Pair;
use pontoon_tls::certificate::Stored;
use pontoon_tls::issued::{Candidate, Flaws, IssuedLookup};
use pontoon_tls::selection::{ADDRESSES_MAX, Configured, Selector};
use rustls_pki_types::CertificateDer;
use tracing::error;

use super::leaf::Leaf;
use super::packed::{self, Fields, Packed};
use super::policy;
use super::state::{self, DOCUMENT, Issued, Key, OrderRecord, ScopedId, State, key_of, split_key};

/// The kinds of replicated records that the inventory includes. A write of any other kind leaves the inventory valid,
/// and with it everything that is derived from it.
const KINDS: [Kind; 7] = [
    Kind::Chains,
    Kind::Certificates,
    Kind::Orders,
    Kind::AllowedNames,
    Kind::RequestedNames,
    Kind::AcmeOperations,
    Kind::Authorities,
];

/// The intermediate certificates of a chain.
type Issuers = Arc<[CertificateDer<'static>]>;

/// A stored certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The resolver and the id, joined by [`key_of`].
    pub key: Arc<str>,
    pub pair: Arc<Pair>,
    /// The start of its validity, in seconds since 1970.
    pub not_before: i64,
    pub has_ocsp_responder: bool,
    /// Whether its issuer has the name of a staging CA, whose certificates browsers do not trust.
    pub has_staging_issuer: bool,
    /// Whether it was ordered from the directory URL of a staging CA.
    has_staging_directory: bool,
    is_revoked: bool,
    /// The names for which this certificate is superseded, because they are now wanted from another resolver or CA.
    /// They are copied from its order record.
    superseded: Box<[String]>,
    /// The revision at which it was stored.
    pub(crate) revision: Revision,
    /// The certificate in the format of [`packed`].
    value: Value,
    issuers: Issuers,
}

impl Certificate {
    fn fields(&self) -> Fields<'_> {
        Fields::read(&self.value).unwrap_or_default()
    }

    /// The certificate's resolver and id.
    pub fn scoped_id(&self) -> ScopedId {
        split_key(&self.key)
    }

    pub fn is_revoked(&self) -> bool {
        self.is_revoked
    }

    pub fn is_staging(&self) -> bool {
        self.has_staging_issuer || self.has_staging_directory
    }

    /// Whether the certificate has expired at `now`, which is in seconds since 1970.
    pub fn is_expired(&self, now: u64) -> bool {
        self.pair.not_after <= i64::try_from(now).unwrap_or(i64::MAX)
    }

    /// Divides the lifetime into `parts` equal parts, and returns when the last one begins, in seconds since 1970.
    pub(crate) fn start_of_last_part(&self, parts: i64) -> u64 {
        let not_after = self.pair.not_after;
        let lifetime = not_after.saturating_sub(self.not_before);
        u64::try_from(not_after.saturating_sub(lifetime / parts)).unwrap_or_default()
    }

    /// The reasons for handshakes to prefer another certificate for `listed_name`, which this certificate contains.
    pub fn flaws(&self, listed_name: &str) -> Flaws {
        Flaws {
            is_revoked: self.is_revoked,
            is_staging: self.is_staging(),
            is_superseded: self.superseded.iter().any(|name| name == listed_name),
        }
    }

    /// The certificate's stored value, marked as revoked.
    pub(crate) fn revoked_value(&self) -> Value {
        packed::with_revoked_flag(&self.value)
    }

    /// Returns a copy with the fields that come from the order record updated, or `None` if they are unchanged.
    fn updated_from_record(&self, record: Option<&OrderRecord>) -> Option<Self> {
        let has_staging_directory =
            record.is_some_and(|record| policy::is_staging(&record.directory));
        let superseded = record.map_or_default(|record| record.superseded.as_slice());
        let is_changed =
            has_staging_directory != self.has_staging_directory || *superseded != *self.superseded;
        is_changed.then(|| Self {
            has_staging_directory,
            superseded: superseded.into(),
            ..self.clone()
        })
    }

    /// Returns the certificate in PEM, with its chain and private key.
    pub fn issued(&self) -> Issued {
        self.fields().issued(&self.issuers)
    }

    pub(crate) fn chain_key(&self) -> &str {
        self.fields().chain_key
    }

    pub(crate) fn leaf(&self) -> Leaf {
        let fields = self.fields();
        Leaf {
            names: fields.names(),
            not_before: fields.not_before,
            not_after: fields.not_after,
            identifier: fields.identifier.to_owned(),
        }
    }
}

/// A snapshot of all stored ACME state.
#[derive(Clone, Default)]
pub struct Inventory {
    /// The document `.acme`, and the documents `RESOLVER.acme` of the legacy layout.
    documents: BTreeMap<String, Arc<Document>>,
    records: Arc<Records>,
    /// All peers support the record store. Otherwise, the legacy layout applies.
    has_record_store: bool,
    /// The parsed contents of `.acme`.
    state: Arc<State>,
    certificates: Map<Arc<str>, Arc<Certificate>>,
    /// The certificates that list each name, in the order of [`Self::certificates_listing`].
    by_name: Map<Arc<str>, Arc<[Arc<Certificate>]>>,
    /// The names in `by_name` that are IP addresses.
    addresses: Map<IpAddr, ()>,
    /// The decoded chains, by their record key.
    chains: Map<Arc<str>, Issuers>,
    /// The keys of the order records that are failing or have no certificate yet.
    pending_or_failing_orders: Map<Arc<str>, ()>,
}

/// Selects the documents that belong to ACME.
fn acme_documents(documents: &Documents) -> impl Iterator<Item = (&String, &Arc<Document>)> {
    documents.documents.iter().filter(|(name, _)| name.ends_with(DOCUMENT))
}

impl Inventory {
    /// Whether [`Self::update`] would change nothing.
    pub fn is_current(
        &self,
        documents: &Documents,
        records: &Records,
        has_record_store: bool,
    ) -> bool {
        // A changed document is a new allocation, so comparing pointers is enough. `shares_tables` compares the tables
        // in that way too.
        let identity =
            |(name, document): (&String, &Arc<Document>)| (name.len(), Arc::as_ptr(document));
        self.has_record_store == has_record_store
            && self.records.shares_tables(&KINDS, records)
            && acme_documents(documents).map(identity).eq(self.documents.iter().map(identity))
    }

    /// Brings the index up to date with the replicated state. `has_record_store` is whether all peers support the
    /// record store.
    pub fn update(&mut self, documents: &Documents, records: &Records, has_record_store: bool) {
        let before = self.clone();
        self.documents = acme_documents(documents)
            .map(|(name, document)| (name.clone(), document.clone()))
            .collect();
        self.records = Arc::new(records.clone_tables(&KINDS));
        self.has_record_store = has_record_store;

        // Parse `.acme` again only if it has changed.
        let pointer = |inventory: &Self| inventory.documents.get(DOCUMENT).map(Arc::as_ptr);
        if pointer(self) != pointer(&before) {
            self.state = Arc::new(
                self.documents
                    .get(DOCUMENT)
                    .map_or_default(|document| State::from_document(document)),
            );
        }

        // Index the certificates that were stored or deleted.
        let changed_keys = before.changed_certificates(self);
        for key in &changed_keys {
            let new = self.read_certificate(key);
            self.replace_in_indexes(key, new);
        }

        // Update what depends on both a certificate and its order record.
        for key in changed_keys.union(&before.changed_orders(self)) {
            let record = self.order_record(key);
            let certificate = self.certificates.get(key);
            let has_certificate = certificate.is_some();
            if let Some(updated) =
                certificate.and_then(|stored| stored.updated_from_record(record.as_ref()))
            {
                self.replace_in_indexes(key, Some(updated));
            }
            if record.is_some_and(|record| record.is_failing() || !has_certificate) {
                self.pending_or_failing_orders.insert(key.clone(), ());
            } else {
                self.pending_or_failing_orders.remove(key);
            }
        }
    }

    /// Returns the keys of the certificates that were stored or deleted between this snapshot and `newer`.
    pub(crate) fn changed_certificates(&self, newer: &Self) -> BTreeSet<Arc<str>> {
        let mut keys = self.changed_records(newer, Kind::Certificates);
        // In the legacy layout, certificates are entries of the resolvers' documents.
        let empty = Arc::<Document>::default();
        for name in self.documents.keys().chain(newer.documents.keys()) {
            let Some(resolver) = state::resolver_of(name) else { continue };
            let [old, new] =
                [self, newer].map(|inventory| inventory.documents.get(name).unwrap_or(&empty));
            let changes = old.entries.differences(&new.entries, |a, b| a.revision == b.revision);
            let ids = changes.iter().filter_map(|change| state::certificate_id(change.key));
            keys.extend(ids.map(|id| key_of(resolver, &id).into()));
        }
        keys
    }

    /// Returns the keys of the order records and renewal requests that differ in `newer`.
    pub(crate) fn changed_orders(&self, newer: &Self) -> BTreeSet<Arc<str>> {
        let mut keys = self.changed_records(newer, Kind::Orders);
        if !Arc::ptr_eq(&self.state, &newer.state) {
            let old = &self.state;
            let new = &newer.state;
            let changed_ids = differing_keys(&old.legacy_order_records, &new.legacy_order_records);
            let changed_ids = changed_ids.chain(differing_keys(&old.renewals, &new.renewals));
            keys.extend(changed_ids.map(|(resolver, id)| key_of(resolver, id).into()));
        }
        keys
    }

    /// Returns the keys of the records of one `kind` that differ in `newer`.
    pub(crate) fn changed_records(&self, newer: &Self, kind: Kind) -> BTreeSet<Arc<str>> {
        let changes = self.records.table(kind).changes(newer.records.table(kind));
        changes.into_iter().map(|change| change.key.clone()).collect()
    }

    /// Replaces the certificate at `key` with `new`, or removes it, and updates the indexes by name.
    fn replace_in_indexes(&mut self, key: &Arc<str>, new: Option<Certificate>) {
        let new = new.map(Arc::new);
        let old = match &new {
            Some(new) => self.certificates.insert(key.clone(), new.clone()),
            None => self.certificates.remove(key),
        };

        // Rebuild the list of each name that the old or the new certificate has.
        for name in old.iter().chain(&new).flat_map(|certificate| &certificate.pair.names) {
            let others = self.certificates_listing(name).iter().filter(|other| other.key != *key);
            let added = new.iter().filter(|new| new.pair.names.contains(name));
            let mut listing: Vec<_> = others.chain(added).cloned().collect();
            listing.sort_by_key(|entry| {
                (entry.flaws(name), Reverse(entry.pair.not_after), entry.key.clone())
            });
            if let Ok(address) = name.parse::<IpAddr>() {
                if listing.is_empty() {
                    self.addresses.remove(&address);
                } else {
                    self.addresses.insert(address, ());
                }
            }
            if listing.is_empty() {
                self.by_name.remove(name.as_str());
            } else {
                self.by_name.insert(name.as_str().into(), listing.into());
            }
        }
    }

    /// Reads a certificate from its record or from its legacy document entry, whichever was written last.
    fn read_certificate(&mut self, key: &Arc<str>) -> Option<Certificate> {
        let records = self.records.clone();
        let record = records.table(Kind::Certificates).get(key);
        let entry = self.legacy_entry(key).cloned();
        let entry =
            entry.filter(|entry| record.is_none_or(|record| record.revision < entry.revision));
        let certificate = if let Some(entry) = entry {
            let (_, id) = split_key(key);
            let issued = Issued::read(&id, &entry.bytes);
            let packed = issued.and_then(|issued| Packed::new(&issued).ok());
            packed.and_then(|packed| {
                self.unpack(key, entry.revision, packed.value, Some(&packed.chain))
            })
        } else {
            let record = record?;
            self.unpack(key, record.revision, record.value.clone(), None)
        };
        if certificate.is_none() {
            error!(certificate = &**key, "a stored certificate cannot be read, and is not served");
        }
        certificate
    }

    /// Decodes a stored value. A certificate from a legacy entry brings its own `chain`; the others refer to a record.
    fn unpack(
        &mut self,
        key: &Arc<str>,
        revision: Revision,
        value: Value,
        chain: Option<&Value>,
    ) -> Option<Certificate> {
        let bytes = value.to_bytes();
        let fields = Fields::read(&bytes)?;

        // Each chain is decoded once, and shared by its certificates.
        if !self.chains.contains_key(fields.chain_key) {
            let stored = self.records.table(Kind::Chains).get(fields.chain_key);
            let issuers = packed::issuers(chain.or(stored.map(|record| &record.value))?).collect();
            self.chains.insert(fields.chain_key.into(), issuers);
        }
        let issuers = self.chains.get(fields.chain_key)?.clone();

        let time = |seconds| i64::try_from(seconds).unwrap_or(i64::MAX);
        let stored = Stored {
            names: fields.names(),
            not_before: time(fields.not_before),
            not_after: time(fields.not_after),
            leaf: bytes.slice_ref(fields.leaf),
            key: bytes.slice_ref(fields.key),
            issuers: issuers.clone(),
        };
        Some(Certificate {
            key: key.clone(),
            pair: Arc::new(stored.into()),
            not_before: time(fields.not_before),
            has_ocsp_responder: fields.has_responder,
            has_staging_issuer: fields.has_staging_issuer(),
            has_staging_directory: false,
            is_revoked: fields.is_revoked,
            superseded: Box::default(),
            revision,
            value,
            issuers,
        })
    }

    /// Returns a certificate's document entry, if it is stored in the legacy layout (below feature level 4).
    pub(crate) fn legacy_entry(&self, key: &str) -> Option<&Entry> {
        // Return early in the usual case that no resolver has a document.
        if self.documents.keys().all(|name| state::resolver_of(name).is_none()) {
            return None;
        }
        let (resolver, id) = split_key(key);
        let document = self.documents.get(&state::document_of(&resolver))?;
        document.entries.get(state::certificate_key(&id).as_str())
    }

    /// Returns the keys of all certificates that are stored in the legacy layout.
    pub(crate) fn legacy_keys(&self) -> impl Iterator<Item = String> {
        let documents = self.documents.iter();
        let documents =
            documents.filter_map(|(name, document)| Some((state::resolver_of(name)?, document)));
        documents.flat_map(|(resolver, document)| {
            let ids = document.entries.keys().filter_map(|key| state::certificate_id(key));
            ids.map(move |id| key_of(resolver, &id))
        })
    }

    /// Returns an entry of the document `.acme`.
    pub fn entry(&self, key: &Key<'_>) -> Option<&Entry> {
        self.documents.get(DOCUMENT)?.entries.get(key.to_string().as_str())
    }

    /// Whether all peers support the record store.
    pub fn has_record_store(&self) -> bool {
        self.has_record_store
    }

    pub fn records(&self) -> &Records {
        &self.records
    }

    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// All certificates, by their [`key_of`].
    pub fn certificates(&self) -> &Map<Arc<str>, Arc<Certificate>> {
        &self.certificates
    }

    /// Looks up a certificate by its resolver and id.
    pub(crate) fn certificate_at(&self, scoped_id: &ScopedId) -> Option<&Arc<Certificate>> {
        let (resolver, id) = scoped_id;
        self.certificates.get(key_of(resolver, id).as_str())
    }

    /// The certificates of one resolver.
    pub fn certificates_of_resolver(
        &self,
        resolver: &str,
    ) -> impl Iterator<Item = &Arc<Certificate>> + use<'_> {
        let prefix = key_of(resolver, "");
        let from_prefix = self.certificates.iter_from(prefix.as_str());
        from_prefix
            .take_while(move |(key, _)| key.starts_with(&prefix))
            .map(|(_, certificate)| certificate)
    }

    /// The resolvers that have certificates.
    pub fn resolvers(&self) -> Vec<String> {
        let first = self.certificates.keys().next();
        let keys = std::iter::successors(first, |key| {
            // Skip to the next resolver: `0` is the character after `/`, so `RESOLVER0` sorts after all keys of
            // `RESOLVER`.
            let next_resolver = format!("{}0", key.split('/').next()?);
            self.certificates.iter_from(next_resolver.as_str()).next().map(|(key, _)| key)
        });
        keys.map(|key| split_key(key)).map(|(resolver, _)| resolver).collect()
    }

    /// Whether the resolver has, or has had, certificates in this cluster.
    ///
    /// The entry [`Key::Imported`] of `.acme` records that. Its value is `false` while an import of existing
    /// certificates is unfinished. If there is no such entry, the result is whether the resolver has a document in the
    /// legacy layout.
    pub fn has_had_certificates(&self, resolver: &str) -> bool {
        match self.entry(&Key::Imported { resolver }) {
            Some(entry) => *entry.bytes != *b"false",
            None => self.documents.contains_key(&state::document_of(resolver)),
        }
    }

    /// The certificates that contain `name` literally, best first: they are sorted by their [`Flaws`], and then by
    /// latest expiry.
    pub fn certificates_listing(&self, name: &str) -> &[Arc<Certificate>] {
        self.by_name.get(name).map_or(&[], |certificates| certificates)
    }

    /// The certificates that list `name` or a wildcard for it.
    pub fn certificates_covering(
        &self,
        name: &str,
    ) -> impl Iterator<Item = &Arc<Certificate>> + use<'_> {
        let wildcards =
            certificate_wildcard(name).map(|wildcard| self.certificates_listing(&wildcard));
        self.certificates_listing(name).iter().chain(wildcards.unwrap_or_default())
    }

    /// Returns the selector that handshakes use to choose among these certificates and the `configured` ones at `now`.
    pub fn selector<'a>(&'a self, configured: &'a Configured, now: u64) -> Selector<'a> {
        Selector { configured, issued: Some(self), now: i64::try_from(now).unwrap_or(i64::MAX) }
    }

    /// The stored certificate that a handshake for `name` gets, unless a configured one takes precedence.
    pub fn served_certificate(&self, name: &str, now: u64) -> Option<&Arc<Certificate>> {
        let pair = self.selector(&Configured::default(), now).find(name)?;
        self.certificates_covering(name).find(|certificate| Arc::ptr_eq(&certificate.pair, &pair))
    }

    /// Whether `name` is covered by a certificate that is not expired, revoked or superseded.
    pub fn has_usable_certificate(&self, name: &str, now: u64) -> bool {
        self.covering_with_flaws(name)
            .any(|(certificate, flaws)| !certificate.is_expired(now) && !flaws.needs_replacement())
    }

    /// Whether handshakes get other certificates for all names of `certificate`.
    pub fn is_replaced(&self, certificate: &Certificate, now: u64) -> bool {
        let mut names = certificate.pair.names.iter();
        names.all(|name| {
            self.served_certificate(name, now).is_some_and(|served| served.key != certificate.key)
        })
    }

    /// The certificates that cover `name`, each with its flaws for that name.
    fn covering_with_flaws(
        &self,
        name: &str,
    ) -> impl Iterator<Item = (&Arc<Certificate>, Flaws)> + use<'_> {
        let names = std::iter::once(name.to_owned()).chain(certificate_wildcard(name));
        names.flat_map(move |listed_name| {
            self.certificates_listing(&listed_name)
                .iter()
                .map(move |certificate| (certificate, certificate.flaws(&listed_name)))
        })
    }

    /// Returns a certificate's order record, which has its progress, failures and renewal time.
    pub fn order_record(&self, key: &str) -> Option<OrderRecord> {
        match self.records.table(Kind::Orders).get(key) {
            Some(record) => serde_json::from_slice(&record.value).ok(),
            None => self.state.legacy_order_records.get(&split_key(key)).cloned(),
        }
    }

    pub(crate) fn pending_or_failing_count(&self) -> usize {
        self.pending_or_failing_orders.len()
    }

    /// The order records that are failing or have no certificate yet, with their keys.
    pub fn pending_or_failing_orders(&self) -> impl Iterator<Item = (&Arc<str>, OrderRecord)> {
        self.pending_or_failing_orders.keys().filter_map(|key| Some((key, self.order_record(key)?)))
    }

    /// Whether an operator's renewal request is still unsatisfied: it was stored after the current certificate, or
    /// there is no certificate.
    pub(crate) fn has_renewal_request(&self, resolver: &str, id: &str) -> bool {
        let stored = self.certificates.get(key_of(resolver, id).as_str());
        let requested_at = self.entry(&Key::Renewal { resolver, id }).map(|entry| entry.revision);
        let stored_at = stored.map(|certificate| certificate.revision);
        // `None` is less than any revision.
        requested_at > stored_at
    }
}

impl IssuedLookup for Inventory {
    fn certificates_for(&self, name: &str) -> Vec<Candidate> {
        let certificates = self.certificates_listing(name).iter();
        certificates
            .map(|certificate| Candidate {
                pair: certificate.pair.clone(),
                flaws: certificate.flaws(name),
            })
            .collect()
    }

    fn addresses(&self) -> Vec<IpAddr> {
        self.addresses.keys().copied().take(ADDRESSES_MAX).collect()
    }
}

/// The keys whose values differ between two maps. A key may be returned twice.
fn differing_keys<'a, T: PartialEq>(
    old: &'a BTreeMap<ScopedId, T>,
    new: &'a BTreeMap<ScopedId, T>,
) -> impl Iterator<Item = &'a ScopedId> {
    old.keys().chain(new.keys()).filter(|scoped_id| old.get(*scoped_id) != new.get(*scoped_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acme_store::testing::{Memory, issued};
    use crate::acme_store::{AcmeStore as _, Batch};

    #[test]
    fn only_records_about_certificates_outdate_it() {
        let record = pontoon_state::records::Record {
            revision: Revision(1),
            expires_ms: 0,
            value: Value::default(),
        };
        for kind in Kind::ALL {
            let (mut inventory, documents) = (Inventory::default(), Documents::default());
            let mut records = Records::default();
            inventory.update(&documents, &records, true);
            records.load(kind, "le/a.test", record.clone());
            let is_current = inventory.is_current(&documents, &records, true);
            let is_own = kind <= Kind::AcmeOperations || kind == Kind::Authorities;
            assert_eq!(is_current, !is_own, "{kind:?}");
        }
    }

    fn keys<'a>(all: impl IntoIterator<Item = &'a Arc<Certificate>>) -> Vec<&'a str> {
        all.into_iter().map(|one| &*one.key).collect()
    }

    #[tokio::test]
    async fn the_index_follows_documents_and_records_alike() {
        for acme_store in [Memory::legacy(), Memory::new()] {
            acme_store.add("le", "a", &issued(&["a.test", "b.test"], 2070)).await;
            acme_store.add("le2", "b", &issued(&["b.test", "*.test"], 2080)).await;
            let inventory = acme_store.inventory();
            assert_eq!(keys(inventory.certificates_listing("b.test")), ["le2/b", "le/a"]);
            assert_eq!(keys(inventory.certificates_covering("a.test")), ["le/a", "le2/b"]);
            assert_eq!(keys(inventory.certificates_of_resolver("le")), ["le/a"]);
            assert_eq!(inventory.resolvers(), ["le", "le2"]);
            acme_store.add("le", "a", &issued(&["a.test"], 2090)).await;
            assert_eq!(keys(acme_store.inventory().certificates_listing("b.test")), ["le2/b"]);
            let mut batch = Batch::default();
            batch.delete_certificate("le", "a");
            acme_store.commit(batch).await.unwrap();
            assert!(acme_store.inventory().certificates_listing("a.test").is_empty());
            assert!(
                acme_store.inventory().has_had_certificates("le")
                    && !acme_store.inventory().has_had_certificates("other")
            );
        }
    }

    #[tokio::test]
    async fn an_order_is_unsettled_while_it_fails_or_has_no_certificate() {
        for acme_store in [Memory::legacy(), Memory::new()] {
            let pending_or_failing_orders = async |failures| {
                let mut batch = Batch::default();
                batch.put_order_record(
                    "le",
                    "a",
                    Some(OrderRecord { failures, ..OrderRecord::default() }),
                );
                acme_store.commit(batch).await.unwrap();
                acme_store.inventory().pending_or_failing_orders().count()
            };
            assert_eq!(pending_or_failing_orders(0).await, 1);
            acme_store.add("le", "a", &issued(&["a.test"], 2070)).await;
            assert_eq!(acme_store.inventory().pending_or_failing_orders().count(), 0);
            assert_eq!(
                (pending_or_failing_orders(1).await, pending_or_failing_orders(0).await),
                (1, 0)
            );
        }
    }

    #[tokio::test]
    async fn only_a_later_certificate_satisfies_a_request() {
        let acme_store = Memory::new();
        acme_store.add("le", "a", &issued(&["a.test"], 2070)).await;
        assert!(!acme_store.inventory().has_renewal_request("le", "a"));
        let (key, value) = state::renewal_request("le", "a", 7);
        acme_store.commit(Batch::of_entry(key, Some(value))).await.unwrap();
        assert!(acme_store.inventory().has_renewal_request("le", "a"));
        acme_store.add("le", "a", &issued(&["a.test"], 2080)).await;
        assert!(!acme_store.inventory().has_renewal_request("le", "a"));
    }
}
