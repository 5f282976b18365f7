//! The format of a sealed id: the provider's prefix, `pontoono`, and in Base64 the wrapped key, the team's tag and the ciphertext.
//!
//! The provider's id is encrypted (AES-GCM-SIV, so that equal objects get equal ids) with a key derived from its owner's API key.
//! The owner can therefore open it at a gateway that has lost all state. For the team, that key is wrapped with a secret of the
//! gateway. The wrapping depends on the ciphertext, so it also proves that the gateway has issued the id.

use aws_lc_rs::aead::{AES_128_GCM_SIV, Aad, LessSafeKey, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pontoon_base::hex;

use super::account::Home;

const MARKER: &str = "pontoono";
const PREFIX_BYTES_MAX: usize = 12;
const PACKED: u8 = 1;
const BATCH_FILE: u8 = 2;

pub(crate) type Secret = [u8; 32];
pub(crate) type OwnerKey = [u8; 16];
pub(crate) type TeamTag = [u8; 6];

/// Owns the objects of routes without authentication.
pub(super) const EVERYBODY: OwnerKey = [0; 16];

/// Whose an object is, and where.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Ownership {
    pub key: OwnerKey,
    pub team: TeamTag,
    pub home: Home,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Object {
    /// The provider's id. It is untrusted: without `strictIds`, the holder of a key can seal any text.
    pub raw: String,
    pub ownership: Ownership,
    pub is_batch_file: bool,
}

pub(crate) struct Sealed<'a> {
    prefix: &'a str,
    wrapped: OwnerKey,
    pub team: TeamTag,
    ciphertext: Vec<u8>,
}

/// The first `N` of the 32 bytes of an HMAC.
pub(crate) fn derive<const N: usize>(secret: &[u8], parts: &[&[u8]]) -> [u8; N] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, secret));
    for part in parts {
        context.update(&(part.len() as u64).to_le_bytes());
        context.update(part);
    }
    *context.sign().as_ref().first_chunk().expect("no caller takes more than 32 bytes")
}

pub(crate) fn secret(text: &str) -> Secret {
    derive(text.trim().as_bytes(), &[b"secret"])
}

pub(crate) fn owner_key(api_key_sha256: &str) -> OwnerKey {
    derive(api_key_sha256.as_bytes(), &[b"owner"])
}

pub(crate) fn team_tag(key: &OwnerKey, team: &str) -> TeamTag {
    derive(key, &[b"team", team.as_bytes()])
}

pub(crate) fn is_sealed(id: &str) -> bool {
    id.starts_with(MARKER) || split_prefix(id).1.starts_with(MARKER)
}

/// Clients tell the kinds of objects apart by prefixes such as `file-`.
fn split_prefix(id: &str) -> (&str, &str) {
    let letters = id.bytes().take(PREFIX_BYTES_MAX).take_while(u8::is_ascii_lowercase).count();
    let has_prefix = matches!(id.as_bytes().get(letters), Some(b'_' | b'-'));
    id.split_at(if has_prefix { letters + 1 } else { 0 })
}

/// The inverse of [`hex::lower`].
pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    hex::decode(text).filter(|bytes| hex::lower(bytes) == text)
}

fn cipher(key: &OwnerKey) -> (LessSafeKey, Nonce) {
    let key = UnboundKey::new(&AES_128_GCM_SIV, key).expect("the key has 16 bytes");
    (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
}

impl Object {
    pub(crate) fn has_owner(&self) -> bool {
        self.ownership.key != EVERYBODY
    }

    pub(crate) fn seal(&self, secret: &Secret) -> String {
        let (Ownership { key, team, home }, (prefix, rest)) =
            (self.ownership, split_prefix(&self.raw));
        let packed = from_hex(rest);
        let mut ciphertext =
            vec![u8::from(packed.is_some()) * PACKED + u8::from(self.is_batch_file) * BATCH_FILE];
        ciphertext.extend(home.0);
        ciphertext.extend(packed.as_deref().unwrap_or(rest.as_bytes()));
        let (cipher, nonce) = cipher(&key);
        cipher
            .seal_in_place_append_tag(
                nonce,
                Aad::from([prefix.as_bytes(), &team].concat()),
                &mut ciphertext,
            )
            .expect("an id is far below the cipher's limit");
        // Wrapping and unwrapping are the same operation.
        let sealed = Sealed { prefix, wrapped: key, team, ciphertext };
        let bytes = [sealed.unwrap_key(secret).as_slice(), &team, &sealed.ciphertext].concat();
        format!("{prefix}{MARKER}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl<'a> Sealed<'a> {
    pub(crate) fn parse(id: &'a str) -> Option<Self> {
        let (prefix, payload) = id.split_once(MARKER)?;
        let bytes = URL_SAFE_NO_PAD.decode(payload).ok()?;
        let (wrapped, rest) = bytes.split_first_chunk()?;
        let (team, ciphertext) = rest.split_first_chunk()?;
        Some(Self { prefix, wrapped: *wrapped, team: *team, ciphertext: ciphertext.to_vec() })
    }

    pub(crate) fn unwrap_key(&self, secret: &Secret) -> OwnerKey {
        let pad = derive(secret, &[b"wrap", self.prefix.as_bytes(), &self.team, &self.ciphertext]);
        (u128::from_le_bytes(self.wrapped) ^ u128::from_le_bytes(pad)).to_le_bytes()
    }

    pub(crate) fn open(&self, key: OwnerKey) -> Option<Object> {
        let ((cipher, nonce), mut bytes) = (cipher(&key), self.ciphertext.clone());
        let context = Aad::from([self.prefix.as_bytes(), &self.team].concat());
        let (flags, rest) = cipher.open_in_place(nonce, context, &mut bytes).ok()?.split_first()?;
        let (home, rest) = rest.split_first_chunk()?;
        let rest = if flags & PACKED == 0 {
            str::from_utf8(rest).ok()?.to_owned()
        } else {
            hex::lower(rest)
        };
        Some(Object {
            raw: format!("{}{rest}", self.prefix),
            ownership: Ownership { key, team: self.team, home: Home(*home) },
            is_batch_file: flags & BATCH_FILE != 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn open(id: &str, secret: &Secret) -> Option<Object> {
        let sealed = Sealed::parse(id)?;
        sealed.open(sealed.unwrap_key(secret))
    }

    proptest! {
        #[test]
        fn an_id_opens_only_unchanged_and_with_its_secret(raw in "(resp_|file-)?([0-9a-f]{50}|[ -~]{0,30})", at in 0_usize..70) {
            let ownership = Ownership { key: [1; 16], team: [2; 6], home: Home([3; 12]) };
            let object = Object { raw, ownership, is_batch_file: at < 35 };
            let mut id = object.seal(&[4; 32]);
            prop_assert!(is_sealed(&id) && id.len() <= 128);
            prop_assert_eq!((open(&id, &[4; 32]), open(&id, &[5; 32])), (Some(object), None));
            let other = if id.remove(at) == 'A' { 'B' } else { 'A' };
            id.insert(at, other);
            prop_assert_eq!(open(&id, &[4; 32]), None);
        }
    }
}
