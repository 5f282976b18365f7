//! Receives requests for Pontoon's own endpoints. Only the body is read on the data plane's core; the control plane does the
//! rest.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body::Body as _;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use pontoon_async_methods::async_methods;
use pontoon_feature::api::WriteKey;
use pontoon_feature::api::problem::Problem;
use pontoon_http::identity::{Authenticator, Identity, Scheme};
use pontoon_http::{Body, Exchange, Handler, ProxyError, Request, Response};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::guesses::Guesses;
use super::idempotency;
use super::large_bodies::{check_size, spool, timed_out, too_large, unreadable};
use super::list::Query;
use super::login_roles::reject_limited_token;
use super::mask::Masker;
use super::parts::{ApiRequest, ApiState, Caller, Parts, RequestHead, interrupted};
use super::placeholders::Placeholders;
use super::route::{Routes, Row, Target};
use super::tokens::{self, Tokens};

/// Longest wait for a body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Bodies of writes at once, as large as they may be, in [`WRITE_UNIT`]; further writes are answered 429.
const WRITE_UNITS: usize = 128;
const WRITE_UNIT: usize = 1 << 20;
/// Other calls at once.
const READS_MAX: usize = 64;
const DIGEST_INTERVAL: Duration = Duration::from_secs(2);
/// Watches at once.
const WATCHES_MAX: usize = 64;

/// Tells a local command that its change is lost when the process exits.
pub const VOLATILE: &str = "pontoon-volatile";
/// Asks that the token of a local command also decides what it may read, if the API is open on [`USUAL_PORT`] too.
pub const AS_TOKEN: &str = "pontoon-as-token";
/// Where commands look for the API if they have no socket.
const USUAL_PORT: u16 = 8080;

/// Answers the calls. Clones share everything.
#[derive(Clone)]
pub struct NativeApi(Arc<ApiState>);

/// Marks a request of the user that this process runs as, or of root: it has the role `admin` without a token.
#[derive(Clone, Copy)]
pub struct Owner;

/// Why the calls cannot be offered.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("api.tokenFile")]
    Tokens(#[source] tokens::Error),
    #[error("api.writable needs api.tokenFile: `pontoon token NAME` generates a token")]
    NoTokens,
}

/// Why a token file cannot be used.
pub fn check_tokens(path: &Path) -> Result<(), Error> {
    tokens::check_file(path).map_err(Error::Tokens)
}

impl NativeApi {
    pub fn new(parts: Parts) -> Result<Self, Error> {
        let tokens = parts.token_file.as_deref().map(Tokens::open);
        let tokens = tokens.transpose().map_err(Error::Tokens)?;
        if parts.writable == Some(true)
            && tokens.is_none()
            && parts.login_roles.is_none()
            && parts.store.cluster().is_none()
        {
            return Err(Error::NoTokens);
        }
        let semaphore = |permits| Arc::new(Semaphore::new(permits));
        let (writes, reads) = (semaphore(WRITE_UNITS), semaphore(READS_MAX));
        let watches = semaphore(WATCHES_MAX);
        let inner = Arc::new(ApiState {
            placeholders: Placeholders::new(parts.store.cluster()),
            guesses: Guesses::default(),
            routes: Routes::new(parts.features.all.iter().flat_map(|it| it.clone().routes())),
            optimistic_write: Semaphore::new(1),
            server_write: Semaphore::new(1),
            parts,
            tokens,
            replicated_tokens: Default::default(),
            writes,
            reads,
            watches,
            summary: super::summary::cache::Shared::default(),
        });
        inner.parts.diagnosis.add_api(&inner);
        drop(inner.parts.control.spawn(share_token_digest(Arc::downgrade(&inner))));
        Ok(Self(inner))
    }

