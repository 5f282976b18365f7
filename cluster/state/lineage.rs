//! Which history a state belongs to: the cluster id, and the range of revisions that is this history's own.
//!
//! A revision is the log index plus an offset. The offset grows by a random amount when a cluster gets its id, at each
//! `restore` and `recover`, and when restarted voters may have lost writes. So an `ETag` or a watch position from another history
//! matches nothing here, and stays a plain number.

use std::ops::RangeInclusive;

use super::command::Revision;
use super::history::Compacted;

/// The smallest and largest jump. The smallest exceeds what a cluster writes between a backup and its loss; the largest keeps
/// revisions short, and far below 2^53, where JSON numbers lose precision.
const JUMP_MIN: u64 = 100_000_000;
const JUMP_MAX: u64 = 999_000_000;
/// Most gaps that are remembered. The two oldest are merged beyond that.
const GAPS_MAX: usize = 1024;

/// See the module. All fields are 0 before [`crate::level::LINEAGE`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// Peers talk only to peers with the same value. It is the first half of the cluster id.
    pub cluster: u64,
    /// The value of `cluster` before the last `recover`: peers that still have it may be readmitted.
    pub former_cluster: u64,
    /// The second half of the cluster id. `restore` renews only this, because a follower that lags behind the restore is still
    /// a member.
    pub generation: u64,
    /// A revision minus its log index.
    pub offset: u64,
    /// The revisions that were skipped, oldest first.
    pub gaps: Vec<RangeInclusive<u64>>,
    /// See [`crate::command::Proposal::skip_id`].
    pub skip_id: u64,
}

/// The finalizer of `SplitMix64`: derives further random values from one.
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

impl Lineage {
    /// The revision of the entry at `index`, which is not older than the last jump.
    pub fn revision(&self, index: u64) -> Revision {
        Revision(index.saturating_add(self.offset))
    }

    /// Starts a new cluster with the entry at `index`.
    pub fn found(&mut self, index: u64, random: u64) {
        self.former_cluster = self.cluster;
        self.cluster = random.max(1);
        self.renew(index, mix(random), Revision(0));
    }

    /// Starts a new history in the same cluster with the entry at `index`, at a revision above `above`.
    pub fn renew(&mut self, index: u64, random: u64, above: Revision) {
        self.generation = random;
        self.jump(index, random, above);
    }

    /// Whether the cluster has been restored or recovered since it was founded.
    pub fn was_renewed(&self) -> bool {
        self.former_cluster != 0 || self.generation != mix(self.cluster)
    }

    /// Skips revisions before the entry at `index`, unless `id` is 0 or that of the last skip.
    pub fn skip_once(&mut self, index: u64, id: u64) {
        if id != 0 && std::mem::replace(&mut self.skip_id, id) != id {
            self.jump(index, id, Revision(0));
        }
    }

    /// Passes a new leader's blank entry. It takes no revision, because it comes before that leader's skip.
    pub fn pass(&mut self) {
        self.offset = self.offset.saturating_sub(1);
    }

    fn jump(&mut self, index: u64, random: u64, above: Revision) {
        let skipped = self.revision(index).0;
        let jump = JUMP_MIN + mix(random) % (JUMP_MAX - JUMP_MIN);
        let next = skipped.max(above.0).saturating_add(jump);
        self.offset = next - index;
        // The revision before `next` stays valid: it is where a watch starts that wants to see `next`.
        self.gaps.push(skipped..=next - 2);
        if self.gaps.len() > GAPS_MAX {
            let oldest = self.gaps.remove(0);
            if let Some(second) = self.gaps.first_mut() {
                *second = *oldest.start()..=*second.end();
            }
        }
    }

    /// Rejects a revision that this history has skipped.
    pub fn check(&self, revision: Revision) -> Result<(), Compacted> {
        match self.gaps.iter().find(|gap| gap.contains(&revision.0)) {
            Some(gap) => Err(Compacted { floor: Revision(gap.end().saturating_add(1)) }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_clusters_use_different_revisions() {
        let founded = |random| {
            let mut lineage = Lineage::default();
            lineage.found(3, random);
            lineage
        };
        let (one, other) = (founded(1), founded(2));
        assert_ne!(one.cluster, other.cluster);
        assert!(one.revision(10).0.abs_diff(other.revision(10).0) > 1_000_000);
        assert_eq!(one.check(Revision(2)), Ok(()), "it was in use before the jump");
        assert!(one.check(Revision(15)).is_err(), "an older release counted from 1");
        assert_eq!(one.check(Revision(one.revision(3).0 - 1)), Ok(()));
    }

    #[test]
    fn a_restore_continues_above_the_backup_and_keeps_the_members_together() {
        let mut lineage = Lineage::default();
        lineage.found(3, 1);
        let (before, backup) = (lineage.clone(), Revision(5_000_000_000));
        lineage.renew(9, 2, backup);
        assert!(lineage.revision(9).0 >= backup.0 + JUMP_MIN);
        assert!(lineage.check(backup).is_err());
        assert_eq!(lineage.check(before.revision(8)), Ok(()));
        assert_ne!(lineage.generation, before.generation);
        assert_eq!(lineage.cluster, before.cluster);
    }

    #[test]
    fn a_leader_skips_once_and_no_lost_revision_is_used_again() {
        let mut lineage = Lineage::default();
        lineage.found(3, 1);
        let (kept, lost) = (lineage.revision(9), lineage.revision(10));
        // The new leader's blank entry has the index of the lost command.
        lineage.pass();
        assert_eq!(lineage.revision(10), kept);
        lineage.skip_once(11, 7);
        let skipped = lineage.clone();
        lineage.skip_once(12, 7);
        lineage.skip_once(13, 0);
        assert_eq!(lineage, skipped);
        assert_eq!(lineage.check(kept), Ok(()));
        assert!(lineage.check(lost).is_err());
        assert!(lineage.revision(11).0 >= lost.0 + JUMP_MIN);
    }

    #[test]
    fn old_gaps_are_merged_and_still_rejected() {
        let mut lineage = Lineage::default();
        for index in 1..1100 {
            lineage.renew(index * 10, index, Revision(0));
        }
        assert_eq!(lineage.gaps.len(), GAPS_MAX);
        assert!(lineage.check(Revision(15)).is_err());
    }
}
