//! Plugins and rule sets by their SHA-256: one peer downloads them, the others get them from it in pieces, outside the log.
//!
//! Whatever the source, nothing is handed on whose digest is not the one asked for. Copies in `dataDir` let a peer start alone.
//!
//! Compiling reads the loaded ones from a registry, and rebuilds `plugin` middlewares when that
//! changes.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use pontoon_base::hex;
use pontoon_cluster::Cluster;
use pontoon_upstream::{self as upstream, Server, Transport};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::{Error, blocking};

pub const BYTES_MAX: usize = 64 << 20;
/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "artifacts";
/// Small enough that heartbeats on the same connection do not wait.
const PIECE_BYTES: usize = 256 * 1024;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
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

    pub(super) fn verify(&self, bytes: Bytes) -> Result<Bytes, Error> {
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
pub(super) struct Wanted {
    pub(super) digest: Digest,
    pub(super) path: Option<PathBuf>,
    pub(super) url: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Question {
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

/// What this peer has, in memory: other peers are answered on threads that must not block.
#[derive(Default)]
struct Shelf(Mutex<HashMap<Digest, Entry>>);

impl Shelf {
    fn lock(&self) -> MutexGuard<'_, HashMap<Digest, Entry>> {
        self.0.lock()
    }

    fn answer(&self, own_name: &str, question: &[u8]) -> Option<Vec<u8>> {
        let Question { digest, from, offset } = serde_json::from_slice(question).ok()?;
        let all = self.lock();
        let entry = all.get(&digest);
        let bytes = entry.and_then(|entry| entry.bytes.as_ref());
        let Some(from) = from else {
            let is_loading = entry.is_some_and(|entry| entry.is_loading);
            return serde_json::to_vec(&Progress { bytes: bytes.map(Bytes::len), is_loading }).ok();
        };
        let rest = bytes.filter(|_| from == own_name)?.get(offset..)?;
        rest.chunks(PIECE_BYTES).next().map(<[u8]>::to_vec)
    }
}

/// Tells other peers that this one is at work on an artifact, until it is dropped.
struct Loading<'a>(&'a Shelf, &'a Digest);

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        let mut all = self.0.lock();
        all.entry(self.1.clone()).or_default().is_loading = false;
        all.retain(|_, entry| entry.is_loading || entry.bytes.is_some());
    }
}

pub(super) struct Artifacts {
    shelf: Arc<Shelf>,
    cluster: Option<Cluster>,
    folder: Option<PathBuf>,
}

impl Artifacts {
    pub(super) fn new(cluster: Option<Cluster>, folder: Option<PathBuf>) -> Self {
        let shelf = Arc::new(Shelf::default());
        if let Some(cluster) = &cluster {
            let (shelf, name) = (shelf.clone(), cluster.status().name);
            cluster.answer_others(
                TOPIC,
                Arc::new(move |question| shelf.answer(&name, question.bytes)),
            );
        }
        Self { shelf, cluster, folder }
    }

