//! Budgets of tokens and money: what a call reserves before it is made, draws while it streams, and settles at its end.

use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use ::http::{HeaderMap, HeaderValue};
use futures_util::future::BoxFuture;
use pontoon_ai_formats::json::{self, Query};
use pontoon_ai_formats::{Call, Failure, Format, Progress, Usage};
use pontoon_config::value;
use pontoon_http::Exchange;
use pontoon_limits::quota::{Account, Budget, Budgets, RESERVED_WAIT, Refusal, Reservation};
use pontoon_options::options;
use pontoon_replica::limits::OnNoQuorum;
use pontoon_service::ai::Price;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::meter::Meter;
use super::price::{self, PARTS, whole};

/// Tokens that a stream reserves at a time, at least.
const STREAM_TOKENS: u64 = 16;
/// Reserved for a whole answer whose request sets no limit.
pub(crate) const OUTPUT_ESTIMATE: u64 = 1024;
/// SDKs wait no longer by themselves.
const RETRY_WAIT_MAX: Duration = Duration::from_mins(1);

#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct LimitOptions {
    /// Amount per `period`.
    pub limit: f64,
    /// Length of the period. Default: 1m for a rate limit, 24h for a quota.
    pub period: Option<value::Duration>,
    /// Finds the amount in non-streamed responses of other formats. Default: none.
    pub json_query: String,
    /// A token limit leaves out what was read from the provider's cache. Default: false. Pontoon extension.
    pub exclude_cached: bool,
}

#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsOptions {
    /// Limit on prompt tokens.
    #[serde(rename = "inputTokenLimit")]
    pub input: Option<LimitOptions>,
    /// Limit on output tokens.
    #[serde(rename = "outputTokenLimit")]
    pub output: Option<LimitOptions>,
    /// Limit on all tokens.
    #[serde(rename = "totalTokenLimit")]
    pub total: Option<LimitOptions>,
    /// Limit on cost.
    #[serde(rename = "costLimit")]
    pub cost: Option<LimitOptions>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Measure {
    Input,
    Output,
    Total,
    Cost,
}

impl Measure {
    fn of(self, usage: Usage, price: &Price) -> u64 {
        match self {
            Self::Input => usage.input,
            Self::Output => usage.output,
            Self::Total => usage.total(),
            Self::Cost => price::cost(price, usage),
        }
    }

    fn of_output(self, tokens: u64, price: &Price) -> u64 {
        self.of(Usage { output: 1, ..Usage::default() }, price).saturating_mul(tokens)
    }

    fn parts(self) -> f64 {
        if self == Self::Cost { PARTS } else { 1.0 }
    }
}

#[derive(Debug, Clone)]
pub struct Limit {
    /// What the names of its accounts begin with; see [`Standing`].
    prefix: String,
    /// For refusals.
    described: String,
    measure: Measure,
    budget: Budget,
    query: Option<Query>,
    excludes_cached: bool,
    /// Whose account it is, whoever calls.
    source: Option<String>,
}

impl LimitsOptions {
    /// `owner` tells its accounts from those of others. A new amount keeps what is spent; a new period begins anew.
    pub fn build(&self, owner: &str, refills: bool) -> Result<Vec<Arc<Limit>>, String> {
        let all = [
            (&self.input, Measure::Input, "input tokens"),
            (&self.output, Measure::Output, "output tokens"),
            (&self.total, Measure::Total, "tokens"),
            (&self.cost, Measure::Cost, "money"),
        ];
        let (kind, usual) = if refills { ("rate limit", 60) } else { ("quota", 86_400) };
        let mut limits = Vec::new();
        for (options, measure, unit) in all {
            let Some(options) = options else { continue };
            let period = options.period.unwrap_or(value::Duration::from_secs(usual));
            let period_ms = u64::try_from(period.as_nanos() / 1_000_000).unwrap_or(0);
            let budget =
                Budget { limit: whole(options.limit * measure.parts()), period_ms, refills };
            if budget.limit == 0 || period_ms < 1000 {
                return Err(format!(
                    "the {kind} on {unit} needs a `limit` above 0, and a `period` of 1s or more"
                ));
            }
            let query =
                (!options.json_query.is_empty()).then(|| options.json_query.parse::<Query>());
            limits.push(Arc::new(Limit {
                prefix: format!("{owner}|{kind}|{unit}|{period}|"),
                described: format!("the {kind} on {unit} ({} in {period})", options.limit),
                measure,
                budget,
                excludes_cached: options.exclude_cached,
                source: None,
                query: query.transpose().map_err(|error| error.to_string())?,
            }));
        }
        Ok(limits)
    }
}

