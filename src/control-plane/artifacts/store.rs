//! Plugins and rule sets by their SHA-256: one peer downloads them, the others get them from it in pieces, outside the log.
//!
//! Whatever the source, nothing is handed on whose digest is not the one asked for. Copies in `dataDir` let a peer start alone.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use pontoon_base::{hex, state_file};
use pontoon_cluster::Replica;
use pontoon_peers::{Codec, Topic};
use pontoon_settings::Settings;
use pontoon_upstream::outbound::{Client, Route};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Error, blocking};

pub const BYTES_MAX: usize = 64 << 20;
const PROGRESS: Topic<Request, Progress> = Topic::json("artifacts", Duration::from_secs(3));
const PIECE: Topic<Request, Vec<u8>> =
    Topic { response: Codec::BYTES, ..Topic::json(PROGRESS.name, PROGRESS.timeout) };
/// Small enough that heartbeats on the same connection do not wait.
const PIECE_BYTES: usize = 256 * 1024;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a peer waits for the leader's download before it tries by itself.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(10);
/// How long a peer waits for others to compile: one that is stuck must not keep it from all.
const BARRIER_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A SHA-256, as 64 digits in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Digest(String);

impl Digest {
    pub fn of(bytes: &[u8]) -> Self {
        Self(hex::lower(&Sha256::digest(bytes)))
    }

    pub fn verify(&self, bytes: Bytes) -> Result<Bytes, Error> {
        let got = Self::of(&bytes);
        if got == *self { Ok(bytes) } else { Err(Error::Mismatch { expected: self.clone(), got }) }
    }
}

impl TryFrom<String> for Digest {
    type Error = Error;

    fn try_from(text: String) -> Result<Self, Error> {
        let digits = text.trim().trim_start_matches("sha256:").to_ascii_lowercase();
        let is_one = digits.len() == 64 && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        if is_one { Ok(Self(digits)) } else { Err(Error::NoDigest(text)) }
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An artifact, and where it is to be had.
#[derive(Debug, Clone)]
pub struct Source {
    pub digest: Digest,
    pub path: Option<PathBuf>,
    pub url: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Request {
    digest: Digest,
    /// The peer that is to send the piece at `offset`; without one, each tells its [`Progress`].
    from: Option<String>,
    offset: usize,
}

#[derive(Default, Serialize, Deserialize)]
struct Progress {
    /// Present once the peer has it.
    bytes: Option<usize>,
    /// It is getting it, or compiling it.
    is_loading: bool,
}

#[derive(Default)]
struct Entry {
    bytes: Option<Bytes>,
    is_loading: bool,
}

/// The artifacts that this peer offers to others.
#[derive(Default)]
struct Memory(Mutex<HashMap<Digest, Entry>>);

impl Memory {
    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, Entry>> {
        self.0.lock()
    }

    fn progress(&self, digest: &Digest) -> Progress {
        self.lock().get(digest).map_or_else(Progress::default, |entry| Progress {
            bytes: entry.bytes.as_ref().map(Bytes::len),
            is_loading: entry.is_loading,
        })
    }

    fn piece(&self, digest: &Digest, offset: usize) -> Option<Vec<u8>> {
        let bytes = self.lock().get(digest)?.bytes.clone()?;
        bytes.get(offset..)?.chunks(PIECE_BYTES).next().map(<[u8]>::to_vec)
    }
}

/// Tells other peers that this one is at work on an artifact, until it is dropped.
struct Loading<'a>(&'a Memory, &'a Digest);

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        let mut all = self.0.lock();
        all.entry(self.1.clone()).or_default().is_loading = false;
        all.retain(|_, entry| entry.is_loading || entry.bytes.is_some());
    }
}

/// The artifacts of one peer.
pub struct Artifacts {
    memory: Arc<Memory>,
    directory: Option<PathBuf>,
    pub(super) replica: Replica,
    /// Those that the startup configuration names. The log does not know them.
    pub(super) pinned: Vec<Digest>,
    /// Held while a file is on its way into the log, and while those that the log does not name are removed.
    pub(super) installing: tokio::sync::Mutex<()>,
}

impl Artifacts {
    pub fn new(settings: &Settings, replica: Replica) -> Arc<Self> {
        let memory = Arc::new(Memory::default());
        if let Some(cluster) = replica.cluster() {
            let shared = memory.clone();
            PROGRESS.serve(cluster, move |_, request| {
                request.from.is_none().then(|| shared.progress(&request.digest))
            });
            // Earlier releases send this request to all peers.
            let (shared, name) = (memory.clone(), cluster.status().name);
            PIECE.serve(cluster, move |_, Request { digest, from, offset }| {
                (from? == name).then(|| shared.piece(&digest, offset))?
            });
        }
        let plugins = settings
            .experimental
            .iter()
            .flat_map(|all| all.plugins.values().chain(all.local_plugins.values()));
        Arc::new(Self {
            memory,
            directory: settings
                .cluster
                .as_ref()
                .map(|cluster| directory(Path::new(&cluster.data_dir))),
            replica,
            pinned: plugins.filter_map(|plugin| plugin.hash.clone().try_into().ok()).collect(),
            installing: tokio::sync::Mutex::default(),
        })
    }

