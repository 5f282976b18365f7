//! Finds files below a root directory, and caches the small ones in memory.
//!
//! A file is first checked and read on a blocking thread. Later requests only compare its [`FileVersion`] (inode, size
//! and times) with that of the cached copy. They get the version with `openat2` and `RESOLVE_CACHED`, which fails
//! instead of waiting for the disk. So a change shows at once, and a slow disk never blocks a thread that serves
//! requests. On a network file system even that call may wait for a server, so there each request goes to a blocking
//! thread.
//!
//! File times advance in ticks, so a file that has just changed could change again without getting another version. A
//! file is *settled* once its last change is more than [`SETTLED_AFTER`] ago.

use std::ffi::OsStr;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::http::HeaderValue;
use parking_lot::Mutex;
use pontoon_base::clock;
use pontoon_base::lookups::{Lookups, Table};
use pontoon_base::recent::Recent;
use pontoon_base::task::run_blocking;
use pontoon_http::ProxyError;
use pontoon_http::content::{Content, PageSize};
use rustix::fs::{
    CWD, FileType, Mode, OFlags, ResolveFlags, fstat, fstatfs, openat, openat2, stat, statfs,
};
use rustix::io::Errno;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::is_hidden;
use super::locality::Locality;
use super::open_file::OpenFile;
use super::tags::Tags;
use super::version::{FileVersion, SETTLED_AFTER};

/// Larger files are streamed from disk for each request.
const SMALL_BYTES_MAX: u64 = 1 << 20;
/// The memory limit of all `files` services together. It includes evicted files that clients are still reading.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The size of the cache. It is below the memory limit, since a file is read before it evicts others.
const CACHE_BYTES_MAX: usize = 108 << 20;
/// The estimated overhead of a cache entry, which is added to the size of its content and key.
const ENTRY_BYTES: usize = 1024;

static MEMORY_BYTES: AtomicUsize = AtomicUsize::new(0);
/// The cached files, by [`Root::cache_key`]. Each root has its own entries, since a symbolic link may leave one root
/// and stay inside another.
static CACHE: LazyLock<Mutex<Recent<Vec<u8>, Arc<ServedFile>>>> =
    LazyLock::new(|| Mutex::new(Recent::new(CACHE_BYTES_MAX)));
/// Limits how many blocking threads open and read files at the same time.
static BLOCKING_THREADS: LazyLock<Arc<Semaphore>> = LazyLock::new(|| Arc::new(Semaphore::new(16)));
/// Coalesces simultaneous reads of a file that is not in the cache yet.
static FIRST_READS: LazyLock<Lookups<FileVersion, ()>> = LazyLock::new(|| {
    static TABLE: Table<FileVersion, ()> = Table::empty();
    Lookups::new(&TABLE, 1024)
});

/// A number of bytes that count toward [`MEMORY_BYTES_MAX`] until this is dropped.
struct MemoryReservation(usize);

impl MemoryReservation {
    fn new(size: u64) -> Option<Self> {
        let size = usize::try_from(size).ok()?;
        let add_size = |used: usize| Some(used + size).filter(|sum| *sum <= MEMORY_BYTES_MAX);
        MEMORY_BYTES.try_update(Relaxed, Relaxed, add_size).ok().map(|_| Self(size))
    }
}

impl Drop for MemoryReservation {
    fn drop(&mut self) {
        MEMORY_BYTES.fetch_sub(self.0, Relaxed);
    }
}

pub(super) enum Payload {
    Memory(Content),
    Disk(Arc<OpenFile>),
}

/// A file that is ready to be served.
pub(super) struct ServedFile {
    version: FileVersion,
    /// The last second, by `clock::coarse_seconds`, in which the kernel is known to have had the file's whole path in
    /// its caches.
    path_cached_at: AtomicU64,
    pub(super) payload: Payload,
    pub(super) tags: Tags,
    /// The modification time in whole seconds, and as a `Last-Modified` value. It is `None` for a placeholder date,
    /// such as the 1970 of reproducible builds, because browsers would derive a cache lifetime of years from that.
    pub(super) modified: Option<(SystemTime, HeaderValue)>,
    pub(super) media_type: HeaderValue,
}

