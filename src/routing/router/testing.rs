//! Requests for tests of matchers, here and in other crates.
//!
//! It is compiled in every build, because a cargo feature would compile this crate and its dependents twice. The linker drops it.

#![expect(clippy::unwrap_used, reason = "a helper of a test fails the test")]

use std::net::IpAddr;

use http::header::HOST;
use http::{HeaderMap, Method, Uri};

use crate::Target;

/// A request head that owns its parts.
pub struct Head {
    pub method: Method,
    pub uri: Uri,
    pub headers: HeaderMap,
    pub client: IpAddr,
}

/// `GET uri` with `Host: host` (none where empty) from 192.0.2.1.
pub fn get(host: &str, uri: &str) -> Head {
    let mut headers = HeaderMap::new();
    if !host.is_empty() {
        headers.insert(HOST, host.parse().unwrap());
    }
    let client = "192.0.2.1".parse().unwrap();
    Head { method: Method::GET, uri: uri.parse().unwrap(), headers, client }
}

impl Head {
    #[must_use]
    pub fn with_header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.append(name, value.parse().unwrap());
        self
    }

    pub fn target(&self) -> Target<'_> {
        Target::new(&self.method, &self.uri, &self.headers, self.client).unwrap()
    }
}
