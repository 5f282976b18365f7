//! `members`: one more peer joins the cluster, votes, is read through, and goes again: by its own, or it dies and is removed,
//! or it loses its disk and comes back first.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::process::Child;
use tokio::time::{Instant, sleep, timeout};

use super::{Setting, documents, sets};
use crate::client::{Call, Client};
use crate::history::Moment;
use crate::journal::Stay;
use crate::output;
use crate::peers::Guest;
use crate::random::Random;

/// Longest wait until the guest votes, while other things break, and until it is gone.
const CHANGE_MAX: Duration = Duration::from_mins(2);
/// Pause between two looks or tries.
const LOOK: Duration = Duration::from_millis(200);
/// Longest time that the guest stays once it votes, and that it is away.
const STAY_MAX: Duration = Duration::from_secs(5);
/// The registers' users have the numbers before this one.
const USER: usize = documents::CLIENTS + 2;

/// How a guest goes.
#[derive(Debug, Clone, Copy)]
enum Way {
    Leaves,
    Dies,
    LosesItsDisk,
}

/// Lets the guest come and go until told to stop; what has begun is finished.
pub(crate) async fn run(guest: Guest, setting: Setting) {
    let mut random = Random::of(setting.seed, 6000);
    let client = Client::of_guest(guest.address.clone(), &setting.client);
    let own = Setting { client, ..setting.clone() };
    let mut host = Host { guest, setting, own, child: None, settled: None, was_removed: false };
    while let Some(churn) = host.setting.churn().await {
        let way = match random.below(3) {
            0 => Way::Leaves,
            1 => Way::Dies,
            _ => Way::LosesItsDisk,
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
        host.setting.journal.open().stays.push(Stay { start, end, settled, how, problem });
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
    setting: Setting,
    /// A setting whose only peer is the guest.
    own: Setting,
    child: Option<Child>,
    /// As [`Stay::settled`], of the stay that goes on.
    settled: Option<(Moment, Moment)>,
    /// A removal outlasts the disk, so the guest returns only if it is told to join.
    was_removed: bool,
}

impl Host {
    async fn stay(&mut self, way: Way, rest: Duration) -> anyhow::Result<()> {
        self.arrive().await?;
        let arrived = self.setting.clock.now();
        let _stopped = self.setting.stop.run_until_cancelled(sleep(rest)).await;
        let _absent = self.setting.absence.clone().lock_owned().await;
        self.settled = Some((arrived, self.setting.clock.now()));
        match way {
            Way::Leaves => self.leave().await?,
            Way::Dies => self.die().await?,
            Way::LosesItsDisk => {
                self.die().await?;
                self.guest.wipe()?;
                self.arrive().await?;
                self.leave().await?;
            }
        }
        self.removed().await?;
        self.was_removed = true;
        self.guest.wipe()
    }

    /// Starts it, waits until it votes, and reads all that was acknowledged through it.
    async fn arrive(&mut self) -> anyhow::Result<()> {
        let asks_to_join = std::mem::take(&mut self.was_removed);
        self.child = Some(self.guest.spawn()?);
        let deadline = Instant::now() + CHANGE_MAX;
        while !self.votes().await {
            if let Some(child) = &mut self.child
                && let Some(status) = child.try_wait()?
            {
                bail!("the guest exited unexpectedly: {status}");
            }
            ensure!(Instant::now() < deadline, "the guest is not a voter after {CHANGE_MAX:?}");
            if asks_to_join {
                // It fails until the guest listens and finds a quorum.
                let call = Call::new("POST", "/api/cluster/join", "");
                let _response = self.own.client.call(0, call).await;
            }
            sleep(LOOK).await;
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
        let deadline = Instant::now() + CHANGE_MAX;
        loop {
            let call = Call::new("POST", "/api/cluster/leave", "");
            let answer = self.own.client.call(0, call).await;
            if answer.as_ref().is_ok_and(|answer| answer.status == 202) {
                break;
            }
            let said = answer.map(|answer| format!("{} {}", answer.status, answer.text()));
            ensure!(Instant::now() < deadline, "the guest cannot leave: {said:?}");
            sleep(LOOK).await;
        }
        let mut child = self.child.take().context("the guest is not running")?;
        let status =
            timeout(CHANGE_MAX, child.wait()).await.context("the guest does not exit")??;
        // With 1 where nobody could tell it in time whether it is out.
        let known = matches!(status.code(), Some(0 | 1));
        ensure!(known, "the guest that was told to leave exited with {status}");
        Ok(())
    }

    async fn die(&mut self) -> anyhow::Result<()> {
        let mut child = self.child.take().context("the guest is not running")?;
        child.kill().await.context("killing the guest")
    }

    /// Removes the guest, if it is still a member, and waits until every peer has said that it is gone. One peer is not
    /// enough: if it lags, it may not have heard of the guest yet.
    async fn removed(&self) -> anyhow::Result<()> {
        let (deadline, name) = (Instant::now() + CHANGE_MAX, &self.guest.address.name);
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
            sleep(LOOK).await;
        }
        Ok(())
    }
}
