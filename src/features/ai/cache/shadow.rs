//! The pairs of questions that would have been hits without `shadow`. They are users' text, so they stay in memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ::http::{HeaderValue, header};
use pontoon_base::{clock, date};
use pontoon_feature::api::{Call, Outcome, gathered_response};
use pontoon_peers::Topic;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::api::filter;
use crate::cache_shard::{About, Filter, Hit};
use crate::gateway::Gateway;

pub(super) const TOPIC: Topic<Filter, Vec<ShadowPair>> =
    Topic::json("ai-cache-shadow", super::GATHER_TIMEOUT);
/// With [`TEXT_BYTES_MAX`], all pairs fit into one message between peers.
const PAIRS_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 600;
const RETENTION: Duration = Duration::from_hours(24);

/// The check that has confirmed a candidate.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ConfirmedBy {
    Wording,
    Verifier,
    Distance,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ShadowPair {
    pub time: String,
    pub peer: String,
    /// The entry that would have been served.
    pub id: String,
    pub middleware: String,
    pub key: String,
    pub model: String,
    /// The entry's question. Of a long one, the part around the first difference.
    pub cached: String,
    /// The question that would have received its answer.
    pub asked: String,
    pub distance: f32,
    pub confirmed_by: ConfirmedBy,
}

impl ShadowPair {
    pub(crate) fn new(request: &About, asked: &str, hit: &Hit, confirmed_by: ConfirmedBy) -> Self {
        let common = asked.bytes().zip(hit.question.bytes()).take_while(|(a, b)| a == b).count();
        Self {
            time: date::rfc3339(clock::now().as_secs()),
            peer: String::new(),
            id: hit.id.clone(),
            middleware: request.middleware.clone(),
            key: request.key.clone(),
            model: request.model.clone(),
            cached: excerpt(&hit.question, common),
            asked: excerpt(asked, common),
            distance: hit.distance,
            confirmed_by,
        }
    }

    fn matches(&self, filter: &Filter) -> bool {
        filter.matches([&self.id, &self.middleware, &self.key, &self.model])
    }
}

fn excerpt(text: &str, around: usize) -> String {
    let start =
        around.saturating_sub(TEXT_BYTES_MAX / 4).min(text.len().saturating_sub(TEXT_BYTES_MAX));
    let (before, text) = text.split_at(text.ceil_char_boundary(start));
    let (text, after) = text.split_at(text.floor_char_boundary(TEXT_BYTES_MAX));
    let [before, after] = [before, after].map(|omitted| if omitted.is_empty() { "" } else { "…" });
    [before, text, after].concat()
}

/// The distinct pairs among this peer's requests, newest first.
#[derive(Default)]
pub(crate) struct Log(VecDeque<(Instant, ShadowPair)>);

impl Log {
    pub(crate) fn record(&mut self, pair: ShadowPair) {
        self.0.retain(|(_, known)| known.id != pair.id || known.asked != pair.asked);
        self.0.push_front((Instant::now(), pair));
        self.0.truncate(PAIRS_MAX);
    }

    pub(super) fn list(&self, filter: &Filter) -> Vec<ShadowPair> {
        self.0.iter().map(|(_, pair)| pair).filter(|pair| pair.matches(filter)).cloned().collect()
    }

    pub(crate) fn remove(&mut self, filter: &Filter) {
        self.0.retain(|(_, pair)| !pair.matches(filter));
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.0.retain(|(recorded, _)| now - *recorded < RETENTION);
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct ShadowPairs {
    /// The most distant first.
    pub pairs: Vec<ShadowPair>,
}

/// `GET /api/ai/cache/shadow`
pub(crate) async fn list(gateway: Arc<Gateway>, call: Call) -> Outcome {
    let filter = filter(&call.query);
    let others = TOPIC.gather(call.replica().cluster(), &filter).await;
    let all =
        others.with_local(&call.context.name, gateway.cache.shard.lock().shadow.list(&filter));
    let mut pairs = Vec::new();
    for (peer, found) in all.value {
        pairs.extend(found.into_iter().map(|pair| ShadowPair { peer: peer.clone(), ..pair }));
    }
    pairs.sort_by(|one, other| other.distance.total_cmp(&one.distance));
    let mut response = gathered_response(ShadowPairs { pairs }, &all.missing);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_bounded_in_number_size_and_age() {
        let (mut log, filler) = (Log::default(), "語".repeat(1000));
        let hit = Hit { question: filler.clone(), ..Hit::default() };
        for number in 0..=PAIRS_MAX {
            let asked = format!("{filler}<{number}>{filler}");
            log.record(ShadowPair::new(&About::default(), &asked, &hit, ConfirmedBy::Verifier));
        }
        let pairs = log.list(&Filter::default());
        assert_eq!(pairs.len(), PAIRS_MAX);
        let newest = &pairs.first().unwrap().asked;
        assert!(newest.contains(&format!("<{PAIRS_MAX}>")) && newest.len() <= TEXT_BYTES_MAX + 6);
        log.expire(Instant::now() + RETENTION);
        assert!(log.0.is_empty());
    }
}
