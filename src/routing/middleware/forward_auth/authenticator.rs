//! The authentication server, parsed from `address`.

use std::sync::Arc;

use ::http::Uri;
use pontoon_upstream::Transport;
use pontoon_upstream::outbound::{Client, Route};
use pontoon_upstream::peer::{Owner, Path, Placement, Protocol};

use super::location::Base;
use crate::BuildError;

/// The required option that names the server.
pub(super) const ADDRESS: &str = "address";

pub(super) struct Authenticator {
    /// Builds requests, with the target and the credentials of the address.
    pub(super) client: Client,
    /// Sends them, through the owner if there is one.
    pub(super) sender: Client,
    /// The whole address, without name and password.
    pub(super) shown: String,
    pub(super) base: Base,
}

impl Authenticator {
    pub(super) fn new(
        address: &str,
        transport: Arc<Transport>,
        path: Option<&Path>,
    ) -> Result<Self, BuildError> {
        let wrong = |problem: String| BuildError::option(ADDRESS, problem);
        let uri: Uri = address.parse().map_err(|_error| wrong("is not a URL".to_owned()))?;
        if !matches!(uri.scheme_str(), Some("http" | "https")) {
            return Err(wrong("must begin with `http://` or `https://`".to_owned()));
        }
        let base = Base::new(&uri).ok_or_else(|| wrong("has no host".to_owned()))?;
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let authority = uri.authority().map_or("", |authority| authority.as_str());
        let host = pontoon_http::url::host_of(authority);
        // An egress proxy would look for the address on its own machine.
        let transport =
            if path.is_some() { transport.with_route(Route::Direct) } else { transport };
        let client =
            Client::with_transport(address, transport).map_err(|error| wrong(error.to_string()))?;
        Ok(Self {
            shown: format!("{}://{host}{target}", uri.scheme_str().unwrap_or_default()),
            sender: client.server().clone().with_path(path).into(),
            client,
            base,
        })
    }
}

/// `None` for an address that [`Authenticator::new`] rejects.
pub(super) fn path(address: &str, owner: &Owner) -> Option<Path> {
    let uri: Uri = address.parse().ok()?;
    let port = uri.port_u16().unwrap_or(if uri.scheme_str()? == "https" { 443 } else { 80 });
    let placement = Placement { owner: Some(owner), fallback: None };
    Path::new(Protocol::Tcp, uri.host()?.trim_matches(['[', ']']), port, placement)
}
