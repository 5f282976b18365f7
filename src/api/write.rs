//! Endpoints that change the document: precondition, validation, proposal, response.

use std::collections::HashSet;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use pontoon_cluster::{
    Applied, Command, Document, Expected, Idempotency, Operation, PatchDocument, PutDocument,
    Refusal, Reply, RestoreAuthor, Revision,
};
use pontoon_compile::Source;
use pontoon_compile::named_files::named_files;
use pontoon_compile::validation::{Verdict, judge};
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use pontoon_http::url::redact_in_text;
use serde_json::{Value, json};

use super::changes::Changes;
use super::condition::{Condition, check, etag};
use super::document::{self, Desired, Difference, Object, Stored, Write};
use super::idempotency;
use super::json_response;
use super::parts::{self, ApiState, RequestHead, mistakes, number};
use super::placeholders::changes_secret;
use super::watch::{self, PROVIDER};

/// Tries of a merge patch while others write, too.
const ATTEMPTS_MAX: usize = 8;
/// Longest wait for the plan to hold what was read.
const PLAN_TIMEOUT: Duration = Duration::from_secs(2);

/// From this round trip on, a write skips its read. Below it the read is cheap, and turns a lost leader into a clear 503
/// instead of an unknown outcome.
const SLOW_ROUND_TRIP: Duration = Duration::from_millis(50);

/// Which objects must be without mistakes.
enum Strict<'a> {
    /// Those that the write changes.
    Changed,
    /// Those, and all routers of the document as it is wanted.
    Whole(&'a Desired),
    /// None: mistakes are warnings.
    Nothing,
}

/// A write on its way.
struct PendingWrite<'a> {
    head: &'a RequestHead,
    body: &'a Bytes,
    spooled: Option<&'a File>,
    condition: Condition,
    idempotency: Option<Idempotency>,
    /// What is there now.
    now: Arc<Document>,
    /// What the whole document must be for a write of one object to take effect.
    expected_document: Expected,
}

/// A write that has been checked.
struct Checked {
    difference: Difference,
    warnings: Vec<String>,
}

/// What became of a write.
enum WriteOutcome {
    /// A dry run: what it would do to what is there.
    DryRun(Checked, Arc<Document>),
    /// The response to a dry run of a restore.
    DryRunRestore(Value),
    Done(Done),
}

/// A write that was carried out.
struct Done {
    applied: Applied,
    /// The objects that were changed.
    changes: Value,
    warnings: Vec<String>,
    /// The revision that its subject had before, if that is known.
    before: Option<Revision>,
    /// All that a restore has changed.
    restore: Option<Value>,
}

impl WriteOutcome {
    fn done(applied: Applied, checked: Checked, before: Revision) -> Self {
        let Checked { difference, warnings } = checked;
        let changes = difference.to_json();
        Self::Done(Done { applied, changes, warnings, before: Some(before), restore: None })
    }
}

impl ApiState {
    /// Carries a write out, unless it was carried out before, and answers.
    pub(super) async fn write(
        &self,
        write: &Write,
        parts::ApiRequest { head, body, spooled, .. }: &parts::ApiRequest,
    ) -> Result<Response, Problem> {
        let idempotency = idempotency::of(write, head, body)?;
        let condition = Condition::of(&head.headers)?;
        if idempotency.is_none()
            && let Some(done) = self.write_optimistically(write, head, body).await?
        {
            return self.written(write, head, &done).await;
        }
        let now = self.newest().await?;
        let before = match &idempotency {
            Some(idempotency) => self.replica().answered(&head.author, idempotency),
            None => None,
        };
        let ended = if let Some(applied) = before {
            WriteOutcome::Done(self.replay(accepted(applied)?))
        } else {
            let asked = PendingWrite {
                head,
                body,
                spooled: spooled.as_ref(),
                condition,
                idempotency,
                now,
                expected_document: Expected::Any,
            };
            self.execute(write, &asked).await?
        };
        match ended {
            WriteOutcome::DryRun(checked, now) => {
                Ok(dry_run_response(&checked, &now, self.parts.store.cluster().is_some()))
            }
            WriteOutcome::DryRunRestore(body) => Ok(json_response(StatusCode::OK, &body)),
            WriteOutcome::Done(done) => self.written(write, head, &done).await,
        }
    }

