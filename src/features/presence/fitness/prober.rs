//! Probes the entry points of the other members, on the path that clients take.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pontoon_entrypoint::probe::{NOT_SERVING, REQUEST, SERVING};
use socket2::SockRef;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep};

use super::report::{Outcome, Probed, Report};
use crate::peers::Peers;

/// Bounds the sockets in use, which come out of the descriptors that the connection limit leaves.
const TARGETS_MAX: usize = 256;
/// A target that has never passed is tried in this many rounds, and then in one of as many, to spare firewall logs.
const UNPROVEN_ROUNDS: u32 = 15;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) address: SocketAddr,
    pub(super) peer: String,
    run: u64,
}

/// The state between rounds of probes.
pub(super) struct Prober {
    /// Rounds since the last pass.
    failures: BTreeMap<Target, u32>,
    /// What has ever passed. A floating address stays proven when it moves.
    proven: BTreeSet<SocketAddr>,
}

impl Prober {
    /// Continues from the last report of the process that this one replaces.
    pub(super) fn new(inherited: &Report) -> Self {
        let mut prober = Self { failures: BTreeMap::new(), proven: BTreeSet::new() };
        for (peer, probed) in &inherited.probes {
            for (address, outcome) in &probed.outcomes {
                let target = Target { address: *address, peer: peer.clone(), run: probed.run };
                prober.failures.insert(target, u32::from(!outcome.has_passed()));
                prober.proven.extend((*outcome != Outcome::NeverPassed).then_some(*address));
            }
        }
        prober
    }

    /// The targets of the next round.
    pub(super) fn begin(&mut self, peers: &Peers, now: Instant) -> Vec<Target> {
        let earlier = std::mem::take(&mut self.failures);
        for target in targets(peers, now).into_iter().take(TARGETS_MAX) {
            let failures = earlier.get(&target).copied().unwrap_or(0);
            self.failures.insert(target, failures);
        }
        if self.proven.len() > 4 * TARGETS_MAX {
            self.proven.retain(|address| self.failures.keys().any(|it| it.address == *address));
        }
        let due = self.failures.iter().filter(|(target, failures)| {
            self.proven.contains(&target.address)
                || **failures < UNPROVEN_ROUNDS
                || failures.is_multiple_of(UNPROVEN_ROUNDS)
        });
        due.map(|(target, _)| target.clone()).collect()
    }

    /// Takes the probes that have passed, and returns [`Report::probes`].
    pub(super) fn finish(
        &mut self,
        passed: &BTreeMap<Target, Outcome>,
    ) -> BTreeMap<String, Probed> {
        self.proven.extend(passed.keys().map(|target| target.address));
        let mut report = BTreeMap::<String, Probed>::new();
        for (target, failures) in &mut self.failures {
            let reply = passed.get(target).copied();
            *failures = if reply.is_some() { 0 } else { failures.saturating_add(1) };
            let outcome = match (reply, self.proven.contains(&target.address), *failures) {
                (Some(outcome), ..) => outcome,
                (None, true, 1) => Outcome::Pending,
                (None, true, _) => Outcome::Failed,
                (None, false, 1) => continue,
                (None, false, _) => Outcome::NeverPassed,
            };
            let probed = report.entry(target.peer.clone()).or_default();
            probed.run = target.run;
            probed.outcomes.insert(target.address, outcome);
        }
        report
    }
}

/// Silent members are probed too: a peer that is cut off must know whether they still serve.
fn targets(peers: &Peers, now: Instant) -> BTreeSet<Target> {
    let silent = peers.silent(now).filter_map(|(name, report)| Some((name, report?, true)));
    let members: Vec<_> =
        peers.alive(now).map(|(name, report)| (name, report, false)).chain(silent).collect();
    // An anycast address, or that of a shared NAT, leads to no peer in particular.
    let is_shared =
        |ip: IpAddr| members.iter().filter(|(_, it, _)| it.addresses.contains(&ip)).count() > 1;
    let mut found = BTreeSet::new();
    for (name, report, is_silent) in members.iter().filter(|(name, ..)| *name != peers.name) {
        for address in report.fitness.addresses.values().flat_map(|it| &it.targets) {
            let ip = address.ip();
            if !is_shared(ip) && (!is_silent || report.addresses.contains(&ip)) {
                found.insert(Target {
                    address: *address,
                    peer: (*name).to_owned(),
                    run: report.run,
                });
            }
        }
    }
    found
}

/// The outcome if the probe passes. A second attempt covers a lost packet.
///
/// A failure always takes the whole timeout. Otherwise a peer without a route would accuse the others before they notice it.
pub(super) async fn probe(address: SocketAddr, timeout: Duration) -> Option<Outcome> {
    let second = async {
        sleep(timeout / 2).await;
        attempt(address).await
    };
    tokio::select! {
        biased;
        Ok(outcome) = attempt(address) => Some(outcome),
        Ok(outcome) = second => Some(outcome),
        () = sleep(timeout) => None,
    }
}

async fn attempt(address: SocketAddr) -> io::Result<Outcome> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Linux then holds back the handshake's last packet for the request, which is thus queued before the peer accepts.
    SockRef::from(&socket).set_tcp_quickack(false)?;
    let mut stream = socket.connect(address).await?;
    stream.write_all(REQUEST).await?;
    let mut reply = [0_u8; SERVING.len()];
    stream.read_exact(&mut reply).await?;
    match reply {
        SERVING => Ok(Outcome::Serving),
        NOT_SERVING => Ok(Outcome::NotServing),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
