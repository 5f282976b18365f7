//! Why a plugin or a rule set cannot be loaded.

use std::io;
use std::path::PathBuf;

use pontoon_control::documents::PublishError;

use super::archive;
use super::artifacts::Digest;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Options(&'static str),
    #[error("`hash` is missing: set it to the SHA-256 of {0}, as `sha256sum` prints it")]
    NoHash(String),
    #[error("`{0}` is not a SHA-256 digest: use the 64 digits that `sha256sum` prints")]
    NoDigest(String),
    #[error("invalid hash, expected {expected}, got {got}")]
    Mismatch { expected: Digest, got: Digest },
    #[error("reading {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("downloading {url}: {source}")]
    Download { url: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("no reachable peer has the archive: install it again")]
    Nowhere,
    #[error(transparent)]
    Archive(#[from] archive::Error),
    #[error("the archive has no {}", .0.display())]
    NotInArchive(PathBuf),
    #[error("the plugin manifest .traefik.yml: {0}")]
    Manifest(String),
    #[error("the plugin is Go source (runtime `yaegi`), which runs only if it is built in")]
    GoSource,
    #[error("not a MaxMind DB file (`.mmdb`), or a `.tar.gz` or `.zip` with one: {0}")]
    Database(String),
    #[error(
        "this peer reads its databases from `geoIP.databases`: replace those files, or remove the option"
    )]
    OwnDatabases,
    #[cfg(feature = "wasm")]
    #[error(transparent)]
    Wasm(#[from] pontoon_wasm::LoadError),
    #[error(transparent)]
    Rules(#[from] pontoon_waf::Error),
    #[error(
        "this peer reads its rules from `waf.rules`: change that directory, or remove the option"
    )]
    OwnRules,
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error("loading was interrupted: {0}")]
    Ended(#[from] tokio::task::JoinError),
    #[error(
        "plugin `{name}` cannot be loaded, and `experimental.abortOnPluginFailure` is set: {source}"
    )]
    Abort { name: String, source: Box<Self> },
}

impl Error {
    /// True where a later try may go better: a file, a server or a peer may be there by then.
    pub(super) fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Mismatch { .. } | Self::Read { .. } | Self::Download { .. } | Self::Nowhere
        )
    }
}
