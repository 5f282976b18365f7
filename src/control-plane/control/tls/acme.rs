//! Runs the certificate resolvers on the leader and stores their results; without a cluster, also in `acme.json`.

mod answers;
pub(crate) mod index;
mod shelf;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use parking_lot::{Mutex, MutexGuard};
use pontoon_acme::book::{Batch, Book, BookError};
use pontoon_acme::inventory::Inventory;
use pontoon_acme::on_demand::{Gate, OptionsError};
use pontoon_acme::options::{Acme, Resolver as Options};
use pontoon_acme::packed::Packed;
use pontoon_acme::reachability::{self, Outages};
use pontoon_acme::resolver::Resolver;
use pontoon_acme::state::{self, Key, Stored, encoded};
use pontoon_acme::storage;
use pontoon_acme::worker::{Counts, Worker};
use pontoon_base::task::Group;
use pontoon_tls::issued::Issued;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};

pub use self::answers::{ChallengeResponses, txt_records};
use self::shelf::Shelf;
pub use self::shelf::propose;
use crate::documents::Store;
use crate::leadership::handover::{Ability, Dependencies};
use crate::leadership::leader::Duty;
use crate::plan::follow::View;

/// Between two tries to write the file.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Where handshakes find the stored certificates. They are served even if no resolver is configured.
pub fn served(store: &Store, resolvers: Option<&Resolvers>) -> Arc<dyn Issued> {
    let gate = resolvers.and_then(|resolvers| resolvers.gate.clone());
    Arc::new(index::Served { index: store.index().clone(), gate })
}

/// All certificate resolvers.
pub struct Resolvers {
    /// Those that can order.
    options: BTreeMap<String, Acme>,
    store: Store,
    view: View,
    pub(crate) counts: Arc<Counts>,
    outages: Arc<Outages>,
    /// Present if one has `onDemand`.
    pub(crate) gate: Option<Arc<Gate>>,
    /// Whose files cannot be read or made. Without a cluster they order nothing: it would be lost, and ordered again and
    /// again.
    unreadable: Mutex<BTreeSet<String>>,
}

impl Resolvers {
    pub fn new(
        options: &BTreeMap<String, Options>,
        store: Store,
        view: View,
        tasks: &Group,
    ) -> Result<Self, OptionsError> {
        let acme = |(name, options): (&String, &Options)| {
            options.acme.clone().map(|acme| (name.clone(), acme))
        };
        let options: BTreeMap<_, _> = options.iter().filter_map(acme).collect();
        let on_demand =
            options.iter().filter_map(|(name, it)| Some((name, it.on_demand.as_ref()?)));
        let gate = Gate::new(on_demand, Arc::new(Shelf::new(&store, &view, None)), tasks.clone())?
            .map(Arc::new);
        Ok(Self {
            options,
            store,
            view,
            counts: Arc::default(),
            outages: Arc::default(),
            gate,
            unreadable: Mutex::default(),
        })
    }

