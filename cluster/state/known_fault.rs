//! Faults that a build has on purpose, so that it is seen that the tests notice them: a test that never fails proves nothing.
//!
//! They are there only with the cargo feature `known-faults`, which no release has, and only one at a time: the one that
//! `PONTOON_KNOWN_FAULT` names.

/// A promise that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownFault {
    /// A follower starts an election without asking whether it could win.
    NoPreVote,
    /// A leader that no quorum answers keeps sending heartbeats.
    NoCheckQuorum,
    /// A peer believes its own wall clock, whatever the others say.
    TrustedClock,
    /// A write is acknowledged before it is on disk.
    AckBeforeSync,
    /// A read that should be linearizable shows what this peer happens to know.
    StaleRead,
    /// Learned sessions end by the clock of the peer that is asked, not by the log's.
    LocalExpiry,
    /// What was made in an older term is taken as if it were new.
    NoFence,
    /// The leader gives each share of a limit twice.
    DoubleLease,
    /// Leases of a quota with `onNoQuorum: deny` are kept in memory only, so a restarted peer has forgotten them.
    ForgetfulQuota,
}

#[cfg(feature = "known-faults")]
const NAMES: &[(&str, KnownFault)] = &[
    ("no-pre-vote", KnownFault::NoPreVote),
    ("no-check-quorum", KnownFault::NoCheckQuorum),
    ("trusted-clock", KnownFault::TrustedClock),
    ("ack-before-sync", KnownFault::AckBeforeSync),
    ("stale-read", KnownFault::StaleRead),
    ("local-expiry", KnownFault::LocalExpiry),
    ("no-fence", KnownFault::NoFence),
    ("double-lease", KnownFault::DoubleLease),
    ("forgetful-quota", KnownFault::ForgetfulQuota),
];

/// Whether this process has a fault.
#[cfg(feature = "known-faults")]
#[must_use]
pub fn has(fault: KnownFault) -> bool {
    static CHOSEN: std::sync::LazyLock<Option<KnownFault>> = std::sync::LazyLock::new(|| {
        let name = std::env::var("PONTOON_KNOWN_FAULT").ok()?;
        let chosen = NAMES.iter().find(|(known, _)| *known == name).map(|(_, fault)| *fault);
        tracing::warn!(name, ?chosen, "this build contains a deliberate fault");
        chosen
    });
    *CHOSEN == Some(fault)
}

/// Whether this process has a fault: never, as in every release.
#[cfg(not(feature = "known-faults"))]
#[must_use]
pub const fn has(_: KnownFault) -> bool {
    false
}
