//! Registers the features that the core does not import: the AI gateway, the firewall and plugins.

use std::sync::Arc;

use crate::ai::body::MODEL_READER;
use crate::ai::gateway::Gateway;
use crate::ai::middleware::Middlewares;
use crate::ai::service::Services;
use crate::base::task::Group;
use crate::control::documents::Store;
use crate::middleware::plugin::Registry;
use crate::plugins::{self, Loader, Plugins};
use crate::router::ModelReader;
use crate::service::ai::Builder as AiBuilder;
use crate::startup::Startup;

/// The state of those features on this peer.
pub(super) struct Extensions {
    pub(super) gateway: Arc<Gateway>,
    plugins: Plugins,
}

impl Extensions {
    pub(super) const MODEL_READER: ModelReader = MODEL_READER;

    /// Knows all names, which is enough to check a configuration. Loads no plugin.
    pub(super) fn new(startup: &Startup) -> Self {
        let gateway = Arc::<Gateway>::default();
        let plugins = Plugins::new(startup, vec![Arc::new(Middlewares(gateway.clone()))]);
        Self { gateway, plugins }
    }

    /// Loads plugins and rule sets, and starts the exchange with other peers in `tasks`.
    pub(super) async fn start(
        &self,
        startup: &Startup,
        store: &Store,
        tasks: &Group,
    ) -> Result<Arc<Loader>, plugins::Error> {
        crate::ai::peers::start(&self.gateway, startup, store, tasks);
        Loader::start(self.plugins.clone(), startup, store, tasks).await
    }

    pub(super) fn registry(&self) -> Arc<Registry> {
        self.plugins.registry.clone()
    }

    pub(super) fn ai_services(&self) -> Arc<dyn AiBuilder> {
        Arc::new(Services(self.gateway.clone()))
    }
}
