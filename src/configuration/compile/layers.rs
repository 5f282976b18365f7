//! Multi-layer routing: builds and validates the hierarchy of routers.
//!
//! Traefik: routers, `parentRefs`. Roots have rules, entry points and TLS. A parent has no service, and its children run after
//! its middlewares.
//!
//! Differs: a missing parent is always an error of its child; Traefik loses that error if an entry point adds something to
//! routers. A parent that is renamed because its TLS options conflict keeps its children. A router with both a service and
//! children is not served; Traefik reports it as disabled, but matches its children.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use pontoon_config::reason::{About, Kind, Reason};
use pontoon_config::text::Text;

use super::object_report::Status;
use super::routers::draft::Draft;

/// How deep routers may be nested. Differs: Traefik is limited only by its stack.
pub(crate) const LAYERS_MAX: usize = 32;

pub(crate) const NO_SERVICE: &str = "router must have either a service or child routers; if it only redirects, set `service: noop@internal`";

/// The hierarchy of all parent and child routers.
pub(crate) struct Layers {
    /// The indices of drafts, children before parents.
    pub order: Vec<usize>,
    /// The indices of each draft's children, by its index.
    below: HashMap<usize, Vec<usize>>,
}

impl Layers {
    /// The children of the draft at `place`.
    pub(crate) fn below(&self, place: usize) -> &[usize] {
        self.below.get(&place).map_or(&[], Vec::as_slice)
    }
}

/// Builds the hierarchy, and records errors in the drafts. `drafts` must contain all parents and children.
pub(crate) fn arrange(drafts: &mut [Draft]) -> Layers {
    let mut findings = Findings::default();
    let below = if drafts.iter().any(Draft::is_layered) {
        children(drafts, &mut findings)
    } else {
        HashMap::new()
    };
    let mut walk = Walk { drafts, below, states: Vec::new(), order: Vec::new() };
    walk.run(&mut findings);
    let Walk { below, states, mut order, .. } = walk;
    if !below.is_empty() {
        limit_once(drafts, &below, &order, &mut findings);
    }
    for (place, draft) in drafts.iter().enumerate() {
        let has_children = below.get(&place).is_some_and(|children| !children.is_empty());
        if states.get(place) == Some(&State::New) {
            order.push(place);
            findings.disable(place, "router is not reachable");
        } else if draft.options.service.is_empty() && !has_children {
            findings.disable(place, "router has no service and no child routers");
            if !draft.is_layered() && !draft.using.is_empty() {
                findings.disable(place, NO_SERVICE);
            }
        } else if !draft.options.service.is_empty() && has_children {
            findings.disable(
                place,
                "router has both a service and is referenced as a parent by other routers",
            );
        }
    }
    for (place, found) in findings.0 {
        if let Some(draft) = drafts.get_mut(place) {
            let status = found.iter().map(|(status, _)| *status).max().unwrap_or_default();
            draft.status = draft.status.max(status);
            // Errors of the hierarchy precede the router's own.
            draft.errors.splice(0..0, found.into_iter().map(|(_, reason)| reason));
        }
    }
    Layers { order, below }
}

/// Only one router on a request's path may have its own timeouts. `order` has children before parents.
fn limit_once(
    drafts: &[Draft],
    below: &HashMap<usize, Vec<usize>>,
    order: &[usize],
    findings: &mut Findings,
) {
    let mut limited = HashSet::new();
    for &place in order.iter().rev() {
        let draft = drafts.get(place);
        let has_own = draft.is_some_and(|draft| draft.options.responding_timeouts.is_some());
        let is_limited = limited.contains(&place);
        if has_own && is_limited {
            findings.disable(place, "a parent router already has respondingTimeouts");
        }
        if has_own || is_limited {
            limited.extend(below.get(&place).into_iter().flatten().copied());
        }
    }
}

/// The problems, by index of the draft.
#[derive(Default)]
struct Findings(HashMap<usize, Vec<(Status, Reason)>>);

impl Findings {
    fn disable(&mut self, place: usize, reason: impl Into<Reason>) {
        self.0.entry(place).or_default().push((Status::Disabled, reason.into()));
    }

    fn warn(&mut self, place: usize, reason: Reason) {
        self.0.entry(place).or_default().push((Status::Warning, reason));
    }
}

