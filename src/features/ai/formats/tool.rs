//! The tools of a request, as plain functions.

use std::borrow::Cow;

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::{self, items, text};

/// The longest name that all providers accept.
const NAME_BYTES_MAX: usize = 64;
/// The only parameter of a function that stands for a free-form tool.
pub(crate) const FREE_FORM_INPUT: &str = "input";

pub(crate) struct Tool<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) description: Option<Cow<'a, str>>,
    pub(crate) schema: Value,
    pub(crate) strict: Option<bool>,
    pub(crate) cache_control: &'a Value,
}

/// A tool of the Responses API that the provider knows only as the function `function`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Alias {
    pub(crate) function: String,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) is_free_form: bool,
}

#[derive(Default)]
pub(crate) struct Tools<'a> {
    pub(crate) functions: Vec<Tool<'a>>,
    pub(crate) aliases: Vec<Alias>,
    /// The type of a tool that only the client's own provider can run.
    hosted: Option<&'a str>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) enum ToolChoice<'a> {
    Auto,
    Any,
    None,
    Named(Cow<'a, str>),
}

/// The name of the function for a tool in a namespace.
pub(crate) fn function_name<'a>(namespace: Option<&str>, name: &'a str) -> Cow<'a, str> {
    let Some(namespace) = namespace else { return name.into() };
    let mut joined = format!("{}__{name}", namespace.trim_end_matches('_'));
    if joined.len() > NAME_BYTES_MAX {
        let digest = digest(&joined);
        joined.truncate(joined.floor_char_boundary(NAME_BYTES_MAX - digest.len()));
        joined.push_str(&digest);
    }
    joined.into()
}

/// Nine letters and digits that depend on all of `text`, and are equal on all peers (FNV-1a).
pub(crate) fn digest(text: &str) -> String {
    let mut hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let digit = |_| {
        let digit = u32::try_from(hash % 36).ok().and_then(|digit| char::from_digit(digit, 36));
        hash /= 36;
        digit.unwrap_or('0')
    };
    (0..9).map(digit).collect()
}

impl<'a> Tools<'a> {
    /// Adds tools in the format of chat completions, Responses or Messages.
    pub(crate) fn read(&mut self, tools: &'a Value, namespace: Option<&str>) {
        for tool in items(tools) {
            match text(&tool["type"]) {
                _ if tool.get("input_schema").is_some() => self.add(tool, namespace),
                "function" => self.add(tool, namespace),
                "custom" if tool.get("name").is_some() => self.add(tool, namespace),
                "namespace" => self.read(&tool["tools"], tool["name"].as_str()),
                other => self.add_hosted(other),
            }
        }
    }

    pub(crate) fn add_hosted(&mut self, kind: &'a str) {
        self.hosted = Some(kind);
    }

    /// Agents offer hosted tools beside their own, and work without them. A request with nothing else depends on them.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let needed = self.hosted.filter(|_| self.functions.is_empty());
        needed.map_or(Ok(()), |kind| {
            Err(Failure::untranslatable(&format!("a tool of type `{kind}`")))
        })
    }

    fn add(&mut self, outer: &'a Value, namespace: Option<&str>) {
        let tool = outer.get("function").unwrap_or(outer);
        let schema =
            [&tool["parameters"], &tool["input_schema"]].into_iter().find(|it| it.is_object());
        let is_free_form = outer["type"] == "custom" && schema.is_none();
        let mut schema = match schema {
            Some(schema) => schema.clone(),
            None if is_free_form => free_form_schema(&tool["format"]),
            None => json!({"properties": {}}),
        };
        json::set(&mut schema, "type", "object");
        let name = function_name(namespace, text(&tool["name"]));
        if is_free_form || namespace.is_some() {
            self.aliases.push(Alias {
                function: name.to_string(),
                namespace: namespace.map(str::to_owned),
                name: text(&tool["name"]).to_owned(),
                is_free_form,
            });
        }
        self.functions.push(Tool {
            name,
            description: tool["description"].as_str().map(Cow::from),
            schema,
            strict: tool["strict"].as_bool(),
            cache_control: outer.get("cache_control").unwrap_or(&tool["cache_control"]),
        });
    }
}

fn free_form_schema(format: &Value) -> Value {
    let description = match format["definition"].as_str() {
        Some(grammar) => {
            format!("The tool's input, in this {} grammar:\n{grammar}", text(&format["syntax"]))
        }
        None => "The tool's input, as plain text.".to_owned(),
    };
    json!({"properties": {FREE_FORM_INPUT: {"type": "string", "description": description}}, "required": [FREE_FORM_INPUT]})
}

impl<'a> ToolChoice<'a> {
    pub(crate) fn read(choice: &'a Value) -> Result<Option<Self>, Failure> {
        Ok(Some(match text(choice.get("type").unwrap_or(choice)) {
            "" => return Ok(None),
            "auto" => Self::Auto,
            "any" | "required" => Self::Any,
            "none" => Self::None,
            "function" | "tool" | "custom" => {
                let name = text(&choice.get("function").unwrap_or(choice)["name"]);
                Self::Named(function_name(choice["namespace"].as_str(), name))
            }
            other => return Err(Failure::untranslatable(&format!("the tool choice `{other}`"))),
        }))
    }

    pub(crate) fn is_forced(&self) -> bool {
        matches!(self, Self::Any | Self::Named(_))
    }
}
