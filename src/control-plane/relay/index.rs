//! The load balancers of the active plan, and the destinations that other peers may reach through this one.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use pontoon_service::endpoints::Paths;
use pontoon_upstream::descriptors::Account;
use pontoon_upstream::peer::{Destination, Path, ServerKey};

#[derive(Default)]
pub(crate) struct Index {
    services: Vec<Service>,
    /// Most plans never need them.
    tables: OnceLock<Tables>,
    watched: OnceLock<Vec<Service>>,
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
    offered: HashMap<(ServerKey, u16), (Path, Service)>,
}

impl Service {
    /// `http/web@file`
    pub(crate) fn key(&self) -> String {
        format!("{}/{}", self.protocol, self.paths.service())
    }

    /// Its share of the descriptors for other peers' connections, so that a hung service leaves some to the rest.
    pub(crate) fn account(&self) -> Account {
        Account::of_service(&format!("relay/{}", self.key()))
    }
}

impl Index {
    pub(crate) fn new(services: Vec<(&'static str, Arc<dyn Paths>)>) -> Self {
        let services = services.into_iter().map(|(protocol, paths)| Service { protocol, paths });
        Self { services: services.collect(), ..Self::default() }
    }

    pub(crate) fn all(&self) -> &[Service] {
        &self.services
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Service> {
        self.tables().by_key.get(key)
    }

    pub(crate) fn users(&self, path: &Path) -> &[Service] {
        self.tables().by_path.get(&path.id()).map(Vec::as_slice).unwrap_or_default()
    }

    /// Those that can be down without any traffic: they have health checks, or servers of other peers.
    pub(crate) fn watched(&self) -> &[Service] {
        let is_watched = |service: &&Service| {
            service.paths.is_probed()
                || service
                    .paths
                    .servers()
                    .into_iter()
                    .filter_map(|it| it.path)
                    .any(|path| !path.remote_owners().is_empty())
        };
        self.watched.get_or_init(|| self.services.iter().filter(is_watched).cloned().collect())
    }

    /// `None` unless this peer connects to it itself, which also limits the relay to one hop.
    pub(crate) fn offered(&self, destination: &Destination) -> Option<&(Path, Service)> {
        self.tables().offered.get(&(destination.server.clone(), destination.port))
    }

    fn tables(&self) -> &Tables {
        self.tables.get_or_init(|| {
            let mut tables = Tables::default();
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
                        .insert((path.server().clone(), port), (path.clone(), service.clone()));
                }
            }
        }
    }
}
