//! Sablier's plugin: has the Sablier server start the instances behind a route, and shows its page until they are ready.

use std::sync::Arc;
use std::time::Duration;

use http::header::{CACHE_CONTROL, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use pontoon_async_methods::async_methods;
use pontoon_config::secret::Mark;
use pontoon_config::value;
use pontoon_http::{Failure, FailureKind, ProxyError, Request, Response, plain_text};
use pontoon_middleware::{BuildError, Middleware, Next, Shared, rewrite, status_response};
use pontoon_options::options;
use regex::Regex;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::endpoint::{Answer, Endpoint, Error};
use crate::special::Special::{self, Cosmetic};
use crate::{Adapter, Context, respond};

/// Beyond the time for which the server may block.
const TIMEOUT: Duration = Duration::from_secs(30);
const BLOCKING_DEFAULT: Duration = Duration::from_mins(1);
/// Before a client is sent back for a route that has no server yet: browsers give up after twenty redirects.
const REDIRECT_PAUSE: Duration = Duration::from_secs(1);
const KEEP_ALIVE_MIN: Duration = Duration::from_secs(1);
const POKES_MAX: usize = 8;

#[options]
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Options {
    #[default("http://sablier:10000".to_owned())]
    #[schemars(transform = Mark::Url)]
    sablier_url: String,
    names: Vec<String>,
    group: String,
    session_duration: String,
    keep_alive_interval: String,
    fail_open: bool,
    ignore_user_agent: Vec<String>,
    dynamic: Option<Dynamic>,
    blocking: Option<Blocking>,
    poke: Option<Poke>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
struct Dynamic {
    display_name: String,
    show_details: Option<bool>,
    theme: String,
    refresh_frequency: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Blocking {
    timeout: String,
}

#[derive(Deserialize, JsonSchema)]
struct Poke {}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Strategy {
    Dynamic,
    Blocking,
    Poke,
}

/// Durations stay text, since the server gets them as they are written.
fn duration(option: &'static str, text: &str) -> Result<Option<Duration>, BuildError> {
    let parsed = (!text.is_empty()).then(|| text.parse::<value::Duration>()).transpose();
    let parsed = parsed.map_err(|error| BuildError::option(option, error.to_string()))?;
    if text.contains('d') {
        return Err(BuildError::option(
            option,
            "Sablier does not accept days: write hours, such as `48h`",
        ));
    }
    Ok(parsed.and_then(value::Duration::positive))
}

const SPECIAL: &[Special] = &[Cosmetic(&["dynamic.*"])];

pub(crate) const ADAPTER: Adapter = Adapter::new::<Options>(build);

fn build(context: &Context<'_>) -> Result<Shared, BuildError> {
    let options: Options = context.options(SPECIAL)?;
    let mut query: Vec<(&str, &str)> = options
        .names
        .iter()
        .map(|name| ("names", name.trim()))
        .filter(|(_, name)| !name.is_empty())
        .collect();
    if query.is_empty() && options.group.is_empty() {
        return Err(BuildError::option("group", "is required, unless there are `names`"));
    }
    duration("sessionDuration", &options.session_duration)?;
    query.extend([("group", &*options.group), ("session_duration", &options.session_duration)]);
    let (strategy, path, timeout) = match (&options.dynamic, &options.blocking, &options.poke) {
        (Some(Dynamic { display_name, show_details, theme, refresh_frequency }), None, None) => {
            let refresh_frequency = context
                .cosmetic(duration("dynamic.refreshFrequency", refresh_frequency))
                .map_or("", |_| refresh_frequency.as_str());
            let name = if display_name.is_empty() { context.core.name } else { display_name };
            let details = show_details.map_or("", |shows| if shows { "true" } else { "false" });
            query.extend([
                ("display_name", name),
                ("theme", theme),
                ("refresh_frequency", refresh_frequency),
                ("show_details", details),
            ]);
            (Strategy::Dynamic, "dynamic", TIMEOUT)
        }
        (None, Some(Blocking { timeout }), None) => {
            query.push(("timeout", timeout));
            (
                Strategy::Blocking,
                "blocking",
                TIMEOUT + duration("blocking.timeout", timeout)?.unwrap_or(BLOCKING_DEFAULT),
            )
        }
        (None, None, Some(Poke {})) => (Strategy::Poke, "poke", TIMEOUT),
        _ => {
            return Err(BuildError::Other(
                "set exactly one of `dynamic`, `blocking` and `poke`".to_owned(),
            ));
        }
    };
    query.retain(|(_, value)| !value.is_empty());
    query.sort_by_key(|(name, _)| *name);
    let server = Endpoint::new("sablierUrl", &options.sablier_url, timeout)?;
    let target = server.below(&format!(
        "/api/strategies/{path}?{}",
        form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish()
    ));
    // Older versions take plain text, which need not be a valid expression.
    let agent = |text: &String| {
        rewrite::compile("ignoreUserAgent", text)
            .or_else(|_error| rewrite::compile("ignoreUserAgent", &regex::escape(text)))
    };
    Ok(Arc::new(Sablier {
        session: Arc::new(Session { middleware: context.core.name.to_owned(), server, target }),
        strategy,
        ignored_agents: options
            .ignore_user_agent
            .iter()
            .filter(|text| !text.is_empty())
            .map(agent)
            .collect::<Result<_, _>>()?,
        keep_alive: duration("keepAliveInterval", &options.keep_alive_interval)?
            .map(|interval| interval.max(KEEP_ALIVE_MIN)),
        fails_open: options.fail_open,
        pokes: Arc::new(Semaphore::new(POKES_MAX)),
    }))
}

struct Session {
    middleware: String,
    server: Endpoint,
    target: String,
}

impl Session {
    async fn request(&self) -> Result<Answer, Error> {
        self.server.get(&self.target, HeaderMap::new()).await
    }

    async fn renew(&self) {
        match self.request().await {
            Ok(answer) if answer.status().is_success() => {}
            Ok(answer) => respond::log_outage(&self.middleware, &self.server.failed(&answer)),
            Err(error) => respond::log_outage(&self.middleware, &error),
        }
    }
}

struct Sablier {
    session: Arc<Session>,
    strategy: Strategy,
    ignored_agents: Vec<Regex>,
    keep_alive: Option<Duration>,
    fails_open: bool,
    pokes: Arc<Semaphore>,
}

fn waiting_page(answer: Answer) -> Response {
    let (media_type, status) = (answer.headers().get(CONTENT_TYPE).cloned(), answer.status());
    let mut response = respond::page(
        if status.as_u16() < 400 { StatusCode::OK } else { status },
        media_type.unwrap_or(respond::HTML),
        answer.into_body(),
    );
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

fn has_no_server(result: &Result<Response, ProxyError>) -> bool {
    match result {
        Ok(response) => response
            .extensions()
            .get::<Failure>()
            .is_some_and(|failure| failure.kind == FailureKind::NoHealthyServer),
        Err(error) => matches!(error, ProxyError::NoServer),
    }
}

impl Sablier {
    /// Renews the session until the response, or the upgraded connection, has ended.
    async fn forward(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let Some(interval) = self.keep_alive else { return next.run(request).await };
        let session = self.session.clone();
        let renewing = AbortOnDropHandle::new(Handle::current().spawn(async move {
            loop {
                sleep(interval).await;
                session.renew().await;
            }
        }));
        Ok(pontoon_http::guarded(next.run(request).await?, renewing))
    }

    /// While many calls are in flight, one more would renew nothing.
    fn poke(&self) {
        let (Ok(permit), session) = (self.pokes.clone().try_acquire_owned(), self.session.clone())
        else {
            return;
        };
        Handle::current().spawn(async move {
            session.renew().await;
            drop(permit);
        });
    }
}

#[async_methods]
impl Middleware for Sablier {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let agent = request.headers().get(USER_AGENT).and_then(|agent| agent.to_str().ok());
        if agent
            .is_some_and(|agent| self.ignored_agents.iter().any(|pattern| pattern.is_match(agent)))
        {
            return Ok(plain_text(StatusCode::OK, "request with user agent ignored as configured"));
        }
        if self.strategy == Strategy::Poke {
            self.poke();
            return self.forward(request, next).await;
        }
        let Session { middleware, server, .. } = &*self.session;
        let (error, response) = match self.session.request().await {
            Ok(answer)
                if answer
                    .headers()
                    .get("x-sablier-session-status")
                    .is_some_and(|status| status == "ready") =>
            {
                let status = if request.method() == Method::GET {
                    StatusCode::FOUND
                } else {
                    StatusCode::TEMPORARY_REDIRECT
                };
                let target = respond::same_host(request.written_target());
                let result = self.forward(request, next).await;
                if !has_no_server(&result) {
                    return result;
                } else if self.strategy == Strategy::Dynamic {
                    return Ok(waiting_page(answer));
                }
                sleep(REDIRECT_PAUSE).await;
                return Ok(respond::redirect(status, &target));
            }
            Ok(answer) if answer.status().as_u16() < 400 => return Ok(waiting_page(answer)),
            Ok(answer) => (server.failed(&answer), waiting_page(answer)),
            Err(error) => (error, status_response(StatusCode::INTERNAL_SERVER_ERROR)),
        };
        let response = respond::outage(middleware, &error, response);
        if self.fails_open { next.run(request).await } else { Ok(response) }
    }
}
