//! Encrypts the copies of documents that a peer keeps in `dataDir`, because they may hold secrets.

use std::io;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use pontoon_cluster::Cluster;

pub(crate) struct Key(LessSafeKey);

impl Key {
    pub(crate) fn new(bytes: &[u8; 32]) -> Option<Self> {
        Some(Self(LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).ok()?)))
    }

    pub(crate) fn derive(cluster: &Cluster, purpose: &str) -> Option<Self> {
        Self::new(&cluster.derived_key(purpose).ok()?)
    }

    /// Returns a random nonce, followed by the ciphertext. It opens only with the same `context`.
    pub(crate) fn seal(&self, context: &[u8], mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        let nonce = rand::random::<[u8; NONCE_LEN]>();
        self.0
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::from(context),
                &mut bytes,
            )
            .map_err(io::Error::other)?;
        bytes.splice(..0, nonce);
        Ok(bytes)
    }

    pub(crate) fn open<'a>(&self, context: &[u8], sealed: &'a mut [u8]) -> Option<&'a [u8]> {
        let (nonce, ciphertext) = sealed.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        Some(self.0.open_in_place(nonce, Aad::from(context), ciphertext).ok()?)
    }
}
