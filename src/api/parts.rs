//! What Pontoon's own endpoints share: their state ([`ApiState`]), the parsed request ([`ApiRequest`]), and
//! authorization.
//!
//! A caller authenticates with a bearer token, from `api.tokenFile` or replicated by the cluster, or with a login
//! through the middleware named in `api.login`. Either gives it one of the roles `read`, `write` and `admin`, each of
//! which includes the earlier ones. [`Callers`] says who may call an endpoint, and [`CallerKind`] how one request was
//! actually authorized.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use pontoon_acme::options::OnDemand;
use pontoon_backup::Backups;
use pontoon_base::clock;
use pontoon_cluster::records::Kind;
use pontoon_cluster::{Cluster, Replica, Revision};
use pontoon_compile::Settings;
use pontoon_compile::validation::Verdict;
use pontoon_control::documents::Store;
use pontoon_control::membership::admission::Admission;
use pontoon_control::membership::peer_problems::PeerProblems;
use pontoon_control::monitoring::requests::Requests;
use pontoon_control::monitoring::traffic::ClusterTraffic;
use pontoon_control::plan::follow::ActivePlan;
use pontoon_control::providers::files::Files;
use pontoon_feature::api::problem::{FieldError, Problem};
use pontoon_feature::api::{PeerProgress, WriteKey, WriteProgress, Written};
use pontoon_http::identity::{Identity, Session};
use pontoon_provider::Providers;
use serde::Serialize;
use serde_json::{Value, json};
use tokio::runtime;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use super::diagnosis::Diagnosis;
use super::document;
use super::features::RunningFeatures;
use super::flow::Addresses;
use super::guesses::GuessRateLimiter;
use super::list::Query;
use super::login_roles::LoginRoles;
use super::mask::{Masker, redact_status};
use super::ping::Readiness;
use super::placeholders::Placeholders;
use super::reload::Reloader;
use super::replicated_tokens;
use super::route::Routes;
use super::summary::cache::SummaryCache;
use super::tokens::{self, Requirement, Role, Token, TokenFile, TokenLimits};
pub(super) use pontoon_feature::api::problem::interrupted;

/// The compiler's current settings, which are set only after the API is built. The settings hold the API's handler, so
/// a strong reference here would form a cycle.
#[derive(Clone, Default)]
pub struct DeferredSettings(Arc<Mutex<Weak<Settings>>>);

impl DeferredSettings {
    pub fn set(&self, settings: &Arc<Settings>) {
        *self.0.lock() = Arc::downgrade(settings);
    }

    /// `None` during the start and the shutdown.
    pub fn get(&self) -> Option<Arc<Settings>> {
        self.0.lock().upgrade()
    }
}

/// The components and options that Pontoon's own endpoints work with.
pub struct Parts {
    /// `api.basePath`, without a slash at its end.
    pub base_path: String,
    pub store: Store,
    /// The name of this peer.
    pub name: String,
    pub features: RunningFeatures,
    /// Finds the problems that `GET /api/problems` lists.
    pub diagnosis: Diagnosis,
    pub traffic: Arc<ClusterTraffic>,
    /// The recent requests of all peers.
    pub requests: Requests,
    /// Observes the traffic after a set has changed, for `pontoon apply --watch`.
    pub watcher: Arc<pontoon_sets::watch::Watcher>,
    /// What is wrong between the peers, such as a lost quorum. Present in a cluster.
    pub peer_problems: Option<Arc<PeerProblems>>,
    /// Issues the tokens with which new peers join. Present in a cluster.
    pub admission: Option<Arc<Admission>>,
    /// Present in a cluster.
    pub backups: Option<Arc<Backups>>,
    /// Publishes this peer's route files to the cluster. Present in a cluster.
    pub files: Option<Arc<Files>>,
    pub reloader: Reloader,
    /// Cancelled when a reload changes who may use the API, which ends event streams.
    pub superseded: CancellationToken,
    /// The settings that the active plan is compiled with. The trial compilation that checks a write uses them too, so
    /// that it sees the same state.
    pub settings: DeferredSettings,
    /// Tells whether this peer is ready. Its `view` gives access to the active plan.
    pub readiness: Readiness,
    /// The control plane's runtime.
    pub control: runtime::Handle,
    /// `api.writable`. Writes with a token need `Some(true)`. If the option is not set, root can still write through
    /// the local socket. `Some(false)` forbids that too, except for a few endpoints such as the reload.
    pub writable: Option<bool>,
    /// `api.login`
    pub login_roles: Option<LoginRoles>,
    /// `api.tokenFile`
    pub token_file: Option<PathBuf>,
    /// How long a request waits for its write to become active.
    pub timeout: Duration,
    /// The directory URL of each certificate resolver's CA, by the resolver's name.
    pub resolvers: BTreeMap<String, String>,
    /// The options of the resolvers that have `onDemand`, by name.
    pub on_demand: BTreeMap<String, OnDemand>,
    /// Cancelling it makes this peer drain, leave the cluster, and exit.
    pub leave: CancellationToken,
    pub providers: Providers,
    /// The address of each entry point.
    pub addresses: Addresses,
}

