//! Connection ids, and the decision whether an unknown one gets a stateless reset (RFC 9000, 10.3).
//!
//! The key of reset tokens outlives the process, and peers share it. Whoever sent a reset for an id that is alive elsewhere would
//! give an attacker the token that ends that connection (RFC 9000, 21.11). So an id names its core and its process, and is reset
//! only by that core, or once that process has ended. Until then, other peers [`forward`](super::forward) its packets.
//!
//! Layout: masked core (1 byte), nonce (8), encrypted issuer (8), MAC (3). Other releases read it, so it must not change.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use quinn::{ConnectionId, ConnectionIdGenerator};
use quinn_proto::InvalidCid;

use super::forward::Forwarding;
use crate::drops::{Drops, Reason};

const ID_BYTES: usize = 20;
/// An id names its core in one byte.
pub(super) const CORES_MAX: usize = 256;
/// Set in the first byte of the packets of a handshake.
const LONG_HEADER: u8 = 0x80;
/// The first byte and the version, which precede the length of the id in a long header.
const LONG_HEADER_PREFIX_BYTES: usize = 5;

/// The process that has issued a connection id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Issuer {
    /// A hash of the peer's name.
    pub peer: u32,
    /// Random for each process.
    pub run: u32,
}

/// Which connections of other processes this one can reset.
#[derive(Clone)]
pub struct ResetPolicy {
    /// Shared with those processes.
    pub secret: [u8; 32],
    pub own: Issuer,
    /// Whether another process is known to have ended. It must not wait.
    pub has_ended: Arc<dyn Fn(Issuer) -> bool + Send + Sync>,
    /// For the connections of processes that have not ended.
    pub forwarding: Option<Forwarding>,
}

impl ResetPolicy {
    /// For a secret that only one process uses at a time.
    pub(super) fn exclusive(secret: [u8; 32]) -> Self {
        let own = Issuer { peer: 0, run: rand::random() };
        Self { secret, own, has_ended: Arc::new(|_| true), forwarding: None }
    }
}

/// Encodes and decodes ids, identically on all cores of a listener.
pub(super) struct ConnectionIds {
    /// Cheaper than `id_key`, because every packet needs it. Other processes have no use for the core.
    core_key: RandomState,
    id_key: hmac::Key,
    pub(super) reset_key: Arc<hmac::Key>,
    pub(super) policy: ResetPolicy,
}

impl ConnectionIds {
    /// Listeners with different `scope`s cannot reset each other's connections.
    pub(super) fn new(policy: ResetPolicy, scope: &str) -> Self {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &policy.secret);
        let derive = |purpose: &str| {
            let bytes = hmac::sign(&secret, format!("{purpose} {scope}").as_bytes());
            hmac::Key::new(hmac::HMAC_SHA256, bytes.as_ref())
        };
        let (id_key, reset_key) = (derive("id"), Arc::new(derive("reset")));
        Self { core_key: RandomState::new(), id_key, reset_key, policy }
    }

    pub(super) fn generate(&self, core: u8) -> ConnectionId {
        let nonce: [u8; 8] = rand::random();
        let Issuer { peer, run } = self.policy.own;
        let issuer = u64::from(peer) << 32 | u64::from(run);
        let encrypted = issuer ^ u64::from_be_bytes(self.digest(&nonce));
        let body = [nonce, encrypted.to_be_bytes()];
        let mac: [u8; 3] = self.digest(body.as_flattened());
        let core = [core ^ self.mask(nonce)];
        ConnectionId::new(&[core.as_slice(), body.as_flattened(), mac.as_slice()].concat())
    }

    /// The core that has issued `id`. Arbitrary for the ids of other processes.
    pub(super) fn core(&self, id: &[u8]) -> Option<u8> {
        let (core, rest) = id.split_first()?;
        Some(core ^ self.mask(*rest.first_chunk()?))
    }

    pub(super) fn is_own(&self, id: &[u8]) -> bool {
        self.issuer(id) == Some(self.policy.own)
    }

    pub(super) fn issuer(&self, id: &[u8]) -> Option<Issuer> {
        let (body, mac) = id.get(1..)?.split_last_chunk::<3>()?;
        if self.digest::<3>(body) != *mac {
            return None;
        }
        let (nonce, encrypted) = body.split_last_chunk::<8>()?;
        let issuer = u64::from_be_bytes(*encrypted) ^ u64::from_be_bytes(self.digest(nonce));
        let (peer, run) = (u32::try_from(issuer >> 32), u32::try_from(issuer & 0xffff_ffff));
        Some(Issuer { peer: peer.ok()?, run: run.ok()? })
    }

    /// Whether `id`, which `core` does not know, cannot be alive anywhere else.
    pub(super) fn may_reset(&self, id: &[u8], core: u8) -> bool {
        match self.issuer(id) {
            Some(issuer) if issuer == self.policy.own => self.core(id) == Some(core),
            Some(issuer) => (self.policy.has_ended)(issuer),
            None => false,
        }
    }

    fn mask(&self, nonce: [u8; 8]) -> u8 {
        let [mask, ..] = self.core_key.hash_one(u64::from_be_bytes(nonce)).to_be_bytes();
        mask
    }

    fn digest<const N: usize>(&self, input: &[u8]) -> [u8; N] {
        *hmac::sign(&self.id_key, input).as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }
}

