//! `/api/ai/keys`: creates, changes and revokes the keys of the cluster.

use std::sync::Arc;

use http::{HeaderValue, StatusCode, header};
use pontoon_base::{clock, date, hex};
use pontoon_cluster::{Expected, Operation, PatchDocument, Reply, Revision};
use pontoon_config::decode;
use pontoon_feature::api::write_key::{created_entry, revoked_since};
use pontoon_feature::api::{Call, Outcome, Problem, await_consistency, json_response, merge_patch};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{Key, KeyOptions};
use crate::gateway::Gateway;
use crate::peers::{KEY_OWNER, KEYS, keys};

const KEYS_MAX: usize = 10_000;
const SECRET_BYTES: usize = 24;
/// An attempt fails only because another change of the same key has succeeded.
const ATTEMPTS_MAX: usize = 32;

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct CreatedKey {
    #[serde(flatten)]
    pub options: KeyOptions,
    /// No other response contains it.
    pub key: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ChangedKey {
    #[serde(flatten)]
    pub options: KeyOptions,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct RevokedKey {
    name: String,
}

pub(crate) async fn list(_: Arc<Gateway>, call: Call) -> Outcome {
    await_consistency(call.replica(), &call.query).await?;
    let all: Vec<_> = keys(call.replica()).into_iter().map(without_digest).collect();
    Ok(json_response(StatusCode::OK, &all))
}

pub(crate) async fn get(_: Arc<Gateway>, call: Call) -> Outcome {
    await_consistency(call.replica(), &call.query).await?;
    Ok(json_response(StatusCode::OK, &without_digest(stored(&call)?.0)))
}

/// The key itself is in this response and in that of a repetition, and nowhere else.
pub(crate) async fn create(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let created = date::rfc3339(clock::now().as_secs());
    let options = KeyOptions {
        sha256: hex::lower(&Sha256::digest(secret(&call, &created))),
        created,
        by: call.author.clone(),
        ..parse(&call.body)?
    };
    let (_, key) = options.build(KEY_OWNER).map_err(invalid)?;
    if gateway.keys.load().len() >= KEYS_MAX && call.key.earlier(call.replica()).await?.is_none() {
        return Err(invalid(format!("there are {KEYS_MAX} keys: revoke some")));
    }
    let Some(revision) = store(&call, &options, Expected::Absent).await? else {
        let message = format!(
            "key `{}` already exists: update or revoke it, or choose another name",
            key.name
        );
        return Err(Problem::new(StatusCode::CONFLICT, message));
    };
    // The entry may be that of an earlier attempt.
    let entry = created_entry(call.replica(), KEYS, &options.name, revision)?;
    let current = entry.and_then(|entry| serde_json::from_slice::<KeyOptions>(&entry.bytes).ok());
    let options = current.ok_or_else(|| revoked_since(&key.name))?;
    let secret = secret(&call, &options.created);
    if hex::lower(&Sha256::digest(&secret)) != options.sha256 {
        return Err(revoked_since(&key.name));
    }
    let warnings = gateway.audiences.warnings(&key);
    let body = CreatedKey { options: without_digest(options), key: secret, warnings };
    let mut response = json_response(StatusCode::CREATED, &call.applied(revision, body).await);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

pub(crate) async fn replace(gateway: Arc<Gateway>, call: Call) -> Outcome {
    update(&gateway, &call, |_| json!({})).await
}

pub(crate) async fn patch(gateway: Arc<Gateway>, call: Call) -> Outcome {
    update(&gateway, &call, |current| json!(without_digest(current.clone()))).await
}

pub(crate) async fn revoke(_: Arc<Gateway>, call: Call) -> Outcome {
    let name = call.value(0).to_owned();
    let delete = vec![(name.clone(), Expected::Present)];
    let revision = propose(&call, PatchDocument { delete, ..PatchDocument::default() }).await?;
    let revision = revision.ok_or_else(|| not_found(&call))?;
    Ok(json_response(StatusCode::OK, &call.applied(revision, RevokedKey { name }).await))
}

fn secret(call: &Call, created: &str) -> String {
    let bytes = call.key.derive(created);
    format!("sk-pontoon-{}", hex::lower(bytes.split_at(SECRET_BYTES).0))
}

/// Merges the body into `base`. The write expects the revision that was read, so it undoes no other change and no revocation.
async fn update(gateway: &Gateway, call: &Call, base: fn(&KeyOptions) -> Value) -> Outcome {
    let changes = serde_json::from_slice(pontoon_json::without_mark(&call.body))
        .map(Value::Object)
        .map_err(|error| invalid(format!("the body must be a JSON object: {error}")))?;
    let mut digest = None;
    for _ in 0..ATTEMPTS_MAX {
        call.replica().linearizable().await?;
        if let Some(revision) = call.key.earlier(call.replica()).await? {
            let options = without_digest(stored(call)?.0);
            let body = ChangedKey { options, warnings: Vec::new() };
            return Ok(json_response(StatusCode::OK, &call.applied(revision, body).await));
        }
        let (current, mut revision) = stored(call)?;
        // The key was revoked meanwhile, and its name belongs to another one.
        if *digest.get_or_insert_with(|| current.sha256.clone()) != current.sha256 {
            break;
        }
        let mut wanted = base(&current);
        merge_patch(&mut wanted, &changes);
        let options = with_identity(parse(wanted.to_string().as_bytes())?, &current)?;
        let (_, key) = options.build(KEY_OWNER).map_err(invalid)?;
        let mut warnings = gateway.audiences.warnings(&key);
        if options != current {
            let Some(new) = store(call, &options, Expected::At(revision)).await? else { continue };
            revision = new;
            warnings.extend(carry_over(gateway, &current, &key).await);
        } else {
            call.key.remember(call.replica()).await;
        }
        let body = ChangedKey { options: without_digest(options), warnings };
        return Ok(json_response(StatusCode::OK, &call.applied(revision, body).await));
    }
    let message = "others are changing this key; nothing was changed: try again";
    Err(Problem::new(StatusCode::CONFLICT, message.to_owned()))
}

/// Budgets belong to a key's name, and its objects at providers to its hash.
fn with_identity(wanted: KeyOptions, current: &KeyOptions) -> Result<KeyOptions, Problem> {
    if !wanted.name.is_empty() && wanted.name != current.name {
        return Err(invalid("a key cannot be renamed: omit `name`"));
    }
    let KeyOptions { name, sha256, created, by, .. } = current.clone();
    Ok(KeyOptions { name, sha256, created, by, ..wanted })
}

/// Keeps what is spent of quotas whose period has changed. Returns a warning if that fails.
async fn carry_over(gateway: &Gateway, earlier: &KeyOptions, key: &Key) -> Option<String> {
    let (earlier, mut is_complete) = (earlier.quota.build(KEY_OWNER, false).ok()?, true);
    for limit in &key.limits {
        is_complete &= limit.inherit(&earlier, &gateway.budgets, &key.name).await.is_ok();
    }
    (!is_complete).then(|| "a quota with a new period starts without what was spent".to_owned())
}

fn parse(body: &[u8]) -> Result<KeyOptions, Problem> {
    let options: KeyOptions = decode::json(body).map_err(invalid)?;
    if !options.sha256.is_empty() {
        return Err(invalid("the key is generated by the server: omit `sha256`"));
    }
    Ok(options)
}

/// The key that the path names.
fn stored(call: &Call) -> Result<(KeyOptions, Revision), Problem> {
    let document = call.replica().document(KEYS).unwrap_or_default();
    let entry = document.entries.get(call.value(0)).ok_or_else(|| not_found(call))?;
    let options = serde_json::from_slice(&entry.bytes)
        .map_err(|error| invalid(format!("this release cannot read the key: {error}")))?;
    Ok((options, entry.revision))
}

async fn store(
    call: &Call,
    key: &KeyOptions,
    expected: Expected,
) -> Result<Option<Revision>, Problem> {
    let set = vec![(key.name.clone(), json!(key).to_string().into(), expected)];
    propose(call, PatchDocument { set, ..PatchDocument::default() }).await
}

/// `None` if the key is not as expected.
async fn propose(call: &Call, patch: PatchDocument) -> Result<Option<Revision>, Problem> {
    let patch = PatchDocument { provider: KEYS.to_owned(), ..patch };
    match call.key.propose(call.replica(), Operation::Patch(patch)).await?.reply {
        Reply::Stored { revision, .. } => Ok(Some(revision)),
        Reply::Unchanged | Reply::Conflict { .. } => Ok(None),
        Reply::Refused { reason, .. } => Err(Problem::rejected(&reason)),
    }
}

fn without_digest(key: KeyOptions) -> KeyOptions {
    KeyOptions { sha256: String::new(), ..key }
}

fn invalid(problem: impl std::fmt::Display) -> Problem {
    Problem::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{problem}; nothing was changed"))
}

fn not_found(call: &Call) -> Problem {
    let name = call.value(0);
    Problem::not_found(format!("there is no key `{name}` among those created through the API"))
}
