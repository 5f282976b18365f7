//! `forwardAuth` with variables of nginx in its address, such as `https://$host/oauth2/auth`: the annotation `auth-url` of
//! ingress-nginx. Whom to ask is known with each request.

use std::sync::Arc;

use async_trait::async_trait;
use pontoon_http::{ProxyError, Request, Response, Template};
use pontoon_upstream::{Server, Transport};

use super::authenticator::Authenticator;
use super::{Closed, ForwardAuth, Gate};
use crate::{BuildError, Middleware, Next};

pub(super) struct Elsewhere {
    gate: Gate,
    address: Template,
    transport: Arc<Transport>,
    /// Keeps the connections from one request to the next, where the address has a host.
    _server: Option<Server>,
}

impl Elsewhere {
    pub(super) fn new(options: &ForwardAuth, name: &str) -> Result<Self, BuildError> {
        let transport = options.transport()?;
        Ok(Self {
            gate: options.gate(name)?,
            address: Template::new(&options.address),
            _server: Server::new(&options.address, false, true, transport.clone()).ok(),
            transport,
        })
    }
}

#[async_trait]
impl Middleware for Elsewhere {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        match Authenticator::new(&self.address.of(&request), self.transport.clone()) {
            Ok(authenticator) => self.gate.ask(&authenticator, request, next).await,
            Err(error) => Closed { reason: error.to_string() }.handle(request, next).await,
        }
    }
}
