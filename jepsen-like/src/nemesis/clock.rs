//! `clock`: the wall clock of one peer jumps, or runs at another speed, as seen by its process only (libfaketime).
//!
//! The monotonic clock, which measures durations, stays right, as it does on a machine whose time is set.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use super::{ActiveFault, Repair};
use crate::peers::Peers;
use crate::random::Random;

/// Where Debian has it.
const LIBRARY: &str = "faketime/libfaketime.so.1";
/// The content of the libfaketime file for a correct clock.
pub(crate) const NO_SKEW: &str = "+0";

/// A leap is this many times as long as a jump: up to twenty years.
const LEAP_FACTOR: i32 = 350_000;

/// What happens to a clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    /// Seconds: up to half an hour back, or two hours ahead, which is longer than sessions last.
    Jump(i32),
    /// Seconds: months to twenty years, as of a machine whose battery is empty.
    Leap(i32),
    /// It runs at so many tenths of its speed, and one more.
    Drift(usize),
}

impl Change {
    pub(crate) fn choose(random: &mut Random) -> Self {
        let (kind, by, speed) = (random.below(100), random.below(1800), random.below(30));
        let by = i32::try_from(by).unwrap_or(0) + 1;
        match kind {
            0..40 => Self::Jump(4 * by),
            40..80 => Self::Jump(-by),
            // Ahead three times of four: what is behind was always harmless.
            80..90 => Self::Leap(if by % 4 == 0 { -by } else { by } * LEAP_FACTOR),
            _ => Self::Drift(speed),
        }
    }
}

/// The library that changes a process's clock, if it is installed.
pub(crate) fn library() -> Option<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").ok()?.filter_map(Result::ok);
    let mut places = folders.map(|folder| folder.path().join(LIBRARY));
    places.find(|place| place.is_file())
}

/// What a process needs in its environment, so that the file of its clock counts.
pub(crate) fn environment(library: &Path, file: &Path) -> Vec<(&'static str, PathBuf)> {
    vec![
        ("LD_PRELOAD", library.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", file.to_owned()),
        // Seconds until the file is read again.
        ("FAKETIME_CACHE_DURATION", "1".into()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ("DONT_FAKE_MONOTONIC", "1".into()),
    ]
}

pub(super) fn set(peers: &Peers, peer: usize, text: &str) -> anyhow::Result<()> {
    let file = peers.clock_file(peer);
    // Renamed, so that no half of it is ever read.
    let new = file.with_extension("new");
    let write = std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, &file));
    write.with_context(|| format!("writing {}", file.display()))
}

pub(super) fn begin(peer: usize, change: Change, peers: &Peers) -> anyhow::Result<ActiveFault> {
    let name = peers.name(peer);
    let (file, text) = match change {
        Change::Jump(by) => (format!("{by:+}"), format!("the clock of {name} jumps by {by} s")),
        Change::Leap(by) => {
            (format!("{by:+}"), format!("the clock of {name} jumps by {} days", by / 86_400))
        }
        Change::Drift(tenths) => {
            let tenths = tenths + 1;
            let speed = format!("{}.{}", tenths / 10, tenths % 10);
            (format!("+0 x{speed}"), format!("the clock of {name} runs {speed} times as fast"))
        }
    };
    set(peers, peer, &file)?;
    Ok(ActiveFault { peers: vec![peer], text, repair: Repair::Clock(peer) })
}
