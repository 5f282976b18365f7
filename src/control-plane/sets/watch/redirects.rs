//! Where redirects lead, and whether they end.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use http::header::HOST;
use http::{HeaderMap, HeaderValue, Method, Uri};
use pontoon_compile::Compiled;
use pontoon_compile::source::{INTERNAL, split};
use pontoon_router::{Target, canonical_host, tcp};
use pontoon_upstream::resolve_location;

const SLOTS: u64 = 4096;
/// So many redirects in a row count as a loop, which need not come back to a URL.
const CHAIN_MAX: usize = 5;

/// An HTTP or HTTPS URL without user information.
pub(super) struct Url {
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) is_tls: bool,
}

/// The kind of router that matches a URL, the likeliest to be meant first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Match {
    ByHost,
    Other,
    /// The dashboard, or an entry point's redirect. These match any host, and would let any probe pass.
    Internal,
}

/// The last redirect of recently requested URLs. Each slot has two keys of 32 bits: from where, and to where.
pub(super) struct Redirects {
    slots: Box<[AtomicU64]>,
    hasher: RandomState,
}

impl Url {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let is_tls = uri.scheme_str().filter(|it| matches!(*it, "http" | "https"))? == "https";
        let authority = uri.authority().filter(|it| !it.as_str().contains('@'))?;
        let headers =
            HeaderMap::from_iter([(HOST, HeaderValue::from_str(authority.as_str()).ok()?)]);
        Some(Self { uri, headers, is_tls })
    }

    /// Where `location` leads from a request.
    pub(super) fn redirected(
        is_tls: bool,
        headers: &HeaderMap,
        uri: &Uri,
        location: &str,
    ) -> Option<Self> {
        let scheme = if is_tls { "https" } else { "http" };
        if location.starts_with("//") {
            return Self::parse(&format!("{scheme}:{location}"));
        }
        let (origin, target) = resolve_location(uri.path(), location)?;
        let host = headers.get(HOST)?.to_str().ok()?;
        let origin = origin.unwrap_or_else(|| format!("{scheme}://{host}"));
        Self::parse(&format!("{origin}{target}"))
    }

    pub(super) fn host(&self) -> String {
        canonical_host(self.uri.host().unwrap_or_default()).into_owned()
    }

    pub(super) fn port(&self) -> u16 {
        self.uri.port_u16().unwrap_or(if self.is_tls { 443 } else { 80 })
    }

    /// `None` if no router matches.
    pub(super) fn match_at(&self, compiled: &Compiled, entry_point: &str) -> Option<Match> {
        let client = Ipv4Addr::LOCALHOST.into();
        let target = Target::new(&Method::GET, &self.uri, &self.headers, client).ok()?;
        let router =
            compiled.plan.entry_points.get(entry_point)?.table(self.is_tls).find(&target)?;
        Some(match router.rule.hosts().first() {
            _ if split(&router.name).1 == INTERNAL => Match::Internal,
            Some(_) => Match::ByHost,
            None => Match::Other,
        })
    }

    /// Whether an HTTP or TCP router of any entry point would take this URL from a client that sends `headers`. `is_tls`
    /// replaces the URL's scheme.
    pub(super) fn is_routed(
        &self,
        compiled: &Compiled,
        is_tls: bool,
        headers: &HeaderMap,
        client: IpAddr,
    ) -> bool {
        let mut headers = headers.clone();
        headers.extend(self.headers.clone());
        let Ok(request) = Target::new(&Method::GET, &self.uri, &headers, client) else {
            return false;
        };
        let protocols = [b"h2".as_slice(), b"http/1.1".as_slice()].map(Box::<[u8]>::from);
        let handshake = tcp::Target { server_name: request.host(), protocols: &protocols, client };
        compiled.plan.entry_points.values().any(|entry_point| {
            let streams = entry_point.streams.as_ref().filter(|_| is_tls);
            entry_point.table(is_tls).find(&request).is_some()
                || streams.is_some_and(|streams| streams.secure.find(&handshake).is_some())
        })
    }
}

impl Redirects {
    pub(super) fn new() -> Self {
        Self { slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(), hasher: RandomState::new() }
    }

    pub(super) fn key(&self, is_tls: bool, host: &str, uri: &Uri) -> u64 {
        self.hasher.hash_one((is_tls, host, uri.path(), uri.query())) >> 32
    }

    /// Notes a redirect, and returns whether those that were noted earlier lead on without an end.
    pub(super) fn note(&self, from: u64, to: u64) -> bool {
        let mut chain = std::iter::successors(Some(to), |key| self.target(*key));
        let is_loop = chain.nth(CHAIN_MAX - 1).is_some();
        if let Some(slot) = self.slot(from) {
            slot.store((from << 32) | to, Relaxed);
        }
        is_loop
    }

    /// Notes another response, as a page gives after a login or once it has set a cookie.
    pub(super) fn forget(&self, from: u64) {
        if let Some(slot) = self.target(from).and(self.slot(from)) {
            slot.store(0, Relaxed);
        }
    }

    fn target(&self, from: u64) -> Option<u64> {
        let pair = self.slot(from)?.load(Relaxed);
        (pair >> 32 == from).then_some(pair & u64::from(u32::MAX))
    }

    fn slot(&self, key: u64) -> Option<&AtomicU64> {
        self.slots.get(usize::try_from(key % SLOTS).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirects_loop_until_one_of_their_urls_serves_a_page() {
        let redirects = Redirects::new();
        let found = [(1, 2), (2, 1), (1, 2)].map(|(from, to)| redirects.note(from, to));
        assert_eq!(found, [false, false, true]);
        redirects.forget(1);
        assert!(!redirects.note(1, 2));
    }
}
