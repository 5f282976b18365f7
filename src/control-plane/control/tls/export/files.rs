//! The files of an export. A marker beside them outlasts a crash, and shows that the command is still due.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use pontoon_acme::state::Issued;
use pontoon_base::state_file;
use pontoon_startup::CertificateExport;
use tempfile::NamedTempFile;
use tokio::task::spawn_blocking;

use super::Error;
use crate::tls::stamp::Stamp;

/// Every visitor gets the chain.
const CHAIN_MODE: u32 = 0o644;

#[derive(Clone)]
pub(super) struct Files {
    chain: PathBuf,
    key: PathBuf,
    key_mode: u32,
}

/// What one file is to be.
struct Wanted<'a> {
    path: &'a Path,
    text: &'a str,
    mode: u32,
}

impl Files {
    pub(super) fn new(options: &CertificateExport) -> Self {
        Self {
            chain: PathBuf::from(&options.cert_file),
            key: PathBuf::from(&options.key_file),
            key_mode: if options.group_readable { 0o640 } else { 0o600 },
        }
    }

    pub(super) async fn stamps(&self) -> Result<[Option<Stamp>; 2], Error> {
        let paths = [self.chain.clone(), self.key.clone()];
        Ok(spawn_blocking(move || paths.map(|path| Stamp::of(&path))).await?)
    }

    /// Replaces the files that differ. Returns whether a change, now or earlier, awaits [`Self::confirm`].
    pub(super) async fn write(&self, issued: Issued) -> Result<bool, Error> {
        let files = self.clone();
        spawn_blocking(move || files.replace(&issued)).await?
    }

    /// Notes that the command has succeeded.
    pub(super) async fn confirm(&self) -> Result<(), Error> {
        match tokio::fs::remove_file(self.marker()).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.map_err(failed(&self.marker())),
        }
    }

    fn marker(&self) -> PathBuf {
        self.chain.with_added_extension("pending")
    }

    /// Both files are on disk before either is renamed, so that a full disk leaves the old pair. Blocks.
    fn replace(&self, issued: &Issued) -> Result<bool, Error> {
        let (key, chain, marker) = (issued.key.expose(), &*issued.chain, self.marker());
        let combined = format!("{key}{chain}");
        let mut wanted = if self.key == self.chain {
            vec![Wanted { path: &self.key, text: &combined, mode: self.key_mode }]
        } else {
            vec![
                Wanted { path: &self.key, text: key, mode: self.key_mode },
                Wanted { path: &self.chain, text: chain, mode: CHAIN_MODE },
            ]
        };
        wanted.retain(|file| !file.is_current());
        if wanted.is_empty() {
            return Ok(marker.exists());
        }
        let staged = wanted.iter().map(|file| file.stage().map_err(failed(file.path)));
        let staged: Vec<NamedTempFile> = staged.collect::<Result<_, _>>()?;
        state_file::replace(&marker, b"").map_err(failed(&marker))?;
        for (temporary, file) in staged.into_iter().zip(&wanted) {
            temporary.persist(file.path).map_err(|error| failed(file.path)(error.error))?;
        }
        for file in &wanted {
            let synced = File::open(file.directory()).and_then(|it| it.sync_all());
            synced.map_err(failed(file.path))?;
        }
        Ok(true)
    }
}

impl Wanted<'_> {
    fn directory(&self) -> &Path {
        self.path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    fn is_current(&self) -> bool {
        let is_alike = fs::metadata(self.path).is_ok_and(|it| {
            it.len() == self.text.len() as u64 && it.permissions().mode() & 0o777 == self.mode
        });
        is_alike && fs::read(self.path).is_ok_and(|bytes| bytes == self.text.as_bytes())
    }

    /// Writes a temporary file beside the real one.
    fn stage(&self) -> io::Result<NamedTempFile> {
        if self.path.is_dir() {
            return Err(ErrorKind::IsADirectory.into());
        }
        fs::create_dir_all(self.directory())?;
        let mut file = tempfile::Builder::new().prefix(".pontoon").tempfile_in(self.directory())?;
        file.write_all(self.text.as_bytes())?;
        file.as_file().set_permissions(Permissions::from_mode(self.mode))?;
        file.as_file().sync_all()?;
        Ok(file)
    }
}

fn failed(path: &Path) -> impl FnOnce(io::Error) -> Error {
    move |source| Error::Write { path: path.to_owned(), source }
}
