//! Finds the problems that concern a site, so that a site is never shown as healthier than its problems imply.
//!
//! A site is a host name together with the routers that serve it. Each [`ReportedProblem`] of `GET /api/problems` is
//! about one object, such as a service, and names some of the hosts that it affects (`sites`). This module converts
//! such problems into [`Fault`]s, the entries of a site's own list of what is wrong.

use std::collections::HashMap;

use pontoon_feature::Severity;
use pontoon_feature::problems::{ClusterProblems, ReportedProblem};

use super::SiteChecker;
use super::router::Router;
use super::site::{Fault, State};
use crate::diagnosis::FAILING_REQUEST_KINDS;
use crate::items::Kind;

/// The protocol and the kind of an object, such as `http` and `routers`. Certificates have no protocol.
type ProtocolAndKind<'a> = (&'a str, &'a str);
type ProblemsByName<'a> = HashMap<&'a str, Vec<&'a ReportedProblem>>;

/// The problems of the cluster, indexed by their object and by the hosts that they affect.
pub(super) struct ProblemIndex<'a> {
    pub(super) all: &'a ClusterProblems,
    by_object: HashMap<ProtocolAndKind<'a>, ProblemsByName<'a>>,
    by_host: ProblemsByName<'a>,
}

impl<'a> ProblemIndex<'a> {
    pub(super) fn new(all: &'a ClusterProblems) -> Self {
        let mut index = Self { all, by_object: HashMap::new(), by_host: HashMap::new() };
        for problem in &all.listed {
            let object = &problem.object;
            let protocol_and_kind =
                (object.protocol.as_deref().unwrap_or_default(), object.kind.as_str());
            index
                .by_object
                .entry(protocol_and_kind)
                .or_default()
                .entry(&object.name)
                .or_default()
                .push(problem);
            for host in &problem.sites {
                index.by_host.entry(host).or_default().push(problem);
            }
        }
        index
    }

    /// The problems of a router, a service or a middleware.
    pub(super) fn about(
        &self,
        kind: Kind,
        name: &str,
    ) -> impl Iterator<Item = &'a ReportedProblem> {
        self.find((kind.protocol(), kind.plural()), name).iter().copied()
    }

    pub(super) fn about_certificate(&self, fingerprint: &str) -> Option<&'a ReportedProblem> {
        self.find(("", "certificates"), fingerprint).first().copied()
    }

    /// The problems of an object that always become faults of its sites, because no other check of a site finds them:
    /// failing requests, and options that compile but cannot work (`object_unusable`).
    pub(super) fn found_only_by_diagnosis(
        &self,
        kind: Kind,
        name: &str,
    ) -> impl Iterator<Item = &'a ReportedProblem> {
        self.about(kind, name).filter(|problem| {
            FAILING_REQUEST_KINDS.contains(&problem.kind.as_str())
                || problem.kind == "object_unusable"
        })
    }

    fn find(
        &self,
        protocol_and_kind: ProtocolAndKind<'static>,
        name: &str,
    ) -> &[&'a ReportedProblem] {
        let by_name = self.by_object.get(&protocol_and_kind);
        by_name.and_then(|problems| problems.get(name)).map_or_default(Vec::as_slice)
    }
}

impl<'a> SiteChecker<'a> {
    /// The problems that name `host`, and the problems of `routers` and of the services and middlewares that they use.
    /// A problem names only the first few of its hosts, so the lookup by host alone would miss some.
    pub(super) fn problems_of_site(
        &self,
        host: &str,
        routers: &[Router<'a>],
    ) -> Vec<&'a ReportedProblem> {
        let Some(main) = routers.first() else { return Vec::new() };
        if self.problems.all.listed.is_empty() {
            return Vec::new();
        }

        // A problem that names this host may be about a router or service that is not among `routers`. So it does not
        // count if the caller checks one router at a time (`has_all_routers` is false), or if its protocol is not that
        // of the site's main router. A problem without a protocol, such as a certificate's, always counts.
        let named = self.problems.by_host.get(host).into_iter().flatten().copied();
        let mut found: Vec<_> = named
            .filter(|problem| match problem.object.protocol.as_deref() {
                Some(protocol) => self.has_all_routers && protocol == main.kind.protocol(),
                None => true,
            })
            .collect();

        for router in routers {
            // A problem about one of a router's hosts, such as a missing certificate, does not affect its other hosts.
            let router_problems = self.problems.about(router.kind, router.item.name);
            found.extend(router_problems.filter(|problem| {
                !super::PER_HOST_PROBLEM_KINDS.contains(&problem.kind.as_str())
                    || problem.sites.iter().any(|site| site == host)
            }));
            for (kind, name) in router.dependencies(self.compiled) {
                found.extend(self.problems.about(kind, &name));
            }
        }
        found
    }
}

pub(super) fn problem_to_fault(problem: &ReportedProblem) -> Fault {
    Fault::new(
        site_state_implied_by(problem),
        format!("{}: {}", problem.title, problem.detail),
        problem.hint.clone(),
    )
}

pub(super) fn site_state_implied_by(problem: &ReportedProblem) -> State {
    match problem.severity {
        Severity::Bad => State::Bad,
        Severity::Warn => State::Warn,
    }
}
