//! Adapters that make services of other handlers: internal endpoints, and services with their own middlewares.

use std::any::Any;
use std::sync::Arc;

use async_trait::async_trait;
use pontoon_http::{Handler, ProxyError, Request, Response, SharedHandler};

use super::health::Checker;
use super::{HealthCheckDisabled, ServerStatus, Service, State};

/// An internal endpoint as a service.
pub struct Endpoint(pub SharedHandler);

#[async_trait]
impl Handler for Endpoint {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        self.0.handle(request).await
    }
}

impl Service for Endpoint {
    fn up(&self) -> bool {
        true
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        Ok(())
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

/// A service whose requests first pass its own middlewares.
pub struct WithMiddlewares<H> {
    /// Ends at `service`.
    pub handler: H,
    pub service: Arc<dyn Service>,
}

#[async_trait]
impl<H: Handler> Handler for WithMiddlewares<H> {
    fn has_guard(&self) -> bool {
        self.handler.has_guard()
    }

    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        self.handler.handle(request).await
    }
}

impl<H: Handler + 'static> Service for WithMiddlewares<H> {
    fn up(&self) -> bool {
        self.service.up()
    }

    fn reports_health(&self) -> Result<(), HealthCheckDisabled> {
        self.service.reports_health()
    }

    fn has_server(&self, matches: &dyn Fn(&pontoon_upstream::Server) -> bool) -> bool {
        self.service.has_server(matches)
    }

    fn server_statuses(&self) -> Vec<ServerStatus> {
        self.service.server_statuses()
    }

    fn session_counts(&self) -> Option<Vec<(Arc<str>, usize)>> {
        self.service.session_counts()
    }

    fn has_queue(&self) -> bool {
        self.service.has_queue()
    }

    fn set_server_state(&self, server: &str, state: State) {
        self.service.set_server_state(server, state);
    }

    fn checkers(&self) -> Vec<Arc<Checker>> {
        self.service.checkers()
    }

    fn paths(&self) -> Option<Arc<dyn crate::endpoints::Paths>> {
        self.service.paths()
    }

    fn warnings(&self) -> &[String] {
        self.service.warnings()
    }

    fn as_any(&self) -> &dyn Any {
        self.service.as_any()
    }
}
