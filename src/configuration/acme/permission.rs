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

/// Why `ask` gave no verdict. Nothing is ordered then, but the customer has not left.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("`onDemand.ask` failed: {0}")]
    Fetch(#[from] FetchError),
    #[error("`onDemand.ask` responded with status {0}")]
    Status(StatusCode),
}

/// The `onDemand` of a resolver.
pub struct Permission {
    pub resolver: String,
    has_list: bool,
    /// The server, and the request target up to the name.
    ask: Option<(Client, String)>,
}

impl Permission {
    pub fn new(resolver: &str, options: &OnDemand) -> Result<Self, OptionsError> {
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

    pub fn is_listed(&self, inventory: &Inventory, name: &str) -> bool {
        self.has_list
            && inventory
                .records()
                .of(Kind::AllowedNames)
                .get(&key_of(&self.resolver, name))
                .is_some()
    }

    pub async fn allows(&self, inventory: &Inventory, name: &str) -> Result<bool, AskError> {
        Ok(self.is_listed(inventory, name) || self.ask(name).await?)
    }

    /// False without an `ask` endpoint.
    pub(crate) async fn ask(&self, name: &str) -> Result<bool, AskError> {
        let Some((client, target)) = &self.ask else { return Ok(false) };
        let target = format!("{target}{}", utf8_percent_encode(name, NOT_IN_QUERY_VALUE));
        let Ok(request) = Request::get(target).body(Bytes::new()) else { return Ok(false) };
        verdict(client.fetch(request, ASK_TIMEOUT, ASK_BYTES_MAX).await?.status())
    }
}

/// Redirects, rejected credentials and overload say nothing about the name. As rejections, they would silently end all renewals.
fn verdict(status: StatusCode) -> Result<bool, AskError> {
    match status.as_u16() {
        300..=399 | 401 | 407 | 408 | 421 | 425 | 429 | 500.. => Err(AskError::Status(status)),
        _ => Ok(status.is_success()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_status_about_the_name_is_a_verdict() {
        let of = |status| verdict(StatusCode::from_u16(status).unwrap()).ok();
        assert_eq!([200, 204].map(of), [Some(true); 2]);
        assert_eq!([400, 402, 403, 404, 410].map(of), [Some(false); 5]);
        assert_eq!([301, 401, 408, 429, 503].map(of), [None; 5]);
    }
}
