//! `plugin`: a middleware that is looked up by name in the registry, which is filled at startup.
//!
//! Traefik v3: plugins. Differs: plugins in Go source (Yaegi) run only if they are built in. A plugin that cannot be loaded
//! affects only the routers that use it, which respond with 503.

pub mod config;
pub mod distributed_rate_limit;
pub mod hub_names;
mod on_failure;

use std::collections::BTreeMap;
use std::sync::Arc;

use ::http::StatusCode;
use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_config::decode::nearest_of;
use pontoon_config::secret::{Mark, Shape};
use pontoon_http::{ProxyError, Request, Response, plain_text};
use schemars::Schema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use super::ban::Ban;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, status_text, unavailable};

pub use config::SECRETS;

pub use on_failure::OnFailure;

/// Runs one built-in or WebAssembly plugin: the key is its name, and the value its options.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
#[schemars(transform = Mark::Plugins)]
pub struct Plugin(pub BTreeMap<String, Value>);

/// Builds the middlewares of one family of plugins, such as the firewall.
pub trait Builder: Send + Sync {
    /// The names that it builds, for suggestions after a typo.
    fn names(&self) -> Vec<String>;

    /// Returns `None` if `name` belongs to another builder.
    fn build(
        &self,
        name: &str,
        options: &Value,
        context: &BuildContext<'_>,
    ) -> Option<Result<Shared, BuildError>>;

    /// The schema of the options of one of its names. Without one, the API treats every option as a secret.
    fn schema(&self, _name: &str) -> Option<Schema> {
        None
    }

    /// The clients that the plugin with this name admits.
    fn access(&self, _name: &str) -> Access {
        Access::Identified
    }

    /// Builds the middleware `ban`, if this is its builder.
    fn build_ban(&self, _: &Ban, _: &BuildContext<'_>) -> Option<Result<Shared, BuildError>> {
        None
    }

    /// Updates what its middlewares read from replicated state. It runs before this peer reports a revision as active,
    /// so it must be quick when that state is unchanged.
    fn catch_up(&self) {}
}

/// The available plugins. The control plane fills it; compilation only reads it.
#[derive(Default)]
pub struct Registry {
    builders: Vec<Arc<dyn Builder>>,
    generation: watch::Sender<u64>,
    /// By the names that the builders list.
    shapes: Mutex<BTreeMap<String, Arc<Shape>>>,
}

impl Registry {
    /// If two builders know a name, the earlier one builds it.
    pub fn new(builders: Vec<Arc<dyn Builder>>) -> Self {
        Self { builders, ..Self::default() }
    }

    pub(super) fn build_ban(
        &self,
        options: &Ban,
        context: &BuildContext<'_>,
    ) -> Result<Shared, BuildError> {
        let built = self.builders.iter().find_map(|builder| builder.build_ban(options, context));
        built.unwrap_or_else(|| Err(BuildError::option("ban", "this binary has no bans")))
    }

    fn entries(&self) -> impl Iterator<Item = (String, &Arc<dyn Builder>)> {
        self.builders
            .iter()
            .flat_map(|builder| builder.names().into_iter().map(move |name| (name, builder)))
    }

    /// Labels may have lost the case of a name.
    fn find(&self, name: &str) -> Option<(String, &Arc<dyn Builder>)> {
        let exact = self.entries().find(|(known, _)| known == name);
        exact.or_else(|| self.entries().find(|(known, _)| known.eq_ignore_ascii_case(name)))
    }

    pub(super) fn access(&self, name: &str) -> Access {
        self.find(name).map_or(Access::Identified, |(_, builder)| builder.access(name))
    }

    /// The schema of each plugin's options, where it has one.
    pub fn schemas(&self) -> BTreeMap<String, Option<Schema>> {
        let mut schemas = BTreeMap::new();
        for (name, builder) in self.entries() {
            schemas.entry(name).or_insert_with_key(|name| builder.schema(name));
        }
        schemas
    }

    /// Where the options of the plugin `name` hold secrets, if that is known.
    pub fn shape(&self, name: &str) -> Option<Arc<Shape>> {
        let (name, builder) = self.find(name)?;
        let mut shapes = self.shapes.lock();
        if !shapes.contains_key(&name) {
            shapes.insert(name.clone(), Arc::new(Shape::new(&builder.schema(&name)?)));
        }
        shapes.get(&name).cloned()
    }

    fn unknown(&self, name: &str) -> BuildError {
        let known: Vec<_> = self.entries().map(|(name, _)| name).collect();
        let nearest = nearest_of(name, known.iter().map(String::as_str));
        let hint = nearest.map_or_default(|known| format!("; did you mean `{known}`?"));
        BuildError::Other(format!("plugin: unknown plugin type: {name}{hint}"))
    }

    /// Calls [`Builder::catch_up`] of all builders.
    pub fn catch_up(&self) {
        self.builders.iter().for_each(|builder| builder.catch_up());
    }

    /// Forces a rebuild of all `plugin` middlewares, after a load has succeeded or failed.
    pub fn note_change(&self) {
        self.generation.send_modify(|generation| *generation += 1);
    }

    pub fn generation(&self) -> u64 {
        *self.generation.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<u64> {
        self.generation.subscribe()
    }
}

impl Plugin {
    /// Its one plugin, and the options of that with their secrets.
    pub fn only(&self) -> Result<(&String, Value), BuildError> {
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
    pub fn named(&self) -> impl Iterator<Item = (&String, &Value)> {
        self.0.iter().filter(|(name, _)| *name != SECRETS)
    }
}

impl Build for Plugin {
    const SPAN: Option<&'static str> = Some("Plugin");

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let (name, options) = self.only()?;
        let mut builders = context.plugins.builders.iter();
        let built = builders.find_map(|builder| builder.build(name, &options, context));
        built.unwrap_or_else(|| Err(context.plugins.unknown(name)))
    }
}

/// Replaces a plugin or rule set that is missing or disabled.
pub struct Absent(OnFailure);

impl Absent {
    pub fn shared(on_failure: OnFailure) -> Shared {
        Arc::new(Self(on_failure))
    }
}

#[async_methods]
impl Middleware for Absent {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        match self.0 {
            OnFailure::Closed => Ok(unavailable("the router has a plugin that is not loaded")),
            OnFailure::Open => next.run(request).await,
        }
    }
}

/// An ID that a client can quote and an operator can look up.
pub fn new_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// A response that reveals only its status and ID.
pub fn answer_with_id(status: StatusCode, id: &str) -> Response {
    let mut response = plain_text(status, format!("{}\nid: {id}\n", status_text(status)));
    if let Ok(id) = id.parse() {
        response.headers_mut().insert("pontoon-id", id);
    }
    response
}
