//! Registers the features that the core does not import: the AI gateway, the firewall and plugins.

use std::sync::Arc;
use std::time::Duration;

use pontoon_acme::GoogleIdentity;
use pontoon_ai::body::MODEL_READER;
use pontoon_ai::gateway::{Gateway, TokenSource};
use pontoon_ai::middleware::Middlewares;
use pontoon_ai::service::Services;
use pontoon_base::task::Group;
use pontoon_control::documents::Store;
use pontoon_middleware::plugin::Registry;
use pontoon_middleware::plugin::distributed_rate_limit::DistributedRateLimit;
use pontoon_plugins::{self as plugins, Loader, Plugins};
use pontoon_router::ModelReader;
use pontoon_service::ai::Builder as AiBuilder;
use pontoon_startup::Startup;

const GOOGLE_TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// Vertex AI uses the login of Google's DNS provider, which the AI gateway may not import.
fn google_credentials() -> Result<TokenSource, String> {
    let identity = Arc::new(GoogleIdentity::of_process(GOOGLE_TOKEN_TIMEOUT)?);
    Ok(Arc::new(move || {
        let identity = identity.clone();
        Box::pin(async move { identity.token().await })
    }))
}

/// The state of those features on this peer.
pub(super) struct Extensions {
    pub(super) gateway: Arc<Gateway>,
    plugins: Plugins,
}

impl Extensions {
    pub(super) const MODEL_READER: ModelReader = MODEL_READER;

    /// Knows all names, which is enough to check a configuration. Loads no plugin.
    pub(super) fn new(startup: &Startup) -> Self {
        let gateway = Arc::new(Gateway::new(google_credentials));
        let plugins = Plugins::new(
            startup,
            vec![Arc::new(Middlewares(gateway.clone())), Arc::new(DistributedRateLimit)],
        );
        Self { gateway, plugins }
    }

    /// Loads plugins and rule sets, and starts the exchange with other peers in `tasks`.
    pub(super) async fn start(
        &self,
        startup: &Startup,
        store: &Store,
        tasks: &Group,
    ) -> Result<Arc<Loader>, plugins::Error> {
        pontoon_ai::peers::start(&self.gateway, startup, store, tasks);
        Loader::start(self.plugins.clone(), startup, store, tasks).await
    }

    pub(super) fn registry(&self) -> Arc<Registry> {
        self.plugins.registry.clone()
    }

    pub(super) fn ai_services(&self) -> Arc<dyn AiBuilder> {
        Arc::new(Services(self.gateway.clone()))
    }
}
