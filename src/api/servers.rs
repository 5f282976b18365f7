//! `/servers`: lists servers with their health and their open requests and connections, and sets them to ready,
//! draining or down.
//!
//! A server's *health* is what the health checks find. Its *state* is what an operator has set: `ready`, `drain` or
//! `down`. A state other than `ready` is stored as a [`Decision`], in a replicated document of its own, so it applies
//! to the servers of any provider.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::StatusCode;
use pontoon_base::date;
use pontoon_cluster::{
    API_DOCUMENT, Document, Expected, Operation, PatchDocument, Reply, Revision,
};
use pontoon_compile::Report;
use pontoon_compile::source::split;
use pontoon_config::entry_key::entry_key;
use pontoon_control as control;
use pontoon_control::monitoring::failing::{Culprit, Report as FailureReport, Reports};
use pontoon_control::plan::servers::{
    DOCUMENT, Decision, SERVICE_KINDS, decisions, key as decision_key,
};
use pontoon_control::providers::hosts;
use pontoon_feature::api::problem::Problem;
use pontoon_feature::api::{PeerProgress, await_consistency, with_missing_peers};
use pontoon_http::Response;
use pontoon_http::url::{redact, without_secrets};
use pontoon_peers::{Gathered, MissingPeers};
use pontoon_service::health::ProbeResult;
use pontoon_service::{AddressStatus, ServerStatus, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::condition::{Condition, check_precondition, etag};
use super::document::StoredEntries;
use super::parts::{ApiState, RequestHead};
use super::server_usage::{self, Open, ServerUsage};
use super::tokens::{Requirement, Role};
use super::unhealthy_servers;
use super::{certificates, decoded, json_response, list};

/// How many servers may be drained or down at once. The entries of servers that no longer exist count too.
const DECISIONS_MAX: usize = 10_000;
/// How many names an error lists before it only counts the rest.
const NAMES_MAX: usize = 20;

/// A server as the path of a request names it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerPath {
    /// `name@provider`, or the unqualified name of a service that was written through the API.
    pub(crate) service: String,
    /// The server's URL or address. The scheme may be left out.
    pub(crate) server: String,
}

impl ServerPath {
    pub(super) fn parse(service: &str, server: &str) -> Result<Self, Problem> {
        let service = decoded(service).into_owned();
        let server = decoded(server).into_owned();
        if service.is_empty() || server.is_empty() || server.contains(char::is_whitespace) {
            let detail = "the path must begin with /api/servers/SERVICE@PROVIDER/SERVER, with the server's \
                 URL encoded";
            return Err(Problem::bad_request(detail));
        }
        Ok(Self { service, server })
    }

    pub(super) fn qualified_service(&self) -> String {
        if self.service.contains('@') {
            self.service.clone()
        } else {
            format!("{}@{API_DOCUMENT}", self.service)
        }
    }

    /// Fails unless the caller may act on this service. A limited token reaches only the services of its sets, the
    /// named groups of objects from `pontoon apply`. An HTTP, a TCP and a UDP service with the same name share the
    /// states of their servers, so all of them must be in those sets.
    pub(super) fn check_token_limits(
        &self,
        head: &RequestHead,
        stored: &StoredEntries,
    ) -> Result<(), Problem> {
        let Some(limits) = &head.limits else { return Ok(()) };
        let qualified = self.qualified_service();
        let (name, provider) = split(&qualified);
        let mut keys = SERVICE_KINDS.map(|kind| entry_key(kind, name)).to_vec();
        keys.retain(|key| provider == API_DOCUMENT && stored.contains_key(key.as_str()));
        if !keys.is_empty() && keys.iter().all(|key| head.may_see(pontoon_sets::owner(stored, key)))
        {
            return Ok(());
        }
        // This always fails, with a message that explains the token's limits.
        limits.require(&Requirement::ForeignService(qualified), &head.author)
    }
}