    /// The masker for a caller. Blocks.
    pub(super) fn masker(
        &self,
        headers: &HeaderMap,
        login: Option<&Identity>,
        is_owner: bool,
    ) -> Masker {
        self.0.masker(if is_owner && !self.reads_as_token(headers) {
            Some(tokens::Role::Admin)
        } else {
            self.0.role(headers, login)
        })
    }

    pub(super) fn login(&self, exchange: &Exchange) -> Option<Arc<Identity>> {
        self.0.parts.login_roles.as_ref()?.find(exchange)
    }

    pub(super) fn handles(&self, method: &Method, segments: &[&str]) -> bool {
        self.0.routes.covers(method, segments)
    }

    async fn call(&self, request: Request) -> Result<Response, Problem> {
        let path = request.uri().path();
        let inside = path.strip_prefix(self.0.parts.base_path.as_str()).unwrap_or(path);
        let (call, values) = self.0.routes.find(request.method(), inside)?;
        let query = Query::parse(request.uri().query().unwrap_or_default());
        if call.callers.write() {
            check_parameters(&call, &query)?;
        }
        let (parts, body, exchange) = request.into_parts();
        if call.is_probe {
            return self.0.ready();
        }
        let (inner, headers) = (self.0.clone(), parts.headers.clone());
        let control = &self.0.parts.control;
        let is_owner =
            parts.extensions.get::<Owner>().is_some() && self.acts_as_owner(&call, &headers)?;
        let is_volatile = is_owner
            && call.needs_data_dir()
            && self.0.parts.store.cluster().is_none()
            && query.get("dryRun") != Some("true");
        let login = self.login(&exchange);
        let own_login = login.clone();
        let requirement = call.requirement(&values, &query);
        if matches!(requirement, tokens::Requirement::Unlimited) {
            reject_limited_token(&exchange)?;
        }
        let identified = control.spawn_blocking(move || {
            if is_owner {
                let author = format!("local user on {}", inner.parts.name);
                return Ok((author, Caller::Owner, Some(tokens::Role::Admin), None));
            }
            if let Some(token) = inner.authorize_limited(call.callers, &requirement, &headers)? {
                return Ok((token.name.to_string(), Caller::Token, None, token.limits));
            }
            let role = inner.role(&headers, own_login.as_deref());
            inner
                .authorize(call.callers, &headers, own_login.as_deref())
                .map(|(author, caller)| (author, caller, role, None))
        });
        let (author, caller, role, limits) = identified.await.map_err(|_error| interrupted())??;
        let announced = body.size_hint().exact().and_then(|size| usize::try_from(size).ok());
        let permit = permit(&self.0, &call, announced)?;
        // A body that is announced and does not come would hold the place of a call that needs none.
        let (body, spooled) = match parts.method {
            Method::GET | Method::HEAD => (Bytes::new(), None),
            _ if call.is_spooled => {
                let directory = self.0.cluster()?.data_dir().to_owned();
                let (file, digest) = spool(body, call.body_bytes_max, directory, control).await?;
                (digest, Some(file))
            }
            _ => (gather(body, call.body_bytes_max).await?, None),
        };
        if call.callers.write() {
            self.0.parts.store.await_first_level(self.0.parts.timeout).await;
        }
        let (headers, client) = (parts.headers, exchange.client());
        let key = WriteKey::default();
        let head = RequestHead { headers, query, author, key, caller, client, role, login, limits };
        let asked = ApiRequest { head, body, spooled, values, permit };
        let work = dispatch(self.0.clone(), call, asked);
        let mut response = control.spawn(work).await.map_err(|_error| interrupted())??;
        if is_volatile {
            response.headers_mut().insert(VOLATILE, HeaderValue::from_static("true"));
        }
        Ok(response)
    }

