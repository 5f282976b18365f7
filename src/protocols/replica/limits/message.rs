//! What peers and their leader say about shares. Sources are hashes; nobody's address is in it.

use std::hash::{Hash, Hasher};
use std::time::Duration;

use super::Protocol;

/// Most claims of one question: those of the most active sources.
const CLAIMS_MAX: usize = 8192;
/// The last byte of a question of [`Protocol::Pipelined`].
const PIPELINED: u8 = 2;
/// Bits of a claim's last byte.
const FRESH: u8 = 1;
const YIELDS: u8 = 2;
/// Length of an [`Outlook`], which ends an answer.
const OUTLOOK_BYTES: usize = 3;

/// Which source of which limiter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaseOf {
    pub limiter: u64,
    pub source: u64,
}

/// What a peer tells of a busy source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Claim {
    pub of: LeaseOf,
    /// The share that it has now.
    pub part: f32,
    /// Requests a second, or at once.
    pub demand: f32,
    /// Tokens that it gives back, as a part of the burst.
    pub returned: f32,
    /// The share is a lease of the last answer.
    pub fresh: bool,
    /// Peers give up their share of this limiter while they have no leader. Only [`Protocol::Pipelined`] tells it, and only
    /// leaders up to 0.4.0 read it.
    pub yields: bool,
}

/// What a peer tells the leader.
#[derive(Debug, Clone, PartialEq)]
pub struct Question {
    pub protocol: Protocol,
    /// Differs between peers that do not understand each other's shares.
    pub fingerprint: u64,
    /// Differs between starts of a peer.
    pub boot: u64,
    /// Rises with each question.
    pub sequence: u64,
    /// Term and mark of the answer that it followed last.
    pub term: u64,
    pub mark: u64,
    /// How many peers it knows.
    pub members: u32,
    pub claims: Vec<Claim>,
}

/// A share of one source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Grant {
    pub of: LeaseOf,
    pub part: f32,
    /// Tokens that others gave back, as a part of the burst.
    pub gift: f32,
}

impl Grant {
    /// Lets a peer use `parts` even shares of each limiter that yields, which silent peers have given up `age` ago. It lasts as
    /// long as a lease on more, and ends with any later answer. Peers up to 0.4.0 ignore it, because it names no limiter.
    pub fn of_yielded(parts: f32, age: Duration) -> Self {
        Self { of: LeaseOf::default(), part: parts, gift: age.as_secs_f32() }
    }

    /// The parts and their age in seconds, if it was made by [`Self::of_yielded`].
    pub(super) fn yielded(&self) -> Option<[f64; 2]> {
        (self.of == LeaseOf::default()).then(|| [self.part, self.gift].map(f64::from))
    }
}

/// What the leader answers.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Grants {
    /// When, by the leader's clock. It is only ever shown to the same leader again.
    pub mark: u64,
    pub grants: Vec<Grant>,
    /// Present in [`Protocol::Pipelined`].
    pub outlook: Option<Outlook>,
}

/// What a peer can expect of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Outlook {
    /// The leader does not know yet who holds what: the answer grants nothing, not even the even share.
    pub is_provisional: bool,
    /// How long its farthest peer takes to acknowledge an answer. Only peers below level 6 read it.
    pub lag: Duration,
}

/// Keeps as many claims as a question may have.
pub(super) fn keep_most_active(claims: &mut Vec<Claim>) {
    if claims.len() > CLAIMS_MAX {
        claims.select_nth_unstable_by(CLAIMS_MAX, |one, other| other.demand.total_cmp(&one.demand));
        claims.truncate(CLAIMS_MAX);
    }
}

/// Reads numbers one after another.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl Reader<'_> {
    pub(super) fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*first)
    }

    pub(super) fn long(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    pub(super) fn of(&mut self) -> Option<LeaseOf> {
        Some(LeaseOf { limiter: self.long()?, source: self.long()? })
    }

    pub(super) fn floats<const N: usize>(&mut self) -> Option<[f64; N]> {
        let mut numbers = [0.0; N];
        for number in &mut numbers {
            *number = self.take().map(f64::from_le_bytes).filter(|number| number.is_finite())?;
        }
        Some(numbers)
    }

    /// A number that is none, or less than nothing, is not heard.
    fn number(&mut self) -> Option<f32> {
        self.take().map(f32::from_le_bytes).filter(|number| number.is_finite() && *number >= 0.0)
    }
}

impl Hash for LeaseOf {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.mixed());
    }
}

impl LeaseOf {
    /// Both numbers are keyed hashes already.
    pub(super) fn mixed(self) -> u64 {
        self.limiter ^ self.source
    }

    pub(super) fn write(self, bytes: &mut Vec<u8>) {
        bytes.extend(self.limiter.to_le_bytes());
        bytes.extend(self.source.to_le_bytes());
    }
}

