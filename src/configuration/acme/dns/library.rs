//! Adapts the clients of `dns-update`, and provides the wrappers that all clients share.

use std::future::Future;

use dns_update::{DnsRecord, DnsRecordType, DnsUpdater};
use pontoon_async_methods::async_methods;

use super::variables::Secrets;
use super::{Publication, Records, Txt};

/// Redacts credentials from a client's errors, which may quote URLs that contain them.
pub(super) struct Redacting {
    pub(super) records: Box<dyn Records>,
    pub(super) secrets: Secrets,
}

#[async_methods]
impl Records for Redacting {
    fn needs_zone(&self) -> bool {
        self.records.needs_zone()
    }

    async fn publication(&self, txt: &Txt<'_>) -> Result<Publication, String> {
        self.records.publication(txt).await.map_err(|message| self.secrets.redact(&message))
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.records.add(txt).await.map_err(|message| self.secrets.redact(&message))
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.records.remove(txt).await.map_err(|message| self.secrets.redact(&message))
    }
}

/// Creates a client for each change, for providers whose settings expire or must be fetched.
pub(super) struct ClientPerChange<F> {
    pub(super) make: F,
    pub(super) ttl: u32,
}

impl<F, M> ClientPerChange<F>
where
    F: Fn() -> M + Send + Sync,
    M: Future<Output = Result<DnsUpdater, String>> + Send,
{
    async fn updates(&self) -> Result<Updates, String> {
        Ok(Updates::new((self.make)().await?, self.ttl))
    }
}

#[async_methods]
impl<F, M> Records for ClientPerChange<F>
where
    F: Fn() -> M + Send + Sync,
    M: Future<Output = Result<DnsUpdater, String>> + Send,
{
    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.updates().await?.add(txt).await
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        self.updates().await?.remove(txt).await
    }
}

/// Changes records through a provider's API.
pub(super) struct Updates {
    updater: DnsUpdater,
    ttl: u32,
    needs_zone: bool,
}

impl Updates {
    pub(super) fn new(updater: DnsUpdater, ttl: u32) -> Self {
        Self { updater, ttl, needs_zone: true }
    }

    pub(super) fn with_zone(self, needs_zone: bool) -> Self {
        Self { needs_zone, ..self }
    }
}

fn message(error: &dns_update::Error) -> String {
    let text = error.to_string();
    // This is how the client reports an unsigned rejection.
    if text.contains("truncated HMACs") {
        return "the server rejected the TSIG key: it must know DNSUPDATE_TSIG_KEY with the same secret and algorithm"
                .to_owned();
    }
    text
}

#[async_methods]
impl Records for Updates {
    fn needs_zone(&self) -> bool {
        self.needs_zone
    }

    async fn add(&self, txt: &Txt<'_>) -> Result<(), String> {
        let values = || vec![DnsRecord::TXT(txt.value.clone())];
        let (name, zone, kind) = (&txt.name, &txt.zone, DnsRecordType::TXT);
        let added = Box::pin(self.updater.add_to_rrset(name, kind, self.ttl, values(), zone)).await;
        let done = match added {
            // Some providers store a single value, and support only replacing the whole set.
            Err(dns_update::Error::Unsupported(_)) => {
                Box::pin(self.updater.set_rrset(name, kind, self.ttl, values(), zone)).await
            }
            done => done,
        };
        done.map_err(|error| message(&error))
    }

    async fn remove(&self, txt: &Txt<'_>) -> Result<(), String> {
        let values = vec![DnsRecord::TXT(txt.value.clone())];
        let (name, zone, kind) = (&txt.name, &txt.zone, DnsRecordType::TXT);
        let gone = Box::pin(self.updater.remove_from_rrset(name, kind, values, zone)).await;
        let done = match gone {
            Err(dns_update::Error::Unsupported(_)) => {
                Box::pin(self.updater.set_rrset(name, kind, self.ttl, Vec::new(), zone)).await
            }
            Err(dns_update::Error::NotFound) => Ok(()),
            done => done,
        };
        done.map_err(|error| message(&error))
    }
}
