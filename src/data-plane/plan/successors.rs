//! Tells whether a request should wait for the successor of a container (`providers.docker.successorTimeout`).
//!
//! Recreating a site's only container leaves a gap of three parts. First the old container stops accepting connections, although
//! it is still in the plan. Then its router is gone. Finally the successor is in the plan, but does not listen yet. [`Servers`]
//! covers the first and the last part, and the departed routers cover the second.
//!
//! Each peer derives this from its own plans, so nothing is replicated. A departed router only makes requests wait: they are
//! always served by a router of the current plan.

mod servers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon_config::text::Texts;
use pontoon_router::{Entry, Rule, Table, Target};
use pontoon_tls::Tables;
use tokio::time::Instant;

pub use self::servers::{Balancer, Containers, Servers};
use crate::{Plan, Routed};

#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The longest wait of a request, and the longest duration of each part of a gap.
    pub timeout: Duration,
    /// How many requests may wait on this peer.
    pub requests_max: usize,
}

/// A working router that comes from a container, or leads to one.
#[derive(Clone)]
pub struct Router {
    pub name: Arc<str>,
    pub rule: Arc<Rule>,
    pub priority: i64,
    pub service: Arc<str>,
    pub entry_points: Texts,
    pub is_secure: bool,
    pub has_tls_options: bool,
}

/// What the containers contribute to a plan.
#[derive(Default)]
pub struct Sites {
    pub routers: Vec<Router>,
    /// The services that routers use, by name, each with its load balancer if it is one.
    pub services: HashMap<Arc<str>, Option<Balancer>>,
}

pub struct Successors {
    pub limits: Limits,
    /// By name, the working routers and those that have departed recently.
    routers: HashMap<Arc<str>, Tracked>,
    servers: HashMap<Arc<str>, Arc<Servers>>,
    /// By entry point; only those that routers have departed from.
    gaps: HashMap<Box<str>, Gap>,
}

#[derive(Clone)]
struct Tracked {
    router: Router,
    appeared: Instant,
    departed: Option<Instant>,
}

/// The departed routers of an entry point, each with the time of its departure.
struct Gap {
    plain: Table<Instant>,
    secure: Table<Instant>,
    /// With the TLS options of their hosts, so that clients are still asked for their certificates.
    tls: Option<Arc<Tables>>,
    last_departure: Instant,
}

impl Successors {
    /// For `plan`, which has these `sites` and replaces `previous`.
    pub fn new(limits: Limits, sites: Sites, plan: &Plan, previous: &Plan, now: Instant) -> Self {
        let before = previous.successors.get();
        let mut routers = HashMap::new();
        for router in sites.routers {
            let known = before.and_then(|it| it.routers.get(&router.name));
            let appeared = known.map_or(now, |it| it.appeared);
            routers.insert(router.name.clone(), Tracked { router, appeared, departed: None });
        }
        for (name, tracked) in before.iter().flat_map(|it| &it.routers) {
            let departed = tracked.departed.unwrap_or(now);
            // A router whose containers are there has been removed on purpose.
            let is_awaited = !routers.contains_key(name)
                && !sites.services.contains_key(&tracked.router.service)
                && now.duration_since(departed) < limits.timeout;
            if is_awaited {
                routers
                    .insert(name.clone(), Tracked { departed: Some(departed), ..tracked.clone() });
            }
        }
        let servers = sites.services.into_iter().filter_map(|(name, balancer)| {
            let servers = Servers::new(balancer?, before.and_then(|it| it.servers.get(&name)));
            Some((name, servers))
        });
        let gaps = plan.entry_points.iter().filter_map(|(name, entry_point)| {
            let kept = before.and_then(|it| it.tls(name, now));
            let earlier = kept.or_else(|| previous.entry_points.get(name).map(|it| &it.tls))?;
            Some((Box::from(&**name), Gap::new(name, &routers, &entry_point.tls, earlier)?))
        });
        Self { limits, servers: servers.collect(), gaps: gaps.collect(), routers }
    }

    /// Those that `route` leads to, if they are containers.
    pub fn servers(&self, route: &Routed) -> Option<&Arc<Servers>> {
        self.servers.get(&route.value.service)
    }

    /// Whether [`Self::keeps`] can be true for a request on this entry point.
    pub fn has_gap(&self, entry_point: &str, now: Instant) -> bool {
        self.gap(entry_point, now).is_some()
    }

    /// Whether a departed router keeps a request that the plan would give to `found`, or to no router.
    pub fn keeps(
        &self,
        entry_point: &str,
        is_secure: bool,
        target: &Target<'_>,
        found: Option<&Routed>,
    ) -> bool {
        let Some(gap) = self.gaps.get(entry_point) else { return false };
        let table = if is_secure { &gap.secure } else { &gap.plain };
        let Some(departed) = table.find(target) else { return false };
        let takes_over = |found: &Routed| {
            let is_new = |it: &Tracked| it.appeared >= departed.value;
            // Under the same name, the plan has only a disabled router.
            found.name != departed.name
                && (found.priority >= departed.priority
                    || self.routers.get(&found.name).is_some_and(is_new))
        };
        departed.value.elapsed() < self.limits.timeout && !found.is_some_and(takes_over)
    }

    /// What replaces the entry point's own TLS tables while routers with TLS options have departed.
    pub fn tls(&self, entry_point: &str, now: Instant) -> Option<&Arc<Tables>> {
        self.gap(entry_point, now)?.tls.as_ref()
    }

    fn gap(&self, entry_point: &str, now: Instant) -> Option<&Gap> {
        let gap = self.gaps.get(entry_point)?;
        (now.duration_since(gap.last_departure) < self.limits.timeout).then_some(gap)
    }
}

impl Gap {
    /// `None` if no router has departed from the entry point.
    fn new(
        entry_point: &str,
        routers: &HashMap<Arc<str>, Tracked>,
        tls: &Tables,
        earlier_tls: &Tables,
    ) -> Option<Self> {
        let mut departed: Vec<(&Router, Instant)> =
            routers.values().filter_map(|it| Some((&it.router, it.departed?))).collect();
        departed.retain(|(router, _)| router.entry_points.iter().any(|it| &**it == entry_point));
        let last_departure = departed.iter().map(|(_, since)| *since).max()?;
        let table = |is_secure: bool| {
            let own = departed.iter().filter(|(router, _)| router.is_secure == is_secure);
            let entries = own.map(|&(router, since)| {
                Arc::new(Entry {
                    rule: router.rule.clone(),
                    priority: router.priority,
                    precedence: 0,
                    name: router.name.clone(),
                    value: since,
                })
            });
            Table::new(&entries.collect::<Vec<_>>())
        };
        let with_options = departed.iter().filter(|(router, _)| router.has_tls_options);
        let hosts: Vec<String> = with_options.flat_map(|(router, _)| router.rule.hosts()).collect();
        let tls = (!hosts.is_empty()).then(|| {
            let mut tables = tls.clone();
            tables.keep_options(earlier_tls, &hosts);
            Arc::new(tables)
        });
        Some(Self { plain: table(false), secure: table(true), tls, last_departure })
    }
}
