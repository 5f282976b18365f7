//! Requests a URL from this peer's own entry point. The URL's host is never resolved: each peer tests itself, wherever DNS
//! points, and a probe reaches nothing that no router leads to.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http::header::{HOST, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use pontoon_compile::Compiled;
use pontoon_compile::source::{INTERNAL, split};
use pontoon_router::Target;
use pontoon_upstream::outbound::{Client, Route};
use pontoon_upstream::{Options, Transport};
use serde::{Deserialize, Serialize};

use super::judgement::Counts;

const TIMEOUT: Duration = Duration::from_secs(3);

/// The bound address of each entry point.
pub(super) type Addresses = BTreeMap<String, SocketAddr>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Probe {
    pub(super) url: String,
    entry_point: String,
    /// The certificate was trusted before the change.
    verifies_certificate: bool,
    /// No router matched before the change, so a 404 is nothing new.
    was_unrouted: bool,
    /// How it failed before the change. It is then not sent, because its failures would count against the router.
    pub(super) former_failure: Option<String>,
}

/// The result of one request, and a description if it has failed.
pub(super) type Outcome = (Counts, Option<String>);

/// An HTTP or HTTPS URL without user information.
struct Url {
    uri: Uri,
    headers: HeaderMap,
    is_tls: bool,
}

/// The kind of router that matches a URL, the likeliest to be meant first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    ByHost,
    Other,
    /// The dashboard, or an entry point's redirect. These match any host, and would let any probe pass.
    Internal,
}

impl Url {
    fn parse(text: &str) -> Option<Self> {
        let uri: Uri = text.parse().ok()?;
        let is_tls = uri.scheme_str().filter(|it| matches!(*it, "http" | "https"))? == "https";
        let authority = uri.authority().filter(|it| !it.as_str().contains('@'))?;
        let headers =
            HeaderMap::from_iter([(HOST, HeaderValue::from_str(authority.as_str()).ok()?)]);
        Some(Self { uri, headers, is_tls })
    }

    /// `None` if no router matches.
    fn match_at(&self, compiled: &Compiled, entry_point: &str) -> Option<Match> {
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
}

impl Probe {
    /// Chooses the entry point, and sends the probe once, before the change. The error says what is wrong with the URL.
    pub(super) async fn prepare(
        text: &str,
        [before, after]: [&Compiled; 2],
        addresses: &Addresses,
    ) -> Result<(Self, Counts), &'static str> {
        let url = Url::parse(text).ok_or("write http://HOST/PATH or https://HOST/PATH")?;
        let port = url.uri.port_u16().unwrap_or(if url.is_tls { 443 } else { 80 });
        // A port may be forwarded to another one, and peers may listen on different ones.
        let candidates = addresses.iter().filter_map(|(name, address)| {
            let best = [before, after].into_iter().filter_map(|it| url.match_at(it, name)).min()?;
            (best != Match::Internal).then_some((address.port() != port, best, name))
        });
        let (.., entry_point) = candidates.min().ok_or(
            "no router of a site matches it, before or after the change: check its scheme and host",
        )?;
        let mut probe = Self {
            url: text.to_owned(),
            entry_point: entry_point.clone(),
            was_unrouted: url.match_at(before, entry_point).is_none(),
            ..Self::default()
        };
        if probe.was_unrouted {
            return Ok((probe, Counts::default()));
        }
        probe.verifies_certificate = url.is_tls;
        let mut outcome = probe.send(addresses).await;
        if outcome.1.is_some() {
            probe.verifies_certificate = false;
            outcome = probe.send(addresses).await;
        }
        probe.former_failure = outcome.1;
        Ok((probe, outcome.0))
    }

    /// Counts nothing on a peer that lacks the entry point.
    pub(super) async fn send(&self, addresses: &Addresses) -> Outcome {
        let none = Counts::default();
        let Some((url, address)) = Url::parse(&self.url).zip(addresses.get(&self.entry_point))
        else {
            return (none, None);
        };
        let head = match self.request(url, *address).await {
            Ok(head) => head,
            Err(error) => return (Counts { errors: 1, ..none }, Some(error.to_string())),
        };
        let failure = Some(head.status.to_string());
        let is_maintenance = head.status == StatusCode::SERVICE_UNAVAILABLE
            && head.headers.contains_key(RETRY_AFTER);
        match head.status.as_u16() {
            ..400 => (Counts { successes: 1, ..none }, None),
            status if is_maintenance || matches!(status, 401 | 403 | 429) => {
                (Counts { rejections: 1, ..none }, None)
            }
            404 if self.was_unrouted => (Counts { client_errors: 1, ..none }, failure),
            _ => (Counts { errors: 1, ..none }, failure),
        }
    }

    /// Uses a new connection, so that each probe tests the handshake too.
    async fn request(
        &self,
        url: Url,
        mut address: SocketAddr,
    ) -> Result<http::response::Parts, Box<dyn std::error::Error + Send + Sync>> {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let options = Options {
            server_name: url.uri.host().unwrap_or_default().trim_matches(['[', ']']).to_owned(),
            insecure_skip_verify: !self.verifies_certificate,
            disable_http2: true,
            ..Options::default()
        };
        let scheme = if url.is_tls { "https" } else { "http" };
        let query = url.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let local = format!("{scheme}://{address}{}{query}", url.uri.path());
        let client = Client::with_transport(&local, Transport::outbound(&options, Route::Direct)?)?;
        let request = client.request(Method::GET, url.headers, Bytes::new());
        let response = client.open(request, TIMEOUT).await?;
        Ok(response.into_parts().0)
    }
}
