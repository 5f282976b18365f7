//! A compiled router, and the parts that its route is made of.

use std::net::IpAddr;
use std::sync::Arc;

use pontoon_config::text::Text;
use pontoon_http::SharedHandler;
use pontoon_middleware::{Link, Shared};
use pontoon_plan::{Below, Route};
use pontoon_router::options::Options;
use pontoon_router::{Entry, Rule};

use crate::object_report::RouterReport;
use crate::source::{qualify, split};
use crate::tls::DEFAULT;

/// A compiled router and its inputs. There may be 100,000, so rare fields are boxed.
pub(crate) struct Kept {
    /// Qualified, with the prefix of the entry point where the model made a copy.
    pub name: Arc<str>,
    /// Qualified name of the router as it was written, where that is another one.
    pub(super) origin: Option<Box<Arc<str>>>,
    /// As written.
    pub(super) original: Arc<Options>,
    pub report: RouterReport,
    pub rule: Option<Arc<Rule>>,
    /// Absent where the router is disabled and not withheld.
    pub entry: Option<Arc<Entry<Route>>>,
    /// The parts of the route, unless it consists only of a service.
    pub(super) parts: Option<Box<Parts>>,
    /// Disabled whatever its middlewares and its service are.
    pub(super) idle: bool,
    /// Disabled, and its requests go to no other router: see `withheld.rs`.
    pub(crate) withheld: bool,
    /// It has a guard, or a router below it has. Known only of child routers and disabled ones.
    pub(crate) guarded: bool,
}

impl Kept {
    /// The provider that wrote it.
    pub(crate) fn provider(&self) -> &str {
        split(&self.name).1
    }

    /// Qualified name of the router as it was written.
    pub(crate) fn origin(&self) -> &Arc<str> {
        self.origin.as_deref().unwrap_or(&self.name)
    }

    /// Qualified name of the TLS options for handshakes with its hosts; `None` without TLS.
    pub(crate) fn tls(&self) -> Option<&Text> {
        self.report.applied.as_ref()?.tls.as_ref()
    }

    /// True if it takes part in conflicts between TLS options.
    pub(crate) fn asks_other_tls(&self) -> bool {
        self.tls().is_some_and(|options| *options != DEFAULT)
    }

    /// Whether handshakes need to know its hosts: it has other TLS options, or names an address, for which clients send no name.
    pub(crate) fn affects_handshakes(&self) -> bool {
        let hosts = || self.rule.iter().flat_map(|rule| rule.hosts());
        self.asks_other_tls()
            || (self.tls().is_some() && hosts().any(|host| host.parse::<IpAddr>().is_ok()))
    }

    /// Whether its route consists of `parts`. `None` matches a router without a route.
    pub(super) fn is_made_of(&self, parts: Option<&Parts>) -> bool {
        match (&self.entry, parts) {
            (Some(entry), Some(new)) => match &self.parts {
                Some(old) => old.same(new),
                None => new.is_service() && same_handler(&entry.value.handler, &new.service),
            },
            (None, None) => true,
            (Some(_), None) => self.withheld,
            (None, Some(_)) => false,
        }
    }

    /// True if it is disabled whatever its middlewares and its service are.
    pub(crate) fn is_idle(&self) -> bool {
        self.idle
    }

    /// Whether it is a child router.
    pub(super) fn is_layered(&self) -> bool {
        !self.original.parent_refs.is_empty()
    }

    /// The routers below it that take part.
    pub(crate) fn below(&self) -> Option<&Below> {
        self.parts.as_ref()?.below.as_deref()
    }
}

pub(super) struct Parts {
    pub(super) middlewares: Box<[Link]>,
    /// The service, or the routers below.
    pub(super) service: SharedHandler,
    pub(super) below: Option<Arc<Below>>,
}

pub(super) fn same_handler(one: &SharedHandler, other: &SharedHandler) -> bool {
    Arc::as_ptr(one).cast::<()>() == Arc::as_ptr(other).cast::<()>()
}

impl Parts {
    /// No middlewares, no routers below.
    pub(super) fn is_service(&self) -> bool {
        self.middlewares.is_empty() && self.below.is_none()
    }

    pub(super) fn same(&self, other: &Self) -> bool {
        let pointer = |shared: &Shared| Arc::as_ptr(shared).cast::<()>();
        same_handler(&self.service, &other.service)
            && self.middlewares.len() == other.middlewares.len()
            && self
                .middlewares
                .iter()
                .zip(&other.middlewares)
                .all(|(mine, other)| pointer(&mine.middleware) == pointer(&other.middleware))
    }
}

pub(super) fn parents<'a>(
    options: &'a Options,
    provider: &'a str,
) -> impl Iterator<Item = String> + 'a {
    options.parent_refs.iter().map(move |parent| qualify(parent, provider))
}