/// A server that is configured, or that has a decision although it no longer is.
struct ServerView {
    service: Arc<str>,
    server: Arc<str>,
    /// `http`, `tcp` or `udp`; `None` if the server is no longer configured.
    protocol: Option<&'static str>,
    /// The verdict of this peer's health checks, if the service is in use.
    healthy: Option<bool>,
    /// The result of its last health check, if there has been one.
    check: Option<ProbeResult>,
    addresses: Vec<AddressStatus>,
    /// The peer through which this one reaches it.
    via: Option<Arc<str>>,
    /// The number of sticky sessions that are bound to it, if the service learns sessions.
    sessions: Option<usize>,
    decision: Option<Decision>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerInfo {
    pub service: Arc<str>,
    pub server: Arc<str>,
    pub state: State,
    /// False if the server no longer exists, and only its state is left.
    pub configured: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// Whether it is healthy, as this peer sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthy: Option<bool>,
    /// The result of the last health check.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_since: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<ServerAddress>,
    /// The peer through which this one reaches it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<Arc<str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<usize>,
    /// Who has set the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// The peers whose health checks fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failing_at: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_fail: Option<ServerFailure>,
    /// In the list: what is open at it, on all peers but `uncountedPeers`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub open: Option<Open>,
    #[serde(default, skip_serializing_if = "MissingPeers::is_empty")]
    pub uncounted_peers: MissingPeers,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ServerAddress {
    pub address: SocketAddr,
    pub healthy: bool,
    pub check: Option<Arc<str>>,
}

/// Why most requests to a server fail.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ServerFailure {
    pub reason: String,
    pub message: String,
    pub peers: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerChange {
    #[serde(flatten)]
    pub server: ServerInfo,
    pub revision: Revision,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
    /// Absent in a dry run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub earlier_releases: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peers: Option<Vec<PeerProgress>>,
    pub term: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl ServerView {
    fn state(&self) -> State {
        self.decision.as_ref().map_or_default(|decision| decision.state)
    }

    /// Returns why and on which peers the server fails most of its requests, if it does. `reports` has a list of
    /// failures for each peer, in which a [`Culprit`] identifies the object that fails.
    fn request_failure(&self, reports: &Reports) -> Option<ServerFailure> {
        let service = self.service.clone();
        let culprit = match self.protocol? {
            protocol @ ("tcp" | "udp") => Culprit::StreamServer {
                service,
                address: self.server.clone(),
                udp: protocol == "udp",
            },
            _ => Culprit::Server { service, url: without_secrets(&self.server) },
        };
        let is_about = |report: &&FailureReport| report.culprit == culprit;
        let found = reports.iter().filter_map(|(peer, peer_reports)| {
            Some((peer.clone(), peer_reports.iter().find(is_about)?))
        });
        let (peers, found): (Vec<_>, Vec<_>) = found.unzip();
        let FailureReport { reason, message, .. } = found.first()?;
        Some(ServerFailure { reason: reason.clone(), message: message.clone(), peers })
    }

    fn info(&self) -> ServerInfo {
        let decision = self.decision.as_ref();
        let check = self.check.as_ref();
        let addresses = self.addresses.iter().map(|status| ServerAddress {
            address: status.address,
            healthy: status.healthy,
            check: status.checked.as_ref().map(|check| check.message.clone()),
        });
        ServerInfo {
            service: self.service.clone(),
            server: self.server.clone(),
            state: self.state(),
            configured: self.protocol.is_some(),
            protocol: self.protocol.map(str::to_owned),
            healthy: self.healthy,
            check: check.map(|check| check.message.clone()),
            check_since: check.and_then(|check| i64::try_from(check.since).ok()).map(date::rfc3339),
            addresses: addresses.collect(),
            via: self.via.clone(),
            sessions: self.sessions,
            by: decision.map(|decision| decision.by.clone()).filter(|by| !by.is_empty()),
            since: decision.map(|decision| decision.since.clone()),
            failing_at: None,
            requests_fail: None,
            open: None,
            uncounted_peers: MissingPeers::new(),
        }
    }
}

/// Servers by the name of their service and their own name.
type ServerViews = BTreeMap<(Arc<str>, Arc<str>), ServerView>;

/// All servers in the compiler's `report`, or those of the service `only`, with the decisions in `document`.
fn server_views(report: &Report, document: &Document, only: Option<&str>) -> ServerViews {
    let mut views = ServerViews::new();
    let is_selected = |service: &str| only.is_none_or(|only| only == service);
    let mut add =
        |service: &Arc<str>, protocol, names: Vec<Cow<'_, str>>, statuses: Vec<ServerStatus>| {
            for name in names {
                let status = statuses.iter().find(|status| *status.server == *name);
                let view = ServerView {
                    service: service.clone(),
                    server: Arc::from(&*name),
                    via: status.and_then(|status| status.via.clone()),
                    protocol: Some(protocol),
                    healthy: status.map(|status| status.healthy),
                    check: status.and_then(|status| status.checked.clone()),
                    addresses: status.map_or_default(|status| status.addresses.clone()),
                    sessions: None,
                    decision: None,
                };
                views.insert((service.clone(), name.into()), view);
            }
        };

    for (name, service) in report.services.iter().filter(|(name, _)| is_selected(name)) {
        let balancer = service.object.options.load_balancer.iter();
        let names =
            balancer.flat_map(|balancer| &balancer.servers).map(pontoon_service::Server::name);
        let statuses = service.built.as_ref().map(|built| built.server_statuses());
        add(name, "http", names.collect(), statuses.unwrap_or_default());
    }
    for (name, service) in report.streams.tcp.services.iter().filter(|(name, _)| is_selected(name))
    {
        let balancer = service.object.options.load_balancer.iter();
        let names =
            balancer.flat_map(|balancer| &balancer.servers).map(pontoon_tcp::options::Server::name);
        let statuses = service.built.as_ref().map(|built| built.server_statuses());
        add(name, "tcp", names.collect(), statuses.unwrap_or_default());
    }
    for (name, service) in report.streams.udp.services.iter().filter(|(name, _)| is_selected(name))
    {
        let balancer = service.options.load_balancer.iter();
        let names =
            balancer.flat_map(|balancer| &balancer.servers).map(pontoon_udp::options::Server::name);
        add(name, "udp", names.collect(), Vec::new());
    }

    for (name, service) in report.services.iter().filter(|(name, _)| is_selected(name)) {
        let counts = service.built.as_ref().and_then(|built| built.session_counts());
        for (server, count) in counts.unwrap_or_default() {
            if let Some(view) = views.get_mut(&(name.clone(), server)) {
                view.sessions = Some(count);
            }
        }
    }

    // Add the decisions. One about a server that no longer exists gets a view of its own.
    for (service, server, decision) in decisions(document).filter(|(name, ..)| is_selected(name)) {
        let service: Arc<str> = service.into();
        let server: Arc<str> = server.into();
        let gone = || ServerView {
            service: service.clone(),
            server: server.clone(),
            protocol: None,
            healthy: None,
            check: None,
            addresses: Vec::new(),
            via: None,
            sessions: None,
            decision: None,
        };
        views.entry((service.clone(), server.clone())).or_insert_with(gone).decision =
            Some(decision);
    }
    views
}

/// Parses the requested state. The body is its name as plain text, as a JSON string, or as the member `state` of an
/// object.
fn parse_state(body: &Bytes) -> Result<State, Problem> {
    let text = String::from_utf8_lossy(body);
    let text = text.trim();
    let name = match serde_json::from_str::<Value>(text) {
        Ok(Value::String(name)) => name,
        Ok(value) => value.get("state").and_then(Value::as_str).unwrap_or_default().to_owned(),
        Err(_) => text.to_owned(),
    };
    State::named(&name).ok_or_else(|| {
        Problem::bad_request("the body must be the new state: `ready`, `drain` or `down`")
    })
}

/// Joins the first [`NAMES_MAX`] names with commas, and counts the rest.
pub(super) fn join_abbreviated<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    let listed = names.iter().take(NAMES_MAX).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => listed,
        omitted => format!("{listed} and {omitted} more"),
    }
}

