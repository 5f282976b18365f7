//! Decides whether a name may have an on-demand certificate, which is ordered when a TLS handshake first asks for it.
//! A name is allowed if it is on the replicated allow list, or if the operator's `ask` endpoint approves it.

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

/// The timeout of a request to the `ask` endpoint. Caddy uses the same value.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit of the endpoint's response. Only its status is used.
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

/// Why the `ask` endpoint gave no verdict. Nothing is ordered then, but the name does not count as rejected either.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    #[error("`onDemand.ask` failed: {0}")]
    Fetch(#[from] FetchError),
    #[error("`onDemand.ask` responded with status {0}")]
    Status(StatusCode),
}

/// The `onDemand` options of one resolver, ready to check names.
pub struct Permission {
    /// The name of the resolver.
    pub resolver: String,
    has_list: bool,
    /// The client for the `ask` endpoint, and the request target, to which the name is appended.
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
        let ask = if options.ask.is_empty() {
            None
        } else {
            Some(parse_endpoint(&options.ask).map_err(OptionsError::Url)?)
        };
        Ok(Self { resolver: resolver.to_owned(), has_list: options.allow_list, ask })
    }

    /// Whether the resolver has an `ask` endpoint.
    pub(crate) fn can_ask(&self) -> bool {
        self.ask.is_some()
    }

    /// Whether `name` is on the resolver's allow list.
    pub fn is_on_allow_list(&self, inventory: &Inventory, name: &str) -> bool {
        self.has_list
            && inventory
                .records()
                .table(Kind::AllowedNames)
                .get(&key_of(&self.resolver, name))
                .is_some()
    }

    /// Whether the allow list or the `ask` endpoint allows `name`.
    pub async fn allows(&self, inventory: &Inventory, name: &str) -> Result<bool, AskError> {
        Ok(self.is_on_allow_list(inventory, name) || self.ask(name).await?)
    }

    /// Queries the `ask` endpoint about `name`. Returns false if the resolver has no such endpoint.
    pub(crate) async fn ask(&self, name: &str) -> Result<bool, AskError> {
        let Some((client, target)) = &self.ask else { return Ok(false) };
        let target = format!("{target}{}", utf8_percent_encode(name, NOT_IN_QUERY_VALUE));
        let Ok(request) = Request::get(target).body(Bytes::new()) else { return Ok(false) };
        verdict(client.fetch(request, ASK_TIMEOUT, ASK_BYTES_MAX).await?.status())
    }
}

/// Interprets the endpoint's status: 2xx allows the name, and most 4xx reject it. Redirects, failed authentication,
/// timeouts, overload and server errors say nothing about the name, so they are errors. If they counted as rejections,
/// a broken endpoint would silently end all renewals.
fn verdict(status: StatusCode) -> Result<bool, AskError> {
    match status.as_u16() {
        300..=399 | 401 | 407 | 408 | 421 | 425 | 429 | 500.. => Err(AskError::Status(status)),
        _ => Ok(status.is_success()),
    }
}

/// Returns the client for the `ask` URL, and its request target, which ends in `domain=`.
fn parse_endpoint(url: &str) -> Result<(Client, String), String> {
    let uri: Uri = url.parse().map_err(|error| format!("{error}"))?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err("it has no such scheme".to_owned());
    }
    let client = Client::new(url, Route::Environment);
    let query = uri.query().map_or_default(|query| format!("{query}&"));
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
