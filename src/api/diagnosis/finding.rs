//! One problem, and a bounded list of problems.

use pontoon_compile::Compiled;
use pontoon_config::decode;
use pontoon_http::url::redact_in_text;
use pontoon_peers::MissingPeers;
use pontoon_provider::{Place, Providers};
use serde_json::{Value, json};

use super::SHOWN_MAX;
use crate::certificates::instant;
use crate::items::Kind;

pub(crate) use pontoon_feature::Severity;

/// Something that is wrong.
#[derive(Debug, Clone)]
pub(crate) struct Finding {
    pub(super) severity: Severity,
    /// What is wrong, in a word: with the object it tells whether it is the same thing as before.
    pub(super) what: &'static str,
    /// `routers`, `services`, `middlewares`, `certificates`, `peers`, `providers`; others as in a configuration.
    pub(super) kind: &'static str,
    /// Where the object has a list.
    pub(super) of: Option<Kind>,
    pub(super) name: String,
    /// The server of a service that it is about.
    pub(super) server: Option<String>,
    pub(super) title: String,
    pub(super) detail: String,
    pub(super) hint: String,
    /// In seconds since 1970; `None`: since it was first seen.
    pub(super) since: Option<i64>,
    pub(super) source: Option<Place>,
    /// It is told of once it has been so for as many seconds: what passes by itself is no problem.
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
            title: String::new(),
            detail: String::new(),
            hint: String::new(),
            since: None,
            source: None,
            grace_seconds: 0,
        }
    }

    pub(super) fn with_text(self, title: String, detail: String, hint: String) -> Self {
        let [title, detail, hint] =
            [title, detail, hint].map(|text| redact_in_text(&text).into_owned());
        Self { title, detail, hint, ..self }
    }

    /// What tells it from others.
    pub(super) fn key(&self) -> String {
        let protocol = self.of.map_or("", Kind::protocol);
        let server = self.server.as_deref().unwrap_or_default();
        format!("{}/{protocol}/{}/{}/{server}", self.what, self.kind, self.name)
    }

    pub(super) fn to_json(&self) -> Value {
        let mut object = json!({ "kind": self.kind, "name": self.name });
        if let (Some(fields), Some(kind)) = (object.as_object_mut(), self.of) {
            fields.insert("protocol".to_owned(), kind.protocol().into());
        }
        json!({
            "severity": self.severity,
            "object": object,
            "title": self.title,
            "detail": self.detail,
            "hint": self.hint,
            "since": self.since.map(instant),
            "source": self.source.as_ref().map_or_else(|| json!({}), |place| json!(place)),
        })
    }
}

/// The worst, and how many there are.
#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    bad: Vec<Finding>,
    warn: Vec<Finding>,
    /// Of both, those that are left out.
    omitted: [usize; 2],
    pub(crate) missing_peers: MissingPeers,
}

impl Findings {
    /// Adds one that is made only if it will be told of.
    pub(super) fn add(&mut self, severity: Severity, make: impl FnOnce() -> Finding) {
        let [bad, warn] = &mut self.omitted;
        let (list, omitted) = match severity {
            Severity::Bad => (&mut self.bad, bad),
            Severity::Warn => (&mut self.warn, warn),
        };
        if list.len() < SHOWN_MAX {
            list.push(make());
        } else {
            *omitted += 1;
        }
    }

    pub(super) fn add_all(&mut self, others: &Self) {
        for finding in others.iter() {
            self.add(finding.severity, || finding.clone());
        }
        for (sum, omitted) in self.omitted.iter_mut().zip(others.omitted) {
            *sum += omitted;
        }
    }

    /// Puts some in front of those that are as bad.
    pub(super) fn put_first(&mut self, findings: Vec<Finding>) {
        let bad = |finding: &Finding| finding.severity == Severity::Bad;
        let (first_bad, first_warn): (Vec<_>, Vec<_>) = findings.into_iter().partition(bad);
        drop(self.bad.splice(0..0, first_bad));
        drop(self.warn.splice(0..0, first_warn));
    }

    /// Whether an object has a finding about one of `whats`.
    pub(super) fn has(&self, kind: &str, name: &str, whats: &[&str]) -> bool {
        self.iter().any(|one| one.kind == kind && one.name == name && whats.contains(&one.what))
    }

    /// The objects and servers that fail most of their requests.
    pub(crate) fn failing(&self) -> Value {
        let all = self.iter().filter(|one| one.what == "requests");
        all.map(|one| json!({ "kind": one.kind, "name": one.name, "server": one.server })).collect()
    }

    /// Worst first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.bad.iter().chain(&self.warn)
    }

    /// Keeps those of which `date` says yes.
    pub(super) fn date(&mut self, date: &mut impl FnMut(&mut Finding) -> bool) {
        self.bad.retain_mut(&mut *date);
        self.warn.retain_mut(date);
    }

    /// Notes where objects are written.
    pub(super) fn place(&mut self, providers: &Providers, compiled: &Compiled) {
        for finding in self.bad.iter_mut().chain(&mut self.warn) {
            if let (None, Some(kind)) = (&finding.source, finding.of) {
                finding.source = kind.place(providers, compiled, &finding.name);
            }
        }
    }

    /// How many are bad, and how many are warnings.
    pub(crate) fn counts(&self) -> [usize; 2] {
        let [bad, warn] = self.omitted;
        [self.bad.len() + bad, self.warn.len() + warn]
    }

    pub(super) fn total(&self) -> usize {
        self.counts().iter().sum()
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
    fn the_worst_are_told_of_and_all_are_counted() {
        let mut findings = Findings::default();
        for number in 0..SHOWN_MAX + 5 {
            let severity = if number % 2 == 0 { Severity::Warn } else { Severity::Bad };
            findings.add(severity, || Finding::new(severity, "routers", "a", "disabled"));
        }
        let mut all = Findings::default();
        all.add_all(&findings);
        all.add_all(&findings);
        assert_eq!(all.total(), 2 * SHOWN_MAX + 10);
        assert_eq!(all.iter().next().unwrap().severity, Severity::Bad);
        assert_eq!(all.iter().count(), 2 * SHOWN_MAX);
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
