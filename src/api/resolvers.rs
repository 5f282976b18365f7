//! Calls about certificates from resolvers: renew one now, take over a Traefik's `acme.json`, give one out.
//!
//! What is taken over is served by every peer at once, and renewed by the leader when its time comes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use pontoon_acme::state::{
    self, Account, DOCUMENT, Issued, Key, State, Stored, certificate_entry, encoded,
};
use pontoon_acme::storage::{self, Unread};
use pontoon_base::clock;
use pontoon_cluster::{Documents, Expected, PatchDocument, Reply, Revision};
use pontoon_http::{Body, Response};
use pontoon_tls::Pair;
use serde_json::{Value, json};

use super::parts::{Head, Inner};
use super::problem::Problem;
use super::{answer, certificates};

/// Bytes of entries that are stored in one step.
const BATCH_BYTES: usize = 1 << 20;

/// An entry's key, its value, and what must be there still.
type Entry = (String, Bytes, Expected);

/// A certificate resolver that a file names.
#[derive(Clone, Copy)]
struct Resolver<'a> {
    name: &'a str,
    /// The directory of its authority; `None` where the resolver is not configured.
    directory: Option<&'a str>,
}

/// What is done with the certificates of a file.
#[derive(Debug, Default)]
struct Import {
    /// By document.
    entries: Vec<(String, Entry)>,
    taken: Vec<String>,
    /// Those that are not taken, and why.
    left: Vec<Value>,
    warnings: Vec<String>,
}

impl Inner {
    /// Asks the leader to renew a certificate now.
    pub(super) async fn renew(&self, head: &Head, name: &str) -> Result<Response, Problem> {
        let state = State::of(&self.parts.store.documents());
        let now = self.parts.readiness.view.load();
        let all = certificates::with_orders(&now.compiled.listed_certificates, &state);
        let found = certificates::find(all, name).ok_or_else(|| {
            Problem::not_found(format!("no certificate is named `{name}`"))
                .with("hint", json!("GET /api/certificates lists their names"))
        })?;
        let field = |name: &str| found.get(name).and_then(Value::as_str);
        let (Some(resolver), Some(id)) = (field("resolver"), field("id")) else {
            let detail = format!("the certificate `{name}` does not come from a resolver");
            return Err(Problem::new(StatusCode::CONFLICT, detail)
                .with("hint", json!("renew it where it comes from: its file, or its provider")));
        };
        let (key, value) = state::renewal_wanted(resolver, id, clock::now().as_secs());
        let set = vec![(key, value, Expected::Any)];
        let revision = self.patch(DOCUMENT, set, head).await?;
        let body = json!({ "resolver": resolver, "id": id, "revision": revision });
        Ok(answer(StatusCode::ACCEPTED, &body))
    }

    /// Puts the certificates of an `acme.json` beside those that are held.
    pub(super) async fn import(&self, head: &Head, body: &Bytes) -> Result<Response, Problem> {
        let (file, unread) = storage::parse(body).map_err(|error| {
            Problem::bad_request(format!("the body is not an acme.json of Traefik: {error}"))
        })?;
        let documents = self.parts.store.documents();
        let mut import = Import::default();
        import.left.extend(unread.into_iter().map(|Unread { resolver, id, reason }| {
            json!({ "id": id, "resolver": resolver, "reason": reason })
        }));
        let now = i64::try_from(clock::now().as_secs()).unwrap_or(i64::MAX);
        for (resolver, stored) in file {
            let directory = self.parts.resolvers.get(&resolver).map(String::as_str);
            import.add(&documents, Resolver { name: &resolver, directory }, stored, now);
        }
        let Import { entries, taken, left, warnings } = import;
        let mut revision = documents.revision;
        for (document, set) in batches(entries) {
            revision = self.patch(&document, set, head).await?;
        }
        let body =
            json!({ "revision": revision, "taken": taken, "left": left, "warnings": warnings });
        Ok(answer(StatusCode::OK, &body))
    }

