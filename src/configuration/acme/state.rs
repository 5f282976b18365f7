//! The stored state of ACME.
//!
//! Certificates ([`crate::packed`]) and their [`Record`]s are replicated records, by [`key_of`]. The rest is in the document
//! `.acme`:
//!
//! | key | value | written by |
//! |---|---|---|
//! | `accounts/RESOLVER/DIGEST` | [`Account`], by a digest of its CA's directory | the leader |
//! | `answers/http-01/TOKEN`, `answers/dns-01/TOKEN`, `answers/tls-alpn-01/NAME` | [`Answer`] | the leader |
//! | `imported/RESOLVER` | `true` once the resolver has had certificates; `false` while its file is imported | the peer that stores one |
//! | `status` | [why resolvers cannot order](crate::status), from feature level 5 on | the leader |
//! | `term` | the leader's, which fences off earlier leaders | the leader |
//! | `renewals/RESOLVER/ID` | when a renewal was requested, in seconds since 1970 | the API |
//!
//! Below feature level 4 there are no records: a certificate is the entry `tls/certificates/ID` of the document
//! `RESOLVER.acme`, and its [`Record`] the entry `certificates/RESOLVER/ID` of `.acme`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use pontoon_base::hex;
use pontoon_config::entry_key::entry_key;
use pontoon_config::value::{FileOrContent, Secret, is_default};
use pontoon_state::Document;
use pontoon_tls::certificate::names_of;
use pontoon_tls::options::CertificateOptions;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::provenance::Provenance;
use super::status::Status;

/// The document that holds all but the certificates themselves.
pub const DOCUMENT: &str = ".acme";
/// Appended to a resolver's name to name the document with its certificates.
const SUFFIX: &str = ".acme";
const CERTIFICATES: &str = "tls/certificates";
/// Longest pause after a failure, in seconds: a date far away must not end a name for ever.
pub(crate) const WAIT_MAX: u64 = 7 * 24 * 3600;
/// In [`Record::failed_names`]: any of the names may be at fault. To older releases it is a name that no order has.
pub(crate) const ANY_NAME: &str = "*";
/// Ends [`Record::last_error`] if the CA could not validate a name with TLS-ALPN-01.
pub(crate) const TLS_CHALLENGE_NOTE: &str = "; the challenge was `tlsChallenge`";

/// The document with the certificates of a resolver. Its objects are `ID@RESOLVER.acme`.
pub fn document_of(resolver: &str) -> String {
    format!("{resolver}{SUFFIX}")
}

/// The resolver whose certificates a document holds.
pub fn resolver_of(document: &str) -> Option<&str> {
    document.strip_suffix(SUFFIX).filter(|resolver| !resolver.is_empty())
}

/// The key of a resolver's record about `id`.
pub fn key_of(resolver: &str, id: &str) -> String {
    format!("{}/{id}", resolver.replace('%', "%25").replace('/', "%2F"))
}

/// The inverse of [`key_of`].
pub fn place_of(key: &str) -> Place {
    let (resolver, id) = key.split_once('/').unwrap_or((key, ""));
    (percent_decode_str(resolver).decode_utf8_lossy().into_owned(), id.to_owned())
}

/// An account at a CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Account {
    /// The directory URL of its CA.
    pub directory: String,
    /// The account's URL.
    pub url: String,
    /// As it was registered.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub email: String,
    /// In base64: a P-256 key in PKCS#8, or an RSA key from Traefik in PKCS#1.
    pub key: Secret,
    /// During a key rollover: the key that the CA may already have switched to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_key: Option<Secret>,
}

/// A certificate with its key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// The main name first.
    pub names: Vec<String>,
    /// PEM, the leaf first.
    pub chain: String,
    /// PEM.
    pub key: Secret,
}

/// The state of one resolver, as stored without a cluster or imported from Traefik.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stored {
    pub account: Option<Account>,
    pub certificates: Vec<Issued>,
    /// By the [`id`] of a certificate's names.
    pub provenance: BTreeMap<String, Provenance>,
}

