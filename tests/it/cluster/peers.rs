//! Three peers as processes, with stores and secrets of their own, and what a user does with them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::support::backend::Backend;
use crate::support::h1::Reader;
use crate::support::process::{LOG, Process, pontoon, signal};
use crate::support::running::{Answer, LogTail, TIMEOUT, echo, eventually, get, within};
use crate::support::waits::Wait;

pub(super) const PEERS: usize = 3;
pub(crate) const ALL: [usize; PEERS] = [0, 1, 2];

/// A peer: its folder, and its process while it runs.
pub(super) struct Peer {
    pub(super) name: String,
    /// What is run: this program, or that of another release.
    pub(super) program: PathBuf,
    home: PathBuf,
    /// Of its peer port.
    pub(super) address: String,
    process: Option<Process>,
    entry_points: BTreeMap<String, SocketAddr>,
}

/// Three peers of one cluster and a server behind them; the peers are killed when this is dropped.
pub(crate) struct Peers {
    log_tail: LogTail,
    pub(super) folder: tempfile::TempDir,
    pub(super) all: Vec<Peer>,
    pub(super) admin: String,
    pub(super) write: String,
    pub(super) read: String,
    /// `http://ADDRESS` of the server.
    pub(super) origin: String,
    pub(super) backend: Backend,
}

fn log_tail(peers: &[Peer]) -> LogTail {
    LogTail(peers.iter().map(|peer| peer.home.join(LOG)).collect())
}

/// What the program prints.
pub(super) async fn run(arguments: &[&str]) -> Output {
    let run = Command::new(pontoon())
        .args(arguments)
        .env_clear()
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output();
    tokio::time::timeout(TIMEOUT, run).await.expect("the command ends").unwrap()
}

pub(super) fn text(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap()
}

/// A token, and its line for the token file.
pub(super) async fn token(name: &str, role: &str) -> (String, String) {
    let told = text(&run(&["token", name, "--role", role]).await);
    let after = |mark: &str| {
        let found = told.lines().find_map(|line| line.split_once(mark));
        found.expect("the line is printed").1.trim().to_owned()
    };
    (after("token: "), after("api.tokenFile: "))
}

/// Addresses for the peers' own connections. Each cluster has a part of 127.0.0.0/8 of its own: from 127.0.0.1 any
/// client's connection could take a port while its peer is down.
pub(super) fn peer_addresses(count: u32) -> Vec<String> {
    static HELD: AtomicU32 = AtomicU32::new(0);
    let run = std::process::id();
    let (high, low) = (1 + run / 250 % 250, 1 + run % 250);
    let first = HELD.fetch_add(count, Ordering::Relaxed);
    let held: Vec<_> = (first..first + count)
        .map(|number| 10 + number % 240)
        .map(|last| TcpListener::bind(format!("127.{high}.{low}.{last}:0")).unwrap())
        .collect();
    held.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect()
}

/// Whether the peer that has sent `status` counts itself as a member. A founder may vote and serve a moment before that.
pub(super) fn is_member(status: &Value) -> bool {
    status["problems"].as_array().unwrap().iter().all(|problem| problem["kind"] != "not_member")
}

impl Peers {
    /// Starts all, and waits until they form a cluster. `more` is added to each startup configuration, in which
    /// `{home}` stands for the peer's folder.
    pub(crate) async fn start(more: &str) -> Self {
        let mut peers = Self::prepare(more).await;
        peers.spawn(&ALL).await;
        peers.wait_formed().await;
        peers
    }

    /// Waits until each peer knows the leader, and has stored that it is a member.
    pub(super) async fn wait_formed(&self) {
        self.wait_leader(&ALL).await;
        for peer in ALL {
            eventually("a member", || async { is_member(&self.status(peer).await).then_some(()) })
                .await;
        }
    }

    /// As [`Peers::start`], with a router for `/all` whose service is the server.
    pub(super) async fn serving(more: &str) -> Self {
        let peers = Self::start(more).await;
        peers.put_service(0).await;
        peers.keep(1, "all").await;
        peers
    }