    /// False if the owner's token decides instead, so that its name, role and limits apply as on a port.
    fn acts_as_owner(&self, call: &Row, headers: &HeaderMap) -> Result<bool, Problem> {
        let only_reads = !call.callers.write() && call.callers.role() <= Some(tokens::Role::Read);
        if call.is_for_owner || (only_reads && !self.reads_as_token(headers)) {
            return Ok(true);
        }
        if call.callers.write() && self.0.parts.writable == Some(false) {
            let detail = "this peer does not accept writes: `api.writable` is false; remove that option, and run `pontoon reload`";
            return Err(Problem::new(StatusCode::FORBIDDEN, detail));
        }
        Ok(!tokens::is_offered(headers))
    }

    /// Commands of 0.3.0 sent a token to the usual port if it had the API, and otherwise read everything on the socket.
    /// Scripts may rely on either result.
    fn reads_as_token(&self, headers: &HeaderMap) -> bool {
        let startup = self.0.parts.features.startup.borrow();
        headers.contains_key(AS_TOKEN)
            && startup.api.as_ref().is_some_and(|api| api.insecure)
            && startup.entry_points.get("traefik").is_some_and(|it| it.port() == Some(USUAL_PORT))
    }
}

/// Runs on the control plane, because the digest of a large body takes long.
async fn dispatch(
    state: Arc<ApiState>,
    call: Row,
    mut request: ApiRequest,
) -> Result<Response, Problem> {
    if call.callers.write() && !call.writes_document() {
        let cluster = state.parts.store.cluster();
        request.head.key = idempotency::write_key(cluster, &call.name(), &request)?;
    }
    match call.target {
        Target::Core(work) => work(state, request).await,
        Target::Feature(handler) => state.call_feature(handler, request).await,
    }
}

/// Lets the other peers compare their token files with this one's.
async fn share_token_digest(inner: Weak<ApiState>) {
    while let Some(inner) = inner.upgrade().filter(|it| !it.parts.superseded.is_cancelled()) {
        let share = move || {
            let problems = inner.parts.peer_problems.as_ref()?;
            problems.set_token_digest(inner.tokens.as_ref().map(Tokens::digest));
            Some(())
        };
        if !matches!(tokio::task::spawn_blocking(share).await, Ok(Some(()))) {
            return;
        }
        tokio::time::sleep(DIGEST_INTERVAL).await;
    }
}

#[async_methods]
impl Handler for NativeApi {
    async fn handle(&self, request: Request) -> Result<Response, ProxyError> {
        let head_only = request.method() == Method::HEAD;
        let mut response = self.call(request).await.unwrap_or_else(Problem::into_response);
        if head_only {
            *response.body_mut() = Body::Empty;
        }
        Ok(response)
    }
}

#[async_methods]
impl Authenticator for NativeApi {
    /// A token replaces only the login of `api.login`. Any other one is a second check, which the operator has put in front.
    async fn authenticate(
        &self,
        middleware: &Arc<str>,
        headers: &HeaderMap,
    ) -> Option<Arc<Identity>> {
        self.0.parts.login_roles.as_ref().filter(|roles| roles.is_for(middleware))?;
        let (inner, headers) = (self.0.clone(), headers.clone());
        let token =
            self.0.parts.control.spawn_blocking(move || inner.token(&headers)).await.ok()??;
        let scheme = Scheme::ApiToken { is_limited: token.limits.is_some() };
        Some(Arc::new(Identity::new(scheme, middleware, format!("token:{}", token.name))))
    }
}

/// What parameters of a write can be, where that is not any text.
const PARAMETER_VALUES: [(&str, &[&str]); 9] = [
    ("dryRun", &["true", "false"]),
    ("wait", &["all"]),
    ("cluster", &["true", "false"]),
    ("force", &["true", "false"]),
    ("order", &["true", "false"]),
    ("takeOver", &["true", "false"]),
    ("includePrivate", &["true", "false"]),
    ("keepServers", &["true", "false"]),
    ("protocol", &["http", "tcp", "udp"]),
];

