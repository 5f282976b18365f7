//! Finds files below a root, and keeps their contents and entity tags.
//!
//! A file is checked and read on a blocking thread. Later requests only compare its inode and times with those of the copy, by a
//! lookup that the kernel answers from its caches or not at all: a change shows at once, and a slow disk never stops a core.
//! On a network file system even that may wait for a server, so there each request goes to a blocking thread.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::http::HeaderValue;
use parking_lot::Mutex;
use pontoon_base::lookups::Lookups;
use pontoon_base::recent::Recent;
use pontoon_base::task::run_blocking;
use pontoon_base::{clock, hex};
use pontoon_http::ProxyError;
use pontoon_http::content::{Content, PageSize};
use rustix::fs::{
    CWD, FileType, Mode, OFlags, ResolveFlags, Stat, fstat, fstatfs, openat, openat2, stat, statfs,
};
use rustix::io::Errno;
use sha2::{Digest as _, Sha256};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::is_hidden;
use super::locality::Locality;

/// Larger files are read from disk for each request.
const MEMORY_BYTES_MAX: u64 = 16 << 20;
/// Larger files are tagged by size and time, since a hash would delay the first response by seconds.
const HASHED_BYTES_MAX: u64 = 1 << 30;
/// Of all `files` services together.
const CACHE_BYTES_MAX: usize = 128 << 20;
const ENTRY_BYTES: usize = 1024;
/// File times advance in ticks: a file this young could change again without getting another time.
const SETTLED_AFTER: Duration = Duration::from_millis(20);

/// By root and name. They are separate, since a link may leave one root and stay inside another.
static CACHE: LazyLock<Mutex<Recent<Vec<u8>, Arc<File>>>> =
    LazyLock::new(|| Mutex::new(Recent::new(CACHE_BYTES_MAX)));
static OPENS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(16)));
/// Large files wait here, so that small ones do not wait for them.
static LARGE_READS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(2)));
static FIRST_READS: LazyLock<Lookups<Version, ()>> = LazyLock::new(|| Lookups::new(1024));

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Version {
    inode: [u64; 2],
    size: u64,
    modified: Duration,
    changed: Duration,
}

impl Version {
    fn from_stat(status: &Stat) -> (FileType, Self) {
        let time = |seconds: i64, nanos: u64| {
            Duration::from_secs(seconds.max(0).cast_unsigned()) + Duration::from_nanos(nanos)
        };
        let version = Self {
            inode: [status.st_dev, status.st_ino],
            size: status.st_size.cast_unsigned(),
            modified: time(status.st_mtime, status.st_mtime_nsec),
            changed: time(status.st_ctime, status.st_ctime_nsec),
        };
        (FileType::from_raw_mode(status.st_mode), version)
    }
}

#[derive(Clone)]
pub(super) struct File {
    version: Version,
    /// The last second in which the kernel has had the file's whole path in its caches.
    resolved: Arc<AtomicU64>,
    pub(super) content: Content,
    pub(super) tag: HeaderValue,
    /// In whole seconds, as `Last-Modified` has it.
    pub(super) modified: SystemTime,
    pub(super) modified_text: HeaderValue,
    pub(super) media_type: HeaderValue,
}

impl File {
    pub(super) fn size(&self) -> u64 {
        self.version.size
    }

    fn on_disk(&self, file: Option<fs::File>) -> Arc<Self> {
        Arc::new(Self { content: Content::Disk(file.map(Arc::new)), ..self.clone() })
    }
}

pub(super) enum Resolved {
    File(Arc<File>),
    Directory,
    Missing,
}

pub(super) struct Root {
    path: PathBuf,
    locality: Locality,
}

impl Root {
    pub(super) fn new(path: &Path) -> Self {
        Self { path: path.to_owned(), locality: Locality::default() }
    }

