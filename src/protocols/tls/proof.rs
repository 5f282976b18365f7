//! Responds to ACME's TLS-ALPN-01 challenge (RFC 8737).
//!
//! Each challenge has its own rustls configuration. It presents the special certificate that proves to the CA that we
//! control a name, and serves no other purpose. [`PendingChallenges`] is the table of the responses, which
//! HTTP-01 uses too.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hickory_proto::rr::Name;
use rustls::ServerConfig;
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls_pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use tokio::sync::{Semaphore, watch};

use super::certificate::provider;

/// The ALPN protocol that a CA offers when it validates a challenge.
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// How long a lookup waits for a challenge that is not known yet. A peer that has just come back needs a moment to
/// learn of it from the cluster.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How many lookups may wait at once, since any client can cause one. Further lookups for unknown keys fail
/// immediately.
const WAITING_MAX: usize = 64;

/// The responses to pending ACME challenges, by the key that the CA requests: a name for TLS-ALPN-01, a token for
/// HTTP-01.
pub struct PendingChallenges<T> {
    by_key: ArcSwap<HashMap<String, T>>,
    /// Wakes the waiting lookups when `by_key` is replaced.
    changed: watch::Sender<()>,
    /// Limits the waiting lookups to [`WAITING_MAX`].
    waiting: Semaphore,
}

/// The rustls configuration for each name (in lower case) that has a pending TLS-ALPN-01 challenge.
pub type AlpnChallenges = PendingChallenges<Arc<ServerConfig>>;

impl<T> Default for PendingChallenges<T> {
    fn default() -> Self {
        let (changed, _) = watch::channel(());
        Self { by_key: ArcSwap::default(), changed, waiting: Semaphore::new(WAITING_MAX) }
    }
}

impl<T: Clone> PendingChallenges<T> {
    /// Replaces all responses, and wakes the lookups that are waiting.
    pub fn replace(&self, responses: HashMap<String, T>) {
        self.by_key.store(Arc::new(responses));
        self.changed.send_replace(());
    }

    /// Returns all current responses.
    pub fn all(&self) -> Arc<HashMap<String, T>> {
        self.by_key.load_full()
    }

    /// Returns the response for `key`. If there is none yet, waits briefly for it to arrive.
    pub async fn find(&self, key: &str) -> Option<T> {
        let mut changed = self.changed.subscribe();
        let look_up = || self.by_key.load().get(key).cloned();
        if let Some(response) = look_up() {
            return Some(response);
        }

        let _permit = self.waiting.try_acquire().ok()?;
        let wait = async {
            loop {
                changed.changed().await.ok()?;
                if let Some(response) = look_up() {
                    return Some(response);
                }
            }
        };
        tokio::time::timeout(WAIT_TIMEOUT, wait).await.ok().flatten()
    }
}

/// Returns the name or IP address that a CA is validating, or `None` if the client does not offer [`ACME_PROTOCOL`].
pub(super) fn challenged_name(hello: &ClientHello<'_>) -> Option<String> {
    let is_validation = hello.alpn()?.any(|protocol| protocol == ACME_PROTOCOL);
    if is_validation { hello.server_name().map(identifier_of) } else { None }
}

/// Converts a server name to the ACME identifier that it stands for. SNI cannot carry an IP address, so a CA sends the
/// address's reverse DNS name instead (RFC 8738 §6).
fn identifier_of(server_name: &str) -> String {
    let name = Name::from_ascii(format!("{server_name}.")).ok();
    let network = name.and_then(|name| name.parse_arpa_name().ok());
    network.map_or_else(|| server_name.to_ascii_lowercase(), |network| network.addr().to_string())
}

/// Builds the configuration that presents a challenge certificate for `name`, with the digest of the key authorization
/// (RFC 8737 §3). Returns `None` if `name` is not valid in a certificate.
pub fn build_challenge_config(name: &str, digest: &[u8; 32]) -> Option<Arc<ServerConfig>> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).ok()?;
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).ok()?;
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(digest)];
    let certificate = params.self_signed(&key).ok()?;
    let key = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der()));
    let key = provider().key_provider.load_private_key(key).ok()?;

    // The pair is assembled by hand, because rustls would otherwise parse the certificate and reject its unknown
    // critical extension.
    let pair = CertifiedKey::new(vec![certificate.der().clone()], key);
    let mut config = ServerConfig::builder_with_provider(provider().clone())
        .with_safe_default_protocol_versions()
        .ok()?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair)));
    config.alpn_protocols = vec![ACME_PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Some(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Without `httpChallenge` there was no certificate for an address.
    #[test]
    fn an_address_is_asked_for_by_its_reverse_name() {
        assert_eq!(identifier_of("A.test"), "a.test");
        assert_eq!(identifier_of("1.2.0.192.in-addr.arpa"), "192.0.2.1");
        let zeros = "0.".repeat(23);
        assert_eq!(identifier_of(&format!("1.{zeros}8.b.d.0.1.0.0.2.ip6.arpa")), "2001:db8::1");
    }

    #[tokio::test]
    async fn an_answer_that_comes_late_is_waited_for() {
        let answers: PendingChallenges<u8> = PendingChallenges::default();
        let late = async {
            tokio::task::yield_now().await;
            answers.replace([("a".to_owned(), 1)].into());
        };
        assert_eq!(tokio::join!(answers.find("a"), late).0, Some(1));
        let all = (0..=WAITING_MAX).map(|_| Box::pin(answers.find("b")));
        let (answer, which, _waiting) = futures_util::future::select_all(all).await;
        assert_eq!((answer, which), (None, WAITING_MAX), "one too many");
    }
}
