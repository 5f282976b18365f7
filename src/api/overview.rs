//! `/api/overview`: counters.

use pontoon_acme::inventory::Inventory;
use pontoon_compile::{Status, Streams};
use pontoon_control::plan::follow::ActivePlan;
use schemars::JsonSchema;
use serde::Serialize;

use super::{StartupInfo, certificates};

#[derive(Serialize, JsonSchema)]
pub(super) struct Overview {
    http: ProtocolCounts,
    tcp: ProtocolCounts,
    udp: ProtocolCounts,
    certificates: StatusCounts,
    features: EnabledFeatures,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    providers: Vec<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct ProtocolCounts {
    routers: StatusCounts,
    services: StatusCounts,
    #[serde(skip_serializing_if = "Option::is_none")]
    middlewares: Option<StatusCounts>,
}

#[derive(Serialize, JsonSchema)]
struct StatusCounts {
    total: usize,
    warnings: usize,
    errors: usize,
}

#[derive(Clone, Copy, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct EnabledFeatures {
    /// The backend, or empty.
    pub tracing: &'static str,
    /// The backend, or empty.
    pub metrics: &'static str,
    pub access_log: bool,
}

fn count(statuses: impl Iterator<Item = Status>) -> StatusCounts {
    let (mut total, mut warnings, mut errors) = (0, 0, 0);
    for status in statuses {
        total += 1;
        match status {
            Status::Enabled => {}
            Status::Warning => warnings += 1,
            Status::Disabled => errors += 1,
        }
    }
    StatusCounts { total, warnings, errors }
}

pub(super) fn of(now: &ActivePlan, inventory: &Inventory, facts: &StartupInfo) -> Overview {
    let report = &now.compiled.report;
    let Streams { tcp, udp, .. } = &*report.streams;
    let time = certificates::now();
    let selector = certificates::selector(&now.compiled, inventory);
    let configured = now.compiled.listed_certificates.iter().map(|pair| {
        let status = certificates::status(pair.not_before, pair.not_after, time);
        let is_alarming = status != "enabled" && certificates::is_presented(selector, pair);
        if is_alarming { status } else { "enabled" }
    });
    let stored = inventory.certificates().values().map(|one| {
        let status = certificates::status(one.not_before, one.pair.not_after, time);
        let is_alarming =
            status != "enabled" && certificates::is_in_use(&now.compiled, inventory, one);
        if is_alarming { status } else { "enabled" }
    });
    let certificates = count(configured.chain(stored).map(|status| match status {
        "warning" => Status::Warning,
        "expired" => Status::Disabled,
        _ => Status::Enabled,
    }));
    Overview {
        http: ProtocolCounts {
            routers: count(report.routers.iter().map(|(_, one)| one.status)),
            services: count(report.services.values().map(|one| one.object.status)),
            middlewares: Some(count(report.middlewares.values().map(|one| one.status))),
        },
        tcp: ProtocolCounts {
            routers: count(tcp.routers.values().map(|one| one.report.status)),
            services: count(tcp.services.values().map(|one| one.object.status)),
            middlewares: Some(count(tcp.middlewares.values().map(|one| one.status))),
        },
        udp: ProtocolCounts {
            routers: count(udp.routers.values().map(|one| one.status)),
            services: count(udp.services.values().map(|one| one.status)),
            middlewares: None,
        },
        certificates,
        features: facts.features,
        providers: facts.providers.clone(),
    }
}
