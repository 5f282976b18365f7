//! `pontoon ai`: manages the client keys of the AI gateway and shows its usage, through the API of any peer.
//!
//! The gateway forwards requests for AI models to *targets*, each of which is an endpoint of a model provider. Clients
//! authenticate with *keys*, which can have limits on tokens and cost.
//!
//! With `?wait=all`, the API responds to a write only once every reachable peer has applied it.

use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use pontoon_ai::api::{ChangedKey, CreatedKey, GatewayStatus, UsageReport};
use pontoon_ai::budget::{LimitOptions, LimitsOptions};
use pontoon_ai::keys::{GROUP, KeyOptions};
use pontoon_ai::usage::{csv, lacks_cost};
use pontoon_ai_formats::json::set;
use pontoon_feature::api::WriteProgress;
use serde_json::{Value, json};

use super::call::Call;
use super::client::{Api, ReadFlags, url_escape};
use super::output;
use super::response::decode;

const EXAMPLES: &str = "\
Give a router a middleware with `plugin: {api-key: {}}`, then:
  pontoon ai key create search --rate 50000/1m --cost 200/720h
  pontoon ai status          tokens, cost and errors; who is near a limit
  pontoon ai usage --from 2026-11-01 --to 2026-11-30 --by team --csv
  pontoon ai key update search --cost 400/720h
  pontoon ai key revoke search
`pontoon demo --ai` shows the gateway without a provider account.";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create, change, list and revoke client keys
    #[command(subcommand)]
    Key(KeyCommand),
    /// Show usage by model, key and target, and the most used budgets
    Status(ReadFlags),
    /// Show the pairs of questions that a cache with `shadow` would have matched; requires the role admin
    Shadow(super::ai_shadow::Arguments),
    /// Show stored totals by day, team, key and model
    Usage(Usage),
}

#[derive(Args)]
struct Usage {
    /// First day in UTC, such as 2026-01-31 [default: 30 days before --to]
    #[arg(long, value_name = "DATE")]
    from: Option<String>,
    /// Last day in UTC [default: today]
    #[arg(long, value_name = "DATE")]
    to: Option<String>,
    /// Group by some of day, team, key, model, providerModel, target, tier and unit [default: all but unit]
    #[arg(long, value_name = "LIST")]
    by: Option<String>,
    /// Print CSV that is safe to open in a spreadsheet
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    #[command(flatten)]
    read: ReadFlags,
}

impl Usage {
    fn show(&self) -> anyhow::Result<()> {
        let [from, to, by] = [&self.from, &self.to, &self.by]
            .map(|value| url_escape(value.as_deref().unwrap_or_default()));
        let path = format!("/api/ai/usage?from={from}&to={to}&by={by}");
        if self.csv {
            self.read.show(&path, |response| {
                Ok(csv(&decode::<UsageReport>(response)?.rows).lines().map(str::to_owned).collect())
            })
        } else {
            self.read.show(&path, |response| Ok(usage_table(&decode(response)?)))
        }
    }
}

/// Formats a usage report. Which fields its rows have depends on `--by`, and only those get a column.
fn usage_table(UsageReport { from, to, rows, .. }: &UsageReport) -> Vec<String> {
    if rows.is_empty() {
        return vec![format!("no usage from {from} to {to}")];
    }
    let cell = |value: &Value| match value {
        Value::String(name) if name.is_empty() => "(none)".to_owned(),
        Value::String(name) => name.clone(),
        figure => format_number(figure.as_f64().unwrap_or_default()),
    };

    // Each pair is a field of a row and the title of its column.
    let columns = [
        ("day", "day"),
        ("team", "team"),
        ("key", "key"),
        ("model", "model"),
        ("providerModel", "ran as"),
        ("target", "target"),
        ("tier", "tier"),
        ("unit", "unit"),
        ("amount", "amount"),
        ("requests", "calls"),
        ("inputTokens", "tokens in"),
        ("cachedTokens", "cached"),
        ("outputTokens", "tokens out"),
        ("cost", "cost"),
        ("unpricedRequests", "unpriced"),
        ("estimatedRequests", "estimated"),
    ];
    let present_columns =
        || columns.iter().filter(|(name, _)| rows.iter().any(|row| row.get(name).is_some()));
    let format_row = |row: &Value| -> Vec<String> {
        present_columns()
            .map(|(name, _)| if *name == "cost" { format_cost(row) } else { cell(&row[name]) })
            .collect()
    };
    let head: Vec<_> = present_columns().map(|(_, title)| title.to_uppercase()).collect();
    output::table(&std::iter::once(head).chain(rows.iter().map(format_row)).collect::<Vec<_>>())
}

