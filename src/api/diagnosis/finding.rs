//! One problem, and a bounded list of problems.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use pontoon_base::{date, hex};
use pontoon_compile::Compiled;
use pontoon_config::decode;
use pontoon_feature::problems::{ProblemObject, ReportedProblem};
use pontoon_http::url::redact_in_text;
use pontoon_provider::Place;
use sha2::{Digest as _, Sha256};

use crate::ControlPlane;
use crate::certificates::now;
use crate::elements::location;
use crate::items::Kind;

pub(crate) use pontoon_feature::Severity;

/// For each kind and severity, so that a flood of one kind hides no other.
pub(super) const LISTED_MAX: usize = 200;
pub(super) const SITES_MAX: usize = 5;
/// Keeps the report of a peer small.
const TEXT_BYTES_MAX: usize = 4096;

/// When each problem was first seen, by id, in seconds since 1970.
pub(super) type Onsets = HashMap<String, i64>;

/// Something that is wrong.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(super) severity: Severity,
    /// The kind of problem. Together with the object, it is its identity.
    pub(super) what: &'static str,
    /// `routers`, `services`, `middlewares`, `certificates`, `peers`, `providers`; others as in a configuration.
    pub(super) kind: &'static str,
    /// Where the object has a list.
    pub(super) of: Option<Kind>,
    pub(super) name: String,
    /// The server of a service that it is about.
    pub(super) server: Option<String>,
    /// The hosts that it affects, if they do not follow from its object.
    pub(super) hosts: Vec<String>,
    /// Replaces `name` in the identity.
    pub(super) identity: Option<String>,
    /// The peers that see it; empty for this one.
    pub(super) peers: Vec<String>,
    pub(super) title: String,
    pub(super) detail: String,
    pub(super) hint: String,
    /// In seconds since 1970; `None`: since it was first seen.
    pub(super) since: Option<i64>,
    pub(super) source: Option<Place>,
    /// It is reported only after this long, because until then it is part of normal operation.
    pub(super) grace_seconds: i64,
}

impl Finding {
    pub(super) fn new(
        severity: Severity,
        kind: &'static str,
        name: &str,
        what: &'static str,
    ) -> Self {
        Self {
            severity,
            what,
            kind,
            of: None,
            name: name.to_owned(),
            server: None,
            hosts: Vec::new(),
            identity: None,
            peers: Vec::new(),
            title: String::new(),
            detail: String::new(),
            hint: String::new(),
            since: None,
            source: None,
            grace_seconds: 0,
        }
    }

    pub(super) fn with_text(self, title: String, detail: String, hint: String) -> Self {
        let [title, detail, hint] = [title, detail, hint].map(|text| {
            let mut text = redact_in_text(&text).into_owned();
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text
        });
        Self { title, detail, hint, ..self }
    }

    pub(super) fn id(&self) -> String {
        let name = self.identity.as_deref().unwrap_or(&self.name);
        let parts = [
            self.what,
            self.of.map_or("", Kind::protocol),
            self.kind,
            name,
            self.server.as_deref().unwrap_or_default(),
        ];
        let mut id = hex::lower(&Sha256::digest(parts.join("\0")));
        id.truncate(16);
        id
    }

    /// The host names of its router, or of the first routers that use its object.
    fn sites(&self, compiled: &Compiled) -> Vec<String> {
        if !self.hosts.is_empty() {
            return self.hosts.iter().take(SITES_MAX).cloned().collect();
        }
        let (report, name) = (&compiled.report, self.name.as_str());
        let (protocol, tcp) = (self.of.map_or("http", Kind::protocol), &report.streams.tcp);
        let users = match (protocol, self.kind) {
            ("http", "services") => report.services.get(name).map(|it| &it.object.used_by),
            ("http", "middlewares") => report.middlewares.get(name).map(|it| &it.used_by),
            ("tcp", "services") => tcp.services.get(name).map(|it| &it.object.used_by),
            ("tcp", "middlewares") => tcp.middlewares.get(name).map(|it| &it.used_by),
            _ => None,
        };
        let mut routers = Vec::from_iter((self.kind == "routers").then_some(name));
        if let Some(users) = users {
            routers.extend(users.keys().take(SITES_MAX).map(|router| &**router));
        }
        let hosts = routers.into_iter().filter_map(|router| match protocol {
            "http" => Some(compiled.hosts(router)),
            "tcp" => tcp.routers.get(router).map(|it| it.server_names()),
            _ => None,
        });
        let hosts: BTreeSet<_> = hosts.flatten().filter(|host| host != "*").collect();
        hosts.into_iter().take(SITES_MAX).collect()
    }