/// Returns the server `names` that the caller may mean by `given`. An exact match is the only result. Otherwise `given`
/// may omit a name's scheme or its suffix `#PEER`, so `10.0.0.5:80` matches `http://10.0.0.5:80#edge1`. That suffix
/// names the owner, the peer through which the others reach the server.
pub(super) fn matching_names<'a>(
    names: impl Iterator<Item = &'a str>,
    given: &str,
    head: &RequestHead,
) -> Vec<&'a str> {
    let without_scheme = |url: &str| url.split_once("://").map_or(url, |(_, rest)| rest).to_owned();
    // If `given` contains secrets, such as a password in the URL, finding the server by an exact match would confirm a
    // guess of them. So callers below `admin` get only the comparison of the redacted URLs.
    let redacted = redact(given);
    let may_compare = redacted == given || head.role == Some(Role::Admin);
    let is_match = |url: &str| without_scheme(&redact(url)) == redacted || redact(url) == redacted;
    let names: BTreeSet<&str> = names.collect();
    if may_compare && let Some(exact) = names.get(given) {
        return vec![exact];
    }
    names
        .into_iter()
        .filter(|url| is_match(url) || is_match(pontoon_service::without_owner(url)))
        .collect()
}

/// Finds the server that a path names. Otherwise it fails with a 404 that lists the existing servers or services.
fn find_server(
    report: &Report,
    document: &Document,
    path: &ServerPath,
    head: &RequestHead,
) -> Result<ServerView, Problem> {
    let service = path.qualified_service();
    let mut known = server_views(report, document, Some(&service));
    let names = known.keys().map(|(_, server)| &**server);
    let found: Option<(Arc<str>, Arc<str>)> = match matching_names(names, &path.server, head)[..] {
        [only] => Some((service.into(), only.into())),
        _ => None,
    };
    if let Some(found) = found.and_then(|found| known.remove(&found)) {
        return Ok(found);
    }

    if !known.is_empty() {
        let names: Vec<_> = known.keys().map(|(_, server)| redact(server).into_owned()).collect();
        let names = join_abbreviated(names.iter().map(String::as_str));
        let detail =
            format!("service `{}` has no server `{}`; it has {names}", path.service, path.server);
        return Err(Problem::not_found(detail));
    }
    // A limited token must not learn the names of other services.
    if head.limits.is_some() {
        return Err(Problem::not_found(format!("service `{}` has no servers", path.service)));
    }
    let views = server_views(report, document, None);
    let mut services: Vec<&str> = views.keys().map(|(service, _)| &**service).collect();
    services.dedup();
    // The services whose names contain the given one come first.
    services.sort_by_key(|name| !name.contains(&*path.service));
    let detail = match &services[..] {
        [] => format!("there is no service `{}`, nor any other with servers", path.service),
        some_services => format!(
            "there is no service `{}` with servers; there are {}",
            path.service,
            join_abbreviated(some_services.iter().copied())
        ),
    };
    Err(Problem::not_found(detail))
}