/// Formats the cost of a row. A leading `~` marks an estimate, and a trailing `+` marks further requests without a
/// price.
fn format_cost(row: &Value) -> String {
    if lacks_cost(row) {
        return "unpriced".to_owned();
    }
    let mark_if = |name: &str, mark| if row[name].as_f64() > Some(0.0) { mark } else { "" };
    let amount = format_number(row["cost"].as_f64().unwrap_or_default());
    [mark_if("estimatedRequests", "~"), &amount, mark_if("unpricedRequests", "+")].concat()
}

#[derive(Subcommand)]
enum KeyCommand {
    /// Create a key and print it once; requires the role write
    Create(Box<Create>),
    /// Change a key, keeping its secret; requires the role write
    Update(Box<Update>),
    /// List key names and limits
    List(ReadFlags),
    /// Revoke a key on all peers; requires the role write
    Revoke {
        /// Key name, as shown by `pontoon ai key list`
        name: String,
        #[command(flatten)]
        api: Api,
    },
}

#[derive(Args)]
struct Create {
    /// Name of the key in logs, metrics and the dashboard
    name: String,
    /// Group that `api-key` middlewares accept the key by
    #[arg(long, default_value = GROUP)]
    group: String,
    /// Team that the key's usage counts for, and whose limits it shares
    #[arg(long)]
    team: Option<String>,
    /// Model that the key may request; `*` is a wildcard; repeatable [default: all]
    #[arg(long = "model", value_name = "MODEL", value_delimiter = ',')]
    models: Vec<String>,
    /// When the key expires, such as 2027-01-31 or 2027-01-31T12:00:00Z [default: never]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Token rate limit (a refilling bucket), such as 50000/1m
    #[arg(long, value_name = "TOKENS/PERIOD", value_parser = parse_limit)]
    rate: Option<LimitOptions>,
    /// Token quota (a sliding window), such as 1000000/24h
    #[arg(long, value_name = "TOKENS/PERIOD", value_parser = parse_limit)]
    quota: Option<LimitOptions>,
    /// Cost quota by the targets' prices (a sliding window), such as 200/720h
    #[arg(long, value_name = "MONEY/PERIOD", value_parser = parse_limit)]
    cost: Option<LimitOptions>,
    #[command(flatten)]
    api: Api,
}

const UPDATE_EXAMPLES: &str = "\
Other settings stay, and so does what the key has spent:
  pontoon ai key update search --cost 400/720h
  pontoon ai key update search --model 'gpt-*' --model 'claude-haiku-*'
  pontoon ai key update search --clear rate,expires";

