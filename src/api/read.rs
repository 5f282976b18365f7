//! Read-only endpoints: the document, the cluster's status, checks and explanations.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use http::{StatusCode, header};
use pontoon_cluster::{Documents, Revision};
use pontoon_feature::api::problem::{FieldError, Problem};
use pontoon_feature::api::{await_consistency, gathered_response};
use pontoon_feature::problems::{ClusterProblems, ProblemSource as _};
use pontoon_http::Response;
use pontoon_json::set;
use pontoon_peers::MissingPeers;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::{Value, json};

use super::cluster_status::ClusterStatus;
use super::condition::etag;
use super::document::{self, Desired, Object, Stored, UPGRADE_GUARD};
use super::events::Events;
use super::explain::SampleRequest;
use super::json_response;
use super::mask::each_leaf;
use super::parts::{
    ApiRequest, ApiState, Caller, Callers, RequestHead, interrupted, mistakes, number,
};
use super::placeholders::is_upgraded;
use super::tokens::Role;
use super::watch::{self, PROVIDER};

#[derive(Serialize, JsonSchema)]
pub(super) struct Ready {
    ready: bool,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct CheckResult {
    valid: bool,
    errors: Vec<FieldError>,
    warnings: Vec<String>,
}

impl ApiState {
    pub(super) fn ready(&self) -> Result<Response, Problem> {
        match self.parts.readiness.check() {
            Ok(()) => Ok(json_response(StatusCode::OK, &Ready { ready: true })),
            Err(reason) => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, reason)),
        }
    }

    pub(super) fn status(&self, head: &RequestHead) -> Result<Response, Problem> {
        let problems = self.parts.peer_problems.as_ref().map(|problems| problems.current());
        let mut status = json!(ClusterStatus::new(self.cluster()?, problems.unwrap_or_default()));
        for feature in &self.parts.features.all {
            feature.extend_status(&mut status);
        }
        self.key_digests(head, &mut status);
        Ok(json_response(StatusCode::OK, &status))
    }

    pub(super) async fn read(&self, head: &RequestHead) -> Result<Arc<Documents>, Problem> {
        await_consistency(self.replica(), &head.query).await?;
        Ok(self.replica().documents())
    }

    pub(super) async fn read_document(&self, head: &RequestHead) -> Result<Response, Problem> {
        let documents = self.read(head).await?;
        let own = documents.documents.get(PROVIDER);
        let revision = own.map_or(Revision(0), |document| document.revision);
        let (masker, mut hidden) = (self.masker(head.role), 0);
        let hide =
            |key: &str, object: &mut Value| hidden += self.placeholders.hide(&masker, key, object);
        let value =
            own.map_or_else(|| json!({}), |document| document::to_json(&document.entries, hide));
        Ok(tagged(head, revision, &self.with_upgrade_guard(value, hidden)))
    }

    pub(super) async fn read_object(
        &self,
        head: &RequestHead,
        object: &Object,
    ) -> Result<Response, Problem> {
        let documents = self.read(head).await?;
        let own = documents.documents.get(PROVIDER);
        let entry = own.and_then(|document| document.entries.get(object.key.as_str()));
        let path = document::path_of(&object.key);
        let entry = entry.ok_or_else(|| Problem::not_found(format!("there is no {path}")))?;
        let mut value: Value = serde_json::from_slice(&entry.bytes).unwrap_or_default();
        let hidden = self.placeholders.hide(&self.masker(head.role), &object.key, &mut value);
        Ok(tagged(head, entry.revision, &self.with_upgrade_guard(value, hidden)))
    }

    fn with_upgrade_guard(&self, mut value: Value, placeholders: usize) -> Value {
        if placeholders > 0 && !self.parts.store.cluster().is_none_or(is_upgraded) {
            set(&mut value, UPGRADE_GUARD, json!(true));
        }
        value
    }

    /// The digests of plans and files cover secrets. During an upgrade they stay as the peers of 0.2.0 show them.
    fn key_digests(&self, head: &RequestHead, status: &mut Value) {
        if head.role == Some(Role::Admin) || !self.parts.store.cluster().is_some_and(is_upgraded) {
            return;
        }
        each_leaf(status, &mut |path, leaf| {
            if let Value::String(digest) = leaf
                && path.iter().any(|name| name == "planDigest" || name == "files")
            {
                *digest = self.placeholders.digest(digest);
            }
        });
    }

    /// Resolves the placeholders of a document that is only checked. Compiling an object may contact the servers that it
    /// names, so a reader gets this only for unchanged objects.
    fn with_secrets_for_check(
        &self,
        head: &RequestHead,
        mut wanted: Desired,
    ) -> Result<Desired, Problem> {
        let document = self.parts.store.document(PROVIDER).unwrap_or_default();
        if head.role >= Some(Role::Write) {
            return self.with_secrets(head, wanted, &document.entries);
        }
        let (masker, mut originals) = (self.masker(head.role), HashMap::new());
        for (key, entry) in
            document.entries.iter().filter(|(key, _)| !pontoon_cluster::is_internal(key))
        {
            let mut object: Value = serde_json::from_slice(&entry.bytes).unwrap_or_default();
            if self.placeholders.hide(&masker, key, &mut object) > 0 {
                originals.insert(object.to_string().into_bytes(), entry);
            }
        }
        for bytes in wanted.values_mut() {
            if let Some(entry) = originals.get(&**bytes) {
                *bytes = entry.bytes.to_bytes();
            }
        }
        Ok(wanted)
    }

    pub(super) async fn watch(self: &Arc<Self>, asked: ApiRequest) -> Result<Response, Problem> {
        let ApiRequest { head, permit, .. } = asked;
        let replica = self.replica();
        let last = head.headers.get("last-event-id").and_then(|value| value.to_str().ok());
        let last = last.and_then(|text| text.parse().ok());
        let from = match last {
            Some(revision) => Some(revision),
            None => number(&head, "from")?,
        };
        let from = from.map_or_else(|| replica.documents().revision, Revision);
        let applied = *replica.watch().borrow();
        // This peer may be behind the one that told of the revision.
        if from > applied
            && let Ok(newest) = replica.linearizable().await
            && from > newest
        {
            return Err(watch::ahead(newest));
        }
        replica.changes_since(PROVIDER, from).map_err(|compacted| watch::gone(compacted.floor))?;
        let (response, events) = Events::open(self, head);
        let feed = watch::feed(replica.clone(), from, events);
        drop(self.parts.control.spawn(async move {
            feed.await;
            drop(permit);
        }));
        Ok(response)
    }

    /// Blocks.
    pub(super) async fn explain(self: Arc<Self>, head: RequestHead) -> Result<Response, Problem> {
        let problems = self.parts.diagnosis.problems().await.unwrap_or_default();
        let inner = self.clone();
        let work = move || {
            // What is cached tells which URLs were visited.
            let may_read = head.caller == Caller::Owner
                || inner.authorize(Callers::Readers, &head.headers, head.login.as_deref()).is_ok();
            inner
                .routing(&head, &problems)
                .map(|(explained, request)| (explained, may_read.then_some(request)))
        };
        let (mut explained, request) =
            tokio::task::spawn_blocking(work).await.map_err(|_error| interrupted())??;
        let missing = match request {
            Some(request) => self.parts.features.explain(&mut explained, &request).await,
            None => MissingPeers::new(),
        };
        Ok(gathered_response(explained, &missing))
    }

    /// The explanation of a request, and its head. Blocks.
    fn routing(
        &self,
        head: &RequestHead,
        problems: &ClusterProblems,
    ) -> Result<(Value, http::request::Parts), Problem> {
        let query = &head.query;
        let url = query.get("url").ok_or_else(|| Problem::bad_request("`url` is missing"))?;
        let method = query.get("method").unwrap_or("GET");
        let headers = query.all("header");
        let (now, settings) = (self.parts.readiness.view.load(), self.parts.settings()?);
        let asked = SampleRequest::new(method, url, &headers, query.get("client"))
            .map_err(|error| Problem::bad_request(error.to_string()))?
            .with_model(query.get("model"));
        let explained = asked.explain_with_flow(
            &settings,
            query.get("entryPoint"),
            &self.parts.addresses,
            &self.health(&now.compiled, problems),
        );
        let mut explained = explained.map_err(|error| Problem::bad_request(error.to_string()))?;
        explained.revision = Some(now.revision);
        Ok((head.visible(explained), asked.into_head()))
    }

    /// The problems of a document that is not stored.
    pub(super) async fn check(
        &self,
        head: &RequestHead,
        body: &Bytes,
    ) -> Result<Response, Problem> {
        let format = document::format(&head.headers)?;
        let decoded = document::decode(body, format).and_then(|wanted| {
            super::secrets::reject_templates(&self.masker(None), &wanted).map(|_| wanted)
        });
        let wanted = match decoded.and_then(|wanted| self.with_secrets_for_check(head, wanted)) {
            Ok(wanted) => wanted,
            Err(problem) => match problem.mistakes() {
                Some(mistakes) => return Ok(checked(mistakes.to_vec(), Vec::new())),
                None => return Err(problem),
            },
        };
        let wanted = document::keep_names(wanted, &Stored::new());
        let verdict = self.validate_alone(wanted).await?;
        Ok(checked(mistakes(&verdict), verdict.warnings))
    }
}

fn checked(errors: Vec<FieldError>, warnings: Vec<String>) -> Response {
    json_response(StatusCode::OK, &CheckResult { valid: errors.is_empty(), errors, warnings })
}

/// An answer with its revision, or 304 where the caller has it already.
fn tagged(head: &RequestHead, revision: Revision, value: &Value) -> Response {
    let tag = etag(revision);
    let mut response = if head.headers.get(header::IF_NONE_MATCH) == Some(&tag) {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
        response
    } else {
        json_response(StatusCode::OK, value)
    };
    response.headers_mut().insert(header::ETAG, tag);
    response
}
