//! `partition`: links between peers are cut, in both directions or in one, or refused.

use std::time::Duration;

use tokio::time::Instant;

use super::{ActiveFault, Repair, Target, minority, names};
use crate::network::Cut;
use crate::peers::Peers;
use crate::random::Random;

/// What is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One peer from all others.
    Peer(Target, Barrier),
    /// The largest minority, from this peer on, from the majority.
    Halves(Target),
    /// One link: all peers reach a majority, and two do not reach each other.
    Ring(usize),
}

/// What stands between some peers and all others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Barrier {
    /// Nothing passes.
    Closed,
    /// They hear the others, and are not heard.
    Mute,
    /// They are heard, and hear nobody.
    Deaf,
    /// Closed and open in turns of so long.
    Flapping(Duration),
    /// A firewall rejects connections to and from them.
    Rejecting,
    /// A firewall rejects connections to them.
    RejectingInbound,
}

impl Shape {
    pub(crate) fn choose(random: &mut Random, peers: usize) -> Self {
        let (kind, target) = (random.below(100), Target::choose(random, peers));
        let peer = random.below(peers);
        let turn = Duration::from_millis(50) + random.up_to(Duration::from_millis(700));
        match kind {
            0..15 => Self::Peer(target, Barrier::Closed),
            15..25 => Self::Halves(target),
            25..35 => Self::Peer(target, Barrier::Rejecting),
            35..40 => Self::Peer(target, Barrier::RejectingInbound),
            40..55 => Self::Ring(peer),
            55..70 => Self::Peer(target, Barrier::Mute),
            70..85 => Self::Peer(target, Barrier::Deaf),
            _ => Self::Peer(target, Barrier::Flapping(turn)),
        }
    }
}

impl Barrier {
    /// Whether it cuts a direction whose sender, or whose receiver, is behind it.
    fn cuts(self, sender: bool, receiver: bool) -> bool {
        match self {
            Self::Closed | Self::Flapping(_) => sender || receiver,
            Self::Mute => sender,
            Self::Deaf => receiver,
            Self::Rejecting | Self::RejectingInbound => false,
        }
    }

    /// Puts it around each of `victims`; says what that means for them.
    pub(super) async fn raise(self, victims: &[usize], peers: &mut Peers) -> &'static str {
        let (network, behind) = (peers.network(), |peer| victims.contains(&peer));
        let flaps = if let Self::Flapping(turn) = self { Some(turn) } else { None };
        let cut = Some(Cut { since: Instant::now(), flaps });
        network.change_where(|from, to| self.cuts(behind(from), behind(to)), |link| link.cut = cut);
        if self == Self::Rejecting {
            network.change_where(|from, _| behind(from), |link| link.refused = true);
        }
        if matches!(self, Self::Rejecting | Self::RejectingInbound) {
            for &peer in victims {
                network.refuse(peer).await;
            }
        }
        match self {
            Self::Closed => "cut off",
            Self::Mute => "unable to send to the others",
            Self::Deaf => "unable to receive from the others",
            Self::Flapping(_) => "cut off repeatedly",
            Self::Rejecting => "all peer connections refused",
            Self::RejectingInbound => "inbound peer connections refused",
        }
    }
}

/// Cuts both directions of each link for which `chosen` is true in either.
pub(crate) fn sever(peers: &mut Peers, chosen: impl Fn(usize, usize) -> bool) {
    let cut = Some(Cut { since: Instant::now(), flaps: None });
    peers
        .network()
        .change_where(|from, to| chosen(from, to) || chosen(to, from), |link| link.cut = cut);
}

pub(super) async fn begin(shape: Shape, peers: &mut Peers, leader: Option<usize>) -> ActiveFault {
    let (victims, what) = match shape {
        Shape::Peer(target, barrier) => {
            let victims = vec![target.chosen(leader)];
            let what = barrier.raise(&victims, peers).await;
            (victims, what)
        }
        Shape::Halves(target) => {
            let victims = minority(target.chosen(leader), peers.count());
            sever(peers, |from, to| victims.contains(&from) && !victims.contains(&to));
            (victims, "cut off from the majority")
        }
        Shape::Ring(first) => {
            let second = (first + 1) % peers.count();
            sever(peers, |from, to| (from, to) == (first, second));
            (vec![first, second], "unable to reach each other")
        }
    };
    let leads = leader.is_some_and(|leader| victims.contains(&leader));
    let leads = if leads { " (with the leader)" } else { "" };
    let text = format!("{}{leads}: {what}", names(peers, &victims));
    ActiveFault { peers: victims, text, repair: Repair::Links }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_barrier_cuts_the_directions_that_are_meant() {
        for (barrier, sent, received) in [
            (Barrier::Closed, true, true),
            (Barrier::Mute, true, false),
            (Barrier::Deaf, false, true),
            (Barrier::Rejecting, false, false),
        ] {
            assert_eq!((barrier.cuts(true, false), barrier.cuts(false, true)), (sent, received));
            assert!(!barrier.cuts(false, false));
        }
    }
}
