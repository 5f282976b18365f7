//! Finds the prices that apply to an attempt, and turns its consumption into a bill.

use std::sync::{Arc, LazyLock};

use pontoon_ai_formats::{Call, Consumption, Failure, Format, Run, Unit, Usage};
use pontoon_base::{clock, wildcard};
use pontoon_service::ai::{LongPrompt, Price, Provider};

use super::{PARTS, PriceList, is_free, length_factor, lookup, rate, whole};
use crate::bill::{Bill, Charge, Cost};
use crate::models::{Catalog, Entry, Pricing};

/// The error code for a tier or a further model without a price. Unlike an unpriced target, the client has chosen it.
pub(crate) const UNPRICED_CHOICE: &str = "choice_without_price";
const OFF_PEAK: &str = "offpeak";
/// The units of a [`Usage`].
const TEXT_UNITS: [Unit; 5] =
    [Unit::Input, Unit::CachedInput, Unit::CacheWrite, Unit::CacheWriteLong, Unit::Output];

static WITHOUT_TARGET: LazyLock<Arc<Catalog>> = LazyLock::new(Arc::default);

/// The prices of one requested model at one target.
#[derive(Debug, Clone)]
pub(crate) struct Tariff {
    catalog: Arc<Catalog>,
    entry: Arc<Entry>,
    requested: Arc<str>,
    /// Those of limits, by rising precedence.
    lists: Vec<Arc<PriceList>>,
}

/// The price of one model.
#[derive(Clone, Copy)]
struct Terms<'a> {
    price: Option<&'a Price>,
    is_configured: bool,
    pricing: &'a Pricing,
}

impl Terms<'_> {
    /// Factors have no currency, so those of the list also apply to a configured price.
    fn factor(self, tier: &str) -> Option<f64> {
        self.price.into_iter().chain(self.pricing.listed).find_map(|it| lookup(&it.tiers, tier))
    }

    fn rate(self, unit: Unit) -> Option<f64> {
        rate(self.price?, unit)
    }
}

/// The tiers that apply to a run.
struct Tiers {
    name: Arc<str>,
    /// The product of the known factors.
    factor: f64,
    has_unknown: bool,
}

/// `DeepSeek` charges its full price only on weekdays, in these hours of UTC.
pub(super) fn is_peak(unix_seconds: u64) -> bool {
    let days_since_monday = (unix_seconds / 86_400 + 3) % 7;
    days_since_monday < 5 && matches!(unix_seconds / 3600 % 24, 1..4 | 6..10)
}

fn without_price(code: &'static str, subject: &str, remedy: &str) -> Failure {
    let message = format!("a cost limit applies, and {subject} has no price; {remedy}");
    Failure::new(400, code, message)
}

fn unpriced_model(code: &'static str, model: &str) -> Failure {
    let remedy = "set one in the service's `models` or in the limit's `prices`";
    without_price(code, &format!("the model `{model:.256}`"), remedy)
}

impl Tariff {
    pub(crate) fn of_target(catalog: &Arc<Catalog>, requested: &str) -> Self {
        let entry = catalog.entry(requested);
        Self { catalog: catalog.clone(), entry, requested: requested.into(), lists: Vec::new() }
    }

    /// For a service whose provider is unknown, so that list prices do not apply.
    pub(crate) fn without_target(requested: &str) -> Self {
        Self::of_target(&WITHOUT_TARGET, requested)
    }

    /// `prices` take precedence over all that it has so far.
    pub(crate) fn with_prices(mut self, prices: Arc<PriceList>) -> Self {
        if !prices.is_empty() {
            self.lists.push(prices);
        }
        self
    }

    fn terms<'a>(&'a self, model: &str, pricing: &'a Pricing) -> Terms<'a> {
        let of_limit = self.lists.iter().rev().find_map(|list| {
            [model, pricing.name.as_str()].into_iter().find_map(|name| {
                let matching = list.iter().filter(|(pattern, _)| wildcard::matches(pattern, name));
                matching.max_by_key(|(pattern, _)| (*pattern == name, pattern.len()))
            })
        });
        let configured = of_limit.map(|(_, price)| price).or(pricing.configured.as_ref());
        let listed = pricing.listed.filter(|_| self.catalog.has_list_prices());
        Terms { price: configured.or(listed), is_configured: configured.is_some(), pricing }
    }

    pub(crate) fn bill(&self, used: &Consumption) -> Bill {
        let mut bill = Bill { is_estimate: used.is_estimate, ..Bill::default() };
        (bill.model, bill.tier) = self.add_run(&mut bill, &used.main, used);
        for run in &used.further {
            self.add_run(&mut bill, run, used);
        }
        if let Some(dollars) = self.reported_cost(used).filter(|_| bill.has_unpriced()) {
            let rest = whole(dollars * PARTS).saturating_sub(bill.cost());
            for charge in bill.charges.iter_mut().filter(|it| it.cost == Cost::Unpriced) {
                charge.cost = Cost::Free;
            }
            let (model, tier, cost) = (bill.model.clone(), bill.tier.clone(), Cost::Priced(rest));
            bill.charges.push(Charge { model, tier, unit: Unit::Request, amount: 1, cost });
        }
        bill
    }

