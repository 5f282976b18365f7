//! Dotted paths to a tree: flags, environment variables, labels, keys of key-value stores.

use std::collections::HashMap;
use std::sync::Arc;

use super::{DEPTH_MAX, Document, Entry, Kind, Node, Position, Source, Value};
use crate::decode::Error;

/// Longest part of a path in bytes.
const SEGMENT_MAX: usize = 1024;

/// Builds a tree from paths. Segments are the same in any case; the first spelling stays.
#[derive(Default)]
pub struct Dotted {
    root: Branch,
    lines: Vec<String>,
}

#[derive(Default)]
struct Branch {
    values: Vec<String>,
    children: Vec<(String, Branch)>,
    index: HashMap<String, usize>,
    line: usize,
}

impl Dotted {
    /// Adds a value. `line` is what messages show of it. A path given twice holds both values: a list takes both,
    /// anything else the last.
    pub fn insert<'a>(
        &mut self,
        path: impl IntoIterator<Item = &'a str>,
        value: &str,
        line: impl Into<String>,
    ) -> Result<(), String> {
        self.lines.push(line.into());
        self.put(path, value, self.lines.len())
    }

    /// Adds a value that stands on a line.
    fn put<'a>(
        &mut self,
        path: impl IntoIterator<Item = &'a str>,
        value: &str,
        line: usize,
    ) -> Result<(), String> {
        let mut branch = &mut self.root;
        for (depth, segment) in path.into_iter().enumerate() {
            if segment.is_empty() || segment.len() > SEGMENT_MAX {
                return Err("a part of the path is empty or too long".to_owned());
            }
            if depth + 1 >= DEPTH_MAX {
                return Err(format!("nested deeper than {DEPTH_MAX} levels"));
            }
            branch = branch.child(segment, line);
        }
        branch.values.push(value.to_owned());
        Ok(())
    }

    /// Replaces what stands at a path.
    pub fn set<'a>(
        &mut self,
        path: impl IntoIterator<Item = &'a str> + Clone,
        value: &str,
        line: impl Into<String>,
    ) -> Result<(), String> {
        let mut branch = Some(&mut self.root);
        for segment in path.clone() {
            branch = branch.and_then(|branch| branch.existing(segment));
        }
        if let Some(branch) = branch {
            branch.values.clear();
        }
        self.insert(path, value, line)
    }

    /// Puts the indexes of lists in the order of their numbers.
    #[must_use]
    pub fn ordered(mut self) -> Self {
        self.root.order();
        self
    }

    /// The tree, in the order in which paths were added; `name` stands in messages.
    pub fn finish(self, name: &str) -> Document {
        let source = Arc::new(Source::new(name, self.lines.join("\n")));
        Document::new(source, self.root.finish())
    }
}

impl Branch {
    fn existing(&mut self, segment: &str) -> Option<&mut Self> {
        let at = *self.index.get(&segment.to_ascii_lowercase())?;
        self.children.get_mut(at).map(|(_, child)| child)
    }

    fn child(&mut self, segment: &str, line: usize) -> &mut Self {
        let next = self.children.len();
        let at = *self.index.entry(segment.to_ascii_lowercase()).or_insert(next);
        if at == next {
            self.children.push((segment.to_owned(), Self { line, ..Self::default() }));
        }
        &mut self.children.get_mut(at).expect("the index points at children").1
    }

    /// Puts indexes into the order of their numbers; other keys stay as they are.
    fn order(&mut self) {
        self.children.sort_by_key(|(key, _)| key.parse::<u64>().ok());
        self.index.clear();
        for (at, (key, child)) in self.children.iter_mut().enumerate() {
            self.index.insert(key.to_ascii_lowercase(), at);
            child.order();
        }
    }

