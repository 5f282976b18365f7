//! The three peers of the demo: child processes with stores of their own.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use pontoon_base::hex;
use sha2::{Digest as _, Sha256};
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::Instant;

use crate::cli::call::{Call, Client};
use crate::cli::run;

/// Tries to start all peers.
const STARTS_MAX: usize = 3;
/// Longest wait for the peers to be ready and to choose a leader.
const START_MAX: Duration = Duration::from_secs(30);
/// Longest wait for one answer.
const ANSWER_MAX: Duration = Duration::from_secs(10);
/// Longest wait for a peer to end.
const END_MAX: Duration = Duration::from_secs(8);
/// Tries to remove the files of a demo that was killed, and the time between them.
const REMOVALS_MAX: usize = 20;
const REMOVAL_PAUSE: Duration = Duration::from_millis(50);
/// What the name of a demo's folder begins with.
const FOLDER_PREFIX: &str = "pontoon-demo-";
const NAMES: [&str; 3] = ["edge-1", "edge-2", "edge-3"];

/// One peer.
pub(super) struct Peer {
    pub(super) name: &'static str,
    pub(super) web: String,
    pub(super) api: Api,
    config: PathBuf,
    ready: PathBuf,
    running: Option<Running>,
}

/// A peer's process. It ends when nobody holds its standard input any more, however this process ends.
struct Running {
    child: Child,
    _lifeline: ChildStdin,
}

/// All peers, and the folder that is removed with them.
pub(super) struct Peers {
    all: Vec<Peer>,
    folder: tempfile::TempDir,
    token: String,
}

/// The API of a peer, running or not.
#[derive(Clone)]
pub(super) struct Api {
    pub(super) address: String,
    token: String,
}

/// A port that was free a moment ago.
fn free() -> anyhow::Result<(TcpListener, String)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    Ok((listener, address))
}

impl Peers {
    /// Starts them and waits until all listen. Somebody may take a port between its choice and its use: then once more.
    pub(super) async fn start() -> anyhow::Result<Self> {
        let mut tries = STARTS_MAX;
        loop {
            tries -= 1;
            let mut peers = Self::start_once()?;
            match peers.wait_ready().await {
                Ok(()) => return Ok(peers),
                Err(_) if tries > 0 => peers.end().await,
                Err(error) => return Err(error),
            }
        }
    }

