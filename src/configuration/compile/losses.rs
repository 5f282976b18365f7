//! Finds the working routers that a change would disable or take off an entry point. Each such router is a *loss*.
//!
//! A reload, an upgrade or a write through the API is rejected if it would lose routers through an error. For example,
//! a misspelled service name disables a router that works now. Deleting a router on purpose is not a loss. But a router
//! also disappears if its section of a file is misspelled, so the caller passes [`FailureSigns`] to tell the two apart.
//!
//! A router on several entry points may be compiled into one renamed copy for each: `web-app@file` is a copy of the
//! router with the configured name `app@file`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use pontoon_config::reason::Reason;
use pontoon_http::url::redact_in_text;
use serde::{Deserialize, Serialize};

use super::compilation::Compiled;
use super::hint::HINTS_MAX;
use super::object_report::{RouterReport, Status};
use super::source::split;

/// The placeholder for the entry points of a child router (one with `parentRefs`), which has none of its own.
const PARENTS: &str = "";
/// The maximum number of lost routers that a rejection lists, which keeps the message readable.
const NAMED_MAX: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Protocol {
    Http,
    Tcp,
    Udp,
}

/// A router, or the copy that an entry point has made of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub protocol: Protocol,
    /// The qualified name, without the entry point's prefix that a copy has.
    pub name: String,
    pub rule: String,
    /// The entry points on which it listens.
    pub using: Vec<String>,
    pub is_child: bool,
}

/// Evidence that distinguishes an error from an intended deletion.
#[derive(Default)]
pub struct FailureSigns {
    /// The names of the routers, entry points and providers that appear in a misspelled section, which is ignored.
    pub ignored: BTreeSet<String>,
    /// Maps the old name of each renamed entry point to its new name. An entry point counts as renamed if its address
    /// now belongs to another name.
    pub renamed: BTreeMap<String, String>,
}

/// A router that works now, and would not after the change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    pub route: Route,
    /// The error that causes the loss. It is `None` if the router stops only because all of its entry points were
    /// removed on purpose.
    pub error: Option<String>,
}

/// A router and, if it is disabled, its errors.
type RouteWithErrors<'a> = (Route, Option<&'a [Reason]>);

/// Returns the routers of `working` that would stop working in `after`, each once. Routers that are simply deleted are
/// not among them.
pub fn losses(working: Vec<Route>, after: &Compiled, signs: &FailureSigns) -> Vec<Loss> {
    // Index the routers of `after` by protocol and configured name.
    let mut copies_after = BTreeMap::<_, Vec<_>>::new();
    for copy in routes_with_errors(after) {
        let (route, _) = &copy;
        let key = (route.protocol, route.name.clone());
        copies_after.entry(key).or_default().push(copy);
    }

    let mut found = BTreeMap::new();
    for route in working {
        let key = (route.protocol, route.name.clone());
        let copies = copies_after.get(&key).map_or(&[][..], Vec::as_slice);
        let reason = route
            .entry_points()
            .find_map(|entry_point| signs.find_error(&route, entry_point, copies, after));
        if let Some(reason) = reason {
            // Searching for a similar name is expensive, so only the first losses get such a hint.
            let hint = if found.len() < HINTS_MAX { after.hint(&reason) } else { None };
            let hint = hint.map_or_default(|known| format!("; did you mean `{known}`?"));
            let error = Some(format!("{}{hint}", redact_in_text(&reason)));
            found.insert(key, Loss { route, error });
        } else if !copies.is_empty() && copies.iter().all(|(_, errors)| errors.is_some()) {
            // No error was found, yet all copies are disabled. So the router is disabled only because its entry points
            // were removed on purpose.
            found.entry(key).or_insert(Loss { route, error: None });
        }
    }
    found.into_values().collect()
}

/// Returns the [`losses`] between two compilations with the same startup configuration.
pub fn between(before: &Compiled, after: &Compiled, signs: &FailureSigns) -> Vec<Loss> {
    // Without an ignored section or a newly disabled router, nothing can be lost, and the routers need not be visited.
    if signs.ignored.is_empty() && disabled_routers(after).is_subset(&disabled_routers(before)) {
        return Vec::new();
    }
    losses(working(before), after, signs)
}

/// Returns the routers that are not disabled.
pub fn working(compiled: &Compiled) -> Vec<Route> {
    routes_with_errors(compiled)
        .filter(|(_, errors)| errors.is_none())
        .map(|(route, _)| route)
        .collect()
}

/// Returns the message that rejects a change with these losses, or `None` if none of them is caused by an error.
pub fn refusal(losses: &[Loss]) -> Option<String> {
    let errors: Vec<_> = losses.iter().filter(|loss| loss.error.is_some()).collect();
    let mut lines: Vec<_> = errors.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    if errors.len() > NAMED_MAX {
        lines.push(format!("and {} more", errors.len() - NAMED_MAX));
    }
    (!lines.is_empty()).then(|| {
        format!(
            "these sites would stop working; correct that, or pass `--force`:\n  {}",
            lines.join("\n  ")
        )
    })
}

