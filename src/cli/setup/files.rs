//! Where a peer's files go, and how they are written: readable by the service's user alone.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_base::state_file;
use pontoon_config::node::Format;
use pontoon_control::membership::cluster::secrets;
use pontoon_startup::{Cluster, Startup};
use serde_json::{Map, Value};

use super::search::{self, Found, is_same};
use super::section;
use crate::cli::local::service_user;
use crate::cli::{output, read_bounded};

const SYSTEM_DIRECTORY: &str = "/etc/pontoon";
/// It is also the working directory of the systemd unit.
pub(super) const SYSTEM_DATA: &str = "/var/lib/pontoon";

/// Options of both commands.
#[derive(Args)]
pub(super) struct Options {
    /// Name of this peer; default: the host name
    #[arg(long)]
    pub(super) name: Option<String>,
    /// Directory for the configuration, the secret and the tokens; default: for `init`, that of the existing configuration; otherwise /etc/pontoon for root, else the current one
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
    /// Directory for the cluster's data; default: the configured one, or /var/lib/pontoon for root unless --dir names another place than /etc/pontoon, else `data` beside the secret
    #[arg(long, value_name = "DIRECTORY")]
    data_dir: Option<PathBuf>,
}

/// The directories of a machine that is in no cluster yet.
pub(super) struct Place {
    directory: PathBuf,
    pub(super) data: PathBuf,
    /// User and group id of the proxy, if root writes its files for it.
    owner: Option<(u32, u32)>,
    /// The directory is the package's, and the package's user exists.
    is_packaged: bool,
    /// The working directory of the proxy that runs with the existing configuration.
    pub(super) working: Option<PathBuf>,
    /// The startup configuration that is there.
    pub(super) existing: Option<Existing>,
    /// The secrets of the single node whose data is in `data`.
    pub(super) single_node_secrets: Option<Vec<String>>,
}

pub(super) struct Existing {
    pub(super) path: PathBuf,
    pub(super) text: String,
    pub(super) format: Format,
    pub(super) startup: Startup,
}

impl Options {
    pub(super) fn name(&self) -> anyhow::Result<String> {
        let name = self.name.clone().unwrap_or_else(pontoon_base::host::name).trim().to_owned();
        ensure!(!name.is_empty() && !name.contains(char::is_whitespace), "--name must be one word");
        Ok(name)
    }

    /// The place of a machine that extends its configuration: `named`, or else the one that a start reads.
    pub(super) fn place_to_extend(&self, named: Option<&Path>) -> anyhow::Result<Place> {
        let mut found = search::find(named, self.dir.as_deref())?;
        let parent = found.file.as_deref().and_then(Path::parent);
        if let Some((file, parent)) = found.file.as_ref().zip(parent) {
            ensure_writable(parent, "--dir")
                .with_context(|| format!("extending {}", file.display()))?;
            found.user =
                found.user.or_else(|| fs::metadata(file).ok().map(|it| (it.uid(), it.gid())));
        }
        let directory = self.directory(parent)?;
        self.place(directory, found)
    }

    /// The place of a machine that gets the configuration of another.
    pub(super) fn place_to_replace(&self) -> anyhow::Result<Place> {
        let directory = self.directory(None)?;
        let paths =
            ["toml", "yaml", "yml", "json"].map(|it| directory.join("pontoon").with_extension(it));
        let file = paths.into_iter().find(|path| path.exists());
        self.place(directory, Found { file, ..Found::default() })
    }

    fn directory(&self, of_existing: Option<&Path>) -> anyhow::Result<PathBuf> {
        let usual = Path::new(if is_root() { SYSTEM_DIRECTORY } else { "." });
        let directory = self.dir.as_deref().or(of_existing).unwrap_or(usual);
        Ok(std::path::absolute(directory)?.components().collect())
    }

