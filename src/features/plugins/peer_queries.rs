//! What plugins and firewalls have done on all peers: each keeps its own, and whoever is asked asks the others.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::firewall::incidents::{Incident, Proposal, Proposals};
use super::guests::Usage;
use super::{Loader, Plugins};

/// Of questions to other peers. It never changes: releases differ.
const TOPIC: &str = "plugins";
/// Longest wait for another peer. Without its answer its part is left out.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const INCIDENTS_MAX: usize = 50;
const PROPOSALS_MAX: usize = 100;

#[derive(Serialize, Deserialize)]
enum Question {
    Usage,
    Latest,
    Incident(String),
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Answer {
    usage: Vec<Usage>,
    incidents: Vec<Incident>,
    proposals: Vec<Proposal>,
}

fn answer(plugins: &Plugins, question: &Question) -> Answer {
    let (known, mut answer) = (&plugins.firewalls.incidents, Answer::default());
    match question {
        Question::Usage => {
            answer.usage.extend(plugins.guests.running().iter().map(|one| one.usage()));
        }
        Question::Latest => {
            (answer.incidents, answer.proposals) =
                (known.latest(INCIDENTS_MAX), known.proposals(PROPOSALS_MAX));
        }
        Question::Incident(id) => answer.incidents.extend(known.find(id)),
    }
    answer
}

impl Loader {
    pub(super) fn answer_surveys(&self) {
        let Some(cluster) = self.store.cluster() else { return };
        let plugins = self.loaded.clone();
        cluster.answer_others(
            TOPIC,
            Arc::new(move |question| {
                serde_json::to_vec(&answer(&plugins, &serde_json::from_slice(question.bytes).ok()?))
                    .ok()
            }),
        );
    }

    async fn survey(&self, question: &Question) -> Answer {
        let mut all = answer(&self.loaded, question);
        let Some(cluster) = self.store.cluster() else { return all };
        let question = serde_json::to_vec(question).unwrap_or_default();
        for (_peer, told) in cluster.ask_others(TOPIC, question, ANSWER_TIMEOUT).await {
            let told: Answer = serde_json::from_slice(&told).unwrap_or_default();
            all.usage.extend(told.usage);
            all.incidents.extend(told.incidents);
            all.proposals.extend(told.proposals);
        }
        all
    }

    /// Sums by middleware.
    pub async fn usage(&self) -> Vec<Usage> {
        let mut sums: BTreeMap<String, Usage> = BTreeMap::new();
        for more in self.survey(&Question::Usage).await.usage {
            let sum = sums.entry(more.middleware.clone()).or_default();
            sum.middleware = more.middleware;
            sum.calls += more.calls;
            sum.traps += more.traps;
            sum.refused += more.refused;
            sum.seconds += more.seconds;
            sum.instances += more.instances;
            sum.memory_bytes += more.memory_bytes;
        }
        sums.into_values().collect()
    }

    /// The newest incidents, and the likeliest proposals.
    pub async fn latest(&self) -> (Vec<Incident>, Vec<Proposal>) {
        let Answer { mut incidents, proposals, .. } = self.survey(&Question::Latest).await;
        incidents.sort_by_key(|incident| Reverse(incident.time_ms));
        incidents.truncate(INCIDENTS_MAX);
        let mut merged = Proposals::default();
        for proposal in proposals {
            merged.add(proposal);
        }
        (incidents, merged.likeliest(PROPOSALS_MAX))
    }

    pub async fn incident(&self, id: &str) -> Option<Incident> {
        self.survey(&Question::Incident(id.to_owned())).await.incidents.pop()
    }
}