    /// `name` is relative, and has no hidden segment.
    pub(super) async fn find(self: &Arc<Self>, name: &Path) -> Result<Resolved, ProxyError> {
        if let Some(found) = self.find_cached(name) {
            return Ok(found);
        }
        match Box::pin(self.clone().load(name.to_owned())).await {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::InvalidFilename
                ) =>
            {
                Ok(Resolved::Missing)
            }
            // A loop of links.
            Err(error) if Errno::from_io_error(&error) == Some(Errno::LOOP) => {
                Ok(Resolved::Missing)
            }
            found => found.map_err(|error| {
                ProxyError::Internal(format!(
                    "reading a file below {}: {error}",
                    self.path.display()
                ))
            }),
        }
    }

    fn key(&self, name: &Path) -> Vec<u8> {
        [self.path.as_os_str().as_bytes(), b"\0", name.as_os_str().as_bytes()].concat()
    }

    /// `None` where a blocking thread has to look.
    fn find_cached(&self, name: &Path) -> Option<Resolved> {
        if !self.locality.is_local() {
            return None;
        }
        let (mut path, now) = (self.key(name), clock::coarse_seconds());
        let known = CACHE.lock().get(path.as_slice()).cloned();
        *path.get_mut(self.path.as_os_str().len())? = b'/';
        // One system call instead of three, for a path that cannot have left the caches yet.
        let is_hot = known.as_ref().is_some_and(|file| file.resolved.load(Relaxed) == now);
        let status = if is_hot {
            stat(path.as_slice())
        } else {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            openat2(CWD, path.as_slice(), flags, Mode::empty(), ResolveFlags::CACHED)
                .and_then(fstat)
        };
        match status.map(|status| Version::from_stat(&status)) {
            Ok((FileType::Directory, _)) => Some(Resolved::Directory),
            Ok((_, version)) => {
                let file = known.filter(|file| {
                    file.version == version && !matches!(file.content, Content::Disk(_))
                })?;
                if !is_hot {
                    file.resolved.store(now, Relaxed);
                }
                Some(Resolved::File(file))
            }
            Err(error) => (error == Errno::NOENT).then_some(Resolved::Missing),
        }
    }

    async fn load(self: Arc<Self>, name: PathBuf) -> io::Result<Resolved> {
        let (key, media_type) = (self.key(&name), media_type(&name));
        let (file, kind, version) =
            run_blocking(&Handle::current(), &OPENS, move || self.open(&name)).await??;
        if kind != FileType::RegularFile {
            return Ok(if kind == FileType::Directory {
                Resolved::Directory
            } else {
                Resolved::Missing
            });
        }
        let is_new = cached(&key, version).is_none();
        let mut fetch = pin!(fetch(key, file, version, media_type));
        let mut own = None;
        if is_new {
            // One of simultaneous first requests reads the file. The others wait, and then find it in the cache.
            let first = async {
                own = Some(fetch.as_mut().await);
                ((), Duration::ZERO)
            };
            FIRST_READS.get(version, first).await;
        }
        match own {
            Some(file) => file,
            None => fetch.await,
        }
        .map(Resolved::File)
    }

    /// Follows links only if they end below the root, at a name that is not hidden.
    fn open(&self, name: &Path) -> io::Result<(fs::File, FileType, Version)> {
        let root = fs::canonicalize(&self.path)?;
        self.locality.note(statfs(&root));
        let real = fs::canonicalize(root.join(name))?;
        // Kubernetes keeps the files of a mounted ConfigMap in a directory whose name begins with two dots.
        let is_visible = |inside: &Path| {
            inside.iter().map(OsStr::as_bytes).all(|it| !is_hidden(it) || it.starts_with(b"..2"))
        };
        if !real.strip_prefix(&root).is_ok_and(is_visible) {
            return Err(ErrorKind::NotFound.into());
        }
        // No segment may have become a link since, and a named pipe must not block.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = match open_without_links(&real, flags) {
            Err(Errno::NXIO) => return Err(ErrorKind::NotFound.into()),
            opened => fs::File::from(opened?),
        };
        self.locality.note(fstatfs(&file));
        let (kind, version) = Version::from_stat(&fstat(&file)?);
        Ok((file, kind, version))
    }
}

/// Opens an absolute path segment by segment. `openat2` could do it at once, but systemd's `RestrictSUIDSGID` forbids it.
fn open_without_links(path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let passing = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mut directory = openat(CWD, "/", passing, Mode::empty())?;
    for segment in path.parent().into_iter().flatten().skip(1) {
        directory = openat(&directory, segment, passing, Mode::empty())?;
    }
    openat(
        directory,
        path.file_name().unwrap_or(".".as_ref()),
        flags | OFlags::NOFOLLOW,
        Mode::empty(),
    )
}

/// Takes an open file's content and tag from the cache, or reads it.
async fn fetch(
    key: Vec<u8>,
    file: fs::File,
    version: Version,
    media_type: HeaderValue,
) -> io::Result<Arc<File>> {
    let is_quick = version.size <= MEMORY_BYTES_MAX || cached(&key, version).is_some();
    let work = move || match cached(&key, version) {
        Some(known) if matches!(known.content, Content::Disk(_)) => Ok(known.on_disk(Some(file))),
        Some(known) => {
            known.resolved.store(clock::coarse_seconds(), Relaxed);
            Ok(known)
        }
        None => read_and_keep(key, file, version, media_type),
    };
    run_blocking(&Handle::current(), if is_quick { &OPENS } else { &LARGE_READS }, work).await?
}

fn cached(key: &[u8], version: Version) -> Option<Arc<File>> {
    CACHE.lock().get(key).filter(|file| file.version == version).cloned()
}