impl ServedFile {
    fn new(name: &Path, version: FileVersion, payload: Payload, tags: Tags) -> Arc<Self> {
        // RFC 9110 forbids a date in the future.
        let second = version.modified.min(clock::now()).as_secs();
        let modified = if version.has_real_date() {
            let text = HeaderValue::try_from(pontoon_http::date_text(second)).ok();
            text.map(|text| (UNIX_EPOCH + Duration::from_secs(second), text))
        } else {
            None
        };
        let path_cached_at = AtomicU64::new(0);
        let media_type = guess_media_type(name);
        Arc::new(Self { version, path_cached_at, payload, tags, modified, media_type })
    }

    pub(super) fn size(&self) -> u64 {
        self.version.size
    }
}

/// The result of opening a path on a blocking thread.
enum OpenOutcome {
    Done(Resolved),
    /// The path names a small file that is not in the cache, and still has to be read.
    Unread(fs::File, FileVersion),
}

/// What a path below the root refers to.
pub(super) enum Resolved {
    File(Arc<ServedFile>),
    Directory,
    Missing,
}

/// The root directory of a `files` service.
pub(super) struct Root {
    path: PathBuf,
    /// The directories outside the root into which symbolic links may lead.
    link_targets: Vec<PathBuf>,
    /// The prefix of each cache key, which lists the `link_targets`. Two services with the same root but other link
    /// targets must not share entries, because one of them may be forbidden to serve a file that the other has cached.
    key_prefix: String,
    /// Whether all files that were seen below the root are on local file systems.
    locality: Locality,
}

impl Root {
    pub(super) fn new(path: &Path, link_targets: &[String]) -> Self {
        Self {
            path: path.to_owned(),
            link_targets: link_targets.iter().map(PathBuf::from).collect(),
            key_prefix: link_targets.iter().flat_map(|target| [target.as_str(), "\0"]).collect(),
            locality: Locality::default(),
        }
    }

