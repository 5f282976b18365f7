//! The part of the answer cache that one peer holds: in memory, and least recently used first out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use pontoon_ai_formats::question::distance;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::cache::shadow;

const BYTES_MAX: usize = 256 << 20;
/// Each look-up compares with all entries of its scope.
pub(crate) const SCOPE_ENTRIES_MAX: usize = 512;
const LISTED_MAX: usize = 500;
/// Bounds a [`Listing`], and with it the text that one request compares.
const LISTING_BYTES_MAX: usize = 64 << 10;

/// What the API shows of an entry: nothing that was asked or answered.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct About {
    /// The hash of the tenant and the whole request.
    pub id: String,
    pub middleware: String,
    pub key: String,
    pub model: String,
    pub bytes: usize,
    pub(crate) hits: u64,
    pub(crate) age_seconds: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Entry {
    pub about: About,
    /// The hash of the tenant and of all that must be equal: vectors are compared only within it.
    pub(crate) scope: String,
    /// Empty until another question has to be compared with it.
    pub(crate) vector: Vec<f32>,
    /// Empty for an answer to this very request alone. A peer of 0.2.0 neither sends nor stores it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) question: String,
    pub(crate) ttl: Option<Duration>,
    pub(crate) media_type: String,
    pub body: String,
}

/// Which entries; what is `None` may be anything.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Filter {
    pub id: Option<String>,
    pub middleware: Option<String>,
    pub key: Option<String>,
    pub model: Option<String>,
}

impl Filter {
    fn takes(&self, about: &About) -> bool {
        self.matches([&about.id, &about.middleware, &about.key, &about.model])
    }

    /// `values` are in the order of the fields.
    pub(crate) fn matches(&self, values: [&String; 4]) -> bool {
        let mut pairs =
            [&self.id, &self.middleware, &self.key, &self.model].into_iter().zip(values);
        pairs.all(|(wanted, value)| wanted.as_ref().is_none_or(|wanted| wanted == value))
    }
}

#[derive(Serialize, Deserialize)]
pub enum Question {
    Find {
        scope: String,
        id: String,
        vector: Vec<f32>,
        distance_max: f32,
        /// Without a hit, the reply lists up to so many questions of the scope.
        #[serde(default)]
        listed_max: usize,
    },
    /// For an entry of a [`Listing`]. After an empty vector, it matches only identical requests.
    SetVector {
        scope: String,
        id: String,
        vector: Vec<f32>,
    },
    Put(Box<Entry>),
    List(Filter),
    Drop(Filter),
}

#[derive(Default, Serialize, Deserialize)]
pub struct Hit {
    /// If present, this is only a candidate, without a body. The caller confirms it, and then fetches it by `id`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) question: String,
    pub id: String,
    pub(crate) distance: f32,
    pub(crate) media_type: String,
    pub body: String,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Reply {
    pub hit: Option<Hit>,
    /// The most recently used of those that are counted.
    pub entries: Vec<About>,
    pub count: usize,
    #[serde(default)]
    pub(crate) listing: Listing,
}

/// Questions of one scope, those without a vector first. Peers before 0.4.0 list none.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Listing {
    pub(crate) questions: Vec<StoredQuestion>,
    /// The scope has no others, and there is room for one more.
    pub(crate) is_complete: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredQuestion {
    pub(crate) id: String,
    pub(crate) text: String,
    pub(crate) has_vector: bool,
}

struct Stored {
    entry: Box<Entry>,
    at: Instant,
}

impl Stored {
    fn is_fresh(&self, now: Instant) -> bool {
        self.entry.ttl.is_none_or(|ttl| now - self.at < ttl)
    }

    fn expiry(&self) -> Option<Instant> {
        self.at.checked_add(self.entry.ttl?)
    }

    fn size(&self) -> usize {
        let Entry { body, question, vector, .. } = &*self.entry;
        body.capacity() + question.capacity() + 4 * vector.capacity() + 1024
    }
}

#[derive(Default)]
pub struct Shard {
    /// By the turn in which they were last used.
    entries: BTreeMap<u64, Stored>,
    scopes: HashMap<String, Vec<u64>>,
    /// The turns of the entries that expire, earliest first.
    by_expiry: BTreeSet<(Instant, u64)>,
    turn: u64,
    bytes: usize,
    pub(crate) shadow: shadow::Log,
}

impl Shard {
    pub fn answer(&mut self, question: Question) -> Reply {
        let (mut reply, now) = (Reply::default(), Instant::now());
        match question {
            Question::Find { scope, id, vector, distance_max, listed_max } => {
                reply.hit = self.find(&scope, &id, &vector, distance_max);
                if reply.hit.is_none() && listed_max > 0 {
                    reply.listing = self.list(&scope, listed_max, now);
                }
            }
            Question::SetVector { scope, id, vector } => self.set_vector(&scope, &id, vector),
            Question::Put(entry) => self.insert(Stored { entry, at: now }),
            Question::List(filter) => {
                let found = self
                    .entries
                    .values()
                    .rev()
                    .filter(|stored| stored.is_fresh(now) && filter.takes(&stored.entry.about));
                let about = |Stored { entry, at }: &Stored| About {
                    age_seconds: (now - *at).as_secs(),
                    bytes: entry.body.len(),
                    ..entry.about.clone()
                };
                (reply.count, reply.entries) =
                    (found.clone().count(), found.take(LISTED_MAX).map(about).collect());
            }
            Question::Drop(filter) => {
                self.shadow.remove(&filter);
                reply.count = self.remove_all(|stored| filter.takes(&stored.entry.about));
            }
        }
        reply
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.shadow.expire(now);
        let due: Vec<_> = self.by_expiry.range(..=(now, u64::MAX)).copied().collect();
        for (_, turn) in due {
            self.remove(turn);
        }
    }

