//! Assembles the plan: each entry point's routing tables for plain and TLS connections, and its TLS options by host.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pontoon_config::text::Text;
use pontoon_plan::{self as plan, EntryPoint, Https, Plan, Route, near_name};
use pontoon_router::Entry;
use pontoon_router::tcp::Table;
use pontoon_tls::{Acceptance, Tables};

use super::limited::{has_tls_router, is_for_https, is_limited};
use super::routers::all::Outcome;
use super::routers::compiled::Kept as Router;
use super::settings::Settings;
use super::source::{INTERNAL, Sources};
use super::streams::Streams;
use super::tls::{Agreed, DEFAULT, Tls};

/// The entry points of the previous plan, each with the number of its routers whose hosts handshakes need to know.
pub(crate) type Kept = HashMap<Arc<str>, (Arc<EntryPoint>, usize)>;

/// The options name for hosts whose handshakes are all rejected. No real options can have it.
const REJECT_ALL: &str = "conflicting client certificates@";

/// Added to priorities of TCP routers for one address, so that they come before those for all.
const ADDRESS_PRIORITY_BONUS: i64 = 1 << 40;

/// An entry point, or one address of it that routers name.
#[derive(Clone, Copy)]
struct Place<'a> {
    name: &'a str,
    /// The entry point that the address belongs to.
    whole: Option<&'a str>,
}

impl<'a> Place<'a> {
    fn of(name: &'a str) -> Self {
        Self { name, whole: near_name(name).map(|(whole, _)| whole) }
    }

    /// Whether the router is in this table. Routers from the startup configuration, such as a redirect to HTTPS, come first at
    /// every address.
    fn tries(self, router: &Router) -> bool {
        let listens = |name: &str| router.report.using.iter().any(|one| *one == name);
        listens(self.name) || router.provider() == INTERNAL && self.whole.is_some_and(listens)
    }

    /// True for a router that takes some of the connections here.
    fn has(self, using: &[Text]) -> bool {
        using.iter().any(|one| *one == self.name || self.whole.is_some_and(|whole| *one == whole))
    }
}

/// The compiled routers and TLS configuration.
pub(crate) struct Routed<'a> {
    pub routers: &'a Outcome,
    pub streams: &'a Arc<Streams>,
    pub tls: &'a Arc<Tls>,
    /// `streams` is that of the last compilation.
    pub(crate) same_streams: bool,
    /// `tls` is that of the last compilation.
    pub(crate) same_tls: bool,
}

/// Builds the plan. An entry point is reused if its routes and TLS configuration are unchanged.
pub(super) fn make(
    routed: &Routed<'_>,
    sources: &Sources,
    settings: &Settings,
    previous: &Kept,
    generation: u64,
) -> (Plan, Kept) {
    let Routed { routers, streams, tls, same_streams, same_tls } = *routed;
    let mut kept = Kept::new();
    let dynamic = dynamic_entry_points(routed, settings, previous);
    let whole = settings.entry_points.keys().map(|name| Place { name, whole: None });
    for place in whole.chain(dynamic.iter().map(|name| Place::of(name))) {
        let old = previous.get(place.name);
        // A newly referenced address also needs the unchanged routers.
        let (removed, added) = if old.is_some() || place.whole.is_none() {
            (on(place, &routers.removed), on(place, &routers.added))
        } else {
            (Vec::new(), on(place, routers.all.iter()))
        };
        let change =
            Change { place, sources, settings, removed, added, routers, tls, same_streams };
        let same_routers = match place.whole {
            None => change.removed.is_empty() && change.added.is_empty(),
            Some(_) => routers.removed.is_empty() && routers.added.is_empty(),
        };
        let entry = match old {
            Some(old) if same_tls && same_streams && same_routers => old.clone(),
            _ => change.apply(old, same_tls, streams),
        };
        kept.insert(place.name.into(), entry);
    }
    let mut plan = Plan { generation, ..Plan::default() };
    for (name, (entry_point, _)) in &kept {
        match near_name(name).filter(|_| dynamic.contains::<str>(name)) {
            Some((whole, address)) => {
                let there = plan.near.entry(address).or_default();
                there.insert(whole.into(), entry_point.clone());
            }
            None => drop(plan.entry_points.insert(name.clone(), entry_point.clone())),
        }
    }
    (plan, kept)
}

/// The ports and addresses that routers reference in addition to the entry points of the startup configuration. All routers are
/// scanned only if this plan or the previous one has such names.
fn dynamic_entry_points(
    routed: &Routed<'_>,
    settings: &Settings,
    previous: &Kept,
) -> BTreeSet<Text> {
    let is_dynamic = |name: &str| !settings.entry_points.contains_key(name);
    let mut found = BTreeSet::new();
    let mut add = |using: &[Text]| {
        found.extend(using.iter().filter(|name| is_dynamic(name)).cloned());
    };
    routed.streams.tcp.routers.values().for_each(|router| add(&router.report.using));
    routed.streams.udp.routers.values().for_each(|router| add(&router.using));
    let new = routed.routers.added.iter().flat_map(|router| router.report.using.iter());
    if previous.keys().any(|name| is_dynamic(name)) || new.into_iter().any(|name| is_dynamic(name))
    {
        routed.routers.all.iter().for_each(|router| add(&router.report.using));
    }
    // A port must be open for its addresses.
    let whole = found.iter().filter_map(|name| near_name(name)).map(|(whole, _)| whole);
    let whole: Vec<Text> = whole.filter(|name| is_dynamic(name)).map(Text::from).collect();
    found.extend(whole);
    found
}

fn on<'a>(place: Place<'_>, routers: impl IntoIterator<Item = &'a Arc<Router>>) -> Vec<&'a Router> {
    let there = routers.into_iter().filter(|router| place.tries(router));
    there.map(|router| &**router).collect()
}

