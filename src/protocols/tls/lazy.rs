//! A certificate that stays in its stored bytes, and whose key is parsed by the first handshake that needs it.

use std::fmt;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{SignatureAlgorithm, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};

use super::certificate::provider;

pub(super) struct Lazy {
    leaf: Bytes,
    key: Bytes,
    /// Shared with all certificates that have this chain.
    issuers: Arc<[CertificateDer<'static>]>,
    parsed: OnceLock<Option<Arc<dyn SigningKey>>>,
    pub(super) staple: ArcSwapOption<Vec<u8>>,
}

impl Lazy {
    pub(super) fn new(leaf: Bytes, key: Bytes, issuers: Arc<[CertificateDer<'static>]>) -> Self {
        Self { leaf, key, issuers, parsed: OnceLock::new(), staple: ArcSwapOption::empty() }
    }

    pub(super) fn leaf(&self) -> CertificateDer<'static> {
        self.leaf.to_vec().into()
    }

    /// Made for each handshake: a copy of the chain is cheap, and keeping one for each certificate is not.
    pub(super) fn certified(self: &Arc<Self>) -> CertifiedKey {
        let cert = std::iter::once(self.leaf()).chain(self.issuers.iter().cloned()).collect();
        let ocsp = self.staple.load().as_deref().cloned();
        CertifiedKey { cert, key: self.clone(), ocsp }
    }

    fn parsed(&self) -> Option<&dyn SigningKey> {
        let parse = || {
            let der = PrivateKeyDer::try_from(&*self.key).ok()?.clone_key();
            provider().key_provider.load_private_key(der).ok()
        };
        self.parsed.get_or_init(parse).as_deref()
    }
}

impl SigningKey for Lazy {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        self.parsed()?.choose_scheme(offered)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        self.parsed()?.public_key()
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        self.parsed().map_or(SignatureAlgorithm::Anonymous, SigningKey::algorithm)
    }
}

impl fmt::Debug for Lazy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Lazy").finish_non_exhaustive()
    }
}