    /// Writes the service `app`, of the server, as soon as there is a leader.
    pub(super) async fn put_service(&self, peer: usize) {
        self.wait_leader(&ALL).await;
        let origin = &self.origin;
        let service = format!(r#"{{"loadBalancer":{{"servers":[{{"url":"{origin}"}}]}}}}"#);
        let (answer, may_exist) =
            self.put_once_settled(peer, "http/services/app?wait=all", &service).await;
        assert!(answer.status == 201 || may_exist && answer.status == 200, "{}", answer.text());
    }

    /// Waits until the cluster decides a write that prepares a test: on a busy machine, a new one may lose its first leader.
    /// Also returns whether an earlier attempt had an unknown outcome, and so may have been stored.
    async fn put_once_settled(&self, peer: usize, path: &str, body: &str) -> (Answer, bool) {
        let mut wait = Wait::new(TIMEOUT);
        let mut may_exist = false;
        loop {
            let answer = self.put(peer, path, body).await;
            if !matches!(answer.status, 503 | 504) {
                return (answer, may_exist);
            }
            may_exist |= answer.status == 504;
            assert!(wait.pause().await, "{}", answer.text());
        }
    }

    /// The value of a Prometheus series, given with its labels.
    pub(super) async fn metric(&self, peer: usize, series: &str) -> f64 {
        let metrics = exchange(self.api(peer), "GET", "/metrics", &[], b"").await.unwrap().text();
        let value = metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        value.unwrap_or_else(|| panic!("no {series} in {metrics}")).parse().unwrap()
    }

    /// Writes a router for `/NAME` that every peer has in force, and will have again whenever it is killed: what is
    /// committed is marked on disk with the next write at the latest.
    pub(super) async fn keep(&self, peer: usize, name: &str) {
        for (name, path) in [(name, name), ("next", name)] {
            let call = format!("http/routers/{name}?wait=all");
            let (answer, _) =
                self.put_once_settled(peer, &call, &router(&format!("/{path}"), 1)).await;
            assert_eq!(answer.status / 100, 2, "{}", answer.text());
            assert_eq!(json(&answer)["applied"], true, "{}", answer.text());
        }
    }

    pub(super) async fn prepare(more: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().to_owned();
        std::fs::write(root.join("secret"), text(&run(&["cluster", "secret"]).await)).unwrap();
        let mut lines = Vec::new();
        let mut tokens = Vec::new();
        for (name, role) in [("ann", "admin"), ("wim", "write"), ("rob", "read")] {
            let (token, line) = token(name, role).await;
            tokens.push(token);
            lines.push(line);
        }
        std::fs::write(root.join("tokens"), lines.join("\n")).unwrap();
        let addresses = peer_addresses(3);
        let mut initial = String::new();
        for (number, address) in (1..).zip(&addresses) {
            initial.push_str(&format!("    edge-{number}: {address}\n"));
        }
        let mut all = Vec::new();
        for (number, address) in addresses.iter().enumerate() {
            let name = format!("edge-{}", number + 1);
            all.push(Peer::prepare(
                &root,
                &name,
                address,
                &format!("initialPeers:\n{initial}{more}"),
            ));
        }
        let (backend, origin) = echo("origin", "http").await;
        let origin = format!("http://{origin}");
        let [admin, write, read] = <[String; 3]>::try_from(tokens).unwrap();
        let log_tail = log_tail(&all);
        Self { log_tail, folder, all, admin, write, read, origin, backend }
    }

    /// Three peers with data that was written before. In `folder` each has a startup configuration, in which `@web1@` and the like
    /// stand for the ports that they get now.
    pub(super) async fn unpacked(folder: tempfile::TempDir) -> Self {
        let root = folder.path().to_owned();
        let addresses = peer_addresses(3);
        let mut all = Vec::new();
        for (number, address) in (1..).zip(&addresses) {
            let home = root.join(number.to_string());
            let mut startup = std::fs::read_to_string(home.join("pontoon.yml")).unwrap();
            for (other, address) in (1..).zip(&addresses) {
                startup = startup.replace(&format!("127.0.0.1:@peer{other}@"), address);
            }
            for name in ["web", "secure", "api"] {
                startup = startup.replace(&format!("@{name}{number}@"), "0");
            }
            std::fs::write(home.join("pontoon.yml"), startup).unwrap();
            all.push(Peer::new(&format!("edge-{number}"), home, address));
        }
        let token = |role: &str| {
            let token = std::fs::read_to_string(root.join(format!("{role}.token"))).unwrap();
            token.trim().to_owned()
        };
        let (admin, write, read) = (token("admin"), token("write"), token("read"));
        let (backend, origin) = echo("origin", "http").await;
        let (origin, log_tail) = (format!("http://{origin}"), log_tail(&all));
        Self { log_tail, folder, all, admin, write, read, origin, backend }
    }

    /// A further peer, which asks the others to be added when it is started; its number.
    pub(super) fn add(&mut self, name: &str) -> usize {
        let address = peer_addresses(1).remove(0);
        let others: Vec<&str> = self.all.iter().map(|peer| peer.address.as_str()).collect();
        let join = format!("join: ['{}']\n", others.join("', '"));
        self.push(Peer::prepare(self.folder.path(), name, &address, &join))
    }

    /// A further peer that is told what the first three are, as in a `StatefulSet`, and `more`; its number.
    pub(super) fn add_alike(&mut self, name: &str, more: &str) -> usize {
        let address = peer_addresses(1).remove(0);
        let first = self.all.iter().take(PEERS);
        let initial: String =
            first.map(|peer| format!("    {}: {}\n", peer.name, peer.address)).collect();
        let more = format!("initialPeers:\n{initial}{more}");
        self.push(Peer::prepare(self.folder.path(), name, &address, &more))
    }

    fn push(&mut self, peer: Peer) -> usize {
        self.log_tail.0.push(peer.home.join(LOG));
        self.all.push(peer);
        self.all.len() - 1
    }

    /// Starts peers that do not run, and waits until they listen.
    pub(super) async fn spawn(&mut self, which: &[usize]) {
        for &number in which {
            self.all[number].spawn();
        }
        for &number in which {
            let peer = &mut self.all[number];
            peer.entry_points = peer.process.as_mut().unwrap().ready().await;
        }
    }

    /// SIGKILL to all of them, then waits for their ends.
    pub(crate) async fn kill(&mut self, which: &[usize]) {
        for &number in which {
            self.all[number].process.as_mut().unwrap().start_kill();
        }
        for &number in which {
            self.all[number].process.take().unwrap().kill().await;
        }
    }

    /// Sends a signal by its name to all of them at once.
    pub(super) fn signal(&self, name: &str, which: &[usize]) {
        let pids: Vec<u32> = which.iter().map(|&number| self.all[number].process()).collect();
        signal(name, &pids);
    }

    /// Waits until a peer ends by itself, and well.
    pub(super) async fn wait_end(&mut self, peer: usize) {
        let ended = self.all[peer].process.take().unwrap().ended().await;
        let log = self.log(peer);
        assert!(ended.success(), "{log}");
        assert!(!log.contains("raft has stopped"), "an end that was wished is no error: {log}");
    }

    /// Waits until a peer sees exactly these voters, all of them reachable, and nobody else: a killed one seems to be there for
    /// some seconds.
    pub(super) async fn wait_voters(&self, peer: usize, names: &[&str]) {
        let last = RefCell::new(Value::Null);
        let what = fmt::from_fn(|to| write!(to, "voters {names:?}, not {}", last.borrow()));
        // One that leaves serves for a while before it goes.
        within(2 * TIMEOUT, what, || async {
            let status = self.status(peer).await;
            last.replace(status.clone());
            let all = status["peers"].as_array()?;
            let voters =
                all.iter().filter(|peer| peer["role"] == "voter" && peer["reachable"] == true);
            let voters: Vec<&str> = voters.filter_map(|peer| peer["name"].as_str()).collect();
            let whole = all.len() == names.len() && status["leader"].is_string();
            (voters == names && whole).then_some(())
        })
        .await;
    }

    pub(crate) fn home(&self, peer: usize) -> &Path {
        &self.all[peer].home
    }

    pub(super) fn web(&self, peer: usize) -> SocketAddr {
        self.entry_point(peer, "web")
    }

    /// Where an entry point listens.
    pub(super) fn entry_point(&self, peer: usize, name: &str) -> SocketAddr {
        self.all[peer].entry_points[name]
    }

    pub(super) fn api(&self, peer: usize) -> SocketAddr {
        self.entry_point(peer, "traefik")
    }

    /// Calls the API of a peer as the one with the token of role `write`.
    pub(super) async fn call(&self, peer: usize, method: &str, path: &str) -> Answer {
        self.send(peer, &Call { method, path, ..Call::default() }).await
    }

    /// `PUT /api/config/PATH`
    pub(super) async fn put(&self, peer: usize, path: &str, body: &str) -> Answer {
        let path = format!("/api/config/{path}");
        self.send(peer, &Call { method: "PUT", path: &path, body, ..Call::default() }).await
    }

    pub(super) async fn send(&self, peer: usize, call: &Call<'_>) -> Answer {
        let answer = self.try_send(peer, call).await;
        answer
            .unwrap_or_else(|error| panic!("{}: {error}\n{}", self.all[peer].name, self.log(peer)))
    }

    pub(super) async fn try_send(&self, peer: usize, call: &Call<'_>) -> std::io::Result<Answer> {
        let token = call.token.unwrap_or(&self.write);
        let mut more = vec![("Content-Type", "application/json".to_owned())];
        if !token.is_empty() {
            more.push(("Authorization", format!("Bearer {token}")));
        }
        more.extend(call.headers.iter().map(|(name, value)| (*name, value.clone())));
        exchange(self.api(peer), call.method, call.path, &more, call.body.as_bytes()).await
    }

    /// `GET /api/cluster`
    pub(super) async fn status(&self, peer: usize) -> Value {
        let call = Call {
            method: "GET",
            path: "/api/cluster",
            token: Some(&self.admin),
            ..Call::default()
        };
        json(&self.send(peer, &call).await)
    }

    /// The revision of the document; asks the leader.
    pub(super) async fn revision(&self, peer: usize) -> u64 {
        let answer = self.call(peer, "GET", "/api/config").await;
        let tag = answer.header("etag").unwrap();
        tag.trim_matches('"').parse().unwrap()
    }

    /// The leader that these peers agree on.
    pub(crate) async fn wait_leader(&self, which: &[usize]) -> usize {
        eventually("one leader", || async {
            let mut leaders = Vec::new();
            for &peer in which {
                let status = self.status(peer).await;
                leaders.push(status["leader"].as_str()?.to_owned());
            }
            leaders.dedup();
            let [leader] = &leaders[..] else { return None };
            let leader = self.all.iter().position(|peer| peer.name == *leader)?;
            which.contains(&leader).then_some(leader)
        })
        .await
    }

    /// Writes a router through a peer until that is accepted; the revision.
    pub(super) async fn write_until_accepted(&self, peer: usize, name: &str) -> u64 {
        let path = format!("http/routers/{name}");
        eventually("an accepted write", || async {
            let was_far = self.is_far(peer).await;
            let answer = self.put(peer, &path, &router(&format!("/{name}"), 100)).await;
            match answer.status {
                200 | 201 => json(&answer)["revision"].as_u64(),
                503 => None,
                // A far peer forwards a write without a read before it, so a lost leader leaves its outcome unknown.
                504 if was_far || self.is_far(peer).await => None,
                _ => panic!("{} {}", answer.status, answer.text()),
            }
        })
        .await
    }

    /// Whether a peer has measured a round trip of 50 ms. On a busy machine, that also happens over loopback.
    async fn is_far(&self, peer: usize) -> bool {
        let status = self.status(peer).await;
        let mut others = status["peers"].as_array().into_iter().flatten();
        others.any(|other| other["roundTripMs"].as_f64().is_some_and(|time| time >= 50.0))
    }

    /// The status of a proxied request.
    pub(crate) async fn proxied(&self, peer: usize, path: &str) -> u16 {
        get(self.web(peer), path).await.map_or(0, |answer| answer.status)
    }

    /// Waits until a peer proxies requests for a path.
    pub(crate) async fn wait_proxied(&self, peer: usize, path: &str) {
        let what = format!("{path} at {}", self.all[peer].name);
        eventually(&what, || async { (self.proxied(peer, path).await == 200).then_some(()) }).await;
    }

    pub(crate) fn log(&self, peer: usize) -> String {
        std::fs::read_to_string(self.home(peer).join(LOG)).unwrap_or_default()
    }

    /// Runs a command that asks a peer, with the token of role `admin`.
    pub(super) async fn cli(&self, peer: usize, arguments: &[&str]) -> Output {
        let api = format!("--api=http://{}", self.api(peer));
        let token = format!("--token={}", self.admin);
        let asked: Vec<&str> = arguments.iter().copied().chain([&*api, &*token]).collect();
        run(&asked).await
    }
}

impl Peer {
    /// Writes the startup configuration. `more`: what is said below `cluster` at last, and after it.
    fn prepare(root: &Path, name: &str, address: &str, more: &str) -> Self {
        let home = root.join(name);
        std::fs::create_dir_all(home.join("dynamic")).unwrap();
        let (root, home_shown) = (root.display(), home.display().to_string());
        let startup = format!(
            "
entryPoints:
  web: {{address: '127.0.0.1:0'}}
  traefik: {{address: '127.0.0.1:0'}}
api: {{insecure: true, writable: true, tokenFile: {root}/tokens}}
ping: {{}}
log: {{level: INFO}}
cluster:
  name: {name}
  address: {address}
  dataDir: {home_shown}/data
  secretFile: {root}/secret
  requestTimeout: 3s
  {}",
            more.replace("{home}", &home_shown)
        );
        std::fs::write(home.join("pontoon.yml"), startup).unwrap();
        Self::new(name, home, address)
    }

