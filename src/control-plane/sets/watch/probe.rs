//! Requests a URL from this peer's own entry point. The URL's host is never resolved: each peer tests itself, wherever DNS
//! points, and a probe reaches nothing that no router leads to.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use http::header::RETRY_AFTER;
use http::response::Parts;
use http::{HeaderValue, Method};
use pontoon_compile::Compiled;
use pontoon_upstream::outbound::{Client, Route};
use pontoon_upstream::{Options, Transport, redirected_to};
use serde::{Deserialize, Serialize};

use super::counts::{Baseline, Outcome, Sample};
use super::redirects::{Match, Url};

const TIMEOUT: Duration = Duration::from_secs(3);
const REDIRECTS_MAX: usize = 10;
/// Marks a probe that is expected to fail, so that it does not count against its host and router.
pub(super) const UNCOUNTED: &str = "x-pontoon-probe";

/// The bound address of each entry point.
pub(super) type Addresses = BTreeMap<String, SocketAddr>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Probe {
    pub(super) url: String,
    entry_point: String,
    /// The certificate was trusted before the change.
    verifies_certificate: bool,
    /// The certificate was for its host before the change, whoever has signed it.
    verifies_name: bool,
    /// It is known where its redirects ended before the change.
    follows_redirects: bool,
    /// No router matched before the change, so a 404 is nothing new.
    was_unrouted: bool,
    /// How it failed before the change.
    pub(super) former_failure: Option<String>,
    /// That failure was a 4xx, so it can still get worse.
    had_client_error: bool,
}

/// The result of one probe, and a description unless that is a page.
type Reply = (Outcome, Option<String>);

