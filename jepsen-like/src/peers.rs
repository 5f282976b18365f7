//! Peers as real processes: start, stop, kill, wait, and the times in which each was down.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::history::{Clock, Outage, Timestamp};
use crate::nemesis::outside::ExternalServices;
use crate::nemesis::{clock, damage, disk, packets};
use crate::network::{Links, Network};
use crate::workload::{floating, steering};

/// The largest cluster, without the guest.
pub(crate) const PEERS_MAX: usize = 5;
/// How long a peer may take to listen.
pub(crate) const START_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a graceful shutdown may take.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often an awaited condition is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The candidates for the port of TLS and HTTP/3. They are below the ephemeral ports, one of which any UDP socket on the
/// wildcard address could take while its peer is down.
const SECURE_PORTS: std::ops::Range<u16> = 30_443..30_543;
/// Lines of a log that are shown when its peer has ended by itself.
const LOG_LINES: usize = 30;

/// Where a peer is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Address {
    pub(crate) name: String,
    pub(crate) web: String,
    pub(crate) api: String,
    /// TLS: the same port at all peers, since a certificate authority knows only one.
    pub(crate) secure: String,
    /// Where it listens for the others.
    cluster: String,
    /// Where the others find it: a relay.
    relay: String,
}

impl Address {
    /// The IP address of its entry points.
    pub(crate) fn host(&self) -> String {
        self.web.rsplit_once(':').map_or("", |(host, _)| host).to_owned()
    }
}

struct Peer {
    address: Address,
    home: PathBuf,
    child: Option<Child>,
}

impl Peer {
    fn ready_file(&self) -> PathBuf {
        self.home.join("ready")
    }

    fn listens(&self) -> bool {
        self.ready_file().exists()
    }
}

/// The environment in which peers are started.
#[derive(Debug, Clone, Default)]
pub(crate) struct Environment {
    pub(crate) seed: u64,
    /// The links while there is no fault.
    pub(crate) links: Links,
    /// What else stands in the startup configuration of each: providers, resolvers.
    pub(crate) more: String,
    pub(crate) outside: ExternalServices,
    /// By which the clock of each peer can be changed.
    pub(crate) clocks: Option<PathBuf>,
    /// Each store has a small disk of its own.
    pub(crate) disks: Option<disk::Provisioning>,
    /// The peers have floating addresses.
    pub(crate) floating: bool,
    /// The TLS entry point also serves HTTP/3.
    pub(crate) http3: bool,
    /// The peers have public addresses and DNS responders.
    pub(crate) steering: bool,
    /// The directory of the DNS provider at which they publish those addresses.
    pub(crate) records: Option<PathBuf>,
}

/// The peers of one cluster, and the folder that they live in.
pub(crate) struct Peers {
    all: Vec<Peer>,
    program: PathBuf,
    folder: tempfile::TempDir,
    token: String,
    clock: Clock,
    outages: Vec<Outage>,
    network: Network,
    surroundings: Environment,
}

/// The program to test: `PONTOON_BIN`, or the one beside this program.
pub(crate) fn program() -> anyhow::Result<PathBuf> {
    if let Some(path) = std::env::var_os("PONTOON_BIN") {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "PONTOON_BIN: no such file: {}", path.display());
        return Ok(path);
    }
    let own = std::env::current_exe().context("locating this executable")?;
    let path = own.with_file_name("pontoon");
    ensure!(
        path.is_file(),
        "{} does not exist: build the proxy first with `cargo build` (`cargo build --release` for \
         a release), or set PONTOON_BIN",
        path.display()
    );
    Ok(path)
}

/// What the program prints for `arguments`.
async fn command_output(program: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output().await;
    let output = output.with_context(|| format!("running {}", program.display()))?;
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{} {}: {errors}", program.display(), arguments.join(" "));
    String::from_utf8(output.stdout).context("its output is not UTF-8")
}

