//! The keys of log records and other values in the database, and the checksum of each value.

use crate::storage::Error;

const LOG: u8 = b'l';
pub(super) const META: u8 = b'm';

pub(super) fn log_key(index: u64, chunk: u32) -> Vec<u8> {
    [&[LOG], index.to_be_bytes().as_slice(), &chunk.to_be_bytes()].concat()
}

pub(super) fn meta_key(name: &str) -> Vec<u8> {
    [&[META], name.as_bytes()].concat()
}

/// The first key after those of the log up to `index`.
pub(super) fn after(index: u64) -> Vec<u8> {
    index.checked_add(1).map_or_else(|| vec![META], |next| log_key(next, 0))
}

pub(super) fn parse_log_key(key: &[u8]) -> Option<(u64, u32)> {
    let rest = key.strip_prefix(&[LOG])?;
    let (index, rest) = rest.split_first_chunk()?;
    Some((u64::from_be_bytes(*index), u32::from_be_bytes(rest.try_into().ok()?)))
}

/// Checksum, number of chunks of the record, data. The checksum covers the key, so that a value cannot be read under another one.
pub(super) fn checked(key: &[u8], count: u32, data: &[u8]) -> Vec<u8> {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(&count.to_be_bytes());
    hasher.update(data);
    [hasher.finalize().to_be_bytes().as_slice(), &count.to_be_bytes(), data].concat()
}

pub(super) fn check<'a>(key: &[u8], value: &'a [u8]) -> Result<(u32, &'a [u8]), Error> {
    let corrupt = || Error::Corrupt { what: format!("database entry {key:02x?}") };
    let (_, rest) = value.split_first_chunk::<4>().ok_or_else(corrupt)?;
    let (count, data) = rest.split_first_chunk::<4>().ok_or_else(corrupt)?;
    let count = u32::from_be_bytes(*count);
    if checked(key, count, data) == value { Ok((count, data)) } else { Err(corrupt()) }
}
