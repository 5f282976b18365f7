//! One running guest: its store, its start, its calls, and the limits of its memory and tables.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use wasmtime::{
    Caller, ResourceLimiter, Result, Store, TypedFunc, UpdateDeadline, bail, format_err,
};

use crate::exchange::Exchange;
use crate::log::Log;
use crate::memory::Memory;
use crate::meter::{FIRST_SLICE_TICKS, Meter, yield_core};
use crate::module::START_FUNCTIONS;
use crate::ticker::Ticker;
use crate::wasi::{Descriptors, Exit};
use crate::{Failure, Module, Settings, Trap};

/// A start may take as long as this many calls, but no more than [`START_TIME_MAX`] unless one call may.
const START_CALLS: u32 = 300;
const START_TIME_MAX: Duration = Duration::from_secs(30);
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

pub(crate) struct Instance {
    store: Store<State>,
    exports: Exports,
    meter: Arc<Meter>,
    ticker: &'static Ticker,
}

struct Exports {
    handle_request: TypedFunc<(), u64>,
    handle_response: TypedFunc<(u32, u32), ()>,
    /// A start function ended in `proc_exit(0)`. Guests in C and Rust work on after that; Go's runtime refuses to.
    exited: bool,
}

impl Instance {
    pub(crate) async fn start(module: &Module, host: &Arc<Host>) -> Result<Box<Self>, Trap> {
        let mut store = Store::new(module.linked.module().engine(), State::new(Arc::clone(host)));
        store.limiter(|state| state);
        store.epoch_deadline_callback(|_| {
            Ok(UpdateDeadline::YieldCustom(1, Box::pin(yield_core())))
        });
        store.set_epoch_deadline(FIRST_SLICE_TICKS.into());
        let meter = Arc::clone(&store.data().meter);
        let call_time = host.settings.limits.call_time;
        let allowed = call_time.saturating_mul(START_CALLS).min(START_TIME_MAX).max(call_time);
        let started =
            meter.run(module.ticker, allowed, pin!(instantiate(module, &mut store))).await;
        let exports = started.map_err(|error| Trap::new("the guest does not start", &error))?;
        Ok(Box::new(Self { store, exports, meter, ticker: module.ticker }))
    }

    pub(crate) fn exchange(&mut self) -> &mut Exchange {
        &mut self.store.data_mut().exchange
    }

    /// The guest's context for the response, or nothing if the guest has answered.
    pub(crate) async fn handle_request(&mut self) -> Result<Option<u32>, Failure> {
        let allowed = self.begin_call();
        let call = self.exports.handle_request.call_async(&mut self.store, ());
        let result = self.meter.run(self.ticker, allowed, pin!(call)).await;
        let packed = self.end_call("handle_request", result)?;
        Ok((packed & u64::from(u32::MAX) != 0).then_some((packed >> 32) as u32))
    }

    pub(crate) async fn handle_response(&mut self, context: u32) -> Result<(), Failure> {
        let allowed = self.begin_call();
        // `is_error` stands for a panic of the next handler. A failed server is an ordinary response.
        let call = self.exports.handle_response.call_async(&mut self.store, (context, 0));
        let result = self.meter.run(self.ticker, allowed, pin!(call)).await;
        self.end_call("handle_response", result)
    }

    fn begin_call(&mut self) -> Duration {
        self.store.set_epoch_deadline(FIRST_SLICE_TICKS.into());
        self.store.data().host.settings.limits.call_time
    }

    fn end_call<T>(&self, name: &str, result: Result<T>) -> Result<T, Failure> {
        let host = &self.store.data().host;
        host.counters.nanoseconds.fetch_add(self.meter.spent_nanoseconds(), Relaxed);
        result.map_err(|error| match error.downcast::<Failure>() {
            Ok(failure) => failure,
            Err(error) if self.exports.exited => host.trapped(Trap::new(name, &error).with_remedy(
                "the guest exited at its start: build it as a reactor (-buildmode=c-shared)",
            )),
            Err(error) => host.trapped(Trap::new(name, &error)),
        })
    }
}

async fn instantiate(module: &Module, store: &mut Store<State>) -> Result<Exports> {
    let instance = module.linked.instantiate_async(&mut *store).await?;
    let mut exited = false;
    for name in START_FUNCTIONS {
        let Some(function) = instance.get_func(&mut *store, name) else { continue };
        match function.call_async(&mut *store, &[], &mut []).await {
            Err(error) if matches!(error.downcast_ref(), Some(Exit(0))) => exited = true,
            result => result?,
        }
    }
    Ok(Exports {
        handle_request: instance.get_typed_func(&mut *store, "handle_request")?,
        handle_response: instance.get_typed_func(&mut *store, "handle_response")?,
        exited,
    })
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
            bail!("the memory limit of {limit} bytes is exceeded: the guest asks for {desired}");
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
