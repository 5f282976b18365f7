//! The demo at a terminal: traffic as it flows, and keys that disturb it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::Instant;

use super::peers::Api;
use super::screen::Screen;
use super::traffic::{Counts, Traffic};
use super::{Demo, service};

/// Between two pictures.
const FRAME: Duration = Duration::from_millis(250);
/// Rates are those of this many pictures.
const FRAMES: usize = 8;
/// Between two questions for the new leader.
const LOOK: Duration = Duration::from_millis(10);
/// Longest wait for one.
const LEADER_MAX: Duration = Duration::from_secs(15);
/// Requests a second for each block of a bar.
const BLOCK: f64 = 5.0;
const KEYS: &str = "k kill the leader   r bring peers back   b break or fix a server   c change the route   q quit";

/// What an operation has to tell when it is done.
type Operation = BoxFuture<'static, String>;

struct Live<'a> {
    demo: &'a mut Demo,
    traffic: Traffic,
    leader: Option<String>,
    /// The last counts, the newest at the end, with their times.
    past: Vec<(Instant, Counts)>,
    running: FuturesUnordered<Operation>,
    /// Only the last server is in the service.
    narrowed: bool,
}

/// Runs until somebody ends it.
pub(super) async fn run(demo: &mut Demo, ends: &mut [Signal; 2]) -> anyhow::Result<()> {
    let peers: Vec<_> = demo.peers.all().iter().map(|peer| (peer.name, peer.web.clone())).collect();
    let traffic = Traffic::start(&peers, &demo.tasks)?;
    let mut live = Live {
        demo,
        traffic,
        leader: None,
        past: Vec::new(),
        running: FuturesUnordered::new(),
        narrowed: false,
    };
    let mut resized = signal(SignalKind::window_change())?;
    let mut keys = Screen::keys()?;
    let mut screen = Screen::start();
    let mut staying = Vec::new();
    let mut frame = tokio::time::interval(FRAME);
    let [interrupt, terminate] = ends;
    loop {
        tokio::select! {
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
            _ = resized.recv() => screen.measure(),
            Some(key) = keys.recv() => match key {
                b'q' => break,
                key => staying.extend(live.pressed(key).await),
            },
            Some(told) = live.running.next(), if !live.running.is_empty() => staying.push(told),
            (name, status) = live.demo.peers.ended() => {
                staying.push(format!("{name} exited ({status}): r brings it back"));
            }
            _ = frame.tick() => {
                live.look().await;
                screen.draw(&std::mem::take(&mut staying), &live.picture());
            }
        }
    }
    screen.draw(&[outcome(&live.traffic.counts())], &[]);
    Ok(())
}

/// The line that matters.
fn outcome(counts: &Counts) -> String {
    let elsewhere = match counts.elsewhere {
        0 => String::new(),
        number => format!("; {} took a second peer", grouped(number)),
    };
    format!("{} of {} requests failed{elsewhere}", grouped(counts.failed), grouped(counts.requests))
}

/// A number with commas.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The first answer that names a leader other than `last`.
async fn next_leader(peers: &[Api], last: &str) -> Option<String> {
    for peer in peers {
        if let Some(leader) = peer.leader().await.filter(|leader| leader != last) {
            return Some(leader);
        }
    }
    None
}