impl Limit {
    /// This limit with one account, named `source`, for all callers.
    pub fn shared_as(&self, source: &str) -> Arc<Self> {
        let described = format!("{} of {source}", self.described);
        Arc::new(Self { source: Some(source.to_owned()), described, ..self.clone() })
    }

    fn of(&self, mut usage: Usage, price: &Price) -> u64 {
        if self.excludes_cached && !self.needs_price() {
            usage.input = usage.input.saturating_sub(usage.cached);
        }
        self.measure.of(usage, price)
    }

    pub(crate) fn needs_price(&self) -> bool {
        self.measure == Measure::Cost
    }

    pub(crate) fn has_query(&self) -> bool {
        self.query.is_some()
    }

    fn denied(&self, refusal: Refusal) -> Denied {
        let (limit, soon) = (&self.described, Duration::from_secs(1));
        let code = if self.budget.refills { "rate_limit_exceeded" } else { "insufficient_quota" };
        let (message, wait, is_worth_retry) = match refusal {
            Refusal::TooLarge => (
                format!("the prompt alone exceeds {limit}"),
                Duration::from_millis(self.budget.period_ms),
                false,
            ),
            Refusal::Spent(wait) => (
                format!("not enough is left of {limit}"),
                wait,
                self.budget.refills && wait <= RETRY_WAIT_MAX,
            ),
            Refusal::Reserved => {
                (format!("requests in flight have reserved the rest of {limit}"), soon, true)
            }
            Refusal::NoQuorum => {
                let failure = Failure::new(
                    503,
                    "budget_unavailable",
                    format!("{limit} cannot be checked at the moment"),
                );
                return Denied { failure, wait: soon, is_worth_retry: true };
            }
        };
        Denied { failure: Failure::new(429, code, message), wait, is_worth_retry }
    }
}

/// Among a request's extensions: what budgets leave for a whole answer.
#[derive(Clone)]
pub struct Ceiling {
    /// For each choice, whatever is configured behind the budget.
    pub tokens: u64,
    /// As it came to the first budget.
    pub(crate) original: Call,
}

impl Ceiling {
    /// True where an answer to `call` with `output` tokens may be less than a full budget would have bought.
    pub(crate) fn may_have_shortened(&self, call: &Call, output: u64) -> bool {
        call.output_max >= Some(self.tokens)
            && (output >= self.tokens || self.original.sets_thinking())
    }
}

/// Among a response's extensions: the model that was asked for in the place of the client's.
#[derive(Clone)]
pub struct Asked(pub String);

pub struct Denied {
    pub failure: Failure,
    pub wait: Duration,
    pub(crate) is_worth_retry: bool,
}

/// An account as the API shows it.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AIBudget")]
pub struct Standing {
    pub(crate) owner: String,
    pub kind: String,
    pub(crate) unit: String,
    pub period: String,
    pub source: String,
    pub limit: f64,
    pub used: f64,
}

impl Standing {
    pub fn of(account: &Account) -> Self {
        let mut words = account.name.splitn(5, '|');
        let [owner, kind, unit, period, source] =
            std::array::from_fn(|_| words.next().unwrap_or_default().to_owned());
        let ((budget, used), parts) =
            (account.standing(), if unit == "money" { PARTS } else { 1.0 });
        Self {
            owner,
            kind,
            unit,
            period,
            source,
            limit: budget.limit as f64 / parts,
            used: used as f64 / parts,
        }
    }
}

/// Among the notes of an exchange: what targets charge, as far as a response does not show it.
#[derive(Clone, Default)]
pub(crate) struct Charges {
    /// Responses that were paid for and not passed on.
    pub(crate) discarded: Vec<(Usage, Option<Price>)>,
    /// Of the target that responds, once a stream has been kept alive before that was known.
    pub(crate) late_price: Option<Price>,
}

