//! Paths of claims: `a.b` is a member, `a[0]` an item and `a[*]` every item. A dot within a name may be written as `\.`.

use std::borrow::Cow;

use pontoon_json::items;
use serde_json::Value;

/// The last word in the name of a claim that lists groups or roles, in the singular.
const MEMBERSHIPS: [&str; 8] =
    ["group", "role", "member", "membership", "team", "entitlement", "permission", "wid"];
/// Words that may follow it, as in `group_ids` and `memberOf`.
const QUALIFIERS: [&str; 6] = ["id", "sid", "name", "list", "direct", "of"];

/// The first value at `path`.
pub fn find<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| find_all(claims, path).into_iter().next())
}

/// All values at `path`.
pub fn find_all<'a>(claims: &'a Value, path: &str) -> Vec<&'a Value> {
    if let Some(value) = claims.get(path).or_else(|| claims.get(&*unescape(path))) {
        return vec![value];
    }
    splits(path)
        .filter_map(|(name, rest)| Some(descend(claims.get(&*name)?, rest)))
        .find(|found| !found.is_empty())
        .unwrap_or_default()
}

/// `rest` is empty, or begins with `.` or `[`.
fn descend<'a>(value: &'a Value, rest: &str) -> Vec<&'a Value> {
    if rest.is_empty() {
        return vec![value];
    }
    if let Some(path) = rest.strip_prefix('.') {
        return find_all(value, path);
    }
    match rest.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        // Some providers send a list of one item as that item.
        Some(("*", "")) if !value.is_array() => vec![value],
        Some(("*", rest)) => items(value).iter().flat_map(|item| descend(item, rest)).collect(),
        Some((index, rest)) => {
            let item = index.parse::<usize>().ok().and_then(|index| value.get(index));
            item.map_or_default(|item| descend(item, rest))
        }
        None => Vec::new(),
    }
}

/// Each way to read `path` as a name and a rest, since a name may have dots without an escape.
fn splits(path: &str) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    path.match_indices(['.', '[']).filter_map(move |(at, _)| {
        let (name, rest) = path.split_at_checked(at)?;
        let is_escaped = (name.len() - name.trim_end_matches('\\').len()) % 2 == 1;
        (!is_escaped).then(|| (unescape(name), rest))
    })
}

fn unescape(name: &str) -> Cow<'_, str> {
    if !name.contains('\\') {
        return name.into();
    }
    name.split(r"\\").map(|part| part.replace(r"\.", ".")).collect::<Vec<_>>().join(r"\").into()
}

/// Whether `path` is the claim `name`, or leads into it.
pub(crate) fn is_within(path: &str, name: &str) -> bool {
    unescape(path) == name || splits(path).any(|(first, _)| first == name)
}

/// Whether the provider has left out the claim, and refers to another source (OIDC Core 5.6.2, and Entra ID's group overage).
pub(crate) fn is_distributed(claims: &Value, path: &str) -> bool {
    let listed = claims["_claim_names"].as_object().into_iter().flat_map(|names| names.keys());
    let has_overage = claims["hasgroups"] == true || claims["hasgroups"] == "true";
    let mut names = listed.map(String::as_str).chain(has_overage.then_some("groups"));
    names.any(|name| is_within(path, name))
        || splits(path).any(|(name, rest)| {
            let below = claims.get(&*name).zip(rest.strip_prefix('.'));
            below.is_some_and(|(inner, path)| is_distributed(inner, path))
        })
}

/// Whether `path` names groups or roles. Only the name can tell, since a single group may come as a plain string.
pub(crate) fn is_membership(path: &str) -> bool {
    let mut spaced = String::new();
    let mut follows_lower_case = false;
    for character in path.chars() {
        if follows_lower_case && character.is_ascii_uppercase() {
            spaced.push(' ');
        }
        follows_lower_case = character.is_ascii_lowercase();
        spaced.push(character.to_ascii_lowercase());
    }
    let last = spaced
        .rsplit(|character: char| !character.is_ascii_alphabetic())
        .find(|word| !word.is_empty() && !QUALIFIERS.contains(&word.trim_end_matches('s')))
        .unwrap_or_default();
    let parent = spaced.rsplit(['.', '/', ':']).nth(1);
    MEMBERSHIPS.contains(&last.trim_end_matches('s'))
        || ["groups", "roles", "memberof", "groupsid", "authorities"]
            .iter()
            .any(|end| last.ends_with(end))
        || matches!(parent, Some("groups" | "roles"))
}
