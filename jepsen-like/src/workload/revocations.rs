//! `purges` and `logouts`: a user gets a cached page or a session, has it revoked, and then tries to use it at every peer.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::RunContext;
use super::traffic::RESPONSE_TIMEOUT;
use crate::client::Call;
use crate::history::Span;
use crate::http::{Request, Response, once};
use crate::identity_provider;
use crate::journal::{RevocationResults, Survivor};
use crate::random::Random;
use crate::server::{self, ReceivedRequest, Reply};

const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How many earlier revocations a client checks again, for peers that were down at the time.
const RECHECKED_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Revocation {
    Purge,
    Logout,
}

impl Revocation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Purge => "purges",
            Self::Logout => "logouts",
        }
    }
}

/// The pages that have changed at the server, and how often each was fetched.
pub(crate) type Pages = Arc<Mutex<HashMap<String, (bool, u64)>>>;

/// Starts the servers, and puts the middleware before them.
pub(crate) async fn set_up(
    kind: Revocation,
    servers: &mut JoinSet<()>,
    setting: &RunContext,
) -> anyhow::Result<()> {
    let pages = setting.pages.clone();
    let page = move |asked: &ReceivedRequest| {
        let mut pages = pages.lock();
        let (has_changed, fetches) = pages.entry(asked.target.clone()).or_default();
        *fetches += 1;
        let headers = format!("Cache-Control: max-age=300\r\nCache-Tag: {}\r\n", asked.target);
        Reply::Headed(headers, if *has_changed { "new" } else { "old" }.into())
    };
    let (address, plugin) = match kind {
        Revocation::Purge => (server::start(servers, page).await?, json!({ "httpCache": {} })),
        Revocation::Logout => {
            let options = identity_provider::start(servers).await?;
            (server::start(servers, |_| b"old".to_vec()).await?, json!({ "oidc": options }))
        }
    };
    let service =
        json!({ "loadBalancer": { "servers": [{ "url": format!("http://{address}") }] } });
    setting.journal.open().revoked.insert(kind, RevocationResults::default());
    setting.client.route(kind.name(), &json!({ "plugin": plugin }), &service).await
}

pub(crate) fn start(kind: Revocation, tasks: &mut JoinSet<()>, setting: &RunContext) {
    for peer in 0..setting.peers() {
        let random = Random::for_client(setting.seed, 9000 + kind as u64 * 100 + peer as u64);
        tasks.spawn(User { kind, peer, random, setting: setting.clone() }.run());
    }
}

/// What gives access until it is revoked.
struct Access {
    target: String,
    cookie: String,
}

struct Acknowledged {
    access: Access,
    during: Span,
    /// The peers that the acknowledgement vouches for.
    peers: Vec<usize>,
}

struct User {
    kind: Revocation,
    peer: usize,
    random: Random,
    setting: RunContext,
}

impl User {
    async fn run(mut self) {
        let (stop, mut past) = (self.setting.stop.clone(), VecDeque::new());
        while stop.run_until_cancelled(sleep(self.random.up_to(PAUSE_MAX))).await.is_some() {
            let name = self.random.next();
            // An attempt that fails promises nothing.
            if let Some(Ok(acknowledged)) = stop.run_until_cancelled(self.revoke(name)).await {
                self.try_everywhere(&acknowledged).await;
                past.truncate(RECHECKED_MAX - 1);
                past.push_front(acknowledged);
            }
            if let Some(earlier) = past.get(self.random.below(RECHECKED_MAX)) {
                stop.run_until_cancelled(self.try_everywhere(earlier)).await;
            }
        }
    }

    fn record(&self, change: impl FnOnce(&mut RevocationResults)) {
        change(self.setting.journal.open().revoked.entry(self.kind).or_default());
    }

    async fn get(&self, peer: usize, target: &str, cookie: &str) -> anyhow::Result<Response> {
        let (host, address) = (
            format!("{}.test", self.kind.name()),
            self.setting.client.peers.get(peer).context("there is no such peer")?,
        );
        let headers = [("Accept", "text/html".to_owned()), ("Cookie", cookie.to_owned())];
        Ok(once(
            &address.web,
            &Request { method: "GET", target, host: &host, headers: &headers, body: &[] },
            RESPONSE_TIMEOUT,
        )
        .await?)
    }

