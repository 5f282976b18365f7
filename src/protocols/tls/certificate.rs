//! Certificates with their private keys ([`Pair`]). [`Selector`] chooses the certificate for a handshake, and
//! [`RustlsCertSelector`] hands it to rustls.
//!
//! This follows the section "Certificate selection" of Traefik's TLS documentation.
//!
//! Differs: a certificate with an RSA key of less than 2048 bits is rejected.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use pontoon_base::date;
use pontoon_config::host_pattern::certificate_wildcard;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{default_provider, kx_group};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::issued::{CertificateWait, IssuedCertificates, IssuedLookup};
use super::lazy::Lazy;
use super::selection::{Configured, OrderNeed, Selector};

/// Why a certificate cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    #[error("no certificate in the PEM text of `certFile`{hint}")]
    NoCertificate { hint: &'static str },
    #[error("no private key in the PEM text of `keyFile`{hint}")]
    NoKey { hint: &'static str },
    #[error("the certificate cannot be read: {0}")]
    Unreadable(String),
    #[error("certificate and key do not match: {0}")]
    Mismatch(String),
}

/// A certificate chain with its key, and the names that it is for.
#[derive(Debug)]
pub struct Pair {
    /// The leaf's DNS names and IP addresses, in lower case and sorted. If it has none, this is its common name.
    pub names: Vec<String>,
    key: ChainAndKey,
    /// The start of the leaf's validity, in seconds since 1970.
    pub not_before: i64,
    /// The end of the leaf's validity, in seconds since 1970.
    pub not_after: i64,
}

/// The chain and the signing key that rustls uses. Only the stapled OCSP response ever changes.
#[derive(Debug)]
enum ChainAndKey {
    /// The key was parsed when the pair was created.
    Parsed(ArcSwap<CertifiedKey>),
    /// The pair comes from storage, and the first handshake that needs its key parses it.
    Lazy(Arc<Lazy>),
}

/// A stored certificate in DER. [`Pair::from_pem`] has validated it before it was stored, so it is not parsed again.
pub struct Stored {
    pub names: Vec<String>,
    pub not_before: i64,
    pub not_after: i64,
    pub leaf: Bytes,
    pub key: Bytes,
    pub issuers: Arc<[CertificateDer<'static>]>,
}

impl From<Stored> for Pair {
    fn from(Stored { mut names, not_before, not_after, leaf, key, issuers }: Stored) -> Self {
        names.sort_unstable();
        Self {
            names,
            key: ChainAndKey::Lazy(Arc::new(Lazy::new(leaf, key, issuers))),
            not_before,
            not_after,
        }
    }
}

impl Pair {
    /// Reads a chain and its key from PEM texts.
    pub fn from_pem(chain: &str, key: &str) -> Result<Self, CertificateError> {
        let chain_der: Vec<CertificateDer<'static>> =
            CertificateDer::pem_slice_iter(chain.as_bytes()).filter_map(Result::ok).collect();
        let leaf = chain_der
            .first()
            .ok_or(CertificateError::NoCertificate { hint: pem_error_hint(chain) })?
            .clone();
        let key_der =
            private_key(key).ok_or(CertificateError::NoKey { hint: pem_error_hint(key) })?;
        let LeafSummary { names, not_before, not_after } = summarize_leaf(&leaf)?;

        let mismatch = |problem: &str| {
            CertificateError::Mismatch(format!("{problem} (certificate for {})", names.join(", ")))
        };
        let key = provider().key_provider.load_private_key(key_der);
        let key =
            key.map_err(|error| mismatch(&format!("{error}; an RSA key needs 2048 bits or more")))?;
        if !key_matches(&leaf, &*key) {
            return Err(mismatch("the key belongs to another certificate"));
        }
        let certified = CertifiedKey::new(chain_der, key);
        Ok(Self {
            names,
            key: ChainAndKey::Parsed(ArcSwap::from_pointee(certified)),
            not_before,
            not_after,
        })
    }

    /// Builds a pair from a chain and a key that is already loaded, without checking that they match. Nothing is
    /// stapled.
    pub fn from_der(
        chain: Vec<CertificateDer<'static>>,
        key: Arc<dyn SigningKey>,
    ) -> Result<Self, CertificateError> {
        let leaf = chain.first().ok_or(CertificateError::NoCertificate { hint: "" })?;
        let LeafSummary { names, not_before, not_after } = summarize_leaf(leaf)?;
        let key = ChainAndKey::Parsed(ArcSwap::from_pointee(CertifiedKey::new(chain, key)));
        Ok(Self { names, key, not_before, not_after })
    }

    /// Whether the certificate lists `name` (lower case), either exactly or through a wildcard.
    pub fn covers(&self, name: &str) -> bool {
        let wildcard = certificate_wildcard(name);
        self.names.iter().any(|listed| listed == name || Some(listed) == wildcard.as_ref())
    }

    /// Returns the chain, the signing key and the stapled OCSP response, for rustls.
    pub fn key(&self) -> Arc<CertifiedKey> {
        match &self.key {
            ChainAndKey::Parsed(key) => key.load_full(),
            ChainAndKey::Lazy(lazy) => Arc::new(lazy.certified()),
        }
    }

    /// Staples the OCSP `response` to future handshakes. `None` removes the stapled response.
    pub fn staple(&self, response: Option<Vec<u8>>) {
        match &self.key {
            ChainAndKey::Parsed(key) => {
                key.store(Arc::new(CertifiedKey {
                    ocsp: response,
                    ..CertifiedKey::clone(&key.load())
                }));
            }
            ChainAndKey::Lazy(lazy) => lazy.staple.store(response.map(Arc::new)),
        }
    }

    /// The leaf's common name, or an empty string if it has none.
    pub fn common_name(&self) -> String {
        let Some(leaf) = self.leaf() else { return String::new() };
        let Ok((_, parsed)) = X509Certificate::from_der(&leaf) else { return String::new() };
        let name = parsed.subject().iter_common_name().next();
        name.and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned()
    }

    /// Whether the leaf names itself as its issuer.
    pub(super) fn is_self_signed(&self) -> bool {
        let Some(leaf) = self.leaf() else { return false };
        let Ok((_, parsed)) = X509Certificate::from_der(&leaf) else { return false };
        parsed.subject().as_raw() == parsed.issuer().as_raw()
    }

    /// The leaf's DNS names as they are written in it, sorted.
    pub fn dns_names(&self) -> Vec<String> {
        let Some(leaf) = self.leaf() else { return Vec::new() };
        let Ok((_, parsed)) = X509Certificate::from_der(&leaf) else { return Vec::new() };
        let Ok(Some(alternative)) = parsed.subject_alternative_name() else { return Vec::new() };
        let names = alternative.value.general_names.iter().filter_map(|name| match name {
            GeneralName::DNSName(dns) => Some((*dns).to_owned()),
            _ => None,
        });
        let mut names: Vec<String> = names.collect();
        names.sort_unstable();
        names
    }

    /// The leaf's serial number in decimal.
    pub fn serial(&self) -> String {
        let Some(leaf) = self.leaf() else { return String::new() };
        let parsed = X509Certificate::from_der(&leaf).ok();
        parsed.map_or_default(|(_, parsed)| parsed.serial.to_string())
    }

    /// The first certificate of the chain, in DER.
    pub fn leaf(&self) -> Option<CertificateDer<'static>> {
        match &self.key {
            ChainAndKey::Parsed(key) => key.load().cert.first().cloned(),
            ChainAndKey::Lazy(lazy) => Some(lazy.leaf()),
        }
    }
}

/// Returns the first private key in a PEM text. As in Go, its format is detected from its bytes, whatever its label
/// says.
pub fn private_key(text: &str) -> Option<PrivateKeyDer<'static>> {
    let mut lines = text.lines().map(str::trim);
    lines.find(|line| line.starts_with("-----BEGIN ") && line.ends_with(" PRIVATE KEY-----"))?;
    let body: Vec<&str> = lines.take_while(|line| !line.starts_with("-----")).collect();
    let relabeled =
        format!("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----\n", body.join("\n"));
    let labeled = PrivateKeyDer::from_pem_slice(relabeled.as_bytes()).ok()?;
    PrivateKeyDer::try_from(labeled.secret_der()).ok().map(|key| key.clone_key())
}

