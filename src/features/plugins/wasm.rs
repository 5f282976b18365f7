//! A plugin in WebAssembly as a middleware: what its verdicts and failures mean for a request.

use std::sync::Arc;

use ::http::StatusCode;
use pontoon_async_methods::async_methods;
use pontoon_config::machine;
use pontoon_http::held::{Lease, Purpose};
use pontoon_http::{Body, Exchange, ProxyError, Request, Response};
use pontoon_middleware::plugin::{OnFailure, answer_with_id, new_id};
use pontoon_middleware::{Middleware, Next, status_response, upstream_body_error};
use pontoon_settings::PluginSettings;
use pontoon_wasm::{Failure, Limits, LoadError, Module, Mount, Pool, Settings, Verdict};
use tracing::error;

use super::guests::{Guest, Instances, Usage};

struct Compiled {
    module: Module,
    envs: Vec<(String, String)>,
    mounts: Vec<Mount>,
    limits: Limits,
    fails_open: bool,
}

/// Compiles a plugin and opens its folders. It blocks, for seconds where the plugin is large.
pub(crate) fn compile(wasm: &[u8], settings: &PluginSettings) -> Result<Arc<dyn Guest>, LoadError> {
    let variable = |name: &String| (name.clone(), machine::variable(name).unwrap_or_default());
    Ok(Arc::new(Compiled {
        envs: settings.envs.iter().map(variable).collect(),
        mounts: settings
            .mounts
            .iter()
            .map(|mount| with_local_source(mount).parse())
            .collect::<Result<_, _>>()?,
        module: Module::compile(wasm)?,
        limits: Limits {
            call_time: settings.timeout.into(),
            memory_bytes: settings.max_memory_bytes,
            instances: settings.max_instances,
            queue: settings.max_queue,
            queue_time: settings.timeout.into(),
            body_bytes: settings.max_body_bytes,
        },
        fails_open: settings.on_failure == OnFailure::Open,
    }))
}

/// A mount, `SOURCE[:NAME][:ro]`, with the path at which this process finds its source.
fn with_local_source(mount: &str) -> String {
    let source = mount.split(':').next().unwrap_or_default();
    mount.replacen(source, &machine::path(source).to_string_lossy(), 1)
}

impl Guest for Compiled {
    fn instantiate(&self, middleware: &str, config: &[u8]) -> Arc<dyn Instances> {
        let settings = Settings {
            name: middleware.to_owned(),
            config: config.to_vec(),
            envs: self.envs.clone(),
            mounts: self.mounts.clone(),
            limits: self.limits,
            restores: self.fails_open,
        };
        let pool = Pool::new(&self.module, settings);
        Arc::new(Hosted { name: middleware.to_owned(), pool, fails_open: self.fails_open })
    }
}

struct Hosted {
    name: String,
    pool: Pool,
    fails_open: bool,
}

#[async_methods]
impl Middleware for Hosted {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let exchange = request.exchange().clone();
        let mut body = lend(request.take_body());
        let (parts, ..) = request.parts_mut();
        let memory = Lease::new(&exchange, Purpose::Required);
        let verdict =
            self.pool.handle_request(parts, &mut body, exchange.connection.remote, memory).await;
        request.replace_body(take_back(body));
        let session = match verdict.map_err(|failure| self.refusal(failure, &exchange)) {
            Ok(Verdict::Answer(response)) => return Ok(response.map(take_back)),
            Ok(Verdict::Next(session)) => Some(session),
            Err(Some(refusal)) => return refusal,
            Err(None) => None,
        };
        let result = next.run(request).await;
        let Some(session) = session else { return result };
        let mut response = result.unwrap_or_else(ProxyError::into_response).map(lend);
        let failure = session.handle_response(&mut response).await.err();
        let refusal = failure.and_then(|failure| self.refusal(failure, &exchange));
        refusal.unwrap_or_else(|| Ok(response.map(take_back)))
    }
}

impl Hosted {
    /// What the client gets after a failure; `None` where the request goes on without the plugin.
    fn refusal(
        &self,
        failure: Failure,
        exchange: &Exchange,
    ) -> Option<Result<Response, ProxyError>> {
        let passes = self.fails_open && matches!(failure, Failure::Busy | Failure::Trap(_));
        let refusal = match failure {
            Failure::Busy => Ok(status_response(StatusCode::SERVICE_UNAVAILABLE)),
            Failure::Exhausted(error) => Err(error.into()),
            Failure::RequestTooLarge => Ok(status_response(StatusCode::PAYLOAD_TOO_LARGE)),
            Failure::RequestBody(error) => Err(ProxyError::client_body(&error)),
            Failure::ResponseBody(error) => Err(upstream_body_error(exchange, &error)),
            Failure::ResponseTooLarge | Failure::Trap(_) => {
                let id = new_id();
                error!(middleware = self.name, id, error = failure.to_string(), "plugin failed");
                Ok(answer_with_id(StatusCode::INTERNAL_SERVER_ERROR, &id))
            }
        };
        (!passes).then_some(refusal)
    }
}

impl Instances for Hosted {
    fn usage(&self) -> Usage {
        let stats = self.pool.stats();
        Usage {
            middleware: self.name.clone(),
            calls: stats.calls,
            traps: stats.traps,
            refused: stats.refused,
            seconds: stats.time.as_secs_f64(),
            instances: stats.instances,
            memory_bytes: stats.memory_bytes,
        }
    }

    fn trim(&self) {
        self.pool.trim();
    }
}

fn lend(body: Body) -> pontoon_wasm::Body {
    match body {
        Body::Empty => pontoon_wasm::Body::default(),
        Body::Full(bytes) => pontoon_wasm::Body::Full(bytes),
        Body::Client(_) | Body::Stream(_) => pontoon_wasm::Body::Stream(Box::pin(body)),
    }
}

fn take_back(body: pontoon_wasm::Body) -> Body {
    match body {
        pontoon_wasm::Body::Full(bytes) => bytes.into(),
        pontoon_wasm::Body::Stream(stream) => Body::stream(stream),
    }
}