    fn start_once() -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix(FOLDER_PREFIX).tempdir()?;
        let secret = folder.path().join("cluster.secret");
        std::fs::write(&secret, pontoon_cluster::new_secret()?)?;
        let mut random = [0_u8; 16];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_unspecified| anyhow::anyhow!("no random numbers"))?;
        let token = format!("demo_{}", hex::lower(&random));
        let tokens = folder.path().join("tokens");
        std::fs::write(
            &tokens,
            format!("demo admin sha256:{}\n", hex::lower(&Sha256::digest(&token))),
        )?;

        // All ports are held until all are known, so that no two are the same.
        let mut held = Vec::new();
        let mut addresses = Vec::new();
        for _ in NAMES {
            let mut three = Vec::new();
            for _ in 0..3 {
                let (listener, address) = free()?;
                held.push(listener);
                three.push(address);
            }
            addresses.push(three);
        }
        drop(held);
        let initial: String = NAMES
            .iter()
            .zip(&addresses)
            .filter_map(|(name, three)| Some(format!("    {name}: {}\n", three.first()?)))
            .collect();
        let mut peers = Vec::new();
        for (name, three) in NAMES.into_iter().zip(&addresses) {
            let [raft, web, api] = three.as_slice() else { bail!("three addresses a peer") };
            let home = folder.path().join(name);
            std::fs::create_dir(&home)?;
            let config = home.join("pontoon.yml");
            // No balancer has to notice that they end.
            let at_once = "transport: {lifeCycle: {requestAcceptGraceTimeout: 0}}";
            std::fs::write(
                &config,
                format!(
                    "entryPoints:\n  web:\n    address: {web}\n    {at_once}\n\
                     \x20 traefik:\n    address: {api}\n    {at_once}\n\
                     api:\n  insecure: true\n  writable: true\n  tokenFile: {}\nping: {{}}\n\
                     metrics:\n  prometheus: {{}}\nlog:\n  level: INFO\n  filePath: {}\n\
                     cluster:\n  name: {name}\n  address: {raft}\n  advertise: {raft}\n  dataDir: {}\n  secretFile: {}\n  \
                     initialPeers:\n{initial}",
                    tokens.display(),
                    home.join("log").display(),
                    home.join("data").display(),
                    secret.display(),
                ),
            )?;
            let mut peer = Peer {
                name,
                web: web.clone(),
                api: Api { address: api.clone(), token: token.clone() },
                config,
                ready: home.join("ready"),
                running: None,
            };
            peer.start()?;
            peers.push(peer);
        }
        Ok(Self { all: peers, folder, token })
    }

    pub(super) fn all(&self) -> &[Peer] {
        &self.all
    }

    pub(super) fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub(super) fn token(&self) -> &str {
        &self.token
    }

    pub(super) fn find(&mut self, name: &str) -> Option<&mut Peer> {
        self.all.iter_mut().find(|peer| peer.name == name)
    }

    /// How many of them run.
    pub(super) fn living(&self) -> usize {
        self.all.iter().filter(|peer| peer.is_running()).count()
    }

    /// Waits until all of them listen.
    async fn wait_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_MAX;
        for peer in &mut self.all {
            while !peer.ready.exists() {
                let running = peer.running.as_mut();
                if let Some(status) = running.and_then(|it| it.child.try_wait().ok()?) {
                    bail!("{} exited at startup with {status}\n{}", peer.name, peer.log());
                }
                if Instant::now() > deadline {
                    bail!("{} is not ready after {START_MAX:?}\n{}", peer.name, peer.log());
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    }

    /// Waits until every peer knows the leader.
    pub(super) async fn wait_leader(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_MAX;
        for peer in &self.all {
            while peer.api.leader().await.is_none() {
                if Instant::now() > deadline {
                    bail!(
                        "the peers have not elected a leader after {START_MAX:?}\n{}",
                        peer.log()
                    );
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        Ok(())
    }

    /// Waits until a peer ends that was not told to; its name, and how it ended.
    pub(super) async fn ended(&mut self) -> (&'static str, ExitStatus) {
        loop {
            for peer in &mut self.all {
                let Some(running) = &mut peer.running else { continue };
                if let Ok(Some(status)) = running.child.try_wait() {
                    peer.running = None;
                    return (peer.name, status);
                }
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Tells all of them to end, waits, and removes their files.
    pub(super) async fn end(mut self) {
        for peer in &mut self.all {
            peer.tell_to_end().await;
        }
        let deadline = Instant::now() + END_MAX;
        for peer in &mut self.all {
            let Some(running) = &mut peer.running else { continue };
            if tokio::time::timeout_at(deadline, running.child.wait()).await.is_err() {
                drop(running.child.kill().await);
            }
        }
    }
}

impl Peer {
    /// Starts it, for the first time or again.
    pub(super) fn start(&mut self) -> anyhow::Result<()> {
        let program = std::env::current_exe().context("locating this executable")?;
        let mut child = Command::new(program)
            .args(["demo", "--peer"])
            .arg(&self.config)
            .env("PONTOON_READY_FILE", &self.ready)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // Ctrl-C is for this process, which then ends its children in order.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {}", self.name))?;
        let lifeline = child.stdin.take().context("a child has a standard input")?;
        self.running = Some(Running { child, _lifeline: lifeline });
        Ok(())
    }

    pub(super) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Its process, while it runs.
    pub(super) fn id(&self) -> Option<u32> {
        self.running.as_ref()?.child.id()
    }

    /// Ends it at once, as a machine without power does.
    pub(super) async fn kill(&mut self) {
        if let Some(mut running) = self.running.take() {
            drop(running.child.kill().await);
        }
    }

    async fn tell_to_end(&mut self) {
        let Some(running) = &mut self.running else { return };
        let Some(id) = running.child.id() else { return };
        // The standard library can only kill; `kill` asks.
        let asked = Command::new("kill").arg(id.to_string()).status().await;
        if !asked.is_ok_and(|status| status.success()) {
            drop(running.child.start_kill());
        }
    }

    fn log(&self) -> String {
        let folder = self.config.parent().unwrap_or(Path::new("."));
        std::fs::read_to_string(folder.join("log")).unwrap_or_default()
    }

    /// A request as a client of the proxy makes it.
    pub(super) async fn request(
        &self,
        host: &'static str,
        path: &str,
    ) -> anyhow::Result<(u16, String)> {
        let call = Call { host: Some(host), ..Call::new("GET", path) };
        asked(Client::plain(&self.web, ANSWER_MAX)?, call).await
    }
}

impl Api {
    /// Calls it; status and body.
    pub(super) async fn call(
        &self,
        method: &'static str,
        path: &str,
        body: Option<&str>,
    ) -> anyhow::Result<(u16, String)> {
        let client =
            Client { token: Some(self.token.clone()), ..Client::plain(&self.address, ANSWER_MAX)? };
        let call = Call {
            headers: vec![("Content-Type", "application/json".to_owned())],
            body: body.unwrap_or_default().into(),
            ..Call::new(method, path)
        };
        asked(client, call).await
    }

    /// Who leads, as this peer knows it.
    pub(super) async fn leader(&self) -> Option<String> {
        let (_, body) = self.call("GET", "/api/cluster", None).await.ok()?;
        let status: serde_json::Value = serde_json::from_str(&body).ok()?;
        status.get("leader")?.as_str().map(str::to_owned)
    }
}

/// What a peer's process does: it serves, and ends with whoever started it. Files go, too, where nobody else removes them.
pub(super) fn serve(config: &Path) -> anyhow::Result<ExitCode> {
    let is_of_demo = |folder: &&Path| {
        folder.file_name().is_some_and(|name| name.to_string_lossy().starts_with(FOLDER_PREFIX))
    };
    // The folder is removed with all that is in it, and anybody may copy this command from a list of processes.
    let folder = config.parent().and_then(Path::parent).filter(is_of_demo).map(Path::to_owned);
    let folder =
        folder.context("`--peer` is for the demo's own files: use `pontoon --configFile=FILE`")?;
    std::thread::Builder::new().name("lifeline".to_owned()).spawn(move || {
        drop(std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
        remove(&folder);
        #[expect(
            clippy::disallowed_methods,
            clippy::exit,
            reason = "nobody is left whom an orderly end would serve"
        )]
        std::process::exit(1);
    })?;
    run::run(&[format!("--configFile={}", config.display())])
}

/// Removes the folder of the demo. The other peers may still write into it.
#[expect(clippy::disallowed_methods, reason = "the thread is there for this alone")]
fn remove(folder: &Path) {
    for _ in 0..REMOVALS_MAX {
        match std::fs::remove_dir_all(folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                std::thread::sleep(REMOVAL_PAUSE);
            }
            _ => return,
        }
    }
}

/// Status and body.
/// Sends JSON as a client of the proxy does.
pub(super) async fn post(
    address: &str,
    path: &str,
    body: &serde_json::Value,
) -> anyhow::Result<(u16, String)> {
    let call = Call { body: body.to_string().into(), ..Call::new("POST", path) };
    asked(Client::plain(address, ANSWER_MAX)?, call).await
}

async fn asked(client: Client, call: Call<'static>) -> anyhow::Result<(u16, String)> {
    let asking = tokio::task::spawn_blocking(move || {
        let answer = client.send(&call)?;
        anyhow::Ok((answer.status, answer.bytes()?))
    });
    let (status, body) =
        tokio::time::timeout(ANSWER_MAX, asking).await.context("timed out")???;
    Ok((status, String::from_utf8_lossy(&body).into_owned()))
}
