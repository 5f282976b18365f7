//! Keeps the PEM files of `certificateExports` current, and runs their commands. Every peer does so for itself.

mod command;
mod files;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use pontoon_acme::inventory::Certificate;
use pontoon_acme::state::Issued;
use pontoon_base::backoff::Backoff;
use pontoon_base::{clock, date, waits};
use pontoon_compile::Compiled;
use pontoon_startup::{CertificateExport, Current};
use pontoon_tls::Pair;
use pontoon_tls::certificate::private_key;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use self::files::Files;
use super::stamp::Stamp;
use crate::documents::Store;
use crate::plan::follow::View;

/// Without any change of the plan, a certificate may expire, and somebody may delete a file.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_mins(5));

/// Why an export has failed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("writing `{}`: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("running `{program}`: {source}")]
    Command { program: String, source: command::Error },
    #[error("the private key of its certificate was not found")]
    NoKey,
    #[error("writing its files: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

/// What is wrong with an export, with a sentence about it.
#[derive(Debug, Clone)]
pub enum Fault {
    /// The files cannot be written, or the command fails.
    Failing(String),
    /// The host has no certificate, or one that is not being renewed.
    Stale(String),
}

/// The exports of this peer.
pub struct Exports {
    store: Store,
    view: View,
    faults: Mutex<BTreeMap<String, Fault>>,
}

/// A certificate whose files are written, and whose command has succeeded.
struct Exported {
    pair: Arc<Pair>,
    stamps: [Option<Stamp>; 2],
}

impl Exports {
    pub fn new(store: Store, view: View) -> Self {
        Self { store, view, faults: Mutex::default() }
    }

    /// By the name of the export.
    pub fn faults(&self) -> BTreeMap<String, Fault> {
        self.faults.lock().clone()
    }

    /// Follows reloads until `stop`. A slow command delays no other export.
    pub async fn run(self: Arc<Self>, mut startup: Current, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let exports = startup.borrow_and_update().certificate_exports.clone();
            let round = stop.child_token();
            let reloaded = async {
                let changed = startup.wait_for(|now| now.certificate_exports != exports);
                tokio::select! {
                    true = async { changed.await.is_ok() } => round.cancel(),
                    () = round.cancelled() => {}
                }
            };
            let all = exports.iter().map(|(name, options)| self.keep(name, options, &round));
            tokio::join!(reloaded, join_all(all));
            self.faults.lock().clear();
        }
    }

    /// Keeps one export current. `stop` interrupts its command, but not a write of its files.
    async fn keep(&self, name: &str, options: &CertificateExport, stop: &CancellationToken) {
        let (mut changes, mut backoff, mut exported) = (self.view.changed(), BACKOFF, None);
        while !stop.is_cancelled() {
            changes.borrow_and_update();
            match self.update(options, &mut exported, stop).await {
                Ok(stale) => {
                    backoff.reset();
                    match stale {
                        Some(text) => self.faults.lock().insert(name.into(), Fault::Stale(text)),
                        None => self.faults.lock().remove(name),
                    };
                    tokio::select! {
                        Ok(()) = changes.changed() => {}
                        _ = stop.run_until_cancelled(sleep(waits::capped(CHECK_INTERVAL))) => {}
                    }
                }
                Err(error) => {
                    error!(%error, export = name, "certificate not exported");
                    self.faults.lock().insert(name.into(), Fault::Failing(error.to_string()));
                    stop.run_until_cancelled(sleep(waits::capped(backoff.next_delay()))).await;
                }
            }
        }
    }

    /// Does what is due. Returns why the host's certificate is of no lasting use, if that is so.
    async fn update(
        &self,
        options: &CertificateExport,
        exported: &mut Option<Exported>,
        stop: &CancellationToken,
    ) -> Result<Option<String>, Error> {
        let (host, active) = (normalized(&options.host), self.view.load());
        let pair = active.compiled.certificate_of(&host).filter(|_| !active.is_partial);
        let Some(pair) = pair else { return Ok(Some(format!("{host} has no certificate"))) };
        let stored = self.stored(&pair);
        let stale = stored.as_deref().and_then(|stored| expiry(&host, stored));
        let files = Files::new(options);
        let stamps = files.stamps().await?;
        if exported.as_ref().is_some_and(|it| Arc::ptr_eq(&it.pair, &pair) && it.stamps == stamps) {
            return Ok(stale);
        }
        let issued = stored.map(|it| it.issued()).or_else(|| configured(&active.compiled, &pair));
        drop(active);
        let is_pending = files.write(issued.ok_or(Error::NoKey)?).await?;
        if is_pending {
            let Some(result) = stop.run_until_cancelled(command::run(options, &host)).await else {
                return Ok(stale);
            };
            let program = options.command.first().cloned().unwrap_or_default();
            result.map_err(|source| Error::Command { program, source })?;
            files.confirm().await?;
            info!(host, file = options.cert_file, "certificate exported");
        }
        // The command may have changed the owner or the mode.
        *exported = Some(Exported { pair, stamps: files.stamps().await? });
        Ok(stale)
    }

    /// The resolver's certificate that `pair` belongs to.
    fn stored(&self, pair: &Arc<Pair>) -> Option<Arc<Certificate>> {
        let inventory = self.store.index().load();
        let listing = inventory.listing(pair.names.first()?);
        listing.iter().find(|it| Arc::ptr_eq(&it.pair, pair)).cloned()
    }
}

/// The spelling that certificates are looked up by.
fn normalized(host: &str) -> String {
    let address = host.parse::<IpAddr>().map(|address| address.to_string());
    address.unwrap_or_else(|_| host.trim_end_matches('.').to_ascii_lowercase())
}

/// A provider's certificate. It is encoded again, because `certFile` may hold the key too.
fn configured(compiled: &Compiled, pair: &Arc<Pair>) -> Option<Issued> {
    let (certified, key) = (pair.key(), private_key(compiled.configured_key(pair)?)?);
    let chain = certified.cert.iter().map(|der| &**der);
    Some(Issued::from_der(pair.names.clone(), chain, key.secret_der()))
}

/// A resolver renews before the last tenth of the lifetime. If no router uses the certificate, nothing else would report that it
/// has not.
fn expiry(host: &str, certificate: &Certificate) -> Option<String> {
    let (start, end) = (certificate.not_before, certificate.pair.not_after);
    let left = end.saturating_sub(clock::now().as_secs().cast_signed());
    (left < end.saturating_sub(start) / 10).then(|| {
        format!(
            "the certificate of {host} has not been renewed, and ends at {}",
            date::rfc3339(end)
        )
    })
}
