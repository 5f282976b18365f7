//! Whether a name may have an on-demand certificate: the allow list, and the `ask` endpoint.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode, Uri};
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_state::records::Kind;
use pontoon_upstream::FetchError;
use pontoon_upstream::outbound::{Client, Route};

use super::inventory::Inventory;
use super::options::OnDemand;
use super::state::key_of;

/// As in Caddy.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
const ASK_BYTES_MAX: usize = 1 << 20;

/// Why `onDemand` cannot work.
#[derive(Debug, thiserror::Error)]
pub enum OptionsError {
    #[error(
        "`onDemand` needs `ask` or `allowList: true`: otherwise anybody could use up the CA's limits"
    )]
    Open,
    #[error("`onDemand.ask` must be an http:// or https:// URL: {0}")]
    Url(String),
    #[error("`onDemand.maxOrders` must be at least 1")]
    NoOrders,
}

/// Why `ask` gave no verdict. That counts as a refusal.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    #[error("`onDemand.ask` failed: {0}")]
    Fetch(#[from] FetchError),
    #[error("`onDemand.ask` responded with status {0}")]
    Status(StatusCode),
}

/// The `onDemand` of a resolver.
pub(crate) struct Permission {
    pub resolver: String,
    has_list: bool,
    /// The server, and the request target up to the name.
    ask: Option<(Client, String)>,
}

impl Permission {
    pub(crate) fn new(resolver: &str, options: &OnDemand) -> Result<Self, OptionsError> {
        if options.ask.is_empty() && !options.allow_list {
            return Err(OptionsError::Open);
        }
        if options.max_orders == 0 {
            return Err(OptionsError::NoOrders);
        }
        let ask = (!options.ask.is_empty()).then(|| endpoint(&options.ask)).transpose();
        Ok(Self {
            resolver: resolver.to_owned(),
            has_list: options.allow_list,
            ask: ask.map_err(OptionsError::Url)?,
        })
    }

    pub(crate) fn can_ask(&self) -> bool {
        self.ask.is_some()
    }

    pub(crate) fn is_listed(&self, inventory: &Inventory, name: &str) -> bool {
        self.has_list
            && inventory
                .records()
                .of(Kind::AllowedNames)
                .get(&key_of(&self.resolver, name))
                .is_some()
    }

    /// False without an `ask` endpoint.
    pub(crate) async fn ask(&self, name: &str) -> Result<bool, AskError> {
        let Some((client, target)) = &self.ask else { return Ok(false) };
        let target = format!("{target}{}", utf8_percent_encode(name, NOT_IN_QUERY_VALUE));
        let Ok(request) = Request::get(target).body(Bytes::new()) else { return Ok(false) };
        match client.fetch(request, ASK_TIMEOUT, ASK_BYTES_MAX).await?.status() {
            status if status.is_server_error() => Err(AskError::Status(status)),
            status => Ok(status.is_success()),
        }
    }
}

fn endpoint(url: &str) -> Result<(Client, String), String> {
    let uri: Uri = url.parse().map_err(|error| format!("{error}"))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err("it has no such scheme".to_owned());
    }
    let client = Client::new(url, Route::Environment);
    let query = uri.query().map(|query| format!("{query}&")).unwrap_or_default();
    Ok((client.map_err(|error| error.to_string())?, format!("{}?{query}domain=", uri.path())))
}