    /// Checks all that could keep the files from being written, and changes nothing.
    fn place(&self, directory: PathBuf, found: Found) -> anyhow::Result<Place> {
        let is_system = directory == Path::new(SYSTEM_DIRECTORY);
        ensure_writable(&directory, "--dir")?;
        let existing = found.file.map(Existing::read).transpose()?;
        let configured = existing.as_ref().map(Existing::data_dir).transpose()?.flatten();
        let working: &Path = match &found.working {
            Some(working) => working,
            None if is_system => Path::new(SYSTEM_DATA),
            None if self.dir.is_some() => &directory,
            None => &std::env::current_dir()?,
        };
        let configured = configured.map(|path| working.join(path));
        let data = self.data_dir.clone().or_else(|| configured.clone());
        let is_system_wide = is_system || (is_root() && self.dir.is_none());
        let data = data.unwrap_or_else(|| {
            if is_system_wide { SYSTEM_DATA.into() } else { directory.join("data") }
        });
        let data = std::path::absolute(data)?;
        ensure_writable(&data, "--data-dir")?;
        let mut single_node_secrets = None;
        if pontoon_cluster::stored_name(&data)?.is_some() {
            let own =
                secrets(&Cluster { data_dir: data.display().to_string(), ..Cluster::default() })?;
            ensure!(
                configured.as_ref() == Some(&data) && !own.is_empty(),
                "{} holds the data of a peer: use another --data-dir, or delete it",
                data.display()
            );
            single_node_secrets = Some(own);
        } else if let Some(unused) = configured.filter(|path| *path != data && path.exists()) {
            output::line(&format!(
                "The data in {}, including any certificates, will not be used.",
                unused.display()
            ));
        }
        let service = (is_root() && is_system).then(service_user).flatten();
        let owner = service.or(found.user.filter(|(user, _)| is_root() && *user != 0));
        let is_packaged = service.is_some();
        Ok(Place {
            directory,
            data,
            owner,
            is_packaged,
            working: found.working,
            existing,
            single_node_secrets,
        })
    }
}

impl Existing {
    fn read(path: PathBuf) -> anyhow::Result<Self> {
        let reading = || format!("reading {}", path.display());
        let text = read_bounded(&path).with_context(reading)?;
        let format = Format::of(&path).with_context(reading)?;
        let startup = section::parse(&text, format).with_context(reading)?;
        Ok(Self { path, text, format, startup })
    }

    /// The data directory of a single node. The configuration of a cluster's peer is an error.
    fn data_dir(&self) -> anyhow::Result<Option<&str>> {
        let Some(cluster) = &self.startup.cluster else { return Ok(None) };
        ensure!(
            cluster.is_alone(),
            "{} already has a section `cluster` for several peers: remove it first; on a running peer, `pontoon cluster token` prints a join token",
            self.path.display()
        );
        Ok(Some(&cluster.data_dir))
    }
}

fn ensure_writable(path: &Path, flag: &str) -> anyhow::Result<()> {
    let parent = path.ancestors().find(|path| path.exists()).unwrap_or(path);
    tempfile::tempfile_in(parent).map(drop).with_context(|| {
        format!("cannot write to {}: run this as root, or use {flag}", parent.display())
    })
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

impl Place {
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub(super) fn is_system(&self) -> bool {
        self.directory == Path::new(SYSTEM_DIRECTORY)
    }

    /// The options of `cluster` that belong to this machine.
    pub(super) fn cluster(&self, name: &str, advertise: &str) -> Map<String, Value> {
        let (data, secret) =
            (self.data.display().to_string(), self.path("secret").display().to_string());
        let options =
            [("name", name), ("advertise", advertise), ("dataDir", &data), ("secretFile", &secret)];
        options.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect()
    }

    /// Writes files in their order. What was there is kept as `NAME.old`.
    pub(super) fn write(&self, files: &[(PathBuf, String)]) -> anyhow::Result<()> {
        self.create_directory(&self.directory)?;
        self.create_directory(&self.data)?;
        self.hand_over(&self.data)?;
        for (path, text) in files {
            keep_old(path)?;
            state_file::replace(path, text.as_bytes())
                .with_context(|| format!("writing {}", path.display()))?;
            // The admin's own token is not for the service.
            if path.extension().is_none_or(|extension| extension != "token") {
                self.hand_over(path)?;
            }
            output::line(&format!("wrote {}", path.display()));
        }
        Ok(())
    }

    /// Creates the directories of `path` that are missing.
    pub(super) fn create_directory(&self, path: &Path) -> anyhow::Result<()> {
        let missing: Vec<&Path> = path.ancestors().take_while(|path| !path.exists()).collect();
        for path in missing.into_iter().rev() {
            let is_data = path == self.data;
            let made = DirBuilder::new()
                .recursive(true)
                .mode(if is_data { 0o700 } else { 0o755 })
                .create(path);
            made.with_context(|| format!("creating {}", path.display()))?;
        }
        Ok(())
    }

    /// Writes a file of another peer, unless this machine has its own.
    pub(super) fn copy(
        &self,
        path: &Path,
        content: &[u8],
        is_executable: bool,
    ) -> anyhow::Result<()> {
        let shown = output::one_line(&path.display().to_string());
        if path.symlink_metadata().is_ok() {
            if !path.is_file() || !fs::read(path).is_ok_and(|own| own == content) {
                output::line(&format!("kept {shown}, which differs from the other peer's"));
            }
            return Ok(());
        }
        self.create_directory(path.parent().unwrap_or(path))?;
        state_file::replace(path, content).with_context(|| format!("writing {shown}"))?;
        // The service may read these files, but not change them: a hook runs with more privileges than it has.
        let mode = if is_executable { 0o750 } else { 0o640 }
            & if self.owner.is_some() { 0o777 } else { 0o700 };
        let shared = chown(path, None, self.owner.map(|(_, group)| group));
        shared
            .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)))
            .and_then(|()| sync(path))
            .with_context(|| format!("setting the permissions of {shown}"))?;
        output::line(&format!("wrote {shown}"));
        Ok(())
    }

    fn hand_over(&self, path: &Path) -> anyhow::Result<()> {
        let Some((user, group)) = self.owner else { return Ok(()) };
        chown(path, Some(user), Some(group))
            .and_then(|()| sync(path))
            .with_context(|| format!("giving {} to the proxy's user", path.display()))
    }

    /// Whether the systemd unit starts the peer whose startup configuration is at `path`.
    pub(super) fn is_service(&self, path: &Path) -> bool {
        self.is_packaged && path == self.path("pontoon.yml")
    }

    /// The command that starts the peer whose startup configuration is at `path`. Its relative paths begin at `working`.
    pub(super) fn start_command(&self, path: &Path, working: Option<&Path>) -> String {
        if self.is_service(path) {
            return "systemctl enable pontoon && systemctl restart pontoon".to_owned();
        }
        let quoted = |path: &Path| output::quoted(&path.display().to_string());
        let start = format!("pontoon --configFile={}", quoted(path));
        match working.filter(|working| !is_same(working, Path::new("."))) {
            Some(working) => format!("cd {} && {start}", quoted(working)),
            None => start,
        }
    }
}

