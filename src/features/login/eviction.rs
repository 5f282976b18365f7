//! Which sessions end to make room for a new one, so that neither one user nor one client can fill the store.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_base::log_throttle;
use pontoon_cluster::records::{Kind, Record, Table};

use crate::sessions::{CLIENT_DIGITS, Stored};

/// Sessions of one user at one client.
const PER_SUBJECT_MAX: usize = 128;
const PROVISIONAL_PER_SUBJECT_MAX: usize = 2;
/// Above this part of the store, denied logins are not stored.
const CROWDED_PERCENT: usize = 50;
/// The rest of the store is for refreshes, which enlarge records.
const FULL_PERCENT: usize = 90;
/// Finding the victims reads all keys, so one login makes room for many.
const EVICTED_BYTES: usize = 512 << 10;

pub(crate) fn is_crowded(table: &Table) -> bool {
    exceeds(table, CROWDED_PERCENT)
}

/// The keys to delete before the user whose keys begin with `user` gets another session.
pub(crate) fn make_room(table: &Table, user: &str, is_provisional: bool) -> BTreeSet<Arc<str>> {
    let mut own: Vec<_> = table.with_prefix(user).collect();
    own.sort_by_key(|(_, record)| Reverse(record.expires_ms));
    let mut victims: Vec<_> = own.iter().copied().skip(PER_SUBJECT_MAX - 1).collect();
    if is_provisional {
        own.retain(|(_, record)| Stored::of(record).is_some_and(|stored| stored.is_provisional));
        victims.extend(own.into_iter().skip(PROVISIONAL_PER_SUBJECT_MAX - 1));
    }
    if exceeds(table, FULL_PERCENT) {
        if let Some(omitted) = log_throttle::due("logins", "full") {
            tracing::warn!(
                omitted,
                "the session store is full, so idle sessions are ended: lower `session.expiry`"
            );
        }
        victims.extend(idlest_of_largest_client(table));
    }
    victims.into_iter().map(|(key, _)| key.clone()).collect()
}

fn exceeds(table: &Table, percent: usize) -> bool {
    table.bytes() > Kind::Logins.bytes_max() / 100 * percent
}

fn idlest_of_largest_client(table: &Table) -> Vec<(&Arc<str>, &Record)> {
    let mut sizes = BTreeMap::<&str, usize>::new();
    for (key, record) in table.with_prefix("") {
        let client = key.get(..CLIENT_DIGITS).unwrap_or_default();
        *sizes.entry(client).or_default() += key.len() + record.value.len();
    }
    let largest = sizes.into_iter().max_by_key(|(_, bytes)| *bytes).unwrap_or_default().0;
    let mut victims: Vec<_> = table.with_prefix(largest).collect();
    victims.sort_unstable_by_key(|(_, record)| record.expires_ms);
    let mut freed = 0;
    victims.retain(|(key, record)| {
        let is_needed = freed < EVICTED_BYTES;
        freed += key.len() + record.value.len();
        is_needed
    });
    victims
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::Revision;
    use pontoon_cluster::records::Records;

    use super::*;

    /// Records of this size with the keys `PREFIX1` and so on, which expire in that order.
    fn table(groups: &[(&str, u64)], bytes: usize) -> Table {
        let mut records = Records::default();
        let sample =
            Record { revision: Revision(1), expires_ms: 0, value: vec![0_u8; bytes].into() };
        for (prefix, count) in groups {
            for expires_ms in 1..=*count {
                let record = Record { expires_ms, ..sample.clone() };
                records.load(Kind::Logins, &format!("{prefix}{expires_ms}"), record);
            }
        }
        records.table(Kind::Logins).clone()
    }

    fn victims(table: &Table, user: &str) -> Vec<String> {
        make_room(table, user, false).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn one_user_cannot_fill_the_table() {
        let all = table(&[("client-a-ann", 128)], 1);
        assert_eq!(victims(&all, "client-a-ann"), ["client-a-ann1"]);
        assert_eq!(victims(&all, "client-a-bob"), [""; 0]);
        assert!(!is_crowded(&all));
    }

    #[test]
    fn a_full_table_loses_the_idlest_sessions_of_its_largest_client() {
        let crowded = table(&[("client-a-", 10), ("client-b-", 900)], 256 << 10);
        assert!(is_crowded(&crowded) && victims(&crowded, "client-a-ann").is_empty());
        let full = table(&[("client-a-", 10), ("client-b-", 920)], 256 << 10);
        assert_eq!(victims(&full, "client-a-ann"), ["client-b-1", "client-b-2"]);
    }
}