    /// Gets an artifact and compiles it, and waits until all other peers that are at it have done so.
    pub async fn load<T: Send + 'static, E: From<Error> + Send + 'static>(
        &self,
        source: &Source,
        compile: impl FnOnce(&Bytes) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E> {
        let digest = &source.digest;
        self.memory.lock().entry(digest.clone()).or_default().is_loading = true;
        let loading = Loading(&self.memory, digest);
        let bytes = self.cache(digest, self.obtain(source).await?).await?;
        let compiled = blocking(move || Ok(compile(&bytes))).await??;
        drop(loading);
        let end = Instant::now() + BARRIER_WAIT_MAX;
        while Instant::now() < end
            && self.progress(digest).await.values().any(|peer| peer.is_loading)
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(compiled)
    }

    /// Keeps `bytes` for this peer and others, if they are what `digest` says. They may be the only copy, so it fails unless
    /// they are on disk.
    pub(super) async fn put(&self, digest: &Digest, bytes: Bytes) -> Result<(), Error> {
        self.keep(digest, bytes, write).await.map(drop)
    }

    /// Like [`Self::put`], for bytes that came from somewhere else and can be used without a disk.
    async fn cache(&self, digest: &Digest, bytes: Bytes) -> Result<Bytes, Error> {
        let write_if_missing = |copy: &Path, bytes: &Bytes| {
            if !read(copy).is_ok_and(|kept| kept == bytes)
                && let Err(error) = write(copy, bytes)
            {
                warn!(%error, "no copy is kept for the next start");
            }
            Ok(())
        };
        self.keep(digest, bytes, write_if_missing).await
    }

    async fn keep(
        &self,
        digest: &Digest,
        bytes: Bytes,
        store: fn(&Path, &Bytes) -> Result<(), Error>,
    ) -> Result<Bytes, Error> {
        let (expected, copy) = (digest.clone(), self.copy_of(digest));
        let bytes = blocking(move || {
            let bytes = expected.verify(bytes)?;
            if let Some(copy) = copy {
                store(&copy, &bytes)?;
            }
            Ok(bytes)
        });
        let bytes = bytes.await?;
        self.memory.lock().entry(digest.clone()).or_default().bytes = Some(bytes.clone());
        Ok(bytes)
    }

    /// Forgets all but these.
    pub(super) async fn retain(&self, digests: &[Digest]) {
        self.memory.lock().retain(|digest, _| digests.contains(digest));
        let Some(directory) = &self.directory else { return };
        let Ok(mut files) = tokio::fs::read_dir(directory).await else { return };
        while let Ok(Some(file)) = files.next_entry().await {
            let name = Digest::try_from(file.file_name().to_string_lossy().into_owned());
            if name.is_ok_and(|digest| !digests.contains(&digest))
                && let Err(error) = tokio::fs::remove_file(file.path()).await
            {
                warn!(%error, file = %file.path().display(), "an old copy was not removed");
            }
        }
    }

    pub(super) fn held(&self, digest: &Digest) -> Option<Bytes> {
        self.memory.lock().get(digest)?.bytes.clone()
    }

    fn copy_of(&self, digest: &Digest) -> Option<PathBuf> {
        self.directory.as_ref().map(|directory| directory.join(&digest.0))
    }

    /// From the nearest place that has it. A copy that a crash has torn is passed over like one that is missing.
    pub(super) async fn obtain(&self, source: &Source) -> Result<Bytes, Error> {
        let Source { digest, path, url } = source;
        if let Some(bytes) = self.held(digest) {
            return Ok(bytes);
        }
        let mut failure = Error::Nowhere;
        for file in self.copy_of(digest).into_iter().chain(path.clone()) {
            let expected = digest.clone();
            match blocking(move || expected.verify(read(&file)?)).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) if path.is_some() => failure = error,
                Err(_) => {}
            }
        }
        match (self.fetch_from_peers(digest).await, url) {
            (Some(bytes), _) => Ok(bytes),
            (None, Some(url)) => download(url).await,
            (None, None) => Err(failure),
        }
    }

