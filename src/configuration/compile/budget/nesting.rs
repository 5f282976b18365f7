//! Depth and fan-out of the references between services and middlewares. Nothing here recurses, since the input is unchecked.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pontoon_state::Map;

use super::Budget;
use super::estimate::LINK_BYTES;
use super::rejection::Excess;
use crate::source::qualify;

pub(super) const SERVICES: &str = "http/services";
pub(super) const MIDDLEWARES: &str = "http/middlewares";

/// An object of any kind.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Id {
    pub(super) kind: &'static str,
    /// Qualified.
    pub(super) name: Arc<str>,
}

impl Id {
    /// The object that `provider` defines under `name`.
    pub(super) fn of(kind: &'static str, name: &str, provider: &str) -> Self {
        Self { kind, name: format!("{name}@{provider}").into() }
    }

    /// The object that `provider` refers to by `name`.
    pub(super) fn named(kind: &'static str, name: &str, provider: &str) -> Self {
        Self { kind, name: qualify(name, provider).into() }
    }
}

#[derive(PartialEq)]
pub(super) struct Node {
    pub(super) references: Box<[Id]>,
    /// What a middleware allocates for each router or service that uses it.
    bytes_per_use: u64,
}

impl Node {
    /// `None` for a plain leaf. Most objects are such, and the graph omits them.
    pub(super) fn new(references: impl Iterator<Item = Id>, bytes_per_use: u64) -> Option<Self> {
        let references: Box<[Id]> = references.collect();
        (bytes_per_use > 0 || !references.is_empty()).then_some(Self { references, bytes_per_use })
    }
}

pub(super) type Graph = Map<Id, Arc<Node>>;

#[derive(Default)]
pub(super) struct Nesting {
    pub(super) rejected: BTreeMap<Id, Excess>,
    /// By the qualified name of a middleware; that of a chain includes its parts.
    pub(super) bytes_per_use: HashMap<Arc<str>, u64>,
}

/// An object with all that it refers to.
#[derive(Clone, Copy, Default)]
struct Extent {
    depth: usize,
    /// An object counts once for each path to it, since health checks and mirrors follow every path.
    fan_out: u64,
    bytes_per_use: u64,
}

const LEAF: Extent = Extent { depth: 1, fan_out: 0, bytes_per_use: 0 };

impl Nesting {
    /// A cycle is as deep as it has members. Within the budget, it is left to the builder, which names them.
    pub(super) fn of(graph: &Graph, budget: Budget) -> Self {
        let (mut nesting, mut extents) = (Self::default(), HashMap::new());
        for members in components(graph) {
            extents.extend(members.iter().map(|id| (*id, Extent::default())));
            let mut extent = Extent::default();
            for node in members.iter().filter_map(|id| graph.get(*id)) {
                extent.bytes_per_use = extent.bytes_per_use.saturating_add(node.bytes_per_use);
                for id in &node.references {
                    extent.add(id, extents.get(id).unwrap_or(&LEAF));
                }
            }
            extent.depth += members.len();
            for id in members {
                extents.insert(id, extent);
                if extent.depth > budget.depth {
                    nesting.rejected.insert(id.clone(), Excess::Depth);
                } else if extent.fan_out > budget.fan_out {
                    nesting.rejected.insert(id.clone(), Excess::FanOut);
                } else if id.kind == MIDDLEWARES {
                    nesting.bytes_per_use.insert(id.name.clone(), extent.bytes_per_use);
                }
            }
        }
        nesting
    }
}

impl Extent {
    fn add(&mut self, id: &Id, part: &Self) {
        self.depth = self.depth.max(part.depth);
        self.fan_out = self.fan_out.saturating_add(part.fan_out).saturating_add(1);
        if id.kind == MIDDLEWARES {
            self.bytes_per_use =
                self.bytes_per_use.saturating_add(part.bytes_per_use).saturating_add(LINK_BYTES);
        }
    }
}

/// The strongly connected components, each after those that it refers to (Gabow's path-based algorithm).
fn components(graph: &Graph) -> Vec<Vec<&Id>> {
    // A visited node has its position in `open`, or `DONE` once it is in a component.
    const DONE: usize = usize::MAX;
    let (mut positions, mut open, mut starts) = (HashMap::new(), Vec::new(), Vec::new());
    let (mut roots, mut found) = (graph.keys(), Vec::new());
    let mut path: Vec<(usize, std::slice::Iter<'_, Id>)> = Vec::new();
    loop {
        let Some(id) = path.last_mut().map_or_else(|| roots.next(), |(_, rest)| rest.next()) else {
            let Some((position, _)) = path.pop() else { return found };
            if starts.pop_if(|start| *start == position).is_some() {
                let members = open.split_off(position);
                positions.extend(members.iter().map(|id| (*id, DONE)));
                found.push(members);
            }
            continue;
        };
        if let Some(position) = positions.get(&id) {
            starts.truncate(starts.partition_point(|start| start <= position));
        } else if let Some(node) = graph.get(id) {
            positions.insert(id, open.len());
            starts.push(open.len());
            path.push((open.len(), node.references.iter()));
            open.push(id);
        }
    }
}