/// Maps parents to children by configured name, so a reference covers all routers derived from that parent.
fn children(drafts: &mut [Draft], findings: &mut Findings) -> HashMap<usize, Vec<usize>> {
    let mut named: HashMap<Arc<str>, Vec<usize>> = HashMap::new();
    for (place, draft) in drafts.iter().enumerate() {
        named.entry(draft.origin.clone()).or_default().push(place);
    }
    let names: Vec<Arc<str>> = drafts.iter().map(|draft| draft.name.clone()).collect();
    let mut below: HashMap<usize, Vec<usize>> = HashMap::new();
    for (place, draft) in drafts.iter_mut().enumerate().filter(|(_, draft)| draft.is_layered()) {
        let mut refs: Vec<Text> = Vec::new();
        for parent in draft.parents() {
            let Some(parents) = named.get(&*parent) else {
                let text = format!("parent router \"{parent}\" does not exist");
                findings.disable(place, Reason::missing(Kind::Router, &parent, text));
                refs.push(parent.into());
                continue;
            };
            for &parent in parents {
                let children = below.entry(parent).or_default();
                if !children.contains(&place) {
                    children.push(place);
                }
                refs.extend(names.get(parent).map(|name| Text::from(&**name)));
            }
        }
        let original = &draft.original;
        let only = if original.tls.is_some() {
            Some("TLS")
        } else if original.observability.is_some() {
            Some("Observability")
        } else if !original.entry_points.is_empty() {
            Some("Entrypoints")
        } else {
            None
        };
        if let Some(option) = only {
            findings.disable(place, format!("non-root router cannot have {option} configuration"));
        }
        if refs != *draft.options.parent_refs {
            Arc::make_mut(&mut draft.options).parent_refs = refs.into();
        }
    }
    below
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    New,
    /// On the way from the root to where the walk is.
    Open,
    Done,
}

/// A depth-first search from the roots, in name order, which breaks cycles.
struct Walk<'a> {
    drafts: &'a [Draft],
    below: HashMap<usize, Vec<usize>>,
    states: Vec<State>,
    order: Vec<usize>,
}

impl Walk<'_> {
    fn run(&mut self, findings: &mut Findings) {
        self.states = vec![State::New; self.drafts.len()];
        self.order.reserve(self.drafts.len());
        if self.below.is_empty() {
            // Without layers, all that has no parent is a root, and nothing is below it.
            for (place, draft) in self.drafts.iter().enumerate() {
                if !draft.is_layered() {
                    self.set(place, State::Done);
                    self.order.push(place);
                }
            }
            return;
        }
        let drafts = self.drafts;
        let name = |place: &usize| drafts.get(*place).map(|draft| &*draft.name);
        for children in self.below.values_mut() {
            children.sort_by(|a, b| name(a).cmp(&name(b)));
        }
        let mut roots: Vec<usize> = (0..drafts.len()).collect();
        roots.retain(|place| drafts.get(*place).is_some_and(|draft| !draft.is_layered()));
        roots.sort_by(|a, b| name(a).cmp(&name(b)));
        for root in roots {
            self.descend(root, findings);
        }
    }

    fn set(&mut self, place: usize, state: State) {
        if let Some(known) = self.states.get_mut(place) {
            *known = state;
        }
    }

    /// Without recursion: a document may nest as deep as it likes.
    fn descend(&mut self, root: usize, findings: &mut Findings) {
        // Each router on the current path, and the number of its children already visited.
        let mut path: Vec<(usize, usize)> = vec![(root, 0)];
        self.set(root, State::Open);
        while let Some((place, walked)) = path.last_mut() {
            let place = *place;
            let child = self.below.get(&place).and_then(|children| children.get(*walked)).copied();
            let Some(child) = child else {
                self.set(place, State::Done);
                self.order.push(place);
                path.pop();
                continue;
            };
            match self.states.get(child) {
                Some(State::New) => {
                    *walked += 1;
                    self.set(child, State::Open);
                    path.push((child, 0));
                }
                Some(State::Open) => {
                    if let Some(children) = self.below.get_mut(&place) {
                        children.retain(|one| *one != child);
                    }
                    findings.warn(place, self.circle(&path, child));
                }
                Some(State::Done) | None => *walked += 1,
            }
        }
    }

    /// The way from `child` to where the walk is, and back.
    fn circle(&self, path: &[(usize, usize)], child: usize) -> Reason {
        let places = path.iter().map(|(place, _)| *place).skip_while(|place| *place != child);
        let names = places.chain([child]).filter_map(|place| self.drafts.get(place));
        // Each router of a long path may close a cycle, so whole paths would take quadratic memory.
        let mut names: Vec<&str> = names.map(|draft| &*draft.name).take(LAYERS_MAX + 2).collect();
        if let Some(name) = names.get_mut(LAYERS_MAX + 1) {
            *name = "…";
        }
        let text = format!("cyclic reference detected in router tree: {}", names.join(" -> "));
        Reason::new(text, About::Circle)
    }
}

#[cfg(test)]
mod tests;
