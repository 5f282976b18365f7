//! Daily totals of the bills, as replicated records.
//!
//! Each process writes its own records, with its totals so far. A repeated write therefore counts nothing twice, and peers never
//! conflict. Reports add up the records of all processes.

mod report;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::cores::PerCore;
use pontoon_base::{clock, hex, log_throttle};
use pontoon_cluster::records::{Kind, Write};
use pontoon_cluster::{Replica, Reply, WriteRecords};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{sleep, timeout};
use tracing::warn;

pub(crate) use self::report::UsageRow;
pub(crate) use self::report::recent_days;
pub use self::report::{Error, Selection, csv, lacks_cost};
use crate::bill::{Bill, Charge, Cost};
use crate::gateway::Gateway;

const INTERVAL: Duration = Duration::from_secs(5);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const DAY_SECONDS: u64 = 86_400;
const TTL_MS: u64 = 400 * DAY_SECONDS * 1000;
/// Rows that a process holds. Clients choose the names of models, and subjects of tokens are many: further ones count as `other`.
const ROWS_MAX: usize = 20_000;
const WRITES_AT_ONCE: usize = 500;
/// Of a name that a client or a provider chooses.
const NAME_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Row {
    /// Since 1970, in UTC.
    pub(crate) day: u64,
    pub(crate) key: Arc<str>,
    pub(crate) team: Arc<str>,
    /// As requested.
    pub(crate) model: String,
    /// The model that ran. Records of earlier releases lack this and what follows, and their peers ignore it.
    #[serde(default)]
    pub(crate) provider_model: Arc<str>,
    #[serde(default)]
    pub(crate) target: Arc<str>,
    #[serde(default)]
    pub(crate) tier: Arc<str>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Totals {
    pub(crate) calls: u64,
    /// Calls for which the provider's count never arrived.
    pub(crate) estimated: u64,
    /// Calls with an amount that `cost` lacks.
    pub(crate) unpriced: u64,
    pub(crate) input: u64,
    pub(crate) cached: u64,
    pub(crate) output: u64,
    /// In [`crate::price::PARTS`].
    pub(crate) cost: u64,
    /// By the name of the unit.
    units: BTreeMap<Cow<'static, str>, Item>,
}

/// The amount, cost, unpriced calls and estimated calls of one unit. An array keeps the records short.
type Item = [u64; 4];

impl Totals {
    fn add(&mut self, more: &Self) {
        for (sum, more) in [
            (&mut self.calls, more.calls),
            (&mut self.unpriced, more.unpriced),
            (&mut self.estimated, more.estimated),
            (&mut self.input, more.input),
            (&mut self.cached, more.cached),
            (&mut self.output, more.output),
            (&mut self.cost, more.cost),
        ] {
            *sum = sum.saturating_add(more);
        }
        for (unit, item) in &more.units {
            self.add_item(unit.clone(), *item);
        }
    }

    fn add_item(&mut self, unit: Cow<'static, str>, item: Item) {
        for (sum, more) in self.units.entry(unit).or_default().iter_mut().zip(item) {
            *sum = sum.saturating_add(more);
        }
    }

    /// Of some charges of one call, without counting the call.
    fn of<'a>(charges: impl Iterator<Item = &'a Charge>, is_estimate: bool) -> Self {
        let mut totals = Self { estimated: is_estimate.into(), ..Self::default() };
        for Charge { unit, amount, cost, .. } in charges {
            let (tokens, unpriced) = (unit.tokens(*amount), u64::from(*cost == Cost::Unpriced));
            totals.add(&Self {
                input: tokens.input,
                cached: tokens.cached,
                output: tokens.output,
                cost: cost.parts(),
                ..Self::default()
            });
            totals.unpriced |= unpriced;
            totals.add_item(
                unit.name().into(),
                [*amount, cost.parts(), unpriced, is_estimate.into()],
            );
        }
        totals
    }
}

pub(crate) fn today() -> u64 {
    clock::coarse_seconds() / DAY_SECONDS
}

