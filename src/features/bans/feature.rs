//! Connects bans to the core.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Diagnostic, Feature, StartError};
use pontoon_middleware::plugin::Builder;
use pontoon_settings::Settings;

use crate::{Bans, Middlewares, api, exempt, trusted_proxies};

#[async_methods]
impl Feature for Bans {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(Arc::new(Middlewares(self)))
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        self.start_sharing(&context.replica, &context.tasks).await;
        Ok(())
    }

    fn reload(&self, settings: &Settings) {
        self.proxies.store(Arc::new(exempt(&trusted_proxies(settings))));
        for senders in self.all_senders() {
            senders.forget();
        }
    }

    fn problems(&self) -> Vec<Diagnostic> {
        self.all_senders().iter().filter_map(|senders| senders.problem()).collect()
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }
}
