//! Generates the editor schemas in `docs/schema` from the types' schemas and the decoder's rules.
//!
//! No rule is an `anyOf`, because validators report a nested error at the `anyOf` instead of its position.
//! `tests/it/real_peers/schemas.rs` compares the result with `pontoon check --strict`.

use pontoon_config::decode::empty::may_be_empty;
use pontoon_config::secret::KEYWORD;
use pontoon_dynamic::Configuration;
use serde_json::{Map, Value, json};

use crate::Startup;
use crate::flags::reference;

/// Objects that are of exactly one kind. Beside that, a service may have `middlewares`.
const OF_ONE_KIND: [&str; 5] =
    ["certificatesResolvers", "http.middlewares", "http.services", "tcp.services", "udp.services"];

/// Options that are any text to the decoder, and are judged later. `listed`: the values that their description begins with.
fn judged_later(keys: &str, listed: &[&str]) -> Option<Value> {
    let exactly = |words: &[&str]| json!({"if": {"enum": ["", null]}, "else": {"enum": words}});
    Some(match keys {
        "log.level" | "core.defaultRuleSyntax" => choice(listed, true),
        "log.format" | "accessLog.format" | "http.services.loadBalancer.strategy" => {
            exactly(listed)
        }
        "tls.options.clientAuth.clientAuthType" => exactly(&[
            "NoClientCert",
            "RequestClientCert",
            "RequireAnyClientCert",
            "VerifyClientCertIfGiven",
            "RequireAndVerifyClientCert",
        ]),
        "entryPoints.address" => {
            let pattern = format!(":[0-9]{{1,5}}(/({}))?$", any_case("tcp|udp"));
            json!({"type": "string", "pattern": pattern})
        }
        _ => return None,
    })
}

/// How the decoder reads each type. Strings, numbers and booleans are interchangeable, and null keeps the default.
fn notations() -> Value {
    let number = r"([0-9]+\.?[0-9]*|\.[0-9]+)";
    json!({
        "string": {"type": ["string", "number", "boolean", "null"]},
        "boolean": {
            "if": {"enum": [null, 0, 1, "0", "1", "t", "T", "true", "True", "TRUE", "f", "F", "false", "False", "FALSE"]},
            "else": {"type": "boolean"},
        },
        "integer": {"type": ["integer", "string", "null"], "pattern": "^ *[-+]?[0-9]+ *$"},
        "unsigned": {"type": ["integer", "string", "null"], "pattern": r"^ *\+?[0-9]+ *$", "minimum": 0},
        "number": {"type": ["number", "string", "null"], "pattern": format!("^ *[-+]?{number}([eE][-+]?[0-9]+)? *$")},
        "Duration": {
            "type": ["string", "integer", "null"],
            "pattern": format!("^ *[-+]?([0-9]+|({number}(ns|us|µs|μs|ms|s|m|h|d))+) *$"),
            "patternErrorMessage": "not a duration: write seconds (30) or units (250ms, 1m30s, 12h, 7d)",
        },
        // A value of a map: TOML splits keys at their dots.
        "dotted": {
            "type": ["string", "number", "boolean", "null", "object"],
            "additionalProperties": to("dotted"),
        },
        // `true` makes it with its defaults, `false` removes it.
        "object": {
            "if": {"type": ["boolean", "string", "null", "array"], "maxItems": 0, "pattern": format!("^({})?$", any_case("true|false"))},
            "else": {"type": "object"},
        },
        // An object whose mere presence has no meaning.
        "filled": {
            "type": ["object", "null", "array"],
            "not": {"title": "no option with a value", "type": "object", "additionalProperties": {"type": "null"}},
        },
        "present": {"not": {"title": "no value: write {} for the defaults", "type": "null"}},
        // Keys can be counted only if none of them counts as unset.
        "oneKind": {
            "minProperties": 1,
            "if": {"additionalProperties": {"not": {"enum": [null, false, "false", []]}}},
            "then": {
                "if": {"propertyNames": {"not": {"pattern": format!("^{}$", any_case("middlewares"))}}},
                "then": {"maxProperties": 1},
                "else": {"maxProperties": 2},
            },
        },
    })
}

