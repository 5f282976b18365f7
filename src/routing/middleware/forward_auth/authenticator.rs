//! Who is asked: what `address` says.

use std::sync::Arc;

use ::http::Uri;
use pontoon_upstream::Transport;
use pontoon_upstream::outbound::Client;

use super::location::Base;
use crate::BuildError;

/// The option without which nobody can be asked.
pub(super) const ADDRESS: &str = "address";

pub(super) struct Authenticator {
    pub(super) client: Client,
    /// The whole address, without name and password.
    pub(super) shown: String,
    pub(super) base: Base,
}

impl Authenticator {
    pub(super) fn new(address: &str, transport: Arc<Transport>) -> Result<Self, BuildError> {
        let wrong = |problem: String| BuildError::option(ADDRESS, problem);
        let uri: Uri = address.parse().map_err(|_error| wrong("is not a URL".to_owned()))?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(wrong("must begin with `http://` or `https://`".to_owned()));
        }
        let base = Base::new(&uri).ok_or_else(|| wrong("has no host".to_owned()))?;
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let host = pontoon_http::url::host_of(authority);
        Ok(Self {
            shown: format!("{}://{host}{target}", uri.scheme_str().unwrap_or_default()),
            client: Client::with_transport(address, transport)
                .map_err(|error| wrong(error.to_string()))?,
            base,
        })
    }
}
