//! How the bills of a request's attempts reach its budgets.
//!
//! A middleware and the attempts behind it share a [`Payer`], and the last of them to end settles it. So the order in which a
//! cancelled request is dropped does not matter.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pontoon_ai_formats::{Answer, Call, Consumption, Usage, json};
use pontoon_http::Exchange;
use pontoon_limits::quota::Reservation;
use serde_json::Value;

use super::{Limit, Measure};
use crate::bill::{Bill, Cost};
use crate::price::{PriceList, Tariff, whole};

/// The limits that one middleware applies to one request.
pub(crate) struct Payer {
    middleware: Arc<str>,
    limits: Vec<Arc<Limit>>,
    prices: Option<Arc<PriceList>>,
    /// What a cost limit has reserved by.
    quoted: Option<Tariff>,
    balance: Mutex<Balance>,
}

/// Both are in the order of the limits.
struct Balance {
    billed: Vec<u64>,
    reservations: Vec<Reservation>,
}

/// Among the notes of an exchange, outermost first.
#[derive(Clone, Default)]
struct Enrolled(Vec<Weak<Payer>>);

impl Payer {
    /// It pays for all attempts of `exchange` that begin while it exists.
    pub(crate) fn enroll(
        exchange: &Exchange,
        middleware: Arc<str>,
        limits: &[Arc<Limit>],
        prices: Option<Arc<PriceList>>,
        quoted: Option<Tariff>,
    ) -> Arc<Self> {
        let balance =
            Mutex::new(Balance { billed: vec![0; limits.len()], reservations: Vec::new() });
        let payer = Arc::new(Self { middleware, limits: limits.to_vec(), prices, quoted, balance });
        let mut record = exchange.record();
        let Enrolled(all) = record.notes.get_or_insert_default::<Enrolled>();
        // A retry in front of the middleware may still hold the earlier response.
        all.retain(|it| it.upgrade().is_some_and(|it| it.middleware != payer.middleware));
        all.push(Arc::downgrade(&payer));
        payer
    }

    pub(super) fn limits(&self) -> &[Arc<Limit>] {
        &self.limits
    }

    pub(super) fn settle_later(&self, reservations: impl Iterator<Item = Reservation>) {
        self.balance.lock().reservations.extend(reservations);
    }
}

impl Drop for Payer {
    fn drop(&mut self) {
        let Balance { billed, reservations } = self.balance.get_mut();
        for (reservation, billed) in reservations.iter_mut().zip(billed) {
            reservation.spent = *billed;
        }
    }
}

/// All that pay for one attempt, outermost first.
pub(crate) struct Payers(Vec<Arc<Payer>>);

impl Payers {
    pub(crate) fn of(exchange: &Exchange) -> Self {
        let record = exchange.record();
        let enrolled = record.notes.get::<Enrolled>().into_iter().flat_map(|it| &it.0);
        Self(enrolled.filter_map(Weak::upgrade).collect())
    }

    fn limits(&self) -> impl Iterator<Item = &Arc<Limit>> {
        self.0.iter().flat_map(|payer| &payer.limits)
    }

    /// `tariff` with the `prices` of the middlewares.
    pub(crate) fn priced(&self, tariff: Tariff) -> Tariff {
        self.0.iter().filter_map(|payer| payer.prices.clone()).fold(tariff, Tariff::with_prices)
    }

    pub(crate) fn quoted(&self) -> Option<&Tariff> {
        self.0.iter().rev().find_map(|payer| payer.quoted.as_ref())
    }

    /// The names of the middlewares that limit cost.
    pub(crate) fn with_cost_limit(&self) -> impl Iterator<Item = &Arc<str>> {
        let limiting = self.0.iter().filter(|payer| payer.limits.iter().any(|it| it.needs_price()));
        limiting.map(|payer| &payer.middleware)
    }

    /// The response, parsed only if a limit has a `jsonQuery`.
    pub(crate) fn queried(&self, body: Option<&[u8]>) -> Option<Value> {
        json::parse(body.filter(|_| self.limits().any(|limit| limit.has_query()))?).ok()
    }

    /// Prices an attempt. What a `jsonQuery` finds in `response` replaces estimated tokens, and the cost.
    pub(crate) fn bill(
        &self,
        tariff: &Tariff,
        used: &Consumption,
        response: Option<&Value>,
    ) -> Bill {
        let mut bill = tariff.bill(used);
        let Some(response) = response else { return bill };
        let stated = |measure: Measure| {
            self.limits().filter(|it| it.measure == measure).find_map(|it| it.stated_in(response))
        };
        let tokens = [Measure::Input, Measure::Output, Measure::Total].map(stated);
        if bill.is_estimate
            && let Some(counted) = counted(bill.usage, tokens)
        {
            bill = tariff.bill(&counted);
        }
        if let Some(cost) = stated(Measure::Cost) {
            apportion(&mut bill, cost);
        }
        bill
    }

    pub(crate) fn pay(&self, usage: Usage, cost: u64, response: Option<&Value>) {
        for payer in &self.0 {
            let mut balance = payer.balance.lock();
            for (limit, billed) in payer.limits.iter().zip(&mut balance.billed) {
                let stated = response.and_then(|response| limit.stated_in(response));
                *billed = billed.saturating_add(stated.unwrap_or_else(|| limit.of(usage, || cost)));
            }
        }
    }
}

/// The tokens that queries have found, completed from `estimate`.
fn counted(estimate: Usage, [input, output, total]: [Option<u64>; 3]) -> Option<Consumption> {
    input.or(output).or(total)?;
    let is_estimate = total.or(input.and(output)).is_none();
    let input = input
        .or_else(|| Some(total?.saturating_sub(output?)))
        .unwrap_or_else(|| estimate.input.min(total.unwrap_or(u64::MAX)));
    let output = output.or_else(|| Some(total?.saturating_sub(input))).unwrap_or(estimate.output);
    let body = serde_json::json!({"usage": {"prompt_tokens": input, "completion_tokens": output}});
    let call = Call::opaque(bytes::Bytes::new());
    let mut counted = Answer::progress(&body.to_string().into(), &call).billed()?;
    counted.is_estimate = is_estimate;
    Some(counted)
}

/// Spreads `cost` over the charges, in the proportion of their computed costs.
fn apportion(bill: &mut Bill, mut cost: u64) {
    let weight = |cost: Cost| cost.parts().max(1) as f64;
    let mut weights: f64 = bill.charges.iter().map(|charge| weight(charge.cost)).sum();
    for charge in &mut bill.charges {
        let share = whole(cost as f64 * weight(charge.cost) / weights).min(cost);
        weights -= weight(charge.cost);
        cost -= share;
        charge.cost = Cost::Priced(share);
    }
}
