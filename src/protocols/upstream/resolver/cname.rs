//! Looks up CNAME records at given name servers, for `hostResolver`.
//!
//! A request waits for the result, so all servers are queried at once: one that is down adds no delay. Concurrent lookups of a
//! name share their queries. The caller caches the results, and bounds the number of lookups.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::Error;
use super::exchange::{is_conclusive, recursive_query, send};

const ATTEMPTS: usize = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1250);
/// For a negative response without an SOA record.
const NEGATIVE_TTL: Duration = Duration::from_secs(5);
/// Names in these domains are not sent to name servers (RFC 6761 and RFC 7686).
const SPECIAL_DOMAINS: [&str; 3] = ["localhost", "invalid", "onion"];

/// A CNAME target and its TTL. The target is `None` if the name is not an alias.
pub type CnameRecord = (Option<String>, Duration);
type Lookup = OnceCell<Result<CnameRecord, Error>>;

/// Queries a fixed list of name servers.
pub struct CnameClient {
    servers: Vec<SocketAddr>,
    pending: Mutex<HashMap<String, Weak<Lookup>>>,
}

impl CnameClient {
    pub fn new(servers: Vec<SocketAddr>) -> Self {
        Self { servers, pending: Mutex::default() }
    }

    /// Both `name` and the target are in lower case, without a final dot.
    pub async fn lookup(&self, name: &str) -> Result<CnameRecord, Error> {
        if name.rsplit('.').next().is_some_and(|domain| SPECIAL_DOMAINS.contains(&domain)) {
            return Ok((None, NEGATIVE_TTL));
        }
        self.shared_lookup(name).get_or_init(|| self.query(name)).await.clone()
    }

    fn shared_lookup(&self, name: &str) -> Arc<Lookup> {
        let mut pending = self.pending.lock();
        pending.retain(|_, lookup| lookup.upgrade().is_some_and(|it| !it.initialized()));
        let lookup = pending.get(name).and_then(Weak::upgrade).unwrap_or_default();
        pending.insert(name.to_owned(), Arc::downgrade(&lookup));
        lookup
    }

    async fn query(&self, name: &str) -> Result<CnameRecord, Error> {
        let name = Name::from_ascii(format!("{name}.")).map_err(|_invalid| Error::NotFound)?;
        let request = recursive_query(name.clone(), RecordType::CNAME);
        let mut failure = Error::Timeout;
        for _ in 0..ATTEMPTS {
            let mut responses = FuturesUnordered::new();
            for &server in &self.servers {
                responses.push(timeout(ATTEMPT_TIMEOUT, send(server, request.clone())));
            }
            while let Some(response) = responses.next().await {
                failure = match response.unwrap_or(Err(Error::Timeout)) {
                    Ok(response) if is_conclusive(&response) => {
                        return Ok(record(&response, &name));
                    }
                    Ok(response) => Error::Rejected(response.metadata.response_code.to_str()),
                    Err(error) => error,
                };
            }
        }
        Err(failure)
    }
}

fn record(response: &Message, name: &Name) -> CnameRecord {
    let alias = response.answers.iter().find_map(|record| match &record.data {
        RData::CNAME(target) if record.name == *name => {
            let target = target.0.to_ascii().trim_end_matches('.').to_ascii_lowercase();
            Some((Some(target), Duration::from_secs(record.ttl.into())))
        }
        _ => None,
    });
    let negative_ttl = response.authorities.iter().find_map(|record| match &record.data {
        RData::SOA(zone) => Some(Duration::from_secs(zone.minimum.min(record.ttl).into())),
        _ => None,
    });
    alias.unwrap_or((None, negative_ttl.unwrap_or(NEGATIVE_TTL)))
}
