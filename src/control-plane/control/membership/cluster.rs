//! Starts Raft from the startup configuration, and reports this peer's status to the others.

use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join3;
use pontoon_base::clock;
use pontoon_base::task::Group;
use pontoon_cluster::{
    ChangeError, ClockVerdict, Cluster, Conversion, Inheritance, MemberChange, Options,
};
use pontoon_config::value::read_text;
use pontoon_startup as startup;
use tokio::time::Instant;
use tracing::{error, info, warn};

use crate::plan::follow::PlanView;

/// How often readiness is checked without news of it.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);
/// How long a peer that leaves the cluster goes on asking to.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
const LEAVE_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Damage should be found long before a second disk fails, and an idle peer should read little.
const SCRUB_INTERVAL: Duration = Duration::from_secs(30);

/// Where a peer without others listens, and is.
const NO_ADDRESS: &str = "127.0.0.1:0";

/// Why the cluster part does not start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cluster.{option}: {problem}")]
    Option { option: &'static str, problem: String },
    #[error("cluster")]
    Start(#[from] pontoon_cluster::Error),
    #[error("cluster.dataDir")]
    Conversion(#[from] pontoon_cluster::ConversionError),
}

fn option(option: &'static str, problem: impl Into<String>) -> Error {
    Error::Option { option, problem: problem.into() }
}

/// Starts this peer. It does not wait for the others.
pub async fn start(
    options: &startup::Cluster,
    inheritance: Option<Inheritance>,
) -> Result<Cluster, Error> {
    let translated = translated(options)?;
    if let Some(mode) = open_to_all(options) {
        let file = &options.secret_file;
        warn!(
            file,
            mode, "the cluster secret is world-readable or world-writable: `chmod o= FILE`"
        );
    }
    if let Some(inheritance) = inheritance {
        return Ok(Cluster::take_over(translated, inheritance).await?);
    }
    convert(options, &translated)?;
    Ok(Cluster::start(translated).await?)
}

/// Completes `pontoon cluster init` or `pontoon join` on a former single node, unless its old configuration is back.
fn convert(options: &startup::Cluster, translated: &Options) -> Result<(), Error> {
    let directory = &translated.data_dir;
    if options.is_alone() {
        return Ok(Conversion::cancel(directory)?);
    }
    let is_init = Conversion::pending(directory) == Some(Conversion::Init);
    Conversion::complete(directory, &translated.name)?;
    // The secret encrypts the data, so it stays beside it only while there is no other copy.
    let (own, named) = (options.own_secret(), Path::new(&options.secret_file));
    if is_init
        && named.canonicalize().ok() != own.canonicalize().ok()
        && read_text(named).is_ok_and(|copy| read_text(&own).is_ok_and(|text| text == copy))
        && let Err(error) = std::fs::remove_file(&own)
    {
        warn!(%error, "cannot delete the file `secret` in the data directory");
    }
    Ok(())
}

/// The mode of `secretFile`, if others than its owner and its group may read or change it.
fn open_to_all(options: &startup::Cluster) -> Option<String> {
    let file = options.secret.is_empty().then_some(&options.secret_file)?;
    let mode = std::fs::metadata(file).ok()?.permissions().mode() & 0o777;
    (mode & 0o006 != 0).then(|| format!("{mode:o}"))
}

/// A peer without others listens where only it could call, and is a cluster of one: others may join it once it has an address.
fn completed(options: &startup::Cluster) -> Result<startup::Cluster, Error> {
    let mut options = options.clone();
    if !options.is_alone() || options.data_dir.is_empty() {
        return Ok(options);
    }
    let folder = PathBuf::from(&options.data_dir);
    if options.name.is_empty() {
        // The name of a machine, or of a container above all, may be another one after the next start.
        let stored = pontoon_cluster::stored_name(&folder).map_err(pontoon_cluster::Error::from)?;
        options.name = stored.unwrap_or_else(pontoon_base::host::name);
    }
    if secrets(&options)?.is_empty() {
        let made = make_secret(&folder, &options.own_secret());
        made.map_err(|error| option("dataDir", format!("{}: {error}", folder.display())))?;
    }
    options.initial_peers.insert(options.name.clone(), NO_ADDRESS.to_owned());
    Ok(options)
}

/// The secret that a peer alone has for itself; one that is there already stays.
fn make_secret(folder: &Path, secret_file: &Path) -> io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let mut file = tempfile::NamedTempFile::new_in(folder)?;
    let secret = pontoon_cluster::new_secret().map_err(io::Error::other)?;
    writeln!(file, "{secret}")?;
    file.as_file().sync_all()?;
    match file.persist_noclobber(secret_file) {
        Err(error) if error.error.kind() != io::ErrorKind::AlreadyExists => Err(error.error),
        _ => Ok(()),
    }
}

fn translated(options: &startup::Cluster) -> Result<Options, Error> {
    let options = &completed(options)?;
    let name = name(&options.name);
    let advertise = options.advertised(&name).to_owned();
    if !startup::Cluster::is_reachable(&advertise) {
        let problem = format!("must be set, since `initialPeers` has no `{name}`");
        return Err(option("advertise", problem));
    }
    Ok(Options {
        address: listens(&options.address, &advertise)?,
        name,
        advertise,
        data_dir: match options.data_dir.as_str() {
            "" => return Err(option("dataDir", "is required")),
            folder => folder.into(),
        },
        secrets: secrets(options)?,
        initial_peers: options.initial_peers.clone(),
        join: joined(options),
        learner: options.learner,
        is_orchestrated: !options.stateful_set.is_empty(),
        hold_level: options.hold_level,
        heartbeat_interval: options.heartbeat_interval.into(),
        election_timeout: options.election_timeout.map(Into::into),
        request_timeout: options.request_timeout.into(),
        snapshot_threshold: options.snapshot_threshold,
        scrub_interval: SCRUB_INTERVAL,
        release: env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// Whom this peer asks to be added. A `StatefulSet` tells all its pods the same: those that are none of `initialPeers` came
/// later, and join them.
fn joined(options: &startup::Cluster) -> Vec<String> {
    if options.stateful_set.is_empty() || options.initial_peers.contains_key(&options.name) {
        return options.join.clone();
    }
    options.join.iter().chain(options.initial_peers.values()).cloned().collect()
}

/// The host by which other peers know this one, without brackets.
pub fn host(options: &startup::Cluster) -> Option<String> {
    let shown = options.advertised(&name(&options.name));
    let host = shown.rsplit_once(':')?.0.trim_matches(['[', ']']);
    (!host.is_empty()).then(|| host.to_owned())
}

/// Where this peer listens: at `given`, else where it is advertised. Names have no address of their own here: what they stand
/// for on this machine may be another one than for others.
fn listens(given: &str, advertise: &str) -> Result<SocketAddr, Error> {
    if !given.is_empty() {
        return address(given);
    }
    if let Ok(advertised) = advertise.parse::<SocketAddr>() {
        let bound = TcpListener::bind((advertised.ip(), 0));
        if !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable) {
            return Ok(advertised);
        }
        warn!(
            advertise,
            "`cluster.advertise` is not an address of this machine: listening on its port on all \
             addresses; set `cluster.address` to choose"
        );
    }
    let port = advertise.rsplit_once(':').map_or("", |(_, port)| port);
    address(&format!(":{port}")).map_err(|_error| {
        option("advertise", format!("`{advertise}` is not of the form HOST:PORT"))
    })
}

/// `[host]:port`; without a host, all addresses.
fn address(text: &str) -> Result<SocketAddr, Error> {
    let full = if text.starts_with(':') { format!("[::]{text}") } else { text.to_owned() };
    full.parse().map_err(|_error| {
        option("address", format!("`{text}` is not of the form IP:PORT or :PORT"))
    })
}

fn name(given: &str) -> String {
    if given.is_empty() { pontoon_base::host::name() } else { given.to_owned() }
}

/// The lines of `secret`, `secretFile`, or of the file that a peer alone has made; none where it is still to be made.
pub fn secrets(options: &startup::Cluster) -> Result<Vec<String>, Error> {
    let lines = |text: &str| -> Vec<String> {
        text.lines()
            .map(str::trim)
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(ToOwned::to_owned)
            .collect()
    };
    let found = match (options.secret.is_empty(), options.secret_file.as_str()) {
        (false, _) => lines(options.secret.expose()),
        (true, "") => match read_text(options.own_secret()) {
            Ok(text) if !options.data_dir.is_empty() => lines(&text),
            Err(error) if error.kind() == io::ErrorKind::NotFound && options.is_alone() => {
                return Ok(Vec::new());
            }
            _ => {
                return Err(option(
                    "secretFile",
                    "is required: generate a secret with `pontoon cluster secret` and give all \
                     peers the same file",
                ));
            }
        },
        (true, file) => {
            let text = read_text(file)
                .map_err(|error| option("secretFile", format!("{file}: {error}")))?;
            lines(&text)
        }
    };
    Ok(found)
}

/// Takes this peer out of the cluster; it has drained. During an election, or while others are slow to answer, that is refused
/// and tried again.
pub async fn leave(cluster: &Cluster) -> Result<(), ChangeError> {
    let name = cluster.status().name;
    let deadline = Instant::now() + LEAVE_TIMEOUT;
    let left = loop {
        let left = cluster.change_membership(MemberChange::Remove(name.clone()), false).await;
        if left.is_ok() || Instant::now() >= deadline {
            break left;
        }
        tokio::time::sleep(LEAVE_RETRY_DELAY).await;
    };
    match &left {
        Ok(()) => info!("this peer has left the cluster"),
        Err(error) => error!(%error, "this peer is shutting down, but could not leave the cluster"),
    }
    left
}

/// Keeps telling the others whether this peer is ready. The plan is reported by its follower.
pub async fn report(
    cluster: Cluster,
    view: PlanView,
    ready: impl Fn() -> bool + Send + 'static,
    tasks: Group,
) {
    let all = join3(
        report_readiness(&cluster, view, ready),
        follow_clock(&cluster),
        crate::monitoring::data_size::measure(cluster.data_dir()),
    );
    tasks.stop_token().run_until_cancelled(all).await;
}

/// Has the whole process go by the majority's time while this machine's clock is wrong. A single other clock is not
/// believed: if it were the wrong one, expired tokens would be accepted.
async fn follow_clock(cluster: &Cluster) {
    let mut condition = cluster.health_changes();
    loop {
        clock::set_skew(match cluster.clock_verdict() {
            ClockVerdict::Skewed(ahead_ms) => ahead_ms,
            ClockVerdict::Trusted | ClockVerdict::Disputed(_) => 0,
        });
        if condition.changed().await.is_err() {
            return;
        }
    }
}

async fn report_readiness(cluster: &Cluster, view: PlanView, ready: impl Fn() -> bool) {
    let (mut changed, mut condition) = (view.changed(), cluster.health_changes());
    loop {
        changed.borrow_and_update();
        condition.borrow_and_update();
        // Nothing of the cluster may be asked while the report is changed.
        let is_ready = ready();
        cluster.update_own_report(|report| report.ready = is_ready);
        let news = async {
            tokio::select! {
                changed = changed.changed() => changed,
                changed = condition.changed() => changed,
            }
        };
        if matches!(tokio::time::timeout(REPORT_INTERVAL, news).await, Ok(Err(_))) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    /// A peer with `advertise` alone listened on another port, and on every address.
    #[test]
    fn a_peer_listens_where_it_is_advertised() {
        for (given, advertise, expected) in [
            ("", "127.0.0.1:28104", Some("127.0.0.1:28104")),
            // Of a network for documentation.
            ("", "192.0.2.1:7301", Some("[::]:7301")),
            ("", "edge-1.test:7302", Some("[::]:7302")),
            (":7300", "127.0.0.1:28104", Some("[::]:7300")),
            ("127.0.0.1:7", "edge-1.test:8", Some("127.0.0.1:7")),
            ("", "edge-1.test", None),
            ("", "edge-1.test:x", None),
        ] {
            let found = listens(given, advertise).ok().map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "`{given}` `{advertise}`");
        }
    }

    #[test]
    fn later_pods_of_a_set_join_the_first_ones() {
        let initial =
            [("edge-0".to_owned(), "a:1".to_owned()), ("edge-1".to_owned(), "b:1".to_owned())];
        let joined = |name: &str, set: &str| {
            joined(&startup::Cluster {
                name: name.to_owned(),
                stateful_set: set.to_owned(),
                initial_peers: initial.clone().into(),
                ..startup::Cluster::default()
            })
        };
        assert_eq!(joined("edge-1", "web/edge"), Vec::<String>::new());
        assert_eq!(joined("edge-2", "web/edge"), ["a:1", "b:1"]);
        assert_eq!(
            joined("edge-2", ""),
            Vec::<String>::new(),
            "a name that nobody knows is a mistake"
        );
    }

    #[test]
    fn a_secret_that_every_user_may_read_is_noticed() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let secret_file = file.path().display().to_string();
        let options = startup::Cluster { secret_file, ..startup::Cluster::default() };
        for (mode, noticed) in [(0o600, None), (0o640, None), (0o644, Some("644"))] {
            file.as_file().set_permissions(Permissions::from_mode(mode)).unwrap();
            assert_eq!(open_to_all(&options).as_deref(), noticed);
        }
    }
}