    fn new(name: &str, home: PathBuf, address: &str) -> Self {
        let (name, address, program) = (name.to_owned(), address.to_owned(), pontoon().to_owned());
        Self { name, program, home, address, process: None, entry_points: BTreeMap::new() }
    }

    /// The number of its process.
    pub(super) fn process(&self) -> u32 {
        self.process.as_ref().unwrap().pid()
    }

    fn spawn(&mut self) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        let kubeconfig = std::fs::read_to_string(self.home.join("kubeconfig")).ok();
        let variable = kubeconfig.as_deref().map(|path| ("KUBECONFIG", path));
        let mut command = Command::new(&self.program);
        command.arg("--configFile=pontoon.yml");
        self.process = Some(Process::spawn(&mut command, &self.home, variable.as_slice()));
    }
}

/// A call of the API.
#[derive(Default)]
pub(super) struct Call<'a> {
    pub(super) method: &'a str,
    pub(super) path: &'a str,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: &'a str,
    /// Another than that of role `write`; empty for none.
    pub(super) token: Option<&'a str>,
}

/// A router for a path, of the service `app`.
pub(super) fn router(path: &str, priority: u64) -> String {
    format!(
        r#"{{"entryPoints":["web"],"rule":"PathPrefix(`{path}`)","service":"app","priority":{priority}}}"#
    )
}

pub(super) fn json(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body)
        .unwrap_or_else(|error| panic!("{error}: {} {}", answer.status, answer.text()))
}

/// One request on a connection of its own.
pub(crate) async fn exchange(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, String)],
    body: &[u8],
) -> std::io::Result<Answer> {
    let mut reader = Reader::new(TcpStream::connect(address).await?);
    let mut head = format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n",
        body.len()
    );
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    head.push_str("\r\n");
    reader.stream.write_all(head.as_bytes()).await?;
    // An answer may come before all is sent.
    drop(reader.stream.write_all(body).await);
    let ended = || std::io::Error::other("the connection ended without an answer");
    let head = reader.head().await?.ok_or_else(ended)?;
    let status = head.start.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
    let body = match status {
        204 | 304 => Vec::new(),
        _ => reader.body(&head, true).await?.bytes,
    };
    Ok(Answer { status, headers: head.headers, body, ..Answer::default() })
}