impl Parts {
    /// The compiler's settings, or 503 while there are none.
    pub(super) fn settings(&self) -> Result<Arc<Settings>, Problem> {
        self.settings.get().ok_or_else(|| {
            Problem::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the process is starting or shutting down",
            )
        })
    }
}

/// The state of Pontoon's own endpoints. Their handlers are its methods, in the sibling modules.
pub(super) struct ApiState {
    pub(super) parts: Parts,
    pub(super) routes: Routes,
    /// The tokens of `api.tokenFile`.
    pub(super) tokens: Option<TokenFile>,
    pub(super) replicated_tokens: replicated_tokens::DecodedTokens,
    /// Limits the total size of the bodies of concurrent writes.
    pub(super) write_permits: Arc<Semaphore>,
    /// Lets only one write at a time be *optimistic*. Such a write saves round trips by skipping the linearizable read
    /// that normally precedes it. Several of them would conflict: see `write_optimistically`.
    pub(super) optimistic_write_permit: Semaphore,
    /// Held while a server is added or removed, so that at most one such write of each peer competes for a service.
    pub(super) server_write_permit: Semaphore,
    /// Limits the concurrent requests that are neither writes nor event streams.
    pub(super) read_permits: Arc<Semaphore>,
    /// Limits the open event streams.
    pub(super) event_stream_permits: Arc<Semaphore>,
    /// The cached figures of `GET /api/summary`.
    pub(super) summary: SummaryCache,
    /// Replaces secrets with placeholders in reads, and resolves those in writes.
    pub(super) placeholders: Placeholders,
    /// Rate limits the callers who may be guessing secrets.
    pub(super) secret_guesses: GuessRateLimiter,
}

/// Who may call an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Callers {
    /// Anyone, even without a token.
    All,
    /// Anyone if no tokens are configured. Otherwise, callers with at least the role `read`.
    Readers,
    /// Callers with at least this role. If no tokens are configured, the endpoint is closed.
    Trusted(Role),
    /// Like `Trusted`, for an endpoint that changes something. `api.writable` must also be true.
    Writers(Role),
}

impl Callers {
    /// Whether the endpoint changes something.
    pub(super) fn is_write(self) -> bool {
        matches!(self, Self::Writers(_))
    }

    /// The role that a caller needs where tokens are configured.
    pub(super) fn role(self) -> Option<Role> {
        match self {
            Self::All => None,
            Self::Readers => Some(Role::Read),
            Self::Trusted(role) | Self::Writers(role) => Some(role),
        }
    }

    /// Whether the endpoint needs a token even if none are configured.
    pub(super) fn requires_token(self) -> bool {
        matches!(self, Self::Trusted(_) | Self::Writers(_))
    }
}