    /// Saves the round trips of the linearizable read between far peers: checks a write against this peer's copy of the
    /// document, and stores it only if that copy is still current. None: nothing was stored, and only the read can tell why.
    async fn write_optimistically(
        &self,
        write: &Write,
        head: &RequestHead,
        body: &Bytes,
    ) -> Result<Option<Done>, Problem> {
        let is_guarded =
            matches!(write, Write::PutObject(_) | Write::DeleteObject(_) | Write::PatchDocument);
        let is_far = self
            .parts
            .store
            .cluster()
            .is_some_and(|cluster| cluster.round_trip() >= SLOW_ROUND_TRIP);
        if !is_guarded || !is_far || dry_run(head) {
            return Ok(None);
        }
        // Concurrent ones would conflict with each other.
        let Ok(_only) = self.optimistic_write.try_acquire() else { return Ok(None) };
        let (now, condition) = (self.local().await, Condition::of(&head.headers)?);
        let expected_document = Expected::still(now.revision);
        let asked = PendingWrite {
            head,
            body,
            spooled: None,
            condition,
            idempotency: None,
            now,
            expected_document,
        };
        match self.execute(write, &asked).await {
            // A patch that changes nothing in this copy is not proposed at all.
            Ok(WriteOutcome::Done(done)) => {
                let is_unconfirmed =
                    matches!(write, Write::PatchDocument) && done.applied.reply == Reply::Unchanged;
                Ok((!is_unconfirmed).then_some(done))
            }
            Err(problem) if problem.status().is_server_error() => Err(problem),
            Ok(WriteOutcome::DryRun(..) | WriteOutcome::DryRunRestore(_)) | Err(_) => Ok(None),
        }
    }

    async fn execute(
        &self,
        write: &Write,
        asked: &PendingWrite<'_>,
    ) -> Result<WriteOutcome, Problem> {
        match write {
            Write::PutDocument => self.put_document(asked).await,
            Write::PatchDocument => self.patch_document(asked).await,
            Write::PutObject(object) => self.put_object(asked, object).await,
            Write::DeleteObject(object) => self.delete_object(asked, object).await,
            Write::Rollback => self.rollback(asked).await,
            Write::Restore => self.restore(asked).await,
        }
    }

    /// What a write has changed that was carried out before: the history tells, as long as it goes back so far.
    fn replay(&self, applied: Applied) -> Done {
        let mut changes = json!([]);
        if let Reply::Stored { revision, .. } = applied.reply {
            let before = Revision(revision.0.saturating_sub(1));
            let since = self.replica().changes_since(PROVIDER, before);
            let own =
                since.unwrap_or_default().into_iter().find(|change| change.revision == revision);
            if let Some(change) = own {
                changes = watch::objects(&change);
            }
        }
        Done { applied, changes, warnings: Vec::new(), before: None, restore: None }
    }

    async fn put_document(&self, asked: &PendingWrite<'_>) -> Result<WriteOutcome, Problem> {
        let PendingWrite { head, body, now, .. } = asked;
        let wanted = document::decode(body, document::format(&head.headers)?)?;
        let expected = asked.condition.expected(now.revision)?;
        let wanted = document::keep_names(
            self.with_secrets(asked.head, wanted, &now.entries)?,
            &now.entries,
        );
        let checked =
            self.checked(Difference::new(&now.entries, &wanted), &Strict::Whole(&wanted)).await?;
        self.put(asked, wanted, expected, checked).await
    }