/// Returns a hint to append to the error about a text without usable PEM.
///
/// `certFile` and `keyFile` take either a path or PEM. If the file cannot be read, the path itself arrives here as the
/// text. So a text without a PEM header is probably such a path.
fn pem_error_hint(text: &str) -> &'static str {
    if text.contains("ENCRYPTED") {
        " (it is encrypted: remove the passphrase)"
    } else if text.contains("-----BEGIN") {
        ""
    } else {
        " (is it a file name that could not be read?)"
    }
}

/// Whether `key` belongs to `leaf`. A key that does not reveal its public half is assumed to.
///
/// rustls could compare them too, but it cannot parse certificates of X.509 version 1 (`openssl x509 -req` makes them),
/// or those with an unknown critical extension.
fn key_matches(leaf: &CertificateDer<'_>, key: &dyn SigningKey) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(leaf) else { return false };
    key.public_key().is_none_or(|public| *public == *parsed.public_key().raw)
}

/// DNS names and IP addresses of a certificate, as in [`Pair::names`].
pub fn names_of(leaf: &CertificateDer<'_>) -> Option<Vec<String>> {
    summarize_leaf(leaf).ok().map(|description| description.names)
}

/// The names and the lifetime of a leaf.
struct LeafSummary {
    names: Vec<String>,
    not_before: i64,
    not_after: i64,
}