/// The head of an authorized request, and who has sent it.
pub(super) struct RequestHead {
    pub(super) headers: HeaderMap,
    pub(super) query: Query,
    /// The caller's name for the history; empty if anonymous.
    pub(super) author: String,
    /// The idempotency key of a write. Writes to the API's document use `idempotency::for_document_write` instead.
    pub(super) idempotency_key: WriteKey,
    pub(super) caller: CallerKind,
    pub(super) client: IpAddr,
    /// Decides which secrets the caller sees.
    pub(super) role: Option<Role>,
    pub(super) login: Option<Arc<Identity>>,
    /// `Some` if the caller has a limited token. That may only write certain sets (named groups of objects, from
    /// `pontoon apply`) for certain hosts, or purge the cache.
    pub(super) limits: Option<Arc<TokenLimits>>,
}

/// How a request was authorized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerKind {
    /// It comes from the user that this process runs as, or from root.
    ProcessOwner,
    /// A token, or a login with a role.
    TokenOrLogin,
    /// The endpoint needs no token, and the request has no valid one.
    Anonymous,
}

impl RequestHead {
    /// Whether the caller may see what belongs to `set`. A limited token sees only what belongs to one of its own sets.
    pub(super) fn may_see(&self, set: Option<&str>) -> bool {
        self.limits
            .as_ref()
            .is_none_or(|limits| limits.sets.iter().any(|name| Some(&**name) == set))
    }

    /// `value` as JSON, with the secrets in its URLs redacted unless the caller is an admin.
    pub(super) fn redacted_json(&self, value: impl Serialize) -> Value {
        let mut value = json!(value);
        if self.role != Some(Role::Admin) {
            redact_status(&mut value);
        }
        value
    }
}

/// An authorized request with its body, as an endpoint's handler gets it.
pub(super) struct ApiRequest {
    pub(super) head: RequestHead,
    /// The request's body. If the body was too large for memory and is in the file `body_file`, this is its digest
    /// instead.
    pub(super) body: Bytes,
    pub(super) body_file: Option<std::fs::File>,
    pub(super) path_values: PathValues,
    /// The request's permit from the concurrency limit. A streaming response keeps it until the stream ends.
    pub(super) permit: OwnedSemaphorePermit,
}

/// The path segments that match the `{parameters}` of the endpoint's path, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct PathValues(pub(super) Vec<String>);

impl PathValues {
    /// The value of the path's parameter number `index`, as it was received, still percent-encoded.
    pub(super) fn raw_segment(&self, index: usize) -> &str {
        self.0.get(index).map_or("", String::as_str)
    }

    /// The percent-decoded value of the path's parameter number `index`.
    pub(super) fn decoded_segment(&self, index: usize) -> String {
        super::decoded(self.raw_segment(index)).into_owned()
    }
}

impl ApiState {
    /// Checks that the request may call an endpoint for `callers`. Returns the caller's name and how it was authorized.
    /// Blocks, because it may read the token file.
    pub(super) fn authorize(
        &self,
        callers: Callers,
        headers: &HeaderMap,
        login: Option<&Identity>,
    ) -> Result<(String, CallerKind), Problem> {
        self.check_writable(callers)?;

        // A login decides only if the request has no valid token.
        if let Some((roles, login)) = self.unexpired_login_with_roles(login)
            && self.token_role(headers).is_none()
        {
            match roles.check(login, callers, headers) {
                Ok(()) => return Ok((format!("login:{}", login.name), CallerKind::TokenOrLogin)),
                Err(rejection) if callers.role().is_some() => return Err(rejection),
                // The login has no role, but the endpoint needs none.
                Err(_open_to_all) => {}
            }
        }

        match (self.all_tokens(), callers.role()) {
            // Tokens are in use, and the endpoint needs a role.
            (Some(known_tokens), Some(role)) => Ok((
                tokens::authorize(&known_tokens, headers, role)?.name.to_string(),
                CallerKind::TokenOrLogin,
            )),
            // The endpoint is open to all, and the caller has a valid token anyway.
            (Some(known_tokens), None)
                if tokens::authorize(&known_tokens, headers, Role::Read).is_ok() =>
            {
                Ok((String::new(), CallerKind::TokenOrLogin))
            }
            // No tokens are in use, so nobody can call an endpoint that always needs one.
            (None, _) if callers.requires_token() => {
                let detail = "this endpoint requires tokens: set `api.tokenFile`, or run `pontoon token create`";
                Err(Problem::new(StatusCode::FORBIDDEN, detail))
            }
            _ => Ok((String::new(), CallerKind::Anonymous)),
        }
    }

