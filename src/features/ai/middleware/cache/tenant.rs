//! Whose a cached answer is. All that could tell two users apart counts, unless it is known not to.

use ::http::header::HOST;
use pontoon_http::identity::Scheme;
use pontoon_http::{Exchange, Request};
use pontoon_middleware::source::plain_host;
use sha2::{Digest as _, Sha256};

use crate::caller::Caller;

/// Headers that say nothing of who asks, or for what.
const NEUTRAL: &str = "accept accept-encoding b3 baggage cache-control cdn-loop cf-connecting-ip cf-ray connection content-length content-type \
    date expect forwarded idempotency-key keep-alive pragma priority sentry-trace te traceparent tracestate transfer-encoding user-agent via \
    x-amzn-trace-id x-client-request-id x-cloud-trace-context x-correlation-id x-forwarded-for x-forwarded-port x-forwarded-proto \
    x-forwarded-server x-real-ip x-request-id";
const NEUTRAL_PREFIXES: [&str; 4] = ["sec-", "x-b3-", "x-datadog-", "x-stainless-"];
/// Claims that differ between two tokens of one subject.
const VOLATILE: [&str; 4] = ["exp", "iat", "nbf", "jti"];

/// A hash of parts, none of which can run into the next.
#[derive(Clone, Default)]
pub(super) struct Digest(Sha256);

impl Digest {
    pub(super) fn and(mut self, part: impl AsRef<[u8]>) -> Self {
        self.0.update((part.as_ref().len() as u64).to_le_bytes());
        self.0.update(part);
        self
    }

    pub(super) fn text(self) -> String {
        pontoon_base::hex::lower(&self.0.finalize())
    }
}

/// Who middlewares have found the client to be, so far.
fn identity(exchange: &Exchange) -> String {
    let caller = Caller::of(exchange);
    let mut claims =
        caller.claims.and_then(|claims| claims.as_object().cloned()).unwrap_or_default();
    if claims.contains_key("sub") {
        claims.retain(|name, _| !VOLATILE.contains(&name.as_str()));
    }
    let record = exchange.record();
    // A guard that names nobody must change the result, too.
    let is_external = |scheme: &&Scheme| {
        !matches!(scheme, Scheme::Basic | Scheme::Digest | Scheme::Jwt | Scheme::ApiKey { .. })
    };
    let guards =
        record.identities.iter().map(|identity| &identity.scheme).filter(is_external).count();
    let digest = Digest::default()
        .and(caller.key_sha256.unwrap_or_default())
        .and(serde_json::Value::from(claims).to_string())
        .and(record.username().unwrap_or_default())
        .and(u32::try_from(guards).unwrap_or(u32::MAX).to_le_bytes());
    // A key can change its team, and the ids in a cached response belong to the old one.
    match &caller.team {
        Some(team) => digest.and(team.as_bytes()).text(),
        None => digest.text(),
    }
}

/// All of a request but its body.
pub(super) fn of(request: &Request, ignored: &[String]) -> Digest {
    let exchange = request.exchange();
    let router = exchange.record().router.clone().unwrap_or_default();
    let certificate = exchange
        .connection
        .tls
        .as_ref()
        .and_then(|tls| tls.peer_certificates.first())
        .map_or(&[][..], AsRef::as_ref);
    let mut digest = Digest::default()
        .and(identity(exchange))
        .and(&*router)
        .and(certificate)
        .and(request.written_target());
    let is_neutral = |name: &str| {
        NEUTRAL
            .split(' ')
            .chain(ignored.iter().map(String::as_str))
            .any(|known| known.eq_ignore_ascii_case(name))
            || NEUTRAL_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
    };
    let mut headers: Vec<_> =
        request.headers().iter().filter(|(name, _)| !is_neutral(name.as_str())).collect();
    headers.sort_by_key(|(name, _)| name.as_str());
    for (name, value) in headers {
        let host = value
            .to_str()
            .ok()
            .filter(|_| name == HOST || name == "x-forwarded-host")
            .map(plain_host);
        digest = digest.and(name).and(host.as_ref().map_or(value.as_bytes(), String::as_bytes));
    }
    // No header has this name.
    digest.and("")
}