struct Rewriter<'a> {
    /// The schema derived from the types.
    source: &'a Value,
    /// There, an object without a value is warned of.
    is_startup: bool,
    definitions: Map<String, Value>,
}

impl Rewriter<'_> {
    fn resolved<'a>(&'a self, schema: &'a Value) -> &'a Value {
        reference(schema).map_or(schema, |name| &self.source["$defs"][name])
    }

    fn is_object(&self, schema: &Value) -> bool {
        type_of(self.resolved(schema)) == "object"
    }

    /// `keys` lead to the value, without the names between them.
    fn value(&mut self, schema: &Value, keys: &str) -> Value {
        if let Some(name) = reference(schema) {
            return self.defined(name, keys);
        }
        if let Some(variants) = schema["oneOf"].as_array() {
            let words: Vec<&str> =
                variants.iter().map(|it| it["const"].as_str().unwrap()).collect();
            return choice(&words, false);
        }
        match type_of(schema) {
            "object" => match schema.get("additionalProperties").filter(|it| **it != false) {
                Some(values) => self.map(values, keys),
                None => self.object(schema, keys),
            },
            "array" if self.is_object(&schema["items"]) => {
                json!({"type": ["array", "null"], "items": self.value(&schema["items"], keys)})
            }
            // A text for a list is split at its commas.
            "array" => {
                json!({"type": ["array", "string", "number", "null"], "items": self.value(&schema["items"], keys)})
            }
            "integer" if schema["minimum"] == 0 => with(to("unsigned"), schema, "maximum"),
            "" => json!({}),
            scalar => to(scalar),
        }
    }

    /// Refers to a type. Where its rules differ by its place, it has a definition for each.
    fn defined(&mut self, name: &str, keys: &str) -> Value {
        if name == "Duration" {
            return to(name);
        }
        let source = &self.source["$defs"][name];
        let definition = with(self.value(source, keys), source, KEYWORD);
        let differs = self.definitions.get(name).is_some_and(|known| *known != definition);
        let name = if differs { keys } else { name };
        self.definitions.insert(name.to_owned(), definition);
        to(name)
    }

    fn map(&mut self, values: &Value, keys: &str) -> Value {
        let mut values =
            if type_of(values) == "string" { to("dotted") } else { self.value(values, keys) };
        if OF_ONE_KIND.contains(&keys) {
            values["allOf"] = json!([to("oneKind")]);
        }
        json!({"allOf": [to("object")], "additionalProperties": values})
    }

    fn object(&mut self, schema: &Value, keys: &str) -> Value {
        let mut object = json!({
            "allOf": [to("object")], "properties": {}, "patternProperties": {}, "additionalProperties": false,
        });
        for (key, field) in schema["properties"].as_object().into_iter().flatten() {
            let listed = listed(field["description"].as_str().unwrap_or_default());
            let keys = format!("{keys}.{key}");
            let keys = keys.trim_start_matches('.');
            let mut rules = judged_later(keys, &listed).unwrap_or_else(|| self.field(field, keys));
            // Excludes the usual spelling, whose errors would be reported twice at each level.
            object["patternProperties"][format!("^(?!{key}$){}$", any_case(key))] = rules.clone();
            if rules == to("string") && listed.len() > 1 {
                rules["examples"] = json!(listed);
            }
            let shown = if self.is_object(field) { rules } else { with(rules, field, "default") };
            // A field without a description, such as a middleware, takes that of its type.
            let shown = with(shown, self.resolved(field), "description");
            let shown = with(shown, field, crate::shared::KEYWORD);
            object["properties"][key] = with(with(shown, field, "description"), field, KEYWORD);
        }
        object
    }

    fn field(&mut self, field: &Value, keys: &str) -> Value {
        let mut rules = self.value(field, keys);
        if self.is_object(field) && (self.is_startup || !may_be_empty(keys)) {
            let mut all = rules["allOf"].as_array().cloned().unwrap_or_default();
            all.push(to(if may_be_empty(keys) { "present" } else { "filled" }));
            rules["allOf"] = all.into();
        }
        rules
    }
}

