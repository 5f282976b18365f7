//! Formats the state of *steering*, which directs visitors to working peers, for `pontoon cluster status` and `drain`.
//!
//! There are three mechanisms: the cluster's own DNS responder, floating IP addresses, and address records at a DNS
//! provider. All follow the peers' *fitness*, a grade of whether a peer should get traffic.

use pontoon_presence::{AddressFitness, Grade, NameStatus, Reason, SteeringStatus, list_addresses};

use super::output::cell;

/// Formats a line for each mechanism in use, followed by the fitness of the peers.
pub(super) fn format_status(status: &SteeringStatus) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(dns) = &status.dns {
        let answers: Vec<_> = dns.answers.iter().map(ToString::to_string).collect();
        lines.push(format!("DNS zone {}: {}", dns.zone, answers.join(", ")));
    }
    // A floating address is held by one peer at a time, and moves if that peer fails.
    for floating in &status.floating_addresses {
        let state = match &floating.holder {
            Some(holder) if floating.quorum => format!("held by {holder}"),
            Some(holder) => format!("held by {holder} without a quorum"),
            None => "no holder".to_owned(),
        };
        lines.push(format!("floating address {}: {state}", floating.address));
    }
    if let Some(records) = &status.address_records {
        lines.extend(records.names.iter().map(|name| records_line(name, records.dry_run)));
        // `fitness` has a row for each public address of each peer. A peer with none has one row without an address.
        for row in status.fitness.iter().filter(|row| row.address.is_none()) {
            let peer = &row.peer;
            lines.push(format!(
                "address records never name {peer}: it has no `cluster.publicAddresses`"
            ));
        }
    }
    lines.extend(status.fitness.iter().filter_map(fitness_line));
    lines
}

/// Formats the A and AAAA records of one name. The cluster changes the `published` addresses to the `wanted` ones, but
/// never removes a `foreign` address, which belongs to no peer.
fn records_line(status: &NameStatus, dry_run: bool) -> String {
    let NameStatus { name, wanted, published, foreign, .. } = status;
    let start = format!("address records of {name}: wanted {}", list_addresses(wanted));
    let Some(published) = published else { return format!("{start}; not read yet") };
    let differences = [
        (if dry_run { "would add" } else { "to add" }, wanted - published),
        (if dry_run { "would remove" } else { "to remove" }, &(published - wanted) - foreign),
        ("foreign", foreign.clone()),
    ];
    let mut parts = vec![start, format!("published {}", list_addresses(published))];
    for (label, addresses) in differences.iter().filter(|(_, addresses)| !addresses.is_empty()) {
        parts.push(format!("{label} {}", list_addresses(addresses)));
    }
    parts.join("; ") + if dry_run { " (dry run)" } else { "" }
}

/// Formats the fitness of one public address. A peer that has no public address gets a line only if something other
/// than its readiness lowers its fitness. Returns `None` if there is nothing to report.
fn fitness_line(row: &AddressFitness) -> Option<String> {
    let location = match row.address {
        Some(address) => format!(" at {address}"),
        // The table of peers already shows whether a peer is ready.
        None if matches!(row.reason, None | Some(Reason::Readiness)) => return None,
        None => String::new(),
    };
    // A fit peer is normally out of traffic only because another peer holds the floating address. That needs no line.
    if row.grade == Grade::Fit && !row.in_traffic {
        return None;
    }
    // A peer is in traffic while some mechanism sends visitors to it.
    let traffic = if row.in_traffic { "in traffic" } else { "out of traffic" };
    let reason = match row.detail.as_str() {
        "" => String::new(),
        detail if row.grade == Grade::Recovering => format!(" (earlier: {detail})"),
        detail => format!(" ({detail})"),
    };
    Some(format!("fitness of {}{location}: {}{reason}, {traffic}", row.peer, cell(row.grade)))
}

/// Says when a peer that was taken out of traffic may be stopped. Returns `None` if the cluster has no address records.
pub(super) fn drain_advice(status: &SteeringStatus) -> Option<String> {
    let records = status.address_records.as_ref()?;
    if records.dry_run {
        return Some("The address records still name it, because they are a dry run.".to_owned());
    }
    let ttl = records.names.iter().filter_map(|name| name.ttl_seconds).max();
    let ttl = ttl.map_or_default(|seconds| format!(" of {seconds} s"));
    Some(format!(
        "Before you stop it, wait until `pontoon cluster status` no longer lists its address as published, and then for the TTL{ttl}."
    ))
}