fn summarize_leaf(leaf: &CertificateDer<'_>) -> Result<LeafSummary, CertificateError> {
    let unreadable =
        |error: &dyn std::fmt::Display| CertificateError::Unreadable(error.to_string());
    let (_, parsed) = X509Certificate::from_der(leaf).map_err(|error| unreadable(&error))?;
    let mut names = Vec::new();
    if let Ok(Some(alternative)) = parsed.subject_alternative_name() {
        for name in &alternative.value.general_names {
            match name {
                GeneralName::DNSName(dns) => names.push(dns.to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) => names.extend(ip_text(bytes)),
                _ => {}
            }
        }
    }
    if names.is_empty() {
        let common = parsed.subject().iter_common_name().next();
        names.extend(common.and_then(|name| name.as_str().ok()).map(str::to_ascii_lowercase));
    }
    names.sort();
    names.dedup();
    let validity = parsed.validity();
    Ok(LeafSummary {
        names,
        not_before: validity.not_before.timestamp(),
        not_after: validity.not_after.timestamp(),
    })
}

/// Formats the 4 or 16 bytes of an IP address in a subject alternative name.
fn ip_text(bytes: &[u8]) -> Option<String> {
    let v4 = <[u8; 4]>::try_from(bytes).map(|octets| std::net::IpAddr::from(octets).to_string());
    let v6 =
        || <[u8; 16]>::try_from(bytes).map(|octets| std::net::IpAddr::from(octets).to_string());
    v4.or_else(|_| v6()).ok()
}

/// The one crypto provider of this process: aws-lc-rs, post-quantum key exchange preferred.
pub fn provider() -> &'static Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    PROVIDER.get_or_init(|| {
        // rustls would prefer P-384 to X25519. A client sends a key share for its first classical group too: that of
        // X25519 is part of the post-quantum one, whereas that of P-384 costs a further, slow key generation.
        let kx_groups = vec![
            kx_group::X25519MLKEM768,
            kx_group::X25519,
            kx_group::SECP256R1,
            kx_group::SECP384R1,
        ];
        Arc::new(CryptoProvider { kx_groups, ..default_provider() })
    })
}

