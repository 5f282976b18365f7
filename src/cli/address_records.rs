//! What `pontoon cluster status` and `pontoon cluster drain` say about the address records.

use std::collections::BTreeSet;
use std::net::IpAddr;

use pontoon_presence::list_addresses as list;
use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Records {
    dry_run: bool,
    names: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Entry {
    name: String,
    wanted: BTreeSet<IpAddr>,
    published: Option<BTreeSet<IpAddr>>,
    foreign: BTreeSet<IpAddr>,
    ttl_seconds: Option<u32>,
}

/// A peer without addresses has one such row.
#[derive(Deserialize)]
struct Fitness {
    peer: String,
    address: Option<IpAddr>,
}

impl Records {
    /// `status` is the response of `GET /api/cluster`.
    fn of(status: &Value) -> Option<Self> {
        Self::deserialize(status.get("addressRecords")?).ok()
    }
}

/// One line for each name, and one for each running peer that the records can never name.
pub(super) fn lines(status: &Value) -> Vec<String> {
    let Some(Records { dry_run, names }) = Records::of(status) else { return Vec::new() };
    let line = |Entry { name, wanted, published, foreign, .. }| {
        let start = format!("address records of {name}: wanted {}", list(&wanted));
        let Some(published) = published else { return format!("{start}; not read yet") };
        let (add, remove) =
            if dry_run { ("would add", "would remove") } else { ("to add", "to remove") };
        let parts = [
            (add, &wanted - &published),
            (remove, &(&published - &wanted) - &foreign),
            ("foreign", foreign),
        ];
        let parts = parts.iter().filter(|(_, addresses)| !addresses.is_empty());
        let mut all = vec![start, format!("published {}", list(&published))];
        all.extend(parts.map(|(label, addresses)| format!("{label} {}", list(addresses))));
        all.join("; ") + if dry_run { " (dry run)" } else { "" }
    };
    let rows = status.get("fitness").and_then(|it| Vec::<Fitness>::deserialize(it).ok());
    let unnamed = rows.into_iter().flatten().filter(|row| row.address.is_none()).map(|row| {
        format!("address records never name {}: it has no `cluster.publicAddresses`", row.peer)
    });
    names.into_iter().map(line).chain(unnamed).collect()
}

/// When a drained peer may be stopped; `None` without address records.
pub(super) fn drain_advice(status: &Value) -> Option<String> {
    let Records { dry_run, names } = Records::of(status)?;
    if dry_run {
        return Some("The address records still name it, because they are a dry run.".to_owned());
    }
    let ttl = names.iter().filter_map(|name| name.ttl_seconds).max();
    let ttl = ttl.map(|seconds| format!(" of {seconds} s")).unwrap_or_default();
    Some(format!(
        "Before you stop it, wait until `pontoon cluster status` no longer lists its address as published, and then for the TTL{ttl}."
    ))
}