fn bounded<T>(rows: &HashMap<Row, T>, row: Row) -> Row {
    if rows.len() < ROWS_MAX || rows.contains_key(&row) {
        row
    } else {
        let other = || Arc::from("other");
        Row {
            key: other(),
            model: "other".to_owned(),
            provider_model: other(),
            tier: other(),
            ..row
        }
    }
}

fn shortened(name: &Arc<str>) -> Arc<str> {
    let start = name.get(..name.floor_char_boundary(NAME_BYTES_MAX));
    start.filter(|start| start.len() < name.len()).map_or_else(|| name.clone(), Arc::from)
}

/// What each core has counted since the last write.
pub(crate) struct Ledger(PerCore<HashMap<Row, Totals>>);

impl Default for Ledger {
    fn default() -> Self {
        Self(PerCore::new(HashMap::new))
    }
}

impl Ledger {
    /// Each model and tier of `bill` gets a row like `caller`. The call counts for the model that answered.
    pub(crate) fn book(&self, caller: &Row, bill: &Bill) {
        let count = |(model, tier): (&Arc<str>, &Arc<str>), totals: &Totals| {
            let (key, provider_model) = (shortened(&caller.key), shortened(model));
            self.count(
                Row { key, provider_model, tier: shortened(tier), ..caller.clone() },
                totals,
            );
        };
        let sum = |part: (&Arc<str>, &Arc<str>)| {
            let charges = bill.charges.iter().filter(|it| (&it.model, &it.tier) == part);
            Totals::of(charges, bill.is_estimate)
        };
        let main = (&bill.model, &bill.tier);
        let parts = bill.charges.iter().map(|it| (&it.model, &it.tier));
        for part in parts.filter(|part| *part != main).collect::<BTreeSet<_>>() {
            count(part, &sum(part));
        }
        count(main, &Totals { calls: 1, ..sum(main) });
    }

    fn count(&self, row: Row, totals: &Totals) {
        let mut rows = self.0.local();
        let row = bounded(&rows, row);
        rows.entry(row).or_default().add(totals);
    }
}

struct Kept {
    totals: Totals,
    /// Random: a row that was forgotten, and is counted again after the clock was put back, must not replace its earlier record.
    key: String,
}

#[derive(Default)]
struct Writer {
    rows: HashMap<Row, Kept>,
    /// The rows that differ from their records.
    unstored: HashSet<Row>,
    /// The day of all rows, if they are known to have the same.
    day: Option<u64>,
}

impl Writer {
    fn collect(&mut self, ledger: &Ledger) {
        let (mut counted, today) = (Vec::new(), today());
        ledger.0.each(|rows| counted.extend(rows.drain()));
        if self.day != Some(today) {
            self.rows.retain(|row, _| row.day == today || self.unstored.contains(row));
            self.day = self.rows.keys().all(|row| row.day == today).then_some(today);
        }
        for (row, totals) in counted {
            let row = bounded(&self.rows, row);
            self.day = self.day.filter(|day| *day == row.day);
            self.unstored.insert(row.clone());
            let kept = self.rows.entry(row).or_insert_with_key(|row| Kept {
                totals: Totals::default(),
                key: format!("{:06}/{}", row.day, hex::lower(&rand::random::<[u8; 12]>())),
            });
            kept.totals.add(&totals);
        }
    }

    async fn store(&mut self, replica: &Replica) -> Result<(), String> {
        let open: Vec<_> =
            self.unstored.iter().filter_map(|row| self.rows.get_key_value(row)).collect();
        for part in open.chunks(WRITES_AT_ONCE) {
            let writes = part.iter().map(|(row, kept)| Write {
                ttl_ms: TTL_MS,
                ..Write::put(
                    Kind::AiUsage,
                    &*kept.key,
                    json!([row, kept.totals]).to_string().into_bytes(),
                )
            });
            let command = WriteRecords { writes: writes.collect(), fence: None }.into();
            let applied = replica.propose(command).await.map_err(|error| error.to_string())?;
            if let Reply::Refused { reason, .. } = applied.reply {
                return Err(reason);
            }
            for (row, _) in part {
                self.unstored.remove(*row);
            }
        }
        Ok(())
    }