/// All certificates that handshakes choose from.
#[derive(Debug, Default)]
pub struct Certificates {
    /// The certificates from the dynamic configuration.
    pub configured: Arc<Configured>,
    /// The certificates that certificate resolvers (ACME or a local CA) have issued. A configured certificate that
    /// matches equally well takes precedence.
    pub issued: Option<Arc<dyn IssuedCertificates>>,
}

impl Certificates {
    /// Creates a set of configured certificates only, without any from resolvers.
    pub fn new(pairs: &[Arc<Pair>], default: Arc<Pair>) -> Self {
        Self { configured: Arc::new(Configured::new(pairs, default, Vec::new())), issued: None }
    }

    /// Returns a selector that judges validity by the current time.
    pub fn selector(&self) -> Selector<'_> {
        let issued = self.issued.as_deref().map(|issued| issued as &dyn IssuedLookup);
        Selector { configured: &self.configured, issued, now: now() }
    }

    /// Requests an on-demand certificate if `name` has none, or has one that must be replaced. Returns the order for
    /// which the handshake should wait, or `None` if the handshake can continue at once.
    pub(super) fn request_on_demand(&self, name: &str) -> Option<CertificateWait> {
        let issued = self.issued.as_ref().filter(|issued| issued.is_on_demand())?;
        match self.selector().order_need(name) {
            OrderNeed::None => None,
            OrderNeed::Replacement => {
                // The order continues in the background, and this handshake uses the current certificate.
                drop(issued.request_on_demand(name));
                None
            }
            OrderNeed::Certificate => issued.request_on_demand(name),
        }
    }

    pub(super) fn is_on_demand(&self) -> bool {
        self.issued.as_ref().is_some_and(|issued| issued.is_on_demand())
    }
}

/// Returns the current time in seconds since 1970.
fn now() -> i64 {
    i64::try_from(pontoon_base::clock::now().as_secs()).unwrap_or(i64::MAX)
}

/// Selects the certificate on behalf of rustls. With `strict` (`sniStrict`), a handshake fails if its server name is
/// missing or has no certificate.
#[derive(Debug)]
pub struct RustlsCertSelector {
    pub certificates: Arc<Certificates>,
    pub strict: bool,
}

impl ResolvesServerCert for RustlsCertSelector {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let selector = self.certificates.selector();
        // rustls gives the name in lower case and without a trailing dot.
        let pair = match hello.server_name() {
            Some(name) if self.strict => selector.find(name),
            Some(name) => selector.find_or_default(name),
            None if self.strict => None,
            None => selector.without_server_name(),
        };
        pair.map(|pair| pair.key())
    }
}

/// The common name of the generated default certificate.
pub const GENERATED: &str = "TRAEFIK DEFAULT CERT";

/// Returns the certificate for connections that nothing else matches. Like Traefik's, it is self-signed and generated
/// once per process.
///
/// Differs: its key is P-256 instead of RSA 2048, so a handshake's signature costs the server a twentieth as much.
pub fn generated_default() -> Result<Arc<Pair>, CertificateError> {
    static CERTIFICATE: OnceLock<Result<Arc<Pair>, CertificateError>> = OnceLock::new();
    CERTIFICATE.get_or_init(|| generate_default().map(Arc::new)).clone()
}