    fn finish(self) -> Node {
        let position = Position { line: self.line, column: 1 };
        let scalar = |text| Node::scalar(text, Kind::Untyped, position);
        if !self.children.is_empty() {
            let entries = self.children.into_iter().map(|(key, child)| Entry {
                key,
                position: Position { line: child.line, column: 1 },
                node: child.finish(),
            });
            return Node::new(Value::Map(entries.collect()), position);
        }
        let mut values = self.values;
        match (values.pop(), values.is_empty()) {
            (None, _) => Node::new(Value::Null, position),
            (Some(value), true) => scalar(value),
            (Some(last), false) => {
                let all = values.into_iter().chain([last]);
                Node::new(Value::List(all.map(scalar).collect()), position)
            }
        }
    }
}

/// The segments of a dotted path: `a.b[0].c` is `a`, `b`, `0`, `c`.
pub fn segments(path: &str) -> impl Iterator<Item = &str> + Clone {
    path.split('.').flat_map(|part| {
        let (name, indexes) = part.split_once('[').unwrap_or((part, ""));
        let indexes = indexes.split('[').filter(|index| !index.is_empty());
        std::iter::once(name).chain(indexes.map(|index| index.trim_end_matches(']')))
    })
}

/// Flags: `--a.b=value`, `-a.b`. Of a name that is spelled in several ways, the flag that is first by its bytes decides.
pub fn flags<S: AsRef<str>>(arguments: &[S]) -> Result<Document, Error> {
    let lines: Vec<String> = arguments.iter().map(|one| one.as_ref().to_owned()).collect();
    let fail = |line: usize, message: String| {
        let position = Position { line, column: 1 };
        Error::of_source(&Source::new("command line", lines.join("\n")), position, message)
    };
    let mut found = Vec::with_capacity(lines.len());
    let mut spellings: HashMap<String, &str> = HashMap::new();
    for (line, argument) in (1..).zip(&lines) {
        let flag = argument.strip_prefix("--").or_else(|| argument.strip_prefix('-'));
        let Some(flag) = flag.filter(|flag| !flag.is_empty() && !flag.starts_with(['-', '=']))
        else {
            return Err(fail(line, format!("`{argument}` is not a flag: flags begin with `--`")));
        };
        let (path, value) = flag.split_once('=').unwrap_or((flag, "true"));
        // Values of one flag stay in their order.
        let path = *spellings.entry(path.to_lowercase()).or_insert(path);
        found.push((path, value, line));
    }
    found.sort_by_key(|(path, ..)| *path);
    let mut dotted = Dotted { lines: lines.clone(), ..Dotted::default() };
    for (path, value, line) in found {
        let added = dotted.put(segments(path), value, line);
        added.map_err(|message| {
            let argument = lines.get(line - 1).map_or_default(String::as_str);
            fail(line, format!("`{argument}`: {message}"))
        })?;
    }
    Ok(dotted.ordered().finish("command line"))
}

/// Environment variables: `TRAEFIK_A_B`, or `PONTOON_A_B`, which wins. Others are passed over, and so are those whose
/// prefix and first key are not in capitals.
pub fn environment<N: AsRef<str>, V: AsRef<str>>(variables: &[(N, V)]) -> Document {
    let mut found: Vec<(usize, String, &str, &str)> = Vec::new();
    for (name, value) in variables {
        let name = name.as_ref();
        for (rank, prefix) in ["TRAEFIK_", "PONTOON_"].into_iter().enumerate() {
            let Some(path) = name.strip_prefix(prefix) else { continue };
            let root = path.split('_').next().unwrap_or_default();
            if !root.contains(char::is_lowercase) {
                found.push((rank, path.to_lowercase(), name, value.as_ref()));
            }
        }
    }
    found.sort();
    let mut dotted = Dotted::default();
    for (_, path, name, value) in &found {
        // A name with two `_` in a row, or at its end, is none of ours: it is passed over as others are.
        // Values may be secrets, so messages show the name only.
        if path.split('_').all(|segment| !segment.is_empty()) {
            let _known_to_fit = dotted.set(path.split('_'), value, *name);
        }
    }
    dotted.ordered().finish("environment")
}
