//! The tools of a request, as plain functions.

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};

use serde_json::{Value, json};

use crate::failure::Failure;
use crate::json::{self, items, text};

/// The longest name that all providers accept.
const NAME_BYTES_MAX: usize = 64;
/// What a shortened name keeps of its start. The end, which names the action, gets the rest.
const NAME_START_BYTES: usize = 16;
/// The function that stands for the client's search for further tools.
pub(crate) const TOOL_SEARCH: &str = "tool_search";
/// The only parameter of a function that stands for a free-form tool.
pub(crate) const FREE_FORM_INPUT: &str = "input";

pub(crate) struct Tool<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) description: Option<Cow<'a, str>>,
    pub(crate) schema: Value,
    pub(crate) strict: Option<bool>,
    pub(crate) cache_control: &'a Value,
}

/// A tool that the provider knows only as the function `function`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Alias {
    pub(crate) function: String,
    pub(crate) namespace: Option<String>,
    pub(crate) name: String,
    pub(crate) form: Form,
}

/// How the client expects the calls of an alias.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// Under the name that [`portable_name`] has replaced, which may be that of another alias.
    Renamed,
    Function,
    Custom,
    Search,
}

#[derive(Default)]
pub(crate) struct Tools<'a> {
    pub(crate) functions: Vec<Tool<'a>>,
    pub(crate) aliases: Vec<Alias>,
    /// The index and the namespace of each function that was read.
    known: HashMap<Cow<'a, str>, (usize, Option<&'a str>)>,
    /// The type of a web tool, which only the client's own provider can run.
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
    format!("{}__{name}", namespace.trim_end_matches('_')).into()
}

/// A replacement for a name that some providers reject. It depends on nothing else, so all turns and peers agree.
pub(crate) fn portable_name(name: &str) -> Option<String> {
    let is_invalid = |letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter);
    let starts_badly = name.starts_with(|first: char| first.is_ascii_digit() || first == '-');
    if name.len() <= NAME_BYTES_MAX && !starts_badly && !name.contains(is_invalid) {
        return None;
    }
    let prefix = if starts_badly { "_" } else { "" };
    let mut portable = format!("{prefix}{}_{}", name.replace(is_invalid, "_"), digest(name));
    let excess = portable.len().saturating_sub(NAME_BYTES_MAX);
    if excess > 0 {
        portable.replace_range(NAME_START_BYTES..=NAME_START_BYTES + excess, "_");
    }
    Some(portable)
}

/// The types of these tools end with a version.
pub(crate) fn is_web_tool(kind: &str) -> bool {
    kind.starts_with("web_search") || kind.starts_with("web_fetch")
}

pub(crate) fn unsupported_tool(kind: &str) -> Failure {
    Failure::untranslatable(&format!("a tool of type `{kind}`"))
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
    /// Adds tools in the format of chat completions, Responses or Messages, and returns the names of their functions.
    pub(crate) fn read(&mut self, tools: &'a Value) -> Result<Vec<Cow<'a, str>>, Failure> {
        let mut names = Vec::new();
        for tool in items(tools) {
            if tool["type"] != "namespace" {
                names.extend(self.add(tool, None, None)?);
                continue;
            }
            // The namespace's description may be long, so only its first tool carries it.
            let mut preface = tool["description"].as_str().filter(|text| !text.is_empty());
            for member in items(&tool["tools"]) {
                names.extend(self.add(member, tool["name"].as_str(), preface.take())?);
            }
        }
        Ok(names)
    }

    /// Omits a tool that searches or reads the web.
    pub(crate) fn add_hosted(&mut self, kind: &'a str) {
        self.hosted = Some(kind);
    }

    /// Keeps only the functions with these names, after all were read.
    pub(crate) fn restrict(&mut self, names: &[impl AsRef<str>]) {
        let names: HashSet<&str> = names.iter().map(AsRef::as_ref).collect();
        self.functions.retain(|tool| names.contains(&*tool.name));
    }

    /// Agents offer web tools beside their own, and work without them. A request with nothing else depends on them.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let needed = self.hosted.filter(|_| self.functions.is_empty());
        needed.map_or(Ok(()), |kind| Err(unsupported_tool(kind)))
    }

    /// `None` is a harmless omission.
    fn classify(&mut self, tool: &'a Value) -> Result<Option<Form>, Failure> {
        let has = |member: &str| tool.get(member).is_some_and(Value::is_object);
        Ok(match text(&tool["type"]) {
            "function" => Some(Form::Function),
            "" | "custom" if has("input_schema") || has("parameters") || has("function") => {
                Some(Form::Function)
            }
            "custom" if tool["name"].is_string() => Some(Form::Custom),
            TOOL_SEARCH if tool["execution"] == "client" => Some(Form::Search),
            // The provider would search the request's deferred tools, which are all offered.
            kind if kind.starts_with(TOOL_SEARCH) => None,
            kind if is_web_tool(kind) => {
                self.add_hosted(kind);
                None
            }
            other => return Err(unsupported_tool(other)),
        })
    }

    /// Adds one tool, and returns the name of its function unless it is omitted.
    pub(crate) fn add(
        &mut self,
        outer: &'a Value,
        namespace: Option<&'a str>,
        preface: Option<&str>,
    ) -> Result<Option<Cow<'a, str>>, Failure> {
        let Some(form) = self.classify(outer)? else { return Ok(None) };
        let tool = outer.get("function").unwrap_or(outer);
        let schema =
            [&tool["parameters"], &tool["input_schema"]].into_iter().find(|it| it.is_object());
        let mut schema = match schema {
            Some(schema) => schema.clone(),
            None if form == Form::Custom => free_form_schema(&tool["format"]),
            None => json!({"properties": {}}),
        };
        json::set(&mut schema, "type", "object");
        let own_name = if form == Form::Search { TOOL_SEARCH } else { text(&tool["name"]) };
        let name = function_name(namespace, own_name);
        if form != Form::Function || namespace.is_some() {
            self.aliases.push(Alias {
                function: name.to_string(),
                namespace: namespace.map(str::to_owned),
                name: own_name.to_owned(),
                form,
            });
        }
        let function = Tool {
            name: name.clone(),
            description: description(tool, preface),
            schema,
            strict: tool["strict"].as_bool(),
            cache_control: outer.get("cache_control").unwrap_or(&tool["cache_control"]),
        };
        self.insert(function, namespace).map(|()| Some(name))
    }

    /// Providers reject duplicates, and several searches may find one tool: its last definition counts.
    fn insert(&mut self, tool: Tool<'a>, namespace: Option<&'a str>) -> Result<(), Failure> {
        let (index, first_namespace) =
            *self.known.entry(tool.name.clone()).or_insert((self.functions.len(), namespace));
        if first_namespace != namespace {
            return Err(Failure::untranslatable(&format!("a second tool named `{}`", tool.name)));
        }
        match self.functions.get_mut(index) {
            Some(earlier) => *earlier = tool,
            None => self.functions.push(tool),
        }
        Ok(())
    }
}

fn description<'a>(tool: &'a Value, preface: Option<&str>) -> Option<Cow<'a, str>> {
    let (own, examples) = (tool["description"].as_str(), &tool["input_examples"]);
    let examples = (!items(examples).is_empty()).then(|| format!("Example inputs: {examples}"));
    if preface.is_none() && examples.is_none() {
        return own.map(Cow::from);
    }
    let paragraphs: Vec<_> = [preface, own, examples.as_deref()].into_iter().flatten().collect();
    Some(paragraphs.join("\n\n").into())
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
            "function" | "tool" | "custom" if choice.get("custom").is_none() => {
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
