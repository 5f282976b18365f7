//! `outside`: external dependencies fail. The provider's endpoint returns a truncated document, and the CA does not respond.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{ActiveFault, Repair};
use crate::peers::{Peers, signal};

/// The services that the peers of a run depend on.
#[derive(Debug, Clone, Default)]
pub(crate) struct ExternalServices {
    /// The provider's endpoint breaks off in the middle of its answer.
    pub(crate) half: Arc<AtomicBool>,
    /// The authority's process.
    pub(crate) authority: Option<u32>,
}

impl ExternalServices {
    async fn set(&self, broken: bool) -> anyhow::Result<()> {
        self.half.store(broken, Ordering::Relaxed);
        match self.authority {
            Some(process) => signal(process, if broken { "STOP" } else { "CONT" }).await,
            None => Ok(()),
        }
    }
}

pub(super) async fn begin(peers: &Peers) -> anyhow::Result<ActiveFault> {
    peers.outside().set(true).await?;
    let text = "the provider and the CA fail".to_owned();
    Ok(ActiveFault { peers: Vec::new(), text, repair: Repair::Outside })
}

pub(super) async fn end(peers: &Peers) -> anyhow::Result<()> {
    peers.outside().set(false).await
}
