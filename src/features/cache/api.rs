//! `/api/cache`: statistics and purges of the HTTP cache, and what it adds to `/api/explain`.

use std::collections::BTreeMap;

use http::StatusCode;
use pontoon_ai_formats::json::set;
use pontoon_cache::purge::{Error, Purge};
use pontoon_cache::report::OfMiddleware;
use pontoon_http::Response;
use serde_json::{Value, json};

use super::answer;
use super::parts::{Asked, Inner};
use super::problem::Problem;

const NOT_USED: &str = "no router has a `plugin.httpCache` middleware";

fn shown(middlewares: &BTreeMap<String, OfMiddleware>) -> Value {
    let one = |(name, one): (&String, &OfMiddleware)| {
        let mut shown = json!(one);
        set(&mut shown, "hitRatio", json!(one.hit_ratio()));
        (name.clone(), shown)
    };
    middlewares.iter().map(one).collect()
}

impl Inner {
    pub(super) async fn cache_statistics(&self) -> Response {
        let peers = self.parts.plugins.loaded.caches.all_statistics(&self.parts.name).await;
        let mut sums = BTreeMap::<String, OfMiddleware>::new();
        for (name, one) in peers.iter().flat_map(|(_, statistics)| &statistics.middlewares) {
            sums.entry(name.clone()).or_default().add(one);
        }
        let peers: Vec<_> = peers.iter().map(|(name, own)| json!({"name": name, "middlewares": shown(&own.middlewares), "disk": own.disk})).collect();
        answer(StatusCode::OK, &json!({"middlewares": shown(&sums), "peers": peers}))
    }

    pub(super) async fn purge_cache(&self, asked: &Asked) -> Result<Response, Problem> {
        let purge: Purge = serde_json::from_slice(&asked.body).map_err(|error| {
            Problem::bad_request(format!("the body must be JSON with lists `tags`, `urls` or `prefixes`, or with `all`: {error}"))
        })?;
        let caches = &self.parts.plugins.loaded.caches;
        self.await_records().await;
        let revision = caches.purge(self.replica(), &purge).await.map_err(|error| match error {
            Error::Write(error) => error.into(),
            invalid => Problem::bad_request(format!("{invalid}; nothing was purged")),
        })?;
        let body = json!({"warnings": Vec::from_iter((!caches.are_used()).then_some(NOT_USED))});
        Ok(answer(StatusCode::OK, &self.with_progress(&asked.head, revision, body).await))
    }

    /// Adds `cache` to each cache among the middlewares of an explanation: what each peer has of the URL, or why it has nothing.
    pub(super) async fn explain_caches(
        &self,
        explained: &mut Value,
        request: &http::request::Parts,
    ) {
        fn items<'a>(object: &'a mut Value, name: &str) -> std::slice::IterMut<'a, Value> {
            object
                .get_mut(name)
                .and_then(Value::as_array_mut)
                .map(|all| all.iter_mut())
                .unwrap_or_default()
        }
        for entry_point in items(explained, "entryPoints") {
            for middleware in items(entry_point, "middlewares") {
                let name = middleware["name"].as_str().unwrap_or_default().to_owned();
                let states = self
                    .parts
                    .plugins
                    .loaded
                    .caches
                    .explain(&self.parts.name, &name, request)
                    .await;
                if !states.is_empty() {
                    set(
                        middleware,
                        "cache",
                        states
                            .iter()
                            .map(|(peer, state)| json!({"peer": peer, "state": state}))
                            .collect::<Value>(),
                    );
                }
            }
        }
    }
}