    async fn write(&mut self, ledger: &Ledger, replica: &Replica) {
        self.collect(ledger);
        // During a rolling upgrade the totals wait here.
        if replica.has_records()
            && let Err(error) = self.store(replica).await
            && log_throttle::due("ai", "usage").is_some()
        {
            warn!(error, "AI usage was not stored; it is kept in memory for another attempt");
        }
    }
}

/// Writes what has changed, until `stop`, and once more after that.
pub(crate) async fn keep_stored(
    gateway: Arc<Gateway>,
    replica: Replica,
    stop: impl Future<Output = ()>,
) {
    let mut writer = Writer::default();
    let regularly = async {
        loop {
            sleep(INTERVAL).await;
            writer.write(&gateway.ledger, &replica).await;
        }
    };
    tokio::select! {
        () = regularly => {}
        () = stop => {}
    }
    if timeout(LAST_WRITE_TIMEOUT, writer.write(&gateway.ledger, &replica)).await.is_err() {
        warn!("the latest AI usage was not stored before the shutdown");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn records_without_items_count_beside_those_with_items() {
        let (replica, ledger) = (Replica::new_standalone(), Ledger::default());
        let stored = json!([
            {"day": today(), "key": "a", "team": "", "model": "m"},
            {"calls": 2, "unpriced": 0, "input": 10, "cached": 0, "output": 5, "cost": 2_000_000_000},
        ]);
        let (row, totals): (Row, Totals) = serde_json::from_value(stored).unwrap();
        ledger.count(row.clone(), &totals);
        let mut itemized = Totals { calls: 1, cost: 500_000_000, ..Totals::default() };
        itemized.add_item("search".into(), [3, 500_000_000, 0, 0]);
        ledger.count(Row { provider_model: "large".into(), ..row }, &itemized);
        Writer::default().write(&ledger, &replica).await;
        for (by, expected) in [
            ("model", json!([["m", 2.5]])),
            ("providerModel", json!([["", 2.0], ["large", 0.5]])),
            ("unit", json!([["", 2.0], ["search", 0.5]])),
        ] {
            let rows = Selection::parse(None, None, Some(by)).unwrap().rows(&replica).await;
            let seen: Vec<_> = rows.iter().map(|row| json!([row[by], row["cost"]])).collect();
            assert_eq!(json!(seen), expected);
        }
    }

    #[tokio::test]
    async fn processes_add_up_and_a_repeated_write_counts_once() {
        let (replica, ledger) = (Replica::new_standalone(), Ledger::default());
        let row = |key: &str| Row {
            day: today(),
            key: key.into(),
            team: "t".into(),
            model: "m".to_owned(),
            ..Row::default()
        };
        let one = Totals { calls: 1, input: 10, cost: 500_000_000, ..Totals::default() };
        let mut writers = [Writer::default(), Writer::default()];
        for writer in &mut writers {
            for key in ["a", "a", "b"] {
                ledger.count(row(key), &one);
                writer.write(&ledger, &replica).await;
            }
            assert!(writer.unstored.is_empty());
            writer.unstored.extend(writer.rows.keys().cloned());
            writer.write(&ledger, &replica).await;
        }
        let rows = Selection::parse(None, None, Some("key")).unwrap().rows(&replica).await;
        let seen: Vec<_> =
            rows.iter().map(|row| json!([row["key"], row["requests"], row["cost"]])).collect();
        assert_eq!(seen, [json!(["a", 4, 2.0]), json!(["b", 2, 1.0])]);
        let earlier = Selection::parse(Some("2020-01-01"), Some("2020-12-31"), None).unwrap();
        assert_eq!(earlier.rows(&replica).await, [] as [serde_json::Value; 0]);
    }
}
