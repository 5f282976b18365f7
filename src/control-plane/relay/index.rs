//! The load balancers of the active plan, and the destinations that other peers may reach through this one.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};

use pontoon_service::endpoints::Paths;
use pontoon_upstream::descriptors::Account;
use pontoon_upstream::peer::{Destination, Path, ServerKey};

#[derive(Default)]
pub(crate) struct Index {
    services: Vec<Service>,
    /// The servers of `forwardAuth` that have an owner, each with the name of its middleware.
    authenticators: Vec<(Arc<str>, Path)>,
    /// The keys of the services that respond without a load balancer.
    pub(crate) serverless: BTreeSet<String>,
    /// Most plans never need them.
    tables: OnceLock<Tables>,
    watched: OnceLock<Vec<Service>>,
    measurable: OnceLock<Arc<BTreeMap<String, bool>>>,
}

#[derive(Clone)]
pub(crate) struct Service {
    protocol: &'static str,
    pub(crate) paths: Arc<dyn Paths>,
}

#[derive(Default)]
struct Tables {
    by_key: HashMap<String, Service>,
    by_path: HashMap<usize, Vec<Service>>,
    /// By server and port.
    offered: HashMap<(ServerKey, u16), (Path, User)>,
}

/// The key of the service or middleware that has a server.
#[derive(Clone)]
pub(crate) struct User(String);

impl Service {
    fn has_owner(&self) -> bool {
        self.paths.servers().into_iter().filter_map(|it| it.path).any(|path| path.has_owner())
    }

    /// `http/web@file`
    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.protocol, self.paths.service())
    }
}

impl User {
    /// Its share of the descriptors for other peers' connections, so that a hung service leaves some to the rest.
    pub(crate) fn account(&self) -> Account {
        Account::of_service(&format!("relay/{}", self.0))
    }
}

impl Index {
    pub(crate) fn new(
        services: Vec<(&'static str, Arc<dyn Paths>)>,
        authenticators: Vec<(Arc<str>, Path)>,
        serverless: &[&str],
    ) -> Self {
        let services = services.into_iter().map(|(protocol, paths)| Service { protocol, paths });
        let serverless = serverless.iter().map(|name| format!("http/{name}")).collect();
        Self { services: services.collect(), serverless, authenticators, ..Self::default() }
    }

    /// See [`crate::Relay::services`]. Only a health check shows whether a UDP server works.
    pub(crate) fn measurable(&self) -> Arc<BTreeMap<String, bool>> {
        let list = || {
            let balancers =
                self.services.iter().filter(|it| it.protocol != "udp" || it.paths.is_probed());
            let others = self.serverless.iter().map(|key| (key.clone(), false));
            Arc::new(balancers.map(|it| (it.key(), it.has_owner())).chain(others).collect())
        };
        self.measurable.get_or_init(list).clone()
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Service> {
        self.tables().by_key.get(key)
    }

    pub(crate) fn users(&self, path: &Path) -> &[Service] {
        self.tables().by_path.get(&path.id()).map_or_default(Vec::as_slice)
    }

    /// Those that can be down without a case of the fallback: they have health checks, or servers with an owner.
    pub(crate) fn watched(&self) -> &[Service] {
        let is_watched = |service: &&Service| service.paths.is_probed() || service.has_owner();
        self.watched.get_or_init(|| self.services.iter().filter(is_watched).cloned().collect())
    }

    /// `None` unless this peer connects to it itself, which also limits the relay to one hop.
    pub(crate) fn offered(&self, destination: &Destination) -> Option<&(Path, User)> {
        self.tables().offered.get(&(destination.server.clone(), destination.port))
    }

    fn tables(&self) -> &Tables {
        self.tables.get_or_init(|| {
            let mut tables = Tables::default();
            for (name, path) in self.authenticators.iter().filter(|(_, path)| path.is_local()) {
                let (server, user) = (path.server(), User(format!("middleware/{name}")));
                tables.offered.insert((server.clone(), server.port), (path.clone(), user));
            }
            self.services.iter().for_each(|service| tables.add(service));
            tables
        })
    }
}

impl Tables {
    fn add(&mut self, service: &Service) {
        self.by_key.insert(service.key(), service.clone());
        for server in service.paths.servers() {
            let Some(path) = server.path else { continue };
            self.by_path.entry(path.id()).or_default().push(service.clone());
            if path.is_local() || path.allows_detour() {
                for port in server.probe_port.into_iter().chain([path.server().port]) {
                    self.offered
                        .insert((path.server().clone(), port), (path.clone(), User(service.key())));
                }
            }
        }
    }
}