impl Probe {
    /// Chooses the entry point, and sends the probe before the change. The error says what is wrong with the URL.
    pub(super) async fn prepare(
        text: &str,
        [before, after]: [&Compiled; 2],
        addresses: &Addresses,
    ) -> Result<(Self, Baseline), &'static str> {
        let url = Url::parse(text).ok_or("write http://HOST/PATH or https://HOST/PATH")?;
        let entry_point = entry_point_of(&url, &[before, after], addresses).ok_or(
            "no router of a site matches it, before or after the change: check its scheme and host",
        )?;
        let mut probe = Self {
            url: text.to_owned(),
            entry_point: entry_point.to_owned(),
            follows_redirects: true,
            was_unrouted: url.match_at(before, entry_point).is_none(),
            ..Self::default()
        };
        if probe.was_unrouted {
            return Ok((probe, Baseline::default()));
        }
        probe.verifies_certificate = url.is_tls;
        probe.verifies_name = url.is_tls && probe.has_certificate(before);
        let mut reply = probe.visit(before, addresses).await;
        if matches!(reply, Some((Outcome::Error, _))) {
            probe.verifies_certificate = false;
            reply = probe.visit(before, addresses).await;
        }
        let (mut outcome, description) = reply.unwrap_or((Outcome::Error, None));
        // Some sites redirect until they get a cookie back.
        if outcome == Outcome::Loop {
            (probe.follows_redirects, outcome) = (false, Outcome::Page);
        }
        let sample = Sample::from(outcome);
        probe.former_failure = description.filter(|_| sample.failures() > 0);
        probe.had_client_error = outcome == Outcome::ClientError;
        let Sample { counts, redirects, .. } = sample;
        Ok((probe, Baseline { counts, redirects, ..Baseline::default() }))
    }

    pub(super) fn host(&self) -> String {
        Url::parse(&self.url).map_or_default(|url| url.host())
    }

    /// False if it cannot get worse.
    pub(super) fn is_sent(&self) -> bool {
        self.former_failure.is_none() || self.had_client_error
    }

    /// Every new failure is an error. `None` on a peer that lacks the entry point.
    pub(super) async fn send(&self, compiled: &Compiled, addresses: &Addresses) -> Option<Reply> {
        let (outcome, description) = self.visit(compiled, addresses).await?;
        let is_new =
            outcome == Outcome::ClientError && !self.was_unrouted && !self.had_client_error;
        Some((
            if is_new || outcome == Outcome::Loop { Outcome::Error } else { outcome },
            description,
        ))
    }

    async fn visit(&self, compiled: &Compiled, addresses: &Addresses) -> Option<Reply> {
        let (mut url, mut address) = (Url::parse(&self.url)?, addresses.get(&self.entry_point)?);
        if self.verifies_name && !self.has_certificate(compiled) {
            return Some((Outcome::Error, Some("the certificate is for another name".to_owned())));
        }
        for _ in 0..=REDIRECTS_MAX {
            let head = match self.request(&url, *address).await {
                Ok(head) => head,
                Err(error) => return Some((Outcome::Error, Some(error.to_string()))),
            };
            let next = redirected_to(head.status, &head.headers)
                .filter(|_| self.follows_redirects)
                .and_then(|it| Url::redirected(url.is_tls, &url.headers, &url.uri, it));
            let Some(next) = next else { return Some(classify(&head)) };
            let next_address = if (next.is_tls, next.port()) == (url.is_tls, url.port()) {
                Some(address)
            } else {
                entry_point_of(&next, &[compiled], addresses).and_then(|name| addresses.get(name))
            };
            let Some(next_address) = next_address.filter(|_| next.host() == url.host()) else {
                let description = format!("a redirect to {}://{}", next.uri.scheme()?, next.host());
                return Some((Outcome::Redirect, Some(description)));
            };
            (url, address) = (next, next_address);
        }
        Some((Outcome::Loop, Some("a loop of redirects".to_owned())))
    }

    fn has_certificate(&self, compiled: &Compiled) -> bool {
        let (host, entry_point) = (self.host(), compiled.plan.entry_points.get(&*self.entry_point));
        entry_point.and_then(|it| it.tls.certificate(&host)).is_some_and(|it| it.covers(&host))
    }

    /// Uses a new connection, so that each probe tests the handshake too.
    async fn request(
        &self,
        url: &Url,
        mut address: SocketAddr,
    ) -> Result<Parts, Box<dyn std::error::Error + Send + Sync>> {
        if address.ip().is_unspecified() {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let options = Options {
            server_name: url.host(),
            insecure_skip_verify: !self.verifies_certificate,
            disable_http2: true,
            ..Options::default()
        };
        let scheme = if url.is_tls { "https" } else { "http" };
        let query = url.uri.query().map_or_default(|query| format!("?{query}"));
        let local = format!("{scheme}://{address}{}{query}", url.uri.path());
        let client = Client::with_transport(&local, Transport::outbound(&options, Route::Direct)?)?;
        let mut headers = url.headers.clone();
        if self.had_client_error || !self.follows_redirects {
            headers.insert(UNCOUNTED, HeaderValue::from_static("1"));
        }
        let response =
            client.open(client.request(Method::GET, headers, Bytes::new()), TIMEOUT).await?;
        Ok(response.into_parts().0)
    }
}

/// A port may be forwarded to another one, and peers may listen on different ones, so the port only decides a tie.
fn entry_point_of<'a>(
    url: &Url,
    versions: &[&Compiled],
    addresses: &'a Addresses,
) -> Option<&'a str> {
    let candidates = addresses.iter().filter_map(|(name, address)| {
        let best = versions.iter().filter_map(|it| url.match_at(it, name)).min()?;
        (best != Match::Internal).then_some((address.port() != url.port(), best, name))
    });
    candidates.min().map(|(.., name)| name.as_str())
}

fn classify(head: &Parts) -> Reply {
    let outcome = match head.status.as_u16() {
        ..400 => return (Outcome::Page, None),
        401 | 403 | 429 => Outcome::Rejection,
        503 if head.headers.contains_key(RETRY_AFTER) => Outcome::Rejection,
        400..500 => Outcome::ClientError,
        _ => Outcome::Error,
    };
    (outcome, Some(head.status.to_string()))
}
