//! The plan: what the data plane follows. Compiled from all documents, immutable, swapped atomically.

pub mod successors;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use pontoon_async_methods::async_methods;
use pontoon_base::core_local::{self, Local};
use pontoon_base::parent_domains::Depths;
use pontoon_config::host_pattern::{HostPattern, wildcard_parent};
use pontoon_config::value::IngressMetadata;
use pontoon_http::{Handler, Needs, ProxyError, Request, Response, SharedHandler};
use pontoon_observe::trace::Traces;
use pontoon_router::{self as router, Late, ModelReader, Table, Target};
use pontoon_tcp as tcp;
use pontoon_tls as tls;
use pontoon_udp as udp;

use self::successors::Successors;

/// The compiled result of all documents.
#[derive(Default)]
pub struct Plan {
    /// Counts the plans of this process, so that a connection can see that there is a newer one.
    pub generation: u64,
    /// By name; an entry point without routers is present and empty.
    pub entry_points: BTreeMap<Arc<str>, Arc<EntryPoint>>,
    /// What routers want of connections to one address of the machine, by address and entry point. Usually there is nothing.
    pub near: HashMap<IpAddr, HashMap<Arc<str>, Arc<EntryPoint>>>,
    /// Set before the plan is activated, if requests may wait for recreated containers.
    pub successors: OnceLock<Successors>,
}

impl Plan {
    /// What an entry point does for those who have connected to `local` alone. Its routers come before all others; its
    /// handshakes and TCP routers are those of the whole entry point as well.
    pub fn near(&self, name: &str, local: IpAddr) -> Option<&Arc<EntryPoint>> {
        if self.near.is_empty() {
            return None;
        }
        self.near.get(&local)?.get(name)
    }
}

/// Entry point and address of a name such as `web@192.0.2.7`: `web`, for connections to that address of the machine.
pub fn near_name(name: &str) -> Option<(&str, IpAddr)> {
    let (name, address) = name.rsplit_once('@')?;
    Some((name, address.parse::<IpAddr>().ok()?.to_canonical()))
}

/// What one entry point does with connections and requests.
#[derive(Default)]
pub struct EntryPoint {
    /// Routes of requests without TLS.
    pub plain: Table<Route>,
    /// Routes of requests over TLS.
    pub secure: Table<Route>,
    /// Certificates and options for handshakes.
    pub tls: Arc<tls::Tables>,
    /// Routes of TCP connections; absent where there are none, so that HTTP is not kept waiting.
    pub streams: Option<Arc<Streams>>,
    /// Where new UDP sessions go.
    pub datagrams: Option<Arc<udp::Route>>,
}

impl EntryPoint {
    /// Routes of requests with or without TLS.
    pub fn table(&self, is_secure: bool) -> &Table<Route> {
        if is_secure { &self.secure } else { &self.plain }
    }
}

/// What one entry point does with connections before HTTP gets them.
#[derive(Default)]
pub struct Streams {
    /// Routes of connections without TLS.
    pub plain: router::tcp::Table<Arc<tcp::Route>>,
    /// Routes of connections with TLS.
    pub secure: router::tcp::Table<Arc<tcp::Route>>,
    pub https: Https,
    /// The client's first bytes are read before a route without TLS gets the connection.
    pub awaits_tls: bool,
}

/// What has to be known of HTTPS routers where TCP routers are, too.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Https {
    /// One of them takes any host.
    pub catch_all: bool,
    exact: HashSet<String>,
    /// By what follows `*.`.
    wildcard: HashSet<String>,
    /// By what follows `**.`.
    nested: HashSet<String>,
    depths: Depths,
}

impl Https {
    /// Of the hosts of each router, as [`router::Rule::hosts`] gives them.
    pub fn of(routers: impl Iterator<Item = Vec<String>>) -> Self {
        let mut https = Self::default();
        for hosts in routers {
            https.catch_all |= hosts.is_empty();
            for host in hosts {
                match HostPattern::parse(&host) {
                    HostPattern::Nested(parent) => {
                        https.depths.add(parent);
                        https.nested.insert(parent.to_owned());
                    }
                    HostPattern::Wildcard(parent) => _ = https.wildcard.insert(parent.to_owned()),
                    HostPattern::Any => https.catch_all = true,
                    HostPattern::Exact(_) => _ = https.exact.insert(host),
                }
            }
        }
        https
    }

    /// True if a router asks for this very name, which is in lower case.
    pub fn names(&self, server_name: &str) -> bool {
        self.exact.contains(server_name)
            || wildcard_parent(server_name).is_some_and(|parent| self.wildcard.contains(parent))
            || self.depths.above(server_name).any(|parent| self.nested.contains(parent))
    }
}

/// A router that works, as the table has it: its name is `name@provider`.
pub type Routed = router::Entry<Route>;

