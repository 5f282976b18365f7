//! Consul's key-value store. One blocking query returns all keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pontoon_async_methods::async_methods;
use serde::Deserialize;

use super::{Consul, Error, Pairs, Store, Turns, Watch, root};
use crate::agent::{Agent, Continuity, Error as AgentError};
use crate::consul::Access;

/// The store, or one of its namespaces.
pub(super) struct ConsulStore {
    agents: Turns<std::sync::Arc<Agent>>,
    /// Without slashes around it.
    root: String,
}

/// A key as Consul lists it.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Listed {
    key: String,
    /// In base64; `null` for an empty one.
    value: Option<String>,
}

impl ConsulStore {
    pub(super) fn new(options: &Consul, namespace: &str) -> Result<Self, String> {
        let agent = |endpoint: &String| {
            let access = Access {
                address: endpoint.clone(),
                namespace: namespace.to_owned(),
                token: options.token.clone(),
                tls: options.tls.clone(),
                ..Access::default()
            };
            let agent = access.agent().map_err(|error| match endpoint.as_str() {
                "" => error,
                endpoint => format!("`{endpoint}`: {error}"),
            });
            agent.map(std::sync::Arc::new)
        };
        let agents = match options.endpoints.as_slice() {
            // Uses the address from the environment, or the default.
            [] => Ok(vec![agent(&String::new())?]),
            endpoints => endpoints.iter().map(agent).collect(),
        };
        Ok(Self { agents: Turns::new(agents)?, root: root(&options.root_key)? })
    }
}

#[async_methods]
impl Store for ConsulStore {
    async fn watch(&self) -> Result<Box<dyn Watch>, Error> {
        let agent = self.agents.take().clone();
        Ok(Box::new(Watched {
            agent,
            root: self.root.clone(),
            index: 0,
            pairs: Pairs::new(),
            continuity: Continuity::default(),
        }))
    }
}

struct Watched {
    agent: std::sync::Arc<Agent>,
    root: String,
    index: u64,
    pairs: Pairs,
    continuity: Continuity,
}

#[async_methods]
impl Watch for Watched {
    async fn next(&mut self) -> Result<&Pairs, Error> {
        // No trailing slash: a recursive delete of the root does not wake a query for the keys below it. Siblings with the same
        // prefix are filtered out.
        let path = format!("/v1/kv/{}?recurse", self.root);
        let reply = match self.index {
            0 => self.agent.get::<Vec<Listed>>(&path).await?,
            index => self.agent.newer(&path, index).await?,
        };
        self.continuity.observe(&reply);
        let listed = reply.found.unwrap_or_default();
        if listed.is_empty() && reply.is_filtered {
            return Err(AgentError::Hidden { path }.into());
        }
        self.index = reply.index;
        self.pairs = listed.into_iter().filter_map(|one| pair(&self.root, one)).collect();
        Ok(&self.pairs)
    }

    fn take_break(&mut self) -> bool {
        self.continuity.take_break()
    }
}

fn pair(root: &str, listed: Listed) -> Option<(String, String)> {
    let key = listed.key.strip_prefix(root)?.strip_prefix('/')?.to_owned();
    let value = STANDARD.decode(listed.value.unwrap_or_default()).ok()?;
    Some((key, String::from_utf8_lossy(&value).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listed_keys_lose_their_root() {
        let listed = |text: &str| serde_json::from_str::<Listed>(text).unwrap();
        let one = listed(r#"{"LockIndex":0,"Key":"a/b/http/x","Flags":0,"Value":"aGk="}"#);
        assert_eq!(pair("a/b", one).unwrap(), ("http/x".to_owned(), "hi".to_owned()));
        let empty = listed(r#"{"Key":"a/http/x","Value":null}"#);
        assert_eq!(pair("a", empty).unwrap().1, "");
        let neighbour = listed(r#"{"Key":"abc/http/x","Value":null}"#);
        assert_eq!(pair("a", neighbour), None);
    }
}
