//! The local CA of `--https`, which all hosts of one user share, and the certificates that earlier releases have made.
//!
//! Up to 0.4.0, each host had a root of its own, whose key was discarded. Such a root can sign nothing else, so its one certificate
//! is served until it expires, and the local CA takes over then.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use pontoon_acme::local::root;
use pontoon_acme::options::LocalCa;
use pontoon_base::{clock, state_file};
use pontoon_tls::Pair;

pub(super) const RESOLVER: &str = "local";

/// The files behind the certificate of one host.
pub(super) struct Files {
    /// The root of the local CA with its key.
    pub(super) storage: PathBuf,
    /// The root alone, which clients can be told to trust.
    pub(super) root: PathBuf,
    pub(super) earlier: Option<Earlier>,
}

/// A certificate from an earlier release that is still valid.
pub(super) struct Earlier {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
    pub(super) root: PathBuf,
    /// In seconds since 1970.
    pub(super) not_after: i64,
}

/// Generates the root if `directory` has none yet.
pub(super) fn of(host: &str, directory: &Path) -> anyhow::Result<Files> {
    let storage = directory.join("local-ca.key");
    let options = LocalCa { storage: storage.display().to_string(), ..LocalCa::default() };
    let text = root::prepare_file(RESOLVER, &options)?.root_pem();
    let files =
        Files { storage, root: directory.join("local-ca.crt"), earlier: earlier(host, directory) };
    publish(&files.root, &text)?;
    if files.earlier.is_none() {
        // Scripts expect a host's root under this name.
        publish(&root_of_host(host, directory), &text)?;
    }
    Ok(files)
}

fn root_of_host(host: &str, directory: &Path) -> PathBuf {
    directory.join(format!("{host}-authority.pem"))
}

fn earlier(host: &str, directory: &Path) -> Option<Earlier> {
    let certificate = directory.join(format!("{host}.pem"));
    let key = directory.join(format!("{host}.key"));
    let root = root_of_host(host, directory);
    let read = |path: &Path| fs::read_to_string(path).ok();
    let pair = Pair::from_pem(&read(&certificate)?, &read(&key)?).ok()?;
    let is_valid = pair.not_after > clock::now().as_secs().cast_signed() && pair.covers(host);
    (is_valid && root.is_file()).then_some(Earlier {
        certificate,
        key,
        root,
        not_after: pair.not_after,
    })
}

/// Writes a file that everybody may read, unless it already has this text.
fn publish(path: &Path, text: &str) -> anyhow::Result<()> {
    if fs::read_to_string(path).is_ok_and(|old| old == text) {
        return Ok(());
    }
    state_file::replace(path, text.as_bytes())
        .and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o644)))
        .with_context(|| format!("writing {}", path.display()))
}
