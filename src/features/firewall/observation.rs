//! Inspects an exchange that no rule can refuse any more: bodies are copied as they pass, and the rules run afterwards.

use std::sync::Arc;

use ::http::response::Parts;
use parking_lot::Mutex;
use pontoon_http::held::Purpose;
use pontoon_http::{Request, Response};
use pontoon_waf::Transaction;
use tokio::runtime::Handle;

use super::inspection::{INLINE_BYTES_MAX, Inspection, Stop};
use super::sample::{self, Sample};

/// Each body that is being copied holds a clone. The remaining phases run when the last one is dropped.
#[derive(Clone)]
pub(super) struct Observation(Arc<Mutex<Pending>>);

struct Pending {
    inspection: Option<Inspection>,
    seen: Seen,
}

#[derive(Default)]
struct Seen {
    request_body: Sample,
    response: Option<Parts>,
    response_body: Sample,
}

impl Observation {
    pub(super) fn new(inspection: Inspection) -> Self {
        Self(Arc::new(Mutex::new(Pending { inspection: Some(inspection), seen: Seen::default() })))
    }

    pub(super) fn watch_request(&self, request: &mut Request) -> Option<()> {
        let (limit, lease) = {
            let mut pending = self.0.lock();
            let inspection = pending.inspection.as_mut()?;
            let has_read_head = inspection.phase > 0;
            let transaction = inspection.transaction().ok()?;
            let limit = if has_read_head {
                transaction.request_body_limit()?.bytes
            } else {
                transaction.request_body_forecast()?
            };
            (limit, inspection.lease(Purpose::Optional))
        };
        let this = self.clone();
        sample::copy(request.parts_mut().1, limit, lease, move |sample| {
            this.0.lock().seen.request_body = sample;
        });
        Some(())
    }

    pub(super) fn watch_response(self, response: &mut Response) -> Option<()> {
        let (limit, lease) = {
            let mut pending = self.0.lock();
            let Pending { inspection, seen } = &mut *pending;
            let inspection = inspection.as_mut()?;
            let transaction = inspection.transaction().ok()?;
            // Without the extensions, which may hold what must end with the response.
            let head = seen.response.insert(::http::Response::new(()).into_parts().0);
            (head.status, head.version) = (response.status(), response.version());
            if transaction.checks_responses() {
                head.headers.clone_from(response.headers());
            }
            (transaction.response_body_forecast(head)?, inspection.lease(Purpose::Optional))
        };
        sample::copy(response.body_mut(), limit, lease, move |sample| {
            self.0.lock().seen.response_body = sample;
        });
        Some(())
    }
}

impl Drop for Pending {
    fn drop(&mut self) {
        if let Some(inspection) = self.inspection.take().filter(|_| !std::thread::panicking()) {
            conclude(inspection, std::mem::take(&mut self.seen));
        }
    }
}

impl Seen {
    /// Runs the phases after `phase`.
    fn inspect(&self, transaction: &mut Transaction, phase: u8) {
        if phase < 1 {
            transaction.request_head();
        }
        if phase < 2 {
            transaction.request_body(&self.request_body.bytes, !self.request_body.is_cut);
        }
        let Some(response) = &self.response else { return };
        if phase < 3 {
            transaction.response_head(response);
        }
        transaction.response_body(&self.response_body.bytes, !self.response_body.is_cut);
    }
}

fn conclude(mut inspection: Inspection, seen: Seen) {
    if let Some(overload) = seen.request_body.overload.or(seen.response_body.overload) {
        inspection.omit(&overload.to_string());
    }
    let phase = inspection.phase;
    let head_bytes = if phase < 2 { inspection.head_bytes } else { 0 };
    let bytes = head_bytes + seen.request_body.bytes.len() + seen.response_body.bytes.len();
    if bytes <= INLINE_BYTES_MAX {
        if let Ok(transaction) = inspection.transaction() {
            seen.inspect(transaction, phase);
        }
        return;
    }
    // No connection limits how many heads wait here, so they count against the budget.
    let mut lease = inspection.lease(Purpose::Optional);
    if let Err(overload) = lease.grow_to(head_bytes) {
        return inspection.omit(&overload.to_string());
    }
    // Incidents live in memory, so a shutdown has no reason to wait for this task.
    let Ok(runtime) = Handle::try_current() else { return };
    runtime.spawn(async move {
        let _lease = lease;
        let rules = move |transaction: &mut Transaction| {
            seen.inspect(transaction, phase);
            None
        };
        if let Err(Stop::Overloaded(overload)) = inspection.run(bytes, rules).await {
            inspection.omit(&overload.to_string());
        }
    });
}
