//! Options of `udp`: routers and services.
//!
//! Traefik v3: UDP. Same keys, same defaults; serialised as Traefik's API shows them.

use std::borrow::Cow;

use pontoon_config::value::Duration;
use pontoon_options::options;
use pontoon_upstream::peer::{Owner, qualified_name};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An entry of `udp.routers`. Of several on one entry point only one is used.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpRouter")]
pub struct Router {
    /// Entry points that the router listens on. Default: all UDP entry points.
    pub entry_points: Vec<String>,
    /// Service that receives the datagrams. Required.
    pub service: String,
}

/// An entry of `udp.services`: exactly one type is set.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpService")]
pub struct Service {
    /// Balances sessions across upstream servers.
    pub load_balancer: Option<LoadBalancer>,
    /// Balances sessions across services by weight.
    pub weighted: Option<Weighted>,
}

/// `loadBalancer` of a UDP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpLoadBalancer")]
pub struct LoadBalancer {
    /// Upstream servers.
    pub servers: Vec<Server>,
    /// Time in which a new or recovered server's share of new sessions grows to the full one. Default: none. Pontoon extension.
    pub slow_start: Option<Duration>,
    /// Uses servers on other machines only while none on this one is available. Default: false, but true for the containers of
    /// `providers.docker.localFirst`. Pontoon extension.
    pub prefer_local: Option<bool>,
    /// Lets a peer that reaches none of the servers relay through one that does. Default: true. Pontoon extension.
    pub relay_fallback: Option<bool>,
}

/// A server of a UDP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpServer")]
pub struct Server {
    /// `host:port`, or the name of SRV records.
    pub address: String,
    /// The machine on which the address has its meaning; other peers relay through it. Default: none. Pontoon extension.
    pub owner: Option<Owner>,
    /// It is used only while no other server is available. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub(crate) standby: bool,
    /// It only fills in for this machine's servers, but comes before a standby. Providers say so; there is nothing to set.
    #[schemars(skip)]
    pub(crate) secondary: bool,
}

impl Server {
    /// Its name in statuses: the address, and the owner if it has one.
    pub fn name(&self) -> Cow<'_, str> {
        qualified_name(&self.address, self.owner.as_ref())
    }
}

/// `weighted` of a UDP service.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpWeighted")]
pub struct Weighted {
    /// Services to balance across.
    pub services: Vec<WeightedService>,
}

/// A child of a weighted UDP service.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(rename = "UdpWeightedService")]
pub struct WeightedService {
    /// Name of the service.
    pub name: String,
    /// Relative share of traffic. Default: 1.
    #[default(Some(1))]
    pub weight: Option<i64>,
}