    /// Replaces the document. What it has already does not go into the log again: a large document that is put once more, as
    /// it is, would cost its size each time.
    async fn put(
        &self,
        asked: &PendingWrite<'_>,
        wanted: Desired,
        expected: Expected,
        checked: Checked,
    ) -> Result<WriteOutcome, Problem> {
        let before = asked.now.revision;
        if dry_run(asked.head) {
            check(expected, before)?;
            return Ok(WriteOutcome::DryRun(checked, asked.now.clone()));
        }
        check(expected, before)?;
        if before.0 > 0 {
            // With a key, that nothing was to be done must be remembered, too.
            if checked.difference.is_empty() && asked.idempotency.is_none() {
                return Ok(WriteOutcome::done(self.unchanged(), checked, before));
            }
            let operation = patch_of(&checked.difference, Expected::still(before));
            let applied = self.propose(asked, operation).await?;
            let others_wrote = matches!(applied.reply, Reply::Conflict { .. });
            if !others_wrote || !matches!(expected, Expected::Any | Expected::Present) {
                return Ok(WriteOutcome::done(accepted(applied)?, checked, before));
            }
        }
        let put = PutDocument {
            provider: PROVIDER.to_owned(),
            entries: wanted.into_iter().map(|(key, bytes)| (key, bytes.into())).collect(),
            expected,
            fence: None,
        };
        let applied = accepted(self.propose(asked, Operation::Put(put)).await?)?;
        Ok(WriteOutcome::done(applied, checked, before))
    }

    /// Between reading and storing nobody else may have written: then it is done again with what is there now.
    async fn patch_document(&self, asked: &PendingWrite<'_>) -> Result<WriteOutcome, Problem> {
        document::check_patch(&asked.head.headers)?;
        let patch = document::patch(asked.body)?;
        let mut now = asked.now.clone();
        for _ in 0..ATTEMPTS_MAX {
            check(asked.condition.expected(now.revision)?, now.revision)?;
            let wanted = document::patched(&now.entries, &patch)?;
            let wanted = document::keep_names(
                self.with_secrets(asked.head, wanted, &now.entries)?,
                &now.entries,
            );
            let checked =
                self.checked(Difference::new(&now.entries, &wanted), &Strict::Changed).await?;
            if dry_run(asked.head) {
                return Ok(WriteOutcome::DryRun(checked, now));
            }
            // With a key, that nothing was to be done must be remembered, too.
            if checked.difference.is_empty() && asked.idempotency.is_none() {
                return Ok(WriteOutcome::done(self.unchanged(), checked, now.revision));
            }
            let operation = patch_of(&checked.difference, Expected::still(now.revision));
            let applied = self.propose(asked, operation).await?;
            if !matches!(applied.reply, Reply::Conflict { .. }) {
                return Ok(WriteOutcome::done(accepted(applied)?, checked, now.revision));
            }
            now = self.newest().await?;
        }
        Err(Problem::busy("writes"))
    }

    /// `wanted` with the stored secrets in the place of their placeholders.
    pub(super) fn with_secrets(
        &self,
        head: &RequestHead,
        mut wanted: Desired,
        stored: &Stored,
    ) -> Result<Desired, Problem> {
        let resolution = self.placeholders.resolve(&mut wanted, stored);
        let (masker, is_resolved) = (self.masker(head.role), resolution.mistakes.is_empty());
        // A dry run reports no change if a guess is right.
        if !masker.is_admin() && (resolution.has_legacy || dry_run(head)) {
            let is_wrong = !is_resolved || changes_secret(&masker, &wanted, stored);
            self.guesses.admit(&head.author, is_wrong, tokio::time::Instant::now())?;
        }
        if is_resolved { Ok(wanted) } else { Err(Problem::invalid(&resolution.mistakes)) }
    }

    /// The answer to a write that has nothing to do.
    fn unchanged(&self) -> Applied {
        let replica = self.replica();
        let (revision, term) = (replica.documents().revision, replica.term());
        Applied { reply: Reply::Unchanged, revision, term }
    }

