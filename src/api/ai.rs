//! `/api/ai`: what the AI gateway does on all peers, its keys, and its cache.

use http::{HeaderValue, StatusCode, header};
use pontoon_ai::budget::Standing;
use pontoon_ai::cache_shard::{Filter, Question};
use pontoon_ai::gateway::Gateway;
use pontoon_ai::keys::KeyOptions;
use pontoon_ai::peers::{KEY_OWNER, KEYS, keys, summary};
use pontoon_ai_formats::json::set;
use pontoon_base::{clock, hex};
use pontoon_cluster::{Expected, PatchDocument, Reply};
use pontoon_config::decode;
use pontoon_http::Response;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::list::Query;
use super::parts::{Asked, Head, Inner};
use super::problem::Problem;
use super::{answer, certificates};

/// Accounts that are shown: those nearest to their limits.
const STANDINGS_MAX: usize = 100;
const KEYS_MAX: usize = 10_000;

fn shown(key: KeyOptions) -> Value {
    json!(KeyOptions { sha256: String::new(), ..key })
}

/// An empty value is a value: `?key=$UNSET` must not drop the whole cache.
fn filter(query: &Query) -> Filter {
    let [id, middleware, key, model] = ["id", "middleware", "key", "model"]
        .map(|name| query.all(name).first().copied().map(str::to_owned));
    Filter { id, middleware, key, model }
}

impl Inner {
    fn gateway(&self) -> &Gateway {
        &self.parts.gateway
    }

    pub(super) async fn ai(&self) -> Response {
        let gateway = self.gateway();
        let usage = summary(gateway, &self.parts.store).await;
        let resting = gateway.targets.resting();
        let targets = gateway.targets.all().into_iter().map(|target| {
            let seconds = resting.get(&target.id).map_or(0, |time| time.as_secs() + 1);
            (target.id.to_string(), json!({"model": target.model, "provider": target.provider, "url": target.url, "restsSeconds": seconds}))
        });
        let mut budgets: Vec<_> = gateway
            .budgets
            .all()
            .iter()
            .map(|account| Standing::of(account))
            .filter(|one| one.used > 0.0)
            .collect();
        budgets.sort_by(|one, other| {
            (other.used / other.limit)
                .total_cmp(&(one.used / one.limit))
                .then_with(|| one.source.cmp(&other.source))
        });
        budgets.truncate(STANDINGS_MAX);
        answer(
            StatusCode::OK,
            &json!({"usage": usage, "targets": targets.collect::<Value>(), "budgets": budgets}),
        )
    }

    pub(super) async fn ai_keys(&self, head: &Head) -> Result<Response, Problem> {
        self.read(head).await?;
        Ok(answer(
            StatusCode::OK,
            &keys(&self.parts.store).into_iter().map(shown).collect::<Value>(),
        ))
    }

    /// The key itself is in this answer, and nowhere else.
    pub(super) async fn create_key(&self, asked: &Asked) -> Result<Response, Problem> {
        let invalid = |problem: String| {
            Problem::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                format!("{problem}; nothing was changed"),
            )
        };
        let wished: KeyOptions = decode::json(&asked.body).map_err(invalid)?;
        if !wished.sha256.is_empty() {
            return Err(invalid("the key is made here: leave `sha256` out".to_owned()));
        }
        let secret = format!("sk-pontoon-{}", hex::lower(&rand::random::<[u8; 24]>()));
        let created = certificates::instant(i64::try_from(clock::coarse_seconds()).unwrap_or(0));
        let key = KeyOptions {
            sha256: hex::lower(&Sha256::digest(&secret)),
            created,
            by: asked.head.author.clone(),
            ..wished
        };
        key.build(KEY_OWNER).map_err(invalid)?;
        if self.gateway().keys.load().len() >= KEYS_MAX {
            return Err(invalid(format!("there are {KEYS_MAX} keys: revoke some")));
        }
        let patch = PatchDocument {
            set: vec![(key.name.clone(), json!(key).to_string().into(), Expected::Absent)],
            ..PatchDocument::default()
        };
        let taken = Problem::new(
            StatusCode::CONFLICT,
            format!("there is a key `{}`: revoke it, or choose another name", key.name),
        );
        let mut told = shown(key);
        set(&mut told, "key", secret);
        let mut response = answer(
            StatusCode::CREATED,
            &self.change_keys(&asked.head, patch, told).await?.ok_or(taken)?,
        );
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    pub(super) async fn revoke_key(&self, head: &Head, name: &str) -> Result<Response, Problem> {
        let patch = PatchDocument {
            delete: vec![(name.to_owned(), Expected::Present)],
            ..PatchDocument::default()
        };
        let told = self.change_keys(head, patch, json!({"name": name})).await?;
        Ok(answer(
            StatusCode::OK,
            &told.ok_or_else(|| Problem::not_found(format!("there is no key `{name}`")))?,
        ))
    }

    /// `told` with how far the change has come; `None` where the key is not as expected.
    async fn change_keys(
        &self,
        head: &Head,
        patch: PatchDocument,
        mut told: Value,
    ) -> Result<Option<Value>, Problem> {
        let store = &self.parts.store;
        let revision = match store
            .patch(PatchDocument { provider: KEYS.to_owned(), ..patch }, &head.author)
            .await?
        {
            Reply::Stored { revision, .. } => revision,
            Reply::Unchanged | Reply::Conflict { .. } => return Ok(None),
            Reply::Refused { reason, .. } => {
                return Err(Problem::new(
                    StatusCode::UNPROCESSABLE_ENTITY,
                    format!("refused: {reason}"),
                ));
            }
        };
        let is_applied = match store.cluster().filter(|_| head.query.get("wait") == Some("all")) {
            Some(cluster) => {
                cluster.wait_all(revision, self.parts.timeout).await.iter().all(|(_, done)| *done)
            }
            None => self.parts.readiness.view.reached(revision, self.parts.timeout).await,
        };
        set(&mut told, "revision", revision.0);
        set(&mut told, "applied", is_applied);
        Ok(Some(told))
    }

    pub(super) async fn cached(&self, head: &Head) -> Response {
        let (mut total, mut entries) = (0, Vec::new());
        for (peer, reply) in self
            .gateway()
            .cache
            .ask_all(&self.parts.name, Question::List(filter(&head.query)))
            .await
        {
            total += reply.count;
            for mut entry in reply.entries.iter().map(|entry| json!(entry)) {
                set(&mut entry, "peer", peer.as_str());
                entries.push(entry);
            }
        }
        answer(StatusCode::OK, &json!({"total": total, "entries": entries}))
    }

    pub(super) async fn drop_cached(&self, head: &Head) -> Response {
        let replies = self
            .gateway()
            .cache
            .ask_all(&self.parts.name, Question::Drop(filter(&head.query)))
            .await;
        let peers: Vec<_> = replies.iter().map(|(peer, _)| peer).collect();
        answer(
            StatusCode::OK,
            &json!({"dropped": replies.iter().map(|(_, reply)| reply.count).sum::<usize>(), "peers": peers}),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_parameter_does_not_mean_the_whole_cache() {
        let chosen = filter(&Query::parse("id=&model=m"));
        assert_eq!(chosen.id.as_deref(), Some(""));
        assert_eq!((chosen.model.as_deref(), chosen.key.as_deref()), (Some("m"), None));
    }
}
