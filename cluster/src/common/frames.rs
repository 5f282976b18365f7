//! An encrypted stream of frames, for files that are too large to encrypt in one piece: state snapshots and backups.
//!
//! A magic line and a random id are followed by frames: size, CRC-32, ciphertext. Each is bound to the id and to its number,
//! and an empty one ends the stream, so that none can be moved, replaced or cut off unnoticed.

use std::io::{self, Read};
use std::sync::Arc;

use super::secret::{self, Keyring};

const ID_BYTES: usize = 16;
/// Between the magic line and the first ciphertext.
pub(crate) const BYTES_BEFORE_CIPHERTEXT: usize = ID_BYTES + 8;

/// Why a stream cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error(transparent)]
    Read(io::Error),
    #[error("its end is missing")]
    Incomplete,
    #[error("a checksum does not match")]
    Corrupt,
    #[error(transparent)]
    Sealed(#[from] secret::Error),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            Self::Incomplete
        } else {
            Self::Read(error)
        }
    }
}

/// What the next frame of a stream is bound to.
struct Position {
    /// The magic line and the id.
    header: Vec<u8>,
    number: u64,
}

impl Position {
    fn advance(&mut self) -> Vec<u8> {
        self.number += 1;
        [self.header.as_slice(), &self.number.to_be_bytes()].concat()
    }
}

/// The pieces of a stream of `frames`, none of which may be empty.
pub(crate) fn seal<E, I: Iterator<Item = Result<Vec<u8>, E>>>(
    keyring: Arc<Keyring>,
    magic: &[u8],
    frames: I,
    failed: fn(secret::Error) -> E,
) -> impl Iterator<Item = Result<Vec<u8>, E>> + use<E, I> {
    let mut id = [0; ID_BYTES];
    let random = secret::random(&mut id);
    let mut position = Position { header: [magic, &id].concat(), number: 0 };
    let header = random.map(|()| position.header.clone()).map_err(failed);
    let sealed = frames.chain([Ok(Vec::new())]).map(move |plain| {
        let sealed = keyring.seal(&position.advance(), &plain?).map_err(failed)?;
        let size = u32::try_from(sealed.len()).map_err(|_huge| failed(secret::Error::Library))?;
        Ok([&size.to_be_bytes()[..], &crc32fast::hash(&sealed).to_be_bytes(), &sealed].concat())
    });
    std::iter::once(header).chain(sealed)
}

/// Yields the frames of a stream. It ends after an error.
pub(crate) struct Reader<R> {
    keyring: Arc<Keyring>,
    /// `None` at the end.
    source: Option<R>,
    position: Position,
}

impl<R: Read> Reader<R> {
    /// `magic` has been read from `source` already.
    pub(crate) fn new(keyring: Arc<Keyring>, magic: &[u8], mut source: R) -> Result<Self, Error> {
        let id: [u8; ID_BYTES] = read_array(&mut source)?;
        let position = Position { header: [magic, &id].concat(), number: 0 };
        Ok(Self { keyring, source: Some(source), position })
    }

    fn read(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let Some(mut source) = self.source.take() else { return Ok(None) };
        let size = u32::from_be_bytes(read_array(&mut source)?);
        let checksum = u32::from_be_bytes(read_array(&mut source)?);
        // It grows with what is read: the size may be corrupt.
        let mut sealed = Vec::new();
        if source.by_ref().take(size.into()).read_to_end(&mut sealed)? < size as usize {
            return Err(Error::Incomplete);
        }
        if crc32fast::hash(&sealed) != checksum {
            return Err(Error::Corrupt);
        }
        let plain = match self.keyring.open(&self.position.advance(), &sealed) {
            Err(secret::Error::Damaged) => return Err(Error::Corrupt),
            opened => opened?,
        };
        if plain.is_empty() {
            return if source.read(&mut [0])? == 0 { Ok(None) } else { Err(Error::Corrupt) };
        }
        self.source = Some(source);
        Ok(Some(plain))
    }
}

impl<R: Read> Iterator for Reader<R> {
    type Item = Result<Vec<u8>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

pub(crate) fn read_array<const N: usize>(source: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    source.read_exact(&mut bytes).map(|()| bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_change_cut_and_reordering_is_noticed() {
        let secrets = secret::parse(&[secret::new_secret().unwrap()]).unwrap();
        let keyring = Arc::new(Keyring::new(secrets).unwrap());
        let frames = [b"one".to_vec(), b"two".to_vec()];
        let pieces = seal(keyring.clone(), b"", frames.clone().into_iter().map(Ok), |error| error);
        let mut pieces: Vec<Vec<u8>> = pieces.map(Result::unwrap).collect();
        let open = |bytes: &[u8]| -> Result<Vec<_>, Error> {
            Reader::new(keyring.clone(), b"", bytes)?.collect()
        };
        let bytes = pieces.concat();
        assert_eq!(open(&bytes).unwrap(), frames);
        for place in 0..bytes.len() {
            assert!(matches!(open(&bytes[..place]), Err(Error::Incomplete)), "{place}");
            let mut changed = bytes.clone();
            changed[place] ^= 1;
            assert!(matches!(open(&changed), Err(Error::Corrupt | Error::Incomplete)), "{place}");
        }
        assert!(open(&[&bytes[..], b"x"].concat()).is_err());
        pieces.swap(1, 2);
        assert!(matches!(open(&pieces.concat()), Err(Error::Corrupt)));
    }
}