    async fn put_object(
        &self,
        asked: &PendingWrite<'_>,
        object: &Object,
    ) -> Result<WriteOutcome, Problem> {
        let set = object.decode(asked.body, document::format(&asked.head.headers)?)?;
        let set = self.with_secrets(asked.head, set, &asked.now.entries)?;
        let current = revision_of(&asked.now, object);
        let expected = asked.condition.expected(current)?;
        let difference = Difference::of_objects(&asked.now.entries, &set, &[]);
        let checked = self.checked(difference, &Strict::Changed).await?;
        if dry_run(asked.head) {
            check(expected, current)?;
            return Ok(WriteOutcome::DryRun(checked, asked.now.clone()));
        }
        let patch = PatchDocument {
            provider: PROVIDER.to_owned(),
            set: set.into_iter().map(|(key, bytes)| (key, bytes.into(), expected)).collect(),
            expected_document: asked.expected_document,
            ..PatchDocument::default()
        };
        let applied = accepted(self.propose(asked, Operation::Patch(patch)).await?)?;
        Ok(WriteOutcome::done(applied, checked, current))
    }

    async fn delete_object(
        &self,
        asked: &PendingWrite<'_>,
        object: &Object,
    ) -> Result<WriteOutcome, Problem> {
        let current = revision_of(&asked.now, object);
        let expected = asked.condition.expected(current)?;
        if current.0 == 0 && asked.idempotency.is_none() {
            return Err(missing(object));
        }
        let unwanted = std::slice::from_ref(&object.key);
        let difference = Difference::of_objects(&asked.now.entries, &Desired::new(), unwanted);
        let checked = self.checked(difference, &Strict::Changed).await?;
        if dry_run(asked.head) {
            check(expected, current)?;
            return Ok(WriteOutcome::DryRun(checked, asked.now.clone()));
        }
        let patch = PatchDocument {
            provider: PROVIDER.to_owned(),
            delete: vec![(object.key.clone(), expected)],
            expected_document: asked.expected_document,
            ..PatchDocument::default()
        };
        let applied = accepted(self.propose(asked, Operation::Patch(patch)).await?)?;
        Ok(WriteOutcome::done(applied, checked, current))
    }

    /// Going back is not refused for mistakes: what was in force may be put in force again.
    async fn rollback(&self, asked: &PendingWrite<'_>) -> Result<WriteOutcome, Problem> {
        let revision = number(asked.head, "revision")?.map(Revision);
        let revision = revision.ok_or_else(|| Problem::bad_request("`revision` is missing"))?;
        let expected = asked.condition.expected(asked.now.revision)?;
        let replica = self.replica();
        if revision > replica.documents().revision {
            return Err(Problem::not_found(format!("there is no revision {revision} yet")));
        }
        if replica.has_skipped(revision) {
            return Err(Problem::not_found(format!("this cluster has no revision {revision}")));
        }
        let then = replica
            .document_at(PROVIDER, revision)
            .map_err(|compacted| watch::gone(compacted.floor))?;
        let wanted = unchanged(&then);
        let checked =
            self.checked(Difference::new(&asked.now.entries, &wanted), &Strict::Nothing).await?;
        self.put(asked, wanted, expected, checked).await
    }

    /// Replaces the documents of all providers; there is no revision of all of them to expect, and no trying.
    async fn restore(&self, asked: &PendingWrite<'_>) -> Result<WriteOutcome, Problem> {
        if asked.condition != Condition::None {
            return Err(Problem::bad_request("restoring supports no conditions"));
        }
        let file = asked.spooled.ok_or_else(parts::interrupted)?;
        if dry_run(asked.head) {
            return self.preview_restore(file).await.map(WriteOutcome::DryRunRestore);
        }
        let force = asked.head.query.get("force") == Some("true");
        let author =
            RestoreAuthor { name: &asked.head.author, idempotency: asked.idempotency.clone() };
        let (applied, changes) = self.restore_backup(file, force, author).await?;
        Ok(WriteOutcome::Done(Done { restore: Some(changes), ..self.replay(applied) }))
    }

    /// The document as it is now, anywhere.
    pub(super) async fn newest(&self) -> Result<Arc<Document>, Problem> {
        let replica = self.replica();
        replica.linearizable().await.map_err(|error| {
            let retry_after = match error {
                pontoon_cluster::ReadError::NoQuorum { retry_after } => retry_after,
                pontoon_cluster::ReadError::Shutdown => Duration::from_secs(1),
            };
            Problem::no_quorum(format!("{error}; nothing was changed"), retry_after)
        })?;
        Ok(self.local().await)
    }