    /// All accounts and certificates of resolvers, with their keys, as Traefik's `acme.json`.
    pub(super) fn export(&self) -> Response {
        let bytes = storage::to_bytes(&held(&self.parts.store.documents(), &self.parts.resolvers));
        let mut response = Response::new(Body::from(Bytes::from(bytes)));
        let json = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, json);
        response
    }

    async fn patch(
        &self,
        document: &str,
        set: Vec<Entry>,
        head: &Head,
    ) -> Result<Revision, Problem> {
        let set = set.into_iter().map(|(key, bytes, expected)| (key, bytes.into(), expected));
        let patch = PatchDocument {
            provider: document.to_owned(),
            set: set.collect(),
            ..PatchDocument::default()
        };
        match self.parts.store.patch(patch, &head.author).await? {
            Reply::Stored { revision, .. } => Ok(revision),
            Reply::Unchanged => Ok(self.parts.store.documents().revision),
            Reply::Conflict { .. } => Err(Problem::new(
                StatusCode::CONFLICT,
                "a certificate was renewed meanwhile; those imported before it are kept: retry",
            )),
            Reply::Refused { reason, .. } => {
                Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, format!("rejected: {reason}")))
            }
        }
    }
}

impl Import {
    /// Takes what is better than what is there.
    fn add(&mut self, documents: &Documents, resolver: Resolver<'_>, stored: Stored, now: i64) {
        let Resolver { name: resolver, directory } = resolver;
        if directory.is_none() && !stored.certificates.is_empty() {
            self.warnings.push(format!(
                "certificatesResolvers.{resolver} is not configured: its certificates are served, but not renewed"
            ));
        }
        if let (Some(directory), Some(account)) = (directory, stored.account) {
            self.add_account(documents, resolver, directory, account);
        }
        let document = state::document_of(resolver);
        let held = state::issued(documents, resolver);
        let entries = documents.documents.get(&document);
        for issued in stored.certificates {
            let id = state::id(&issued.names);
            if let Err(reason) = better(&issued, held.get(&id), now) {
                self.left.push(json!({ "id": id, "resolver": resolver, "reason": reason }));
                continue;
            }
            let (key, value) = certificate_entry(&issued);
            let entry = entries.and_then(|document| document.entries.get(key.as_str()));
            let expected = entry.map_or(Expected::Absent, |entry| Expected::At(entry.revision));
            self.entries.push((document.clone(), (key, value, expected)));
            self.taken.push(format!("{id}@{resolver}"));
        }
    }

    /// An account that is there already stays, as one of another authority is of no use.
    fn add_account(
        &mut self,
        documents: &Documents,
        resolver: &str,
        directory: &str,
        mut account: Account,
    ) {
        let host = |url: &str| url.split('/').nth(2).map(str::to_ascii_lowercase);
        let key = Key::Account { resolver, directory }.to_string();
        let own = documents.documents.get(DOCUMENT);
        let known = own.is_some_and(|own| own.entries.get(key.as_str()).is_some());
        if !known && host(&account.url) == host(directory) {
            directory.clone_into(&mut account.directory);
            let entry = (key, encoded(&account), Expected::Absent);
            self.entries.push((DOCUMENT.to_owned(), entry));
        }
    }
}

/// Whether a certificate is worth taking; else why not.
fn better(issued: &Issued, held: Option<&Issued>, now: i64) -> Result<(), String> {
    let end =
        |one: &Issued| Pair::from_pem(&one.chain, one.key.expose()).map(|pair| pair.not_after);
    let new = end(issued).map_err(|error| error.to_string())?;
    if new <= now {
        return Err("it has expired".to_owned());
    }
    let old = held.and_then(|held| end(held).ok());
    if old.is_some_and(|old| old >= new) {
        return Err("the existing certificate expires no earlier".to_owned());
    }
    Ok(())
}

/// Entries in the order in which they are stored, as many together as a step takes.
fn batches(entries: Vec<(String, Entry)>) -> Vec<(String, Vec<Entry>)> {
    let mut batches: Vec<(String, Vec<Entry>)> = Vec::new();
    let mut bytes = 0;
    for (document, entry) in entries {
        bytes += entry.1.len();
        match batches.last_mut() {
            Some((last, batch)) if *last == document && bytes <= BATCH_BYTES => batch.push(entry),
            _ => {
                bytes = entry.1.len();
                batches.push((document, vec![entry]));
            }
        }
    }
    batches
}

