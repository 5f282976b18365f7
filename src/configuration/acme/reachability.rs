//! Whether this peer can reach the CAs of its resolvers.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::http_client::Wire;
use super::resolver::Resolver;

/// The resolvers that this peer could not order from at its last attempt.
#[derive(Default)]
pub struct Outages(Mutex<BTreeSet<String>>);

impl Outages {
    pub fn set(&self, resolver: &str, is_failing: bool) {
        if is_failing {
            self.0.lock().insert(resolver.to_owned());
        } else {
            self.0.lock().remove(resolver);
        }
    }

    pub fn contains(&self, resolver: &str) -> bool {
        self.0.lock().contains(resolver)
    }
}

/// Whether one of the resolver's CAs serves its directory. This needs no account and orders nothing.
pub async fn probe(resolver: &Resolver) -> bool {
    let mut requests = FuturesUnordered::new();
    for authority in resolver.authorities(0, true) {
        if let Ok(wire) = Wire::new(authority.directory, &resolver.options) {
            requests.push(async move { wire.directory().await.is_ok() });
        }
    }
    while let Some(has_responded) = requests.next().await {
        if has_responded {
            return true;
        }
    }
    false
}