/// The changes to one entry point.
struct Change<'a> {
    place: Place<'a>,
    sources: &'a Sources,
    settings: &'a Settings,
    removed: Vec<&'a Router>,
    added: Vec<&'a Router>,
    routers: &'a Outcome,
    tls: &'a Tls,
    /// Nothing of TCP and UDP has changed.
    same_streams: bool,
}

impl<'a> Change<'a> {
    fn apply(
        &self,
        old: Option<&(Arc<EntryPoint>, usize)>,
        same_tls: bool,
        streams: &Streams,
    ) -> (Arc<EntryPoint>, usize) {
        let empty = (Arc::default(), 0);
        let (before, special_count) = old.unwrap_or(&empty);
        let count =
            |routers: &[&Router]| routers.iter().filter(|one| one.affects_handshakes()).count();
        let now = (special_count + count(&self.added)).saturating_sub(count(&self.removed));
        let secure = |routers: &[&Router]| routers.iter().any(|router| router.tls().is_some());
        // The configuration of an entry point also applies to each of its addresses.
        let is_whole = self.place.whole.is_none();
        // If all routers use the default options and name no address, no host needs an entry.
        let is_unchanged = old.is_some()
            && is_whole
            && same_tls
            && match (special_count, now) {
                (0, 0) => true,
                _ => !secure(&self.removed) && !secure(&self.added),
            };
        let handshakes = if is_unchanged { before.tls.clone() } else { self.handshakes(now) };
        let entry_point = EntryPoint {
            plain: before.plain.with(&entries(&self.removed, false), &entries(&self.added, false)),
            secure: before.secure.with(&entries(&self.removed, true), &entries(&self.added, true)),
            tls: handshakes,
            streams: if old.is_some()
                && is_whole
                && self.same_streams
                && !secure(&self.removed)
                && !secure(&self.added)
            {
                before.streams.clone()
            } else {
                self.tcp(streams)
            },
            datagrams: streams.udp.routes.get(self.place.name).cloned(),
        };
        (Arc::new(entry_point), now)
    }

    /// The TCP routing tables, with the hosts of the HTTPS routers that compete with them.
    fn tcp(&self, streams: &Streams) -> Option<Arc<plan::Streams>> {
        let place = self.place;
        let (mut plain, mut secure) = (Vec::new(), Vec::new());
        for (name, router) in &streams.tcp.routers {
            if place.has(&router.report.using)
                && let Some((mut entry, with_tls)) = router.entry(name)
            {
                if place.whole.is_some() && router.report.using.iter().any(|one| *one == place.name)
                {
                    entry.priority = entry.priority.saturating_add(ADDRESS_PRIORITY_BONUS);
                }
                if with_tls { secure.push(entry) } else { plain.push(entry) }
            }
        }
        if plain.is_empty() && secure.is_empty() {
            return None;
        }
        let https = self.routers.all.iter().filter(|router| {
            router.tls().is_some() && router.entry.is_some() && place.has(&router.report.using)
        });
        let hosts = https.filter_map(|router| Some(router.rule.as_ref()?.hosts()));
        let counts = |kind: &str, name: &str| {
            is_for_https(self.settings, place.name) || !is_limited(self.sources, kind, name)
        };
        Some(Arc::new(plan::Streams {
            awaits_tls: has_tls_router(&self.routers.all, streams, place.name, &counts),
            plain: Table::new(plain),
            secure: Table::new(secure),
            https: Https::of(hosts),
        }))
    }

    /// Collects the TLS options that the routers of an entry point or address use, by host.
    fn collect_tls_options(&self, name: &str, hosts: &mut HashMap<String, Vec<&'a Text>>) {
        let listens = |router: &&Arc<Router>| router.report.using.iter().any(|one| *one == name);
        for router in self.routers.all.iter().filter(listens) {
            if let (Some(options), Some(rule)) = (router.tls(), &router.rule) {
                for host in rule.hosts() {
                    let requested = hosts.entry(host).or_default();
                    if !requested.contains(&options) {
                        requested.push(options);
                    }
                }
            }
        }
    }

    /// Selects the TLS options of each host. Disabled routers count too, because other routers may receive their requests.
    fn handshakes(&self, special_count: usize) -> Arc<Tables> {
        let acceptance = |name: &str| {
            // Options that cannot be built close the connections of their names.
            let known = self.tls.acceptances.get(name).cloned();
            known.unwrap_or_else(|| {
                Arc::new(Acceptance { options: name.into(), config: None, certificates: None })
            })
        };
        let mut hosts: HashMap<String, Vec<&'a Text>> = HashMap::new();
        if special_count > 0 || self.place.whole.is_some() {
            self.collect_tls_options(self.place.name, &mut hosts);
        }
        if let Some(whole) = self.place.whole {
            let mut others = HashMap::new();
            self.collect_tls_options(whole, &mut others);
            for (host, requested) in others {
                hosts.entry(host).or_insert(requested);
            }
        }
        let hosts = hosts.into_iter().map(|(host, requested)| {
            let name = match self.tls.agreed(&requested) {
                Agreed::On(name) | Agreed::Missing(name) => acceptance(&name),
                Agreed::Nothing => acceptance(REJECT_ALL),
            };
            (host, name)
        });
        Arc::new(Tables::new(hosts, acceptance(DEFAULT)))
    }
}

fn entries(routers: &[&Router], secure: bool) -> Vec<Arc<Entry<Route>>> {
    let wanted = routers.iter().filter(|router| router.tls().is_some() == secure);
    wanted.filter_map(|router| router.entry.clone()).collect()
}