/// Moves a file out of the way, to the name that [`keep_old`] chooses.
pub(super) fn retire(path: &Path) -> anyhow::Result<()> {
    keep_old(path)?;
    let removed = if path.exists() { fs::remove_file(path) } else { Ok(()) };
    removed
        .and_then(|()| path.parent().map_or(Ok(()), sync))
        .with_context(|| format!("removing {}", path.display()))
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Gives an existing file a second name: `NAME.old`, or else the first free one of `NAME.old.2`, `NAME.old.3` …
/// It keeps the first, in case its replacement cannot be written, unless the file system has no hard links.
fn keep_old(path: &Path) -> anyhow::Result<()> {
    if path.exists() {
        let numbered = (2..=u16::MAX).map(|number| format!("old.{number}"));
        let old = std::iter::once("old".to_owned())
            .chain(numbered)
            .map(|extension| path.with_added_extension(extension))
            .find(|old| old.symlink_metadata().is_err())
            .with_context(|| format!("{} has too many old copies: delete some", path.display()))?;
        let kept = match fs::hard_link(path, &old) {
            Err(error)
                if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) =>
            {
                fs::rename(path, &old)
            }
            linked => linked,
        };
        kept.with_context(|| format!("keeping {} as {}", path.display(), old.display()))?;
        output::line(&format!("kept the previous file as {}", old.display()));
    }
    Ok(())
}

/// `host:port`, with `port` if `text` has none.
pub(super) fn address(text: &str, port: u16) -> anyhow::Result<String> {
    let has_port =
        text.rsplit_once(':').is_some_and(|(host, _)| !host.contains(':') || host.ends_with(']'));
    let address = match text.parse::<std::net::IpAddr>() {
        Ok(ip) => std::net::SocketAddr::new(ip, port).to_string(),
        Err(_) if has_port => text.to_owned(),
        Err(_) => format!("{text}:{port}"),
    };
    let is_valid = address
        .parse::<http::uri::Authority>()
        .is_ok_and(|it| it.port_u16().is_some_and(|port| port > 0));
    ensure!(
        is_valid && Cluster::is_reachable(&address),
        "--advertise must be an address at which the other peers reach this one, such as 10.0.0.1:{port}, not `{text}`"
    );
    Ok(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_old_file_is_not_overwritten() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("secret");
        let names = ["secret.old", "secret.old.2", "secret.old.3"];
        for name in names {
            fs::write(&path, name).unwrap();
            retire(&path).unwrap();
        }
        for name in names {
            assert_eq!(fs::read_to_string(directory.path().join(name)).unwrap(), name);
        }
    }
}
