//! TCP services: servers in turns, services by weight, health.
//!
//! Traefik v3: TCP services. What is known of servers (health, turns) is handed over from the
//! service of the same name in the plan before.

mod connect;
mod health;
mod load_balancer;
mod passes;
mod watchdog;
mod weighted;

use std::any::Any;
use std::sync::Arc;

use pontoon_config::reason::Reason;
use pontoon_service::endpoints::Paths;
use pontoon_service::health::Checker;
use pontoon_service::{ServerStatus, State};

use super::{Handler, Transport, options, transport};

/// Takes connections, and tells how its servers are.
pub trait Service: Handler {
    /// True while connections have a chance.
    fn up(&self) -> bool;

    /// Whether [`Service::up`] means something. The error is Traefik's reason.
    fn reports_health(&self) -> Result<(), &'static str>;

    /// How each server of its own is.
    fn server_statuses(&self) -> Vec<ServerStatus>;

    /// How many of its own servers have had neither a health check nor a connection from this peer.
    fn untested_count(&self) -> usize {
        0
    }

    /// Obeys what an operator decided about one of its own servers. Connections that it has go on.
    fn set_server_state(&self, _server: &str, _state: State) {}

    /// Active checks of its own servers, to be run while the service is in the plan.
    fn checkers(&self) -> Vec<Arc<Checker>>;

    /// How this peer reaches its own servers, if it has any.
    fn paths(&self) -> Option<Arc<dyn Paths>> {
        None
    }

    /// The service itself, for the one that replaces it.
    fn as_any(&self) -> &dyn Any;
}

/// Finds other objects by the names that options hold.
pub trait Lookup {
    /// A service, built. It refuses circles.
    fn service(&self, name: &str) -> Result<Arc<dyn Service>, BuildError>;
    /// A transport, built; the default one for an empty name.
    fn transport(&self, name: &str) -> Result<Arc<Transport>, BuildError>;
}

/// Why a service cannot be built. Texts are Traefik's where it has one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BuildError {
    #[error(
        "cannot create service: multi-types service not supported, consider declaring two different pieces of \
         service instead"
    )]
    MultipleTypes,
    #[error("the service \"{0}\" does not have any type defined")]
    NoType(String),
    #[error("error parsing server address {address}: {problem}")]
    Server { address: String, problem: String },
    #[error("cannot register {child} as updater for {parent}: {reason}")]
    Unwatched { child: String, parent: String, reason: &'static str },
    #[error("the weight of the service \"{name}\" is negative: {weight}")]
    Weight { name: String, weight: i64 },
    #[error("healthCheck: `{0}` holds more than 65535 bytes")]
    TooLong(&'static str),
    #[error("{0}")]
    Transport(#[from] transport::Error),
    /// A service or transport that it refers to cannot be had.
    #[error("{0}")]
    Other(Reason),
}

impl From<BuildError> for Reason {
    fn from(error: BuildError) -> Self {
        if let BuildError::Unwatched { child, parent, .. } = &error {
            return pontoon_service::unwatched(error.to_string(), child, parent);
        }
        if let BuildError::Other(reason) = error { reason } else { error.to_string().into() }
    }
}

/// Builds the service `name`, which is qualified. `previous` is the service that had the name in the plan before.
pub fn build(
    options: &options::Service,
    name: &str,
    lookup: &dyn Lookup,
    previous: Option<&Arc<dyn Service>>,
) -> Result<Arc<dyn Service>, BuildError> {
    let previous = previous.map(|service| service.as_any());
    match (&options.load_balancer, &options.weighted) {
        (Some(options), None) => {
            let previous = previous.and_then(|service| service.downcast_ref());
            let random = &mut |below| rand::random_range(0..below);
            let transport = lookup.transport(&options.servers_transport)?;
            let built =
                load_balancer::LoadBalancer::new(options, name, &transport, previous, random);
            Ok(Arc::new(built?))
        }
        (None, Some(options)) => {
            let previous = previous.and_then(|service| service.downcast_ref());
            Ok(Arc::new(weighted::Weighted::new(options, name, lookup, previous)?))
        }
        (None, None) => Err(BuildError::NoType(name.to_owned())),
        (Some(_), Some(_)) => Err(BuildError::MultipleTypes),
    }
}
