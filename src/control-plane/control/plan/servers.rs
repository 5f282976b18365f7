//! Servers that an operator has drained or taken down: the document `.servers`, and the plan that obeys it.
//!
//! An entry stands for a server of a service by their names, so it outlives configurations, plans and processes; a
//! server without an entry is ready. `orphaned_states` deletes the entries of servers that the API's document has lost.

use std::sync::Arc;

use pontoon_cluster::{Document, Documents, Revision};
use pontoon_compile::Report;
use pontoon_service::{Owner, State, server_name, without_owner};
use serde::{Deserialize, Serialize};

use crate::providers::hosts;

/// Name of the document.
pub const DOCUMENT: &str = pontoon_cluster::SERVER_STATES;

/// The kinds of objects that have servers. Services of the same name share the states of equal servers.
pub const SERVICE_KINDS: [&str; 3] = ["http/services", "tcp/services", "udp/services"];

/// What was decided about a server, by whom and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub state: State,
    /// Name of the token.
    #[serde(default)]
    pub by: String,
    /// RFC 3339.
    #[serde(default)]
    pub since: String,
}

/// The key of a server of a service (`name@provider`). Addresses hold no spaces.
pub fn key(service: &str, server: &str) -> String {
    format!("{server} {service}")
}

/// Service, server and what was decided, in the order of the servers. Entries that cannot be read, those of a later
/// release perhaps, count as none.
pub fn decisions(document: &Document) -> impl Iterator<Item = (&str, &str, Decision)> {
    document.entries.iter().filter_map(|(key, entry)| {
        let (server, service) = key.split_once(' ')?;
        Some((service, server, serde_json::from_slice(&entry.bytes).ok()?))
    })
}

/// Whether the state that is stored under `name` applies to `server`. A name without an owner stands for all owners.
pub fn stands_for(name: &str, server: &str) -> bool {
    name == server || name == without_owner(server)
}

/// The names of the servers of a stored HTTP, TCP or UDP service, in their order. `None` if it cannot be read.
pub fn server_names(service: &[u8]) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Service {
        load_balancer: Option<LoadBalancer>,
    }
    #[derive(Deserialize)]
    struct LoadBalancer {
        #[serde(default)]
        servers: Vec<Server>,
    }
    #[derive(Deserialize)]
    struct Server {
        #[serde(default, alias = "url")]
        address: String,
        owner: Option<Owner>,
    }
    let service: Service = serde_json::from_slice(service).ok()?;
    let servers = service.load_balancer.into_iter().flat_map(|it| it.servers);
    Some(servers.map(|it| server_name(&it.address, it.owner.as_ref())).collect())
}

/// What a plan was last made to obey.
#[derive(Default)]
pub struct AppliedOverrides {
    document: Option<Arc<Document>>,
    /// Of the names of merged Docker services.
    names_revision: Option<Revision>,
}

fn revision_of(documents: &Documents, name: &str) -> Option<Revision> {
    documents.documents.get(name).map(|document| document.revision)
}

impl AppliedOverrides {
    /// True if `documents` decide something else.
    pub(crate) fn differs(&self, documents: &Documents) -> bool {
        self.document.as_ref().map(|document| document.revision) != revision_of(documents, DOCUMENT)
            || self.names_revision != revision_of(documents, hosts::State::DOCUMENT)
    }

    /// Has the services of a plan obey `documents`. A new plan must, before it is in force: its services may be new.
    pub(crate) fn enforce(&mut self, documents: &Documents, report: &Report, view: &hosts::View) {
        let now = documents.documents.get(DOCUMENT).cloned();
        let hosts = hosts::State::stored(documents);
        let apply = |service: &str, server: &str, state: State| {
            report.rule(service, server, state);
            for copy in view.notes.service_aliases.get(service).into_iter().flatten() {
                report.rule(copy, server, state);
            }
            if let Some((service, server)) = hosts.merged_server(documents, service, server) {
                report.rule(&service, &server, state);
            }
        };
        for (service, server, _) in self.document.iter().flat_map(|before| decisions(before)) {
            let still =
                now.as_ref().is_some_and(|now| now.entries.contains_key(&*key(service, server)));
            if !still {
                apply(service, server, State::Ready);
            }
        }
        for (service, server, decision) in now.iter().flat_map(|now| decisions(now)) {
            apply(service, server, decision.state);
        }
        self.document = now;
        self.names_revision = revision_of(documents, hosts::State::DOCUMENT);
    }
}
