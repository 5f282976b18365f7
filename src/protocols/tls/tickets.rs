//! Session tickets (RFC 5077, RFC 8446 §4.6.1) that every peer understands.
//!
//! A ticket is sealed by AES-256-GCM-SIV with a key of its TLS options, made from a key that all peers share: a session
//! begun without a client certificate must not resume where one is required, and one whose options have changed neither.
//! Who has no shared keys yet has one of his own. Layout: name of the key, nonce, what is sealed.

use std::fmt;
use std::sync::{Arc, LazyLock};

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::{constant_time, hkdf, rand};
use rustls::server::ProducesTickets;
use sha2::{Digest as _, Sha256};
use zeroize::Zeroizing;

use super::options::Options;

const NAME_LEN: usize = 16;
/// Bytes of a key with its name.
pub(crate) const KEY_LEN: usize = NAME_LEN + 32;
/// How long a ticket is good at least, in seconds: its key is used for half of that, and known for twice as long after.
const LIFETIME: u32 = 24 * 3600;
/// Larger than any that rustls makes, but for a long chain of a client's certificates.
const TICKET_BYTES_MAX: usize = 32 << 10;

/// Keys in force: the newest first, with which tickets are made.
static KEYS: LazyLock<ArcSwap<Vec<Key>>> =
    LazyLock::new(|| ArcSwap::from_pointee(Key::random().into_iter().collect()));

/// A key that all peers share, with its name.
#[derive(Clone, PartialEq, Eq)]
pub struct Key(Zeroizing<[u8; KEY_LEN]>);

impl Key {
    /// `None` where there is no randomness to be had.
    pub fn random() -> Option<Self> {
        let mut bytes = Zeroizing::new([0; KEY_LEN]);
        rand::fill(&mut *bytes).ok()?;
        Some(Self(bytes))
    }

    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(|bytes| Self(Zeroizing::new(bytes)))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &*self.0
    }

    fn name(&self) -> &[u8] {
        self.0.split_at(NAME_LEN).0
    }

    /// The key that seals tickets of some options.
    fn of(&self, options: &[u8; 32]) -> Option<LessSafeKey> {
        let (_, secret) = self.0.split_at(NAME_LEN);
        let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, options).extract(secret);
        let key = derived.expand(&[b"session ticket"], &AES_256_GCM_SIV).ok()?;
        Some(LessSafeKey::new(UnboundKey::from(key)))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key")
    }
}

/// Puts keys in force, the newest first. None at all are no keys.
pub fn put(keys: Vec<Key>) {
    if !keys.is_empty() {
        KEYS.store(Arc::new(keys));
    }
}

/// Makes and reads the tickets of some TLS options. Takes no lock.
#[derive(Debug)]
pub(super) struct Ticketer {
    options: [u8; 32],
}

impl Ticketer {
    /// `name` is the qualified name of `options`: other peers have the same.
    pub(super) fn new(name: &str, options: &Options) -> Self {
        let options = serde_json::to_vec(options).unwrap_or_default();
        let digest = Sha256::new().chain_update(name).chain_update([0]).chain_update(options);
        Self { options: digest.finalize().into() }
    }

    fn seal(&self, key: &Key, plain: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).ok()?;
        let mut sealed = plain.to_vec();
        let (aad, of) = (Aad::from(key.name()), Nonce::assume_unique_for_key(nonce));
        key.of(&self.options)?.seal_in_place_append_tag(of, aad, &mut sealed).ok()?;
        Some([key.name(), &nonce, &sealed].concat())
    }

    fn open(&self, keys: &[Key], ticket: &[u8]) -> Option<Vec<u8>> {
        let (name, rest) = ticket.split_at_checked(NAME_LEN)?;
        let (nonce, sealed) = rest.split_at_checked(NONCE_LEN)?;
        let same = |key: &&Key| constant_time::verify_slices_are_equal(key.name(), name).is_ok();
        let key = keys.iter().find(same)?.of(&self.options)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut plain = sealed.to_vec();
        let length = key.open_in_place(nonce, Aad::from(name), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

impl ProducesTickets for Ticketer {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        LIFETIME
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        self.seal(KEYS.load().first()?, plain)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        if ticket.len() > TICKET_BYTES_MAX {
            return None;
        }
        self.open(&KEYS.load(), ticket)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn ticketer(name: &str, strict: bool) -> Ticketer {
        Ticketer::new(name, &Options { sni_strict: strict, ..Options::default() })
    }

    #[test]
    fn a_ticket_is_good_with_its_key_and_options_only() {
        let (old, new) = (Key::random().unwrap(), Key::random().unwrap());
        let own = ticketer("default", false);
        let ticket = own.seal(&old, b"session").unwrap();
        let open = |ticketer: &Ticketer, keys: &[Key]| ticketer.open(keys, &ticket);
        assert_eq!(open(&own, &[new.clone(), old.clone()]).unwrap(), b"session");
        assert_eq!(
            open(&ticketer("default", false), std::slice::from_ref(&old)).unwrap(),
            b"session"
        );
        assert_eq!(open(&own, &[new]), None);
        assert_eq!(open(&ticketer("other@file", false), std::slice::from_ref(&old)), None);
        assert_eq!(open(&ticketer("default", true), &[old]), None);
    }

    #[test]
    fn a_key_is_given_on_as_bytes_and_not_shown() {
        let key = Key::random().unwrap();
        assert_eq!(Key::from_bytes(key.as_bytes()).as_ref(), Some(&key));
        assert_eq!(Key::from_bytes(b"short"), None);
        assert_eq!(format!("{key:?}"), "Key");
    }

    proptest! {
        #[test]
        fn what_was_not_sealed_is_not_opened(
            mut ticket in vec(any::<u8>(), 0..100),
            at in any::<prop::sample::Index>(),
        ) {
            let key = Key::random().unwrap();
            let own = ticketer("default", false);
            prop_assert_eq!(own.open(std::slice::from_ref(&key), &ticket), None);
            ticket = own.seal(&key, &ticket).unwrap();
            let at = at.index(ticket.len());
            ticket[at] ^= 1;
            prop_assert_eq!(own.open(&[key], &ticket), None);
        }
    }
}
