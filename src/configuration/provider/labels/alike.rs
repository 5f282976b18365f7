//! Resolves collisions between the normalized names of different services: `web.a` and `web-a`, or the service `a` of the
//! project `b-c` and the service `a-b` of `c`.
//!
//! Differs: Traefik merges such services, so clients reach the servers of either. Here the oldest keeps the name, and the others
//! get an unambiguous, escaped one.

use std::collections::BTreeMap;

/// The winner of each name collision. `all` yields names, their owners, and creation times in any unit.
pub(crate) fn holders<'a>(
    all: impl Iterator<Item = (&'a str, &'a str, u64)>,
) -> BTreeMap<String, String> {
    let mut owners = BTreeMap::<&str, BTreeMap<&str, u64>>::new();
    for (name, owner, since) in all {
        let known = owners.entry(name).or_default().entry(owner).or_insert(since);
        *known = since.min(*known);
    }
    let contested = owners.into_iter().filter(|(_, owners)| owners.len() > 1);
    let holder = contested.filter_map(|(name, owners)| {
        let (holder, _) = owners.into_iter().min_by_key(|(owner, since)| (*since, *owner))?;
        Some((name.to_owned(), holder.to_owned()))
    });
    holder.collect()
}

/// The name of `owner` where `name` is another's; `None` where it keeps it.
pub(crate) fn other_name(
    holders: &BTreeMap<String, String>,
    name: &str,
    owner: &str,
) -> Option<String> {
    holders.get(name).filter(|holder| *holder != owner)?;
    Some(exact(owner))
}

/// Escapes everything but letters and digits as `_` and its code, so that different strings never collide.
fn exact(text: &str) -> String {
    let letter = |letter: char| {
        if letter.is_alphanumeric() {
            letter.to_string()
        } else {
            format!("_{:x}_", u32::from(letter))
        }
    };
    let text: String = text.chars().map(letter).collect();
    if text.contains('_') { text } else { text + "_" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_keeps_a_name_and_the_others_are_told_apart() {
        let all = [
            ("web-a", "web.a", 2),
            ("web-a", "web a", 3),
            ("web-a", "web a", 1),
            ("b", "b", 7),
            ("b", " b", 7),
        ];
        let holders = holders(all.into_iter());
        let name = |name: &str, owner: &str| other_name(&holders, name, owner);
        assert_eq!(name("web-a", "web a"), None);
        assert_eq!(name("web-a", "web.a").unwrap(), "web_2e_a");
        assert_eq!((name("b", " b"), name("b", "b")), (None, Some("b_".to_owned())));
        assert_eq!(name("c", "c"), None);
    }
}
