//! Mutual TLS between peers, based on the cluster secret: only a holder of the secret can issue a valid certificate.
//!
//! The key of the certificate authority (CA) is derived from the secret, so all peers compute the same CA. Each peer
//! issues its own certificate when it starts, and uses it for the lifetime of the process.
//!
//! Two more protocols share the peer port. The *relay* carries proxied connections through other peers. *Admission*
//! lets a new machine, which has no certificate yet, exchange a join token for the cluster secret.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519,
};
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, version::TLS13};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, TrustAnchor};

use super::admission::{self, JoinEndpoint};
use super::relay::RelayPort;
use crate::common::secret::{self, Secret};

/// The name in every peer's certificate. Peers are authenticated by the secret, not by their name.
pub(crate) const PEER_NAME: &str = "peer.pontoon.internal";
/// The DER bytes that precede an Ed25519 seed in a PKCS #8 key (RFC 8410).
const ED25519_PREFIX: [u8; 16] = [
    0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20,
];

/// Why the TLS configuration could not be built.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The key of the CA could not be derived from the secret.
    #[error(transparent)]
    Secret(#[from] secret::Error),
    /// A certificate could not be generated.
    #[error("cannot generate the peer certificates")]
    Certificate(#[from] rcgen::Error),
    /// rustls has rejected the certificates.
    #[error("cannot use the peer certificates")]
    Tls(#[from] rustls::Error),
    /// rustls has rejected the CA for verifying clients.
    #[error("cannot verify peers")]
    Verifier(#[from] rustls::server::VerifierBuilderError),
}

/// The TLS configurations of one peer, for all protocols on the peer port.
#[derive(Clone)]
pub(crate) struct Tls {
    /// The server configuration for gRPC, which requires a client certificate.
    pub(crate) server: Arc<ServerConfig>,
    pub(crate) client: Arc<ClientConfig>,
    /// The server configuration for machines with a join token, which have no certificate yet.
    pub(crate) admission: Arc<ServerConfig>,
    /// Handles the admission requests of those machines.
    pub(crate) join_endpoint: Arc<JoinEndpoint>,
    pub(crate) relay: Arc<RelayPort>,
}

/// Derives the certificate parameters and the key of the CA from a secret.
fn derive_authority(secret: &Secret) -> Result<(CertificateParams, KeyPair), Error> {
    let seed: [u8; 32] = secret.derive(&[b"certificate authority"])?;
    let key = PrivatePkcs8KeyDer::from([ED25519_PREFIX.as_slice(), &seed].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ED25519)?;
    let mut params = CertificateParams::new(Vec::new())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("pontoon {}", secret.fingerprint()));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok((params, key))
}

/// Builds a root store with the CA of each secret. There are several while the secret is rotated.
fn build_root_store(secrets: &[Secret]) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    for secret in secrets {
        let (params, key) = derive_authority(secret)?;
        roots.add(params.self_signed(&key)?.der().clone())?;
    }
    Ok(Arc::new(roots))
}

/// Returns the CA of one secret as a trust anchor, for a join token.
pub(crate) fn trust_anchor(secret: &Secret) -> Result<TrustAnchor<'static>, Error> {
    let roots = build_root_store(std::slice::from_ref(secret))?;
    Ok(roots.roots.first().cloned().ok_or(secret::Error::None)?)
}

/// Builds the client configuration of a machine with a join token. It trusts only `authority`, and has no certificate.
pub(super) fn join_client_config(authority: TrustAnchor<'static>) -> Result<ClientConfig, Error> {
    let mut client = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(RootCertStore { roots: vec![authority] })
        .with_no_client_auth();
    client.alpn_protocols = vec![admission::ALPN.to_vec()];
    Ok(client)
}

/// A certificate chain and its private key.
type CertifiedKeyPair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

/// Issues a certificate for a new key, signed by the CA of `secret`. It expires as `params` specifies.
fn issue_certificate(
    secret: &Secret,
    mut params: CertificateParams,
) -> Result<CertifiedKeyPair, Error> {
    let (authority, key) = derive_authority(secret)?;
    let issuer = Issuer::new(authority, key);
    let leaf_key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    // A machine without a clock battery starts in 1970, and must still trust the other peers.
    params.not_before = rcgen::date_time_ymd(1970, 1, 1);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let chain = vec![params.signed_by(&leaf_key, &issuer)?.der().clone()];
    Ok((chain, PrivateKeyDer::from(PrivatePkcs8KeyDer::from(leaf_key.serialize_der()))))
}

/// Builds the client configuration for gRPC.
fn build_client_config(
    roots: Arc<RootCertStore>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, Error> {
    let mut client = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    Ok(client)
}

impl Tls {
    /// Builds configurations that present a certificate signed with the first secret, and accept those signed with any.
    pub(crate) fn new(secrets: &[Secret]) -> Result<Self, Error> {
        let roots = build_root_store(secrets)?;
        let first = secrets.first().ok_or(secret::Error::None)?;
        let (chain, key) =
            issue_certificate(first, CertificateParams::new(vec![PEER_NAME.to_owned()])?)?;

        let provider = Arc::new(default_provider());
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()?;

        let mut admission = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key.clone_key())?;
        admission.alpn_protocols = vec![admission::ALPN.to_vec()];
        let join_endpoint =
            Arc::new(JoinEndpoint { secrets: secrets.to_vec(), ..JoinEndpoint::default() });

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain.clone(), key.clone_key())?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        let client = build_client_config(roots, chain, key)?;
        Ok(Self {
            relay: Arc::new(RelayPort::new(server.clone(), client.clone())),
            server: Arc::new(server),
            client: Arc::new(client),
            admission: Arc::new(admission),
            join_endpoint,
        })
    }

    /// Builds a client for tests that trusts `secrets`, but whose certificate is signed by `signer`. If `expiry_year`
    /// is set, the certificate expired in that year.
    #[cfg(test)]
    pub(super) fn client_signed_by(
        secrets: &[Secret],
        signer: &Secret,
        expiry_year: Option<i32>,
    ) -> Arc<ClientConfig> {
        let mut params = CertificateParams::new(vec![PEER_NAME.to_owned()]).unwrap();
        if let Some(year) = expiry_year {
            params.not_after = rcgen::date_time_ymd(year, 1, 1);
        }
        let (chain, key) = issue_certificate(signer, params).unwrap();
        Arc::new(build_client_config(build_root_store(secrets).unwrap(), chain, key).unwrap())
    }
}