    /// Blocks.
    fn report(self, id: String, onset: i64, plane: &ControlPlane) -> ReportedProblem {
        let active = plane.readiness.view.load();
        let sites = self.sites(&active.compiled);
        let source =
            self.source.or_else(|| self.of?.place(&plane.providers, &active.compiled, &self.name));
        let own = self.peers.is_empty().then(|| plane.name().to_owned());
        ReportedProblem {
            id,
            kind: self.what.to_owned(),
            severity: self.severity,
            object: ProblemObject {
                kind: self.kind.to_owned(),
                name: self.name,
                protocol: self.of.map(|kind| kind.protocol().to_owned()),
            },
            server: self.server,
            sites,
            peers: self.peers.into_iter().chain(own).collect(),
            title: self.title,
            detail: self.detail,
            hint: self.hint,
            since: date::rfc3339(self.since.unwrap_or(onset)),
            source: location(source),
            part_of: None,
        }
    }
}

/// The first findings of each kind, and how many there are.
#[derive(Debug, Clone, Default)]
pub(super) struct Findings {
    pub(super) listed: Vec<Finding>,
    counts: BTreeMap<(Severity, &'static str), usize>,
}

impl Findings {
    /// Calls `make` only if the finding will be listed.
    pub(super) fn add(
        &mut self,
        severity: Severity,
        what: &'static str,
        make: impl FnOnce() -> Finding,
    ) {
        let count = self.counts.entry((severity, what)).or_default();
        *count += 1;
        if *count <= LISTED_MAX {
            self.listed.push(make());
        }
    }

    pub(super) fn push(&mut self, finding: Finding) {
        self.add(finding.severity, finding.what, || finding);
    }

    /// `other` has only kinds that this one lacks.
    pub(super) fn append(&mut self, other: Self) {
        self.listed.extend(other.listed);
        self.counts.extend(other.counts);
    }

    pub(super) fn omitted(&self) -> impl Iterator<Item = (Severity, String, usize)> {
        let excess = self.counts.iter().filter(|(_, count)| **count > LISTED_MAX);
        excess.map(|(&(severity, what), count)| (severity, what.to_owned(), count - LISTED_MAX))
    }

    /// Those that have outlasted their grace period. Updates `onsets`, and blocks.
    pub(super) fn report(self, plane: &ControlPlane, onsets: &mut Onsets) -> Vec<ReportedProblem> {
        let (earlier, now) = (std::mem::take(onsets), now());
        let report = |finding: Finding| {
            let id = finding.id();
            let onset = earlier.get(&id).map_or(now, |onset| now.min(*onset));
            onsets.insert(id.clone(), onset);
            (now - onset >= finding.grace_seconds).then(|| finding.report(id, onset, plane))
        };
        self.listed.into_iter().filter_map(report).collect()
    }
}

impl FromIterator<Finding> for Findings {
    fn from_iter<I: IntoIterator<Item = Finding>>(all: I) -> Self {
        let mut findings = Self::default();
        for finding in all {
            findings.push(finding);
        }
        findings
    }
}

/// The place at the start of a message such as `app.yml:3:7: unknown key`.
pub(super) fn place_in(message: &str) -> Option<Place> {
    let (file, line) = decode::Error::parse_location(message)?;
    Some(Place { file: file.to_owned(), line: Some(line) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_one_kind_is_counted_and_hides_no_other() {
        let kinds = std::iter::repeat_n("object_error", LISTED_MAX + 5).chain(["site_failing"]);
        let findings: Findings =
            kinds.map(|what| Finding::new(Severity::Bad, "routers", "a", what)).collect();
        assert_eq!(findings.listed[LISTED_MAX].what, "site_failing");
        assert_eq!(
            findings.omitted().collect::<Vec<_>>(),
            [(Severity::Bad, "object_error".to_owned(), 5)]
        );
    }

    #[test]
    fn the_id_depends_on_kind_and_object_but_not_on_the_text() {
        let new = |name, what| Finding::new(Severity::Bad, "routers", name, what);
        let id = new("a", "site_failing").id();
        assert_eq!(
            Finding {
                severity: Severity::Warn,
                detail: "4 of 5".to_owned(),
                ..new("a", "site_failing")
            }
            .id(),
            id
        );
        assert_ne!(new("b", "site_failing").id(), id);
        assert_ne!(new("a", "maintenance").id(), id);
    }

    #[test]
    fn messages_tell_where_a_mistake_is() {
        let place = |file: &str, line| Some(Place { file: file.to_owned(), line: Some(line) });
        assert_eq!(place_in("dynamic/app.yml:3:7: no such key"), place("dynamic/app.yml", 3));
        for message in ["app.yml: cannot be read", "the service \"a:1:2\" does not exist", ""] {
            assert_eq!(place_in(message), None, "{message}");
        }
    }
}
