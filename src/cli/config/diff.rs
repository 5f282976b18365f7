//! Prints what a write changes. The peer has already hidden the secrets.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::cli::output;

/// A line for each object of a response, and in a dry run one for each value that differs.
pub(in crate::cli) fn print(response: &Value) {
    for line in response["changes"].as_array().into_iter().flatten().flat_map(lines) {
        output::line(&output::one_line(&line));
    }
}

pub(in crate::cli) fn is_empty(response: &Value) -> bool {
    response["changes"].as_array().is_none_or(Vec::is_empty)
}

fn lines(change: &Value) -> Vec<String> {
    let path = change["path"].as_str().unwrap_or_default();
    let mut lines = vec![match change["change"].as_str() {
        Some("created") => format!("+ {path}"),
        Some("deleted") => format!("- {path}"),
        Some("transferred") => format!("~ {path} (only its owner)"),
        _ => format!("~ {path}"),
    }];
    let mut options = BTreeMap::<String, (Option<&Value>, Option<&Value>)>::new();
    flatten("", &change["before"], &mut |name, it| options.entry(name).or_default().0 = Some(it));
    flatten("", &change["after"], &mut |name, it| options.entry(name).or_default().1 = Some(it));
    for (name, (before, after)) in options.iter().filter(|(_, (before, after))| before != after) {
        lines.extend(before.map(|value| format!("    - {name}: {value}")));
        lines.extend(after.map(|value| format!("    + {name}: {value}")));
    }
    let hidden = change["hiddenChanges"].as_array().into_iter().flatten().filter_map(Value::as_str);
    lines.extend(hidden.map(|name| format!("    ~ {name}: a hidden value changes")));
    if change["omitted"] == true {
        lines.push("    (the values are omitted: the change is too large)".to_owned());
    }
    lines
}

/// Visits each value with its path. A list of scalars is one value.
fn flatten<'a>(path: &str, value: &'a Value, visit: &mut dyn FnMut(String, &'a Value)) {
    match value {
        Value::Object(members) if !members.is_empty() => {
            let dot = if path.is_empty() { "" } else { "." };
            for (name, member) in members {
                flatten(&format!("{path}{dot}{name}"), member, visit);
            }
        }
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&format!("{path}[{index}]"), item, visit);
            }
        }
        _ if path.is_empty() => {}
        _ => visit(path.to_owned(), value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_values_that_differ_are_listed() {
        let change = json!({
            "path": "http.services.shop", "change": "changed", "hiddenChanges": ["token"],
            "before": {"servers": [{"url": "a"}, {"url": "b"}], "token": "xxxx"},
            "after": {"servers": [{"url": "a"}, {"url": "c"}], "token": "xxxx", "tls": {}},
        });
        let expected = [
            "~ http.services.shop",
            "    - servers[1].url: \"b\"",
            "    + servers[1].url: \"c\"",
            "    + tls: {}",
            "    ~ token: a hidden value changes",
        ];
        assert_eq!(lines(&change), expected);
    }
}
