//! API tokens that the cluster keeps, in the document `.tokens`, and `POST /api/cluster/token` for join tokens.

use http::StatusCode;
use pontoon_base::clock;
use pontoon_cluster::{Expected, PatchDocument, Reply, Revision, Standing};
use pontoon_config::value::Duration;
use pontoon_control::documents::Store;
use pontoon_control::membership::admission::{TTL_DEFAULT, TTL_MAX, USES_MAX};
use pontoon_feature::api::problem::Problem;
use pontoon_http::Response;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::certificates::timestamp;
use super::json_response;
use super::parts::{ApiState, Caller, RequestHead, interrupted, number};
use super::tokens::{self, Role, Token};

const DOCUMENT: &str = pontoon_cluster::API_TOKENS;
const TOKENS_MAX: usize = 1000;

/// An entry of the document; its key is the token's name.
#[derive(Serialize, Deserialize)]
struct Stored {
    role: String,
    /// Of the token, in hex digits.
    sha256: String,
    created: String,
    by: String,
}

/// The body of `POST /api/tokens`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewToken {
    name: String,
    role: String,
}

fn stored(store: &Store) -> Option<Vec<(String, Stored)>> {
    let document = store.document(DOCUMENT)?;
    let entries = document.entries.iter();
    Some(
        entries
            .filter_map(|(name, entry)| {
                Some((name.to_string(), serde_json::from_slice(&entry.bytes).ok()?))
            })
            .collect(),
    )
}

/// `None` until the first has been created. Revoking the last one does not open the API again.
pub(super) fn all(store: &Store) -> Option<Vec<Token>> {
    let token = |(name, stored): (String, Stored)| Token::new(&name, &stored.role, &stored.sha256);
    Some(stored(store)?.into_iter().filter_map(token).collect())
}

impl ApiState {
    /// `GET /api/tokens`. Blocks.
    pub(super) fn list_tokens(&self) -> Response {
        let replicated = stored(&self.parts.store).into_iter().flatten().map(|(name, it)| {
            json!({ "name": name, "role": it.role, "source": "cluster", "created": it.created, "by": it.by })
        });
        let in_file = self.file_tokens();
        let in_file = in_file
            .iter()
            .map(|it| json!({ "name": it.name, "role": it.role.as_str(), "source": "file" }));
        json_response(StatusCode::OK, &replicated.chain(in_file).collect::<Value>())
    }

    /// `POST /api/tokens`
    pub(super) async fn create_token(
        &self,
        head: &RequestHead,
        body: &[u8],
    ) -> Result<Response, Problem> {
        self.cluster()?;
        let invalid = |error| {
            Problem::bad_request(format!(r#"the body must be {{"name": …, "role": …}}: {error}"#))
        };
        let NewToken { name, role } = serde_json::from_slice(body).map_err(invalid)?;
        if !tokens::is_name(&name) || name == "self" || Role::parse(&role).is_none() {
            let detail = "the name must be one word of at most 128 bytes other than `self`, and the role read, write or admin";
            return Err(Problem::bad_request(detail));
        }
        if self.parts.store.document(DOCUMENT).is_some_and(|it| it.entries.len() >= TOKENS_MAX) {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                format!("there are {TOKENS_MAX} tokens: revoke some"),
            ));
        }
        let (token, sha256) = tokens::generate().ok_or_else(interrupted)?;
        let entry = Stored {
            role: role.clone(),
            sha256,
            created: timestamp(clock::now()),
            by: head.author.clone(),
        };
        let set = vec![(
            name.clone(),
            serde_json::to_vec(&entry).unwrap_or_default().into(),
            Expected::Absent,
        )];
        let revision =
            self.change_tokens(head, PatchDocument { set, ..PatchDocument::default() }).await?;
        let exists = || {
            Problem::new(StatusCode::CONFLICT, format!("a token `{name}` exists: revoke it first"))
        };
        let peers = self.applied_by(revision.ok_or_else(exists)?).await?;
        Ok(json_response(
            StatusCode::CREATED,
            &json!({ "name": name, "role": role, "token": token, "peers": peers }),
        ))
    }

    /// `DELETE /api/tokens/{name}`: responds once every reachable peer rejects the token.
    pub(super) async fn revoke_token(
        &self,
        head: &RequestHead,
        name: &str,
    ) -> Result<Response, Problem> {
        self.cluster()?;
        let delete = vec![(name.to_owned(), Expected::Present)];
        let revision =
            self.change_tokens(head, PatchDocument { delete, ..PatchDocument::default() }).await?;
        let missing = || {
            Problem::not_found(format!(
                "the cluster has no token `{name}`; one from `api.tokenFile` is revoked by deleting its line on every peer"
            ))
        };
        let peers = self.applied_by(revision.ok_or_else(missing)?).await?;
        Ok(json_response(StatusCode::OK, &json!({ "name": name, "peers": peers })))
    }

    /// `None`: the entry is not as the patch expects it.
    async fn change_tokens(
        &self,
        head: &RequestHead,
        patch: PatchDocument,
    ) -> Result<Option<Revision>, Problem> {
        let patch = PatchDocument { provider: DOCUMENT.to_owned(), ..patch };
        match self.parts.store.patch(patch, &head.author).await? {
            Reply::Stored { revision, .. } => Ok(Some(revision)),
            Reply::Unchanged | Reply::Conflict { .. } => Ok(None),
            Reply::Refused { reason, .. } => {
                Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, reason))
            }
        }
    }

    async fn applied_by(&self, revision: Revision) -> Result<Value, Problem> {
        let peers = self.cluster()?.wait_all(revision, self.parts.timeout).await;
        Ok(peers
            .iter()
            .map(|(name, applied)| json!({ "name": name, "applied": applied }))
            .collect())
    }

    /// `POST /api/cluster/token`
    pub(super) fn join_token(&self, head: &RequestHead) -> Result<Response, Problem> {
        // Such a peer does not learn that the caller's token was revoked.
        let cluster = self.cluster()?;
        let is_removed =
            matches!(*cluster.standing().borrow(), Standing::Removed | Standing::Returning(_));
        if is_removed || head.caller != Caller::Owner && !cluster.status().reaches_majority() {
            return Err(Problem::new(
                StatusCode::CONFLICT,
                "this peer was removed, or has no quorum: ask a current member",
            ));
        }
        let ttl = match head.query.get("ttl") {
            Some(text) => text.parse::<Duration>().ok().and_then(Duration::positive),
            None => Some(TTL_DEFAULT),
        };
        let ttl = ttl.filter(|ttl| *ttl <= TTL_MAX);
        let ttl = ttl.ok_or_else(|| {
            Problem::bad_request("`ttl` must be a duration of up to 168h, such as `30m`")
        })?;
        let uses = u32::try_from(number(head, "uses")?.unwrap_or(1))
            .ok()
            .filter(|it| (1..=USES_MAX).contains(it));
        let uses = uses
            .ok_or_else(|| Problem::bad_request(format!("`uses` must be from 1 to {USES_MAX}")))?;
        let token = self.parts.admission.as_ref().ok_or_else(interrupted)?.invite(ttl, uses);
        let token = token.map_err(|error| Problem::new(StatusCode::CONFLICT, error.to_string()))?;
        let expires = timestamp(clock::now() + ttl);
        Ok(json_response(
            StatusCode::CREATED,
            &json!({ "token": token, "uses": uses, "expires": expires }),
        ))
    }
}
