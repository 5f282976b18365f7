//! Why an artifact cannot be obtained, used or installed.

use std::io;
use std::path::PathBuf;

use pontoon_cluster::ProposeError;

use crate::{Digest, archive};

type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("`{0}` is not a SHA-256 digest: use the 64 digits that `sha256sum` prints")]
    NoDigest(String),
    #[error("invalid hash, expected {expected}, got {got}")]
    Mismatch { expected: Digest, got: Digest },
    #[error("reading {}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("writing {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("downloading {url}: {source}")]
    Download { url: String, source: Cause },
    #[error("no reachable peer has the archive: install it again")]
    Nowhere,
    #[error(transparent)]
    Archive(#[from] archive::Error),
    /// The feature that needs the file has rejected its content.
    #[error(transparent)]
    Invalid(Cause),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error("rejected: {0}")]
    Rejected(String),
    #[error("loading was interrupted: {0}")]
    Interrupted(#[from] tokio::task::JoinError),
}

impl Error {
    pub fn invalid(cause: impl Into<Cause>) -> Self {
        Self::Invalid(cause.into())
    }

    /// Whether a retry can succeed: a file, a server or a peer may be there by then.
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Mismatch { .. } | Self::Read { .. } | Self::Download { .. } | Self::Nowhere
        )
    }
}
