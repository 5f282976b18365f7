//! `plugin` and `firewall`: sends requests through a mandatory middleware while its options change.
//!
//! The upstream records requests that bypassed it, so that they count even if the client gets no response.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::RunContext;
use super::traffic::RESPONSE_TIMEOUT;
use crate::client::Call;
use crate::history::Loss;
use crate::http::{Connection, Request};
use crate::journal::GuardResults;
use crate::random::Random;
use crate::server::{self, ReceivedRequest};

/// Longest pause between two requests of a user, and between two changes of the options.
const PAUSE_MAX: Duration = Duration::from_millis(200);
const CHANGE_MAX: Duration = Duration::from_secs(10);
/// Longest wait until a new cluster serves through the middleware.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// The word that the firewall refuses.
const FORBIDDEN: &str = "contraband";

/// A middleware that each request has to pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Guard {
    Plugin,
    Firewall,
}

impl Guard {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Plugin => "plugin",
            Self::Firewall => "firewall",
        }
    }

    /// Each `version` does the same, and has to be built anew.
    fn middleware(self, version: usize) -> Value {
        match self {
            Self::Plugin => json!({ "plugin": { "mark": { "version": version } } }),
            Self::Firewall => json!({ "plugin": { "coraza": { "directives": [
                "SecRuleEngine On",
                "SecRequestBodyAccess On",
                r#"SecRule REQUEST_HEADERS:Content-Type "@contains json" "id:1,phase:1,pass,nolog,ctl:requestBodyProcessor=JSON""#,
                format!(
                    r#"SecRule ARGS|REQUEST_HEADERS:X-Mark "@contains {FORBIDDEN}" "id:2,phase:2,deny,status:403,msg:'version {version}'""#
                ),
            ] } } }),
        }
    }

    /// Why this request should not have reached the server.
    fn breach(self, asked: &ReceivedRequest) -> Option<String> {
        let (target, mark) = (asked.target.as_str(), asked.header("x-mark").unwrap_or_default());
        let body = String::from_utf8_lossy(&asked.body);
        let breached = match self {
            Self::Plugin => mark != target,
            Self::Firewall => [target, mark, &body].iter().any(|part| part.contains(FORBIDDEN)),
        };
        breached.then(|| format!("`{target}` with the mark `{mark}` and the body `{body}`"))
    }

    fn random(self, user: usize, setting: &RunContext) -> Random {
        Random::for_client(
            setting.seed,
            8000 + self as u64 * 100 + u64::try_from(user).unwrap_or(0),
        )
    }
}

/// Writes the plugin into `folder`; gives what declares it in the startup configuration.
pub(crate) fn startup(folder: &Path) -> anyhow::Result<String> {
    let (wasm, path) = (wat::parse_str(include_str!("mark.wat"))?, folder.join("mark.wasm"));
    std::fs::write(&path, &wasm).with_context(|| format!("writing {}", path.display()))?;
    let plugin = json!({
        "source": std::path::absolute(path)?.display().to_string(),
        "hash": sha256(&wasm),
        // A peer may be made to stand still in the middle of a call, for longer than the default.
        "settings": { "timeout": format!("{}s", RESPONSE_TIMEOUT.as_secs()) },
    });
    Ok(format!("experimental: {}\n", json!({ "plugins": { "mark": plugin } })))
}

/// Starts the server, puts the middleware before it, and waits until each peer serves through it.
pub(crate) async fn set_up(
    guard: Guard,
    servers: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let (journal, clock) = (setting.journal.clone(), setting.clock);
    let none = vec![0; setting.peers()];
    let seen = GuardResults { served: none.clone(), refused: none, ..GuardResults::default() };
    journal.open().guarded.insert(guard, seen);
    let answer = move |asked: &ReceivedRequest| {
        if let Some(breach) = guard.breach(asked) {
            journal.open().guarded.entry(guard).or_default().breaches.push((clock.now(), breach));
        }
        asked.target.clone().into_bytes()
    };
    let url = format!("http://{}", server::start(servers, answer).await?);
    let service = json!({ "loadBalancer": { "servers": [{ "url": url }] } });
    setting.client.route(guard.name(), &guard.middleware(0), &service).await?;
    let deadline = Instant::now() + READY_TIMEOUT;
    for peer in 0..setting.peers() {
        let mut user = User::new(guard, peer, setting.clone());
        while let Err(error) = user.request(false).await {
            ensure!(Instant::now() < deadline, "{} of peer {}: {error:#}", guard.name(), peer + 1);
            sleep(PAUSE_MAX).await;
        }
    }
    Ok(())
}