    /// `None` where no peer has it, and the leader is not about to.
    async fn fetch_from_peers(&self, digest: &Digest) -> Option<Bytes> {
        let (cluster, end) = (self.replica.cluster()?, Instant::now() + LEADER_WAIT_MAX);
        while Instant::now() < end {
            let peers = self.progress(digest).await;
            for (peer, progress) in &peers {
                if let Some(size @ ..=BYTES_MAX) = progress.bytes
                    && let Some(bytes) = self.pull(peer, digest, size).await
                {
                    return Some(bytes);
                }
            }
            let status = cluster.status();
            let has_nothing = |leader: &String| {
                *leader == status.name || peers.get(leader).is_some_and(|peer| !peer.is_loading)
            };
            if status.leader.as_ref().is_some_and(has_nothing) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }

    async fn pull(&self, peer: &str, digest: &Digest, size: usize) -> Option<Bytes> {
        let mut bytes = Vec::with_capacity(size);
        while bytes.len() < size {
            let request = Request {
                digest: digest.clone(),
                from: Some(peer.to_owned()),
                offset: bytes.len(),
            };
            let piece = PIECE.call(self.replica.cluster()?, peer.to_owned(), &request).await;
            bytes.extend(piece.filter(|piece| !piece.is_empty())?);
        }
        Some(bytes.into())
    }

    /// How far the other peers are, by name.
    async fn progress(&self, digest: &Digest) -> HashMap<String, Progress> {
        let request = Request { digest: digest.clone(), from: None, offset: 0 };
        PROGRESS.gather(self.replica.cluster(), &request).await.value.into_iter().collect()
    }
}

/// Where a peer keeps its copies.
pub(super) fn directory(data_dir: &Path) -> PathBuf {
    data_dir.join("artifacts")
}

/// A file of at most [`BYTES_MAX`].
pub fn read(path: &Path) -> Result<Bytes, Error> {
    read_within(path, BYTES_MAX)
}

/// Blocks until the copy is on disk.
fn write(path: &Path, bytes: &Bytes) -> Result<(), Error> {
    path.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| state_file::replace(path, bytes))
        .map_err(|source| Error::Write { path: path.to_owned(), source })
}

pub fn read_within(path: &Path, bytes_max: usize) -> Result<Bytes, Error> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(pontoon_config::machine::path(path))
        .and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    let source = match read {
        Ok(size) if size <= bytes_max => return Ok(bytes.into_boxed_slice().into()),
        Ok(_) => io::Error::other(format!("it has more than {} MiB", bytes_max >> 20)),
        Err(error) => error,
    };
    Err(Error::Read { path: path.to_owned(), source })
}

pub(super) async fn download(url: &str) -> Result<Bytes, Error> {
    let shown = pontoon_http::url::without_secrets(url);
    let fetched = async {
        let client = Client::new(url, Route::Environment)?.following_redirects();
        // Some servers call a `.tar.gz` a gzipped tar, which would be unpacked on its way.
        let request = http::Request::get(client.target())
            .header("accept-encoding", "identity")
            .body(Bytes::new())?;
        let response = client.fetch(request, DOWNLOAD_TIMEOUT, BYTES_MAX).await?;
        if !response.status().is_success() {
            return Err(format!("the server returned {}", response.status()).into());
        }
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(response.into_body())
    };
    fetched.await.map_err(|source| Error::Download { url: shown.clone(), source })
}