    fn within(&self, scope: &str) -> impl Iterator<Item = (u64, &Stored)> {
        self.scopes
            .get(scope)
            .into_iter()
            .flatten()
            .filter_map(|turn| Some((*turn, self.entries.get(turn)?)))
    }

    fn list(&self, scope: &str, listed_max: usize, now: Instant) -> Listing {
        let mut all: Vec<_> = self
            .within(scope)
            .filter(|(_, stored)| stored.is_fresh(now) && !stored.entry.question.is_empty())
            .collect();
        all.sort_by_key(|(turn, stored)| (!stored.entry.vector.is_empty(), Reverse(*turn)));
        let (mut questions, mut bytes) = (Vec::new(), 0);
        for (_, Stored { entry, .. }) in all.iter().take(listed_max) {
            let (id, text) = (entry.about.id.clone(), entry.question.clone());
            bytes += text.len();
            questions.push(StoredQuestion { id, text, has_vector: !entry.vector.is_empty() });
            if bytes >= LISTING_BYTES_MAX {
                break;
            }
        }
        Listing { questions, is_complete: all.len() <= listed_max && bytes < LISTING_BYTES_MAX }
    }

    fn set_vector(&mut self, scope: &str, id: &str, vector: Vec<f32>) {
        let turn = self
            .within(scope)
            .find(|(_, stored)| stored.entry.about.id == id && stored.entry.vector.is_empty())
            .map(|(turn, _)| turn);
        let Some(mut stored) = turn.and_then(|turn| self.remove(turn)) else { return };
        if vector.is_empty() {
            stored.entry.question = String::new();
        } else if !stored.entry.question.is_empty() {
            stored.entry.vector = vector;
        }
        self.insert(stored);
    }

    fn find(&mut self, scope: &str, id: &str, vector: &[f32], distance_max: f32) -> Option<Hit> {
        let now = Instant::now();
        let near = self.within(scope).filter(|(_, stored)| stored.is_fresh(now)).filter_map(
            |(turn, Stored { entry, .. })| {
                let distance =
                    if entry.about.id == id { 0.0 } else { distance(vector, &entry.vector)? };
                (distance <= distance_max).then_some((turn, distance))
            },
        );
        let (turn, distance) = near.min_by(|one, other| one.1.total_cmp(&other.1))?;
        let Entry { about, question, .. } = &*self.entries.get(&turn)?.entry;
        if about.id != id && !question.is_empty() {
            let (id, question) = (about.id.clone(), question.clone());
            return Some(Hit { question, id, distance, ..Hit::default() });
        }
        let mut stored = self.remove(turn)?;
        let entry = &mut stored.entry;
        entry.about.hits += 1;
        let hit = Hit {
            question: String::new(),
            id: entry.about.id.clone(),
            distance,
            media_type: entry.media_type.clone(),
            body: entry.body.clone(),
        };
        self.insert(stored);
        Some(hit)
    }

    fn insert(&mut self, stored: Stored) {
        let Entry { scope, about, .. } = &*stored.entry;
        let twin = self
            .within(scope)
            .find(|(_, known)| known.entry.about.id == about.id)
            .map(|(turn, _)| turn);
        let oldest = self
            .scopes
            .get(scope)
            .filter(|turns| turns.len() >= SCOPE_ENTRIES_MAX)
            .and_then(|turns| turns.first());
        if let Some(turn) = twin.or(oldest.copied()) {
            self.remove(turn);
        }
        self.turn += 1;
        self.bytes += stored.size();
        self.scopes.entry(scope.clone()).or_default().push(self.turn);
        self.by_expiry.extend(stored.expiry().map(|time| (time, self.turn)));
        self.entries.insert(self.turn, stored);
        while self.bytes > BYTES_MAX
            && let Some(&oldest) = self.entries.keys().next()
        {
            self.remove(oldest);
        }
    }

    fn remove(&mut self, turn: u64) -> Option<Stored> {
        let stored = self.entries.remove(&turn)?;
        self.bytes -= stored.size();
        if let Some(time) = stored.expiry() {
            self.by_expiry.remove(&(time, turn));
        }
        let turns = self.scopes.get_mut(&stored.entry.scope)?;
        turns.retain(|known| *known != turn);
        if turns.is_empty() {
            self.scopes.remove(&stored.entry.scope);
        }
        Some(stored)
    }

    fn remove_all(&mut self, goes: impl Fn(&Stored) -> bool) -> usize {
        let turns: Vec<u64> =
            self.entries.iter().filter(|(_, stored)| goes(stored)).map(|(turn, _)| *turn).collect();
        turns.into_iter().filter_map(|turn| self.remove(turn)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(shard: &mut Shard, id: usize, ttl: Option<Duration>) {
        let about = About { id: id.to_string(), ..About::default() };
        shard.answer(Question::Put(Box::new(Entry { about, ttl, ..Entry::default() })));
    }

    #[test]
    fn entries_go_by_age_and_by_disuse_and_leave_nothing() {
        let mut shard = Shard::default();
        for id in 0..=SCOPE_ENTRIES_MAX {
            put(&mut shard, id, Some(Duration::from_hours(1)));
            assert!(shard.find("", "0", &[], 0.0).is_some());
        }
        assert!(shard.find("", "1", &[], 0.0).is_none());
        put(&mut shard, 0, Some(Duration::ZERO));
        assert!(shard.find("", "0", &[], 0.0).is_none());
        shard.expire(Instant::now());
        assert_eq!(shard.entries.len(), SCOPE_ENTRIES_MAX - 1);
        shard.expire(Instant::now() + Duration::from_hours(1));
        assert_eq!((shard.bytes, shard.scopes.len(), shard.by_expiry.len()), (0, 0, 0));
    }
}