impl Question {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(45 + self.claims.len() * 29);
        let is_pipelined = self.protocol == Protocol::Pipelined;
        for number in [self.fingerprint, self.boot, self.sequence, self.term, self.mark] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.members.to_le_bytes());
        for claim in &self.claims {
            claim.of.write(&mut bytes);
            for number in [claim.part, claim.demand, claim.returned] {
                bytes.extend(number.to_le_bytes());
            }
            let yields = claim.yields && is_pipelined;
            bytes.push(u8::from(claim.fresh) * FRESH + u8::from(yields) * YIELDS);
        }
        bytes.extend(is_pipelined.then_some(PIPELINED));
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let mut question = Self {
            protocol: Protocol::Sequential,
            fingerprint: reader.long()?,
            boot: reader.long()?,
            sequence: reader.long()?,
            term: reader.long()?,
            mark: reader.long()?,
            members: reader.take().map(u32::from_le_bytes)?,
            claims: Vec::new(),
        };
        while !reader.0.is_empty() {
            if reader.0 == [PIPELINED] {
                question.protocol = Protocol::Pipelined;
                return Some(question);
            }
            if question.claims.len() == CLAIMS_MAX {
                return None;
            }
            let (of, part, demand) = (reader.of()?, reader.number()?, reader.number()?);
            let (returned, [flags]) = (reader.number()?, reader.take()?);
            let (fresh, yields) = (flags & FRESH != 0, flags & YIELDS != 0);
            question.claims.push(Claim { of, part, demand, returned, fresh, yields });
        }
        question.claims.iter().all(|claim| !claim.yields).then_some(question)
    }
}

impl Grants {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(8 + self.grants.len() * 24 + OUTLOOK_BYTES);
        bytes.extend(self.mark.to_le_bytes());
        for grant in &self.grants {
            grant.of.write(&mut bytes);
            bytes.extend(grant.part.to_le_bytes());
            bytes.extend(grant.gift.to_le_bytes());
        }
        if let Some(Outlook { is_provisional, lag }) = self.outlook {
            bytes.push(is_provisional.into());
            bytes.extend(u16::try_from(lag.as_millis()).unwrap_or(u16::MAX).to_le_bytes());
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let mut grants = Self { mark: reader.long()?, ..Self::default() };
        while !reader.0.is_empty() {
            if let Ok([provisional, lag @ ..]) = <[u8; OUTLOOK_BYTES]>::try_from(reader.0) {
                let lag = Duration::from_millis(u16::from_le_bytes(lag).into());
                grants.outlook = Some(Outlook { is_provisional: provisional != 0, lag });
                break;
            }
            let (of, part, gift) = (reader.of()?, reader.number()?, reader.number()?);
            grants.grants.push(Grant { of, part, gift });
        }
        Some(grants)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn whatever_comes_is_read_or_refused_without_a_panic(bytes: Vec<u8>) {
            if let Some(question) = Question::decode(&bytes) {
                prop_assert_eq!(Question::decode(&question.encode()), Some(question));
            }
            if let Some(grants) = Grants::decode(&bytes) {
                prop_assert_eq!(Grants::decode(&grants.encode()), Some(grants));
            }
        }
    }

    #[test]
    fn sequential_messages_have_the_layout_of_level_3() {
        let of = LeaseOf { limiter: 1, source: 2 };
        let claim = Claim { of, part: 0.5, demand: 1.0, returned: 0.0, fresh: true, yields: true };
        let mut question = Question {
            protocol: Protocol::Sequential,
            fingerprint: 1,
            boot: 2,
            sequence: 3,
            term: 4,
            mark: 5,
            members: 3,
            claims: vec![claim],
        };
        assert_eq!((question.encode().len(), question.encode().pop()), (44 + 29, Some(1)));
        question.protocol = Protocol::Pipelined;
        assert_eq!(Question::decode(&question.encode()), Some(question));
        let grant = Grant { of, part: 0.5, gift: 0.0 };
        let mut grants = Grants { mark: 1, grants: vec![grant], outlook: None };
        assert_eq!(grants.encode().len(), 8 + 24);
        grants.outlook = Some(Outlook { is_provisional: true, lag: Duration::from_millis(300) });
        assert_eq!(Grants::decode(&grants.encode()), Some(grants));
    }

    #[test]
    fn the_most_active_sources_are_told_first() {
        let claim = |number: u16| Claim {
            of: LeaseOf { limiter: 1, source: number.into() },
            part: 0.5,
            demand: number.into(),
            returned: 0.0,
            fresh: false,
            yields: false,
        };
        let mut claims: Vec<Claim> = (0..10_000).map(claim).collect();
        keep_most_active(&mut claims);
        assert_eq!(claims.len(), CLAIMS_MAX);
        assert!(claims.iter().all(|claim| claim.demand >= f32::from(10_000_u16 - 8192)));
    }
}
