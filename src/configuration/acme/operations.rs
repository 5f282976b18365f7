//! Operations that an operator requests: the revocation of a certificate, and the rollover of account keys.
//!
//! Any peer stores the request as a replicated record. The leader carries it out, and writes the result to that record.
//!
//! A *resolver* is an entry of `certificatesResolvers`, with one account at each of its CAs. The [`Inventory`] is this
//! peer's snapshot of the stored certificates and records. An on-demand certificate is renewed for as long as the
//! resolver's `onDemand` allows its names, through an allow list or the operator's `ask` endpoint.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use instant_acme::RevocationReason;
use pontoon_base::clock;
use pontoon_config::host_pattern::certificate_wildcard;
use pontoon_state::Revision;
use pontoon_state::records::{Kind, Records, Write};
use serde::{Deserialize, Serialize};
use tracing::{error, info};

use super::acme_store::Batch;
use super::inventory::{Certificate, Inventory};
use super::order::{Failure, JobContext};
use super::resolver::Resolver;
use super::state::{self, encoded};

/// How long an operation, and then its result, is kept.
const TTL_MS: u64 = 3_600_000;
/// How long the record of a successful revocation is kept. This is longer than a public certificate is valid, so that
/// restoring a backup cannot bring the revoked certificate back.
const REVOCATION_TTL_MS: u64 = 400 * 86_400_000;
/// The delay before an operation is started again after a write to the replicated state has failed.
const RETRY: Duration = Duration::from_secs(2);

/// The revocation reasons of RFC 5280 that a subscriber may give.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reason {
    #[default]
    Unspecified,
    KeyCompromise,
    Superseded,
    CessationOfOperation,
}

/// What an operation does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Revokes a certificate at the CA with the URL `directory`. `leaf` is the certificate itself (DER in base64).
    /// The `id` is not enough: if the certificate is renewed in the meantime, `id` refers to the new certificate.
    Revoke { id: String, leaf: String, directory: String, reason: Reason },
    /// Replaces the key of each of the resolver's accounts.
    RollKey,
}

/// A requested operation, and later its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    pub resolver: String,
    pub action: Action,
    /// `None` until the leader has carried it out.
    pub result: Option<Result<(), String>>,
}

impl Operation {
    /// Creates the request to revoke `certificate`.
    pub fn revoke(inventory: &Inventory, certificate: &Certificate, reason: Reason) -> Self {
        let (resolver, id) = certificate.scoped_id();
        let leaf = certificate.pair.leaf().map_or_default(|der| BASE64_STANDARD.encode(der));
        let directory = inventory.order_record(&certificate.key).unwrap_or_default().directory;
        Self { resolver, action: Action::Revoke { id, leaf, directory, reason }, result: None }
    }

    /// Reads the operation that is stored under `key`.
    pub fn read(inventory: &Inventory, key: &str) -> Option<Self> {
        serde_json::from_slice(&inventory.records().table(Kind::AcmeOperations).get(key)?.value)
            .ok()
    }

    /// Returns the write that stores this operation under `key`.
    pub fn write(&self, key: &str) -> Write {
        let mut stored = self.clone();
        let mut ttl_ms = TTL_MS;
        // The record of a successful revocation is kept much longer. It no longer needs its copy of the certificate.
        if let (Action::Revoke { leaf, .. }, Some(Ok(()))) = (&mut stored.action, &self.result) {
            leaf.clear();
            ttl_ms = REVOCATION_TTL_MS;
        }
        Write { ttl_ms, ..Write::put(Kind::AcmeOperations, key, encoded(&stored)) }
    }
}

/// The keys of the certificates whose revocation was requested, each with the revision of the latest request or result.
pub fn revoked(records: &Records) -> BTreeMap<String, Revision> {
    let mut revoked = BTreeMap::new();
    for record in records.table(Kind::AcmeOperations).records().values() {
        if let Ok(Operation { resolver, action: Action::Revoke { id, .. }, .. }) =
            serde_json::from_slice(&record.value)
        {
            let latest = revoked.entry(state::key_of(&resolver, &id)).or_default();
            *latest = record.revision.max(*latest);
        }
    }
    revoked
}

/// The operations that have no result yet.
pub(crate) fn pending_operations(inventory: &Inventory) -> Vec<(Arc<str>, Operation)> {
    let keys = inventory.records().table(Kind::AcmeOperations).records().keys();
    let operations = keys.filter_map(|key| Some((key.clone(), Operation::read(inventory, key)?)));
    operations.filter(|(_, operation)| operation.result.is_none()).collect()
}

