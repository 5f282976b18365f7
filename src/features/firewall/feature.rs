//! Connects the firewall to the core.

use std::sync::Arc;

use pontoon_artifacts::Slot;
use pontoon_async_methods::async_methods;
use pontoon_feature::api::Route;
use pontoon_feature::{Context, Feature, StartError};
use pontoon_middleware::plugin::Builder;
use pontoon_settings::Settings;

use crate::{Firewalls, api, rule_set};

#[async_methods]
impl Feature for Firewalls {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(self)
    }

    fn check(&self, _: &Settings) -> Vec<String> {
        match &**self.rule_set.load() {
            Err(error) if self.has_local_rules => vec![error.clone()],
            _ => Vec::new(),
        }
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        if let Some(cluster) = context.replica.cluster() {
            api::serve_peers(&self, cluster);
        }
        if self.has_local_rules {
            self.log_rule_set();
            return Ok(());
        }
        let registry = context.registry.clone();
        let activate = move |loaded| self.activate(loaded, &registry);
        context.artifacts.follow(Slot::RULE_SET, &context.tasks, rule_set::unpack, activate).await;
        Ok(())
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }
}
