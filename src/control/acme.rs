//! Certificates from resolvers, wired to the store: the leader's duty, what it stores, and the file where it is alone.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use pontoon_acme::book::{Asked, Book, BookError, Changes};
use pontoon_acme::options::{Acme, Resolver as Options};
use pontoon_acme::resolver::Resolver;
use pontoon_acme::shared::{HTTP_01, TLS_ALPN_01};
use pontoon_acme::state::{self, DOCUMENT, Key, State, Stored, encoded};
use pontoon_acme::storage;
use pontoon_acme::worker::{Counts, Worker};
use pontoon_base::clock;
use pontoon_cluster::{Document, Documents, Expected, PatchDocument, Reply, Revision};
use pontoon_replica::challenges::Challenges;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

use super::documents::Store;
use super::follow::View;
use super::leader::Duty;

/// Longest wait for all peers to have the answer to a challenge.
const EVERYWHERE_MAX: Duration = Duration::from_secs(10);
/// Between two tries to write the file.
const AGAIN: Duration = Duration::from_secs(10);
/// Between two tries of a new leader.
const SOON: Duration = Duration::from_millis(200);
/// Stands in the history of the documents.
const AUTHOR: &str = "acme";

/// All certificate resolvers.
pub struct Resolvers {
    /// Those that can order.
    options: BTreeMap<String, Acme>,
    store: Store,
    view: View,
    pub counts: Arc<Counts>,
    /// Whose files cannot be read or made. Without a cluster they order nothing: it would be lost, and ordered again and
    /// again.
    unreadable: Mutex<BTreeSet<String>>,
}

impl Resolvers {
    pub fn new(options: &BTreeMap<String, Options>, store: Store, view: View) -> Self {
        let acme = |(name, options): (&String, &Options)| {
            options.acme.clone().map(|acme| (name.clone(), acme))
        };
        let options = options.iter().filter_map(acme).collect();
        Self { options, store, view, counts: Arc::default(), unreadable: Mutex::default() }
    }

    /// Takes over what the resolvers' files hold: all of it where no cluster is configured; else, on the leader, what the
    /// cluster does not know of yet.
    async fn load(&self, book: &Shelf) {
        let mut files: BTreeMap<PathBuf, BTreeMap<String, Stored>> = BTreeMap::new();
        for (name, options) in &self.options {
            let documents = self.store.documents();
            if documents.documents.contains_key(&state::document_of(name)) {
                continue;
            }
            let path = PathBuf::from(&options.storage);
            if !files.contains_key(&path) {
                let (file, alone) = (path.clone(), self.store.cluster().is_none());
                let read = move || {
                    let stored = storage::read(&file)?;
                    // What a peer alone cannot keep it must not order.
                    if alone {
                        storage::create(&file)?;
                    }
                    Ok::<_, storage::Error>(stored)
                };
                let read = tokio::task::spawn_blocking(read).await;
                let stored = match read {
                    Ok(Ok(stored)) => stored,
                    Ok(Err(error)) => {
                        error!(%error, resolver = name, "cannot read the stored certificates");
                        self.unreadable().insert(name.clone());
                        continue;
                    }
                    Err(_panicked) => continue,
                };
                files.insert(path.clone(), stored);
            }
            let stored = files.get_mut(&path).and_then(|file| file.remove(name));
            if let Some(stored) = stored
                && let Err(error) = take_over(book, name, options, stored).await
            {
                warn!(%error, resolver = name, "cannot import the stored certificates");
            }
        }
    }

    fn unreadable(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.unreadable.lock()
    }

    /// Puts what the resolvers' files hold in force, before anything is served. For a peer alone.
    pub async fn restore(&self) {
        self.load(&Shelf::new(self, 0)).await;
    }

