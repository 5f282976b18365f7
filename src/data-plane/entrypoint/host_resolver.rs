//! `hostResolver`: CNAME flattening, so that rules also match the canonical name of a request's host.
//!
//! Traefik v3: `hostResolver`. Same options, same defaults. Only the first request for a host waits for a name server;
//! without `cnameFlattening` there is no lookup at all.
//!
//! Differs: a name without alias is remembered for as long as its zone says (half an hour at most, which is Traefik's
//! time) and a failure for some seconds; a lookup takes no longer than five seconds, and hosts that are no names are
//! not looked up. In `resolvConfig`, `nameserver [ADDRESS]:PORT` is understood, too.

#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_base::recent::Recent;
use pontoon_base::task::Group;
use pontoon_options::options;
use pontoon_upstream::resolver::{self, CnameClient, CnameRecord, name_servers};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;
use tracing::debug;

/// How long a request waits for its host's canonical name.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Further lookups are queued, within the same timeout.
const CONCURRENT_LOOKUPS_MAX: usize = 64;
/// Lookups that run or wait, at most: a request beyond these goes on with its host as it is.
const LOOKUPS_MAX: usize = 1024;
/// Hosts that are remembered.
const HOSTS_MAX: usize = 32_768;
/// The bounds on how long a result is cached, whatever its record's TTL.
const TTL_MIN: Duration = Duration::from_secs(1);
const TTL_MAX: Duration = Duration::from_mins(30);
/// How long a failed lookup is cached.
const FAILURE_TTL: Duration = Duration::from_secs(5);

/// `hostResolver`.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "HostResolver")]
pub struct Options {
    /// `Host` and `HostRegexp` also match the canonical name (CNAME) of the request's host. Only the first request for a host waits
    /// for the lookup, for at most 5 s; if it times out, the host is matched as is. Results, including negative ones, are cached
    /// for their TTL, between 1 s and 30 minutes, for up to 32,768 hosts. Default: false.
    pub(crate) cname_flattening: bool,
    /// File that lists the name servers; `nameserver [ADDRESS]:PORT` is also accepted. Default: `/etc/resolv.conf`.
    #[default("/etc/resolv.conf".to_owned())]
    #[schemars(extend("x-machine-specific" = true))]
    pub(crate) resolv_config: String,
    /// Maximum length of a CNAME chain. Default: 5.
    #[default(5)]
    pub(crate) resolv_depth: i64,
}

/// Why there can be no lookups.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("hostResolver: reading `{path}`: {source}")]
    Read { path: String, source: std::io::Error },
    #[error("hostResolver: `{0}` names no name server")]
    NoServer(String),
}

/// Looks up CNAME records.
#[async_methods]
trait CnameSource: Send + Sync {
    /// `Err` where no answer came.
    async fn alias(&self, name: &str) -> Result<CnameRecord, resolver::Error>;
}

/// Finds the names behind hosts, and remembers them. Clones share it.
#[derive(Clone)]
pub struct HostResolver(Arc<Inner>);

struct Inner {
    names: Box<dyn CnameSource>,
    depth: usize,
    /// Where lookups run: not on the core of the request.
    tasks: Group,
    known: Mutex<Cache>,
    turns: Semaphore,
    waiting: Arc<Semaphore>,
}

/// The canonical name of a host, which is the host itself unless it is an alias.
pub(super) enum CanonicalName {
    Cached(Arc<str>),
    /// Comes within [`LOOKUP_TIMEOUT`]; an error means that nothing was found.
    Pending(oneshot::Receiver<Arc<str>>),
}

