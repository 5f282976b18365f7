//! Reading and writing what a guest has open.

use std::os::fd::OwnedFd;

use rustix::fs::{self, AtFlags, Dir, FileType, SeekFrom, StatxFlags, StatxTimestamp};
use rustix::io::{self, Errno};

use super::call::{Call, Result, field};
use super::descriptors::wasi_kind;
use crate::descriptors::Descriptor;
use crate::log;

/// A longer read or write is cut short, and the guest calls again.
const TRANSFER_BYTES_MAX: usize = 1024 * 1024;
const VECTORS_MAX: u32 = 1024;
const VECTOR_BYTES: usize = 8;

/// One buffer of a vectored read or write.
struct Vector {
    at: u32,
    length: usize,
}

impl Call<'_> {
    pub(super) async fn fd_close(&mut self) -> Result {
        let [number] = self.arguments();
        let descriptor = self.descriptors.remove(number)?;
        self.blocking(move || {
            drop(descriptor);
            Ok(())
        })
        .await
    }

    pub(super) async fn fd_read(&mut self) -> Result {
        self.read(None).await
    }

    pub(super) async fn fd_pread(&mut self) -> Result {
        self.read(Some(self.wide_argument())).await
    }

    pub(super) async fn fd_write(&mut self) -> Result {
        self.write(None).await
    }

    pub(super) async fn fd_pwrite(&mut self) -> Result {
        self.write(Some(self.wide_argument())).await
    }

    pub(super) async fn fd_seek(&mut self) -> Result {
        let [number, whence, result] = self.arguments();
        let offset = self.wide_argument();
        let target = match whence {
            0 => SeekFrom::Start(offset),
            1 => SeekFrom::Current(offset.cast_signed()),
            2 => SeekFrom::End(offset.cast_signed()),
            _ => return Err(Errno::INVAL.into()),
        };
        self.seek(number, target, result).await
    }

    pub(super) async fn fd_tell(&mut self) -> Result {
        let [number, result] = self.arguments();
        self.seek(number, SeekFrom::Current(0), result).await
    }

    pub(super) async fn fd_sync(&mut self) -> Result {
        let [number] = self.arguments();
        let file = self.descriptors.handle(number)?;
        self.blocking(move || fs::fsync(file)).await
    }

    pub(super) async fn fd_filestat_get(&mut self) -> Result {
        let [number, result] = self.arguments();
        if let Descriptor::Input | Descriptor::Output = self.descriptors.get(number)? {
            let kind = wasi_kind(FileType::CharacterDevice);
            return self.put_words(result, [0, 0, kind, 1, 0, 0, 0, 0]);
        }
        let file = self.descriptors.handle(number)?;
        let record = self.blocking(move || filestat(&file)).await?;
        self.put_words(result, record)
    }

    pub(super) async fn fd_filestat_set_size(&mut self) -> Result {
        let [number] = self.arguments();
        let (file, length) = (self.descriptors.handle(number)?, self.wide_argument());
        self.blocking(move || fs::ftruncate(file, length)).await
    }

    pub(super) async fn fd_readdir(&mut self) -> Result {
        let [number, buffer, limit, result] = self.arguments();
        let (folder, cookie) = (self.descriptors.handle(number)?, self.wide_argument());
        // A buffer that is not filled means the end of the folder, so only the guest's memory limits this transfer.
        let limit = self.get(buffer, limit as usize)?.len();
        let entries = self.blocking(move || list(&folder, cookie, limit)).await?;
        self.put(buffer, &entries)?;
        self.put_size(result, entries.len())
    }

    async fn read(&mut self, offset: Option<u64>) -> Result {
        let [number, vectors, count, result] = self.arguments();
        if let Descriptor::Input = self.descriptors.get(number)? {
            return self.put_size(result, 0);
        }
        let file = self.descriptors.handle(number)?;
        let vectors = self.vectors(vectors, count)?;
        let mut data = vec![0; vectors.iter().map(|vector| vector.length).sum()];
        let read = move || {
            let length = match offset {
                Some(offset) => io::pread(file, data.as_mut_slice(), offset)?,
                None => io::read(file, data.as_mut_slice())?,
            };
            data.truncate(length);
            Ok(data)
        };
        let data = self.blocking(read).await?;
        let mut rest = data.as_slice();
        for vector in vectors {
            let (piece, behind) = rest.split_at(vector.length.min(rest.len()));
            self.put(vector.at, piece)?;
            rest = behind;
        }
        self.put_size(result, data.len())
    }

    async fn write(&mut self, offset: Option<u64>) -> Result {
        let [number, vectors, count, result] = self.arguments();
        let mut data = Vec::new();
        for vector in self.vectors(vectors, count)? {
            data.extend_from_slice(self.get(vector.at, vector.length)?);
        }
        if let Descriptor::Output = self.descriptors.get(number)? {
            self.host.log(log::DEBUG, &data);
            return self.put_size(result, data.len());
        }
        let file = self.descriptors.handle(number)?;
        let write = move || match offset {
            Some(offset) => io::pwrite(file, &data, offset),
            None => io::write(file, &data),
        };
        let length = self.blocking(write).await?;
        self.put_size(result, length)
    }

    async fn seek(&mut self, number: u32, target: SeekFrom, result: u32) -> Result {
        let file = self.descriptors.handle(number)?;
        let position = self.blocking(move || fs::seek(file, target)).await?;
        self.put_words(result, [position])
    }

    fn vectors(&self, at: u32, count: u32) -> Result<Vec<Vector>> {
        let records = self.get(at, count.min(VECTORS_MAX) as usize * VECTOR_BYTES)?;
        let mut room = TRANSFER_BYTES_MAX;
        let vectors = records.chunks(VECTOR_BYTES).map(|record| {
            let length = room.min(u32::from_le_bytes(field(record, 4)) as usize);
            room -= length;
            Vector { at: u32::from_le_bytes(field(record, 0)), length }
        });
        Ok(vectors.collect())
    }
}

/// WASI's record `filestat`.
pub(super) fn filestat(file: &OwnedFd) -> io::Result<[u64; 8]> {
    let status = fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
    let time = |time: StatxTimestamp| {
        let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
        seconds.saturating_mul(1_000_000_000).saturating_add(time.tv_nsec.into())
    };
    Ok([
        fs::makedev(status.stx_dev_major, status.stx_dev_minor),
        status.stx_ino,
        wasi_kind(FileType::from_raw_mode(status.stx_mode.into())),
        status.stx_nlink.into(),
        status.stx_size,
        time(status.stx_atime),
        time(status.stx_mtime),
        time(status.stx_ctime),
    ])
}

/// WASI's records `dirent` from `cookie` on, each followed by its name. The last one is cut at `limit`.
fn list(folder: &OwnedFd, cookie: u64, limit: usize) -> io::Result<Vec<u8>> {
    let mut folder = Dir::read_from(folder)?;
    folder.seek(cookie.cast_signed())?;
    let mut records = Vec::new();
    while records.len() < limit {
        let Some(entry) = folder.read().transpose()? else { break };
        let name = entry.file_name().to_bytes();
        let length_and_kind = name.len() as u64 | wasi_kind(entry.file_type()) << 32;
        let words = [entry.offset().cast_unsigned(), entry.ino(), length_and_kind];
        records.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        records.extend_from_slice(name);
    }
    records.truncate(limit);
    Ok(records)
}
