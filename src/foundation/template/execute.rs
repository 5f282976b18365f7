//! Runs a template.

use std::collections::BTreeSet;

use super::Rendered;
use super::functions::{self, Context, Dialect};
use super::parse::{Base, Node, Operand, Pipeline, Templates};
use super::value::Value;

/// Bytes that a template may give.
const OUTPUT_BYTES_MAX: usize = 64 << 20;
/// Bytes of all values that it makes.
const VALUE_BYTES_MAX: usize = 256 << 20;
/// Nodes and operands that it runs.
const STEPS_MAX: usize = 5_000_000;
/// Host names that it asks for: each may take seconds.
const LOOKUPS_MAX: usize = 20;
/// Blocks, parentheses and templates in each other.
const DEPTH_MAX: usize = 150;

/// Runs the template with the empty name.
pub(super) fn execute(
    templates: &Templates,
    dot: &Value,
    context: Context,
) -> Result<Rendered, String> {
    let mut run = Run {
        templates,
        context,
        out: String::new(),
        variables: vec![(String::new(), dot.clone())],
        steps: 0,
        bytes: 0,
        depth: 0,
        lookups: 0,
        is_in_string: false,
        missing: None,
        unset: BTreeSet::new(),
    };
    if let Some(nodes) = templates.get("") {
        run.nodes(nodes, dot).map_err(Error::into_message)?;
    }
    Ok(Rendered { text: run.out, unset: run.unset })
}

/// Why a template failed.
struct Error {
    /// Of the innermost pipeline that failed.
    line: Option<usize>,
    message: String,
}

impl Error {
    fn at(line: usize, message: impl Into<String>) -> Self {
        Self { line: Some(line), message: message.into() }
    }

    fn into_message(self) -> String {
        match self.line {
            Some(line) => format!("line {line}: {}", self.message),
            None => self.message,
        }
    }
}

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self { line: None, message }
    }
}

struct Run<'a> {
    templates: &'a Templates,
    context: Context,
    out: String,
    /// The last one of a name counts.
    variables: Vec<(String, Value)>,
    steps: usize,
    bytes: usize,
    depth: usize,
    /// Names that were looked up.
    lookups: usize,
    /// The template's own text has opened a string of JSON.
    is_in_string: bool,
    /// An unset environment variable that the current action has read.
    missing: Option<String>,
    unset: BTreeSet<String>,
}

#[derive(PartialEq)]
enum Flow {
    Next,
    Break,
    Continue,
}