    fn reported_cost(&self, used: &Consumption) -> Option<f64> {
        used.cost.filter(|_| self.catalog.provider() == Some(Provider::OpenRouter))
    }

    /// Returns the model and the tier of its charges.
    fn add_run(&self, bill: &mut Bill, run: &Run, used: &Consumption) -> (Arc<str>, Arc<str>) {
        let own = self.terms(&self.requested, &self.entry.pricing);
        let sent = self.entry.model.name.as_str();
        let is_unnamed = run.model.is_empty() || (!run.is_separate && run.model == *self.requested);
        let name = if is_unnamed { sent } else { run.model.as_str() };
        let pricing = (name != sent).then(|| self.catalog.pricing(name));
        let terms = pricing.as_deref().map_or(own, |pricing| {
            let (named, differs) = (self.terms(name, pricing), pricing.name != own.pricing.name);
            let may_have_switched = differs && used.requested.has_fallbacks;
            if (differs && run.is_separate)
                || (may_have_switched && self.reported_cost(used).is_some())
                || (named.price.is_some() && (may_have_switched || !own.is_configured))
            {
                return named;
            }
            bill.is_estimate |= may_have_switched;
            // The name of a deployment says nothing about its tiers.
            Terms {
                pricing: if own.pricing.listed.is_some() { own.pricing } else { pricing },
                ..own
            }
        });
        let (model, tiers) = (Arc::<str>::from(name), self.tiers(terms, run, used));
        let has_count = used.has_token_count && run.usage.total() > 0;
        let mut has_priced_tokens = false;
        for (unit, amount, cost) in itemize(run, terms, &tiers, has_count) {
            has_priced_tokens |= unit.is_token() && cost != Cost::Free;
            let (model, tier) = (model.clone(), tiers.name.clone());
            bill.charges.push(Charge { model, tier, unit, amount, cost });
        }
        bill.is_estimate |= has_priced_tokens && !has_count;
        bill.usage = bill.usage.plus(run.usage);
        (model, tiers.name)
    }

    fn tiers(&self, terms: Terms<'_>, run: &Run, used: &Consumption) -> Tiers {
        // A provider may ignore the requested tier, so a discount needs its confirmation.
        let is_assumed =
            |tier: &&str| terms.factor(tier).is_some_and(|it| it > 1.0 || !used.has_token_count);
        let stated = used.tier.parts().into_iter().zip(used.requested.tier.parts());
        let stated = stated.filter_map(|(reported, asked)| reported.or(asked.filter(is_assumed)));
        let is_off_peak = self.catalog.provider() == Some(Provider::DeepSeek)
            && terms.price.is_some_and(|price| lookup(&price.tiers, OFF_PEAK).is_some())
            && !is_peak(clock::coarse_seconds());
        // The tier of a response applies to a second model only if that model has it.
        let applies = |tier: &&str| {
            !tier.is_empty() && (run.model == used.main.model || terms.factor(tier).is_some())
        };
        let names: Vec<_> = stated.filter(applies).chain(is_off_peak.then_some(OFF_PEAK)).collect();
        Tiers {
            name: if names.is_empty() { "standard".into() } else { names.join("+").into() },
            factor: names.iter().filter_map(|tier| terms.factor(tier)).product(),
            has_unknown: names.iter().any(|tier| terms.factor(tier).is_none()),
        }
    }

    /// What to reserve by. Fails if the request chooses a model or a tier whose cost a budget would miss.
    pub(crate) fn quote(&self, call: &Call) -> Result<Quote, Failure> {
        let mut terms = self.terms(&self.requested, &self.entry.pricing);
        if terms.price.is_none() && self.requested.is_empty() {
            // A later middleware may name any model.
            let all = self.lists.iter().flat_map(|list| list.values());
            terms.price = all.max_by_key(|price| whole((price.input + price.output) * PARTS));
        }
        let price =
            terms.price.ok_or_else(|| unpriced_model("model_without_price", &self.requested))?;
        let is_passed_on = self.passes_choices(call.format) && !is_free(price);
        for model in call.further_models()?.iter().filter(|_| is_passed_on) {
            let pricing = self.catalog.pricing(model);
            if pricing.name != terms.pricing.name && self.terms(model, &pricing).price.is_none() {
                return Err(unpriced_model(UNPRICED_CHOICE, model));
            }
        }
        let mut factor = 1.0;
        for tier in call.requested.tier.parts().into_iter().flatten() {
            match terms.factor(tier) {
                Some(known) => factor *= known,
                // These cost no more than the standard, or are paid in advance.
                None if !is_passed_on || matches!(tier, "" | "flex" | "scale") => {}
                None => {
                    let subject = format!("the tier `{tier}` of the model `{}`", self.requested);
                    return Err(without_price(
                        UNPRICED_CHOICE,
                        &subject,
                        "set its factor in the price's `tiers`",
                    ));
                }
            }
        }
        let request = Consumption::of_request(call).main;
        let known = request.items().filter(|(unit, _)| !unit.is_token());
        let images = (call.format == Format::Custom).then_some((Unit::Image, call.choices));
        let cost = |(unit, amount): (Unit, u64)| Some(terms.rate(unit)? * amount as f64);
        Ok(Quote {
            rates: TEXT_UNITS.map(|unit| terms.rate(unit).unwrap_or(0.0) * factor),
            long_prompt: price.long_prompt,
            fixed: known.chain(images).filter_map(cost).sum(),
        })
    }