/// Starts a user of each peer, and one who changes the options.
pub(crate) fn start(guard: Guard, tasks: &mut JoinSet<()>, setting: &RunContext) {
    for peer in 0..setting.peers() {
        tasks.spawn(User::new(guard, peer, setting.clone()).run());
    }
    tasks.spawn(change(guard, setting.clone()));
}

async fn change(guard: Guard, setting: RunContext) {
    let mut random = guard.random(setting.peers(), &setting);
    let target = format!("/api/config/http/middlewares/{}", guard.name());
    let mut version = 0;
    while setting.stop.run_until_cancelled(sleep(random.up_to(CHANGE_MAX))).await.is_some() {
        version += 1;
        let body = guard.middleware(version).to_string();
        // Whether it comes or not, no request may get around the middleware.
        drop(
            setting
                .client
                .call(random.below(setting.peers()), Call::new("PUT", &target, &body))
                .await,
        );
    }
}

struct User {
    guard: Guard,
    peer: usize,
    random: Random,
    setting: RunContext,
    /// Of the last request.
    sent: Option<Instant>,
}

impl User {
    fn new(guard: Guard, peer: usize, setting: RunContext) -> Self {
        Self { guard, peer, random: guard.random(peer, &setting), setting, sent: None }
    }

    async fn run(mut self) {
        let (RunContext { clock, journal, stop, .. }, peer) = (self.setting.clone(), self.peer);
        while stop.run_until_cancelled(sleep(self.random.up_to(PAUSE_MAX))).await.is_some() {
            let forbidden = self.guard == Guard::Firewall && self.random.percent(50);
            let start = clock.now();
            let answered = self.request(forbidden).await;
            let mut history = journal.open();
            let seen = history.guarded.entry(self.guard).or_default();
            let counts = if forbidden { &mut seen.refused } else { &mut seen.served };
            if let Err(error) = answered {
                let (sent, reason) = (self.sent.map(|sent| clock.at(sent)), format!("{error:#}"));
                seen.losses.push(Loss { peer, start, sent, end: clock.now(), reason });
            } else if let Some(count) = counts.get_mut(peer) {
                *count += 1;
            }
        }
    }

    /// One request, with the forbidden word in its query, a header, its body, or nowhere.
    async fn request(&mut self, forbidden: bool) -> anyhow::Result<()> {
        self.sent = None;
        let chosen = self.random.below(3);
        let word = |place| if forbidden && place == chosen { FORBIDDEN } else { "harmless" };
        let target = format!("/peer-{}/{}?word={}", self.peer + 1, self.random.next(), word(0));
        let (host, body) = (format!("{}.test", self.guard.name()), json!({ "word": word(1) }));
        let (body, headers) = (body.to_string().into_bytes(), [("X-Mark", word(2).to_owned())]);
        let request = Request {
            method: "POST",
            target: &target,
            host: &host,
            headers: &headers,
            body: &body,
        };
        let address = self.setting.client.peers.get(self.peer).context("there is no such peer")?;
        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut connection = Connection::open(&address.web, deadline).await?;
        let response = connection.send(&request, deadline).await;
        self.sent = connection.sent();
        let (status, text) = response.map(|response| (response.status, response.text()))?;
        let right = if forbidden { status == 403 } else { status == 200 && text == target };
        ensure!(right, "returned {status} `{}` to `{target}`", text.trim_end());
        Ok(())
    }
}

/// The hash of a plugin in hexadecimal digits, as the configuration has it.
fn sha256(bytes: &[u8]) -> String {
    Sha256::digest(bytes).iter().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn breaches(guard: Guard, target: &str, mark: Option<&str>, body: &str) -> bool {
        let headers = mark.iter().map(|&mark| ("x-mark".to_owned(), mark.to_owned())).collect();
        guard
            .breach(&ReceivedRequest {
                source: ([127, 0, 0, 1], 1).into(),
                target: target.to_owned(),
                headers,
                body: body.into(),
            })
            .is_some()
    }

    #[test]
    fn the_server_notices_a_mark_that_is_missing_or_another_requests() {
        assert!(!breaches(Guard::Plugin, "/1", Some("/1"), ""));
        assert!(breaches(Guard::Plugin, "/1", Some("/2"), ""));
        assert!(breaches(Guard::Plugin, "/1", None, ""));
    }

    #[test]
    fn the_server_notices_the_forbidden_word_in_each_place() {
        assert!(!breaches(Guard::Firewall, "/", Some("a"), "b"));
        assert!(breaches(Guard::Firewall, FORBIDDEN, None, ""));
        assert!(breaches(Guard::Firewall, "/", Some(FORBIDDEN), ""));
        assert!(breaches(Guard::Firewall, "/", None, FORBIDDEN));
    }
}
