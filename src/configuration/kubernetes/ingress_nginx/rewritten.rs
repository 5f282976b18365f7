//! nginx's second search for a location, after a `rewrite` has changed the path.
//!
//! The routers that rewrite have the site's locations as their children. So a request passes the guards of the location that its
//! new path selects, and reaches the upstream of that one. There is no third search: another such `rewrite` gives 503.

use serde_json::{Value, json};

use super::locations::matcher;
use crate::draft::{Draft, ROUTERS, SERVICES, object};

/// A router of the draft.
#[derive(Clone)]
pub(super) struct Written {
    pub(super) name: String,
    pub(super) middlewares: Vec<String>,
    /// Null for a router without TLS.
    pub(super) tls: Value,
}

/// A route of a location.
pub(super) struct Child {
    /// Without the host; empty for all requests.
    pub(super) rule: String,
    pub(super) priority: i64,
    /// `None` if it cannot take rewritten requests.
    pub(super) service: Option<String>,
    pub(super) written: Vec<Written>,
}

/// The routers of one site.
#[derive(Default)]
pub(super) struct Rewritten {
    parents: Vec<Written>,
    children: Vec<Child>,
}

impl Rewritten {
    pub(super) fn add_parents(&mut self, routers: &[Written]) {
        self.parents.extend_from_slice(routers);
    }

    pub(super) fn add_child(&mut self, child: Child) {
        self.children.push(child);
    }

    /// Writes nothing for a site without such a `rewrite`.
    pub(super) fn write(&self, draft: &mut Draft) {
        for child in &self.children {
            for router in &child.written {
                self.write_child(child, router, draft);
            }
        }
    }

    fn write_child(&self, child: &Child, router: &Written, draft: &mut Draft) {
        let is_same_side = |parent: &&Written| parent.tls.is_null() == router.tls.is_null();
        let parents: Vec<&Written> = self.parents.iter().filter(is_same_side).collect();
        let Some(first) = parents.first() else { return };
        // A child router cannot ask for other client certificates than its parent.
        let has_same_tls = parents.iter().all(|parent| parent.tls == router.tls);
        let (service, middlewares) =
            if let Some(service) = child.service.clone().filter(|_| has_same_tls) {
                (service, router.middlewares.clone())
            } else {
                let closed =
                    json!({"respond": {"status": 503, "body": "this rewrite is not supported\n"}});
                (draft.share(SERVICES, format!("{}-503", first.name), closed), Vec::new())
            };
        let rule =
            if child.rule.is_empty() { matcher("PathPrefix", "/") } else { child.rule.clone() };
        let options = object([
            ("parentRefs", parents.iter().map(|parent| parent.name.as_str()).collect()),
            ("rule", rule.into()),
            ("priority", child.priority.into()),
            ("middlewares", middlewares.into()),
            ("service", service.into()),
        ]);
        draft.put(ROUTERS, format!("{}-rewritten", router.name), options);
    }
}