    /// Whether the provider may act on the tiers and further models in a request of this format.
    fn passes_choices(&self, format: Format) -> bool {
        match self.catalog.provider() {
            None | Some(Provider::OpenRouter) => true,
            Some(Provider::OpenAi | Provider::Azure) => {
                matches!(format, Format::Chat | Format::Responses | Format::Custom)
            }
            Some(Provider::Anthropic | Provider::Bedrock) => format == Format::Messages,
            Some(Provider::Gemini) => format == Format::Gemini,
            Some(Provider::Vertex) => matches!(format, Format::Gemini | Format::Messages),
            Some(_) => false,
        }
    }
}

/// The web searches that a model is charged for, given those that its response shows.
fn billable_searches(model: &str, shown: u64) -> u64 {
    if model.starts_with("gemini-1") || model.starts_with("gemini-2") {
        // These are charged by the prompt, not by the query.
        shown.min(1)
    } else if model.ends_with("-search-preview") || model.ends_with("-search-api") {
        shown.max(1)
    } else {
        shown
    }
}

/// The charges of a run. `has_count` says that its tokens come from the provider.
fn itemize(
    run: &Run,
    terms: Terms<'_>,
    tiers: &Tiers,
    has_count: bool,
) -> impl Iterator<Item = (Unit, u64, Cost)> {
    let (mut searches, mut is_paid_otherwise) = (0, false);
    for (unit, amount) in run.items() {
        searches += if unit == Unit::Search { amount } else { 0 };
        is_paid_otherwise |= unit.replaces_tokens() && terms.rate(unit).is_some();
    }
    let costs_nothing = run.is_free || terms.price.is_some_and(is_free);
    let has_token_price = terms.price.is_some_and(|price| price.input + price.output > 0.0);
    let long = terms.price.and_then(|price| price.long_prompt);
    let unit_cost = move |unit: Unit| match terms.rate(unit) {
        _ if costs_nothing => Some(0.0),
        rate if !unit.is_token() => rate,
        _ if is_paid_otherwise && !has_count => Some(0.0),
        Some(rate) if rate > 0.0 || has_token_price || is_paid_otherwise => {
            Some(rate * tiers.factor * length_factor(long, run.usage.input, unit))
        }
        _ => None,
    };
    let is_covered_by_tokens =
        move |unit: Unit| has_count && unit.replaces_tokens() && terms.rate(unit).is_none();
    let has_surcharge = tiers.has_unknown && has_token_price && run.usage.total() > 0;
    run.items()
        .filter(move |(unit, _)| *unit != Unit::Search && !is_covered_by_tokens(*unit))
        .chain([
            (Unit::Search, billable_searches(&terms.pricing.name, searches)),
            (Unit::TierSurcharge, u64::from(has_surcharge)),
        ])
        .filter(|(_, amount)| *amount > 0)
        .map(move |(unit, amount)| match unit_cost(unit) {
            Some(each) if each > 0.0 => (unit, amount, Cost::Priced(whole(each * amount as f64))),
            Some(_) => (unit, amount, Cost::Free),
            None => (unit, amount, Cost::Unpriced),
        })
}

/// The prices by which a call reserves, before its bill is known.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Quote {
    /// For each of [`TEXT_UNITS`], at the requested tier.
    rates: [f64; 5],
    long_prompt: Option<LongPrompt>,
    /// For the characters, seconds or images of the request.
    fixed: f64,
}

impl Quote {
    /// In [`PARTS`]. For output without a prompt, it is the price of that output alone.
    pub(crate) fn cost(&self, usage: Usage) -> u64 {
        let long = usage.cache_written_long.min(usage.cache_written);
        let amounts =
            [usage.uncached(), usage.cached, usage.cache_written - long, long, usage.output];
        let each =
            TEXT_UNITS.into_iter().zip(self.rates).zip(amounts).map(|((unit, rate), amount)| {
                amount as f64 * rate * length_factor(self.long_prompt, usage.input, unit)
            });
        whole(
            each.sum::<f64>() + if usage.input > 0 || usage.output == 0 { self.fixed } else { 0.0 },
        )
    }
}
