//! What peers and their leader say about shares. Sources are hashes; nobody's address is in it.

/// Most claims of one question: those of the most active sources.
const CLAIMS_MAX: usize = 8192;

/// Which source of which limiter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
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
}

/// What a peer tells the leader.
#[derive(Debug, Clone, PartialEq)]
pub struct Question {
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

/// What the leader answers.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Grants {
    /// When, by the leader's clock. It is only ever shown to the same leader again.
    pub mark: u64,
    pub grants: Vec<Grant>,
}

/// Keeps as many claims as a question may have.
pub(super) fn keep_most_active(claims: &mut Vec<Claim>) {
    if claims.len() > CLAIMS_MAX {
        claims.select_nth_unstable_by(CLAIMS_MAX, |one, other| other.demand.total_cmp(&one.demand));
        claims.truncate(CLAIMS_MAX);
    }
}

/// Reads numbers one after another.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (first, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*first)
    }

    fn long(&mut self) -> Option<u64> {
        self.take().map(u64::from_le_bytes)
    }

    fn of(&mut self) -> Option<LeaseOf> {
        Some(LeaseOf { limiter: self.long()?, source: self.long()? })
    }

    /// A number that is none, or less than nothing, is not heard.
    fn number(&mut self) -> Option<f32> {
        self.take().map(f32::from_le_bytes).filter(|number| number.is_finite() && *number >= 0.0)
    }
}

impl LeaseOf {
    fn write(self, bytes: &mut Vec<u8>) {
        bytes.extend(self.limiter.to_le_bytes());
        bytes.extend(self.source.to_le_bytes());
    }
}

impl Question {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(44 + self.claims.len() * 29);
        for number in [self.fingerprint, self.boot, self.sequence, self.term, self.mark] {
            bytes.extend(number.to_le_bytes());
        }
        bytes.extend(self.members.to_le_bytes());
        for claim in &self.claims {
            claim.of.write(&mut bytes);
            for number in [claim.part, claim.demand, claim.returned] {
                bytes.extend(number.to_le_bytes());
            }
            bytes.push(claim.fresh.into());
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let mut question = Self {
            fingerprint: reader.long()?,
            boot: reader.long()?,
            sequence: reader.long()?,
            term: reader.long()?,
            mark: reader.long()?,
            members: reader.take().map(u32::from_le_bytes)?,
            claims: Vec::new(),
        };
        while !reader.0.is_empty() {
            if question.claims.len() == CLAIMS_MAX {
                return None;
            }
            question.claims.push(Claim {
                of: reader.of()?,
                part: reader.number()?,
                demand: reader.number()?,
                returned: reader.number()?,
                fresh: reader.take()? == [1],
            });
        }
        Some(question)
    }
}

impl Grants {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(8 + self.grants.len() * 24);
        bytes.extend(self.mark.to_le_bytes());
        for grant in &self.grants {
            grant.of.write(&mut bytes);
            bytes.extend(grant.part.to_le_bytes());
            bytes.extend(grant.gift.to_le_bytes());
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let mut grants = Self { mark: reader.long()?, grants: Vec::new() };
        while !reader.0.is_empty() {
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
    fn the_most_active_sources_are_told_first() {
        let claim = |number: u16| Claim {
            of: LeaseOf { limiter: 1, source: number.into() },
            part: 0.5,
            demand: number.into(),
            returned: 0.0,
            fresh: false,
        };
        let mut claims: Vec<Claim> = (0..10_000).map(claim).collect();
        keep_most_active(&mut claims);
        assert_eq!(claims.len(), CLAIMS_MAX);
        assert!(claims.iter().all(|claim| claim.demand >= f32::from(10_000_u16 - 8192)));
    }
}