    /// Where no cluster is configured: keeps the files as the documents are, until `stop` and once more then.
    pub async fn keep(self: Arc<Self>, stop: CancellationToken) {
        let mut watch = self.store.watch();
        let mut written: BTreeMap<PathBuf, BTreeMap<String, Stored>> = self.files();
        loop {
            watch.borrow_and_update();
            let mut failed = false;
            for (path, stored) in self.files() {
                if written.get(&path) == Some(&stored) {
                    continue;
                }
                let (file, content) = (path.clone(), stored.clone());
                let write = tokio::task::spawn_blocking(move || storage::write(&file, &content));
                match write.await {
                    Ok(Ok(())) => drop(written.insert(path, stored)),
                    Ok(Err(error)) => {
                        failed = true;
                        let file = path.display();
                        error!(%error, %file, "certificates are not stored: a restart would lose them");
                    }
                    Err(_panicked) => failed = true,
                }
            }
            if stop.is_cancelled() {
                return;
            }
            let changed = async {
                if failed {
                    tokio::time::sleep(AGAIN).await;
                } else if watch.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            stop.run_until_cancelled(changed).await;
        }
    }

    /// What each file is to hold.
    fn files(&self) -> BTreeMap<PathBuf, BTreeMap<String, Stored>> {
        let documents = self.store.documents();
        let accounts = State::of(&documents).accounts;
        let mut files: BTreeMap<PathBuf, BTreeMap<String, Stored>> = BTreeMap::new();
        let unreadable = self.unreadable();
        for (name, options) in self.options.iter().filter(|(name, _)| !unreadable.contains(*name)) {
            let account = accounts.iter().find(|((resolver, _), account)| {
                resolver == name && account.directory == options.ca_server
            });
            let stored = Stored {
                account: account.map(|(_, account)| account.clone()),
                certificates: state::issued(&documents, name).into_values().collect(),
            };
            files.entry(PathBuf::from(&options.storage)).or_default().insert(name.clone(), stored);
        }
        files
    }
}

/// Stores what a file held of one resolver.
async fn take_over(
    book: &Shelf,
    name: &str,
    options: &Acme,
    stored: Stored,
) -> Result<(), BookError> {
    let host = |url: &str| url.split('/').nth(2).map(str::to_owned);
    // As Traefik: an account of another authority is of no use.
    let account = stored.account.filter(|account| host(&account.url) == host(&options.ca_server));
    if let Some(mut account) = account {
        account.directory.clone_from(&options.ca_server);
        let key = Key::Account { resolver: name, directory: &account.directory };
        let set = vec![(key.to_string(), encoded(&account))];
        book.store(DOCUMENT, Changes { set, ..Changes::default() }).await?;
    }
    if stored.certificates.is_empty() {
        return Ok(());
    }
    info!(
        resolver = name,
        certificates = stored.certificates.len(),
        "stored certificates imported"
    );
    let set = stored.certificates.iter().map(state::certificate_entry).collect();
    book.store(&state::document_of(name), Changes { set, ..Changes::default() }).await.map(drop)
}

#[async_trait]
impl Duty for Resolvers {
    fn name(&self) -> &'static str {
        "acme"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let shelf = Arc::new(Shelf::new(self, term));
        if self.store.cluster().is_some() {
            let ready = async {
                shelf.take_office().await;
                self.load(&shelf).await;
            };
            if stop.run_until_cancelled(ready).await.is_none() {
                return;
            }
        }
        let book: Arc<dyn Book> = shelf;
        let mut resolvers = Vec::new();
        let alone = self.store.cluster().is_none();
        for (name, options) in &self.options {
            if alone && self.unreadable().contains(name) {
                continue;
            }
            match Resolver::new(name, options, &book) {
                Ok(resolver) => resolvers.push(resolver),
                Err(error) => {
                    error!("certificatesResolvers.{name}.acme: {error}: it gets no certificates");
                }
            }
        }
        Worker::new(resolvers, book, self.counts.clone()).run(stop).await;
    }
}

/// What this peer answers to authorities, as the documents say.
#[derive(Default)]
pub struct Answers {
    pub challenges: Arc<Challenges>,
    /// The document that it was read from.
    read: Option<Arc<Document>>,
}

impl Answers {
    pub fn new(challenges: Arc<Challenges>) -> Self {
        Self { challenges, read: None }
    }