fn to(name: &str) -> Value {
    json!({"$ref": format!("#/$defs/{name}")})
}

/// Copies `key` from `source` into `rules`.
fn with(mut rules: Value, source: &Value, key: &str) -> Value {
    if !source[key].is_null() {
        rules[key] = source[key].clone();
    }
    rules
}

fn type_of(schema: &Value) -> &str {
    schema.pointer("/type/0").unwrap_or(&schema["type"]).as_str().unwrap_or_default()
}

/// Patterns of schemas have no flag for this.
fn any_case(word: &str) -> String {
    let both = |c: char| format!("[{}{}]", c.to_ascii_lowercase(), c.to_ascii_uppercase());
    word.chars().map(|c| if c.is_ascii_alphabetic() { both(c) } else { c.to_string() }).collect()
}

/// One of `words` in any case. Editors offer them, and errors name them, as they are usually written.
fn choice(words: &[&str], or_empty: bool) -> Value {
    let pattern = format!("^({}){}$", any_case(&words.join("|")), if or_empty { "?" } else { "" });
    json!({"if": {"type": ["string", "null"], "pattern": pattern}, "else": {"enum": words}})
}

/// The words that a description begins with: "`a`, `b` or `c`".
fn listed(description: &str) -> Vec<&str> {
    let parts: Vec<&str> = description.split('`').collect();
    let is_listed = |pair: &&[&str; 2]| {
        matches!(pair[0], "" | ", " | " or ") && pair[1].chars().all(char::is_alphanumeric)
    };
    let (pairs, _) = parts.as_chunks::<2>();
    pairs.iter().take_while(is_listed).map(|pair| pair[1]).collect()
}

/// The schema of a file for `source`, which may hold the `other` configuration as well, and anchors below `x-…`.
fn rewritten(source: &Value, other: &Value, is_startup: bool) -> Value {
    let definitions = notations().as_object().unwrap().clone();
    let mut rewriter = Rewriter { source, is_startup, definitions };
    let mut root = rewriter.object(source, "");
    root["patternProperties"]["^x-"] = true.into();
    let file = if is_startup { "dynamic" } else { "startup" };
    for key in other["properties"].as_object().unwrap().keys() {
        let there = json!({"$ref": format!("{file}.json#/properties/{key}")});
        root["patternProperties"][format!("^{}$", any_case(key))] = there;
    }
    let mut root = with(with(root, source, "$schema"), source, "description");
    root["$defs"] = rewriter.definitions.into();
    root
}

/// JSON with one line for each option.
fn written(value: &Value, depth: usize, is_table: bool) -> String {
    let is_long = is_table || value.get("patternProperties").is_some();
    let Some(object) = value.as_object().filter(|it| is_long && !it.is_empty()) else {
        return value.to_string();
    };
    let indent = " ".repeat(depth);
    let lines = object.iter().map(|(key, inner)| {
        let is_table = matches!(key.as_str(), "properties" | "patternProperties" | "$defs");
        format!("{indent} {}: {}", json!(key), written(inner, depth + 1, is_table))
    });
    format!("{{\n{}\n{indent}}}", lines.collect::<Vec<_>>().join(",\n"))
}

#[test]
fn schemas_are_those_of_the_types() {
    let startup = schemars::schema_for!(Startup).to_value();
    let dynamic = schemars::schema_for!(Configuration).to_value();
    for (name, schema) in [
        ("startup", rewritten(&startup, &dynamic, true)),
        ("dynamic", rewritten(&dynamic, &startup, false)),
    ] {
        let text = written(&schema, 0, false) + "\n";
        let path = super::root().join(format!("docs/schema/{name}.json"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &text).unwrap();
        }
        let stored = std::fs::read_to_string(&path).unwrap_or_default();
        assert!(stored == text, "{} is old: run this test with UPDATE=1", path.display());
    }
}
