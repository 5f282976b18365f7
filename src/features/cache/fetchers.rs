//! Which peer fetches a variant, as the owner of its URL records it.
//!
//! A claim outlives its fetch. A peer that finds the named peer without the response takes over, unless that peer has claimed again meanwhile.

use pontoon_base::recent::Recent;
use serde::{Deserialize, Serialize};

use crate::key::Digest;

const CLAIMS_MAX: usize = 20_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) peer: String,
    /// Tells two fetches of one peer apart.
    serial: u64,
}

pub(crate) struct Fetchers {
    claims: Recent<Digest, Claim>,
    serial: u64,
}

impl Default for Fetchers {
    fn default() -> Self {
        Self { claims: Recent::new(CLAIMS_MAX), serial: 0 }
    }
}

impl Fetchers {
    /// The claim of another peer, unless it is `instead_of`; otherwise a new one for `peer`.
    pub(crate) fn claim(&mut self, id: Digest, peer: &str, instead_of: Option<&Claim>) -> Claim {
        match self.claims.get(&id) {
            Some(known) if known.peer != peer && Some(&*known) != instead_of => known.clone(),
            _ => self.assign(id, peer),
        }
    }

    pub(crate) fn assign(&mut self, id: Digest, peer: &str) -> Claim {
        self.serial = self.serial.wrapping_add(1);
        self.claims.insert(id, Claim { peer: peer.to_owned(), serial: self.serial }, 1).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Digest = [0; 32];

    #[test]
    fn one_peer_takes_over_from_a_peer_without_the_response() {
        let mut fetchers = Fetchers::default();
        let old = fetchers.claim(ID, "a", None);
        assert_eq!(fetchers.claim(ID, "b", None), old);
        assert_eq!(fetchers.claim(ID, "b", Some(&old)).peer, "b");
        assert_eq!(fetchers.claim(ID, "c", Some(&old)).peer, "b");
        assert_eq!(fetchers.claim(ID, "a", None).peer, "b");
    }

    #[test]
    fn nobody_takes_over_from_a_peer_that_has_begun_to_fetch_again() {
        let mut fetchers = Fetchers::default();
        let old = fetchers.claim(ID, "a", None);
        let new = fetchers.claim(ID, "a", None);
        assert_eq!(fetchers.claim(ID, "b", Some(&old)), new);
        assert_eq!(new.peer, "a");
        assert_eq!(fetchers.claim(ID, "b", Some(&new)).peer, "b");
    }
}