impl HostResolver {
    /// `None` where nothing is to be looked up. Lookups run in `tasks`. Reads a file: for the start.
    pub fn new(options: &Options, tasks: Group) -> Result<Option<Self>, Error> {
        if !options.cname_flattening {
            return Ok(None);
        }
        let path = options.resolv_config.clone();
        let text = std::fs::read(&path)
            .and_then(|bytes| pontoon_config::encoding::lines_of(&bytes))
            .map_err(|source| Error::Read { path: path.clone(), source })?;
        let servers = name_servers(&text);
        if servers.is_empty() {
            return Err(Error::NoServer(path));
        }
        let names = Box::new(CnameClient::new(servers));
        Ok(Some(Self::with(names, options.resolv_depth, tasks)))
    }

    fn with(names: Box<dyn CnameSource>, depth: i64, tasks: Group) -> Self {
        Self(Arc::new(Inner {
            names,
            depth: usize::try_from(depth).unwrap_or(0),
            tasks,
            known: Mutex::new(Cache::new(HOSTS_MAX)),
            turns: Semaphore::new(CONCURRENT_LOOKUPS_MAX),
            waiting: Arc::new(Semaphore::new(LOOKUPS_MAX)),
        }))
    }

    /// The canonical name of `host`, which is in lower case and has no port.
    pub(super) fn flatten(&self, host: &str) -> CanonicalName {
        if !is_name(host) || self.0.depth == 0 {
            return CanonicalName::Cached(host.into());
        }
        if let Some(flat) = self.0.cached(host) {
            return CanonicalName::Cached(flat);
        }
        let Ok(place) = self.0.waiting.clone().try_acquire_owned() else {
            return CanonicalName::Cached(host.into());
        };
        let (answer, answered) = oneshot::channel();
        let (inner, host) = (self.0.clone(), Arc::<str>::from(host));
        self.0.tasks.spawn(async move {
            let _place = place;
            let found = tokio::time::timeout(LOOKUP_TIMEOUT, inner.look_up(&host)).await;
            let flat = found.unwrap_or_else(|_elapsed| {
                debug!(%host, "DNS lookup timed out");
                inner.store(&host, host.clone(), FAILURE_TTL)
            });
            // The request may have gone.
            drop(answer.send(flat));
        });
        CanonicalName::Pending(answered)
    }
}

impl Inner {
    async fn look_up(&self, host: &Arc<str>) -> Arc<str> {
        let Ok(_turn) = self.turns.acquire().await else { return host.clone() };
        // Another request for it may have been first.
        if let Some(flat) = self.cached(host) {
            return flat;
        }
        let mut flat = host.to_string();
        let mut remembered = TTL_MAX;
        for _ in 0..self.depth {
            match self.names.alias(&flat).await {
                Ok((Some(alias), time)) => {
                    remembered = remembered.min(time);
                    flat = alias;
                }
                Ok((None, time)) => {
                    remembered = remembered.min(time);
                    break;
                }
                Err(error) => {
                    debug!(%error, %host, "DNS lookup failed");
                    remembered = remembered.min(FAILURE_TTL);
                    break;
                }
            }
        }
        self.store(host, flat.into(), remembered.max(TTL_MIN))
    }

    fn cached(&self, host: &str) -> Option<Arc<str>> {
        let mut known = self.known.lock();
        known.get(host).filter(|(_, end)| *end > Instant::now()).map(|(flat, _)| flat.clone())
    }

    fn store(&self, host: &Arc<str>, flat: Arc<str>, time: Duration) -> Arc<str> {
        let now = Instant::now();
        let mut known = self.known.lock();
        known.insert(host.clone(), (flat.clone(), now + time), 1);
        flat
    }
}

/// The canonical name of each host, with its expiry.
type Cache = Recent<Arc<str>, (Arc<str>, Instant)>;

/// True for what may have an alias: no address, no nonsense.
fn is_name(host: &str) -> bool {
    pontoon_config::name::is_dns_name(host) && host.parse::<IpAddr>().is_err()
}

#[async_methods]
impl CnameSource for CnameClient {
    async fn alias(&self, name: &str) -> Result<CnameRecord, resolver::Error> {
        self.lookup(name).await
    }
}
