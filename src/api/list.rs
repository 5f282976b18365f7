//! Lists: filters, order and pages.

use pontoon_acme::inventory::Inventory;
use pontoon_compile::Report;
use pontoon_control::monitoring::traffic::Rates;
use pontoon_http::Response;
use pontoon_tls::Pair;
use serde::Serialize;
use std::sync::Arc;

use super::certificates::{self, Row, life_left};
use super::index::{Prepared, SortKey};
use super::items::{Item, Kind};
pub(super) use pontoon_feature::api::{Query, page_of};

/// One page of `all`.
pub(super) fn page<T: Serialize>(all: Vec<T>, query: &Query) -> Response {
    page_of(all, query, |one| one)
}

/// The routers, services or middlewares that `query` selects, in its order.
pub(super) fn objects<'a>(
    report: &'a Report,
    kind: Kind,
    prepared: &Prepared,
    query: &Query,
    rates: Option<&Rates>,
) -> Vec<Item<'a>> {
    let all = kind.all(report);
    let words = words(query);
    let found = (!words.is_empty()).then(|| prepared.texts(&all).matching(&words));
    let filters = Filters::of(kind, query);
    let wanted = |place: usize| {
        let found = found.as_ref().is_none_or(|found| found.get(place) == Some(&true));
        all.get(place).copied().filter(|one| found && filters.take(*one))
    };
    let order = SortKey::of(kind, query.get("sortBy").unwrap_or_default());
    let mut chosen: Vec<Item<'_>> = match order {
        Some(by) => prepared.order(by, &all).iter().filter_map(|place| wanted(*place)).collect(),
        None => (0..all.len()).filter_map(wanted).collect(),
    };
    if let Some(rates) = rates {
        let rate = |one: &Item<'_>| rates.get(one.name).copied().unwrap_or_default();
        let (mut busy, idle): (Vec<_>, Vec<_>) = chosen.into_iter().partition(|it| rate(it) > 0.0);
        busy.sort_by(|one, other| rate(one).total_cmp(&rate(other)));
        chosen = idle;
        chosen.extend(busy);
    }
    if query.is_descending() {
        chosen.reverse();
    }
    chosen
}

/// The words of `search`, in lower case: all must be there.
fn words(query: &Query) -> Vec<String> {
    let search = query.get("search").unwrap_or_default().to_lowercase();
    search.split_whitespace().map(ToOwned::to_owned).collect()
}

/// What objects are chosen by, beside a search.
struct Filters<'a> {
    status: Option<&'a str>,
    provider: Option<&'a str>,
    /// Of routers.
    service: Option<&'a str>,
    middleware: Option<&'a str>,
    entry_point: Option<&'a str>,
}

impl<'a> Filters<'a> {
    fn of(kind: Kind, query: &'a Query) -> Self {
        let of_routers = |name| query.get(name).filter(|_| kind.word() == "router");
        Self {
            status: query.get("status"),
            provider: query.get("provider"),
            service: of_routers("serviceName"),
            middleware: of_routers("middlewareName"),
            entry_point: of_routers("entryPoint"),
        }
    }

    fn take(&self, one: Item<'_>) -> bool {
        let uses = |service: &str| {
            let used = one.service();
            if used.contains('@') {
                used == service
            } else {
                used == service.split('@').next().unwrap_or_default()
            }
        };
        let is_of = |provider: &str| match provider.strip_prefix('!') {
            Some(other) => one.provider() != other,
            None => one.provider() == provider,
        };
        self.status.is_none_or(|status| one.status().as_str().eq_ignore_ascii_case(status))
            && self.provider.is_none_or(is_of)
            && self.service.is_none_or(uses)
            && self.middleware.is_none_or(|middleware| one.shows_middleware(middleware))
            && self.entry_point.is_none_or(|entry_point| one.listens_on(entry_point))
    }
}

/// A list of certificates.
pub(super) fn certificates(
    inventory: &Inventory,
    configured: &[Arc<Pair>],
    query: &Query,
) -> Response {
    let (words, now) = (words(query), certificates::now());
    let wanted = |row: &Row<'_>| {
        let has_status =
            query.get("status").is_none_or(|it| row.status(now).eq_ignore_ascii_case(it));
        has_status && (words.is_empty() || row.has_all(&words))
    };
    let mut all: Vec<_> = certificates::rows(inventory, configured).filter(wanted).collect();
    all.sort_by(|a, b| {
        let by_name = || a.common_name.cmp(&b.common_name);
        let order = match query.get("sortBy") {
            Some("status") => a.status(now).cmp(b.status(now)),
            Some("issuer") => a.issuer.cmp(&b.issuer),
            Some("validUntil") => a.life.map(|(_, end)| end).cmp(&b.life.map(|(_, end)| end)),
            Some("urgency") => {
                life_left(a.life, now).cmp(&life_left(b.life, now)).then_with(by_name)
            }
            _ => by_name(),
        };
        order.then_with(|| a.name.cmp(&b.name))
    });
    if query.is_descending() {
        all.reverse();
    }
    page_of(all, query, |row| row.info(inventory))
}

#[cfg(test)]
mod tests;