impl ApiState {
    /// The document with the operators' decisions about servers.
    pub(super) fn server_states_document(&self) -> Arc<Document> {
        self.parts.store.document(DOCUMENT).unwrap_or_default()
    }

    /// Builds a document from the entries of `document` that have been replaced or deleted, as far as the history has
    /// them.
    ///
    /// Deleting a server also deletes its state. A script may first delete a drained server and then reset it to
    /// `ready`. That must not fail, so the server is looked up among these former entries.
    pub(super) fn previous_entries_from_history(&self, document: &str) -> Document {
        let changes = self.replica().all_changes();
        let document_changes = changes.iter().filter(|change| change.provider == document);
        let keys = document_changes.flat_map(|change| &change.keys);
        let entries =
            keys.filter_map(|change| Some((change.key.clone(), change.previous.clone()?)));
        Document { entries: entries.collect(), ..Document::default() }
    }

    /// `GET /servers`: the parameters `service` and `state` filter the list. The health checks of the other peers are
    /// included only with `service`.
    pub(super) async fn servers(&self, head: &RequestHead) -> Response {
        let failed_checks = async {
            match head.query.get("service") {
                Some(service) => unhealthy_servers::gather(&self.parts, service).await,
                None => Gathered::default(),
            }
        };
        let failed_requests =
            control::monitoring::failing::gather(&self.parts.name, self.parts.store.cluster());
        let only = head.query.get("service").map(str::to_owned);
        let usage = server_usage::gather(&self.parts, Vec::from_iter(only));
        let (failed_checks, failed_requests, usage) =
            tokio::join!(failed_checks, failed_requests, usage);
        let missing = &failed_checks.missing | &failed_requests.missing;
        let failed_checks = failed_checks.value;
        let failed_requests = failed_requests.value;

        let active = self.active_plan();
        let views = server_views(
            &active.compiled.report,
            &self.server_states_document(),
            head.query.get("service"),
        );
        // An unknown name of a state becomes `Some(None)`, which matches no server.
        let state = head.query.get("state").map(State::named);
        let views =
            views.values().filter(|server| state.is_none_or(|state| state == Some(server.state())));
        let to_json = |server: &ServerView| {
            head.redacted_json(ServerInfo {
                failing_at: failed_checks.get(&*server.server).cloned(),
                requests_fail: server.request_failure(&failed_requests),
                open: Some(
                    usage.open_at(&server.service, &server.server).map(|(_, open)| open).sum(),
                ),
                // With revision 0, no peer counts as behind, so these are the peers that did not respond.
                uncounted_peers: usage.missing_or_behind(Revision(0)),
                ..server.info()
            })
        };
        with_missing_peers(list::page(views.map(to_json).collect(), &head.query), &missing)
    }

