//! `consul`, `etcd`, `redis`, `zooKeeper`: a dynamic configuration as the keys of a store.
//!
//! As in Traefik v3. Each store has its own watch; `tree` decodes the keys of all.
//!
//! Differs: an invalid object keeps its last valid version, and the others are updated; Traefik updates none, even if that
//! object is new.

mod consul;
mod etcd;
pub mod fuzzing;
mod grpc;
mod jute;
mod options;
mod redis;
mod tree;
mod zookeeper;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use pontoon_async_methods::async_methods;
use pontoon_redis::Error as RedisError;
use tokio_util::sync::CancellationToken;

use super::follow::{Feed, Pace, Source, follow};
use super::{Provider, ProviderError, Updates, agent, each_namespace};

pub use options::{Consul, Etcd, Redis, Sentinel, ZooKeeper};

use tree::Tree;

/// Bytes of keys and values that are read of a store, at most.
const BYTES_MAX: usize = 256 << 20;

/// The values below the root, by relative key.
type Pairs = BTreeMap<String, String>;

/// Why a store cannot be followed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Consul(#[from] agent::Error),
    #[error(transparent)]
    Etcd(#[from] grpc::Error),
    #[error(transparent)]
    Redis(#[from] RedisError),
    #[error("redis: {0}")]
    RedisOptions(#[source] pontoon_upstream::BuildError),
    #[error("redis sentinel: {0}")]
    Sentinel(String),
    #[error("redis: unexpected reply to {0}")]
    RedisReply(&'static str),
    #[error("zookeeper at {server}: {reason}")]
    ZooKeeper { server: String, reason: String },
    #[error("it has more than {BYTES_MAX} bytes below the root key")]
    TooLarge,
}

/// A store that can be watched.
#[async_methods]
trait Store: Send + Sync {
    /// Connects.
    async fn watch(&self) -> Result<Box<dyn Watch>, Error>;
}

/// A store that is watched.
#[async_methods]
trait Watch: Send {
    /// Returns all keys: immediately on the first call, and then after each change.
    async fn next(&mut self) -> Result<&Pairs, Error>;

    /// Whether the store may have lost data since the last call, although the watch has not failed.
    fn take_break(&mut self) -> bool {
        false
    }
}

/// The provider of one store.
pub struct KvProvider {
    name: &'static str,
    store: Box<dyn Store>,
}

impl KvProvider {
    /// One for each namespace; without any, one. Errors name the option.
    pub fn of_consul(options: &Consul) -> Vec<Result<Self, ProviderError>> {
        let build = |name: &'static str, namespace: &str| {
            Self::build(name, consul::ConsulStore::new(options, namespace))
        };
        each_namespace("consul", &options.namespaces, build)
    }

    /// The error names the option.
    pub fn of_etcd(options: &Etcd) -> Result<Self, ProviderError> {
        Self::build("etcd", etcd::EtcdStore::new(options))
    }

    /// The error names the option.
    pub fn of_redis(options: &Redis) -> Result<Self, ProviderError> {
        Self::build("redis", redis::RedisStore::new(options))
    }

    /// The error names the option.
    pub fn of_zookeeper(options: &ZooKeeper) -> Result<Self, ProviderError> {
        Self::build("zookeeper", zookeeper::ZooKeeperStore::new(options))
    }

    fn build<S: Store + 'static>(
        name: &'static str,
        store: Result<S, String>,
    ) -> Result<Self, ProviderError> {
        let store =
            store.map_err(|error| ProviderError::Source(format!("providers.{name}: {error}")))?;
        Ok(Self { name, store: Box::new(store) })
    }
}

struct Following<'a> {
    store: &'a dyn Store,
    tree: Tree,
}

