//! Finds the entry for a request. A question is embedded only once there is another that it could match.

use std::sync::Arc;

use futures_util::future::join_all;
use pontoon_ai_formats::wording::Wording;
use pontoon_http::Exchange;
use tokio::task::spawn_blocking;

use super::Cache;
use crate::cache::shadow::{ConfirmedBy, ShadowPair};
use crate::cache_shard::{Entry, Hit, Listing, Question, Reply, SCOPE_ENTRIES_MAX, StoredQuestion};

/// Stored questions that one request embeds beside its own.
const EMBEDDED_MAX: usize = 4;

impl Cache {
    /// Looks for an identical request first, which needs no vector.
    pub(super) async fn find(&self, entry: &mut Entry, exchange: &Arc<Exchange>) -> Option<Hit> {
        let Entry { scope, about, question, vector, .. } = entry;
        let scope = scope.as_str();
        let Some(vectorizer) = self.vectorizer.as_ref().filter(|_| !question.is_empty()) else {
            return self.look_up(scope, &about.id, &[], 0).await.hit;
        };
        let listed_max = if self.needs_wording() { SCOPE_ENTRIES_MAX } else { EMBEDDED_MAX };
        let Reply { hit, listing, .. } = self.look_up(scope, &about.id, &[], listed_max).await;
        if hit.is_some() {
            return hit;
        }
        let Listing { questions, is_complete } = listing;
        let candidates = self.candidates(questions, question).await;
        // The first question shows a wrong URL or token, which would otherwise stay unnoticed for long.
        if !vectorizer.take_first_call() && is_complete && candidates.is_empty() {
            return None;
        }
        *vector = vectorizer.embed(question, exchange).await?;
        let mut calls = Vec::new();
        for stored in candidates.into_iter().filter(|it| !it.has_vector).take(EMBEDDED_MAX) {
            calls.push(async move {
                let vector = vectorizer.embed(&stored.text, exchange).await.unwrap_or_default();
                let update = Question::SetVector { scope: scope.to_owned(), id: stored.id, vector };
                self.place.gateway.cache.ask(scope, update).await;
            });
        }
        join_all(calls).await;
        let nearest = self.look_up(scope, &about.id, vector, 0).await.hit?;
        if nearest.id == about.id {
            return Some(nearest);
        }
        let confirmed_by = self.confirm(&nearest.question, question, exchange).await?;
        let hit = self.look_up(scope, &nearest.id, &[], 0).await.hit?;
        if self.options.shadow {
            let pair = ShadowPair::new(about, question, &nearest, confirmed_by);
            self.place.gateway.cache.shard.lock().shadow.record(pair);
        }
        Some(Hit { distance: nearest.distance, ..hit })
    }

    async fn look_up(&self, scope: &str, id: &str, vector: &[f32], listed_max: usize) -> Reply {
        let find = Question::Find {
            scope: scope.to_owned(),
            id: id.to_owned(),
            vector: vector.to_vec(),
            distance_max: self.distance_max,
            listed_max,
        };
        self.place.gateway.cache.ask(scope, find).await
    }

    fn needs_wording(&self) -> bool {
        self.verifier.is_none() && !self.options.distance_only
    }

    /// Those of `stored` that could be confirmed for `asked`.
    async fn candidates(
        &self,
        mut stored: Vec<StoredQuestion>,
        asked: &str,
    ) -> Vec<StoredQuestion> {
        if stored.is_empty() || !self.needs_wording() {
            return stored;
        }
        let asked = asked.to_owned();
        // Hundreds of comparisons would delay the other connections of this core.
        let compared = spawn_blocking(move || {
            let asked = Wording::of(&asked);
            stored.retain(|it| Wording::of(&it.text).matches(&asked));
            stored
        });
        compared.await.unwrap_or_default()
    }

    async fn confirm(
        &self,
        cached: &str,
        asked: &str,
        exchange: &Arc<Exchange>,
    ) -> Option<ConfirmedBy> {
        // A peer of 0.2.0 holds the entry.
        if cached.is_empty() {
            return None;
        }
        if self.options.distance_only {
            return Some(ConfirmedBy::Distance);
        }
        if Wording::of(cached).matches(&Wording::of(asked)) {
            return Some(ConfirmedBy::Wording);
        }
        let is_confirmed = self.verifier.as_ref()?.confirms(cached, asked, exchange).await;
        is_confirmed.then_some(ConfirmedBy::Verifier)
    }
}