/// The token, and its line for `api.tokenFile`, of what `pontoon token` prints.
fn token(printed: &str) -> Option<(String, String)> {
    let token = printed.split_whitespace().find(|word| word.starts_with("pontoon_"))?;
    let line = printed.lines().find(|line| line.contains("sha256:"))?;
    let words: Vec<&str> = line.split_whitespace().collect();
    let line = words.get(words.len().checked_sub(3)?..)?.join(" ");
    Some((token.to_owned(), line))
}

/// The name of the peer with this index.
pub(crate) fn name(peer: usize) -> String {
    format!("edge-{}", peer + 1)
}

/// Free addresses for each peer, and for one that comes and goes. Each run has a part of 127.0.0.0/8 of its own, since from 127.0.0.1 any client's
/// connection could take a port while its peer is down.
pub(crate) fn addresses(peers: usize) -> anyhow::Result<Vec<Address>> {
    let run = std::process::id();
    let (high, low) = (1 + run / 250 % 250, 1 + run % 250);
    let listen = |number: usize, port: u16| {
        let host = format!("127.{high}.{low}.{number}");
        TcpListener::bind((host.as_str(), port))
            .with_context(|| format!("reserving a port on {host}"))
    };
    let numbers = 1..=peers + 1;
    // Held until all are known, so that no two are the same.
    let reserve_on_all = |port: u16| {
        let listeners = numbers.clone().map(|number| listen(number, port));
        Some((port, listeners.collect::<anyhow::Result<Vec<_>>>().ok()?))
    };
    let (secure, mut held) =
        SECURE_PORTS.into_iter().find_map(reserve_on_all).context("no port is free for TLS")?;
    numbers
        .map(|number| {
            let mut free = || {
                let listener = listen(number, 0)?;
                let address = listener.local_addr()?.to_string();
                held.push(listener);
                anyhow::Ok(address)
            };
            let name = name(number - 1);
            let secure = format!("127.{high}.{low}.{number}:{secure}");
            let (web, api, cluster, relay) = (free()?, free()?, free()?, free()?);
            Ok(Address { name, web, api, secure, cluster, relay })
        })
        .collect()
}

/// The startup configuration of a peer; `members` says how it finds the others.
fn configuration(address: &Address, folder: &Path, members: &str, around: &Environment) -> String {
    let Address { name, web, api, secure, cluster, relay } = address;
    let (folder, more) = (folder.display(), &around.more);
    let http3 = if around.http3 { "    http3: {}\n" } else { "" };
    // A restart is to take as long as the peer needs, not as long as balancers do.
    let at_once = "transport: {lifeCycle: {requestAcceptGraceTimeout: 0}}";
    format!(
        "entryPoints:\n  web:\n    address: {web}\n    {at_once}\n  \
         secure:\n    address: {secure}\n{http3}    {at_once}\n  \
         traefik:\n    address: {api}\n    {at_once}\n\
         api:\n  insecure: true\n  writable: true\n  tokenFile: {folder}/tokens\n\
         ping: {{}}\n{more}\
         log:\n  level: INFO\n  filePath: {folder}/{name}/log\n\
         cluster:\n  name: {name}\n  address: {cluster}\n  advertise: {relay}\n  \
         dataDir: {folder}/{name}/data\n  secretFile: {folder}/secret\n{members}"
    )
}

/// A peer that joins the others and goes again. No relay stands before it.
pub(crate) struct Guest {
    pub(crate) address: Address,
    home: PathBuf,
    program: PathBuf,
}

impl Guest {
    pub(crate) fn spawn(&self) -> anyhow::Result<Child> {
        start(&self.program, &self.home, None)
    }

    /// Takes its disk away.
    pub(crate) fn wipe(&self) -> anyhow::Result<()> {
        std::fs::remove_dir_all(self.home.join("data")).context("wiping the guest's disk")
    }
}

/// Starts the peer that lives in `home`.
fn start(program: &Path, home: &Path, clocks: Option<&Path>) -> anyhow::Result<Child> {
    let errors = std::fs::OpenOptions::new().create(true).append(true).open(home.join("stderr"))?;
    let mut command = Command::new(program);
    if let Some(library) = clocks {
        command.envs(clock::environment(library, &home.join("clock")));
    }
    command
        .arg(format!("--configFile={}", home.join("pontoon.yml").display()))
        .env("PONTOON_READY_FILE", home.join("ready"))
        .stdin(Stdio::null())
        .stdout(errors.try_clone()?)
        .stderr(errors)
        // Ctrl-C is for this process.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("starting the peer in {}", home.display()))
}