impl Route {
    /// Turns the name of a copy as the API lists it, such as `web-app@file`, into the configured name, `app@file`. It
    /// does so only if `compiled` configures a router of the shorter name, and none of the longer name.
    pub fn strip_copy_prefix(&mut self, compiled: &Compiled) {
        let is_configured = |name: &str| {
            let (name, provider) = split(name);
            compiled
                .state
                .sources
                .get(provider)
                .is_some_and(|source| source.routers.contains_key(name))
        };
        if let (Protocol::Http, [entry_point]) = (self.protocol, self.using.as_slice())
            && let Some(original) = self.name.strip_prefix(&format!("{entry_point}-"))
            && !is_configured(&self.name)
            && is_configured(original)
        {
            self.name = original.to_owned();
        }
    }

    /// Returns the entry points on which the router listens, and [`PARENTS`] for a child router.
    fn entry_points(&self) -> impl Iterator<Item = &str> {
        self.using.iter().map(String::as_str).chain(self.is_child.then_some(PARENTS))
    }
}

impl FailureSigns {
    /// Returns the error that would remove `route` from its entry point `old`. Returns `None` if the router keeps
    /// working there, or is removed on purpose. `copies` are the routers of the same configured name in `after`.
    fn find_error(
        &self,
        route: &Route,
        old: &str,
        copies: &[RouteWithErrors<'_>],
        after: &Compiled,
    ) -> Option<Reason> {
        // If a copy still listens on the entry point, possibly under a new name, the router is lost only if that copy
        // is disabled. `Reason::all` joins its errors into one.
        let new = self.renamed.get(old).map_or(old, String::as_str);
        let listening = copies.iter().find(|(copy, _)| copy.entry_points().any(|name| name == new));
        if let Some((_, errors)) = listening {
            return errors.map(Reason::all);
        }

        let ignored = |name: &str| {
            self.ignored.contains(name).then(|| {
                Reason::from(format!(
                    "`{name}` is in a section that is misspelled or misplaced, and ignored"
                ))
            })
        };

        // A router that no longer exists is lost only if it, or its provider, is in an ignored section.
        if copies.is_empty() {
            let (name, provider) = split(&route.name);
            // A provider's name may have a suffix, as in `docker-PEER`. Its section is named by the part before it.
            return ignored(name).or_else(|| ignored(provider.split('-').next()?));
        }

        // The router has left an entry point that still exists. That is an error only if all its copies are disabled.
        if after.plan.entry_points.contains_key(old) {
            // This is `None` if any copy works.
            let errors: Option<Vec<_>> = copies.iter().map(|(_, errors)| *errors).collect();
            return Some(Reason::all(&errors?.concat()));
        }

        // The entry point is gone: it is in an ignored section, has been renamed, or was removed on purpose.
        ignored(old).or_else(|| {
            (new != old)
                .then(|| format!("its entry point `{old}` would be renamed to `{new}`").into())
        })
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Route { protocol, name, rule, using, .. } = &self.route;
        match protocol {
            Protocol::Http => write!(f, "router {name}, {rule}")?,
            Protocol::Tcp => write!(f, "TCP router {name}, {rule}")?,
            Protocol::Udp => write!(f, "UDP router {name}, on {}", using.join(", "))?,
        }
        write!(f, ": {}", self.error.as_deref().unwrap_or("its ports are closed"))
    }
}

/// Returns all HTTP, TCP and UDP routers that the report lists, each with its errors if it is disabled.
fn routes_with_errors(compiled: &Compiled) -> impl Iterator<Item = RouteWithErrors<'_>> {
    let streams = &compiled.report.streams;
    let listed = compiled
        .state
        .routers
        .iter()
        .filter(|router| compiled.report.routers.contains_key(&router.name));
    let http = listed.map(|router| {
        let options = &router.report.options;
        let (route, errors) = route_with_errors(
            Protocol::Http,
            router.configured_name(),
            &options.rule,
            &router.report,
        );
        (Route { is_child: !options.parent_refs.is_empty(), ..route }, errors)
    });
    let tcp = streams.tcp.routers.iter();
    let tcp = tcp.map(|(name, router)| {
        route_with_errors(Protocol::Tcp, name, &router.report.options.rule, &router.report)
    });
    let udp = streams
        .udp
        .routers
        .iter()
        .map(|(name, router)| route_with_errors(Protocol::Udp, name, "", router));
    http.chain(tcp).chain(udp)
}

fn route_with_errors<'a, O>(
    protocol: Protocol,
    name: &str,
    rule: &str,
    report: &'a RouterReport<O>,
) -> RouteWithErrors<'a> {
    let using = report.valid_entry_points().iter().map(ToString::to_string).collect();
    let route =
        Route { protocol, name: name.to_owned(), rule: rule.to_owned(), using, is_child: false };
    (route, (report.status == Status::Disabled).then_some(&*report.errors))
}

/// Returns the protocol and name of each disabled router.
fn disabled_routers(compiled: &Compiled) -> BTreeSet<(Protocol, &str)> {
    let report = &compiled.report;
    let http = report.faulty.iter().map(|(name, router)| (Protocol::Http, name, router.status));
    let tcp = report
        .streams
        .tcp
        .routers
        .iter()
        .map(|(name, router)| (Protocol::Tcp, name, router.report.status));
    let udp = report
        .streams
        .udp
        .routers
        .iter()
        .map(|(name, router)| (Protocol::Udp, name, router.status));
    let all = http.chain(tcp).chain(udp).filter(|(.., status)| *status == Status::Disabled);
    all.map(|(protocol, name, _)| (protocol, &**name)).collect()
}