/// What is held of every resolver.
fn held(documents: &Arc<Documents>, resolvers: &BTreeMap<String, String>) -> storage::Resolvers {
    let accounts = State::of(documents).accounts;
    let names = documents.documents.keys().filter_map(|name| name.strip_suffix(DOCUMENT));
    let names = names.filter(|name| !name.is_empty()).map(str::to_owned);
    let one = |name: String| {
        let directory = resolvers.get(&name);
        let mut own = accounts.iter().filter(|((resolver, _), _)| *resolver == name);
        let account =
            own.find(|(_, account)| directory.is_none_or(|url| *url == account.directory));
        let stored = Stored {
            account: account.map(|(_, account)| account.clone()),
            certificates: state::issued(documents, &name).into_values().collect(),
        };
        (name, stored)
    };
    names.map(one).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::Document;

    use super::*;

    const DIRECTORY: &str = "https://acme.test/directory";

    fn issued(name: &str, year: i32) -> Issued {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.not_before = rcgen::date_time_ymd(2000, 1, 1);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let chain = params.self_signed(&key).unwrap().pem();
        Issued { names: vec![name.to_owned()], chain, key: key.serialize_pem().into() }
    }

    fn documents(issued: &Issued) -> Documents {
        let (key, bytes) = certificate_entry(issued);
        let revision = Revision(3);
        let entry =
            (Arc::from(key.as_str()), pontoon_cluster::Entry { revision, bytes: (&*bytes).into() });
        let document = Document { revision, entries: [entry].into_iter().collect() };
        let documents = BTreeMap::from([(state::document_of("le"), Arc::new(document))]);
        Documents { revision, documents }
    }

    fn stored(certificates: Vec<Issued>) -> Stored {
        let account = Account {
            directory: String::new(),
            url: "https://acme.test/acct/1".to_owned(),
            email: String::new(),
            key: "a2V5".to_owned().into(),
        };
        Stored { account: Some(account), certificates }
    }

    #[test]
    fn only_what_lasts_longer_replaces_what_is_held() {
        let documents = documents(&issued("a.test", 2080));
        let now = 1_800_000_000;
        let mut import = Import::default();
        let certificates =
            vec![issued("a.test", 2070), issued("b.test", 2070), issued("c.test", 2010)];
        let resolver = Resolver { name: "le", directory: Some(DIRECTORY) };
        import.add(&documents, resolver, stored(certificates), now);
        assert_eq!(import.taken, ["b.test@le"]);
        assert_eq!(import.left.len(), 2, "{:?}", import.left);
        assert_eq!(import.entries.len(), 2, "the account and one certificate");
        let mut import = Import::default();
        let resolver = Resolver { name: "le", directory: None };
        import.add(&documents, resolver, stored(vec![issued("a.test", 2090)]), now);
        assert_eq!(import.entries[0].1.2, Expected::At(Revision(3)));
        assert_eq!(import.warnings.len(), 1);
    }

    #[test]
    fn what_is_given_out_can_be_taken_over() {
        let own = issued("a.test", 2080);
        let documents = Arc::new(documents(&own));
        let file = storage::to_bytes(&held(&documents, &BTreeMap::new()));
        assert_eq!(storage::parse(&file).unwrap().0["le"].certificates, [own]);
    }

    #[test]
    fn entries_are_stored_in_steps_of_one_document() {
        let entry = |document: &str, size: usize| {
            (document.to_owned(), (String::new(), vec![0; size].into(), Expected::Any))
        };
        let half = BATCH_BYTES / 2;
        let batches =
            batches(vec![entry("a", half), entry("a", half), entry("a", 1), entry("b", 1)]);
        let sizes: Vec<usize> = batches.iter().map(|(_, batch)| batch.len()).collect();
        assert_eq!(sizes, [2, 1, 1]);
    }
}
