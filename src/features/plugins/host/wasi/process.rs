//! What a guest has besides files: environment, clocks, sleep and random bytes.

use std::time::Duration;

use rustix::io::Errno;
use rustix::time::ClockId;

use super::call::{Call, Error, Result, field, wasi_number};
use crate::memory::size;
use crate::meter::{nanoseconds, read_clock, yield_core};

/// How many random bytes are made without yielding.
const RANDOM_SLICE_BYTES: usize = 64 * 1024;
const SUBSCRIPTIONS_MAX: u32 = 256;
const SUBSCRIPTION_BYTES: usize = 48;
const EVENT_CLOCK: u8 = 0;
const EVENT_READ: u8 = 1;
const EVENT_WRITE: u8 = 2;
const ABSOLUTE_TIME: u8 = 1;

struct Event {
    due_in: Duration,
    record: [u64; 4],
}

impl Call<'_> {
    pub(super) fn args_sizes_get(&mut self) -> Result {
        let [count, bytes] = self.arguments();
        self.put_size(count, 0)?;
        self.put_size(bytes, 0)
    }

    pub(super) fn environ_sizes_get(&mut self) -> Result {
        let [count, bytes] = self.arguments();
        let envs = &self.host.settings.envs;
        self.put_size(count, envs.len())?;
        self.put_size(bytes, envs.iter().map(|(name, value)| name.len() + value.len() + 2).sum())
    }

    pub(super) fn environ_get(&mut self) -> Result {
        let [mut pointer, mut buffer] = self.arguments();
        for (name, value) in &self.host.settings.envs {
            let entry = format!("{name}={value}\0");
            self.put(pointer, &buffer.to_le_bytes())?;
            self.put(buffer, entry.as_bytes())?;
            pointer = pointer.saturating_add(4);
            buffer = buffer.saturating_add(size(entry.len()));
        }
        Ok(())
    }

    pub(super) fn clock_res_get(&mut self) -> Result {
        let [id, result] = self.arguments();
        let resolution = rustix::time::clock_getres(clock(id)?).try_into().unwrap_or_default();
        self.put_words(result, [nanoseconds(resolution)])
    }

    pub(super) fn clock_time_get(&mut self) -> Result {
        let [id, result] = self.arguments();
        self.put_words(result, [nanoseconds(read_clock(clock(id)?))])
    }

    pub(super) async fn random_get(&mut self) -> Result {
        let [at, length] = self.arguments();
        let buffer = self.memory.get_mut(at, length as usize).ok_or(Errno::FAULT)?;
        for slice in buffer.chunks_mut(RANDOM_SLICE_BYTES) {
            getrandom::fill(slice).map_err(|_unavailable| Errno::IO)?;
            if slice.len() == RANDOM_SLICE_BYTES {
                yield_core().await;
            }
        }
        Ok(())
    }

    /// Sleeps until the first clock is due. Files are always ready.
    pub(super) async fn poll_oneoff(&mut self) -> Result {
        let [subscriptions, buffer, count, result] = self.arguments();
        if count > SUBSCRIPTIONS_MAX {
            return Err(Errno::INVAL.into());
        }
        let subscriptions = self.get(subscriptions, count as usize * SUBSCRIPTION_BYTES)?;
        let events = subscriptions.chunks(SUBSCRIPTION_BYTES).map(|record| self.event(record));
        let mut events = events.collect::<Result<Vec<_>>>()?;
        let first = events.iter().map(|event| event.due_in).min().ok_or(Errno::INVAL)?;
        if !first.is_zero() {
            self.meter.wait(tokio::time::sleep(first)).await.map_err(Error::Trap)?;
        }
        events.retain(|event| event.due_in == first);
        let words = events.iter().flat_map(|event| event.record);
        self.put(buffer, &words.flat_map(u64::to_le_bytes).collect::<Vec<_>>())?;
        self.put_size(result, events.len())
    }

    fn event(&self, subscription: &[u8]) -> Result<Event> {
        let user_data = u64::from_le_bytes(field(subscription, 0));
        let [kind] = field(subscription, 8);
        let subject = u32::from_le_bytes(field(subscription, 16));
        let time = Duration::from_nanos(u64::from_le_bytes(field(subscription, 24)));
        let [flags] = field(subscription, 40);
        let due_in = match kind {
            EVENT_CLOCK if flags & ABSOLUTE_TIME == 0 => clock(subject).map(|_| time),
            EVENT_CLOCK => clock(subject).map(|clock| time.saturating_sub(read_clock(clock))),
            EVENT_READ | EVENT_WRITE => self.descriptors.get(subject).map(|_| Duration::ZERO),
            _ => return Err(Errno::INVAL.into()),
        };
        let outcome = u64::from(due_in.err().map_or(0, wasi_number)) | u64::from(kind) << 16;
        Ok(Event { due_in: due_in.unwrap_or_default(), record: [user_data, outcome, 0, 0] })
    }
}

fn clock(id: u32) -> rustix::io::Result<ClockId> {
    match id {
        0 => Ok(ClockId::Realtime),
        1 => Ok(ClockId::Monotonic),
        _ => Err(Errno::INVAL),
    }
}
