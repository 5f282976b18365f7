//! Exclusions and `ctl` removals, both as switches that a transaction turns on.

use std::sync::Arc;

use crate::{
    Exclusion, matcher,
    rule::Rule,
    seclang::variable::{Key, Target, Variable},
    transform,
};

/// The collections in which the name of an argument is a key.
const ARGUMENTS: &[Variable] = &[
    Variable::Args,
    Variable::ArgsNames,
    Variable::ArgsGet,
    Variable::ArgsGetNames,
    Variable::ArgsPost,
    Variable::ArgsPostNames,
    Variable::Files,
    Variable::FilesNames,
];

pub(crate) struct Switch {
    /// What the rules leave out while it is on. Without targets they do not run at all.
    pub(crate) targets: Vec<Target>,
    /// An exclusion is turned on by the path, any other switch by a `ctl`.
    pub(crate) exclusion: Option<Exclusion>,
}

impl Switch {
    pub(crate) fn holds_at(&self, decoded_path: &[u8]) -> bool {
        self.exclusion.as_ref().is_some_and(|exclusion| exclusion.holds_at(decoded_path))
    }

    /// Whether it can take anything from a rule that it concerns.
    pub(crate) fn affects(&self, rule: &Rule) -> bool {
        let overlap = |own: &Target, read: &Target| match (&read.key, read.variable) {
            _ if own.variable != read.variable => false,
            (Key::Name(name), _) => own.key.selects(name),
            (_, Variable::Xml) => own.key.selects(b"/*") || own.key.selects(b"//@*"),
            (_, variable) => variable.is_collection() || own.key.selects(b""),
        };
        // What other rules have put in `TX` is excluded under the name of its origin.
        let is_named = rule.is_own() || self.exclusion.as_ref().is_some_and(|it| it.rule.is_some());
        self.targets.is_empty()
            || is_named && rule.detects() && rule.variables().next() == Some(Variable::Tx)
            || rule.targets().any(|read| self.targets.iter().any(|own| overlap(own, read)))
    }
}

impl Exclusion {
    /// Fails with the remedy.
    pub(crate) fn compile(&self) -> Result<Switch, &'static str> {
        if *self == Self::default() {
            return Err("give a `rule`, `tag`, `path` or `parameter`");
        }
        if self.tag.as_deref() == Some("") || self.parameter.as_deref() == Some("") {
            return Err("omit `tag` or `parameter` if it is empty");
        }
        if self
            .path
            .as_ref()
            .is_some_and(|path| !path.starts_with('/') || has_dot_segments(path.as_bytes()))
        {
            return Err(
                "write `path` with `/` at its beginning, and without `.` or `..` as a segment",
            );
        }
        let targets = self.parameter.as_deref().map(targets).transpose()?;
        Ok(Switch { targets: targets.unwrap_or_default(), exclusion: Some(self.clone()) })
    }

    /// Whether it takes out all rules where it holds.
    pub(crate) fn is_total(&self) -> bool {
        self.rule.is_none() && self.tag.is_none() && self.parameter.is_none()
    }

    pub(crate) fn is_everywhere(&self) -> bool {
        self.path.as_ref().is_none_or(|path| path.trim_end_matches('/').is_empty())
    }

    /// What is taken literally in it, though it looks like a pattern or a list, or is otherwise hardly meant.
    pub(crate) fn doubt(&self) -> Option<&'static str> {
        let path = self.path.as_deref().unwrap_or_default();
        if path.contains(['*', '?', '#', '^', '|', '{'])
            || path.ends_with('$')
            || transform::percent_decode(path.as_bytes()) != path.as_bytes()
        {
            return Some(
                "takes `path` literally: write a decoded prefix, without patterns or a query",
            );
        }
        if self.is_total() && self.is_everywhere() {
            return Some("turns off all rules for all paths: add a `rule`, `tag` or `parameter`");
        }
        let (collection, name) = split(self.parameter.as_deref()?);
        if collection == Some(Variable::Xml) || expression(name).is_some() {
            None
        } else if collection.is_none() && begins_like_collection(name) {
            Some(
                "takes `parameter` for the name of an argument: write a collection as in `REQUEST_COOKIES:id`",
            )
        } else if name.contains(['|', ',']) || name.starts_with(['!', '&']) {
            Some("takes `parameter` for one name: write an exclusion for each, without `!` or `&`")
        } else if name.contains('*') && with_indexes(name).is_none() || name.starts_with(['/', '^'])
        {
            Some(
                "takes `parameter` literally: `*` only stands for a list index; write other patterns as `ARGS:/EXPRESSION/`",
            )
        } else {
            None
        }
    }

    /// Setup and flow are never excluded: the rules that remain depend on them.
    pub(crate) fn concerns(&self, rule: &Rule) -> bool {
        self.rule.is_none_or(|id| id == rule.id)
            && self.tag.as_deref().is_none_or(|wanted| rule.tags.iter().any(|tag| **tag == *wanted))
            && (rule.detects() || self.rule.is_some() && rule.refuses())
    }

    /// Whether it lifts a limit of the engine, which reports under the id `rule`.
    pub(crate) fn lifts(&self, rule: u32) -> bool {
        self.tag.is_none() && self.rule.map_or(self.parameter.is_none(), |id| id == rule)
    }

    pub(crate) fn holds_at(&self, decoded_path: &[u8]) -> bool {
        self.path.as_ref().is_none_or(|prefix| {
            matches!(
                decoded_path.strip_prefix(prefix.trim_end_matches('/').as_bytes()),
                Some([] | [b'/', ..])
            ) && !has_dot_segments(decoded_path)
        })
    }
}