/// The order, failures and renewal of a certificate that is or was wanted. Times are in seconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Record {
    /// The main name first.
    pub names: Vec<String>,
    /// The directory URL of the CA that issued the current certificate.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub directory: String,
    /// The order that is on its way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<Order>,
    /// Failures since the last success.
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    /// Attempts that ran into an outage of a CA, which do not count as `failures`.
    #[serde(skip_serializing_if = "is_default")]
    pub ca_failures: u32,
    /// The earliest time for a retry. [`Record::not_before`] checks that it is plausible.
    #[serde(skip_serializing_if = "is_default")]
    pub next_try: u64,
    /// When the last try failed, by the clock of the leader; 0: an earlier release has not noted it.
    #[serde(skip_serializing_if = "is_default")]
    pub failed_at: u64,
    /// Why the last try failed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub last_error: String,
    /// The last try did not reach the CA, so another leader need not wait for `next_try`. Older releases ignore this.
    #[serde(skip_serializing_if = "is_default")]
    pub unreachable: bool,
    /// A staging CA has validated the names since these failures.
    #[serde(skip_serializing_if = "is_default")]
    pub rehearsed: bool,
    /// A renewal was requested and has not succeeded yet.
    #[serde(skip_serializing_if = "is_default")]
    pub requested: bool,
    /// When the current certificate was issued, by the leader's clock; 0 if it was ordered elsewhere.
    #[serde(skip_serializing_if = "is_default")]
    pub issued_at: u64,
    /// When the current certificate is due for renewal.
    #[serde(skip_serializing_if = "is_default")]
    pub renew_at: u64,
    /// Since when no router has used it; 0 while one does.
    #[serde(skip_serializing_if = "is_default")]
    pub unused_since: u64,
    /// The certificate replaced one that had just been issued.
    #[serde(skip_serializing_if = "is_default")]
    pub was_early: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renewal_info: Option<RenewalInfo>,
    /// `onDemand` rejected the name when it was last checked.
    #[serde(skip_serializing_if = "is_default")]
    pub departed: bool,
    /// Names of the certificate for which handshakes prefer another one. Older releases ignore this.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub superseded: Vec<String>,
    /// The names that the last failure was about, if it is known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failed_names: Vec<String>,
    /// The resolver's `caServer` at the last failure. Changing it ends the backoff.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failed_ca_server: String,
}

/// The CA's renewal information (RFC 9773). Times are in seconds since 1970.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RenewalInfo {
    /// Distinguishes the certificate that it describes from its successor.
    pub certificate: u64,
    /// Start and end of the suggested window.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window: Option<(u64, u64)>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub explanation_url: String,
    pub next_query: u64,
    /// Queries in a row that failed temporarily.
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
}

impl Record {
    /// Whether this CA has accepted an order.
    pub(crate) fn is_placed_at(&self, directory: &str) -> bool {
        self.order
            .as_ref()
            .is_some_and(|order| order.directory == directory && !order.url.is_empty())
    }

    /// Whether the last attempt failed, and no other CA has taken over.
    pub fn is_failing(&self) -> bool {
        !self.departed && (self.failures > 0 || (self.ca_failures > 0 && self.next_try > 0))
    }

    /// Whether the last attempt failed at TLS-ALPN-01, which has causes of its own.
    pub fn has_failed_tls_challenge(&self) -> bool {
        self.last_error.ends_with(TLS_CHALLENGE_NOTE)
    }

    /// Whether only orders for parts of the names can tell which one is at fault.
    pub(crate) fn suspects_any_name(&self) -> bool {
        self.names.len() > 1 && self.failed_names == [ANY_NAME]
    }

    /// An order in progress is kept only if it is for the same names.
    pub(crate) fn with_names(self, names: Vec<String>) -> Self {
        let is_same = id(&self.names) == id(&names);
        Self { names, order: self.order.filter(|_| is_same), ..self }
    }

    pub(crate) fn clear_failures(&mut self) {
        (self.failures, self.ca_failures, self.next_try, self.failed_at) = (0, 0, 0, 0);
        (self.unreachable, self.rehearsed, self.departed) = (false, false, false);
        self.last_error.clear();
        self.failed_names.clear();
        self.failed_ca_server.clear();
    }

    /// Before this time it is not tried again. What a clock that was ahead has stored does not count: it is a failure of
    /// the future, or a pause that is longer than any.
    pub fn not_before(&self, now: u64) -> u64 {
        let is_wrong = self.failed_at > now || self.next_try > now.saturating_add(WAIT_MAX);
        if is_wrong { 0 } else { self.next_try }
    }
}

/// An order, with everything that another leader needs to resume it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Order {
    /// The directory URL of its CA.
    pub directory: String,
    /// Empty between the decision to order and the CA's response.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub url: String,
    /// The key that the certificate will have: PEM.
    pub key: Secret,
    pub since: u64,
}

/// A challenge response, which any peer can serve to the CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Answer {
    /// The name that is proved.
    pub name: String,
    pub key_authorization: String,
}

impl Answer {
    /// SHA-256 of the key authorization.
    pub fn digest(&self) -> [u8; 32] {
        Sha256::digest(&self.key_authorization).into()
    }