    /// Whether each peer still serves the old page or accepts the session. All are queried concurrently.
    async fn grants_access(&self, access: &Access) -> Vec<(bool, Span)> {
        let clock = self.setting.clock;
        let one = |peer| async move {
            let (from, response) =
                (clock.now(), self.get(peer, &access.target, &access.cookie).await);
            (
                response.is_ok_and(|response| response.status == 200 && response.body == b"old"),
                Span { from, to: clock.now() },
            )
        };
        futures_util::future::join_all((0..self.setting.peers()).map(one)).await
    }

    async fn try_everywhere(&self, acknowledged: &Acknowledged) {
        let results = self.grants_access(&acknowledged.access).await;
        self.record(|seen| {
            for (peer, (works, used)) in results.into_iter().enumerate() {
                seen.tried += 1;
                let is_vouched = acknowledged.peers.contains(&peer);
                seen.survivors.extend(works.then_some(Survivor {
                    peer,
                    revoked: acknowledged.during,
                    used,
                    is_vouched,
                }));
            }
        });
    }

    async fn revoke(&self, name: u64) -> anyhow::Result<Acknowledged> {
        let target = format!("/{name}");
        let cookie = if self.kind == Revocation::Logout {
            self.log_in(&target).await?
        } else {
            String::new()
        };
        let access = Access { target, cookie };
        let is_shared = self.grants_access(&access).await.iter().all(|(works, _)| *works);
        let is_effective =
            is_shared && (self.kind == Revocation::Logout || self.is_cached(&access).await);
        let from = self.setting.clock.now();
        let peers = match self.kind {
            Revocation::Purge => self.purge(&access.target, name).await?,
            Revocation::Logout => {
                let status = self.get(self.peer, "/logout", &access.cookie).await?.status;
                ensure!(status == 200, "the logout has returned {status}");
                vec![self.peer]
            }
        };
        self.record(|seen| seen.effective += u64::from(is_effective));
        Ok(Acknowledged { access, during: Span { from, to: self.setting.clock.now() }, peers })
    }

    async fn is_cached(&self, access: &Access) -> bool {
        let fetches = || self.setting.pages.lock().get(&access.target).map(|(_, fetches)| *fetches);
        let before = fetches();
        self.grants_access(access).await;
        fetches() == before
    }

    /// Changes the page, and purges it by its tag, its URL or a prefix. Returns the peers that have applied that.
    async fn purge(&self, target: &str, name: u64) -> anyhow::Result<Vec<usize>> {
        self.setting.pages.lock().entry(target.to_owned()).or_default().0 = true;
        let kind = match name % 3 {
            0 => "tags",
            1 => "urls",
            _ => "prefixes",
        };
        let (client, body) = (&self.setting.client, json!({ kind: [target] }).to_string());
        let response =
            client.call(self.peer, Call::new("POST", "/api/cache/purge?wait=all", &body)).await?;
        let answer: &Value = &serde_json::from_slice(&response.body)?;
        ensure!(answer["applied"] == true, "the purge has returned {answer}");
        let listed = answer["peers"].as_array().into_iter().flatten();
        Ok(listed
            .filter_map(|one| client.peers.iter().position(|peer| one["name"] == peer.name))
            .collect())
    }

    /// The login begins at this user's peer, and is completed at the next. Returns the cookie.
    async fn log_in(&self, target: &str) -> anyhow::Result<String> {
        let cookie = |response: &Response| {
            Some(response.header("set-cookie")?.split(';').next()?.to_owned())
        };
        let redirect = self.get(self.peer, target, "").await?;
        let (callback, state) = redirect
            .header("location")
            .and_then(identity_provider::callback)
            .zip(cookie(&redirect))
            .context("no redirect")?;
        cookie(&self.get((self.peer + 1) % self.setting.peers(), &callback, &state).await?)
            .context("no session")
    }
}
