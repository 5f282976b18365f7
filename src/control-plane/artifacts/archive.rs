//! Files of a `.zip`, `.tar.gz` or `.gz`, read into memory within bounds. Nothing is written, so no name in it leads anywhere.

use std::io::{self, Cursor, Read};

use bytes::Bytes;
use flate2::read::{GzDecoder, MultiGzDecoder};

/// All that is unpacked of one archive, wanted or passed over.
const UNPACKED_BYTES_MAX: u64 = 256 << 20;

/// Why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("it is neither a .zip nor a .tar.gz")]
    Unknown,
    #[error("the archive is corrupt: {0}")]
    Damaged(#[from] io::Error),
    #[error("the archive unpacks to more than {} MiB", UNPACKED_BYTES_MAX >> 20)]
    TooLarge,
}

/// Paths and contents.
type Files = Vec<(String, Vec<u8>)>;

/// The `wanted` files of an archive, the content of a `.gz`, or else `file` itself.
pub fn contents(file: &Bytes, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<Bytes>, Error> {
    if is_gzipped_file(file) {
        let mut content = Vec::new();
        let mut decoder = MultiGzDecoder::new(&**file).take(UNPACKED_BYTES_MAX + 1);
        decoder.read_to_end(&mut content)?;
        if decoder.limit() == 0 {
            return Err(Error::TooLarge);
        }
        return Ok(vec![content.into_boxed_slice().into()]);
    }
    match unpack(file, wanted) {
        Err(Error::Unknown) => Ok(vec![file.clone()]),
        files => Ok(files?.into_iter().map(|(_, content)| content.into()).collect()),
    }
}

/// True for a `.gz` whose content does not begin with a tar header.
pub fn is_gzipped_file(file: &[u8]) -> bool {
    if !file.starts_with(&[0x1f, 0x8b]) {
        return false;
    }
    let mut tar = tar::Archive::new(GzDecoder::new(file));
    !tar.entries().is_ok_and(|entries| matches!(entries.raw(true).next(), Some(Ok(_))))
}

/// The files whose paths are `wanted`.
pub fn unpack(archive: &[u8], wanted: &dyn Fn(&str) -> bool) -> Result<Files, Error> {
    let (mut files, mut left) = (Vec::new(), UNPACKED_BYTES_MAX);
    let mut keep = |path: String, file: &mut dyn Read| {
        if wanted(&path) {
            let mut bytes = Vec::new();
            let read = io::copy(&mut file.take(left + 1), &mut bytes)?;
            left = left.checked_sub(read).ok_or(Error::TooLarge)?;
            files.push((path, bytes));
        }
        Ok(())
    };
    match archive {
        [b'P', b'K', ..] => each_of_zip(archive, &mut keep)?,
        [0x1f, 0x8b, ..] => {
            let mut tar = GzDecoder::new(archive).take(UNPACKED_BYTES_MAX);
            let read = each_of_tar(&mut tar, &mut keep);
            if tar.limit() == 0 {
                return Err(Error::TooLarge);
            }
            read?;
        }
        _ => return Err(Error::Unknown),
    }
    Ok(files)
}

type Visit<'a> = &'a mut dyn FnMut(String, &mut dyn Read) -> Result<(), Error>;

fn each_of_zip(archive: &[u8], visit: Visit<'_>) -> Result<(), Error> {
    let mut zip = zip::ZipArchive::new(Cursor::new(archive)).map_err(io::Error::from)?;
    for index in 0..zip.len() {
        let mut file = zip.by_index(index).map_err(io::Error::from)?;
        if file.is_file() {
            let name = file.name().map_err(io::Error::from)?.into_owned();
            visit(name, &mut file)?;
        }
    }
    Ok(())
}

fn each_of_tar(archive: &mut dyn Read, visit: Visit<'_>) -> Result<(), Error> {
    for file in tar::Archive::new(archive).entries()? {
        let mut file = file?;
        if file.header().entry_type().is_file() {
            let path = String::from_utf8_lossy(&file.path_bytes()).into_owned();
            visit(path, &mut file)?;
        }
    }
    Ok(())
}
