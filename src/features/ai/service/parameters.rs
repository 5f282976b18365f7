//! `parameters` of a target: the operator's changes to a provider's request.

use bytes::Bytes;
use pontoon_ai_formats::{Failure, json};
use pontoon_service::ai::Parameters;
use serde_json::{Map, Value};

use crate::price::whole;

/// The object that has the parameter `path`, and its name there.
fn parent<'a, 'p>(
    body: &'a mut Value,
    path: &'p str,
    creates: bool,
) -> Option<(&'a mut Map<String, Value>, &'p str)> {
    let members = body.as_object_mut()?;
    let Some((name, rest)) = path.split_once('.') else { return Some((members, path)) };
    let inner = if creates {
        members.entry(name).or_insert_with(|| Map::new().into())
    } else {
        members.get_mut(name)?
    };
    parent(inner, rest, creates)
}

/// Drops, then sets, then caps.
pub(super) fn apply(parameters: &Parameters, bytes: Bytes) -> Result<Bytes, Failure> {
    let Parameters { drop, set, max } = parameters;
    if drop.is_empty() && set.is_empty() && max.is_empty() {
        return Ok(bytes);
    }
    let mut body = json::parse(&bytes)?;
    for path in drop {
        if let Some((members, name)) = parent(&mut body, path, false) {
            members.shift_remove(name);
        }
    }
    for (path, value) in set {
        if let Some((members, name)) = parent(&mut body, path, true) {
            members.insert(name.to_owned(), value.clone());
        }
    }
    for (path, max) in max {
        let value =
            parent(&mut body, path, false).and_then(|(members, name)| members.get_mut(name));
        if let Some(value) = value.filter(|value| value.as_f64().is_some_and(|given| given > *max))
        {
            // Providers reject `100.0` for a number of tokens.
            *value =
                if max.fract() == 0.0 && *max >= 0.0 { whole(*max).into() } else { (*max).into() };
        }
    }
    Ok(body.to_string().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn parameters_are_dropped_set_and_capped_at_any_level() {
        let rules = json!({"drop": ["seed", "a.b", "no.such"], "set": {"c.d": true}, "max": {"n": 100, "t": 0.5, "low": 9, "absent": 1}});
        let body =
            json!({"seed": 1, "a": {"b": 1, "k": 2}, "n": 500, "t": 1, "low": 3}).to_string();
        let changed = apply(&serde_json::from_value(rules).unwrap(), body.into()).unwrap();
        assert_eq!(changed, r#"{"a":{"k":2},"n":100,"t":0.5,"low":3,"c":{"d":true}}"#);
    }
}