fn media_type(name: &Path) -> HeaderValue {
    let guessed = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    let with_charset = guessed
        .starts_with("text/")
        .then(|| HeaderValue::try_from(format!("{guessed}; charset=utf-8")).ok());
    with_charset.flatten().unwrap_or(HeaderValue::from_static(guessed))
}

fn read_and_keep(
    key: Vec<u8>,
    file: fs::File,
    mut version: Version,
    media_type: HeaderValue,
) -> io::Result<Arc<File>> {
    let is_settled = clock::system().abs_diff(version.changed) > SETTLED_AFTER;
    let (content, digest, size) = read(file, version)?;
    let is_whole = std::mem::replace(&mut version.size, size) == size;
    let value = |text: String| HeaderValue::try_from(text).map_err(io::Error::other);
    // RFC 9110 forbids a date in the future.
    let second = version.modified.min(clock::now()).as_secs();
    let modified = UNIX_EPOCH + Duration::from_secs(second);
    let (tag, modified_text) =
        (value(format!("\"{digest:.32}\""))?, value(pontoon_http::date_text(second))?);
    let file = Arc::new(File {
        version,
        resolved: Arc::default(),
        content,
        tag,
        modified,
        modified_text,
        media_type,
    });
    if is_settled && is_whole {
        let (kept, bytes) = match file.content {
            Content::Disk(_) => (file.on_disk(None), 0),
            Content::Heap(_) | Content::Pages(_) => {
                (file.clone(), usize::try_from(size).unwrap_or(CACHE_BYTES_MAX))
            }
        };
        let weight = bytes + key.len() + ENTRY_BYTES;
        CACHE.lock().insert(key, kept, weight);
    }
    Ok(file)
}

/// The content, its digest, and the bytes that there were.
fn read(file: fs::File, version: Version) -> io::Result<(Content, String, u64)> {
    let size = version.size;
    if size > HASHED_BYTES_MAX {
        return Ok((
            Content::Disk(Some(Arc::new(file))),
            format!("{size:x}-{:x}", version.modified.as_secs()),
            size,
        ));
    }
    let mut hash = Sha256::new();
    if size > MEMORY_BYTES_MAX {
        let size =
            io::copy(&mut io::BufReader::with_capacity(256 << 10, (&file).take(size)), &mut hash)?;
        return Ok((Content::Disk(Some(Arc::new(file))), hex::lower(&hash.finalize()), size));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(size).unwrap_or(0));
    let size = file.take(size).read_to_end(&mut bytes)? as u64;
    hash.update(&bytes);
    Ok((Content::in_memory(&[&bytes], PageSize::Huge, ()), hex::lower(&hash.finalize()), size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_segment_may_be_a_link() {
        let open = |path: &str| open_without_links(Path::new(path), OFlags::RDONLY).map(drop);
        let own = fs::canonicalize("/proc/self").unwrap().display().to_string();
        assert_eq!((open("/"), open(&format!("{own}/status"))), (Ok(()), Ok(())));
        assert_eq!(open("/proc/self/status"), Err(Errno::NOTDIR));
        assert_eq!(open(&format!("{own}/exe")), Err(Errno::LOOP));
    }

    #[tokio::test]
    async fn simultaneous_first_requests_share_one_read() {
        let folder = tempfile::tempdir().unwrap();
        let root = Arc::new(Root::new(folder.path()));
        for (name, size) in [("memory", 2 << 20), ("disk", MEMORY_BYTES_MAX + 1)] {
            fs::File::create(folder.path().join(name)).unwrap().set_len(size).unwrap();
            tokio::time::sleep(2 * SETTLED_AFTER).await;
            let requests = (0..20).map(|_| root.find(Path::new(name)));
            let mut reads = Vec::new();
            for found in futures_util::future::join_all(requests).await {
                let Ok(Resolved::File(file)) = found else { panic!("{name} is not found") };
                assert_eq!(file.size(), size);
                // Each read allocates its own `resolved`.
                reads.push(file.resolved.clone());
            }
            assert!(reads.iter().all(|read| Arc::ptr_eq(read, &reads[0])), "{name}");
        }
    }

    #[test]
    fn a_core_looks_only_at_file_systems_that_are_known_to_be_local() {
        for (path, is_local) in [("/dev/shm", true), ("/proc", false)] {
            let (root, name) = (Root::new(Path::new(path)), Path::new(""));
            assert!(root.find_cached(name).is_none());
            root.open(name).unwrap();
            assert_eq!(root.locality.is_local(), is_local, "{path}");
        }
    }

    #[test]
    fn one_remote_mount_below_a_root_counts_for_all_of_it() {
        let root = Root::new(Path::new("/"));
        for name in ["dev/shm", "proc", "dev/shm"] {
            root.open(Path::new(name)).unwrap();
        }
        assert!(root.find_cached(Path::new("proc")).is_none());
    }
}