/// Carries an operation out, and stores its result. If no result is stored, the worker starts the operation again.
pub(crate) async fn carry_out(
    context: &JobContext,
    resolver: Option<&Arc<Resolver>>,
    key: &str,
    mut operation: Operation,
) {
    let result = match resolver {
        Some(resolver) => match perform(context, resolver, &operation.action).await {
            // A write to the replicated state has failed. No result is stored, so the operation is started again.
            Err(Failure::AcmeStore(_)) => return tokio::time::sleep(RETRY).await,
            result => result.map_err(|failure| failure.to_string()),
        },
        None => Err(format!("the resolver `{}` does not work on the leader", operation.resolver)),
    };
    if let Err(error) = &result {
        error!(error, resolver = operation.resolver, "a revocation or key rollover failed");
    }
    operation.result = Some(result);
    if context.acme_store.commit(Batch::of_record(operation.write(key))).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
}

/// Rolls the account keys over, or revokes a certificate and then replaces or deletes it.
async fn perform(
    context: &JobContext,
    resolver: &Resolver,
    action: &Action,
) -> Result<(), Failure> {
    let Action::Revoke { id, leaf, directory, reason } = action else {
        // Challenge responses depend on the key, so no order may be in flight.
        let _no_orders = context.rollover_lock.write().await;
        return context.accounts.roll_keys(&context.acme_store, resolver).await;
    };

    // Revoke the certificate at its CA.
    let _no_rollover = context.rollover_lock.read().await;
    let reason = match reason {
        Reason::Unspecified => None,
        Reason::KeyCompromise => Some(RevocationReason::KeyCompromise),
        Reason::Superseded => Some(RevocationReason::Superseded),
        Reason::CessationOfOperation => Some(RevocationReason::CessationOfOperation),
    };
    let leaf = BASE64_STANDARD.decode(leaf).unwrap_or_default().into();
    let session = context
        .accounts
        .open_session(&context.acme_store, resolver, resolver.issuing_ca_url(directory))
        .await?;
    session.revoke(&leaf, reason).await?;
    info!(resolver = resolver.name, certificate = id, "certificate revoked");

    // Update the stored certificate, unless a renewal has replaced the revoked one.
    let key = state::key_of(&resolver.name, id);
    let stored_if_unchanged = || {
        let certificate = context.acme_store.inventory().certificates().get(key.as_str()).cloned();
        certificate.filter(|certificate| certificate.pair.leaf().as_ref() == Some(&leaf))
    };
    let Some(certificate) = stored_if_unchanged() else { return Ok(()) };
    let will_be_renewed = will_be_renewed(context, resolver, &certificate).await;

    // Look it up again, because a renewal may have finished during the `await`.
    let Some(certificate) = stored_if_unchanged() else { return Ok(()) };
    let mut batch = Batch::default();
    if will_be_renewed {
        // Request a replacement at once, and keep the revoked certificate until it arrives.
        let (request, value) = state::renewal_request(&resolver.name, id, clock::now().as_secs());
        batch.set_entry(request, Some(value));
        batch.mark_revoked(&certificate);
    } else {
        batch.delete_certificate(&resolver.name, id);
    }

    // This is stored before the operation's result, so that a change of the leader cannot lose it.
    context.acme_store.commit(batch).await?;
    Ok(())
}

/// Whether the certificate will get a successor. That is assumed if the `ask` endpoint fails.
async fn will_be_renewed(
    context: &JobContext,
    resolver: &Resolver,
    certificate: &Certificate,
) -> bool {
    let names = &certificate.pair.names;
    let is_covered = |name: &String| {
        names.contains(name)
            || certificate_wildcard(name).is_some_and(|wildcard| names.contains(&wildcard))
    };
    if context.acme_store.needs().wanted.iter().any(|(_, wanted)| wanted.iter().any(is_covered)) {
        return true;
    }

    // No router wants the certificate. It is still renewed, unless it has been unused for longer than the option
    // `keepUnused`, or `onDemand` rejects all of its names.
    let record = context.acme_store.inventory().order_record(&certificate.key).unwrap_or_default();

    // The scheduler sets `renew_at` to 0 when it stops renewing an unused certificate.
    let has_stopped_renewing = record.unused_since > 0 && record.renew_at == 0;
    if has_stopped_renewing {
        return false;
    }
    let allowed_names = context.allowed_names(resolver, names).await;
    let rejects_all_names = allowed_names.is_ok_and(|names| names.is_empty());
    !rejects_all_names
}