#[derive(Args)]
#[command(after_help = UPDATE_EXAMPLES)]
struct Update {
    /// Key name, as shown by `pontoon ai key list`
    name: String,
    /// Group that `api-key` middlewares accept the key by
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Team that the key's usage counts for, and whose limits it shares
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    team: Option<String>,
    /// Model that the key may request; repeatable; replaces the whole list
    #[arg(long = "model", value_name = "MODEL", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new())]
    models: Option<Vec<String>>,
    /// When the key expires, such as 2027-01-31 or 2027-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = NonEmptyStringValueParser::new())]
    expires: Option<String>,
    /// Token rate limit (a refilling bucket), such as 50000/1m
    #[arg(long, value_name = "TOKENS/PERIOD", value_parser = parse_limit)]
    rate: Option<LimitOptions>,
    /// Token quota (a sliding window), such as 1000000/24h
    #[arg(long, value_name = "TOKENS/PERIOD", value_parser = parse_limit)]
    quota: Option<LimitOptions>,
    /// Cost quota by the targets' prices (a sliding window), such as 200/720h
    #[arg(long, value_name = "MONEY/PERIOD", value_parser = parse_limit)]
    cost: Option<LimitOptions>,
    /// Settings to remove, separated by commas
    #[arg(long, value_name = "SETTINGS", value_delimiter = ',')]
    clear: Vec<Setting>,
    #[command(flatten)]
    api: Api,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Setting {
    Group,
    Team,
    #[value(alias = "models")]
    Model,
    Expires,
    Rate,
    Quota,
    Cost,
}

impl Update {
    /// Builds a JSON merge patch (RFC 7396) from the flags: a given setting has its value, and a cleared one is `null`.
    fn merge_patch(&self) -> anyhow::Result<Value> {
        // Build a limit's JSON by hand. Serializing `LimitOptions` would omit a limit of 0, and a merge patch leaves an
        // omitted field unchanged.
        let limit_json = |limit: Option<&LimitOptions>| {
            limit.map_or(
                Value::Null,
                |options| json!({"limit": options.limit, "period": options.period}),
            )
        };
        let mut patch = json!({"rateLimit": {}, "quota": {}});
        let unchanged = patch.clone();

        // `parent` is the JSON pointer of the object that has the field `name`.
        for (setting, parent, name, value) in [
            (Setting::Group, "", "group", json!(self.group)),
            (Setting::Team, "", "team", json!(self.team)),
            (Setting::Model, "", "models", json!(self.models)),
            (Setting::Expires, "", "expires", json!(self.expires)),
            (Setting::Rate, "/rateLimit", "totalTokenLimit", limit_json(self.rate.as_ref())),
            (Setting::Quota, "/quota", "totalTokenLimit", limit_json(self.quota.as_ref())),
            (Setting::Cost, "/quota", "costLimit", limit_json(self.cost.as_ref())),
        ] {
            let is_set = !value.is_null();
            let is_cleared = self.clear.contains(&setting);
            anyhow::ensure!(
                !(is_set && is_cleared),
                "a setting is both given and named in --clear"
            );
            if (is_set || is_cleared)
                && let Some(parent) = patch.pointer_mut(parent)
            {
                set(parent, name, value);
            }
        }
        anyhow::ensure!(
            patch != unchanged,
            "name a change, such as --cost 400/720h or --clear rate"
        );
        Ok(patch)
    }

    fn run(&self) -> anyhow::Result<()> {
        let path = format!("/api/ai/keys/{}?wait=all", url_escape(&self.name));
        let body = self.merge_patch()?.to_string().into_bytes();
        let changed = self.api.json(&Call { body, ..Call::new("PATCH", path) })?;
        output::print_write_warnings(&changed);
        for line in keys_table(vec![decode::<ChangedKey>(&changed)?.options]) {
            output::line(&output::escape_controls(&line));
        }
        Ok(())
    }
}

/// Parses the value of a limit flag, such as `100000/24h`.
fn parse_limit(given: &str) -> Result<LimitOptions, &'static str> {
    let parts = given
        .split_once('/')
        .and_then(|(limit, period)| limit.parse().ok().zip(period.parse().ok()));
    let (limit, period) =
        parts.ok_or("write a number and a period in s, m or h, such as 100000/24h")?;
    Ok(LimitOptions { limit, period: Some(period), ..LimitOptions::default() })
}

