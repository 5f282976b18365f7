//! Recognizes a provider's account across changes of the configuration.
//!
//! No option is constant: tokens are rotated, and default names follow the order. An id therefore has three fingerprints, and the
//! first that matches decides: the credentials, the other accounts at the same address, and the target's name or position.

use std::collections::BTreeSet;

use pontoon_service::ai;

use super::id::{self, Secret, derive};
use crate::provider;

type Fingerprint = [u8; 4];

/// Headers that select or authenticate an account contain one of these.
const ACCOUNT_HEADERS: [&str; 6] = ["auth", "key", "token", "organization", "project", "workspace"];

/// The fingerprints of an account at the time when an object was created.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Home(pub [u8; 12]);

/// Equal for targets with the same address and credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AccountId(Fingerprint);

#[derive(Debug, Clone, Default)]
pub(crate) struct Account {
    pub id: AccountId,
    neighbors: Fingerprint,
    /// The current name first, then those that the target had before it was named or others were appended.
    names: Vec<Fingerprint>,
    /// Derived from the token.
    pub secret: Option<Secret>,
}

fn address(target: &ai::Target) -> String {
    let url = target.base_url.trim().split('?').next().unwrap_or_default();
    let url = url.trim_end_matches('/').trim_end_matches("/v1");
    [provider::conventional_name(target.provider), url, &target.region, &target.project].join(" ")
}

fn identify(target: &ai::Target) -> AccountId {
    let address = address(target);
    let mut parts = vec![address.as_bytes()];
    for (name, value) in &target.headers {
        if ACCOUNT_HEADERS.iter().any(|word| name.to_ascii_lowercase().contains(word)) {
            parts.push(value.expose().as_bytes());
        }
    }
    AccountId(derive(target.token.expose().trim().as_bytes(), &parts))
}

impl Account {
    /// The account of each target.
    pub(crate) fn of_all(service: &str, targets: &[ai::Target]) -> Vec<Self> {
        let all: Vec<_> = targets.iter().map(|it| (address(it), identify(it))).collect();
        let fingerprint =
            |text: String| -> Fingerprint { derive(service.as_bytes(), &[text.as_bytes()]) };
        let mut accounts = Vec::new();
        for (target, (address, id)) in targets.iter().zip(&all) {
            let (mut local, mut position) = (BTreeSet::new(), 0);
            for (_, other) in all.iter().filter(|(other, _)| other == address) {
                if local.insert(other) && other == id {
                    position = local.len();
                }
            }
            let others: Vec<u8> =
                local.iter().filter(|it| **it != id).flat_map(|it| it.0).collect();
            let provider = provider::conventional_name(target.provider);
            let name =
                (!target.name.is_empty()).then(|| format!("name {provider} {}", target.name));
            // With the count, the successor of a removed account does not inherit its position.
            let positions =
                (position..=local.len()).rev().map(|count| format!("{position}/{count} {address}"));
            accounts.push(Self {
                id: *id,
                neighbors: derive(service.as_bytes(), &[address.as_bytes(), &others]),
                names: name.into_iter().chain(positions).map(fingerprint).collect(),
                secret: Some(target.token.expose())
                    .filter(|it| !it.trim().is_empty())
                    .map(id::secret),
            });
        }
        accounts
    }

    pub(crate) fn home(&self) -> Home {
        let name = self.names.first().copied().unwrap_or_default();
        Home([self.id.0, self.neighbors, name].concat().try_into().unwrap_or_default())
    }
}

impl Home {
    pub(crate) fn find(self, accounts: &[Account]) -> Option<AccountId> {
        let [id, neighbors, name] = self.0.as_chunks::<4>().0 else { return None };
        let found = accounts
            .iter()
            .find(|it| it.id.0 == *id)
            .or_else(|| accounts.iter().find(|it| it.neighbors == *neighbors))
            .or_else(|| accounts.iter().find(|it| it.names.contains(name)));
        found.map(|account| account.id)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Each word is a token, or `NAME=TOKEN`.
    fn accounts(words: &str) -> Vec<Account> {
        let target = |word: &str| {
            let (name, token) = word.split_once('=').unwrap_or(("", word));
            serde_json::from_value(json!({"provider": "openai", "name": name, "token": token}))
                .unwrap()
        };
        Account::of_all("models", &words.split(' ').map(target).collect::<Vec<_>>())
    }

    #[test]
    fn the_first_account_is_found_after_a_change_and_no_other_takes_its_place() {
        for (before, after, place) in [
            ("a b", "b a", Some(1)),
            ("a b", "b a2", Some(1)),
            ("a b", "a2 b2", Some(0)),
            ("a", "x=a2 b", Some(0)),
            ("x=a y=b", "y=b2 x=a2", Some(1)),
            ("x=a y=b", "x=b z=a", Some(1)),
            ("a b", "b", None),
            ("x=a y=b", "y=b", None),
        ] {
            let now = accounts(after);
            let expected = place.map(|place: usize| now[place].id);
            assert_eq!(accounts(before)[0].home().find(&now), expected, "{before} -> {after}");
        }
    }
}
