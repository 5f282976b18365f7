//! Finds everything in a request that selects a model: fallbacks, advisors, server tools, presets and the like.
//!
//! Providers keep adding such places. So any member whose name ends in `model` counts, except within what is known to be the user's data.
//! Servers differ in how they read duplicates and spellings, so all of them count.

use std::collections::BTreeSet;
use std::fmt;

use serde::Deserializer as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::Error;
use serde_json::value::RawValue;

use crate::failure::Failure;
use crate::json;

const DEPTH_MAX: usize = 16;
const SELECTIONS_MAX: usize = 256;
/// Members that select no model, whatever they contain. Names are [`normalized`].
const DATA: &[&str] = &[
    "annotations",
    "chattemplatekwargs",
    "contents",
    "documents",
    "excludedmodels",
    "format",
    "function",
    "functiondeclarations",
    "functions",
    "guidedjson",
    "headers",
    "inputexamples",
    "labels",
    "parameters",
    "properties",
    "remove",
    "responseformat",
    "structuredoutputs",
    "toolchoice",
    "trace",
    "variables",
];
/// Tools and plugins that leave the choice of a model to the provider, unless they have this member.
const DEFAULTS: [(&str, &[&str]); 6] = [
    ("image_generation", &["model"]),
    ("openrouter:advisor", &["parameters", "model"]),
    ("openrouter:fusion", &["parameters", "analysis_models"]),
    ("openrouter:image_generation", &["parameters", "model"]),
    ("fusion", &["analysis_models"]),
    ("switchyard-router", &["judge_model"]),
];

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Selection {
    Model(String),
    /// Only the provider knows its models: `@prompt/ID`, `@preset/NAME` or `@default/FEATURE`.
    Indirect(String),
}

#[derive(Debug, Default)]
pub struct Selections(pub BTreeSet<Selection>);

#[derive(Clone, Copy, PartialEq)]
enum Place {
    Settings,
    /// The user's data, except for the tools that it defines.
    Conversation,
    /// A model, or a list of them.
    Models,
}

impl Selections {
    /// Those of a JSON body, including its own `model`.
    pub fn of_body(body: &[u8]) -> Result<Self, Failure> {
        let mut all = Self::default();
        let body = std::str::from_utf8(json::without_mark(body)).map_err(unreadable)?;
        all.settings(body, 0).map_err(unreadable)?;
        Ok(all)
    }

    /// Adds those of a field of a form or query, such as `svg[model]`.
    pub fn add_field(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        let path: Vec<_> = name.split(['[', ']', '.']).map(normalized).collect();
        let result = if path.iter().any(|name| is_data(name) || name == "prompt") {
            Ok(())
        } else if path.iter().any(|name| names_models(name)) {
            self.add_model(value)
        } else if let Ok(raw) = serde_json::from_str::<&RawValue>(value) {
            self.visit(Place::Settings, raw.get(), 0)
        } else {
            Ok(())
        };
        result.map_err(unreadable)
    }

    fn add(&mut self, selection: Selection) -> Result<(), Error> {
        self.0.insert(selection);
        if self.0.len() > SELECTIONS_MAX {
            return Err(Error::custom(format!("there are more than {SELECTIONS_MAX}")));
        }
        Ok(())
    }

    fn add_indirect(&mut self, kind: &str, name: &str) -> Result<(), Error> {
        self.add(Selection::Indirect(format!("@{kind}/{name}")))
    }

    /// `LiteLLM` runs each model of `a,b`, and `OpenRouter` applies the preset of `a@preset/b`.
    fn add_model(&mut self, names: &str) -> Result<(), Error> {
        for mut name in names.split(',') {
            if let Some((model, preset)) = name.split_once("@preset/") {
                self.add_indirect("preset", preset)?;
                name = model;
            }
            if !name.is_empty() {
                self.add(Selection::Model(name.to_owned()))?;
            }
        }
        Ok(())
    }

    fn visit(&mut self, place: Place, raw: &str, depth: usize) -> Result<(), Error> {
        let depth = depth + 1;
        match (raw.as_bytes().first(), place) {
            (Some(b'[' | b'{'), _) if depth > DEPTH_MAX => {
                Err(Error::custom(format!("its settings have more than {DEPTH_MAX} levels")))
            }
            (Some(b'['), _) => for_each(raw, &mut |_, item| self.visit(place, item, depth)),
            (Some(b'"'), Place::Models) => self.add_model(&serde_json::from_str::<String>(raw)?),
            (Some(b'{'), Place::Models) => {
                if !is_set(raw, &["model"]) {
                    self.add_indirect("default", "fallbacks")?;
                }
                self.settings(raw, depth)
            }
            (Some(b'{'), Place::Settings) => self.settings(raw, depth),
            (Some(b'{'), Place::Conversation) => {
                for_each(raw, &mut |name, value| match normalized(name).as_str() {
                    "content" | "toolchanges" => self.visit(place, value, depth),
                    "tool" | "tools" => self.visit(Place::Settings, value, depth),
                    _ => Ok(()),
                })
            }
            _ => Ok(()),
        }
    }

