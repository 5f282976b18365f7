//! Docker engines, labels and images that differ between hosts.

use std::time::Duration;

use pontoon_base::waits::capped;
use pontoon_control::providers::hosts::{PROVIDER, State};
use pontoon_provider::replicas::Notes;

use super::finding::{Finding, Severity};
use crate::ControlPlane;

/// Peers that share an engine publish its first container up to one throttle period apart.
const ENGINES_GRACE_SECONDS: i64 = 3;
/// Labels differ during every rolling deploy.
const LABELS_GRACE_SECONDS: i64 = 60;
/// So do images, which take longer to pull than labels take to edit.
const IMAGES_GRACE: Duration = Duration::from_mins(5);
const NAMES_MAX: usize = 10;

pub(super) fn inspect(plane: &ControlPlane) -> Vec<Finding> {
    let plan = plane.readiness.view.load();
    let documents = plane.store.documents();
    let state = State::stored(&documents);
    let conflicts = plan.hosts.conflicts().unwrap_or(&state.conflicts);
    let mut findings = effects_of_other_hosts(&plan.hosts.notes);
    findings.extend(differing_images(&plan.hosts.notes));
    let (ignored, have_containers): (Vec<_>, Vec<_>) =
        state.ignored_peers(&documents).into_iter().unzip();
    if let Some((source, ignored)) = state.source.as_ref().zip(listed(&ignored)) {
        let finding = new("engines_differ").with_text(
            "The peers see different Docker engines".to_owned(),
            format!(
                "With `runsOn: leader`, only the containers of {source} are served, and are lost with that host. \
                 Those of {ignored} need `runsOn: eachPeer`."
            ),
            "Set `providers.docker.runsOn: eachPeer` on all peers, or point them all at one engine.".to_owned(),
        );
        let grace_seconds = if have_containers.contains(&true) { 0 } else { ENGINES_GRACE_SECONDS };
        findings.push(Finding { grace_seconds, ..finding });
    }
    if let Some(replicas) = listed(&conflicts.invalid) {
        findings.push(new("labels_invalid").with_text(
            "A replica has a mistake in its Docker labels".to_owned(),
            format!("No requests reach {replicas}."),
            "Correct the labels before you deploy them to more hosts: the site fails with its last correct replica.".to_owned(),
        ));
    }
    let differing = conflicts.differing.iter().map(|(object, hosts)| {
        format!("{object} (on {})", hosts.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    });
    if let Some(objects) = listed(&differing.collect::<Vec<_>>()) {
        let finding = new("labels_differ").with_text(
            "Replicas have different Docker labels".to_owned(),
            format!("They disagree about {objects}. Peers may serve different versions, and some replicas may get no requests."),
            "Deploy the same, correct labels on every host. If a host is gone for good, run `pontoon cluster remove NAME`.".to_owned(),
        );
        findings.push(Finding { grace_seconds: LABELS_GRACE_SECONDS, ..finding });
    }
    findings
}

fn effects_of_other_hosts(notes: &Notes) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(guards) = listed(&notes.shared_guards) {
        findings.push(
            new("guard_shared").with_text(
                "A guard in one host's Docker labels applies to all replicas".to_owned(),
                format!(
                    "Not all replicas have {guards}, but requests to all of them have to pass it."
                ),
                "Deploy the same labels on every host. The guard applies until its last replica is gone."
                    .to_owned(),
            ),
        );
    }
    if let Some(containers) = listed(&notes.vanished) {
        findings.push(new("middleware_vanished").with_text(
            "The container that defines a middleware is not running".to_owned(),
            format!("No requests reach {containers}, and no other host has an identical middleware."),
            "Start that container. To use another host's middleware instead, remove it, and recreate the containers that name it.".to_owned(),
        ));
    }
    let waiting = notes.displaced.iter().filter(|(_, has_rival)| !**has_rival);
    if let Some(routers) = listed(waiting.map(|(router, _)| router)) {
        findings.push(new("rule_reserved").with_text(
            "A rule stays reserved for an application that has stopped".to_owned(),
            format!("This peer does not serve {routers}, because its clients expect another application."),
            "Start that application. If this one replaces it, recreate this one's container.".to_owned(),
        ));
    }
    findings
}

/// Each service has a finding of its own, so that consecutive deploys of different services do not add up to the grace period.
fn differing_images(notes: &Notes) -> impl Iterator<Item = Finding> {
    notes.differing_releases.iter().map(|(service, replicas)| {
        let finding = new("images_differ").with_text(
            format!("The replicas of {service} run different images"),
            format!(
                "Visitors get different releases from different hosts: {}.",
                listed(replicas).unwrap_or_default()
            ),
            "Deploy the same image on every host. If each host builds its own, or has another architecture, give the containers the label `traefik.docker.release` with their version.".to_owned(),
        );
        let grace_seconds = capped(IMAGES_GRACE).as_secs().cast_signed();
        Finding { identity: Some(service.clone()), grace_seconds, ..finding }
    })
}

fn new(kind: &'static str) -> Finding {
    Finding::new(Severity::Warn, "providers", PROVIDER, kind)
}

/// `None` if there are no names.
fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> Option<String> {
    let names: Vec<&str> = names.into_iter().map(String::as_str).collect();
    match names.split_at_checked(NAMES_MAX).filter(|(_, rest)| !rest.is_empty()) {
        Some((first, rest)) => Some(format!("{} and {} more", first.join(", "), rest.len())),
        None => (!names.is_empty()).then(|| names.join(", ")),
    }
}
