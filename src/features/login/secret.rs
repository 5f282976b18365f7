//! The secret in a cookie, and what is derived from it. Peers share no key for this, so there is none to distribute or rotate.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest as _, Sha256};

pub(crate) type Digest = [u8; 32];

/// Of texts with their lengths, so that no two lists have equal bytes.
pub(crate) fn digest(parts: &[&[u8]]) -> Digest {
    let mut hash = Sha256::new();
    for part in parts {
        hash.update(u32::try_from(part.len()).unwrap_or(u32::MAX).to_le_bytes());
        hash.update(part);
    }
    hash.finalize().into()
}

pub(crate) fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The text of a new secret.
pub(crate) fn generate() -> String {
    encode(rand::random::<[u8; 32]>())
}

/// A secret as one middleware reads it: to another, the same text means something else.
#[derive(Clone, Copy)]
pub(crate) struct Secret(Digest);

impl Secret {
    /// `None` for a text that [`generate`] cannot have made.
    pub(crate) fn new(binding: &Digest, text: &str) -> Option<Self> {
        let is_generated = text.len() == 43
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        is_generated.then(|| Self(digest(&[binding, text.as_bytes()])))
    }

    /// A value that tells nothing about the secret, nor about the value for another `purpose`.
    pub(crate) fn derive(&self, purpose: &str, input: &str) -> Digest {
        digest(&[&self.0, purpose.as_bytes(), input.as_bytes()])
    }

    fn key(&self) -> LessSafeKey {
        LessSafeKey::new(
            UnboundKey::new(&AES_256_GCM, &self.derive("seal", ""))
                .expect("a digest has the length of a key"),
        )
    }

    /// Encrypts and authenticates.
    pub(crate) fn seal(&self, value: &impl Serialize) -> String {
        let (nonce, mut bytes) =
            (rand::random::<[u8; NONCE_LEN]>(), serde_json::to_vec(value).unwrap_or_default());
        let sealed = self.key().seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::empty(),
            &mut bytes,
        );
        sealed.map_or_default(|()| encode([&nonce[..], &bytes].concat()))
    }

    pub(crate) fn open<T: DeserializeOwned>(&self, sealed: &str) -> Option<T> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        serde_json::from_slice(
            self.key()
                .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), rest)
                .ok()?,
        )
        .ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_at_the_same_middleware_opens_a_seal() {
        let text = generate();
        let [own, other_middleware] =
            [[1; 32], [2; 32]].map(|binding| Secret::new(&binding, &text).unwrap());
        let sealed = own.seal(&"token");
        assert_eq!(own.open::<String>(&sealed).as_deref(), Some("token"));
        assert_eq!(other_middleware.open::<String>(&sealed), None);
        assert_eq!(Secret::new(&[1; 32], &generate()).unwrap().open::<String>(&sealed), None);
        assert!(
            (0..sealed.len()).all(|end| own.open::<String>(sealed.get(..end).unwrap()).is_none())
        );
        assert!(Secret::new(&[1; 32], "").is_none());
    }
}
