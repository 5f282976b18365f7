//! `forwardAuth` with nginx variables in its address, such as `https://$host/oauth2/auth`, for the annotation `auth-url` of
//! ingress-nginx. The address is expanded for each request.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, Template};
use pontoon_upstream::Transport;
use pontoon_upstream::outbound::Client;

use super::authenticator::Authenticator;
use super::{Closed, ForwardAuth, Gate};
use crate::{BuildContext, BuildError, Middleware, Next};

pub(super) struct TemplatedAddress {
    gate: Gate,
    address: Template,
    transport: Arc<Transport>,
    /// Keeps the connections from one request to the next, where the address has a host.
    _client: Option<Client>,
}

impl TemplatedAddress {
    pub(super) fn new(
        options: &ForwardAuth,
        context: &BuildContext<'_>,
    ) -> Result<Self, BuildError> {
        let transport = options.transport(context)?;
        Ok(Self {
            gate: options.gate(context.name)?,
            address: Template::new(&options.address),
            _client: Client::with_transport(&options.address, transport.clone()).ok(),
            transport,
        })
    }
}

#[async_methods]
impl Middleware for TemplatedAddress {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        match Authenticator::new(&self.address.expand(&request), self.transport.clone(), None) {
            Ok(authenticator) => self.gate.authenticate(&authenticator, request, next).await,
            Err(error) => Closed { reason: error.to_string() }.handle(request, next).await,
        }
    }
}