/// Refuses what would be passed over: of `dryrun=true`, what was only to be tried would be done.
fn check_parameters(call: &Row, query: &Query) -> Result<(), Problem> {
    let own = call.parameters.iter().copied().filter(|name| *name != "dryRun");
    let known: Vec<_> = ["dryRun", "wait"].into_iter().chain(own).collect();
    if let Some(other) = query.names().find(|name| !known.contains(name)) {
        let known = known.join("`, `");
        let detail = format!("this endpoint accepts `{known}`, not `{other}`; nothing was changed");
        return Err(Problem::bad_request(detail));
    }
    for (name, values) in PARAMETER_VALUES {
        if let Some(other) = query.all(name).iter().find(|value| !values.contains(value)) {
            let values = values.join("` or `");
            let detail = format!("{name} must be `{values}`, not `{other}`; nothing was changed");
            return Err(Problem::bad_request(detail));
        }
    }
    let tried = query.all("dryRun");
    if !call.knows_dry_run && tried.contains(&"true") {
        return Err(Problem::bad_request(
            "this endpoint does not support `dryRun`; nothing was changed",
        ));
    }
    Ok(())
}

pub(super) async fn gather(body: Body, limit: usize) -> Result<Bytes, Problem> {
    check_size(&body, limit)?;
    let collected = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await;
    match collected {
        Err(_) => Err(timed_out()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(too_large(limit)),
        Ok(Err(error)) => Err(unreadable(&error)),
        Ok(Ok(body)) => Ok(body.to_bytes()),
    }
}

/// A place among the calls that are made at once. `announced`: the size of the body, where that is known before it comes.
fn permit(
    inner: &ApiState,
    call: &Row,
    announced: Option<usize>,
) -> Result<OwnedSemaphorePermit, Problem> {
    let bytes = announced.unwrap_or(call.body_bytes_max).min(call.body_bytes_max);
    let (semaphore, units, what) = match call {
        _ if call.is_watch => (&inner.watches, 1, "watches"),
        _ if call.is_spooled => (&inner.writes, WRITE_UNITS / 2, "writes"),
        _ if call.callers.write() => (&inner.writes, bytes.div_ceil(WRITE_UNIT).max(1), "writes"),
        _ => (&inner.reads, 1, "calls"),
    };
    let units = u32::try_from(units).unwrap_or(u32::MAX);
    semaphore.clone().try_acquire_many_owned(units).map_err(|_full| Problem::busy(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `?dryRun=1` and `?dryrun=true` stored what was only to be tried, and a renewal with `dryRun=true` was ordered.
    #[test]
    fn what_is_only_to_be_tried_is_never_done() {
        let status = |method: &Method, path: &str, query: &str| {
            let (call, _) = Routes::new([]).find(method, path).unwrap();
            let checked = check_parameters(&call, &Query::parse(query));
            checked.map_err(|problem| problem.status().as_u16())
        };
        let put = |query| status(&Method::PUT, "/api/config", query);
        for query in ["", "dryRun=true", "dryRun=false", "wait=all"] {
            assert_eq!(put(query), Ok(()), "{query}");
        }
        let wrong = ["dryRun", "dryRun=", "dryRun=1", "dryRun=True", "dryrun=true", "dry_run=true"];
        for query in wrong.into_iter().chain(["wait=foo", "wait=all&revision=3"]) {
            assert_eq!(put(query), Err(400), "{query}");
        }
        for (path, query, expected) in [
            ("/api/config/rollback", "revision=3&wait=all", Ok(())),
            ("/api/cluster/restore", "force=false", Ok(())),
            ("/api/cluster/join", "address=a&address=b", Ok(())),
            ("/api/cluster/join", "address=a&dryRun=true", Err(400)),
            ("/api/certificates/a/renew", "dryRun=true", Err(400)),
            ("/api/certificates/a/renew", "", Ok(())),
        ] {
            assert_eq!(status(&Method::POST, path, query), expected, "{path}?{query}");
        }
    }
}
