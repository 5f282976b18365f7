//! Canaries: ingresses that take a part of the requests of others.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::quote::{literal, quoted};
use serde_json::json;

use super::locations::Location;
use super::place::Place;
use super::routes::Route;
use super::translate::Context;
use super::transports;
use crate::draft::{Draft, SERVICES, object};
use crate::ingress::resources::Ingress;
use crate::objects::Object;

/// Namespace, host, path, and whether that is exact. The namespace keeps tenants from taking each other's requests.
type Key<'a> = (&'a str, &'a str, &'a str, bool);

pub(super) type Canaries<'a> = BTreeMap<Key<'a>, Location<'a>>;

fn key<'a>(host: &'a str, location: &Location<'a>) -> Key<'a> {
    (&location.ingress.meta.namespace, host, location.path, location.is_exact())
}

fn paths(ingress: &Object<Ingress>) -> impl Iterator<Item = (Key<'_>, Location<'_>)> {
    let rules = &ingress.spec.rules;
    let paths = rules.iter().flat_map(move |rule| {
        rule.http.paths.iter().map(move |path| (rule.host.as_str(), Location::new(ingress, path)))
    });
    let default = rules.is_empty().then(|| ("", Location::root(ingress)));
    paths.chain(default).map(|(host, location)| (key(host, &location), location))
}

/// The oldest canary of each path of `others`.
pub(super) fn assign<'a>(
    canaries: &[&'a Object<Ingress>],
    others: &[&'a Object<Ingress>],
    draft: &mut Draft,
) -> Canaries<'a> {
    let mut free: BTreeSet<Key<'a>> =
        others.iter().copied().flat_map(paths).map(|(key, _)| key).collect();
    let mut assigned = Canaries::new();
    for (key, location) in canaries.iter().copied().flat_map(paths) {
        if free.remove(&key) {
            assigned.insert(key, location);
        } else {
            let (_, host, path, _) = key;
            let message = format!(
                "annotation `canary`: `{host}{path}` is ignored: its namespace has no such path without a canary"
            );
            draft.warn("Ingress", &location.ingress.meta, message);
        }
    }
    assigned
}

impl Context<'_> {
    /// The services of a path, each with its condition; a later one takes precedence. A canary that is invalid, or has no
    /// servers, gets no requests.
    pub(super) fn upstreams(
        &self,
        place: &Place<'_>,
        location: &Location<'_>,
        main: String,
        draft: &mut Draft,
    ) -> Vec<Route> {
        if let Some(canary) = self.canaries.get(&key(place.site.server.host, location)) {
            let canary = self.place(place.site, canary);
            for (name, value) in canary.annotations.all() {
                if !name.starts_with("canary") && place.annotations.written(name) != Some(value) {
                    canary.warn(name, "it is ignored: a canary has those of the main Ingress");
                }
            }
            let routes = match self.servers(place, canary.backend) {
                Ok(found) if found.addresses.is_empty() => Ok(None),
                Ok(_) => self.split(place, &canary, &main, draft).map(Some),
                Err(problem) => Err(problem),
            };
            match routes {
                Ok(Some(routes)) => return routes,
                Ok(None) => {}
                Err(problem) => draft.problem("Ingress", canary.namespace, canary.name, problem),
            }
        }
        vec![Route { service: main, ..Route::default() }]
    }

    fn split(
        &self,
        place: &Place<'_>,
        canary: &Place<'_>,
        main: &str,
        draft: &mut Draft,
    ) -> Result<Vec<Route>, String> {
        let annotations = canary.annotations;
        // As in nginx, 100 is the least.
        let total = annotations.number("canary-weight-total").unwrap_or(100).max(100);
        let weight = annotations.number("canary-weight").unwrap_or(0).clamp(0, total);
        let new = self.service(place, canary.backend, format!("{main}-canary"), draft)?;
        let services =
            json!([{"name": main, "weight": total - weight}, {"name": new, "weight": weight}]);
        let weighted =
            object([("services", services), ("sticky", transports::sticky(place, "-wrr"))]);
        let shared = draft.share(SERVICES, format!("{main}-wrr"), json!({"weighted": weighted}));
        let (mut always, mut never) = (Vec::new(), Vec::new());
        if let Some(header) = annotations.text("canary-by-header").map(quoted) {
            match (
                annotations.text("canary-by-header-value"),
                annotations.text("canary-by-header-pattern"),
            ) {
                (Some(value), _) => always.push(format!("Header({header}, {})", quoted(value))),
                (None, Some(pattern)) => {
                    always.push(format!("HeaderRegexp({header}, {})", quoted(pattern)));
                }
                (None, None) => {
                    always.push(format!("Header({header}, \"always\")"));
                    never.push(format!("Header({header}, \"never\")"));
                }
            }
        }
        if let Some(cookie) = annotations.text("canary-by-cookie") {
            let cookie = literal(cookie);
            let is = |value| {
                let pattern = format!(r"(^|;\s*){cookie}={value}(;|$)");
                format!("HeaderRegexp(\"Cookie\", {})", quoted(&pattern))
            };
            // The header takes precedence.
            always.push(match never.first() {
                Some(never) => format!("({} && !{never})", is("always")),
                None => is("always"),
            });
            never.push(is("never"));
        }
        let route = |suffix: &str, matchers: &[String], service| Route {
            suffix: suffix.to_owned(),
            conditions: vec![matchers.join(" || ")],
            service,
            ..Route::default()
        };
        let mut routes = vec![route("", &[], shared)];
        // Without a weight, the others stay with the main service anyway.
        if !never.is_empty() && weight > 0 {
            routes.push(route("-non-canary", &never, main.to_owned()));
        }
        if !always.is_empty() {
            routes.push(route("-canary", &always, new));
        }
        Ok(routes)
    }
}