/// What a router that works does: its middlewares and its service, ready to run.
pub struct Route {
    /// `name@provider` of its service; where routers are below it, what stands for one in metrics.
    pub service: Arc<str>,
    /// Routers are below it, no service.
    pub leads_on: bool,
    /// The chain.
    pub handler: SharedHandler,
    /// What its middlewares need, with those of its services and of the routers below it.
    pub needs: Needs,
    /// What is observed of its requests.
    pub observed: Observed,
    /// The TLS options under which clients have shown the certificates that the router asks for; `None` where it asks for
    /// none.
    pub proving: Option<Arc<Proving>>,
    /// What the router is made of, where that is an Ingress.
    pub ingress: Option<Arc<IngressMetadata>>,
    /// Internal routers (`api@internal` …) are left out of logs and metrics unless asked for.
    pub internal: bool,
    /// Whether its requests fail.
    pub outcomes: pontoon_http::outcomes::Outcomes,
}

/// Qualified names of TLS options.
pub type Proving = BTreeSet<Arc<str>>;

impl Route {
    /// True if a client that has shaken hands by `options` has shown what the router asks for. The options of a host
    /// are those of its nearest name, and another router, by a wildcard or a pattern, may take requests for it, too.
    pub fn trusts(&self, options: &str) -> bool {
        self.proving.as_ref().is_none_or(|proving| proving.contains(options))
    }
}

/// The routers below another: they are tried as the middlewares of that one have left the request.
pub struct Below {
    /// `name@provider` of the router above.
    parent: Arc<str>,
    entries: Vec<Arc<Routed>>,
    table: Table<Route>,
    depth: usize,
    model_reader: ModelReader,
}

impl Below {
    /// `depth` counts the layers from here on.
    pub fn new(
        parent: Arc<str>,
        entries: Vec<Arc<Routed>>,
        depth: usize,
        model_reader: ModelReader,
    ) -> Self {
        Self { parent, table: Table::new(&entries), entries, depth, model_reader }
    }

    pub fn depth(&self) -> usize {
        self.depth
    }

    /// The routers, by rising names.
    pub fn entries(&self) -> &[Arc<Routed>] {
        &self.entries
    }

    /// `None` where it depends on the `model`, and that is not given.
    fn find(
        &self,
        request: &Request,
        model: Option<&str>,
    ) -> Result<Option<Local<Routed>>, ProxyError> {
        let client = request.exchange().connection.remote.ip();
        let late = Late { model, exchange: Some(request.exchange()), ..Late::default() };
        let target = Target::new(request.method(), request.uri(), request.headers(), client)
            .map_err(|_invalid| ProxyError::BadRequest("percent-encoding of the path"))?
            .noting(&late)
            .with_flat_host(request.exchange().flat_host());
        let router = self.table.find(&target).map(Local::of).ok_or(ProxyError::NotFound);
        late.check()?;
        (!late.wants_model.get()).then_some(router).transpose()
    }

    /// True if it is made of these very entries.
    pub fn is_of(&self, entries: &[Arc<Routed>]) -> bool {
        self.entries.len() == entries.len()
            && self.entries.iter().zip(entries).all(|(mine, other)| Arc::ptr_eq(mine, other))
    }
}

#[async_methods]
impl Handler for Below {
    fn has_guard(&self) -> bool {
        self.entries.iter().any(|router| router.value.handler.has_guard())
    }

    fn needs(&self) -> Needs {
        self.entries.iter().map(|router| router.value.needs.clone()).collect()
    }

    async fn handle(&self, mut request: Request) -> Result<Response, ProxyError> {
        let mut model: Option<String> = None;
        let router = loop {
            if let Some(router) = self.find(&request, model.as_deref())? {
                break router;
            }
            model = Some(self.model_reader.read(&mut request).await?);
        };
        let route = &router.value;
        request.exchange().record().descend(
            &self.parent,
            &router.name,
            &route.service,
            route.leads_on,
        );
        route.handler.handle(request).await
    }
}

/// Router option `observability`, resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observed {
    pub access_logs: bool,
    pub metrics: bool,
    pub traces: Traces,
}

/// The plan in force. Clones share it.
#[derive(Clone, Default)]
pub struct Handle(Arc<Active>);

#[derive(Default)]
struct Active {
    plan: ArcSwap<Plan>,
    has_successors: AtomicBool,
}

impl Handle {
    /// The plan in force. A request keeps the one that it started with.
    pub fn load(&self) -> Guard<Arc<Plan>> {
        self.0.plan.load()
    }

    /// Whether the plan has [`Plan::successors`]. This is cheaper than loading it.
    #[inline]
    pub fn has_successors(&self) -> bool {
        self.0.has_successors.load(Relaxed)
    }

    /// Puts `plan` in force.
    pub fn store(&self, plan: Arc<Plan>) {
        self.0.has_successors.store(plan.successors.get().is_some(), Relaxed);
        self.0.plan.store(plan);
        core_local::release();
    }
}