    /// The value of the TXT record for DNS-01.
    pub fn txt(&self) -> String {
        BASE64_URL_SAFE_NO_PAD.encode(self.digest())
    }
}

/// Names a certificate in its resolver: the main name, and, where there are others, a digest of all. The order of the
/// others does not matter.
pub fn id(names: &[String]) -> String {
    let Some((main, others)) = names.split_first() else { return String::new() };
    if others.is_empty() {
        return main.clone();
    }
    let mut sorted: Vec<&str> = names.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    sorted.dedup();
    let digest = hex::lower(&Sha256::digest(sorted.join(",")));
    format!("{main}+{}", digest.get(..8).unwrap_or_default())
}

/// A certificate as an entry of its resolver's document.
pub(crate) fn certificate_value(issued: &Issued) -> Bytes {
    let options = CertificateOptions {
        cert_file: FileOrContent(issued.chain.clone()),
        key_file: FileOrContent(issued.key.expose().to_owned()),
        stores: Vec::new(),
    };
    encoded(&options)
}

/// The key of the entry that serves a certificate.
pub(crate) fn certificate_key(id: &str) -> String {
    entry_key(CERTIFICATES, id)
}

/// The inverse of [`certificate_key`].
pub(crate) fn certificate_id(key: &str) -> Option<String> {
    let id = key.strip_prefix(CERTIFICATES)?.strip_prefix('/')?;
    Some(percent_decode_str(id).decode_utf8().ok()?.into_owned())
}

/// The entry of `.acme` that requests an immediate renewal from the leader.
pub fn renewal_wanted(resolver: &str, id: &str, now: u64) -> (String, Bytes) {
    (Key::Renewal { resolver, id }.to_string(), encoded(&now))
}

/// JSON, equal for equal values.
pub fn encoded(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("these types have text keys and no own failures").into()
}

/// The key of an entry of `.acme`.
pub enum Key<'a> {
    /// By the URL of the CA's directory.
    Account {
        resolver: &'a str,
        directory: &'a str,
    },
    Certificate {
        resolver: &'a str,
        id: &'a str,
    },
    /// By the token (`http-01`) or the name (`tls-alpn-01`).
    Answer {
        kind: &'a str,
        of: &'a str,
    },
    Renewal {
        resolver: &'a str,
        id: &'a str,
    },
    Imported {
        resolver: &'a str,
    },
    Status,
    Term,
}

impl std::fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (kind, within, name) = match self {
            Self::Account { resolver, directory } => {
                let digest = hex::lower(&Sha256::digest(directory));
                let short = digest.get(..16).unwrap_or_default().to_owned();
                return write!(f, "{}", joined("accounts", resolver, &short));
            }
            Self::Certificate { resolver, id } => ("certificates", resolver, id),
            Self::Answer { kind, of } => ("answers", kind, of),
            Self::Renewal { resolver, id } => ("renewals", resolver, id),
            Self::Imported { resolver } => return f.write_str(&entry_key("imported", resolver)),
            Self::Status => return f.write_str("status"),
            Self::Term => return f.write_str("term"),
        };
        f.write_str(&joined(kind, within, name))
    }
}

fn joined(kind: &str, within: &str, name: &str) -> String {
    entry_key(&entry_key(kind, within), name)
}

/// The contents of `.acme`. An unreadable entry is ignored, because a newer release may have written it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct State {
    /// By resolver and digest of the directory.
    pub accounts: BTreeMap<Place, Account>,
    /// By resolver and id; only those written below feature level 4.
    pub(crate) records: BTreeMap<Place, Record>,
    /// By challenge type and lookup key.
    pub answers: BTreeMap<Place, Answer>,
    /// The times at which renewals were requested, by resolver and id.
    pub renewals: BTreeMap<Place, u64>,
    pub(crate) status: Option<Status>,
}

/// The two names in a key of `.acme`.
pub type Place = (String, String);

impl State {
    /// Reads the document `.acme`.
    pub fn of(document: &Document) -> Self {
        let status = document.entries.get(Key::Status.to_string().as_str());
        let status = status.and_then(|entry| serde_json::from_slice(&entry.bytes).ok());
        let mut state = Self { status, ..Self::default() };
        for (key, entry) in &document.entries {
            let mut parts = key.split('/').map(|part| percent_decode_str(part).decode_utf8_lossy());
            let (Some(kind), Some(one), Some(other)) = (parts.next(), parts.next(), parts.next())
            else {
                continue;
            };
            let place = (one.into_owned(), other.into_owned());
            match &*kind {
                "accounts" => put(&mut state.accounts, place, &entry.bytes),
                "certificates" => put(&mut state.records, place, &entry.bytes),
                "answers" => put(&mut state.answers, place, &entry.bytes),
                "renewals" => put(&mut state.renewals, place, &entry.bytes),
                _ => {}
            }
        }
        state
    }

