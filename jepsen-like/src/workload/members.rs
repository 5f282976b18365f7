//! `members`: a temporary member, the guest, joins, becomes a voter and serves reads. Then it leaves, or is killed and
//! removed, or first loses its disk and rejoins.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::process::Child;
use tokio::time::{Instant, sleep, timeout};

use super::{RunContext, documents, sets};
use crate::client::{Call, Client};
use crate::history::Timestamp;
use crate::journal::GuestMembership;
use crate::output;
use crate::peers::Guest;
use crate::random::Random;

/// How long the guest's promotion or removal may take during faults.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(2);
/// The interval between two polls or attempts.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longest time that the guest stays once it votes, and that it is away.
const STAY_MAX: Duration = Duration::from_secs(5);
/// The registers' users have the numbers before this one.
const USER: usize = documents::CLIENTS + 2;

/// How the guest leaves the cluster.
#[derive(Debug, Clone, Copy)]
enum Departure {
    Leaves,
    Dies,
    LosesItsDisk,
}

/// Lets the guest come and go until told to stop; what has begun is finished.
pub(crate) async fn run(guest: Guest, setting: RunContext) {
    let mut random = Random::for_client(setting.seed, 6000);
    let client = Client::for_guest(guest.address.clone(), &setting.client);
    let own = RunContext { client, ..setting.clone() };
    let mut host = Host { guest, setting, own, child: None, settled: None, was_removed: false };
    while let Some(churn) = host.setting.churn().await {
        let way = match random.below(3) {
            0 => Departure::Leaves,
            1 => Departure::Dies,
            _ => Departure::LosesItsDisk,
        };
        let (rest, away) = (random.up_to(STAY_MAX), random.up_to(STAY_MAX));
        let start = host.setting.clock.now();
        let stayed = host.stay(way, rest).await;
        let problem = stayed.err().map(|error| format!("{error:#}"));
        if let Some(problem) = &problem {
            output::progress(host.setting.clock.now(), &format!("a guest is stuck: {problem}"));
        }
        let (end, broken) = (host.setting.clock.now(), problem.is_some());
        let (how, settled) = (format!("{way:?}"), host.settled.take());
        host.setting.journal.open().stays.push(GuestMembership {
            start,
            end,
            settled,
            how,
            problem,
        });
        drop(churn);
        if broken {
            // Its logs are worth more than another try.
            break;
        }
        let _stopped = host.setting.stop.run_until_cancelled(sleep(away)).await;
    }
}

struct Host {
    guest: Guest,
    /// Of the peers.
    setting: RunContext,
    /// A setting whose only peer is the guest.
    own: RunContext,
    child: Option<Child>,
    /// As [`GuestMembership::settled`], of the stay that goes on.
    settled: Option<(Timestamp, Timestamp)>,
    /// A removal outlasts the disk, so the guest returns only if it is told to join.
    was_removed: bool,
}

impl Host {
    async fn stay(&mut self, way: Departure, rest: Duration) -> anyhow::Result<()> {
        self.join().await?;
        let arrived = self.setting.clock.now();
        let _stopped = self.setting.stop.run_until_cancelled(sleep(rest)).await;
        let _absent = self.setting.absence.clone().lock_owned().await;
        self.settled = Some((arrived, self.setting.clock.now()));
        match way {
            Departure::Leaves => self.leave().await?,
            Departure::Dies => self.kill().await?,
            Departure::LosesItsDisk => {
                self.kill().await?;
                self.guest.wipe()?;
                self.join().await?;
                self.leave().await?;
            }
        }
        self.removed().await?;
        self.was_removed = true;
        self.guest.wipe()
    }

    /// Starts it, waits until it votes, and reads all that was acknowledged through it.
    async fn join(&mut self) -> anyhow::Result<()> {
        let asks_to_join = std::mem::take(&mut self.was_removed);
        self.child = Some(self.guest.spawn()?);
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        while !self.votes().await {
            if let Some(child) = &mut self.child
                && let Some(status) = child.try_wait()?
            {
                bail!("the guest exited unexpectedly: {status}");
            }
            ensure!(Instant::now() < deadline, "the guest is not a voter after {CHANGE_TIMEOUT:?}");
            if asks_to_join {
                // It fails until the guest listens and finds a quorum.
                let call = Call::new("POST", "/api/cluster/join", "");
                let _response = self.own.client.call(0, call).await;
            }
            sleep(POLL_INTERVAL).await;
        }
        let mut user = documents::User::new(USER, self.own.clone());
        for register in 0..documents::REGISTERS {
            let mut operation = user.read(0, register).await;
            operation.peer = self.setting.peers();
            self.setting.journal.open().operations.push(operation);
        }
        // Where there is no quorum at the moment, there is nothing to compare.
        let _read = sets::read(0, &self.own).await;
        Ok(())
    }

    async fn votes(&self) -> bool {
        let members = self.own.client.members(0).await.unwrap_or_default();
        members.iter().any(|(name, role)| *name == self.guest.address.name && role == "voter")
    }

    /// It is told to leave, and ends.
    async fn leave(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        loop {
            let call = Call::new("POST", "/api/cluster/leave", "");
            let answer = self.own.client.call(0, call).await;
            if answer.as_ref().is_ok_and(|answer| answer.status == 202) {
                break;
            }
            let said = answer.map(|answer| format!("{} {}", answer.status, answer.text()));
            ensure!(Instant::now() < deadline, "the guest cannot leave: {said:?}");
            sleep(POLL_INTERVAL).await;
        }
        let mut child = self.child.take().context("the guest is not running")?;
        let status =
            timeout(CHANGE_TIMEOUT, child.wait()).await.context("the guest does not exit")??;
        // With 1 where nobody could tell it in time whether it is out.
        let known = matches!(status.code(), Some(0 | 1));
        ensure!(known, "the guest that was told to leave exited with {status}");
        Ok(())
    }

    async fn kill(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().context("the guest is not running")?;
        child.kill().await.context("killing the guest")
    }

    /// Removes the guest, if it is still a member, and waits until every peer has said that it is gone. One peer is not
    /// enough: if it lags, it may not have heard of the guest yet.
    async fn removed(&self) -> anyhow::Result<()> {
        let (deadline, name) = (Instant::now() + CHANGE_TIMEOUT, &self.guest.address.name);
        let target = format!("/api/cluster/remove?name={name}");
        let (client, mut confirmed) = (&self.setting.client, BTreeSet::new());
        for peer in (0..self.setting.peers()).cycle() {
            let response = match client.members(peer).await {
                Ok(members) if members.iter().all(|(one, _)| one != name) => {
                    confirmed.insert(peer);
                    if confirmed.len() == self.setting.peers() {
                        break;
                    }
                    continue;
                }
                Ok(_) => {
                    confirmed.clear();
                    let response = client.call(peer, Call::new("POST", &target, "")).await;
                    format!("{:?}", response.map(|response| (response.status, response.text())))
                }
                Err(error) => format!("{error:?}"),
            };
            ensure!(Instant::now() < deadline, "the guest cannot be removed: {response}");
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
