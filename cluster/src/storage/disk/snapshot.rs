//! The file of the state snapshot. Without records it has the layout that earlier releases read; with them it is a stream of
//! [`frames`]: the state, and then each batch.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::Arc;

use crate::common::frames;
use crate::common::secret::{self, Keyring};
use crate::storage::{
    Batches, Error, evict_from_cache, file_error, replace_file, replace_file_with,
};

const WHOLE: &[u8; 16] = b"pontoon state 1\n";
const FRAMED: &[u8; 16] = b"pontoon state 2\n";
const DESCRIPTION: &str = "the state snapshot";

#[derive(Clone)]
pub(crate) struct SnapshotFile {
    pub(crate) path: PathBuf,
    pub(crate) keyring: Arc<Keyring>,
}

fn sealed_error(source: secret::Error) -> Error {
    Error::Sealed { what: DESCRIPTION.to_owned(), source }
}

fn read_error(path: PathBuf, error: frames::Error) -> Error {
    match error {
        frames::Error::Read(source) => Error::File { action: "read", path, source },
        frames::Error::Incomplete | frames::Error::Corrupt => {
            Error::Corrupt { what: DESCRIPTION.into() }
        }
        frames::Error::Sealed(source) => sealed_error(source),
    }
}

impl SnapshotFile {
    pub(crate) fn save(&self, state: &[u8], records: Batches<'_>) -> Result<(), Error> {
        let mut records = records.peekable();
        if records.peek().is_none() {
            let sealed = self.keyring.seal(WHOLE, state).map_err(sealed_error)?;
            let checksum = crc32fast::hash(&sealed).to_be_bytes();
            return replace_file(&self.path, &[WHOLE, &checksum, &sealed]);
        }
        let all = std::iter::once(Ok(state.to_vec())).chain(records);
        replace_file_with(&self.path, frames::seal(self.keyring.clone(), FRAMED, all, sealed_error))
    }

    /// The state, and then the batches of records. Nothing if there is no file.
    pub(crate) fn read(&self) -> Result<Batches<'static>, Error> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Box::new(std::iter::empty()));
            }
            file => file.map_err(file_error("read", &self.path))?,
        };
        evict_from_cache(&file);
        self.open(file).map_err(|error| read_error(self.path.clone(), error))
    }

    fn open(&self, mut file: File) -> Result<Batches<'static>, frames::Error> {
        match &frames::read_array(&mut file)? {
            FRAMED => {
                let (frames, path) =
                    (frames::Reader::new(self.keyring.clone(), FRAMED, file)?, self.path.clone());
                Ok(Box::new(
                    frames.map(move |frame| frame.map_err(|it| read_error(path.clone(), it))),
                ))
            }
            WHOLE => {
                let checksum = u32::from_be_bytes(frames::read_array(&mut file)?);
                let mut sealed = Vec::new();
                file.take(u64::MAX).read_to_end(&mut sealed)?;
                if crc32fast::hash(&sealed) != checksum {
                    return Err(frames::Error::Corrupt);
                }
                Ok(Box::new(std::iter::once(Ok(self.keyring.open(WHOLE, &sealed)?))))
            }
            _ => Err(frames::Error::Corrupt),
        }
    }

    /// Encrypts it with the first secret, if it was encrypted with another.
    pub(crate) fn reseal(&self) -> Result<(), Error> {
        let start = File::open(&self.path).and_then(|mut file| frames::read_array::<48>(&mut file));
        let Ok(start) = start else { return Ok(()) };
        let before = if start.starts_with(FRAMED) { frames::BYTES_BEFORE_CIPHERTEXT } else { 4 };
        if self.keyring.is_current(start.get(WHOLE.len() + before..).unwrap_or_default()) {
            return Ok(());
        }
        let mut all = self.read()?;
        all.next().transpose()?.map_or(Ok(()), |state| self.save(&state, all))
    }
}