    fn settings(&mut self, object: &str, depth: usize) -> Result<(), Error> {
        let (mut defaults, mut is_server_tool) = (BTreeSet::new(), false);
        for_each(object, &mut |name, value| match normalized(name).as_str() {
            _ if value == "null" => Ok(()),
            "type" | "id" => {
                let kind = text(value);
                defaults.extend(DEFAULTS.into_iter().filter(|(known, _)| *known == kind));
                is_server_tool |= kind.starts_with("openrouter:");
                Ok(())
            }
            "messages" | "input" | "system" => self.visit(Place::Conversation, value, depth),
            "prompt" if value.starts_with('{') => {
                self.add_indirect("prompt", &text(member(value, "id").unwrap_or_default()))
            }
            "preset" => self.add_indirect("preset", text(value).trim_start_matches("@preset/")),
            "fallbacks" if text(value) == "default" => self.add_indirect("default", "fallbacks"),
            // A server that minds the spelling runs its default model.
            "model" if depth == 0 && name != "model" => {
                self.add_indirect("default", "model")?;
                self.visit(Place::Models, value, depth)
            }
            "automode" => self.add_indirect("default", "routing"),
            name if is_data(name) => Ok(()),
            name if names_models(name) => self.visit(Place::Models, value, depth),
            _ => self.visit(Place::Settings, value, depth),
        })?;
        for (kind, path) in defaults {
            if !is_set(object, path) {
                self.add_indirect("default", kind)?;
            }
        }
        if !is_server_tool {
            return Ok(());
        }
        // Its `parameters` are settings, while those of a function are a schema.
        for_each(object, &mut |name, value| match normalized(name).as_str() {
            "parameters" => self.visit(Place::Settings, value, depth),
            _ => Ok(()),
        })
    }
}

fn unreadable(error: impl fmt::Display) -> Failure {
    Failure::invalid(format!("cannot determine the models of the request: {error}"))
}

/// Google accepts snake and camel case. Go ignores case, and takes two other letters for `s` and `k`.
fn normalized(name: &str) -> String {
    let fold = |letter: char| match letter {
        '\u{17f}' => Some('s'),
        '\u{212a}' => Some('k'),
        '_' | '-' | ' ' => None,
        _ => Some(letter.to_ascii_lowercase()),
    };
    name.chars().filter_map(fold).collect()
}

fn is_data(name: &str) -> bool {
    DATA.contains(&name) || name.ends_with("schema") || name.ends_with("metadata")
}

fn names_models(name: &str) -> bool {
    let name = name.strip_suffix('s').unwrap_or(name);
    ["model", "modelname", "modelid", "fallback"].into_iter().any(|end| name.ends_with(end))
}

/// Empty for what is no string.
fn text(raw: &str) -> String {
    serde_json::from_str(raw).unwrap_or_default()
}

/// A member that every server reads: it occurs once, and in this spelling.
fn member<'a>(object: &'a str, wanted: &str) -> Option<&'a str> {
    let (folded, mut found, mut count) = (normalized(wanted), None, 0_usize);
    let read = for_each(object, &mut |name, value| {
        count += usize::from(normalized(name) == folded);
        if name == wanted {
            found = Some(value);
        }
        Ok(())
    });
    found.filter(|_| read.is_ok() && count == 1)
}

/// Whether `path` leads to a name, or to a list that begins with one.
fn is_set(object: &str, path: &[&str]) -> bool {
    let value = path.iter().try_fold(object, |object, name| member(object, name));
    let start = value.and_then(|raw| raw.trim_start_matches('[').trim_start().strip_prefix('"'));
    start.is_some_and(|start| !start.starts_with(['"', ',']))
}

type Callback<'a, 'f> = &'f mut dyn FnMut(&str, &'a str) -> Result<(), Error>;

/// Visits the members of an object, or the items of an array with empty names, without building their values.
fn for_each<'a>(raw: &'a str, callback: Callback<'a, '_>) -> Result<(), Error> {
    let mut reader = serde_json::Deserializer::from_str(raw);
    reader.deserialize_any(Children(callback))?;
    reader.end()
}

struct Children<'a, 'f>(Callback<'a, 'f>);

impl<'a> Visitor<'a> for Children<'a, '_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, value)) = members.next_entry::<String, &'a RawValue>()? {
            (self.0)(&name, value.get()).map_err(A::Error::custom)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element::<&'a RawValue>()? {
            (self.0)("", item.get()).map_err(A::Error::custom)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(body: &str) -> String {
        let all = Selections::of_body(body.as_bytes()).unwrap().0.into_iter();
        let names = all.map(|(Selection::Model(name) | Selection::Indirect(name))| name);
        names.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_duplicate_and_spelling_counts() {
        assert_eq!(found(r#"{"tool\u017f": [{"model": "a", "M\u006fdel": "b"}]}"#), "a b");
        for members in [r#""Model": "a""#, r#""model": "a", "model": null"#] {
            let body = format!(r#"{{"tools": [{{"type": "image_generation", {members}}}]}}"#);
            assert_eq!(found(&body), "a @default/image_generation");
        }
    }

    #[test]
    fn text_is_not_decoded() {
        assert_eq!(found(r#"{"model": "a", "messages": [{"content": "\ud83d"}]}"#), "a");
    }

    #[test]
    fn what_cannot_be_read_is_an_error() {
        let deep = format!(r#"{{"tools": {}{}}}"#, "[".repeat(99), "]".repeat(99));
        for body in [deep.as_str(), "{} {}", r#"{"models": ["\ud83d"]}"#, ""] {
            assert!(Selections::of_body(body.as_bytes()).is_err(), "{body}");
        }
    }
}