    /// Takes over what the resolvers' files hold: all of it where no cluster is configured; else, on the leader, what the
    /// cluster does not know of yet.
    async fn load(&self, book: &Shelf) {
        let mut files: BTreeMap<PathBuf, BTreeMap<String, Stored>> = BTreeMap::new();
        for (name, options) in &self.options {
            if self.store.inventory().is_known(name) {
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
        self.load(&Shelf::new(&self.store, &self.view, None)).await;
    }

    /// Where no cluster is configured: keeps the files as the documents are, until `stop` and once more then.
    pub async fn keep(self: Arc<Self>, stop: CancellationToken) {
        let mut watch = self.store.watch();
        let mut written = self.store.inventory();
        loop {
            watch.borrow_and_update();
            let now = self.store.inventory();
            let is_same = now.certificates().is_copy_of(written.certificates())
                && now.state().accounts == written.state().accounts;
            let (resolvers, old, new) = (self.clone(), written.clone(), now.clone());
            let write = move || resolvers.write_files(&old, &new);
            let failed = !is_same && !tokio::task::spawn_blocking(write).await.unwrap_or(false);
            if !failed {
                written = now;
            }
            if stop.is_cancelled() {
                return;
            }
            let changed = async {
                if failed {
                    tokio::time::sleep(RETRY_DELAY).await;
                } else if watch.changed().await.is_err() {
                    std::future::pending::<()>().await;
                }
            };
            stop.run_until_cancelled(changed).await;
        }
    }

    /// Writes the files whose content differs in `new`; false if one cannot be written. Blocks.
    fn write_files(&self, old: &Inventory, new: &Inventory) -> bool {
        let (before, mut is_written) = (self.files(old), true);
        for (path, stored) in self.files(new) {
            if before.get(&path) != Some(&stored)
                && let Err(error) = storage::write(&path, &stored)
            {
                is_written = false;
                let file = path.display();
                error!(%error, %file, "certificates are not stored: a restart would lose them");
            }
        }
        is_written
    }

    /// What each file is to hold.
    fn files(&self, inventory: &Inventory) -> BTreeMap<PathBuf, BTreeMap<String, Stored>> {
        let mut files: BTreeMap<PathBuf, BTreeMap<String, Stored>> = BTreeMap::new();
        let unreadable = self.unreadable().clone();
        for (name, options) in self.options.iter().filter(|(name, _)| !unreadable.contains(*name)) {
            let stored = Stored {
                account: inventory.state().account(name, &options.ca_server).cloned(),
                certificates: inventory.of_resolver(name).map(|one| one.issued()).collect(),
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
    // The file's key is outdated after a rollover.
    let is_stored = book.inventory().state().account(name, &options.ca_server).is_some();
    if let Some(mut account) = account.filter(|_| !is_stored) {
        account.directory.clone_from(&options.ca_server);
        let key = Key::Account { resolver: name, directory: &account.directory };
        book.commit(Batch::of_entry(key, Some(encoded(&account)))).await?;
    }
    if stored.certificates.is_empty() {
        return Ok(());
    }
    info!(
        resolver = name,
        certificates = stored.certificates.len(),
        "stored certificates imported"
    );
    // Marked as unfinished, so that the next leader repeats an import that is interrupted.
    let mut batch = Batch::of_entry(Key::Imported { resolver: name }, Some(encoded(&false)));
    for issued in stored.certificates {
        match Packed::new(&issued) {
            Ok(packed) => {
                batch.certificate((name.to_owned(), state::id(&issued.names)), issued, packed);
            }
            Err(error) => {
                error!(%error, resolver = name, names = ?issued.names, "a stored certificate cannot be used");
            }
        }
        if batch.is_full() {
            book.commit(std::mem::take(&mut batch)).await?;
        }
    }
    batch.entry(Key::Imported { resolver: name }, Some(encoded(&true)));
    book.commit(batch).await.map(drop)
}

#[async_trait]
impl Duty for Resolvers {
    fn name(&self) -> &'static str {
        "acme"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let shelf = Arc::new(Shelf::new(&self.store, &self.view, Some(term)));
        if self.store.cluster().is_some() {
            let ready = async {
                shelf.begin_term().await;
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
            let built = Resolver::new(name, options, &book);
            self.outages.set(name, built.is_err());
            match built {
                Ok(resolver) => resolvers.push(resolver),
                Err(error) => {
                    error!("certificatesResolvers.{name}.acme: {error}: it gets no certificates");
                }
            }
        }
        Worker::new(resolvers, book, self.counts.clone(), self.outages.clone()).run(stop).await;
    }
}

#[async_trait]
impl Dependencies for Resolvers {
    fn kind(&self) -> &'static str {
        "resolver"
    }

    fn failing(&self) -> BTreeMap<String, bool> {
        self.options.keys().map(|name| (name.clone(), self.outages.contains(name))).collect()
    }

    async fn probe(&self, name: &str) -> Ability {
        let book: Arc<dyn Book> = Arc::new(Shelf::new(&self.store, &self.view, None));
        let built = self.options.get(name).map(|options| Resolver::new(name, options, &book));
        let Some(Ok(resolver)) = built else { return Ability::None };
        if !reachability::probe(&resolver).await {
            return Ability::None;
        }
        self.outages.set(name, false);
        Ability::Full
    }
}

/// Moves certificates from documents to records, also those of resolvers that are not configured.
pub struct Migration(pub Store, pub View);

#[async_trait]
impl Duty for Migration {
    fn name(&self) -> &'static str {
        "certificate migration"
    }

    async fn run(&self, term: u64, stop: CancellationToken) {
        let shelf = Shelf::new(&self.0, &self.1, Some(term));
        stop.run_until_cancelled(pontoon_acme::migration::run(&shelf)).await;
    }
}
