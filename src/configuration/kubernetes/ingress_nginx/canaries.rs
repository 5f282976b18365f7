//! Canaries: ingresses that take a part of the requests of others.

use std::collections::BTreeMap;

use pontoon_config::quote::{literal, quoted};
use serde_json::json;

use super::annotations::Annotations;
use super::middlewares::Place;
use super::translate::Context;
use super::transports;
use crate::draft::{Draft, SERVICES, object};
use crate::ingress::resources::{Backend, HttpPath, Ingress, IngressRule};
use crate::objects::Object;

/// By [`spot`].
pub(super) type Canaries<'a> = BTreeMap<[&'a str; 4], Canary<'a>>;

/// An ingress that is a canary, and its backend for one path.
#[derive(Clone, Copy)]
pub(super) struct Canary<'a> {
    pub(super) ingress: &'a Object<Ingress>,
    pub(super) backend: &'a Backend,
}

impl Context<'_> {
    /// What a canary takes of a path. One that is wrong, or has no servers, takes nothing: the path goes on without it.
    pub(super) fn split(
        &self,
        place: &Place<'_>,
        spot: &[&str; 4],
        main: &str,
        draft: &mut Draft,
    ) -> Option<Split> {
        let canary = *self.canaries.get(spot)?;
        let made = match self.servers(place, canary.backend) {
            Ok(found) if found.addresses.is_empty() => return None,
            Ok(_) => self.canary(place, canary, main, draft),
            Err(problem) => Err(problem),
        };
        let (namespace, name) = (&canary.ingress.meta.namespace, &canary.ingress.meta.name);
        made.map_err(|problem| draft.problem("Ingress", namespace, name, problem)).ok()
    }

    fn canary(
        &self,
        place: &Place<'_>,
        canary: Canary<'_>,
        main: &str,
        draft: &mut Draft,
    ) -> Result<Split, String> {
        let says = Annotations(&canary.ingress.meta.annotations);
        // As in nginx, 100 is the least.
        let total = says.number("canary-weight-total").unwrap_or(100).max(100);
        let weight = says.number("canary-weight").unwrap_or(0).clamp(0, total);
        let new = self.service(place, canary.backend, format!("{main}-canary"), draft)?;
        let services =
            json!([{"name": main, "weight": total - weight}, {"name": new, "weight": weight}]);
        let weighted =
            object([("services", services), ("sticky", transports::sticky(place, "-wrr"))]);
        let shared = draft.share(SERVICES, format!("{main}-wrr"), json!({"weighted": weighted}));
        let (mut always, mut never) = (Vec::new(), Vec::new());
        if let Some(header) = says.text("canary-by-header").map(quoted) {
            match (says.text("canary-by-header-value"), says.text("canary-by-header-pattern")) {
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
        if let Some(cookie) = says.text("canary-by-cookie") {
            let cookie = literal(cookie);
            let is = |value| {
                let pattern = format!(r"(^|;\s*){cookie}={value}(;|$)");
                format!("HeaderRegexp(\"Cookie\", {})", quoted(&pattern))
            };
            // The header is asked first.
            always.push(match never.first() {
                Some(never) => format!("({} && !{never})", is("always")),
                None => is("always"),
            });
            never.push(is("never"));
        }
        let mut chosen = Vec::new();
        if !always.is_empty() {
            chosen.push(("canary", always.join(" || "), new));
        }
        // Without a weight, the others stay where they are anyway.
        if !never.is_empty() && weight > 0 {
            chosen.push(("non-canary", never.join(" || "), main.to_owned()));
        }
        Ok(Split { shared, chosen })
    }
}

/// Where a path is. A canary is for the path that has all of this alike, so that no namespace takes what is another's.
pub(super) fn spot<'a>(
    ingress: &'a Object<Ingress>,
    rule: &'a IngressRule,
    path: &'a HttpPath,
) -> [&'a str; 4] {
    [&ingress.meta.namespace, &rule.host, &path.path, &path.path_type]
}

/// Who gets what of a path with a canary.
pub(super) struct Split {
    /// The service of those who do not choose.
    pub(super) shared: String,
    /// Name, condition and service of those who do.
    pub(super) chosen: Vec<(&'static str, String, String)>,
}