/// What one call has reserved of each of its limits.
pub struct Tab {
    lines: Vec<(Arc<Limit>, Reservation)>,
    pub price: Price,
    policy: OnNoQuorum,
    /// Tokens of output that all lines cover.
    pub(crate) room: u64,
    /// How much longer it may wait for what others have reserved.
    patience: Duration,
    drawing: Option<BoxFuture<'static, Result<Reservation, Refusal>>>,
    /// Has the [`Charges`]; so many discarded responses belong to earlier tries of the request.
    exchange: Option<(Arc<Exchange>, usize)>,
    /// The limit's own prices take precedence over those of targets.
    pub(crate) has_own_price: bool,
}

impl Tab {
    /// For a call that hopes for `output` tokens.
    pub fn new(price: Price, policy: OnNoQuorum, output: u64) -> Self {
        Self {
            lines: Vec::new(),
            price,
            policy,
            room: output,
            patience: RESERVED_WAIT,
            drawing: None,
            exchange: None,
            has_own_price: false,
        }
    }

    /// Has the end of the call also pay for the [`Charges`] that are noted from now on.
    pub(crate) fn follow(&mut self, exchange: &Arc<Exchange>) {
        let earlier = exchange.record().notes.get::<Charges>().map_or(0, |it| it.discarded.len());
        self.exchange = Some((exchange.clone(), earlier));
    }

    fn close(&mut self, usage: Usage) {
        let noted = self.exchange.take().and_then(|(exchange, earlier)| {
            let charges = exchange.record().notes.get::<Charges>().cloned();
            charges.zip(Some(earlier))
        });
        let (charges, earlier) = noted.unwrap_or_default();
        let (own, has_own) = (self.price, self.has_own_price);
        let price = |of_target: Option<Price>| of_target.filter(|_| !has_own).unwrap_or(own);
        self.price = price(charges.late_price);
        self.charge(usage);
        for (usage, of_target) in charges.discarded.into_iter().skip(earlier) {
            for (limit, reservation) in &mut self.lines {
                reservation.spent =
                    reservation.spent.saturating_add(limit.of(usage, &price(of_target)));
            }
        }
    }

    /// The output to reserve at first: a stream draws more as it goes.
    pub(crate) fn output_of(call: &Call, estimate: u64) -> u64 {
        match call.format {
            Format::Embeddings => 0,
            _ if call.streams => STREAM_TOKENS,
            _ => call.output_max.unwrap_or(estimate).saturating_mul(call.choices),
        }
    }

    /// Reserves the prompt, and as much of the output as there is.
    pub async fn open(
        &mut self,
        budgets: &Budgets,
        limits: &[Arc<Limit>],
        source: &str,
        input: u64,
    ) -> Result<(), Denied> {
        let usage = Usage { input, ..Usage::default() };
        for limit in limits {
            let source = limit.source.as_deref().unwrap_or(source);
            let account = budgets.account(&[&limit.prefix, source].concat(), limit.budget);
            let account = account.ok_or_else(|| limit.denied(Refusal::NoQuorum))?;
            let amount = |output| {
                limit
                    .of(usage, &self.price)
                    .saturating_add(limit.measure.of_output(output, &self.price))
            };
            let reserved = account
                .reserve(
                    limit.budget.limit,
                    amount(self.room.min(1))..=amount(self.room),
                    self.policy,
                    self.patience,
                )
                .await
                .map_err(|refusal| limit.denied(refusal))?;
            self.patience = self.patience.saturating_sub(reserved.waited);
            self.lines.push((limit.clone(), reserved));
            self.room = self.room.min(self.shortest(usage).1);
        }
        // What a client pays that hangs up before the answer begins.
        self.charge(usage);
        Ok(())
    }

    /// Tokens of output that the budgets would still pay, if nobody else asked.
    pub(crate) fn ceiling(&self) -> u64 {
        let each = self.lines.iter().filter_map(|(limit, reservation)| {
            left(&reservation.account)
                .saturating_sub(reservation.spent)
                .checked_div(limit.measure.of_output(1, &self.price))
        });
        each.min().unwrap_or(u64::MAX)
    }

    /// The line that covers the least output, and how much.
    fn shortest(&self, usage: Usage) -> (usize, u64) {
        let rooms = self.lines.iter().map(|(limit, reservation)| {
            let left = reservation.amount().saturating_sub(limit.of(usage, &self.price));
            left.checked_div(limit.measure.of_output(1, &self.price))
                .map_or(u64::MAX, |more| usage.output + more)
        });
        rooms.enumerate().min_by_key(|(_, room)| *room).unwrap_or((0, u64::MAX))
    }