pub(super) fn run(arguments: Arguments) -> anyhow::Result<ExitCode> {
    match arguments.command {
        Command::Status(read) => {
            read.show("/api/ai", |response| Ok(status_tables(decode(response)?)))?;
        }
        Command::Shadow(arguments) => super::ai_shadow::run(&arguments)?,
        Command::Usage(usage) => usage.show()?,
        Command::Key(KeyCommand::List(read)) => {
            read.show("/api/ai/keys", |response| Ok(keys_table(decode(response)?)))?;
        }
        Command::Key(KeyCommand::Create(create)) => {
            let Create { name, group, team, models, expires, rate, quota, cost, api } = *create;
            let rate_limit = LimitsOptions { total: rate, ..LimitsOptions::default() };
            let quota = LimitsOptions { total: quota, cost, ..LimitsOptions::default() };
            let team = team.unwrap_or_default();
            let expires = expires.unwrap_or_default();
            let body = json!(KeyOptions {
                name,
                group,
                team,
                models,
                expires,
                rate_limit,
                quota,
                ..KeyOptions::default()
            })
            .to_string()
            .into_bytes();
            let created =
                &api.json(&Call { body, ..Call::new("POST", "/api/ai/keys?wait=all") })?;
            output::print_write_warnings(created);
            output::line(&output::escape_controls(&decode::<CreatedKey>(created)?.key));
        }
        Command::Key(KeyCommand::Update(update)) => update.run()?,
        Command::Key(KeyCommand::Revoke { name, api }) => {
            let progress: WriteProgress = api.fetch(&Call::new(
                "DELETE",
                format!("/api/ai/keys/{}?wait=all", url_escape(&name)),
            ))?;
            output::line(if progress.applied {
                "revoked on all peers"
            } else {
                "revoked; an unreachable peer accepts the key until it reconnects"
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats a number with at most six decimal places.
fn format_number(value: f64) -> String {
    ((value * 1e6).round() / 1e6).to_string()
}

/// Formats a table with upper-case titles. Without rows, it returns no lines at all.
fn table_unless_empty<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<_> = [head.map(str::to_uppercase)].into_iter().chain(rows).collect();
    if rows.len() > 1 { output::table(&rows) } else { Vec::new() }
}

fn keys_table(keys: Vec<KeyOptions>) -> Vec<String> {
    if keys.is_empty() {
        return vec!["no keys: `pontoon ai key create NAME` creates one".to_owned()];
    }
    let row = |key: KeyOptions| {
        [
            key.name,
            if key.group.is_empty() { GROUP.to_owned() } else { key.group },
            describe_limits(&key.rate_limit),
            describe_limits(&key.quota),
            key.created,
            key.by,
            key.team,
            key.models.join(", "),
            key.expires,
        ]
    };
    table_unless_empty(
        ["name", "group", "rate", "quota", "created", "by", "team", "models", "expires"],
        keys.into_iter().map(row),
    )
}

/// Formats the limits that are set, such as `total tokens 1000/1h0m0s, cost 5/24h0m0s`.
fn describe_limits(LimitsOptions { input, output, total, cost }: &LimitsOptions) -> String {
    let limits = [
        ("input tokens", input),
        ("output tokens", output),
        ("total tokens", total),
        ("cost", cost),
    ];
    let described = limits.into_iter().filter_map(|(name, options)| {
        let LimitOptions { limit, period, .. } = options.as_ref()?;
        let period = period.as_ref().map_or_default(output::cell);
        Some(format!("{name} {}/{period}", format_number(*limit)))
    });
    described.collect::<Vec<_>>().join(", ")
}

/// Formats the status as tables of usage, targets in cooldown, budgets and cache failures. Empty tables are left out.
fn status_tables(status: GatewayStatus) -> Vec<String> {
    let mut tables = Vec::new();

    // There is one table for each grouping, such as by model. The gateway names its counters at run time, so they are
    // looked up by name.
    for (kind, rows) in &status.usage.0 {
        let rows = rows.iter().map(|(name, counters)| {
            let counter =
                |name: &str| format_number(counters.get(name).copied().unwrap_or_default());
            [
                if name.is_empty() { "(none)".to_owned() } else { name.clone() },
                counter("requests"),
                counter("errors"),
                counter("refused"),
                counter("cacheHits"),
                counter("inputTokens"),
                counter("outputTokens"),
                format_cost(&json!(counters)),
            ]
        });
        tables.push(table_unless_empty(
            [kind, "calls", "errors", "rejected", "cached", "tokens in", "tokens out", "cost"],
            rows,
        ));
    }

    // A target is in cooldown while the gateway avoids it after failures.
    let cooling_down = status.targets.into_iter().filter(|(_, target)| target.rests_seconds > 0);
    let cooling_down = cooling_down.map(|(name, target)| [name, target.rests_seconds.to_string()]);
    tables.push(table_unless_empty(["in cooldown", "seconds left"], cooling_down));

    // A budget is the current use of one limit on tokens or cost.
    let budgets = status.budgets.into_iter().map(|budget| {
        [
            budget.owner,
            budget.source,
            budget.kind,
            format_number(budget.used),
            format_number(budget.limit),
            budget.unit,
            budget.period,
        ]
    });
    tables.push(table_unless_empty(
        ["owner", "source", "kind", "used", "limit", "unit", "period"],
        budgets,
    ));

    let failures = status.cache_failures.into_iter();
    let failures = failures.map(|failure| {
        [failure.middleware, failure.role, failure.model, failure.peer, failure.error]
    });
    tables.push(table_unless_empty(["cache", "failing", "model", "peer", "error"], failures));

    tables.retain(|table| !table.is_empty());
    if tables.is_empty() {
        vec!["no model was requested since the peers started".to_owned()]
    } else {
        // Put an empty line between the tables.
        tables.join(&String::new())
    }
}
