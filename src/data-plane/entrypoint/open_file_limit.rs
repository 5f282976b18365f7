//! Raises the limit on open files, and derives the limits on client and upstream connections from it.

use pontoon_http::splice;
use pontoon_upstream::descriptors;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing::debug;

/// What we need beside connections: log, store, peers, files.
const RESERVED: u64 = 128;
/// There is one pipe for so many files: connections come first.
const FILES_PER_PIPE: u64 = 512;
/// More would only be memory: the tables of a million connections stay in reach.
const CONNECTIONS_MAX: u64 = 1_000_000;

/// How many connections of clients a core may hold, when each may need one to a server too. Raises the process's
/// soft limit to the hard one first, as Go programs do, and sets some aside for pipes and half for upstream connections.
pub(super) fn connections_max(cores: usize) -> usize {
    let files = raise_limit();
    let pipes = (files / FILES_PER_PIPE).min(splice::PIPES_MAX as u64);
    splice::limit(usize::try_from(pipes).unwrap_or(0));
    let half = (files.saturating_sub(RESERVED + 2 * pipes) / 2).max(16);
    descriptors::set_capacity(usize::try_from(half).unwrap_or(usize::MAX));
    let connections = half.min(CONNECTIONS_MAX);
    usize::try_from(connections).unwrap_or(usize::MAX).div_ceil(cores.max(1))
}

/// The limit on open files after it was raised as far as it goes.
fn raise_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
        debug!(%error, "the limit on open files cannot be raised");
    }
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_learned_and_shared_among_cores() {
        assert!(raise_limit() > 0);
        assert!(connections_max(1) >= connections_max(4));
        assert!(connections_max(1_000_000) >= 1);
    }
}