    /// `GET /servers/SERVICE/SERVER`: what all peers have open at the server, and whether it is idle.
    pub(super) async fn server_usage(
        &self,
        head: &RequestHead,
        path: &ServerPath,
    ) -> Result<Response, Problem> {
        await_consistency(self.replica(), &head.query).await?;
        path.check_token_limits(head, &self.local_document().await.entries)?;
        let documents = self.parts.store.documents();
        let states = self.server_states_document();
        let found = find_server(&self.active_plan().compiled.report, &states, path, head)?;
        let service = found.service.to_string();
        let server = found.server.to_string();

        // The replicas of a Docker service on several hosts are merged into one service. The path may name one host's
        // part of it (`NAME@docker-PEER`). The server's requests are then counted under its name in the merged service,
        // so the counts under both names are added up.
        let merged = hosts::State::stored(&documents).merged_server(&documents, &service, &server);
        let names: Vec<_> = merged.into_iter().chain([(service.clone(), server.clone())]).collect();
        let services = names.iter().map(|(service, _)| service.clone()).collect();
        let reports = server_usage::gather(&self.parts, services).await;
        let mut peers = BTreeMap::<String, Open>::new();
        for (peer, open) in
            names.iter().flat_map(|(service, server)| reports.open_at(service, server))
        {
            let sum = peers.entry(peer.to_owned()).or_default();
            *sum = *sum + open;
        }

        // A peer that has not applied the server's state yet may still send it requests, so it counts as missing.
        let decision_revision =
            states.entries.get(&*decision_key(&service, &server)).map(|entry| entry.revision);
        let missing_peers = reports.missing_or_behind(decision_revision.unwrap_or_default());
        let open: Open = peers.values().copied().sum();
        let idle = open.is_zero() && missing_peers.is_empty();
        let state = found.state();
        let usage = ServerUsage { service, server, state, idle, open, peers, missing_peers };
        let response = json_response(StatusCode::OK, &head.redacted_json(&usage));
        Ok(with_missing_peers(response, &usage.missing_peers))
    }

    /// `GET /servers/SERVICE/SERVER/state`
    pub(super) fn read_server(
        &self,
        head: &RequestHead,
        path: &ServerPath,
    ) -> Result<Response, Problem> {
        let active = self.active_plan();
        let document = self.server_states_document();
        let found = find_server(&active.compiled.report, &document, path, head)?;
        let entry = document.entries.get(&*decision_key(&found.service, &found.server));
        let mut response = json_response(StatusCode::OK, &head.redacted_json(found.info()));
        if let Some(entry) = entry {
            response.headers_mut().insert(http::header::ETAG, etag(entry.revision));
        }
        Ok(response)
    }