    pub(crate) fn charge(&mut self, usage: Usage) {
        for (limit, reservation) in &mut self.lines {
            reservation.spent = limit.of(usage, &self.price);
        }
    }

    pub(crate) fn settle(mut self, usage: Usage) {
        self.close(usage);
    }

    /// The account of tokens that clients are told of.
    pub fn account(&self) -> Option<Arc<Account>> {
        let tokens = self
            .lines
            .iter()
            .filter(|(limit, _)| !limit.needs_price())
            .map(|(_, reservation)| &reservation.account);
        tokens.min_by_key(|account| left(account)).cloned()
    }
}

fn left(account: &Account) -> u64 {
    let (budget, used) = account.standing();
    budget.limit.saturating_sub(used)
}

/// Says what is left as the provider of this format would, unless the answer tells of a tighter limit already.
pub(crate) fn tell(account: &Account, format: Format, headers: &mut HeaderMap) {
    let (left, seconds) = (left(account), account.reset().as_secs() + 1);
    let ([limit, remaining, reset], time) = if format == Format::Messages {
        let time = i64::try_from(pontoon_base::clock::coarse_seconds() + seconds)
            .ok()
            .and_then(|time| jiff::Timestamp::from_second(time).ok());
        let names = [
            "anthropic-ratelimit-tokens-limit",
            "anthropic-ratelimit-tokens-remaining",
            "anthropic-ratelimit-tokens-reset",
        ];
        (names, time.unwrap_or_default().to_string())
    } else {
        (
            [
                "x-ratelimit-limit-tokens",
                "x-ratelimit-remaining-tokens",
                "x-ratelimit-reset-tokens",
            ],
            format!("{seconds}s"),
        )
    };
    let told = headers.get(remaining).and_then(|told| told.to_str().ok()?.parse::<u64>().ok());
    if told.is_none_or(|told| left < told)
        && let Ok(time) = HeaderValue::try_from(time)
    {
        headers.insert(limit, account.standing().0.limit.into());
        headers.insert(remaining, left.into());
        headers.insert(reset, time);
    }
}

impl Meter for Tab {
    fn poll_room(&mut self, cx: &mut Context<'_>, progress: &Progress) -> Poll<Option<u64>> {
        let (usage, step) = (progress.usage(), progress.step());
        while usage.output + step > self.room {
            let line;
            (line, self.room) = self.shortest(usage);
            let Some((limit, reservation)) =
                self.lines.get_mut(line).filter(|_| usage.output + step > self.room)
            else {
                break;
            };
            let drawing = self.drawing.get_or_insert_with(|| {
                // A bucket refills behind a stream, and one that waits holds nothing.
                reservation.spent = limit.of(usage, &self.price);
                reservation.settle();
                let more = |output| limit.measure.of_output(output, &self.price);
                let amount = more(step)..=more(step + STREAM_TOKENS.max(usage.output / 8));
                Box::pin(reservation.account.clone().reserve(
                    limit.budget.limit,
                    amount,
                    self.policy,
                    self.patience,
                ))
            });
            let drawn = ready!(drawing.as_mut().poll(cx));
            self.drawing = None;
            let Ok(more) = drawn else { return Poll::Ready(None) };
            self.patience = self.patience.saturating_sub(more.waited);
            reservation.absorb(more);
        }
        Poll::Ready(Some(self.room - (step - 1)))
    }

    fn finish(mut self, progress: &Progress, body: Option<&[u8]>) {
        self.close(progress.billed().unwrap_or_default());
        let queried = body.filter(|_| self.lines.iter().any(|(limit, _)| limit.has_query()));
        let Some(answer) = queried.and_then(|body| json::parse(body).ok()) else { return };
        for (limit, reservation) in &mut self.lines {
            let found = limit
                .query
                .iter()
                .flat_map(|query| query.find(&answer))
                .filter_map(serde_json::Value::as_f64);
            if let Some(amount) = found.reduce(|sum, more| sum + more) {
                reservation.spent = whole(amount * limit.measure.parts());
            }
        }
    }
}