/// The connection id in a datagram, unless that belongs to a handshake.
pub(super) fn destination_id(datagram: &[u8]) -> Option<&[u8]> {
    let (first, rest) = datagram.split_first()?;
    rest.get(..ID_BYTES).filter(|_| first & LONG_HEADER == 0)
}

/// As [`destination_id`], but also in a handshake, if the id has the length of ours.
pub(super) fn any_destination_id(datagram: &[u8]) -> Option<&[u8]> {
    if datagram.first()? & LONG_HEADER == 0 {
        return destination_id(datagram);
    }
    let (length, rest) = datagram.get(LONG_HEADER_PREFIX_BYTES..)?.split_first()?;
    rest.get(..ID_BYTES).filter(|_| usize::from(*length) == ID_BYTES)
}

/// The random part of an id.
pub(super) fn nonce(id: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(*id.get(1..)?.first_chunk()?))
}

/// The ids of one core.
#[derive(Clone)]
pub(super) struct Generator {
    pub(super) ids: Arc<ConnectionIds>,
    pub(super) core: u8,
    pub(super) drops: Arc<Drops>,
}

impl ConnectionIdGenerator for Generator {
    fn generate_cid(&mut self) -> ConnectionId {
        self.ids.generate(self.core)
    }

    /// quinn calls this for each packet of an unknown connection, and sends a reset if it succeeds.
    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        self.drops.add(Reason::UnknownConnection, 1);
        if self.ids.may_reset(id, self.core) { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDED: Issuer = Issuer { peer: 1, run: 10 };

    fn process(peer: u32, run: u32, scope: &str) -> ConnectionIds {
        let has_ended = Arc::new(|issuer| issuer == ENDED);
        let own = Issuer { peer, run };
        let policy = ResetPolicy { secret: [7; 32], own, has_ended, forwarding: None };
        ConnectionIds::new(policy, scope)
    }

    #[test]
    fn ids_name_their_core_and_issuer_and_hide_both() {
        let ids = process(1, 10, "web");
        let made: Vec<ConnectionId> = (0..100).map(|_| ids.generate(3)).collect();
        assert!(made.iter().all(|id| ids.core(id) == Some(3) && ids.issuer(id) == Some(ENDED)));
        assert!((0..ID_BYTES).all(|byte| made.iter().any(|id| id[byte] != made[0][byte])));
        assert_eq!(destination_id(&[0x40; 21]), Some(&[0x40; 20][..]));
        assert_eq!(destination_id(&[0xc0; 21]), None, "a long header");
        assert_eq!(destination_id(&[0x40; 20]), None, "too short");
    }

    #[test]
    fn only_ids_that_cannot_be_alive_elsewhere_are_reset() {
        let own = process(2, 20, "web");
        assert!(own.may_reset(&own.generate(0), 0));
        assert!(own.may_reset(&process(1, 10, "web").generate(63), 0), "it had more cores");
        assert!(!own.may_reset(&own.generate(1), 0), "another core");
        assert!(!own.may_reset(&process(1, 11, "web").generate(0), 0), "a running process");
        assert!(!own.may_reset(&process(2, 20, "api").generate(0), 0), "another entry point");
        assert!(!own.may_reset(&[1; ID_BYTES], 0) && !own.may_reset(&[], 0));
    }
}
