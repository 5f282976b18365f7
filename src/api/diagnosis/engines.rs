//! Docker engines and labels that differ between hosts.

use pontoon_control::providers::hosts::{PROVIDER, State, withheld_services};

use super::finding::{Finding, Severity};
use crate::ControlPlane;

/// Peers that share an engine publish a change up to one throttle period apart.
const ENGINES_GRACE_SECONDS: i64 = 3;
/// Labels differ during every rolling deploy.
const LABELS_GRACE_SECONDS: i64 = 60;
const NAMES_MAX: usize = 10;

pub(super) fn inspect(plane: &ControlPlane) -> Vec<Finding> {
    let Some(cluster) = plane.store.cluster() else { return Vec::new() };
    let documents = plane.store.documents();
    let state = State::stored(&documents);
    let new = |kind| Finding::new(Severity::Warn, "providers", PROVIDER, kind);
    let mut findings = Vec::new();
    if let Some((source, ignored)) =
        state.source.as_ref().zip(listed(&state.ignored_peers(&documents)))
    {
        let finding = new("engines_differ").with_text(
            "The peers see different Docker engines".to_owned(),
            format!(
                "With `runsOn: leader`, only the containers of {source} are served, and are lost with that host. \
                 Those of {ignored} need `runsOn: eachPeer`."
            ),
            "Set `providers.docker.runsOn: eachPeer` on all peers, or point them all at one engine.".to_owned(),
        );
        findings.push(Finding { grace_seconds: ENGINES_GRACE_SECONDS, ..finding });
    }
    if let Some(replicas) = listed(&state.conflicts.invalid.iter().cloned().collect::<Vec<_>>()) {
        findings.push(new("labels_invalid").with_text(
            "A replica has a mistake in its Docker labels".to_owned(),
            format!("{replicas}: a label is invalid, or names a middleware that does not exist."),
            "Correct the labels before you deploy them to more hosts: the site fails with its last correct replica.".to_owned(),
        ));
    }
    let differing = state.conflicts.differing.iter().map(|(object, hosts)| {
        format!("{object} (on {})", hosts.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    });
    if let Some(objects) = listed(&differing.collect::<Vec<_>>()) {
        let finding = new("labels_differ").with_text(
            "Replicas have different Docker labels".to_owned(),
            format!("They disagree about {objects}. The stricter guards apply, and some replicas may get no requests."),
            "Deploy the same, correct labels on every host. If a host is gone for good, run `pontoon cluster remove NAME`.".to_owned(),
        );
        findings.push(Finding { grace_seconds: LABELS_GRACE_SECONDS, ..finding });
    }
    if let Some(services) = listed(&withheld_services(&documents))
        && cluster
            .status()
            .peers
            .iter()
            .any(|peer| (1..pontoon_cluster::level::OWN).contains(&peer.level))
    {
        findings.push(new("containers_withheld").with_text(
            "Peers of the previous release cannot reach new containers".to_owned(),
            format!(
                "They cannot relay, so they do not get the host-local addresses of {services}."
            ),
            "Upgrade all peers, and remove `cluster.holdLevel` if it is set.".to_owned(),
        ));
    }
    findings
}

/// `None` if there are no names.
fn listed(names: &[String]) -> Option<String> {
    match names.split_at_checked(NAMES_MAX).filter(|(_, rest)| !rest.is_empty()) {
        Some((first, rest)) => Some(format!("{} and {} more", first.join(", "), rest.len())),
        None => (!names.is_empty()).then(|| names.join(", ")),
    }
}
