//! The middlewares that log users in: `plugin.oidc`, `plugin.oAuthIntrospection` and `plugin.ldap`.
//!
//! An OIDC session is a replicated record (`sessions.rs`), so every peer can admit its user without asking another. The cookie holds
//! a secret, from which the record's key and the key to its tokens are derived (`secret.rs`): the replicated state alone admits nobody.

pub mod api;
mod eviction;
mod feature;
pub mod fuzzing;
mod introspection;
mod ldap;
mod oidc;
mod page;
mod recheck;
mod secret;
pub mod sessions;

use std::sync::{Arc, OnceLock};

use pontoon_config::value::Secret;
use pontoon_middleware::plugin::config::{SECRET_URN, typed};
use pontoon_middleware::plugin::{Builder, hub_names};
use pontoon_middleware::{BuildContext, BuildError, Shared};
use pontoon_peers::lag::Monitored;
use schemars::{Schema, schema_for};
use serde_json::Value;

/// The sessions as one peer has them.
#[derive(Default)]
pub struct Logins {
    /// Absent while a configuration is only checked.
    node: OnceLock<Arc<Monitored>>,
    registry: oidc::Registry,
    callbacks: oidc::Callbacks,
    deferred_logouts: oidc::DeferredLogouts,
}

impl Logins {
    /// Whether some route needs a quorum for its logins and refreshes.
    pub fn needs_quorum(&self) -> bool {
        !self.registry.is_empty()
    }
}

/// Builds the middlewares of one peer.
pub struct Middlewares(pub Arc<Logins>);

impl Builder for Middlewares {
    fn names(&self) -> Vec<String> {
        hub_names::LOGINS.map(str::to_owned).into()
    }

    fn schema(&self, name: &str) -> Option<Schema> {
        Some(match name {
            "ldap" => schema_for!(ldap::Options),
            "oAuthIntrospection" => schema_for!(introspection::Options),
            _ => schema_for!(oidc::Options),
        })
    }

    fn build(
        &self,
        name: &str,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>> {
        let known = hub_names::find_login(name)?;
        let built = || match known {
            "ldap" => ldap::build(typed(options)?, context),
            "oAuthIntrospection" => introspection::build(typed(options)?, context),
            _ => oidc::build(typed(options)?, &self.0, context),
        };
        Some(built().map_err(|problem| BuildError::Other(format!("plugin `{name}`: {problem}"))))
    }
}

/// The text of a secret option, unless it is still a reference.
fn resolved<'a>(option: &str, secret: &'a Secret) -> Result<&'a str, String> {
    let is_reference = secret.expose().starts_with(SECRET_URN);
    if is_reference {
        Err(format!("`{option}` refers to a secret that Kubernetes has not provided"))
    } else {
        Ok(secret.expose())
    }
}
