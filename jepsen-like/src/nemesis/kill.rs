//! `kill`: kill -9 of peers at moments that the seed chooses, also while they start, then a restart.
//!
//! SIGKILL ends a process between any two instructions, but the kernel still writes what it was given. `power` is the fault
//! where it does not.

use super::{ActiveFault, Repair, minority, names};
use crate::peers::Peers;
use crate::random::Random;

/// Who is killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victims {
    /// The leader; this peer, where none is known.
    Leader {
        or: usize,
    },
    One(usize),
    /// As many as may fail, from this one on.
    Minority(usize),
    /// All but one, so that there is no quorum.
    AllBut(usize),
    All,
}

impl Victims {
    pub(crate) fn choose(random: &mut Random, peers: usize) -> Self {
        let (kind, peer) = (random.below(100), random.below(peers));
        match kind {
            0..40 => Self::Leader { or: peer },
            40..60 => Self::One(peer),
            60..80 => Self::Minority(peer),
            80..92 => Self::AllBut(peer),
            _ => Self::All,
        }
    }

    pub(super) fn chosen(self, leader: Option<usize>, peers: usize) -> Vec<usize> {
        match self {
            Self::Leader { or } => vec![leader.unwrap_or(or)],
            Self::One(peer) => vec![peer],
            Self::Minority(first) => minority(first, peers),
            Self::AllBut(spared) => (0..peers).filter(|&peer| peer != spared).collect(),
            Self::All => (0..peers).collect(),
        }
    }
}

pub(super) async fn begin(
    victims: Victims,
    peers: &mut Peers,
    leader: Option<usize>,
) -> anyhow::Result<ActiveFault> {
    let victims = victims.chosen(leader, peers.count());
    peers.poll()?;
    let others_up = peers.all_up();
    peers.kill(&victims).await?;
    let leads = leader.is_some_and(|leader| victims.contains(&leader));
    let text = format!(
        "killed {}{}{}",
        names(peers, &victims),
        if leads { " (with the leader)" } else { "" },
        if others_up { "" } else { " while peers were starting" },
    );
    Ok(ActiveFault { peers: victims.clone(), text, repair: Repair::Start(victims) })
}