#[async_methods]
impl Source for Following<'_> {
    type Error = Error;

    async fn follow(&mut self, feed: &mut Feed) -> Result<(), Error> {
        let mut watch = self.store.watch().await?;
        loop {
            let pairs = watch.next().await?;
            let pace = Pace::start();
            self.tree.replace(pairs).await;
            if watch.take_break() {
                feed.begin_epoch();
            }
            if let Some(entries) = self.tree.entries() {
                feed.send(entries);
            }
            feed.works();
            pace.rest().await;
        }
    }
}

#[async_methods]
impl Provider for KvProvider {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn run(&self, updates: Updates, stop: CancellationToken) -> Result<(), ProviderError> {
        let source = Following { store: &*self.store, tree: Tree::new(self.name) };
        follow(self.name, source, updates, stop).await
    }

    /// All peers see the same store.
    async fn digest(&self) -> Option<String> {
        None
    }
}

/// The root key without slashes around it.
fn root(key: &str) -> Result<String, String> {
    match key.trim_matches('/') {
        "" => Err("rootKey: cannot be empty".to_owned()),
        root => Ok(root.to_owned()),
    }
}

/// Servers of one store, of which the next is tried once one has failed.
struct Turns<T> {
    servers: Vec<T>,
    next: AtomicUsize,
}

impl<T> Turns<T> {
    fn new(servers: Result<Vec<T>, String>) -> Result<Self, String> {
        let servers = servers.map_err(|error| format!("endpoints: {error}"))?;
        if servers.is_empty() {
            return Err("endpoints: cannot be empty".to_owned());
        }
        Ok(Self { servers, next: AtomicUsize::new(0) })
    }

    /// The server whose turn it is.
    fn take(&self) -> &T {
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.servers.len();
        self.servers.get(next).or(self.servers.first()).expect("there is a server")
    }
}

/// Bytes of keys and values.
fn bytes<'a>(pairs: impl Iterator<Item = (&'a String, &'a String)>) -> usize {
    pairs.map(|(key, value)| key.len() + value.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_take_turns() {
        let turns = Turns::new(Ok(vec!['a', 'b'])).unwrap();
        assert_eq!([turns.take(), turns.take(), turns.take()], [&'a', &'b', &'a']);
        assert!(Turns::<char>::new(Ok(Vec::new())).is_err());
    }

    #[test]
    fn options_that_cannot_work_are_named() {
        let endpoints = |all: &[&str]| all.iter().map(ToString::to_string).collect::<Vec<_>>();
        let error = |built: Result<KvProvider, ProviderError>| built.err().unwrap().to_string();
        let etcd = Etcd { endpoints: endpoints(&["host"]), ..Etcd::default() };
        assert!(error(KvProvider::of_etcd(&etcd)).starts_with("providers.etcd: endpoints: `host`"));
        let root = Etcd { root_key: "/".to_owned(), ..Etcd::default() };
        assert!(error(KvProvider::of_etcd(&root)).contains("rootKey: cannot be empty"));
        let redis = Redis { endpoints: endpoints(&["a:1", "b:1"]), ..Redis::default() };
        assert!(error(KvProvider::of_redis(&redis)).contains("sentinel"));
        let nameless = Redis { sentinel: Some(Sentinel::default()), ..Redis::default() };
        assert!(error(KvProvider::of_redis(&nameless)).contains("masterName"));
        let none = ZooKeeper { endpoints: Vec::new(), ..ZooKeeper::default() };
        assert!(error(KvProvider::of_zookeeper(&none)).contains("endpoints: cannot be empty"));
    }

    #[test]
    fn each_namespace_is_a_provider_of_its_own() {
        let names = |options: &Consul| {
            let all = KvProvider::of_consul(options).into_iter();
            all.map(|one| one.unwrap().name).collect::<Vec<_>>()
        };
        assert_eq!(names(&Consul::default()), ["consul"]);
        let namespaces = vec!["a".to_owned(), "b".to_owned()];
        let options = Consul { namespaces, ..Consul::default() };
        assert_eq!(names(&options), ["consul-a", "consul-b"]);
    }
}
