//! In a cluster, each peer copies the replicated certificates to its `acme.json`, for programs that read that file.
//!
//! A file is imported only while the cluster does not know its resolver, and written only once it does. So a write destroys
//! nothing that awaits its import, and an outdated file brings back no deleted certificate.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_acme::inventory::Inventory;
use pontoon_acme::options::Acme;
use pontoon_acme::storage;
use pontoon_base::{log_throttle, waits};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use super::{Configured, RETRY_DELAY, Resolvers, stored_of};
use crate::tls::stamp::Stamp;

/// After a write, the next one waits this many times as long as it took. A file can have thousands of certificates.
const REST_FACTOR: u32 = 4;
/// A write may also be slow because the disk has stalled.
const REST_MAX: Duration = Duration::from_secs(30);

/// What was written last.
#[derive(Default)]
struct Mirror {
    options: Arc<Configured>,
    inventory: Arc<Inventory>,
    /// The files that are current. A file that could not be created has no stamp.
    stamps: BTreeMap<PathBuf, Option<Stamp>>,
}

/// Also looks at the files from time to time, because an operator may create or replace one.
pub(super) async fn run(resolvers: &Resolvers, stop: &CancellationToken) {
    let (mut changes, mut reloads) = (resolvers.store.watch(), resolvers.options.subscribe());
    let mut mirror = Mirror::default();
    while !stop.is_cancelled() {
        changes.borrow_and_update();
        let (options, start) = (reloads.borrow_and_update().clone(), Instant::now());
        // A new peer that replays the log passes through outdated certificates.
        if !options.is_empty() && !resolvers.store.overlay().borrow().is_blank {
            let store = resolvers.store.clone();
            let update = tokio::task::spawn_blocking(move || {
                let errors = mirror.update(options, store.inventory());
                (mirror, errors)
            });
            let (updated, errors) =
                update.await.unwrap_or_else(|panic| (Mirror::default(), vec![panic.to_string()]));
            mirror = updated;
            *resolvers.write_errors.lock() = errors;
        } else {
            resolvers.write_errors.lock().clear();
        }
        let has_failed = !resolvers.write_errors.lock().is_empty();
        let (mirror, changes, reloads) = (&mirror, &mut changes, &mut reloads);
        let next = async {
            sleep((start.elapsed() * REST_FACTOR).min(waits::capped(REST_MAX))).await;
            let has_news = async {
                while changes.changed().await.is_ok() && mirror.has(&resolvers.store.inventory()) {}
            };
            tokio::select! {
                () = has_news, if !has_failed && !mirror.options.is_empty() => {}
                _ = reloads.changed() => {}
                () = sleep(waits::capped(RETRY_DELAY)) => {}
            }
        };
        stop.run_until_cancelled(next).await;
    }
}

impl Mirror {
    /// Whether the files would get the same content from `inventory`.
    fn has(&self, inventory: &Inventory) -> bool {
        let mut names = self.options.keys();
        inventory.certificates().is_copy_of(self.inventory.certificates())
            && inventory.state().accounts == self.inventory.state().accounts
            && names.all(|name| inventory.is_known(name) == self.inventory.is_known(name))
    }

    /// Writes the files that may be outdated, and returns the errors. Blocks.
    fn update(&mut self, options: Arc<Configured>, inventory: Arc<Inventory>) -> Vec<String> {
        if options != self.options || !self.has(&inventory) {
            self.stamps.retain(|_, stamp| stamp.is_none());
        }
        (self.options, self.inventory) = (options, inventory);
        let mut files: BTreeMap<&Path, Vec<(&String, &Acme)>> = BTreeMap::new();
        for (name, options) in self.options.iter().filter(|it| self.inventory.is_known(it.0)) {
            files.entry(options.storage.as_ref()).or_default().push((name, options));
        }
        let mut errors = Vec::new();
        for (path, resolvers) in files {
            if self.stamps.get(path) == Some(&Stamp::of(path)) {
                continue;
            }
            if path.exists() || create(path) {
                let stored = resolvers.into_iter().map(|(name, options)| {
                    (name.clone(), stored_of(name, options, &self.inventory))
                });
                if let Err(error) = storage::write(path, &stored.collect()) {
                    if log_throttle::due(&path.to_string_lossy(), "mirror").is_some() {
                        error!(%error, "programs that read this file get outdated certificates");
                    }
                    errors.push(error.to_string());
                    continue;
                }
            }
            self.stamps.insert(path.to_owned(), Stamp::of(path));
        }
        errors
    }
}

/// Creates a file that the operator has named, in an existing directory. Nobody else's keys leave the encrypted store. A file
/// that cannot be created has no readers, so that is no problem. Blocks.
fn create(path: &Path) -> bool {
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    if path == Path::new(&Acme::default().storage) || directory.is_some_and(|it| !it.is_dir()) {
        return false;
    }
    let created = storage::create(path);
    created.inspect_err(|error| warn!(%error, "only the cluster stores the certificates")).is_ok()
}