    /// The document as this peer has applied it.
    async fn local(&self) -> Arc<Document> {
        let documents = self.replica().documents();
        // What is compiled against what is in force should know of what was just written.
        self.parts.readiness.view.reached(documents.revision, PLAN_TIMEOUT).await;
        documents.documents.get(PROVIDER).cloned().unwrap_or_default()
    }

    /// What a write changes, if its objects will work.
    async fn checked(
        &self,
        difference: Difference,
        strict: &Strict<'_>,
    ) -> Result<Checked, Problem> {
        let mut keys: Vec<String> = difference.set.keys().cloned().collect();
        if let Strict::Whole(wanted) = strict {
            let routers = wanted.keys().filter(|key| key.starts_with("http/routers/"));
            keys.extend(routers.filter(|key| !difference.set.contains_key(*key)).cloned());
        }
        let base =
            self.parts.readiness.view.load().sources.get(PROVIDER).cloned().unwrap_or_default();
        let changes = difference.clone();
        let prepare = move || {
            let set = changes.set.iter().map(|(key, bytes)| (key.as_str(), Some(&**bytes)));
            let deleted = changes.deleted.iter().map(|key| (key.as_str(), None));
            base.with(set.chain(deleted))
        };
        let mut verdict = self.validate(prepare, keys).await?;
        match strict {
            Strict::Nothing => verdict.warnings.extend(
                verdict.faults.iter().map(|fault| format!("{}: {}", fault.key, fault.reason)),
            ),
            Strict::Changed | Strict::Whole(_) => {
                let mistakes = mistakes(&verdict);
                if !mistakes.is_empty() {
                    return Err(Problem::invalid(&mistakes));
                }
            }
        }
        Ok(Checked { difference, warnings: verdict.warnings })
    }

    /// The verdict on a document that replaces the one that is there.
    pub(super) async fn validate_alone(&self, wanted: Desired) -> Result<Verdict, Problem> {
        let keys = wanted.keys().cloned().collect();
        let prepare = move || {
            let set = wanted.iter().map(|(key, bytes)| (key.as_str(), Some(&**bytes)));
            Source::default().with(set)
        };
        self.validate(prepare, keys).await
    }

