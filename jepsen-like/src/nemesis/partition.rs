//! `partition`: links between peers are cut, in both directions or in one.

use std::time::Duration;

use tokio::time::Instant;

use super::{Begun, Mend, Target};
use crate::network::{Cut, Links};
use crate::peers::{PEERS, Peers};
use crate::random::Random;

/// What is cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shape {
    /// One peer from all others: with three peers, also halves.
    Alone(Target),
    /// One link: all peers reach a majority, and two do not reach each other.
    Ring(usize),
    /// One peer hears the others, and they do not hear it.
    Mute(Target),
    /// One peer is heard, and hears nobody.
    Deaf(Target),
    /// As [`Shape::Alone`], again and again, in turns of so long.
    Flapping(Target, Duration),
}

impl Shape {
    pub(crate) fn choose(random: &mut Random) -> Self {
        let (kind, target, peer) = (random.below(100), Target::choose(random), random.below(PEERS));
        let turn = Duration::from_millis(50) + random.up_to(Duration::from_millis(700));
        match kind {
            0..40 => Self::Alone(target),
            40..55 => Self::Ring(peer),
            55..70 => Self::Mute(target),
            70..85 => Self::Deaf(target),
            _ => Self::Flapping(target, turn),
        }
    }
}

/// Cuts what one peer sends, what it receives, or both.
fn cut_off(links: &mut Links, peer: usize, sends: bool, receives: bool, cut: Cut) {
    for (from, row) in links.iter_mut().enumerate() {
        for (to, link) in row.iter_mut().enumerate() {
            if (sends && from == peer) || (receives && to == peer) {
                link.cut = Some(cut);
            }
        }
    }
}

pub(super) fn begin(shape: Shape, peers: &Peers, leader: Option<usize>) -> Begun {
    let mut cut = Cut { since: Instant::now(), flaps: None };
    let (peer, (sends, receives), what) = match shape {
        Shape::Alone(target) => (target.chosen(leader), (true, true), "is cut off"),
        Shape::Mute(target) => (target.chosen(leader), (true, false), "is not heard by the others"),
        Shape::Deaf(target) => (target.chosen(leader), (false, true), "does not hear the others"),
        Shape::Flapping(target, turn) => {
            cut.flaps = Some(turn);
            (target.chosen(leader), (true, true), "is cut off, again and again")
        }
        Shape::Ring(first) => {
            let second = (first + 1) % PEERS;
            peers.network().change(|links| {
                for (from, to) in [(first, second), (second, first)] {
                    if let Some(link) = links.get_mut(from).and_then(|row| row.get_mut(to)) {
                        link.cut = Some(cut);
                    }
                }
            });
            let (first_name, second_name) = (peers.name(first), peers.name(second));
            let text = format!("{first_name} and {second_name} do not reach each other");
            return Begun { peers: vec![first, second], text, mend: Mend::Links };
        }
    };
    peers.network().change(|links| cut_off(links, peer, sends, receives, cut));
    let leads = if leader == Some(peer) { " (the leader)" } else { "" };
    let text = format!("{}{leads} {what}", peers.name(peer));
    Begun { peers: vec![peer], text, mend: Mend::Links }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_cut_off_in_the_directions_that_are_meant() {
        let cut = Cut { since: Instant::now(), flaps: None };
        for (ways, expected) in
            [((true, true), 4), ((true, false), 2), ((false, true), 2), ((false, false), 0)]
        {
            let mut links = Links::default();
            let (sends, receives) = ways;
            cut_off(&mut links, 1, sends, receives, cut);
            let between = |from: usize, to: usize| from != to && links[from][to].cut.is_some();
            let count = (0..PEERS)
                .flat_map(|from| (0..PEERS).map(move |to| (from, to)))
                .filter(|&(from, to)| between(from, to))
                .count();
            assert_eq!(count, expected, "{ways:?}");
            assert!(!between(0, 2) && !between(2, 0));
        }
    }
}