/// The `parameter` that excludes the variable of a match: in all members of a JSON list, and nowhere else.
pub fn parameter_for(variable: &str) -> String {
    let (Some(collection), name) = split(variable) else { return variable.to_owned() };
    if collection == Variable::Xml {
        return variable.to_owned();
    }
    // A client chooses the name, and must not choose a pattern with it.
    if expression(name).is_some() || name.contains('*') && !is_printed(name) {
        return format!("{}:/^{}$/", collection.name(), regex_syntax::escape(name));
    }
    if !ARGUMENTS.contains(&collection) || !name.starts_with("json.") || is_printed(name) {
        return variable.to_owned();
    }
    let is_index = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<_> =
        name.split('.').map(|part| if is_index(part) { "*" } else { part }).collect();
    format!("{}:{}", collection.name(), parts.join("."))
}

fn targets(parameter: &str) -> Result<Vec<Target>, &'static str> {
    let target = |variable, key| Target { variable, key, counts: false };
    if let Some(variable) = Variable::named(parameter) {
        return Ok(vec![target(variable, Key::All)]);
    }
    let (collection, name) = split(parameter);
    let pattern = match (collection, expression(name)) {
        (Some(Variable::Xml), _) => None,
        // The name of an argument alone also means that field of a JSON body.
        (None, Some(text)) if text.starts_with('^') => Some(text.replacen('^', r"^(?:json\.)?", 1)),
        (_, Some(text)) => Some(text.to_owned()),
        (_, None) => with_indexes(name),
    };
    let key =
        |name: &str| if is_printed(name) { Key::Printed(name.into()) } else { Key::name(name) };
    let keys = match pattern {
        Some(pattern) => {
            let regex = matcher::regex(&format!("(?i){pattern}"))
                .or(Err("write the expression of `parameter` in the syntax of RE2"))?;
            vec![Key::Pattern(Arc::new(regex))]
        }
        None if collection.is_some() => vec![key(name)],
        None => vec![key(name), key(&format!("json.{name}"))],
    };
    let variables = match &collection {
        None => ARGUMENTS,
        Some(Variable::Args) => &[Variable::ArgsGet, Variable::ArgsPost, Variable::Args],
        Some(variable) => std::slice::from_ref(variable),
    };
    let each = |&variable: &Variable| keys.iter().map(move |key| target(variable, key.clone()));
    Ok(variables.iter().flat_map(each).collect())
}

/// The collection, if `parameter` begins with one, and the name.
fn split(parameter: &str) -> (Option<Variable>, &str) {
    let known =
        parameter.split_once(':').and_then(|(start, name)| Some((Variable::named(start)?, name)));
    known.map_or((None, parameter), |(collection, name)| (Some(collection), name))
}

/// Whether a report has escaped or cut it.
fn is_printed(name: &str) -> bool {
    name.contains(['\\', '…'])
}

fn expression(name: &str) -> Option<&str> {
    name.strip_prefix('/')?.strip_suffix('/').filter(|text| !text.is_empty())
}

/// The expression for a name in which each `*` is the index of a list, as in `items.*.html` or `items[*][html]`.
fn with_indexes(name: &str) -> Option<String> {
    if !name.contains('*') || name == "*" || is_printed(name) {
        return None;
    }
    let part = |part: &str| {
        if part == "*" {
            return Some(r"(?:[0-9]+|\*)".to_owned());
        }
        let pieces =
            part.split("[*]").map(|it| (!it.contains('*')).then(|| regex_syntax::escape(it)));
        Some(pieces.collect::<Option<Vec<_>>>()?.join(r"(?:\[(?:[0-9]*|\*)\]|\.[0-9]+)"))
    };
    let parts: Vec<_> = name.split('.').map(part).collect::<Option<_>>()?;
    Some(format!(r"^(?:json\.)?{}$", parts.join(r"\.")))
}

fn begins_like_collection(name: &str) -> bool {
    let start = name.split(':').next().unwrap_or_default();
    let upper = start.to_ascii_uppercase();
    let is_known = Variable::named(&upper).is_some()
        || matches!(upper.trim_end_matches('S'), "ARG" | "COOKIE" | "HEADER" | "QUERY");
    if name.contains(':') { is_known || start == upper } else { start.starts_with("REQUEST_") }
}

/// As any server might see them: after a second decoding, between backslashes, or before a path parameter.
fn has_dot_segments(path: &[u8]) -> bool {
    transform::percent_decode(path)
        .split(|byte| b"/\\;\0".contains(byte))
        .any(|segment| matches!(segment.trim_ascii(), b"." | b".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_holds_by_whole_segments_and_never_with_dots() {
        let exclusion = Exclusion { path: Some("/blog/".into()), ..Default::default() };
        for path in ["/blog", "/blog/", "/blog/a..b"] {
            assert!(exclusion.holds_at(path.as_bytes()), "{path}");
        }
        for path in ["/blogs", "/", "/blog/../a", "/blog/..;x/a", "/blog/..\\a", "/blog/%2e%2e/a"] {
            assert!(!exclusion.holds_at(path.as_bytes()), "{path}");
        }
    }
}
