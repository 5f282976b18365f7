//! The objects that one container defines, in the form that peers exchange.

use std::collections::BTreeMap;

use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::Configuration;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::digest_of;

/// Guards that need nothing from the client, so that a request can pass several versions of them.
const FILTERS: [&str; 5] =
    ["ipAllowList", "ipWhiteList", "rateLimit", "inFlightReq", "inFlightConn"];

/// Where objects name other objects, and of which kind those are.
const REFERENCES: [(&str, &str); 4] = [
    ("/service", "services"),
    ("/errors/service", "services"),
    ("/middlewares", "middlewares"),
    ("/chain/middlewares", "middlewares"),
];

/// A container, or a task of a swarm.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replica {
    /// Unique on its engine. It decides the order of servers.
    pub(crate) name: String,
    /// `PROJECT/SERVICE` of Compose, or the name of the container.
    pub(crate) application: String,
    /// In seconds since 1970.
    pub(crate) created: u64,
    /// It runs and is healthy.
    pub(crate) serves: bool,
    /// Equal for containers that differ only in their servers.
    pub(crate) version: String,
    pub(crate) objects: BTreeMap<String, Object>,
    /// Higher for a container that has appeared or changed later.
    #[serde(skip)]
    pub(crate) sequence: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Object {
    /// Its options, without its servers.
    pub(super) shape: Json,
    pub(crate) servers: Vec<Server>,
    pub(super) role: Role,
    pub(super) is_invalid: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Server {
    pub(super) options: Json,
    /// If its address is local to its host: what the owner checks before it dials.
    pub(crate) container: Option<String>,
}

/// How a middleware can reject requests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Role {
    #[default]
    None,
    /// One of [`FILTERS`].
    Filter,
    /// Any other guard. It may need credentials, which exclude those of another version.
    Gate,
}

impl Replica {
    pub(crate) fn new(configuration: &Configuration) -> Self {
        let invalid = configuration.mistaken();
        let (mut entries, mut objects) = (configuration.entries(), BTreeMap::new());
        for (key, bytes) in &mut entries {
            let mut shape: Json = serde_json::from_slice(bytes).unwrap_or_default();
            let servers = take_servers(&mut shape).unwrap_or_default();
            if !servers.is_empty() {
                *bytes = shape.to_string().into_bytes();
            }
            let servers = servers.into_iter().map(Server::new).collect();
            let (role, is_invalid) = (Role::of(key, &shape, configuration), invalid.contains(key));
            objects.insert(key.clone(), Object { shape, servers, role, is_invalid });
        }
        let version =
            digest_of(entries.iter().map(|(key, shape)| (key.as_str(), shape.as_slice())));
        Self { version, objects, ..Self::default() }
    }

    /// The keys of its objects.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.objects.keys().map(String::as_str)
    }

    pub(super) fn compose_project(&self) -> Option<&str> {
        self.application.split_once('/').map(|(project, _)| project)
    }
}

impl Server {
    fn new(mut options: Json) -> Self {
        // Labels must not direct requests to the private addresses of another host.
        if let Some(options) = options.as_object_mut() {
            options.shift_remove("owner");
        }
        Self { options, container: None }
    }

    /// Its URL, or `HOST:PORT`.
    pub(crate) fn address(&self) -> &str {
        let address = self.options.get("url").or_else(|| self.options.get("address"));
        address.and_then(Json::as_str).unwrap_or_default()
    }
}

impl Role {
    fn of(key: &str, shape: &Json, configuration: &Configuration) -> Self {
        if kind(key) != "middlewares" {
            return Self::None;
        }
        let http = configuration.http.as_ref().filter(|_| protocol(key) == "http");
        let options = http.and_then(|http| http.middlewares.get(&super::names::name_in(key)));
        if FILTERS.iter().any(|filter| shape.get(filter).is_some()) {
            Self::Filter
        } else if options.is_none_or(pontoon_middleware::Options::is_guard) {
            Self::Gate
        } else {
            Self::None
        }
    }
}

/// `http` in `http/routers/NAME`.
pub(super) fn protocol(key: &str) -> &str {
    key.split('/').next().unwrap_or_default()
}

/// `routers` in `http/routers/NAME`.
pub(super) fn kind(key: &str) -> &str {
    key.split('/').nth(1).unwrap_or_default()
}

fn take_servers(service: &mut Json) -> Option<Vec<Json>> {
    let mut servers = service.get_mut("loadBalancer")?.as_object_mut()?.shift_remove("servers")?;
    servers.as_array_mut().map(std::mem::take)
}

/// The key of the object that `referrer` calls `name`; `None` if another provider has it.
pub(super) fn referenced_key(
    referrer: &str,
    kind: &str,
    name: &str,
    provider: &str,
) -> Option<String> {
    let (name, of) = name.rsplit_once('@').unwrap_or((name, provider));
    (of == provider).then(|| entry_key(&format!("{}/{kind}", protocol(referrer)), name))
}

/// The key of a router's service; `None` if another provider has it.
pub(super) fn service_key(key: &str, router: &Json, provider: &str) -> Option<String> {
    referenced_key(key, "services", router.get("service")?.as_str()?, provider)
}

/// The references of an object to others of its provider: the JSON pointer of each, and the key that it means.
pub(super) fn references(key: &str, shape: &Json, provider: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (pointer, kind) in REFERENCES {
        let target = |name: &Json| referenced_key(key, kind, name.as_str()?, provider);
        match lookup(shape, pointer) {
            Some(Json::Array(names)) => {
                for (index, name) in names.iter().enumerate() {
                    found.extend(target(name).map(|key| (format!("{pointer}/{index}"), key)));
                }
            }
            Some(name) => found.extend(target(name).map(|key| (pointer.to_owned(), key))),
            None => {}
        }
    }
    found
}

/// As [`Json::pointer`] for members of objects, without its allocations: each merge looks into every object.
pub(super) fn lookup<'a>(shape: &'a Json, pointer: &str) -> Option<&'a Json> {
    pointer.split('/').skip(1).try_fold(shape, |object, member| object.get(member))
}

/// The strings of a JSON array.
pub(super) fn strings(list: Option<&Json>) -> impl Iterator<Item = &str> {
    list.and_then(Json::as_array).into_iter().flatten().filter_map(Json::as_str)
}