    /// Takes over what has changed.
    pub(super) fn follow(&mut self, documents: &Documents) {
        let document = documents.documents.get(DOCUMENT);
        let same = match (document, &self.read) {
            (Some(new), Some(old)) => Arc::ptr_eq(new, old),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        if same {
            return;
        }
        let (mut tokens, mut digests) = (HashMap::new(), HashMap::new());
        for ((kind, of), answer) in State::of(documents).answers {
            match kind.as_str() {
                HTTP_01 => drop(tokens.insert(of, answer.key_authorization)),
                TLS_ALPN_01 => drop(digests.insert(of, answer.digest())),
                _ => {}
            }
        }
        self.challenges.replace(tokens, digests);
        self.read = document.cloned();
    }
}

/// The documents as the work of one term sees and changes them.
struct Shelf {
    store: Store,
    view: View,
    term: u64,
    /// The plan that it was read from, by its number.
    asked: Mutex<Option<(u64, Arc<Asked>)>>,
}

impl Shelf {
    fn new(all: &Resolvers, term: u64) -> Self {
        Self { store: all.store.clone(), view: all.view.clone(), term, asked: Mutex::default() }
    }
}

impl Shelf {
    /// From now on no earlier leader can store anything about orders, and all that they have stored is known here.
    async fn take_office(&self) {
        loop {
            let set = vec![("term".to_owned(), encoded(&self.term))];
            match self.store(DOCUMENT, Changes { set, ..Changes::default() }).await {
                Ok(revision) if self.view.reached(revision, EVERYWHERE_MAX).await => return,
                Ok(_) => {}
                Err(error) => warn!(%error, "certificate orders are delayed"),
            }
            tokio::time::sleep(SOON).await;
        }
    }
}

#[async_trait]
impl Book for Shelf {
    fn documents(&self) -> Arc<Documents> {
        self.store.documents()
    }

    fn asked(&self) -> Arc<Asked> {
        let now = self.view.load();
        let mut known = self.asked.lock();
        if let Some((_, asked)) = known.as_ref().filter(|(plans, _)| *plans == now.plans) {
            return asked.clone();
        }
        let wanted = now.compiled.wanted().into_iter().map(|one| (one.resolver, one.names));
        let time = i64::try_from(clock::now().as_secs()).unwrap_or(i64::MAX);
        // Nobody renews those of a resolver that is not configured any more.
        let others = now.compiled.certificates_of(|provider| !provider.ends_with(DOCUMENT));
        let good = others.filter(|pair| pair.not_after > time);
        let others = good.flat_map(|pair| pair.names.iter().cloned()).collect();
        let mut asked = Arc::new(Asked { wanted: wanted.collect(), others });
        // The value from before is kept where it is equal, so that nobody decides anew.
        if let Some((_, before)) = known.as_ref().filter(|(_, before)| *before == asked) {
            asked = before.clone();
        }
        *known = Some((now.plans, asked.clone()));
        asked
    }

    fn watch(&self) -> watch::Receiver<Revision> {
        self.view.changed()
    }

    async fn store(&self, document: &str, changes: Changes) -> Result<Revision, BookError> {
        let set = changes.set.into_iter().map(|(key, value)| (key, value.into(), Expected::Any));
        let patch = PatchDocument {
            provider: document.to_owned(),
            set: set.collect(),
            delete: changes.delete.into_iter().map(|key| (key, Expected::Any)).collect(),
            expected_document: Expected::Any,
            fence: Some(self.term),
        };
        match self.store.patch(patch, AUTHOR).await {
            Ok(Reply::Stored { revision, .. }) => Ok(revision),
            Ok(Reply::Unchanged) => Ok(self.store.documents().revision),
            Ok(Reply::Refused { reason, .. }) => Err(BookError(reason)),
            Ok(Reply::Conflict { current, .. }) => {
                Err(BookError(format!("it is at revision {current}")))
            }
            Err(error) => Err(BookError(error.to_string())),
        }
    }

    async fn everywhere(&self, revision: Revision) -> Result<(), BookError> {
        let Some(cluster) = self.store.cluster() else {
            let reached = self.view.reached(revision, EVERYWHERE_MAX).await;
            return if reached { Ok(()) } else { Err(BookError("this peer is too slow".into())) };
        };
        let peers = cluster.wait_serving(revision, EVERYWHERE_MAX).await;
        let late: Vec<String> =
            peers.into_iter().filter(|(_, applied)| !applied).map(|(name, _)| name).collect();
        if late.is_empty() {
            Ok(())
        } else {
            Err(BookError(format!("not applied in time by: {}", late.join(", "))))
        }
    }
}