    /// Compiles on a thread that may be busy for long.
    async fn validate(
        &self,
        prepare: impl FnOnce() -> Source + Send + 'static,
        keys: Vec<String>,
    ) -> Result<Verdict, Problem> {
        let (now, settings) = (self.parts.readiness.view.load(), self.parts.settings()?);
        let work = move || {
            let mut sources = (*now.sources).clone();
            let document = Arc::new(prepare());
            sources.insert(PROVIDER.into(), document.clone());
            let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
            let named = named_files(&document, &keys);
            let told: HashSet<&str> = named.iter().map(|fault| fault.key.as_str()).collect();
            let mut verdict = judge(&sources, &settings, &now.compiled, PROVIDER, &keys);
            verdict.faults.retain(|fault| !told.contains(fault.key.as_str()));
            verdict.faults.extend(named);
            for fault in &mut verdict.faults {
                fault.reason = redact_in_text(&fault.reason).into_owned().into();
            }
            for warning in &mut verdict.warnings {
                *warning = redact_in_text(warning).into_owned();
            }
            verdict
        };
        tokio::task::spawn_blocking(work).await.map_err(|_error| {
            let detail = "the document could not be compiled; nothing was stored";
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, detail)
        })
    }

    async fn propose(
        &self,
        asked: &PendingWrite<'_>,
        operation: Operation,
    ) -> Result<Applied, Problem> {
        let (author, idempotency) = (asked.head.author.clone(), asked.idempotency.clone());
        Ok(self.replica().propose(Command { operation, author, idempotency }).await?)
    }

    /// The answer to a write that was carried out, once it is in force.
    async fn written(
        &self,
        write: &Write,
        head: &RequestHead,
        done: &Done,
    ) -> Result<Response, Problem> {
        let Done { applied, changes, warnings, before, restore } = done;
        let (revision, tag, created) = match applied.reply {
            Reply::Stored { revision, created } => (revision, Some(revision), created),
            Reply::Unchanged | Reply::Conflict { .. } | Reply::Refused { .. } => {
                if let Write::DeleteObject(object) = write {
                    return Err(missing(object));
                }
                (applied.revision, *before, false)
            }
        };
        let body = json!({ "revision": revision, "term": applied.term, "changes": changes });
        let mut body = self.with_progress(&head.query, revision, body).await;
        let mut add = |name: &str, value: Value| {
            if let Some(fields) = body.as_object_mut() {
                fields.insert(name.to_owned(), value);
            }
        };
        add("durable", json!(self.parts.store.cluster().is_some()));
        if let Some(restore) = restore {
            add("restore", restore.clone());
        }
        if !warnings.is_empty() {
            add("warnings", json!(warnings));
        }
        let mut response = json_response(StatusCode::OK, &body);
        let headers = response.headers_mut();
        headers.insert("pontoon-revision", HeaderValue::from(revision.0));
        headers.insert("pontoon-term", HeaderValue::from(applied.term));
        match write {
            Write::DeleteObject(_) => {
                if head.query.get("wait").is_none() && warnings.is_empty() {
                    headers.remove(header::CONTENT_TYPE);
                    *response.status_mut() = StatusCode::NO_CONTENT;
                    *response.body_mut() = pontoon_http::Body::Empty;
                }
                return Ok(response);
            }
            Write::PutObject(_) if created => *response.status_mut() = StatusCode::CREATED,
            _ => {}
        }
        if let Some(tag) = tag {
            response.headers_mut().insert(header::ETAG, etag(tag));
        }
        Ok(response)
    }
}

/// What the state machine refused, as a problem.
fn accepted(applied: Applied) -> Result<Applied, Problem> {
    let problem = match &applied.reply {
        Reply::Stored { .. } | Reply::Unchanged => return Ok(applied),
        Reply::Conflict { current, .. } => Problem::precondition(*current),
        Reply::Refused { reason, kind: Refusal::Key } => Problem::new(
            StatusCode::CONFLICT,
            format!("{reason}: an earlier request with it was applied; this one was not"),
        ),
        Reply::Refused { reason, kind: Refusal::TooLarge } => {
            Problem::new(StatusCode::PAYLOAD_TOO_LARGE, reason.clone())
        }
        Reply::Refused { reason, kind: Refusal::Other } => Problem::rejected(reason),
    };
    Err(problem.with("term", json!(applied.term)))
}

fn patch_of(difference: &Difference, expected_document: Expected) -> Operation {
    let any = Expected::Any;
    Operation::Patch(PatchDocument {
        provider: PROVIDER.to_owned(),
        set: difference
            .set
            .iter()
            .map(|(key, bytes)| (key.clone(), bytes.clone().into(), any))
            .collect(),
        delete: difference.deleted.iter().map(|key| (key.clone(), any)).collect(),
        expected_document,
        fence: None,
    })
}

fn missing(object: &Object) -> Problem {
    let path = document::path_of(&object.key);
    Problem::not_found(format!("there is no {path}"))
}

fn unchanged(stored: &Stored) -> Desired {
    stored.iter().map(|(key, entry)| (key.to_string(), entry.bytes.to_bytes())).collect()
}

fn revision_of(document: &Document, object: &Object) -> Revision {
    document.entries.get(object.key.as_str()).map_or(Revision(0), |entry| entry.revision)
}

fn dry_run(head: &RequestHead) -> bool {
    head.query.get("dryRun") == Some("true")
}

/// What a dry run answers.
fn dry_run_response(checked: &Checked, now: &Document, is_durable: bool) -> Response {
    let body = json!({
        "dryRun": true,
        "durable": is_durable,
        "changes": Changes::of_write(&now.entries, &checked.difference),
        "warnings": checked.warnings,
    });
    json_response(StatusCode::OK, &body)
}