    /// Rejects a write unless `api.writable` is true.
    fn check_writable(&self, callers: Callers) -> Result<(), Problem> {
        if let Callers::Writers(role) = callers
            && self.parts.writable != Some(true)
        {
            let role = role.as_str();
            let alternative = match self.parts.writable {
                Some(_) => "",
                None => ", or run the command as root on this peer, without --api and a token",
            };
            let detail = format!(
                "this peer does not accept writes: `api.writable` is false; set it, and use a token with the role `{role}` \
                 (see `pontoon token --help`){alternative}"
            );
            return Err(Problem::new(StatusCode::FORBIDDEN, detail));
        }
        Ok(())
    }

    /// Returns the request's token if it is a limited one that meets `requirement`. `None` leaves the decision to
    /// [`Self::authorize`], which rejects all limited tokens. Blocks.
    pub(super) fn authorize_limited(
        &self,
        callers: Callers,
        requirement: &Requirement,
        headers: &HeaderMap,
    ) -> Result<Option<Token>, Problem> {
        if matches!(requirement, Requirement::UnlimitedToken) {
            return Ok(None);
        }
        let Some(token) = self.token(headers) else { return Ok(None) };
        let Some(limits) = &token.limits else { return Ok(None) };
        self.check_writable(callers)?;
        limits.require(requirement, &token.name)?;
        Ok(Some(token))
    }

    /// The request's token, if it is valid. Blocks.
    pub(super) fn token(&self, headers: &HeaderMap) -> Option<Token> {
        tokens::authenticate(&self.all_tokens()?, headers).ok().cloned()
    }

    /// The tokens of `api.tokenFile`, without those that an operator has revoked through the API. Blocks.
    pub(super) fn file_tokens(&self) -> Vec<Token> {
        let tokens = self.tokens.as_ref().map_or_default(TokenFile::current);
        let is_valid = |token: &&Token| !replicated_tokens::is_revoked(&self.parts.store, token);
        tokens.iter().filter(is_valid).cloned().collect()
    }

    /// The tokens of the file and of the cluster. `None` if neither tokens nor logins are in use. Blocks.
    fn all_tokens(&self) -> Option<Vec<Token>> {
        let replicated = self.replicated_tokens.all(&self.parts.store);
        if replicated.is_none() && self.tokens.is_none() && self.parts.login_roles.is_none() {
            return None;
        }
        Some(self.file_tokens().into_iter().chain(replicated.into_iter().flatten()).collect())
    }

