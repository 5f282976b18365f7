//! Why a plugin cannot be loaded.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Options(&'static str),
    #[error("`hash` is missing: set it to the SHA-256 of {0}, as `sha256sum` prints it")]
    NoHash(String),
    #[error(transparent)]
    Artifact(#[from] pontoon_artifacts::Error),
    #[error(transparent)]
    Archive(#[from] pontoon_artifacts::archive::Error),
    #[error("the archive has no {}", .0.display())]
    NotInArchive(PathBuf),
    #[error("the plugin manifest .traefik.yml: {0}")]
    Manifest(String),
    #[error("the plugin is Go source (runtime `yaegi`), which runs only if it is built in")]
    GoSource,
    #[cfg(feature = "wasm")]
    #[error(transparent)]
    Wasm(#[from] pontoon_wasm::LoadError),
    #[error(
        "plugin `{name}` cannot be loaded, and `experimental.abortOnPluginFailure` is set: {source}"
    )]
    Abort { name: String, source: Box<Self> },
}

impl Error {
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Artifact(error) if error.is_transient())
    }
}
