//! One running guest: its store, its start and its calls.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use wasmtime::{Result, Store, TypedFunc, UpdateDeadline};

use crate::exchange::Exchange;
use crate::meter::{FIRST_SLICE_TICKS, Meter, yield_core};
use crate::module::START_FUNCTIONS;
use crate::state::{Host, State};
use crate::ticker::Ticker;
use crate::wasi::Exit;
use crate::{Failure, Module, Trap};

/// A start may take as long as this many calls, but no more than [`START_TIME_MAX`] unless one call may.
const START_CALLS: u32 = 300;
const START_TIME_MAX: Duration = Duration::from_secs(30);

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