    /// Looks up `name`, which must be relative and have no hidden segment: one that begins with a dot, except for
    /// `.well-known`.
    pub(super) async fn find(self: &Arc<Self>, name: &Path) -> Result<Resolved, ProxyError> {
        if let Some(found) = self.find_without_blocking(name) {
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

    /// The cache key of `name`: the `key_prefix`, the root's path, a NUL byte, and the name.
    fn cache_key(&self, name: &Path) -> Vec<u8> {
        [
            self.key_prefix.as_bytes(),
            self.path.as_os_str().as_bytes(),
            b"\0",
            name.as_os_str().as_bytes(),
        ]
        .concat()
    }

    /// Looks up `name` without blocking. Returns `None` if the lookup needs a blocking thread.
    fn find_without_blocking(&self, name: &Path) -> Option<Resolved> {
        if !self.locality.is_local() {
            return None;
        }
        let mut key = self.cache_key(name);
        let now = clock::coarse_seconds();
        let cached_file = CACHE.lock().get(key.as_slice()).cloned();

        // Reuse the key's buffer for the file's path, by replacing the NUL byte after the root with a slash.
        *key.get_mut(self.key_prefix.len() + self.path.as_os_str().len())? = b'/';
        let path = key.get(self.key_prefix.len()..)?;

        // A path that was resolved within this second is still in the kernel's caches, so a plain `stat` does not
        // block. That is one system call instead of three.
        let is_hot =
            cached_file.as_ref().is_some_and(|file| file.path_cached_at.load(Relaxed) == now);
        let status = if is_hot {
            stat(path)
        } else {
            let flags = OFlags::PATH | OFlags::CLOEXEC;
            openat2(CWD, path, flags, Mode::empty(), ResolveFlags::CACHED).and_then(fstat)
        };
        match status.map(|status| FileVersion::from_stat(&status)) {
            Ok((FileType::Directory, _)) => Some(Resolved::Directory),
            Ok((_, version)) => {
                let file = cached_file.filter(|file| file.version == version)?;
                if !is_hot {
                    file.path_cached_at.store(now, Relaxed);
                }
                Some(Resolved::File(file))
            }
            Err(error) => (error == Errno::NOENT).then_some(Resolved::Missing),
        }
    }

    /// Opens `name` on a blocking thread, and reads it into the cache if it is a small file.
    async fn load(self: Arc<Self>, name: PathBuf) -> io::Result<Resolved> {
        let runtime = Handle::current();
        let root = self.clone();
        let path = name.clone();
        let (file, version) =
            match run_blocking(&runtime, &BLOCKING_THREADS, move || root.open_and_classify(&path))
                .await??
            {
                OpenOutcome::Done(found) => return Ok(found),
                OpenOutcome::Unread(file, version) => (file, version),
            };
        let mut read = pin!(run_blocking(&runtime, &BLOCKING_THREADS, move || self
            .read_into_memory(&name, file, version)));
        let mut own_result = None;

        // Only one of several first requests runs `first_read`, and so reads the file. The others wait for that,
        // and then run their own `read`, which finds the file in the cache. `FIRST_READS` serves only as a lock, so it
        // gets an empty value with a lifetime of zero.
        let first_read = async {
            own_result = Some(read.as_mut().await);
            ((), Duration::ZERO)
        };
        FIRST_READS.get(version, first_read).await;
        let file = match own_result {
            Some(file) => file,
            None => read.await,
        };
        file?.map(Resolved::File)
    }

    /// Opens `name` and determines what it is, without reading a small file yet. This blocks the thread.
    fn open_and_classify(&self, name: &Path) -> io::Result<OpenOutcome> {
        let (file, kind, version) = self.open(name)?;
        Ok(OpenOutcome::Done(match kind {
            FileType::RegularFile if version.size > SMALL_BYTES_MAX => {
                Resolved::File(self.prepare_for_streaming(name, file, version)?)
            }
            FileType::RegularFile => match self.cached_copy(name, version) {
                Some(cached_file) => Resolved::File(cached_file),
                None => return Ok(OpenOutcome::Unread(file, version)),
            },
            FileType::Directory => Resolved::Directory,
            _ => Resolved::Missing,
        }))
    }

    /// Returns the cached copy of `name` if it has this `version`. The caller has just opened the file, so this also
    /// notes that its path is in the kernel's caches.
    fn cached_copy(&self, name: &Path, version: FileVersion) -> Option<Arc<ServedFile>> {
        let key = self.cache_key(name);
        let file = CACHE.lock().get(&key).filter(|file| file.version == version).cloned()?;
        file.path_cached_at.store(clock::coarse_seconds(), Relaxed);
        Some(file)
    }

    /// Prepares a file for being streamed from disk. This blocks the thread.
    fn prepare_for_streaming(
        &self,
        name: &Path,
        file: fs::File,
        mut version: FileVersion,
    ) -> io::Result<Arc<ServedFile>> {
        // A download can be resumed only with an `ETag` that identifies the content, which requires a settled version.
        // So wait for a file that has just changed.
        if !version.is_settled() {
            #[expect(clippy::disallowed_methods, reason = "this is a blocking thread")]
            std::thread::sleep(SETTLED_AFTER);
            version = FileVersion::from_file(&file)?;
        }
        let is_settled = version.is_settled();
        let file = Arc::new(OpenFile::new(file, version, self.locality.is_local())?);
        let tags = Tags::for_streamed_file(&file, is_settled);
        Ok(ServedFile::new(name, version, Payload::Disk(file), tags))
    }

    /// Reads a small file into memory. Streams it instead if slow clients hold all of [`MEMORY_BYTES_MAX`].
    fn read_into_memory(
        &self,
        name: &Path,
        file: fs::File,
        version: FileVersion,
    ) -> io::Result<Arc<ServedFile>> {
        if let Some(cached_file) = self.cached_copy(name, version) {
            return Ok(cached_file);
        }
        let Some(reservation) = MemoryReservation::new(version.size) else {
            return self.prepare_for_streaming(name, file, version);
        };
        let is_settled = version.is_settled();
        let mut bytes = Vec::with_capacity(reservation.0);
        let size = file.take(version.size).read_to_end(&mut bytes)? as u64;
        let payload = Payload::Memory(Content::in_memory(&[&bytes], PageSize::Huge, reservation));
        let file = ServedFile::new(
            name,
            FileVersion { size, ..version },
            payload,
            Tags::from_content(&bytes),
        );

        // A file that may still be changing is served, but not cached.
        if is_settled && size == version.size {
            let key = self.cache_key(name);
            let weight = bytes.len() + key.len() + ENTRY_BYTES;
            CACHE.lock().insert(key, file.clone(), weight);
        }
        Ok(file)
    }

    /// Opens `name`. Follows symbolic links only if they end below the root or a link target, at a name that is not
    /// hidden.
    fn open(&self, name: &Path) -> io::Result<(fs::File, FileType, FileVersion)> {
        let root = fs::canonicalize(&self.path)?;
        self.locality.note(statfs(&root));
        let real = fs::canonicalize(root.join(name))?;
        // Kubernetes keeps the files of a mounted ConfigMap in a directory that is named by two dots and a date, such
        // as `..2026_01_31_…`. Links into that directory are allowed although its name is hidden.
        let is_visible = |inside: &Path| {
            inside
                .iter()
                .map(OsStr::as_bytes)
                .all(|segment| !is_hidden(segment) || segment.starts_with(b"..2"))
        };
        let targets = self.link_targets.iter().filter_map(|target| fs::canonicalize(target).ok());
        let mut allowed = std::iter::once(root).chain(targets);
        if !allowed.any(|directory| real.strip_prefix(directory).is_ok_and(is_visible)) {
            return Err(ErrorKind::NotFound.into());
        }
        // The path was checked with all links resolved. Open it without following any, in case a segment has been
        // replaced by a link since. `NONBLOCK` keeps the open of a named pipe from waiting for a writer.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
        let file = match open_without_links(&real, flags) {
            // The path names a socket, or a device that does not exist.
            Err(Errno::NXIO) => return Err(ErrorKind::NotFound.into()),
            opened => fs::File::from(opened?),
        };
        self.locality.note(fstatfs(&file));
        let (kind, version) = FileVersion::from_stat(&fstat(&file)?);
        Ok((file, kind, version))
    }
}

/// Opens an absolute path segment by segment. `openat2` could do it at once, but systemd's `RestrictSUIDSGID` forbids
/// it.
fn open_without_links(path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
    let directory_flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let mut directory = openat(CWD, "/", directory_flags, Mode::empty())?;
    for segment in path.parent().into_iter().flatten().skip(1) {
        directory = openat(&directory, segment, directory_flags, Mode::empty())?;
    }
    openat(
        directory,
        path.file_name().unwrap_or(".".as_ref()),
        flags | OFlags::NOFOLLOW,
        Mode::empty(),
    )
}

fn guess_media_type(name: &Path) -> HeaderValue {
    let guessed = mime_guess::from_path(name).first_raw().unwrap_or("application/octet-stream");
    let with_charset = guessed
        .starts_with("text/")
        .then(|| HeaderValue::try_from(format!("{guessed}; charset=utf-8")).ok());
    with_charset.flatten().unwrap_or(HeaderValue::from_static(guessed))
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
        let root = Arc::new(Root::new(folder.path(), &[]));
        fs::File::create(folder.path().join("a")).unwrap().set_len(SMALL_BYTES_MAX).unwrap();
        tokio::time::sleep(2 * SETTLED_AFTER).await;
        let requests = (0..20).map(|_| root.find(Path::new("a")));
        let mut reads = Vec::new();
        for found in futures_util::future::join_all(requests).await {
            let Ok(Resolved::File(file)) = found else { panic!("it is not found") };
            assert_eq!(file.size(), SMALL_BYTES_MAX);
            reads.push(file);
        }
        assert!(reads.iter().all(|read| Arc::ptr_eq(read, &reads[0])));
    }

    #[test]
    fn a_core_looks_only_at_file_systems_that_are_known_to_be_local() {
        for (path, is_local) in [("/dev/shm", true), ("/proc", false)] {
            let (root, name) = (Root::new(Path::new(path), &[]), Path::new(""));
            assert!(root.find_without_blocking(name).is_none());
            root.open(name).unwrap();
            assert_eq!(root.locality.is_local(), is_local, "{path}");
        }
    }

    #[test]
    fn one_remote_mount_below_a_root_counts_for_all_of_it() {
        let root = Root::new(Path::new("/"), &[]);
        for name in ["dev/shm", "proc", "dev/shm"] {
            root.open(Path::new(name)).unwrap();
        }
        assert!(root.find_without_blocking(Path::new("proc")).is_none());
    }
}