    /// A resolver's account at the CA with this directory.
    pub fn account(&self, resolver: &str, directory: &str) -> Option<&Account> {
        let mut all = self.accounts.iter();
        let found = all.find(|((of, _), account)| of == resolver && account.directory == directory);
        found.map(|(_, account)| account)
    }
}

fn put<T: DeserializeOwned>(map: &mut BTreeMap<Place, T>, place: Place, bytes: &[u8]) {
    map.extend(serde_json::from_slice(bytes).ok().map(|value| (place, value)));
}

impl Issued {
    /// Reads an entry of a resolver's document; `None` where there is no certificate in it.
    pub fn read(id: &str, value: &[u8]) -> Option<Self> {
        let options: CertificateOptions = serde_json::from_slice(value).ok()?;
        let leaf = CertificateDer::from_pem_slice(options.cert_file.as_str().as_bytes()).ok()?;
        let names = main_first(names_of(&leaf)?, id.split('+').next().unwrap_or_default());
        Some(Self { names, chain: options.cert_file.0, key: options.key_file.0.into() })
    }
}

/// A certificate does not record which of its names is the main one.
pub(crate) fn main_first(mut names: Vec<String>, main: &str) -> Vec<String> {
    if let Some(at) = names.iter().position(|name| name == main) {
        names.swap(0, at);
    }
    names
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pontoon_state::{Entry, Map, Revision};

    use super::*;

    fn document(entries: &[(String, Bytes)]) -> Document {
        let revision = Revision(1);
        let entry = |(key, bytes): &(String, Bytes)| {
            (Arc::from(key.as_str()), Entry { revision, bytes: (&**bytes).into() })
        };
        let entries: Map<Arc<str>, Entry> = entries.iter().map(entry).collect();
        Document { revision, entries }
    }

    #[test]
    fn what_is_stored_is_read_again() {
        let record = Record { names: vec!["a.test".into()], failures: 2, ..Record::default() };
        let answer = Answer { name: "a.test".into(), key_authorization: "t.k".into() };
        let entries = [
            (Key::Certificate { resolver: "le/1", id: "*.a.test" }.to_string(), encoded(&record)),
            (Key::Answer { kind: "http-01", of: "t" }.to_string(), encoded(&answer)),
            renewal_wanted("le/1", "*.a.test", 7),
            ("of/a/newer/release".to_owned(), "{}".into()),
        ];
        let state = State::of(&document(&entries));
        let place = ("le/1".to_owned(), "*.a.test".to_owned());
        assert_eq!(state.records, BTreeMap::from([(place.clone(), record)]));
        assert_eq!(state.renewals, BTreeMap::from([(place, 7)]));
        assert_eq!(state.answers[&("http-01".to_owned(), "t".to_owned())], answer);
        assert!(state.accounts.is_empty());
    }

    #[test]
    fn a_key_gives_its_place_back() {
        for resolver in ["le", "a/b", "100%2F"] {
            assert_eq!(
                place_of(&key_of(resolver, "*.a.test")),
                (resolver.into(), "*.a.test".into())
            );
        }
    }

    #[test]
    fn a_certificate_is_known_by_its_names_in_any_order_of_the_others() {
        let id_of = |names: &[&str]| id(&names.iter().map(|&name| name.into()).collect::<Vec<_>>());
        assert_eq!(id_of(&["a.test"]), "a.test");
        assert_eq!(id_of(&["a.test", "b.test", "c.test"]), id_of(&["a.test", "c.test", "b.test"]));
        assert_ne!(id_of(&["a.test", "b.test"]), id_of(&["a.test", "c.test"]));
        assert!(id_of(&["a.test", "b.test"]).starts_with("a.test+"));
    }

    #[test]
    fn an_issued_certificate_is_an_entry_that_gives_it_back() {
        let key = rcgen::KeyPair::generate().unwrap();
        let names = vec!["b.test".to_owned(), "a.test".to_owned()];
        let certificate = rcgen::CertificateParams::new(names.clone()).unwrap();
        let chain = certificate.self_signed(&key).unwrap().pem();
        let issued = Issued { names, chain, key: key.serialize_pem().into() };
        let id = id(&issued.names);
        assert_eq!(certificate_id(&certificate_key(&id)).as_ref(), Some(&id));
        assert_eq!(Issued::read(&id, &certificate_value(&issued)), Some(issued));
    }
}
