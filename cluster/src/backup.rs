//! The file of a backup. Without records it is one encrypted piece, which earlier releases read; with them it is a stream of
//! [`frames`]: the documents, and then each batch.

use std::io::{self, Read};
use std::sync::Arc;

use pontoon_state::command::Restore;
use pontoon_state::records::{Kind, Record, Records};
use prost::Message as _;

use crate::codec::{self, proto};
use crate::frames;
use crate::secret::{self, Keyring};

const MAGIC: &[u8; 17] = b"pontoon backup 1\n";
const FRAMED: &[u8; 17] = b"pontoon backup 2\n";
/// Above all documents together.
const WHOLE_BYTES_MAX: u64 = 96 << 20;
const CHECKSUM: usize = 32;

/// Why a backup cannot be made or read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Not made by `pontoon cluster backup`.
    #[error("this is not a pontoon backup, or it is from a newer release")]
    Foreign,
    /// The end is missing, or there is something after it.
    #[error("the backup has {found} bytes instead of {expected}: the copy is incomplete")]
    Length {
        /// As the backup says.
        expected: u64,
        /// As it is.
        found: u64,
    },
    /// The end of a stream is missing.
    #[error("the end of the backup is missing: the copy is incomplete")]
    Incomplete,
    /// The file cannot be read.
    #[error("cannot read the backup: {0}")]
    Read(io::ErrorKind),
    /// The checksum does not match.
    #[error("the backup is corrupt: its checksum does not match")]
    Damaged,
    /// Sealed under another secret, or it cannot be sealed.
    #[error("cannot open the backup")]
    Sealed(#[from] secret::Error),
}

impl From<frames::Error> for Error {
    fn from(error: frames::Error) -> Self {
        match error {
            frames::Error::Read(error) => Self::Read(error.kind()),
            frames::Error::Incomplete => Self::Incomplete,
            frames::Error::Corrupt => Self::Damaged,
            frames::Error::Sealed(error) => Self::Sealed(error),
        }
    }
}

/// The bytes of a backup, a piece at a time. Each step encrypts up to all documents.
pub type Pieces = Box<dyn Iterator<Item = Result<Vec<u8>, Error>> + Send>;

/// The batches of records in a backup.
pub(crate) type Batches =
    Box<dyn Iterator<Item = Result<(Kind, Vec<(String, Record)>), Error>> + Send>;

pub(crate) fn write(keyring: Arc<Keyring>, documents: &Restore, records: &Records) -> Pieces {
    if records.is_empty() {
        return Box::new(std::iter::once(encode(&keyring, documents)));
    }
    let head = codec::restore_to(documents).encode_to_vec();
    let all = std::iter::once(head).chain(codec::records::batches(records));
    Box::new(frames::seal(keyring, FRAMED, all.map(Ok), Error::Sealed))
}

/// The documents, and the records, which are read and verified as they are asked for.
pub(crate) fn read(
    keyring: Arc<Keyring>,
    mut source: impl Read + Send + 'static,
) -> Result<(Restore, Batches), Error> {
    let magic: [u8; MAGIC.len()] =
        frames::read_array(&mut source).map_err(|_short| Error::Foreign)?;
    if magic != *FRAMED {
        let mut bytes = magic.to_vec();
        let rest = source.take(WHOLE_BYTES_MAX).read_to_end(&mut bytes);
        rest.map_err(|error| Error::Read(error.kind()))?;
        return Ok((decode(&keyring, &bytes)?, Box::new(std::iter::empty())));
    }
    let mut frames = frames::Reader::new(keyring, FRAMED, source)?;
    let documents = documents_of(frames.next().ok_or(Error::Foreign)??)?;
    let batch = |frame: Result<Vec<u8>, frames::Error>| {
        codec::records::batch_of(frame?.into()).map_err(|_undecodable| Error::Foreign)
    };
    Ok((documents, Box::new(frames.map(batch))))
}

fn documents_of(plain: Vec<u8>) -> Result<Restore, Error> {
    let message = proto::Restore::decode(bytes::Bytes::from(plain));
    Ok(codec::restore_of(message.map_err(|_undecodable| Error::Foreign)?))
}

fn digest(bytes: &[u8]) -> aws_lc_rs::digest::Digest {
    aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, bytes)
}

fn encode(keyring: &Keyring, documents: &Restore) -> Result<Vec<u8>, Error> {
    let sealed = keyring.seal(MAGIC, &codec::restore_to(documents).encode_to_vec())?;
    let length = (sealed.len() as u64).to_be_bytes();
    let mut bytes = [MAGIC.as_slice(), &length, &sealed].concat();
    let checksum = digest(&bytes);
    bytes.extend_from_slice(checksum.as_ref());
    Ok(bytes)
}

fn decode(keyring: &Keyring, bytes: &[u8]) -> Result<Restore, Error> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(Error::Foreign)?;
    let (length, rest) = rest.split_first_chunk().ok_or(Error::Foreign)?;
    let whole = (MAGIC.len() + length.len() + CHECKSUM) as u64;
    let expected = u64::from_be_bytes(*length).saturating_add(whole);
    let found = bytes.len() as u64;
    let (sealed, checksum) = rest
        .split_last_chunk::<CHECKSUM>()
        .filter(|_| expected == found)
        .ok_or(Error::Length { expected, found })?;
    let covered = bytes.len() - CHECKSUM;
    let computed = bytes.get(..covered).map(digest);
    if computed.is_none_or(|computed| computed.as_ref() != checksum) {
        return Err(Error::Damaged);
    }
    documents_of(keyring.open(MAGIC, sealed)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keyring() -> Keyring {
        Keyring::new(secret::parse(&[secret::new_secret().unwrap()]).unwrap()).unwrap()
    }

    #[test]
    fn says_what_is_wrong_with_a_backup() {
        let (ours, theirs) = (keyring(), keyring());
        let entries = vec![("http/routers/api".to_owned(), "{}".into())];
        let documents = vec![("cluster".to_owned(), entries)];
        let restore =
            Restore { documents, revision: pontoon_state::Revision(7), ..Restore::default() };
        let bytes = encode(&ours, &restore).unwrap();
        assert_eq!(decode(&ours, &bytes).unwrap(), restore);
        assert_eq!(decode(&theirs, &bytes), Err(Error::Sealed(secret::Error::Unknown)));
        assert_eq!(decode(&ours, b"PK"), Err(Error::Foreign));
        let cut = decode(&ours, &bytes[..bytes.len() - 1]);
        assert!(matches!(cut, Err(Error::Length { .. })));
        for place in MAGIC.len() + 8..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1;
            assert_eq!(decode(&ours, &damaged), Err(Error::Damaged));
        }
    }
}
