//! Connects the built-in plugins to the core.

use std::sync::Arc;
use std::time::Duration;

use pontoon_async_methods::async_methods;
use pontoon_feature::{Context, Diagnostic, Feature, Severity, StartError, Subject};
use pontoon_middleware::plugin::Builder;
use pontoon_settings::Settings;

use crate::Adapters;

#[async_methods]
impl Feature for Adapters {
    fn middlewares(self: Arc<Self>) -> Option<Arc<dyn Builder>> {
        Some(self)
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        if !self.declared.is_empty() {
            self.streams.start(&context.replica, &context.tasks).await;
        }
        Ok(())
    }

    fn problems(&self) -> Vec<Diagnostic> {
        let problem = |(middleware, error)| Diagnostic {
            severity: Severity::Bad,
            kind: "crowdsec",
            title: format!("{middleware} cannot fetch decisions from CrowdSec"),
            subject: Subject::Middleware(middleware),
            detail: format!("{error}. After `updateMaxFailure` intervals it rejects all clients."),
            hint: "Check that the leader reaches CrowdSec, and that `cscli bouncers list` has the key.",
            grace: Duration::ZERO,
        };
        self.streams.errors().into_iter().map(problem).collect()
    }
}
