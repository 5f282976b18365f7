//! Maps whose keys are hashes already: to hash them once more would cost each request some time.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// A map by keys of 64 bits or more, whose first ones nobody can choose.
pub type Map<K, V> = HashMap<K, V, BuildHasherDefault<First>>;

/// The first 64 bits of a key.
#[derive(Default)]
pub struct First(u64);

impl Hasher for First {
    fn finish(&self) -> u64 {
        self.0
    }

    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.first_chunk().map_or(0, |first| u64::from_ne_bytes(*first));
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault};

    use super::First;

    #[test]
    fn a_key_is_its_own_hash() {
        let hasher = BuildHasherDefault::<First>::default();
        assert_eq!(hasher.hash_one(7_u64), 7);
        assert_eq!(hasher.hash_one(u128::from_ne_bytes([1; 16])), u64::from_ne_bytes([1; 8]));
    }
}
