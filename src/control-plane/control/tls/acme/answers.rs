//! This peer's responses to ACME challenges.

use std::collections::HashMap;
use std::sync::Arc;

use pontoon_acme::shared::{DNS_01, HTTP_01, TLS_ALPN_01};
use pontoon_acme::state::State;
use pontoon_replica::challenges::Challenges;

use crate::documents::Store;

/// Hands the replicated answers to the entry points.
#[derive(Default)]
pub struct ChallengeResponses {
    pub challenges: Arc<Challenges>,
    /// What it was read from.
    read: Arc<State>,
}

impl ChallengeResponses {
    pub fn new(challenges: Arc<Challenges>) -> Self {
        Self { challenges, read: Arc::default() }
    }

    /// Takes over what has changed.
    pub(crate) fn follow(&mut self, state: &Arc<State>) {
        if Arc::ptr_eq(state, &self.read) {
            return;
        }
        let (mut tokens, mut digests) = (HashMap::new(), HashMap::new());
        for ((kind, of), answer) in &state.answers {
            match kind.as_str() {
                HTTP_01 => drop(tokens.insert(of.clone(), answer.key_authorization.clone())),
                TLS_ALPN_01 => drop(digests.insert(of.clone(), answer.digest())),
                _ => {}
            }
        }
        self.challenges.replace(tokens, digests);
        self.read = state.clone();
    }
}

/// The values of the TXT records at `name`, in the DNS responder's `zone`. Those for a `DOMAIN` outside the zone are at
/// `_acme-challenge.DOMAIN.ZONE`, which a CNAME record can point to.
pub fn txt_records(store: &Store, zone: &str, name: &str) -> Vec<String> {
    texts(store.index().load().state(), zone, name)
}

fn texts(state: &State, zone: &str, name: &str) -> Vec<String> {
    let Some(name) = name.strip_prefix("_acme-challenge.") else { return Vec::new() };
    let outside = name.strip_suffix(zone).and_then(|name| name.strip_suffix('.'));
    let answers = state.answers.iter().filter(|((kind, _), answer)| {
        kind == DNS_01 && (answer.name == name || Some(&*answer.name) == outside)
    });
    answers.map(|(_, answer)| answer.txt()).collect()
}

#[cfg(test)]
mod tests {
    use pontoon_acme::state::Answer;

    use super::*;

    #[test]
    fn records_are_found_inside_the_zone_and_through_an_alias() {
        let mut state = State::default();
        for (kind, token, name) in [
            (DNS_01, "1", "z.test"),
            (DNS_01, "2", "z.test"),
            (DNS_01, "3", "a.example"),
            (HTTP_01, "4", "b.z.test"),
        ] {
            let answer = Answer { name: name.into(), key_authorization: token.into() };
            state.answers.insert((kind.into(), token.into()), answer);
        }
        let count = |name: &str| texts(&state, "z.test", &format!("_acme-challenge.{name}")).len();
        assert_eq!(
            ["z.test", "a.example.z.test", "b.z.test", "a.examplez.test"].map(count),
            [2, 1, 0, 0]
        );
    }
}
