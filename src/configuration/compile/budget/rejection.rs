//! Takes rejected objects out of their sources. A router that may have a guard stays, marked so that it withholds its requests.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use pontoon_config::entry_key::entry_key;
use pontoon_router as router;
use pontoon_tcp as tcp;

use super::Budget;
use super::nesting::{Graph, Id, MIDDLEWARES, SERVICES};
use crate::source::{Objects, Source, Sources, qualify, split};
use crate::tls::DEFAULT;

/// The limit that an object exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Excess {
    Memory,
    Depth,
    FanOut,
}

impl Excess {
    /// Has no current totals: the message would change, and be logged again, with every plan.
    fn message(self, Budget { memory, depth, fan_out }: Budget) -> Arc<str> {
        Arc::from(match self {
            Self::Memory => format!(
                "the plan would need more memory than `plan.maxMemory` ({memory}), and this is one of its largest objects: \
                 simplify regular expressions, remove objects, or raise the limit"
            ),
            Self::Depth => format!(
                "services and middlewares are nested deeper than `plan.maxDepth` ({depth}): remove levels or cycles"
            ),
            Self::FanOut => format!(
                "it expands to more services and middlewares than `plan.maxFanOut` ({fan_out}): \
                 remove repeated references, or raise the limit"
            ),
        })
    }
}

pub(super) fn apply(
    written: &Sources,
    graph: &Graph,
    rejected: &BTreeMap<Id, Excess>,
    budget: Budget,
    previous: &Sources,
) -> Sources {
    let (mut admitted, mut messages, mut guards) = (written.clone(), HashMap::new(), None);
    let empty = Arc::<Source>::default();
    for (id, excess) in rejected {
        let (name, provider) = split(&id.name);
        let (Some(original), Some(source)) = (written.get(provider), admitted.get_mut(provider))
        else {
            continue;
        };
        let (source, before) = (Arc::make_mut(source), previous.get(provider).unwrap_or(&empty));
        let message = messages.entry(excess).or_insert_with(|| excess.message(budget));
        source.reject(entry_key(id.kind, name).into(), message.clone());
        if id.kind == "http/routers"
            && let Some(options) = original.routers.get(name)
            && guards.get_or_insert_with(|| Guards::new(written, graph)).protect(&id.name, options)
        {
            let marked =
                router::Options { mistake: Some((**message).into()), ..(**options).clone() };
            insert(&mut source.routers, &before.routers, name, marked);
        } else if id.kind == "tcp/routers"
            && let Some(options) = original.tcp_routers.get(name).filter(|it| is_guarded_tcp(it))
        {
            let marked =
                tcp::options::Router { mistake: Some((**message).into()), ..(**options).clone() };
            insert(&mut source.tcp_routers, &before.tcp_routers, name, marked);
        }
    }
    admitted
}

/// An unchanged router keeps its `Arc`, so that it is not compiled again.
fn insert<T: PartialEq>(routers: &mut Objects<T>, before: &Objects<T>, name: &str, router: T) {
    let unchanged = before.get(name).filter(|old| ***old == router).cloned();
    routers.insert(name.into(), unchanged.unwrap_or_else(|| Arc::new(router)));
}

fn is_guarded_tcp(router: &tcp::options::Router) -> bool {
    router.mistake.is_some()
        || !router.middlewares.is_empty()
        || router.tls.as_ref().is_some_and(|tls| !matches!(&*tls.options, "" | DEFAULT))
}

/// Finds guards in what is written, because nothing of a rejected router is built.
struct Guards<'a> {
    sources: &'a Sources,
    /// Services and middlewares that lead to a guard.
    holders: HashSet<&'a Id>,
    /// Routers with children, which may have guards.
    parents: HashSet<String>,
}

impl<'a> Guards<'a> {
    fn new(sources: &'a Sources, graph: &'a Graph) -> Self {
        let mut guards = Self { sources, holders: HashSet::new(), parents: HashSet::new() };
        for (provider, source) in sources {
            let parents = source.routers.values().flat_map(|router| router.parent_refs.iter());
            guards.parents.extend(parents.map(|name| qualify(name, provider)));
        }
        let mut users: HashMap<&Id, Vec<&Id>> = HashMap::new();
        for (user, node) in graph {
            node.references.iter().for_each(|id| users.entry(id).or_default().push(user));
        }
        let mut open: Vec<&Id> =
            users.keys().copied().filter(|id| guards.may_be_guard(id)).collect();
        while let Some(id) = open.pop() {
            guards.holders.insert(id);
            open.extend(users.remove(id).unwrap_or_default());
        }
        guards
    }

    fn may_be_guard(&self, id: &Id) -> bool {
        let (name, provider) = split(&id.name);
        let source = self.sources.get(provider);
        if id.kind != MIDDLEWARES {
            return source.is_some_and(|source| source.has_invalid(id.kind, name));
        }
        let options = source.and_then(|source| source.middlewares.get(name));
        options.is_none_or(|it| it.kinds() != ["chain"] && it.is_guard())
    }

    fn protect(&self, name: &str, router: &router::Options) -> bool {
        let provider = split(name).1;
        let middlewares = router.middlewares.iter().map(|it| Id::named(MIDDLEWARES, it, provider));
        let mut used = middlewares.chain([Id::named(SERVICES, &router.service, provider)]);
        router.mistake.is_some()
            || self.parents.contains(name)
            || router.tls.as_ref().is_some_and(|tls| !matches!(&*tls.options, "" | DEFAULT))
            || used.any(|id| self.holders.contains(&id) || self.may_be_guard(&id))
    }
}
