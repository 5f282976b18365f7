//! A middleware whose refusals are written in the format of its client.

use std::any::Any;
use std::sync::Arc;

use pontoon_ai_formats::Failure;
use pontoon_async_methods::async_methods;
use pontoon_http::{Exchange, Needs, ProxyError, Request, Response};
use pontoon_middleware::{BuildContext, Middleware, Next, Shared};

use super::resource::Resource;
use crate::body;
use crate::caller::Caller;
use crate::gateway::Gateway;
use crate::statistics::{Kind, Labels, Sample};

#[derive(Debug, thiserror::Error)]
pub enum Halt {
    #[error(transparent)]
    Refused(#[from] Failure),
    #[error(transparent)]
    Failed(#[from] ProxyError),
}

pub trait Step: Send + Sync + Sized + 'static {
    fn run(
        &self,
        request: Request,
        next: Next<'_>,
    ) -> impl Future<Output = Result<Response, Halt>> + Send;

    fn resource(&self) -> Option<&Resource> {
        None
    }

    /// See [`Middleware::needs`].
    fn needs(&self) -> Needs {
        Needs::NONE
    }

    fn shared(self) -> Shared {
        Arc::new(Adapter(self))
    }
}

struct Adapter<S>(S);

#[async_methods]
impl<S: Step> Middleware for Adapter<S> {
    fn needs(&self) -> Needs {
        self.0.needs()
    }

    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let dialect = body::dialect(&request);
        self.0.run(request, next).await.or_else(|halt| match halt {
            Halt::Refused(failure) => Ok(body::refusal(dialect, failure)),
            Halt::Failed(error) => Err(error),
        })
    }

    fn annotation(&self) -> Option<&dyn Any> {
        Some(self.0.resource()?)
    }
}

/// What a middleware of the gateway is built with.
pub struct Context<'a> {
    pub core: &'a BuildContext<'a>,
    pub gateway: &'a Arc<Gateway>,
}

/// One middleware within the gateway.
#[derive(Clone)]
pub(super) struct Place {
    pub(super) name: Arc<str>,
    pub(super) gateway: Arc<Gateway>,
}

impl Place {
    pub(super) fn of(context: &Context<'_>) -> Self {
        Self { name: context.core.name.into(), gateway: context.gateway.clone() }
    }

    pub(super) fn counter(&self, kind: Kind, exchange: &Exchange, model: &str) -> Counter {
        let key = Caller::of(exchange).name().unwrap_or_default();
        Counter {
            gateway: self.gateway.clone(),
            labels: Labels {
                kind,
                model: model.to_owned(),
                target: self.name.clone(),
                key,
                ..Labels::default()
            },
        }
    }
}

/// Counts what a middleware does with one request.
pub(super) struct Counter {
    gateway: Arc<Gateway>,
    pub(super) labels: Labels,
}

impl Counter {
    pub(super) fn count(&self, action: &'static str, outcome: &str) {
        self.gateway.statistics.count(
            Labels { operation: action, outcome: outcome.to_owned(), ..self.labels.clone() },
            &Sample::default(),
        );
    }
}