    /// Returns `login` together with the rules that give it a role. Returns `None` if `api.login` is not configured, if
    /// the login's claims have expired, or if its replicated session has ended, for example by a logout.
    pub(super) fn unexpired_login_with_roles<'a>(
        &'a self,
        login: Option<&'a Identity>,
    ) -> Option<(&'a LoginRoles, &'a Identity)> {
        let roles_and_login = self.parts.login_roles.as_ref().zip(login);
        roles_and_login.filter(|(_, login)| {
            let records = self.replica().records();
            let now_ms = clock::now_ms();
            let is_live = |session: &Session| {
                records
                    .table(Kind::Logins)
                    .get(&session.key)
                    .is_some_and(|record| record.is_live(now_ms))
            };
            !login.has_expired(now_ms) && login.session.as_ref().is_none_or(is_live)
        })
    }

    /// The role of the request's token, or else of its login. Blocks.
    pub(super) fn role(&self, headers: &HeaderMap, login: Option<&Identity>) -> Option<Role> {
        self.token_role(headers).or_else(|| {
            self.unexpired_login_with_roles(login).and_then(|(roles, login)| roles.role(login))
        })
    }

    /// Returns the masker, which hides the secrets that `role` may not see. `None` hides the most.
    pub(super) fn masker(&self, role: Option<Role>) -> Masker {
        Masker {
            plugins: self.parts.settings().ok().map(|settings| settings.plugins.clone()),
            role,
        }
    }

    /// Returns the masker of a caller without a role, which treats the most values as secrets.
    pub(super) fn strictest_masker(&self) -> Masker {
        self.masker(None)
    }

    /// The role of the request's token, if that is valid and not limited. Blocks.
    pub(super) fn token_role(&self, headers: &HeaderMap) -> Option<Role> {
        tokens::authorize(&self.all_tokens()?, headers, Role::Read).ok().map(|token| token.role)
    }

    /// The cluster, or 409 if none is configured.
    pub(super) fn cluster(&self) -> Result<&Cluster, Problem> {
        self.parts.store.cluster().ok_or_else(|| {
            let detail = "no cluster is configured: set `cluster` in the startup configuration; \
                          a cluster may have one peer";
            Problem::new(StatusCode::CONFLICT, detail)
        })
    }

    /// Waits as [`Self::write_progress`] does, and adds the result to `body`.
    pub(super) async fn with_progress<T>(
        &self,
        query: &Query,
        revision: Revision,
        body: T,
    ) -> Written<T> {
        Written { body, progress: self.write_progress(query, revision).await }
    }

    /// Waits until the replicated change with the number `revision` is active on this peer, or with `wait=all` on all
    /// peers. The result tells whether it became active before the timeout, and with `wait=all` on which peers.
    pub(super) async fn write_progress(&self, query: &Query, revision: Revision) -> WriteProgress {
        let timeout = self.parts.timeout;
        let waits_for_all = query.get("wait") == Some("all");
        let cluster = if waits_for_all { self.parts.store.cluster() } else { None };
        let Some(cluster) = cluster else {
            let applied = self.wait_until_active(revision, timeout).await;
            return WriteProgress { revision, applied, earlier_releases: Vec::new(), peers: None };
        };

        let peers = cluster.wait_for_all_peers(revision, timeout).await;
        // Name the peers of an earlier release, because they disable objects with options that they do not know. A
        // peer's `level` identifies its release, and is 0 if that is unknown.
        let mut older_peers = cluster.status().peers;
        older_peers.retain(|peer| (1..pontoon_cluster::level::CURRENT).contains(&peer.level));
        WriteProgress {
            revision,
            applied: peers.iter().all(|(_, applied)| *applied),
            earlier_releases: older_peers.into_iter().map(|peer| peer.name).collect(),
            peers: Some(
                peers.into_iter().map(|(name, applied)| PeerProgress { name, applied }).collect(),
            ),
        }
    }

    /// The compiled configuration that this peer serves now.
    pub(super) fn active_plan(&self) -> Arc<ActivePlan> {
        self.parts.readiness.view.load()
    }

    /// Waits for at most `timeout` until this peer's plan includes `revision`, and returns whether it does.
    pub(super) async fn wait_until_active(&self, revision: Revision, timeout: Duration) -> bool {
        self.parts.readiness.view.reached(revision, timeout).await
    }

    pub(super) fn replica(&self) -> &Replica {
        self.parts.store.replica()
    }
}

/// The errors that a trial compilation has found, each with the path of its object.
pub(super) fn field_errors(verdict: &Verdict) -> Vec<FieldError> {
    let faults = verdict.faults.iter();
    faults
        .map(|fault| {
            let path = document::dotted_path(&fault.key);
            FieldError::new(path, fault.reason.to_string()).with_hint(fault.hint.clone())
        })
        .collect()
}

/// Parses an optional query parameter as a number.
pub(super) fn number_parameter(head: &RequestHead, name: &str) -> Result<Option<u64>, Problem> {
    let Some(text) = head.query.get(name) else { return Ok(None) };
    let number = text.parse();
    number.map(Some).map_err(|_error| Problem::bad_request(format!("`{name}` must be a number")))
}
