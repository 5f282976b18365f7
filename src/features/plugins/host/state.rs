//! What the host keeps for a guest, and the limits of its memory and tables.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use wasmtime::{Caller, ResourceLimiter, Result, bail, format_err};

use crate::descriptors::Descriptors;
use crate::exchange::Exchange;
use crate::log::Log;
use crate::memory::Memory;
use crate::meter::Meter;
use crate::{Failure, Settings, Trap};

/// Of all tables of an instance together.
const TABLE_ELEMENTS_MAX: usize = 500_000;

/// What the instances of a pool have in common.
pub(crate) struct Host {
    pub(crate) settings: Settings,
    pub(crate) counters: Counters,
    log: Log,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) calls: AtomicU64,
    pub(crate) traps: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) nanoseconds: AtomicU64,
    pub(crate) instances: AtomicUsize,
    pub(crate) memory_bytes: AtomicUsize,
}

impl Host {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { settings, counters: Counters::default(), log: Log::default() }
    }

    pub(crate) fn log(&self, level: i32, text: &[u8]) {
        self.log.write(&self.settings.name, level, text);
    }

    /// Counts a request that fails by `trap`.
    pub(crate) fn trapped(&self, trap: Trap) -> Failure {
        self.counters.traps.fetch_add(1, Relaxed);
        Failure::Trap(trap)
    }
}

/// What the host's functions work on.
pub(crate) struct State {
    pub(crate) host: Arc<Host>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) exchange: Exchange,
    pub(crate) descriptors: Descriptors,
    memory: Option<wasmtime::Memory>,
    memory_bytes: usize,
    table_elements: usize,
}

impl State {
    pub(crate) fn new(host: Arc<Host>) -> Self {
        host.counters.instances.fetch_add(1, Relaxed);
        Self {
            meter: Arc::default(),
            exchange: Exchange::new(&host.settings),
            descriptors: Descriptors::new(&host.settings.mounts),
            memory: None,
            memory_bytes: 0,
            table_elements: 0,
            host,
        }
    }

    /// The memory and the state of the guest that calls.
    pub(crate) fn of<'a>(caller: &'a mut Caller<'_, Self>) -> Result<(Memory<'a>, &'a mut Self)> {
        let known = caller.data().memory;
        let memory = known.or_else(|| caller.get_export("memory")?.into_memory());
        let memory = memory.ok_or_else(|| format_err!("the guest has no memory"))?;
        let (bytes, state) = memory.data_and_store_mut(caller);
        state.memory = Some(memory);
        Ok((Memory(bytes), state))
    }
}

impl Drop for State {
    fn drop(&mut self) {
        self.host.counters.instances.fetch_sub(1, Relaxed);
        self.host.counters.memory_bytes.fetch_sub(self.memory_bytes, Relaxed);
    }
}

/// Growth beyond our limits traps: a guest that is only refused aborts, and the log would not say why.
impl ResourceLimiter for State {
    fn memory_growing(
        &mut self,
        _: usize,
        desired: usize,
        declared: Option<usize>,
    ) -> Result<bool> {
        if declared.is_some_and(|declared| desired > declared) {
            return Ok(false);
        }
        let limit = self.host.settings.limits.memory_bytes;
        if desired > limit {
            bail!("the memory limit of {limit} bytes is exceeded: the guest requests {desired}");
        }
        let more = desired.saturating_sub(self.memory_bytes);
        self.host.counters.memory_bytes.fetch_add(more, Relaxed);
        self.memory_bytes += more;
        Ok(true)
    }

    fn table_growing(
        &mut self,
        now: usize,
        desired: usize,
        declared: Option<usize>,
    ) -> Result<bool> {
        if declared.is_some_and(|declared| desired > declared) {
            return Ok(false);
        }
        self.table_elements = self.table_elements.saturating_add(desired.saturating_sub(now));
        if self.table_elements > TABLE_ELEMENTS_MAX {
            bail!("the limit of {TABLE_ELEMENTS_MAX} table elements is exceeded");
        }
        Ok(true)
    }
}
