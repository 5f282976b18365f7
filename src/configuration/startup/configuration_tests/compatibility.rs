//! The status of each option compared with Traefik: generates `tests/options.txt`, and checks that `docs/COMPATIBILITY.md`
//! mentions every option that differs or is unsupported.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use pontoon_config::decode::empty;
use serde_json::Value;

use super::{Configuration, Startup, read, root};
use crate::not_built;

/// An option and its documented status.
struct Row {
    key: String,
    text: String,
    is_leaf: bool,
}

fn keys_not_built() -> BTreeSet<String> {
    not_built::all().into_iter().collect()
}

/// Walks a schema along its keys.
struct Walk<'a> {
    definitions: &'a Value,
    rows: Vec<Row>,
}

impl Walk<'_> {
    fn of(schema: &Value) -> Vec<Row> {
        let mut walk = Walk { definitions: &schema["$defs"], rows: Vec::new() };
        walk.visit(schema, "", "", &mut Vec::new());
        walk.rows
    }

    fn row(&mut self, key: &str, text: &str, is_leaf: bool) {
        if !key.is_empty() {
            let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
            self.rows.push(Row { key: key.to_owned(), text, is_leaf });
        }
    }

    fn visit(&mut self, schema: &Value, key: &str, text: &str, open: &mut Vec<String>) {
        let text = schema["description"].as_str().filter(|_| text.is_empty()).unwrap_or(text);
        if let Some(reference) = schema["$ref"].as_str() {
            let name = reference.rsplit('/').next().unwrap().to_owned();
            if open.contains(&name) {
                return self.row(key, text, true);
            }
            let definition = self.definitions[&name].clone();
            open.push(name);
            self.visit(&definition, key, text, open);
            open.pop();
            return;
        }
        let alternatives = schema["anyOf"].as_array().into_iter().flatten();
        let mut objects =
            alternatives.filter(|one| one.get("$ref").is_some() || one.get("properties").is_some());
        if let Some(object) = objects.next() {
            return self.visit(&object.clone(), key, text, open);
        }
        if let Some(properties) = schema["properties"].as_object().filter(|all| !all.is_empty()) {
            self.row(key, text, false);
            for (name, inner) in properties {
                let inside = if key.is_empty() { name.clone() } else { format!("{key}.{name}") };
                self.visit(inner, &inside, "", open);
            }
            return;
        }
        for (more, suffix) in [("additionalProperties", ".NAME"), ("items", "[]")] {
            if schema[more].get("$ref").is_some() {
                return self.visit(&schema[more].clone(), &format!("{key}{suffix}"), text, open);
            }
        }
        self.row(key, text, true);
    }
}

/// The status of an option, as `tests/options.txt` lists it.
fn state(row: &Row, not_built: &BTreeSet<String>) -> &'static str {
    let below = |one: &String| {
        let rest = row.key.strip_prefix(one.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let differs = row.text.contains("Differs: ");
    if not_built.iter().any(below) {
        // An option that is omitted on purpose gives the reason itself.
        return if differs && not_built.contains(&row.key) { "differs" } else { "not built" };
    }
    if row.text.contains("Pontoon extension.")
        || matches!(row.key.split('.').next(), Some("cluster" | "notifications"))
    {
        return "our own";
    }
    if differs { "differs" } else { "works" }
}

/// All leaf options, and the sections whose status is not `works`.
fn states() -> Vec<(String, &'static str)> {
    let not_built = keys_not_built();
    let schemas = [schemars::schema_for!(Startup), schemars::schema_for!(Configuration)];
    let rows = schemas.into_iter().flat_map(|schema| Walk::of(&schema.to_value()));
    rows.map(|row| (state(&row, &not_built), row))
        .filter(|(state, row)| row.is_leaf || *state != "works")
        .map(|(state, row)| (row.key, state))
        .collect()
}

#[test]
fn the_list_of_options_is_current() {
    let mut text = String::from(
        "# All options and what becomes of them, made by src/configuration/startup/configuration_tests/compatibility.rs.\n",
    );
    for (key, state) in states() {
        writeln!(text, "{key}\t{state}").unwrap();
    }
    let file = root().join("tests/options.txt");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    assert!(read(&file) == text, "tests/options.txt is outdated: run `tests/reference update`");
}

#[test]
fn the_compatibility_page_mentions_every_option_that_differs() {
    let page = read(&root().join("docs/COMPATIBILITY.md"));
    let mut states = states();
    states.retain(|(_, state)| matches!(*state, "differs" | "not built"));
    assert_ne!(states, []);
    states.retain(|(key, _)| {
        let name = key.rsplit('.').next().unwrap();
        !page.contains(&format!("`{name}`")) && !page.contains(&format!(".{name}`"))
    });
    assert!(states.is_empty(), "docs/COMPATIBILITY.md does not mention {states:?}");
}

/// Each key of the table is one of an option, so that an option that is renamed does not leave a line behind.
#[test]
fn what_may_be_empty_is_an_option() {
    let startup = Walk::of(&schemars::schema_for!(Startup).to_value());
    let dynamic = Walk::of(&schemars::schema_for!(Configuration).to_value());
    let plain = |row: &Row| row.key.replace(".NAME", "").replace("[]", "");
    let known: BTreeSet<String> = startup.iter().chain(&dynamic).map(plain).collect();
    for keys in empty::all() {
        assert!(known.contains(*keys), "{keys} is no option");
    }
}

/// Each key of the lists is one of an option, so that a part that is renamed does not leave a line behind.
#[test]
fn what_is_not_built_is_an_option() {
    let startup = Walk::of(&schemars::schema_for!(Startup).to_value());
    let dynamic = Walk::of(&schemars::schema_for!(Configuration).to_value());
    let known: BTreeSet<&str> =
        startup.iter().chain(&dynamic).map(|row| row.key.as_str()).collect();
    for key in keys_not_built() {
        let below = |one: &&str| {
            one.strip_prefix(key.as_str()).is_some_and(|rest| rest.starts_with(['.', '[']))
        };
        assert!(known.contains(key.as_str()) || known.iter().any(below), "{key} is no option");
    }
}
