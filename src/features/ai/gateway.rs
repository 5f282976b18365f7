//! What the AI gateway of one peer knows beyond any plan.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use pontoon_limits::quota::Budgets;

use super::cache::Cache;
use super::keys::Keys;
use super::statistics::Statistics;
use super::targets::Targets;
use super::usage::Ledger;

/// Returns a valid access token, or why there is none.
pub type TokenSource = Arc<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;
/// Reads the credentials of this process for a cloud. It may block.
pub type FindCredentials = fn() -> Result<TokenSource, String>;

/// All of it is empty until something uses it. `peers` keeps it in line with the other peers.
#[derive(Default)]
pub struct Gateway {
    pub budgets: Arc<Budgets>,
    pub cache: Cache,
    pub keys: arc_swap::ArcSwap<Keys>,
    pub statistics: Statistics,
    pub targets: Targets,
    pub(crate) ledger: Ledger,
    pub(crate) google: Option<FindCredentials>,
}

impl Gateway {
    /// `google` is the login for Vertex AI.
    pub fn new(google: FindCredentials) -> Self {
        Self { google: Some(google), ..Self::default() }
    }
}
