//! Selects options of an object by a path with dots, in which `*` stands for every item or member.

use serde_json::Value;

/// The values at a path.
pub(super) fn select<'a>(object: &'a Value, path: &str) -> Vec<&'a Value> {
    path.split('.').fold(vec![object], |values, step| {
        let children = |value: &'a Value| match (step, value) {
            ("*", Value::Array(items)) => items.iter().collect(),
            ("*", Value::Object(members)) => members.values().collect(),
            _ => Vec::from_iter(value.get(step).filter(|child| !child.is_null())),
        };
        values.into_iter().flat_map(children).collect()
    })
}

/// The strings at a path that are not empty.
pub(super) fn texts<'a>(object: &'a Value, path: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    select(object, path).into_iter().filter_map(Value::as_str).filter(|text| !text.is_empty())
}
