//! Connects logins to the core.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Feature, StartError};
use pontoon_middleware::plugin::Builder;
use pontoon_observe::family::Family;
use pontoon_settings::Settings;

use crate::{Logins, Middlewares, api};

#[async_methods]
impl Feature for Logins {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(Arc::new(Middlewares(self)))
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        self.node.get_or_init(|| context.lag.clone());
        Ok(())
    }

    fn metrics(&self) -> Vec<Family> {
        self.registry.metrics()
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }
}