fn generate_default() -> Result<Pair, CertificateError> {
    let failed = |error: rcgen::Error| CertificateError::Unreadable(error.to_string());
    let mut random = [0_u8; 32];
    aws_lc_rs::rand::fill(&mut random)
        .map_err(|_unspecified| CertificateError::Unreadable("no random numbers".to_owned()))?;
    let hex = pontoon_base::hex::lower(&random);
    let (left, right) = hex.split_at(32);
    let name = format!("{left}.{right}.traefik.default");

    let mut parameters = rcgen::CertificateParams::new([name]).map_err(failed)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(rcgen::DnType::CommonName, GENERATED);
    let now = date::utc(pontoon_base::clock::now());
    parameters.not_before = now - Duration::from_hours(24);
    parameters.not_after = now + Duration::from_hours(365 * 24);
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let certificate = parameters.self_signed(&key).map_err(failed)?;
    Pair::from_pem(&certificate.pem(), &key.serialize_pem())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::issued::{Candidate, Flaws};

    fn certificates(pairs: &[Arc<Pair>]) -> Certificates {
        Certificates::new(pairs, generated_default().unwrap())
    }

    pub(crate) fn pair(names: &[&str]) -> Arc<Pair> {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        let key = rcgen::KeyPair::generate().unwrap();
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        Arc::new(Pair::from_pem(&certificate.pem(), &key.serialize_pem()).unwrap())
    }

    #[test]
    fn the_generated_default_has_a_p256_key() {
        let certified = generated_default().unwrap().key();
        let (_, leaf) = X509Certificate::from_der(&certified.cert[0]).unwrap();
        assert_eq!(leaf.public_key().parsed().unwrap().key_size(), 256);
    }

    #[test]
    fn a_client_offers_the_post_quantum_group_and_then_the_fastest_ones() {
        use rustls::NamedGroup::{X25519, X25519MLKEM768, secp256r1, secp384r1};

        let config = rustls::ClientConfig::builder_with_provider(provider().clone())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(rustls::RootCertStore::empty())
            .with_no_client_auth();
        let name = "a.test".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
        let mut sent = Vec::new();
        client.write_tls(&mut sent).unwrap();

        let mut acceptor = rustls::server::Acceptor::default();
        acceptor.read_tls(&mut sent.as_slice()).unwrap();
        let accepted = acceptor.accept().map_err(|(error, _)| error).unwrap().unwrap();
        let offered = accepted.client_hello().named_groups().unwrap();
        assert_eq!(offered, [X25519MLKEM768, X25519, secp256r1, secp384r1]);
    }

    #[test]
    fn names_are_matched_in_lower_case_and_told_as_they_are_written() {
        let pair = pair(&["b.test", "Up.Test", "127.0.0.1"]);
        assert_eq!(pair.names, ["127.0.0.1", "b.test", "up.test"]);
        assert_eq!(pair.dns_names(), ["Up.Test", "b.test"]);
    }

    #[test]
    fn an_exact_name_wins_over_a_wildcard_of_one_label() {
        let (exact, wild) = (pair(&["a.example.test"]), pair(&["*.example.test", "127.0.0.1"]));
        let all = certificates(&[wild.clone(), exact.clone()]);
        assert!(Arc::ptr_eq(&all.selector().find("a.example.test").unwrap(), &exact));
        assert!(Arc::ptr_eq(&all.selector().find("b.example.test").unwrap(), &wild));
        assert!(Arc::ptr_eq(&all.selector().find("127.0.0.1").unwrap(), &wild));
        assert!(all.selector().find("x.b.example.test").is_none());
        assert!(all.selector().find("example.test").is_none());
    }

    /// With `sniStrict` such a name was refused.
    #[test]
    fn a_common_name_counts_where_no_other_certificate_is_for_it() {
        let named = |common: &str| {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::new(["other.test".to_owned()]).unwrap();
            params.distinguished_name.push(rcgen::DnType::CommonName, common);
            let certificate = params.self_signed(&key).unwrap();
            Arc::new(Pair::from_pem(&certificate.pem(), &key.serialize_pem()).unwrap())
        };
        let (exact, wild) = (pair(&["a.test"]), pair(&["*.b.test"]));
        let common = ["A.test", "x.b.test", "c.test"].map(named);
        let all: Vec<_> = common.iter().chain([&exact, &wild]).cloned().collect();
        let all = certificates(&all);
        assert!(Arc::ptr_eq(&all.selector().find("a.test").unwrap(), &exact));
        assert!(Arc::ptr_eq(&all.selector().find("x.b.test").unwrap(), &wild));
        assert!(Arc::ptr_eq(&all.selector().find("c.test").unwrap(), &common[2]));
    }

    /// A file whose certificate had ended was served on, though a resolver had got a new one for its name.
    #[test]
    fn a_certificate_that_has_ended_hides_no_other() {
        let until = |name: &str, year: i32| {
            let key = rcgen::KeyPair::generate().unwrap();
            let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
            params.not_before = rcgen::date_time_ymd(2000, 1, 1);
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
            let certificate = params.self_signed(&key).unwrap();
            Arc::new(Pair::from_pem(&certificate.pem(), &key.serialize_pem()).unwrap())
        };
        let (exact, wild) = (pair(&["a.test"]), pair(&["*.b.test"]));
        let ended = ["a.test", "x.b.test", "c.test"].map(|name| until(name, 2001));
        let all: Vec<_> = ended.iter().chain([&exact, &wild]).cloned().collect();
        let all = certificates(&all);
        assert!(Arc::ptr_eq(&all.selector().find("a.test").unwrap(), &exact));
        assert!(Arc::ptr_eq(&all.selector().find("x.b.test").unwrap(), &wild));
        assert!(
            Arc::ptr_eq(&all.selector().find("c.test").unwrap(), &ended[2]),
            "it says what is wrong"
        );
        let (first, next) = (until("a.test", 3000), until("*.test", 3001));
        let all = certificates(&[first.clone(), next.clone()]);
        assert!(all.selector().serves(&first, "a.test"));
        assert!(Selector { now: first.not_after, ..all.selector() }.serves(&next, "a.test"));
    }

    #[derive(Debug)]
    struct Listed(Vec<Arc<Pair>>);

    impl IssuedLookup for Listed {
        fn certificates_for(&self, name: &str) -> Vec<Candidate> {
            let pairs = self.0.iter().filter(|pair| pair.names.iter().any(|own| own == name));
            pairs.map(|pair| Candidate { pair: pair.clone(), flaws: Flaws::default() }).collect()
        }
        fn addresses(&self) -> Vec<IpAddr> {
            Vec::new()
        }
    }

    impl IssuedCertificates for Listed {
        fn is_on_demand(&self) -> bool {
            false
        }
        fn request_on_demand(&self, _: &str) -> Option<CertificateWait> {
            None
        }
    }

    /// Has on-demand certificates, and counts the requests for them.
    #[derive(Debug)]
    struct Flawed(Vec<Candidate>, AtomicUsize);

    impl IssuedLookup for Flawed {
        fn certificates_for(&self, name: &str) -> Vec<Candidate> {
            self.0.iter().filter(|it| it.pair.names == [name]).cloned().collect()
        }
        fn addresses(&self) -> Vec<IpAddr> {
            Vec::new()
        }
    }

    impl IssuedCertificates for Flawed {
        fn is_on_demand(&self) -> bool {
            true
        }
        fn request_on_demand(&self, _: &str) -> Option<CertificateWait> {
            self.1.fetch_add(1, Ordering::Relaxed);
            let permit = Arc::new(tokio::sync::Semaphore::new(1)).try_acquire_owned().unwrap();
            Some(CertificateWait { done: tokio::sync::watch::channel(()).1, permit })
        }
    }

    #[test]
    fn a_flawed_certificate_is_served_until_a_better_one_exists() {
        let (good, exact, wildcard) = (Flaws::default(), pair(&["a.test"]), pair(&["*.test"]));
        for (flaws, requests) in [
            (Flaws { is_revoked: true, ..good }, 1),
            (Flaws { is_staging: true, ..good }, 0),
            (Flaws { is_superseded: true, ..good }, 1),
        ] {
            let issued = Arc::new(Flawed(
                vec![Candidate { pair: exact.clone(), flaws }],
                AtomicUsize::new(0),
            ));
            for (configured, expected) in [(vec![], &exact), (vec![wildcard.clone()], &wildcard)] {
                let names = vec!["a.test".to_owned()];
                let configured = Configured::new(&configured, generated_default().unwrap(), names);
                let all =
                    Certificates { configured: Arc::new(configured), issued: Some(issued.clone()) };
                assert!(
                    Arc::ptr_eq(&all.selector().find_or_default("a.test").unwrap(), expected)
                        && Arc::ptr_eq(&all.selector().default().unwrap(), expected)
                );
                assert!(all.request_on_demand("a.test").is_none(), "the handshake does not wait");
            }
            assert_eq!(issued.1.load(Ordering::Relaxed), requests);
        }
    }

    #[test]
    fn an_expired_certificate_does_not_block_an_on_demand_order() {
        for name in ["a.test", "*.test"] {
            let expired =
                Arc::new(Pair { not_after: 1, ..Arc::into_inner(pair(&[name])).unwrap() });
            let stored = Candidate { pair: expired.clone(), flaws: Flaws::default() };
            for (configured, stored) in [(vec![expired], vec![]), (vec![], vec![stored])] {
                let mut all = certificates(&configured);
                all.issued = Some(Arc::new(Flawed(stored, AtomicUsize::new(0))));
                assert!(
                    all.request_on_demand("a.test").is_some()
                        && all.selector().find("a.test").is_some()
                );
            }
        }
    }

    #[test]
    fn an_issued_certificate_yields_only_to_a_configured_one_that_fits_as_well() {
        let configured = [pair(&["a.test"]), pair(&["*.test"])];
        let issued = [pair(&["a.test"]), pair(&["b.test"]), pair(&["*.test", "*.c.test"])];
        let mut all = certificates(&configured);
        all.issued = Some(Arc::new(Listed(issued.to_vec())));
        for (name, expected) in [
            ("a.test", &configured[0]),
            ("b.test", &issued[1]),
            ("c.test", &configured[1]),
            ("x.c.test", &issued[2]),
        ] {
            assert!(
                Arc::ptr_eq(&all.selector().find_or_default(name).unwrap(), expected),
                "{name}"
            );
        }
    }

    #[test]
    fn the_default_certificate_is_the_issued_one_with_all_its_names_or_the_main_one() {
        let default = |issued: &[&[&str]]| {
            let issued = Listed(issued.iter().map(|names| pair(names)).collect());
            let names = vec!["a.test".to_owned(), "b.test".to_owned()];
            let configured = Arc::new(Configured::new(&[], pair(&["generated.test"]), names));
            let all = Certificates { configured, issued: Some(Arc::new(issued)) };
            all.selector().find_or_default("other.test").unwrap().names.join(" ")
        };
        assert_eq!(default(&[&["b.test"]]), "generated.test");
        assert_eq!(default(&[&["b.test"], &["a.test"]]), "a.test");
        assert_eq!(default(&[&["a.test", "b.test"], &["a.test"]]), "a.test b.test");
    }

    #[test]
    fn a_key_of_another_certificate_is_refused() {
        let key = rcgen::KeyPair::generate().unwrap();
        let other = rcgen::KeyPair::generate().unwrap();
        let names = vec!["a.test".to_owned()];
        let certificate = rcgen::CertificateParams::new(names).unwrap().self_signed(&key).unwrap();
        let error = Pair::from_pem(&certificate.pem(), &other.serialize_pem()).unwrap_err();
        assert!(error.to_string().ends_with("(certificate for a.test)"), "{error}");
        let error = Pair::from_pem("certs/missing.crt", &other.serialize_pem()).unwrap_err();
        assert!(error.to_string().contains("is it a file name"), "{error}");
    }

    #[test]
    fn a_key_is_read_under_any_label() {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["a.test".to_owned()]).unwrap();
        let chain = params.self_signed(&key).unwrap().pem();
        for label in ["RSA PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY"] {
            let both = chain.clone() + &key.serialize_pem().replace("PRIVATE KEY", label);
            assert!(Pair::from_pem(&both, &both).is_ok(), "{label}");
        }
    }
}
