//! `plugin`: a middleware by its name in the registry. The firewall comes first, then loaded ones, then those of the AI gateway.
//!
//! Traefik v3: plugins. Differs: plugins in Go source (Yaegi) do not run. A plugin that cannot be loaded costs only the routers
//! that use it, and they answer 503: a disabled router would leave its requests to one without that guard.

mod config;
pub(crate) mod firewall;
pub(crate) mod guests;
pub(super) mod hub;
mod on_failure;
#[cfg(feature = "wasm")]
pub(crate) mod wasm;

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::StatusCode;
use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use self::firewall::Firewalls;
use self::guests::Guests;
use self::on_failure::OnFailure;
use super::{
    Build, BuildContext, BuildError, Middleware, Next, Shared, status_response, status_text,
};
use crate::ai::credentials;
use crate::ai::gateway::Gateway;
use crate::http::{ProxyError, Request, Response, plain_text};

pub(crate) use config::SECRETS;

/// Options of `plugin`: those of the plugin under its name, exactly one.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub(crate) struct Plugin(pub(crate) BTreeMap<String, Value>);

/// What `plugin` can name. The control plane fills it; compiling only reads it.
#[derive(Default)]
pub(crate) struct Registry {
    pub(crate) firewalls: Firewalls,
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) guests: Guests,
    generation: watch::Sender<u64>,
}

impl Registry {
    /// Has all `plugin` middlewares built anew: something was loaded, or cannot be.
    pub(crate) fn note_change(&self) {
        self.generation.send_modify(|generation| *generation += 1);
    }

    pub(crate) fn generation(&self) -> u64 {
        *self.generation.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }
}

impl Plugin {
    /// Its one plugin, and the options of that with their secrets.
    fn only(&self) -> Result<(&String, Value), BuildError> {
        let mut named = self.named();
        let (Some((name, options)), None) = (named.next(), named.next()) else {
            let text =
                "plugin: invalid configuration: no configuration or too many plugin definition";
            return Err(BuildError::Other(text.to_owned()));
        };
        let mut options = options.clone();
        if let Some(secrets) = self.0.get(SECRETS) {
            config::reveal(&mut options, secrets);
        }
        Ok((name, options))
    }

    /// The plugins that it names, with their options.
    pub(crate) fn named(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.0.iter().filter(|(name, _)| *name != SECRETS)
    }
}

impl Build for Plugin {
    const SPAN: Option<&'static str> = Some("Plugin");

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let (name, options) = self.only()?;
        if let Some(name) = credentials::plugin(name).filter(|_| !context.plugins.guests.has(name))
        {
            return hub::build(name, &options, context);
        }
        match name.as_str() {
            firewall::NAME => context.plugins.firewalls.build(&options, context),
            _ => context.plugins.guests.build(
                name,
                config::for_guest(options, context.name),
                context,
            ),
        }
    }
}

/// Stands where a plugin or a rule set is not there, or is switched off.
struct Absent(OnFailure);

impl Absent {
    fn shared(on_failure: OnFailure) -> Shared {
        Arc::new(Self(on_failure))
    }
}

#[async_trait]
impl Middleware for Absent {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        match self.0 {
            OnFailure::Closed => Ok(status_response(StatusCode::SERVICE_UNAVAILABLE)),
            OnFailure::Open => next.run(request).await,
        }
    }
}

/// What a client can quote, and an operator look up.
fn new_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// An answer that says no more than its status and its id.
fn answer_with_id(status: StatusCode, id: &str) -> Response {
    let mut response = plain_text(status, format!("{}\nid: {id}\n", status_text(status)));
    if let Ok(id) = id.parse() {
        response.headers_mut().insert("pontoon-id", id);
    }
    response
}