    /// Gets an artifact and compiles it, and waits until all other peers that are at it have done so.
    pub(super) async fn load<T: Send + 'static>(
        &self,
        wanted: &Wanted,
        compile: impl FnOnce(&Bytes) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let digest = &wanted.digest;
        self.shelf.lock().entry(digest.clone()).or_default().is_loading = true;
        let loading = Loading(&self.shelf, digest);
        let bytes = self.put(digest, self.obtain(wanted).await?).await?;
        let compiled = blocking(move || compile(&bytes)).await?;
        drop(loading);
        let end = Instant::now() + BARRIER_WAIT_MAX;
        while Instant::now() < end
            && self.progress(digest).await.values().any(|peer| peer.is_loading)
        {
            sleep(POLL_INTERVAL).await;
        }
        Ok(compiled)
    }

    /// Keeps `bytes` for this peer and others, if they are what `digest` says.
    pub(super) async fn put(&self, digest: &Digest, bytes: Bytes) -> Result<Bytes, Error> {
        let (expected, copy) = (digest.clone(), self.copy_of(digest));
        let bytes = blocking(move || {
            let bytes = expected.verify(bytes)?;
            if let Some(copy) = copy.filter(|copy| !read(copy).is_ok_and(|kept| kept == bytes))
                && let Err(error) = copy
                    .parent()
                    .map_or(Ok(()), std::fs::create_dir_all)
                    .and_then(|()| std::fs::write(&copy, &bytes))
            {
                warn!(%error, file = %copy.display(), "no copy is kept for the next start");
            }
            Ok(bytes)
        });
        let bytes = bytes.await?;
        self.shelf.lock().entry(digest.clone()).or_default().bytes = Some(bytes.clone());
        Ok(bytes)
    }

    /// Forgets all but these.
    pub(super) async fn retain(&self, digests: &[Digest]) {
        self.shelf.lock().retain(|digest, _| digests.contains(digest));
        let Some(folder) = &self.folder else { return };
        let Ok(mut files) = tokio::fs::read_dir(folder).await else { return };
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
        self.shelf.lock().get(digest)?.bytes.clone()
    }

    fn copy_of(&self, digest: &Digest) -> Option<PathBuf> {
        self.folder.as_ref().map(|folder| folder.join(&digest.0))
    }

    /// From the nearest place that has it. A copy that a crash has torn is passed over like one that is missing.
    pub(super) async fn obtain(&self, wanted: &Wanted) -> Result<Bytes, Error> {
        let Wanted { digest, path, url } = wanted;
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
        match (self.ask_peers(digest).await, url) {
            (Some(bytes), _) => Ok(bytes),
            (None, Some(url)) => download(url).await,
            (None, None) => Err(failure),
        }
    }

    /// `None` where no peer has it, and the leader is not about to.
    async fn ask_peers(&self, digest: &Digest) -> Option<Bytes> {
        let (cluster, end) = (self.cluster.as_ref()?, Instant::now() + LEADER_WAIT_MAX);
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
            let question = Question {
                digest: digest.clone(),
                from: Some(peer.to_owned()),
                offset: bytes.len(),
            };
            let answers = self.ask(&question).await;
            bytes.extend_from_slice(
                &answers.iter().find(|(name, piece)| name == peer && !piece.is_empty())?.1,
            );
        }
        Some(bytes.into())
    }

    /// How far the other peers are, by name.
    async fn progress(&self, digest: &Digest) -> HashMap<String, Progress> {
        let answers = self.ask(&Question { digest: digest.clone(), from: None, offset: 0 }).await;
        let read = answers
            .into_iter()
            .map(|(peer, answer)| (peer, serde_json::from_slice(&answer).unwrap_or_default()));
        read.collect()
    }

    async fn ask(&self, question: &Question) -> Vec<(String, Vec<u8>)> {
        let Some(cluster) = &self.cluster else { return Vec::new() };
        cluster
            .ask_others(TOPIC, serde_json::to_vec(question).unwrap_or_default(), ANSWER_TIMEOUT)
            .await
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

pub(super) fn read_within(path: &Path, bytes_max: usize) -> Result<Bytes, Error> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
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
        let uri: http::Uri = url.parse()?;
        let server =
            Server::new(&shown, false, false, Transport::build(&upstream::Options::default())?)?;
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        // Some servers call a `.tar.gz` a gzipped tar, which would be unpacked on its way.
        let request =
            http::Request::get(target).header("accept-encoding", "identity").body(Bytes::new())?;
        let response = server.fetch(request, true, DOWNLOAD_TIMEOUT, BYTES_MAX).await?;
        if !response.status().is_success() {
            return Err(format!("the server returned {}", response.status()).into());
        }
        Ok::<_, Box<dyn std::error::Error + Send + Sync>>(response.into_body())
    };
    fetched.await.map_err(|source| Error::Download { url: shown.clone(), source })
}
