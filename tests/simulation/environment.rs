//! The conditions that hold for a whole run: how many peers, how far apart, and how slow.

use std::time::Duration;

use crate::network::Path;
use crate::time::{Dice, millis, ms};

/// 2 Mbit/s.
pub(crate) const THIN_LINK: u32 = 250_000;

#[derive(Debug, Clone)]
pub(crate) struct Environment {
    pub(crate) peers: usize,
    /// The longest one.
    pub(crate) round_trip: Duration,
    /// Otherwise each pair of peers has its own, up to `round_trip`.
    pub(crate) equidistant: bool,
    pub(crate) bytes_per_second: Option<u32>,
    pub(crate) loss: f64,
    /// The longest sync of each peer's disk.
    pub(crate) syncs: Vec<Duration>,
    pub(crate) snapshot_threshold: u64,
    /// None: it adapts.
    pub(crate) election_timeout: Option<Duration>,
}

impl Environment {
    pub(crate) fn choose(dice: &Dice) -> Self {
        let peers = dice.pick(&[3, 3, 5]);
        let sync = ms(dice.pick(&[2, 2, 2, 20, 100, 500]));
        let all_alike = dice.chance(0.6);
        let sync_of = |_| if all_alike || dice.chance(0.4) { sync } else { ms(2) };
        Self {
            peers,
            round_trip: ms(dice.pick(&[0, 0, 20, 80, 160, 300])),
            equidistant: dice.chance(0.5),
            bytes_per_second: dice.pick(&[None, Some(5_000_000), Some(THIN_LINK)]),
            loss: dice.pick(&[0.0, 0.0, 0.0, 0.001]),
            syncs: (0..peers).map(sync_of).collect(),
            snapshot_threshold: dice.pick(&[20, 50, 200, 10_000]),
            election_timeout: None,
        }
    }

    pub(crate) fn paths(&self, dice: &Dice) -> Vec<Vec<Path>> {
        let mut paths = vec![vec![Path::default(); self.peers]; self.peers];
        let longest = millis(self.round_trip) / 2;
        for (one, other) in self.pairs().filter(|(one, other)| one < other) {
            let delay = dice.ms(if self.equidistant { longest } else { 0 }..=longest);
            let Self { bytes_per_second, loss, .. } = *self;
            let path = Path { delay, bytes_per_second, loss, cut: None };
            (paths[one][other], paths[other][one]) = (path, path);
        }
        paths
    }

    /// Each direction between two peers.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let peers = self.peers;
        let all = (0..peers).flat_map(move |from| (0..peers).map(move |to| (from, to)));
        all.filter(|(from, to)| from != to)
    }

    /// The longest sync of any disk.
    pub(crate) fn sync(&self) -> Duration {
        self.syncs.iter().copied().max().unwrap_or_default()
    }

    /// The most that the election timeout is documented to adapt to. Liveness deadlines are multiples of it.
    pub(crate) fn election(&self) -> Duration {
        self.election_timeout.unwrap_or(ms(500) + 3 * self.round_trip + 5 * self.sync())
    }

    /// turmoil moves data between hosts once a tick, which adds up to this much to each delay.
    pub(crate) fn tick(&self) -> Duration {
        if self.round_trip > ms(50) { ms(10) } else { ms(5) }
    }
}