impl Live<'_> {
    /// APIs of the peers that run.
    fn apis(&self) -> Vec<Api> {
        let running = self.demo.peers.all().iter().filter(|peer| peer.is_running());
        running.map(|peer| peer.api.clone()).collect()
    }

    /// Asks who leads, and keeps the counts for the rates.
    async fn look(&mut self) {
        self.leader = next_leader(&self.apis(), "").await;
        self.past.push((Instant::now(), self.traffic.counts()));
        if self.past.len() > FRAMES {
            self.past.remove(0);
        }
    }

    /// Does what a key is for; what there is to tell at once.
    async fn pressed(&mut self, key: u8) -> Option<String> {
        match key {
            b'k' => self.kill().await,
            b'r' => Some(self.revive()),
            b'b' => self.break_or_mend().await,
            b'c' => self.change(),
            _ => None,
        }
    }

    async fn kill(&mut self) -> Option<String> {
        let leading = next_leader(&self.apis(), "").await;
        let leading = leading.as_deref().and_then(|name| self.demo.peers.find(name));
        let Some(peer) = leading.filter(|peer| peer.is_running()) else {
            return Some("no peer leads now: r brings back those that are gone".to_owned());
        };
        let (name, begun) = (peer.name, Instant::now());
        peer.kill().await;
        if self.demo.peers.living() < 2 {
            return Some(format!(
                "{name} is killed, one peer is left: it keeps serving, but accepts no changes until r brings back another"
            ));
        }
        let (peers, traffic) = (self.apis(), self.traffic.clone());
        self.running.push(Box::pin(async move {
            loop {
                if let Some(leader) = next_leader(&peers, name).await {
                    let took = begun.elapsed().as_secs_f64();
                    let outcome = outcome(&traffic.counts());
                    return format!(
                        "{name} killed: new leader {leader} after {took:.1} s; {outcome}"
                    );
                }
                if begun.elapsed() > LEADER_MAX {
                    return format!("{name} killed: no new leader after {LEADER_MAX:?}");
                }
                tokio::time::sleep(LOOK).await;
            }
        }));
        None
    }

    fn revive(&mut self) -> String {
        let mut back = Vec::new();
        for name in self.demo.peers.all().iter().map(|peer| peer.name).collect::<Vec<_>>() {
            let peer = self.demo.peers.find(name).filter(|peer| !peer.is_running());
            let Some(peer) = peer else { continue };
            match peer.start() {
                Ok(()) => back.push(name),
                Err(error) => return format!("{error:#}"),
            }
        }
        match back.as_slice() {
            [] => "all peers run".to_owned(),
            back => format!("{} started again: it catches up by itself", back.join(" and ")),
        }
    }

    async fn break_or_mend(&mut self) -> Option<String> {
        let broken = self.demo.samples.iter_mut().find(|sample| !sample.is_running());
        if let Some(sample) = broken {
            return Some(match sample.mend().await {
                Ok(()) => format!("{} responds again", sample.name),
                Err(error) => format!("{} cannot be fixed: {error:#}", sample.name),
            });
        }
        let sample = self.demo.samples.first_mut()?;
        sample.break_down();
        Some(format!("{} is broken: its requests go to the other server", sample.name))
    }

    /// Puts one server or all into the service, through a peer that need not lead.
    fn change(&mut self) -> Option<String> {
        self.narrowed = !self.narrowed;
        let first = usize::from(self.narrowed);
        let samples = self.demo.samples.get(first..).unwrap_or_default();
        let body = service(samples).to_string();
        let names: Vec<&str> = samples.iter().map(|sample| sample.name).collect();
        let what = format!("requests go to {}", names.join(" and "));
        let peers = self.demo.peers.all().iter().filter(|peer| peer.is_running());
        let peer = peers.min_by_key(|peer| self.leader.as_deref() == Some(peer.name))?;
        let (name, api) = (peer.name, peer.api.clone());
        self.running.push(Box::pin(async move {
            let begun = Instant::now();
            let path = "/api/config/http/services/colours?wait=all";
            match api.call("PUT", path, Some(&body)).await {
                Ok((200..300, _)) => {
                    let took = begun.elapsed().as_millis();
                    format!("changed through {name}, active on all after {took} ms: {what}")
                }
                Ok((status, body)) => {
                    format!("not changed: {name} returned {status} {}", body.trim())
                }
                Err(error) => format!("not changed: {error:#}"),
            }
        }));
        None
    }

    fn picture(&self) -> Vec<String> {
        let counts = self.traffic.counts();
        let Some((since, before)) = self.past.first() else { return Vec::new() };
        let seconds = since.elapsed().as_secs_f64().max(FRAME.as_secs_f64());
        let rate = |now: Option<&u64>, before: Option<&u64>| {
            (now.copied().unwrap_or(0) - before.copied().unwrap_or(0)) as f64 / seconds
        };
        let row = |name: &str, state: &str, rate: f64| {
            let bar: String =
                (0..40).take_while(|block| f64::from(*block) * BLOCK < rate).map(|_| '█').collect();
            format!("  {name:<8}{state:<9}{rate:>4.0}/s {bar}")
        };
        let mut lines = vec![String::new()];
        for peer in self.demo.peers.all() {
            let state = match (peer.is_running(), self.leader.as_deref() == Some(peer.name)) {
                (false, _) => "killed",
                (true, true) => "leader",
                (true, false) => "",
            };
            let rate = rate(counts.peers.get(peer.name), before.peers.get(peer.name));
            lines.push(row(peer.name, state, rate));
        }
        lines.push(String::new());
        let of = |counts: &BTreeMap<String, u64>, name: &str| counts.get(name).copied();
        for sample in &self.demo.samples {
            let state = if sample.is_running() { "" } else { "broken" };
            let now = of(&counts.servers, sample.name);
            let rate = rate(now.as_ref(), of(&before.servers, sample.name).as_ref());
            lines.push(row(sample.name, state, rate));
        }
        lines.extend([
            String::new(),
            format!("  {}", outcome(&counts)),
            String::new(),
            KEYS.to_owned(),
        ]);
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_that_matters_has_all_numbers() {
        let counts = Counts { requests: 12_480, ..Counts::default() };
        assert_eq!(outcome(&counts), "0 of 12,480 requests failed");
        let counts = Counts { requests: 1_234_567, failed: 999, elsewhere: 3, ..Counts::default() };
        assert_eq!(outcome(&counts), "999 of 1,234,567 requests failed; 3 took a second peer");
    }
}