    /// `PUT /servers/SERVICE/SERVER/state`: responds once the state is active on this peer, or with `wait=all` on all
    /// peers.
    pub(super) async fn set_server_state(
        &self,
        head: &RequestHead,
        path: &ServerPath,
        body: &Bytes,
    ) -> Result<Response, Problem> {
        let state = parse_state(body)?;
        let store = &self.parts.store;
        path.check_token_limits(head, &self.latest_document().await?.entries)?;
        // `Some` if an earlier request with the same idempotency key has been stored, which makes this one a retry.
        let first_attempt_revision = head.idempotency_key.earlier(self.replica()).await?;
        let is_retry = first_attempt_revision.is_some();
        let active = self.active_plan();
        let document = self.server_states_document();
        let mut found =
            find_server(&active.compiled.report, &document, path, head).or_else(|problem| {
                // A reset to `ready`, or a retry, also succeeds for a server that has been deleted since.
                if state != State::Ready && !is_retry {
                    return Err(problem);
                }
                let old_decisions = self.previous_entries_from_history(DOCUMENT);
                let former = find_server(&active.compiled.report, &old_decisions, path, head);
                former.map(|found| ServerView { decision: None, ..found }).or(Err(problem))
            })?;

        // Check the precondition. A retry has passed it already.
        let key = decision_key(&found.service, &found.server);
        let current = document.entries.get(&*key).map_or(Revision(0), |entry| entry.revision);
        let condition =
            if is_retry { Condition::None } else { Condition::from_headers(&head.headers)? };
        let expected = condition.expected(current)?;
        check_precondition(expected, current)?;

        // Store the decision, unless it changes nothing.
        let mut revision = first_attempt_revision.unwrap_or_else(|| store.documents().revision);
        let is_dry_run = head.query.get("dryRun") == Some("true");
        if found.state() != state {
            if state != State::Ready && document.entries.len() >= DECISIONS_MAX {
                let detail =
                    format!("{DECISIONS_MAX} servers are drained or down: set some to ready");
                return Err(Problem::new(StatusCode::CONFLICT, detail));
            }
            let decision = Decision {
                state,
                by: head.author.clone(),
                since: date::rfc3339(certificates::now_seconds()),
            };
            if !is_dry_run && !is_retry {
                revision = self.store_decision(head, key, expected, &decision).await?;
            }
            found.decision = (state != State::Ready).then_some(decision);
        } else if !is_retry {
            // Nothing is stored, so the idempotency key has to be recorded separately.
            head.idempotency_key.remember(self.replica()).await;
        }

        let mut change = ServerChange {
            server: found.info(),
            revision,
            dry_run: is_dry_run,
            applied: None,
            earlier_releases: Vec::new(),
            peers: None,
            term: store.replica().term(),
            warnings: Vec::new(),
        };
        if !is_dry_run {
            let progress = self.write_progress(&head.query, revision).await;
            change.applied = Some(progress.applied);
            change.earlier_releases = progress.earlier_releases;
            change.peers = progress.peers;
        }
        if state != State::Ready && !self.has_other_ready_server(&found) {
            let service = &found.service;
            let warning =
                format!("no server of `{service}` accepts new sessions now: they get 503");
            change.warnings.push(warning);
        }
        Ok(json_response(StatusCode::OK, &head.redacted_json(change)))
    }

    /// Stores a decision, and returns its revision. `ready` is the default state, so it deletes the entry instead.
    async fn store_decision(
        &self,
        head: &RequestHead,
        key: String,
        expected: Expected,
        decision: &Decision,
    ) -> Result<Revision, Problem> {
        let mut patch = PatchDocument { provider: DOCUMENT.to_owned(), ..PatchDocument::default() };
        if decision.state == State::Ready {
            patch.delete.push((key, expected));
        } else {
            let bytes = serde_json::to_vec(decision).unwrap_or_default();
            patch.set.push((key, bytes.into(), expected));
        }
        match head.idempotency_key.propose(self.replica(), Operation::Patch(patch)).await?.reply {
            Reply::Stored { revision, .. } => Ok(revision),
            Reply::Unchanged => Ok(self.parts.store.documents().revision),
            Reply::Conflict { current, .. } => Err(Problem::precondition(current)),
            Reply::Refused { reason, .. } => Err(Problem::rejected(&reason)),
        }
    }

    /// True if another server of the same service is ready.
    fn has_other_ready_server(&self, found: &ServerView) -> bool {
        let active = self.active_plan();
        let views = server_views(
            &active.compiled.report,
            &self.server_states_document(),
            Some(&found.service),
        );
        let is_ready =
            |server: &ServerView| server.protocol.is_some() && server.state() == State::Ready;
        views.values().any(|server| server.server != found.server && is_ready(server))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_is_read_from_text_and_json() {
        for body in ["drain", " drain\n", "\"drain\"", r#"{"state": "drain"}"#] {
            assert_eq!(parse_state(&Bytes::from(body)).unwrap(), State::Drain, "{body}");
        }
        for body in ["", "maint", "{}", "3", "null"] {
            assert_eq!(parse_state(&Bytes::from(body)).unwrap_err().status(), 400, "{body}");
        }
    }

    #[test]
    fn long_lists_of_names_are_cut() {
        assert_eq!(join_abbreviated(["a", "b"].into_iter()), "a, b");
        assert!(join_abbreviated(std::iter::repeat_n("a", 25)).ends_with("a and 5 more"));
    }
}