impl Peers {
    /// Writes all files and starts all peers; does not wait for them.
    pub(crate) async fn start(
        program: PathBuf,
        clock: Clock,
        addresses: &[Address],
        surroundings: Environment,
    ) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("pontoon-jepsen-").tempdir()?;
        let secret = command_output(&program, &["cluster", "secret"]).await?;
        std::fs::write(folder.path().join("secret"), secret)?;
        let tokens = command_output(&program, &["token", "jepsen", "--role", "admin"]).await?;
        let (token, line) = token(&tokens).context("`pontoon token` prints no token")?;
        std::fs::write(folder.path().join("tokens"), line + "\n")?;

        let initial_peers: Vec<String> = addresses
            .iter()
            .map(|address| format!("    {}: {}\n", address.name, address.relay))
            .collect();
        let members = format!("  initialPeers:\n{}", initial_peers.concat());
        let (network, outages) = (Network::new(surroundings.seed, &surroundings.links), Vec::new());
        let mut peers =
            Self { all: Vec::new(), program, folder, token, clock, outages, network, surroundings };
        for address in addresses {
            let home = peers.add(address, &members)?;
            if let Some(provisioning) = peers.surroundings.disks {
                disk::make(&home.join("data"), provisioning)?;
            }
            peers.all.push(Peer { address: address.clone(), home, child: None });
        }
        for index in 0..addresses.len() {
            let from = clock.now();
            peers.outages.push(Outage { peer: index, from, to: None, graceful: false });
            peers.spawn(index).await?;
        }
        Ok(peers)
    }

    /// Writes the files of a peer; gives its folder.
    fn add(&self, address: &Address, members: &str) -> anyhow::Result<PathBuf> {
        let home = self.folder.path().join(&address.name);
        std::fs::create_dir(&home)?;
        let mut text = configuration(address, self.folder.path(), members, &self.surroundings);
        if self.surroundings.floating {
            text += &floating::startup(&address.name);
        }
        if self.surroundings.steering {
            text += &steering::startup(address, self.surroundings.records.as_deref());
        }
        std::fs::write(home.join("pontoon.yml"), text)?;
        std::fs::write(home.join("clock"), clock::NO_SKEW)?;
        Ok(home)
    }

    /// One more peer, which does not run yet and belongs to no one here.
    pub(crate) fn guest(&self, mut address: Address) -> anyhow::Result<Guest> {
        address.relay.clone_from(&address.cluster);
        let relays: Vec<&str> = self.all.iter().map(|peer| peer.address.relay.as_str()).collect();
        let members = format!("  join: [{}]\n", relays.join(", "));
        let home = self.add(&address, &members)?;
        Ok(Guest { address, home, program: self.program.clone() })
    }

    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }

    pub(crate) fn all_up(&self) -> bool {
        (0..self.count()).all(|peer| self.up(peer))
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.all.iter().map(|peer| peer.address.clone()).collect()
    }

    /// Where peers reach each other.
    pub(crate) fn links(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(|peer| peer.address.relay.as_str())
    }

    pub(crate) fn token(&self) -> &str {
        &self.token
    }

    pub(crate) fn outages(&self) -> &[Outage] {
        &self.outages
    }

    pub(crate) fn network(&mut self) -> &mut Network {
        &mut self.network
    }

    pub(crate) fn outside(&self) -> &ExternalServices {
        &self.surroundings.outside
    }

    /// The folder of a peer's store.
    pub(crate) fn data(&self, index: usize) -> PathBuf {
        self.all.get(index).map_or_default(|peer| peer.home.join("data"))
    }

    pub(crate) fn startup_file(&self, index: usize) -> PathBuf {
        self.all.get(index).map_or_default(|peer| peer.home.join("pontoon.yml"))
    }

    /// What the clock of a peer goes by.
    pub(crate) fn clock_file(&self, index: usize) -> PathBuf {
        self.all.get(index).map_or_default(|peer| peer.home.join("clock"))
    }

    /// The number of a peer's process, while it runs.
    pub(crate) fn process(&self, index: usize) -> Option<u32> {
        self.all.get(index)?.child.as_ref()?.id()
    }

    pub(crate) fn name(&self, index: usize) -> &str {
        self.all.get(index).map_or("", |peer| peer.address.name.as_str())
    }

    /// True from when a peer listens until it is killed.
    pub(crate) fn up(&self, index: usize) -> bool {
        !self.outages.iter().any(|outage| outage.peer == index && outage.to.is_none())
    }

    /// Records that a peer may be down from now on.
    fn begin_outage(&mut self, index: usize, from: Timestamp, graceful: bool) {
        if self.up(index) {
            self.outages.push(Outage { peer: index, from, to: None, graceful });
        }
    }

    /// Records that a peer, although it was listening, has been down until now.
    pub(crate) fn extend_outage(&mut self, index: usize) {
        if let Some(outage) = self.outages.iter_mut().rfind(|outage| outage.peer == index) {
            outage.to = Some(self.clock.now());
        }
    }

    /// Kills peers at once with SIGKILL, and waits until they are gone.
    pub(crate) async fn kill(&mut self, victims: &[usize]) -> anyhow::Result<()> {
        self.poll()?;
        let now = self.clock.now();
        for &index in victims {
            self.begin_outage(index, now, false);
        }
        for &index in victims {
            if let Some(child) = self.child(index) {
                child.start_kill().context("killing a peer")?;
            }
        }
        for &index in victims {
            self.wait_end(index).await?;
        }
        Ok(())
    }

    /// Asks a peer to end, and waits until it has; how long that took.
    pub(crate) async fn stop(&mut self, index: usize) -> anyhow::Result<Duration> {
        self.poll()?;
        let (now, begin) = (self.clock.now(), Instant::now());
        self.begin_outage(index, now, true);
        self.signal(index, "TERM").await?;
        if timeout(STOP_TIMEOUT, self.wait_end(index)).await.is_err() {
            bail!("{} has not exited {STOP_TIMEOUT:?} after SIGTERM", self.name(index));
        }
        Ok(begin.elapsed())
    }

    async fn wait_end(&mut self, index: usize) -> anyhow::Result<()> {
        if let Some(child) = self.child(index) {
            child.wait().await.context("waiting for a peer to exit")?;
        }
        if let Some(peer) = self.all.get_mut(index) {
            peer.child = None;
        }
        self.network.close(index).await;
        Ok(())
    }

    /// Sends a signal to a peer, if it runs.
    pub(crate) async fn signal(&self, index: usize, name: &str) -> anyhow::Result<()> {
        match self.process(index) {
            Some(process) => signal(process, name).await,
            None => Ok(()),
        }
    }

    fn child(&mut self, index: usize) -> Option<&mut Child> {
        self.all.get_mut(index)?.child.as_mut()
    }

    /// Starts a peer that has ended.
    pub(crate) async fn spawn(&mut self, index: usize) -> anyhow::Result<()> {
        let peer = self.all.get_mut(index).context("there is no such peer")?;
        match std::fs::remove_file(peer.ready_file()) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        self.network.open(index, &peer.address.relay, &peer.address.cluster).await?;
        let clocks = self.surroundings.clocks.as_deref();
        let child = start(&self.program, &peer.home, clocks)?;
        self.network.register_process(index, child.id());
        peer.child = Some(child);
        Ok(())
    }

    /// Waits until a started peer listens or exits. If it exits, returns its message.
    pub(crate) async fn startup_error(
        &mut self,
        index: usize,
        within: Duration,
    ) -> anyhow::Result<Option<String>> {
        let deadline = Instant::now() + within;
        loop {
            let peer = self.all.get_mut(index).context("there is no such peer")?;
            let ended = match &mut peer.child {
                Some(child) => child.try_wait()?.is_some(),
                None => true,
            };
            if ended {
                let said = last_lines(&peer.home, 1);
                self.wait_end(index).await?;
                return Ok(Some(said));
            }
            if peer.listens() {
                return Ok(None);
            }
            if Instant::now() > deadline {
                bail!("{} is not listening and has not exited after {within:?}", peer.address.name);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Records which peers are listening. Fails if one has exited unexpectedly.
    pub(crate) fn poll(&mut self) -> anyhow::Result<()> {
        for (index, peer) in self.all.iter_mut().enumerate() {
            let Some(child) = &mut peer.child else { continue };
            if let Some(status) = child.try_wait()? {
                let log = last_lines(&peer.home, LOG_LINES);
                bail!("{} exited unexpectedly ({status})\n{log}", peer.address.name);
            }
            let open = |outage: &&mut Outage| outage.peer == index && outage.to.is_none();
            if let Some(outage) = self.outages.iter_mut().find(open)
                && peer.ready_file().exists()
            {
                outage.to = Some(self.clock.now());
            }
        }
        Ok(())
    }

    /// Lets time pass, looking at the peers.
    pub(crate) async fn pause(&mut self, time: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + time;
        loop {
            self.poll()?;
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            sleep(left.min(POLL_INTERVAL)).await;
        }
    }

    /// Waits until all peers listen.
    pub(crate) async fn wait_up(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        loop {
            self.poll()?;
            let Some(index) = (0..self.count()).find(|&index| !self.up(index)) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                let log = self.all.get(index).map(|peer| last_lines(&peer.home, LOG_LINES));
                bail!(
                    "{} is not listening after {START_TIMEOUT:?}\n{}",
                    self.name(index),
                    log.unwrap_or_default()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Ends all peers; their files stay if `keep`, and where they are is the answer.
    pub(crate) async fn end(mut self, keep: bool) -> Option<PathBuf> {
        for peer in &mut self.all {
            if let Some(child) = &mut peer.child {
                // It is killed when it is dropped, otherwise.
                drop(child.kill().await);
            }
        }
        if !keep {
            return None;
        }
        let folder = std::mem::replace(&mut self.folder, tempfile::tempdir().ok()?);
        for peer in self.all.iter().filter(|_| self.surroundings.disks.is_some()) {
            // What is on a disk of its own goes with it.
            let (data, kept) = (peer.home.join("data"), peer.home.join("data.kept"));
            drop(damage::copy(&data, &kept));
        }
        Some(folder.keep())
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        packets::clean_up();
        for peer in self.all.iter().filter(|_| self.surroundings.disks.is_some()) {
            disk::remove(&peer.home.join("data"));
        }
    }
}

/// Sends a signal to a process.
pub(crate) async fn signal(process: u32, name: &str) -> anyhow::Result<()> {
    // The shell's own command: there need not be a program for it.
    let text = format!("kill -{name} {process}");
    let status = Command::new("sh").args(["-c", &text]).status().await?;
    ensure!(status.success(), "{text}: {status}");
    Ok(())
}

fn last_lines(home: &Path, count: usize) -> String {
    let read = |name| std::fs::read_to_string(home.join(name)).unwrap_or_default();
    let text = read("log") + &read("stderr");
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_and_its_line_are_found() {
        let printed = "token: pontoon_ab12\nline for api.tokenFile: jepsen admin sha256:cd34\n";
        let (token, line) = token(printed).unwrap();
        assert_eq!(token, "pontoon_ab12");
        assert_eq!(line, "jepsen admin sha256:cd34");
    }

    #[test]
    fn peers_have_addresses_of_their_own() {
        let addresses = addresses(PEERS_MAX).unwrap();
        let mut all: Vec<&String> = addresses
            .iter()
            .flat_map(|address| {
                [&address.web, &address.api, &address.secure, &address.cluster, &address.relay]
            })
            .collect();
        all.sort();
        all.dedup();
        assert_eq!(all.len(), 5 * (PEERS_MAX + 1));
        assert!(!all.iter().any(|address| address.starts_with("127.0.0.1:")));
    }
}
