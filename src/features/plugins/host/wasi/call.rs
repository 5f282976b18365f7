//! One call of a WASI function: its arguments, the guest's memory, and error numbers.

use rustix::io::Errno;
use wasmtime::{Caller, Val};

use crate::descriptors::Descriptors;
use crate::memory::{Memory, size};
use crate::meter::Meter;
use crate::state::{Host, State};

pub(super) type Result<T = ()> = std::result::Result<T, Error>;

pub(super) enum Error {
    /// The guest is told, and goes on.
    Number(Errno),
    Trap(wasmtime::Error),
}

impl From<Errno> for Error {
    fn from(number: Errno) -> Self {
        Self::Number(number)
    }
}

pub(super) struct Call<'a> {
    pub(super) memory: Memory<'a>,
    pub(super) descriptors: &'a mut Descriptors,
    pub(super) host: &'a Host,
    pub(super) meter: &'a Meter,
    arguments: &'a [Val],
}

impl<'a> Call<'a> {
    pub(super) fn new(
        caller: &'a mut Caller<'_, State>,
        arguments: &'a [Val],
    ) -> wasmtime::Result<Self> {
        let (memory, State { descriptors, host, meter, .. }) = State::of(caller)?;
        Ok(Self { memory, descriptors, host, meter, arguments })
    }

    /// The first arguments of 32 bits; those of 64 bits are skipped.
    pub(super) fn arguments<const N: usize>(&self) -> [u32; N] {
        let mut arguments = self.arguments.iter().filter_map(Val::i32);
        std::array::from_fn(|_| arguments.next().unwrap_or(0).cast_unsigned())
    }

    /// The first argument of 64 bits.
    pub(super) fn wide_argument(&self) -> u64 {
        self.arguments.iter().find_map(Val::i64).unwrap_or(0).cast_unsigned()
    }

    pub(super) fn get(&self, at: u32, length: usize) -> Result<&[u8]> {
        Ok(self.memory.get(at, length).ok_or(Errno::FAULT)?)
    }

    pub(super) fn put(&mut self, at: u32, bytes: &[u8]) -> Result {
        Ok(self.memory.put(at, bytes).ok_or(Errno::FAULT)?)
    }

    pub(super) fn put_size(&mut self, at: u32, length: usize) -> Result {
        self.put(at, &size(length).to_le_bytes())
    }

    /// Writes a record as words of 64 bits, to which WASI aligns its fields.
    pub(super) fn put_words<const N: usize>(&mut self, at: u32, words: [u64; N]) -> Result {
        self.put(at, words.map(u64::to_le_bytes).as_flattened())
    }

    /// Does `work` off the core's thread, at the expense of the call's time.
    pub(super) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> rustix::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let done = self.meter.wait(tokio::task::spawn_blocking(work)).await.map_err(Error::Trap)?;
        Ok(done.map_err(|error| Error::Trap(error.into()))??)
    }
}

/// The field of `N` bytes at `offset` in a record.
pub(super) fn field<const N: usize>(record: &[u8], offset: usize) -> [u8; N] {
    record.get(offset..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// Hands the outcome of a call to the guest.
pub(super) fn finish(outcome: Result, results: &mut [Val]) -> wasmtime::Result<()> {
    results.fill(Val::I32(match outcome {
        Ok(()) => 0,
        Err(Error::Number(number)) => wasi_number(number).into(),
        Err(Error::Trap(trap)) => return Err(trap),
    }));
    Ok(())
}

pub(super) fn wasi_number(number: Errno) -> u16 {
    match number {
        Errno::ACCESS => 2,
        Errno::AGAIN => 6,
        Errno::BADF => 8,
        Errno::BUSY => 10,
        Errno::DQUOT => 19,
        Errno::EXIST => 20,
        Errno::FAULT => 21,
        Errno::FBIG => 22,
        Errno::INTR => 27,
        Errno::INVAL => 28,
        Errno::ISDIR => 31,
        Errno::LOOP => 32,
        Errno::MFILE => 33,
        Errno::NAMETOOLONG => 37,
        Errno::NFILE => 41,
        Errno::NOENT => 44,
        Errno::NOSPC => 51,
        Errno::NOTDIR => 54,
        Errno::NOTEMPTY => 55,
        Errno::NOTSUP => 58,
        Errno::PERM => 63,
        Errno::ROFS => 69,
        Errno::SPIPE => 70,
        Errno::XDEV => 75,
        _ => 29, // EIO
    }
}
