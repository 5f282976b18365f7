//! Connects the AI gateway to the core.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Diagnostic, Feature, StartError};
use pontoon_middleware::plugin::Builder;
use pontoon_observe::family::Family;
use pontoon_settings::Settings;

use crate::gateway::Gateway;
use crate::middleware::Middlewares;
use crate::{api, peers};

#[async_methods]
impl Feature for Gateway {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(Arc::new(Middlewares(self)))
    }

    async fn start(
        self: Arc<Self>,
        settings: &Settings,
        context: &Context,
    ) -> Result<(), StartError> {
        peers::start(&self, settings, &context.replica, &context.tasks);
        Ok(())
    }

    fn reload(&self, settings: &Settings) {
        peers::set_limits(settings);
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }

    fn problems(&self) -> Vec<Diagnostic> {
        [self.targets.problems(), self.unpriced.problems(), self.cache.problems()]
            .into_iter()
            .flatten()
            .collect()
    }

    fn metrics(&self) -> Vec<Family> {
        self.statistics.families()
    }
}