impl Run<'_> {
    /// A block: its variables end with it.
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<Flow, Error> {
        self.enter()?;
        let outside = self.variables.len();
        let mut flow = Flow::Next;
        for node in nodes {
            self.step()?;
            flow = self.node(node, dot)?;
            if flow != Flow::Next {
                break;
            }
        }
        self.variables.truncate(outside);
        self.depth -= 1;
        Ok(flow)
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<Flow, Error> {
        match node {
            Node::Text(text) => {
                if self.out.len() + text.len() > OUTPUT_BYTES_MAX {
                    return Err(format!("more than {OUTPUT_BYTES_MAX} bytes of output").into());
                }
                self.out.push_str(text);
                if self.context.dialect == (Dialect::Body { is_json: true }) {
                    self.is_in_string ^=
                        text.replace("\\\\", "").replace("\\\"", "").matches('"').count() % 2 == 1;
                }
            }
            Node::Action(pipeline) => {
                let value = self.action(pipeline, dot)?;
                match value {
                    _ if !pipeline.variables.is_empty() => {}
                    Value::Nil => self.out.push_str("<no value>"),
                    _ if self.is_in_string => {
                        let start = self.out.len();
                        value.print(&mut self.out, OUTPUT_BYTES_MAX)?;
                        let quoted = serde_json::Value::from(self.out.split_off(start)).to_string();
                        self.out.push_str(quoted.get(1..quoted.len() - 1).unwrap_or_default());
                    }
                    _ => value.print(&mut self.out, OUTPUT_BYTES_MAX)?,
                }
            }
            Node::If { condition, then, otherwise } => {
                let outside = self.variables.len();
                let holds = self.pipeline(condition, dot)?.is_true();
                let flow = self.nodes(if holds { then } else { otherwise }, dot)?;
                self.variables.truncate(outside);
                return Ok(flow);
            }
            Node::With { value, then, otherwise } => {
                let outside = self.variables.len();
                let value = self.pipeline(value, dot)?;
                let flow = if value.is_true() {
                    self.nodes(then, &value)?
                } else {
                    self.nodes(otherwise, dot)?
                };
                self.variables.truncate(outside);
                return Ok(flow);
            }
            Node::Range { over, each, otherwise } => return self.range(over, each, otherwise, dot),
            Node::Template { name, argument, line } => {
                self.template(name, argument.as_ref(), *line, dot)?;
            }
            Node::Break => return Ok(Flow::Break),
            Node::Continue => return Ok(Flow::Continue),
        }
        Ok(Flow::Next)
    }

    fn range(
        &mut self,
        over: &Pipeline,
        each: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<Flow, Error> {
        let value = self.commands(over, dot)?;
        let members: Box<dyn Iterator<Item = (Value, Value)>> = match &value {
            Value::List(list) => {
                let numbered = (0_i64..).zip(&list.members);
                Box::new(numbered.map(|(number, member)| (Value::Int(number), member.clone())))
            }
            Value::Map(map) => Box::new(
                map.members
                    .iter()
                    .map(|(name, member)| (Value::Text(name.as_str().into()), member.clone())),
            ),
            Value::Int(count) | Value::Long(count) => {
                Box::new((0..*count).map(|number| (Value::Int(number), Value::Int(number))))
            }
            Value::Nil => Box::new(std::iter::empty()),
            _ => return Err(Error::at(over.line, format!("cannot range over a {}", value.kind()))),
        };
        let outside = self.variables.len();
        let mut any = false;
        for (key, member) in members {
            self.step()?;
            any = true;
            match over.variables.as_slice() {
                [value] => self.set(value, member.clone(), over)?,
                [name, value] => {
                    self.set(name, key, over)?;
                    self.set(value, member.clone(), over)?;
                }
                _ => {}
            }
            let flow = self.nodes(each, &member)?;
            self.variables.truncate(outside);
            if flow == Flow::Break {
                break;
            }
        }
        if any { Ok(Flow::Next) } else { self.nodes(otherwise, dot) }
    }

    fn template(
        &mut self,
        name: &str,
        argument: Option<&Pipeline>,
        line: usize,
        dot: &Value,
    ) -> Result<(), Error> {
        let templates = self.templates;
        let nodes = templates
            .get(name)
            .filter(|_| !name.is_empty())
            .ok_or_else(|| Error::at(line, format!("template `{name}` is not defined")))?;
        let argument = match argument {
            Some(pipeline) => self.pipeline(pipeline, dot)?,
            None => Value::Nil,
        };
        // A template sees its argument, and no variables of others.
        let outside =
            std::mem::replace(&mut self.variables, vec![(String::new(), argument.clone())]);
        let result = self.nodes(nodes, &argument);
        self.variables = outside;
        result.map(|_flow| ())
    }

    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Error> {
        let value = self.commands(pipeline, dot)?;
        match pipeline.variables.as_slice() {
            [] => {}
            [name] => self.set(name, value.clone(), pipeline)?,
            _ => return Err(Error::at(pipeline.line, "only `range` gives two variables")),
        }
        Ok(value)
    }

    /// The value of a pipeline, without its variables.
    fn commands(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Error> {
        self.enter()?;
        let mut last = None;
        for command in &pipeline.commands {
            let value = self
                .command(command, last, dot)
                .map_err(|error| Error { line: error.line.or(Some(pipeline.line)), ..error })?;
            last = Some(value);
        }
        self.depth -= 1;
        Ok(last.unwrap_or(Value::Nil))
    }

    fn set(&mut self, name: &str, value: Value, pipeline: &Pipeline) -> Result<(), Error> {
        if !pipeline.assigns {
            self.variables.push((name.to_owned(), value));
            return Ok(());
        }
        let known = self.variables.iter_mut().rev().find(|(known, _)| known == name);
        let (_, place) = known
            .ok_or_else(|| Error::at(pipeline.line, format!("undefined variable `${name}`")))?;
        *place = value;
        Ok(())
    }

    fn command(
        &mut self,
        command: &[Operand],
        last: Option<Value>,
        dot: &Value,
    ) -> Result<Value, Error> {
        let Some((first, arguments)) = command.split_first() else { return Ok(Value::Nil) };
        let name = match (&first.base, first.fields.split_last()) {
            _ if arguments.is_empty() && last.is_none() => return self.operand(first, dot),
            (Base::Function(name), None) => name,
            (_, Some((method, above))) => {
                let value = fields(self.base(&first.base, dot)?, above)?;
                let mut values = vec![value];
                for argument in arguments {
                    values.push(self.operand(argument, dot)?);
                }
                values.extend(last);
                return Ok(functions::method(method, &values)?);
            }
            _ => return Err("arguments for something that is not a function".to_owned().into()),
        };
        let stops_at = match name.as_str() {
            "and" => Some(false),
            "or" => Some(true),
            _ => None,
        };
        let mut values = Vec::with_capacity(arguments.len() + 1);
        for argument in arguments {
            let value = self.operand(argument, dot)?;
            if stops_at == Some(value.is_true()) {
                return Ok(value);
            }
            values.push(value);
        }
        values.extend(last);
        let value = self.call(name, &values)?;
        if let Some(first) = arguments.first().filter(|_| functions::changes(name)) {
            self.change(first, &value)?;
        }
        Ok(value)
    }

    /// Puts a changed map where it came from, if that is a variable.
    fn change(&mut self, operand: &Operand, changed: &Value) -> Result<(), String> {
        let Base::Variable(name) = &operand.base else { return Ok(()) };
        if let Some((_, place)) = self.variables.iter_mut().rev().find(|(known, _)| known == name) {
            *place = with(place, &operand.fields, changed, &mut self.bytes)?;
        }
        Ok(())
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Result<Value, Error> {
        Ok(fields(self.base(&operand.base, dot)?, &operand.fields)?)
    }

    fn base(&mut self, base: &Base, dot: &Value) -> Result<Value, Error> {
        self.step()?;
        Ok(match base {
            Base::Dot => dot.clone(),
            Base::Variable(name) => {
                let known = self.variables.iter().rev().find(|(known, _)| known == name);
                known.ok_or_else(|| format!("undefined variable `${name}`"))?.1.clone()
            }
            Base::Function(name) => self.call(name, &[])?,
            Base::Literal(value) => value.clone(),
            Base::Pipeline(pipeline) => self.pipeline(pipeline, dot)?,
        })
    }

    /// Evaluates an action, and notes an unset variable that it prints.
    fn action(&mut self, pipeline: &Pipeline, dot: &Value) -> Result<Value, Error> {
        self.missing = None;
        let value = self.pipeline(pipeline, dot)?;
        if let Some(variable) = self.missing.take()
            && pipeline.variables.is_empty()
            && !matches!(value, Value::Bool(_))
            && !pipeline.has_fallback()
        {
            self.unset.insert(variable);
        }
        Ok(value)
    }

    fn call(&mut self, name: &str, arguments: &[Value]) -> Result<Value, String> {
        if let ("env", [argument]) = (name, arguments) {
            let mut variable = String::new();
            argument.print(&mut variable, OUTPUT_BYTES_MAX)?;
            if pontoon_config::machine::variable(&variable).is_none() {
                self.missing = Some(variable);
            }
        }
        if name == "getHostByName" {
            self.lookups += 1;
            if self.lookups > LOOKUPS_MAX {
                return Err(format!("more than {LOOKUPS_MAX} names to look up"));
            }
        }
        let value = functions::call(name, arguments, &self.context)
            .map_err(|error| format!("{name}: {error}"))?;
        self.bytes = self.bytes.saturating_add(self.context.taken()).saturating_add(value.cost());
        if self.bytes > VALUE_BYTES_MAX {
            return Err(format!("more than {VALUE_BYTES_MAX} bytes of values"));
        }
        Ok(value)
    }

    fn step(&mut self) -> Result<(), String> {
        self.steps += 1;
        if self.steps > STEPS_MAX { Err(format!("more than {STEPS_MAX} steps")) } else { Ok(()) }
    }

    fn enter(&mut self) -> Result<(), String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            Err("too deep; does a template use itself?".to_owned())
        } else {
            Ok(())
        }
    }
}

fn fields(value: Value, names: &[String]) -> Result<Value, String> {
    let mut value = value;
    for name in names {
        value = match &value {
            Value::Map(map) => map.members.get(name).cloned().unwrap_or(Value::Nil),
            Value::Nil => Value::Nil,
            Value::Record(record) => functions::field(record, name)?,
            _ => return Err(format!("a {} has no field `{name}`", value.kind())),
        };
    }
    Ok(value)
}

/// A value in which `new` stands at the end of a path of fields. `bytes` counts what is copied.
fn with(value: &Value, path: &[String], new: &Value, bytes: &mut usize) -> Result<Value, String> {
    match (path.split_first(), value) {
        (Some((name, below)), Value::Map(map)) => {
            *bytes += value.cost();
            let mut members = map.members.clone();
            let changed = with(members.get(name).unwrap_or(&Value::Nil), below, new, bytes)?;
            members.insert(name.clone(), changed);
            Value::map(members)
        }
        _ => Ok(new.clone()),
    }
}
