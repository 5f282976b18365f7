//! Who is asked: what `address` says.

use std::sync::Arc;

use ::http::{HeaderValue, Uri};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pontoon_upstream::{Server, Transport};

use super::location::Base;
use crate::BuildError;

/// The option without which nobody can be asked.
pub(super) const ADDRESS: &str = "address";

pub(super) struct Authenticator {
    pub(super) server: Server,
    /// Path and query of the address.
    pub(super) target: Uri,
    /// The whole address, without name and password.
    pub(super) shown: String,
    pub(super) credentials: Option<HeaderValue>,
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
            server: Server::new(address, false, true, transport)
                .map_err(|error| wrong(error.to_string()))?,
            target: target.parse().map_err(|_error| wrong("has no usable path".to_owned()))?,
            credentials: credentials(authority)?,
            base,
        })
    }
}

/// Name and password of the address, for `Authorization`.
fn credentials(authority: &str) -> Result<Option<HeaderValue>, BuildError> {
    let Some((user, _host)) = authority.rsplit_once('@') else { return Ok(None) };
    let (name, password) = user.split_once(':').unwrap_or((user, ""));
    let mut pair: Vec<u8> = percent_encoding::percent_decode_str(name).collect();
    pair.push(b':');
    pair.extend(percent_encoding::percent_decode_str(password));
    HeaderValue::try_from(format!("Basic {}", STANDARD.encode(pair)))
        .map(|mut value| {
            value.set_sensitive(true);
            Some(value)
        })
        .map_err(|error| BuildError::option(ADDRESS, error.to_string()))
}
