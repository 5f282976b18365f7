//! A middleware's options as its plugin gets them.
//!
//! Traefik reads files, labels and keys into texts, and guests are written for that; from Kubernetes and `rest` types stay.

use pontoon_config::decode;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The key beside a plugin's name that holds the secrets that its options reference, as a list of `{name, value}`. The API never
/// shows it.
pub const SECRETS: &str = "@secrets";
/// How a text in the options of a plugin or an `AIService` names an entry of a secret: `urn:k8s:secret:NAME:ENTRY`.
pub const SECRET_URN: &str = "urn:k8s:secret:";
/// Among the firewall's options: the files that its directives name, as a list of `{from, name, path}` with `text` or `error`.
pub const FILES: &str = "@files";

/// Recursively replaces references to `secrets` with their values.
pub(super) fn reveal(options: &mut Value, secrets: &Value) {
    match options {
        Value::Array(items) => items.iter_mut().for_each(|item| reveal(item, secrets)),
        Value::Object(members) => members.values_mut().for_each(|item| reveal(item, secrets)),
        Value::String(_) => {
            let mut all = secrets.as_array().into_iter().flatten();
            if let Some(secret) = all.find(|secret| secret["name"] == *options) {
                options.clone_from(&secret["value"]);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// The options of a plugin that is built in.
pub fn typed<T: DeserializeOwned + Default>(options: &Value) -> Result<T, String> {
    match options {
        // A label whose value is just `true`.
        Value::Null | Value::Bool(true) => Ok(T::default()),
        Value::String(text) if text == "true" => Ok(T::default()),
        _ => decode::json(options.to_string().as_bytes()),
    }
}

/// The result of `get_config` for the middleware with this qualified name: compact JSON with sorted keys.
pub fn for_guest(options: Value, middleware: &str) -> Vec<u8> {
    let keeps_types = middleware.ends_with("@rest") || middleware.ends_with("@kubernetescrd");
    let mut options = match options {
        Value::Object(members) if members.is_empty() || keeps_types => Value::Object(members),
        Value::Object(_) => untyped(options),
        _ => Value::Object(serde_json::Map::new()),
    };
    if let Some(members) = options.as_object_mut() {
        members.remove(FILES);
    }
    options.sort_all_objects();
    options.to_string().into_bytes()
}

fn untyped(value: Value) -> Value {
    match value {
        Value::Array(items) if items.is_empty() => "".into(),
        Value::Object(members) if members.is_empty() => "".into(),
        Value::Array(items) if items.iter().all(Value::is_boolean) => items.into(),
        Value::Array(items) if items.iter().all(Value::is_number) => {
            items.into_iter().map(integral).collect()
        }
        Value::Array(items) => items.into_iter().map(untyped).collect(),
        Value::Object(members) => {
            let given = members.into_iter().filter(|(_, value)| !value.is_null());
            given.map(|(key, value)| (key, untyped(value))).collect()
        }
        Value::Number(_) => {
            let number = integral(value);
            let fraction = number.as_f64().filter(|_| number.is_f64());
            fraction.map_or_else(|| number.to_string(), |number| format!("{number:.6}")).into()
        }
        Value::Bool(value) => value.to_string().into(),
        Value::Null | Value::String(_) => value,
    }
}

/// `2.0` as `2`.
fn integral(number: Value) -> Value {
    let whole = number.to_string().strip_suffix(".0").and_then(|whole| whole.parse::<i64>().ok());
    whole.map_or(number, Value::from)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn given(options: Value, middleware: &str) -> String {
        String::from_utf8(for_guest(options, middleware)).unwrap()
    }

    #[test]
    fn scalars_of_files_become_texts_and_lists_of_one_type_stay() {
        for (written, expected) in [
            (json!({}), "{}"),
            (json!({"b": 5, "A.b": true, "c": null}), r#"{"A.b":"true","b":"5"}"#),
            (json!({"a": 1.5, "b": 2.0}), r#"{"a":"1.500000","b":"2"}"#),
            (json!({"a": [], "b": {}}), r#"{"a":"","b":""}"#),
            (
                json!({"a": [1.0, 2.5], "b": [true], "c": [1, "x"]}),
                r#"{"a":[1,2.5],"b":[true],"c":["1","x"]}"#,
            ),
            (json!({"a": [{"z": 1, "y": 2}]}), r#"{"a":[{"y":"2","z":"1"}]}"#),
        ] {
            assert_eq!(given(written, "m@file"), expected);
        }
    }

    #[test]
    fn resources_keep_their_types_and_get_their_secrets() {
        let mut options = json!({"n": 5, "keys": ["urn:k8s:secret:a:b"], "none": null});
        reveal(&mut options, &json!([{"name": "urn:k8s:secret:a:b", "value": "sesame"}]));
        assert_eq!(given(options, "m@kubernetescrd"), r#"{"keys":["sesame"],"n":5,"none":null}"#);
    }
}
