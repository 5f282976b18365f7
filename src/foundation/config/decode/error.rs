//! Errors of decoding: where, what, and what was probably meant.

use std::fmt;
use std::sync::LazyLock;

use regex::Regex;

use crate::node::{Position, Source};

/// Why a source cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Error {
    /// Keys from the root, with dots between; empty for the whole.
    pub path: String,
    pub message: String,
    /// The known key or value that is nearest to what stands there.
    pub hint: Option<Box<str>>,
    /// File name, or what else the source is; may be empty.
    pub file: Box<str>,
    /// From 1; 0 where it is not known.
    pub line: usize,
    pub column: usize,
    /// The line itself.
    pub excerpt: Option<Box<str>>,
    /// It costs one object, and the others can be used.
    pub in_object: bool,
}

impl Error {
    /// An error whose place is not known.
    pub fn unplaced(message: String) -> Self {
        Self { message, ..Self::default() }
    }

    /// An error about a file as a whole.
    pub fn of_file(file: &str, message: impl Into<String>) -> Self {
        Self { file: file.into(), ..Self::unplaced(message.into()) }
    }

    /// An error of a place in a source.
    pub fn of_source(source: &Source, at: Position, message: impl Into<String>) -> Self {
        Self {
            path: String::new(),
            message: message.into()
                + &source.invisible(at.line..=at.line)
                + &source.unquoted_rule(at.line, false),
            hint: None,
            file: source.name.as_str().into(),
            line: at.line,
            column: at.column,
            excerpt: source.line(at.line).map(|line| without_credentials(&line)),
            in_object: false,
        }
    }

    /// The place, and the sentence: one line, without what stands there, which may be a secret.
    pub fn line(&self) -> String {
        match (&*self.file, self.line) {
            ("", _) => self.sentence(),
            (file, 0) => format!("{file}: {}", self.sentence()),
            (file, line) => format!("{file}:{line}:{}: {}", self.column, self.sentence()),
        }
    }

    /// The file and line number in a text that [`Self::line`] wrote. Errors are replicated and sent between peers as that text.
    pub fn parse_location(line: &str) -> Option<(&str, u32)> {
        let (location, _) = line.split_once(": ")?;
        let mut parts = location.rsplitn(3, ':');
        let (column, number, file) = (parts.next()?, parts.next()?, parts.next()?);
        column.parse::<u32>().ok()?;
        Some((file, number.parse().ok()?))
    }

    /// As one sentence, without the place.
    pub fn sentence(&self) -> String {
        let path = if self.path.is_empty() { String::new() } else { format!("{}: ", self.path) };
        let hint = self.hint.as_ref().map(|hint| format!("; did you mean `{hint}`?"));
        format!("{path}{}{}", self.message, hint.unwrap_or_default())
    }
}

/// A mistake may stand on one line with a key, and what is said of it ends up in logs.
fn without_credentials(line: &str) -> Box<str> {
    static VALUE: LazyLock<Regex> = LazyLock::new(|| {
        let pattern = r#"(?i)((?:token|api-?key|-key|secret|password|authorization)["']?\s*[:=]\s*)(?:"[^"]*"|'[^']*'|[^\s,{}][^,}]*)"#;
        Regex::new(pattern).expect("it is a constant")
    });
    VALUE.replace_all(line, "$1…").into()
}

/// A key as messages name it. To YAML `{token:sk-1}`, without a blank, is all key.
pub(super) fn without_value(key: &str) -> String {
    match key.find([':', '=']).and_then(|at| key.get(..=at)) {
        Some(name) if name != key => format!("{name}…"),
        _ => key.to_owned(),
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.line())?;
        if let Some(excerpt) = &self.excerpt {
            write!(f, "\n{:>6} | {excerpt}", self.line)?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

/// An error on its way out of the tree: it learns its place and path there.
#[derive(Debug)]
pub(super) struct Failure(Box<Detail>);

#[derive(Debug, Default)]
struct Detail {
    /// Innermost first.
    path: Vec<String>,
    message: String,
    hint: Option<Box<str>>,
    position: Option<Position>,
    /// No error: the whole is to be decoded again with this in mind.
    finding: Option<Finding>,
}

/// What shows of an object, by its address, only after it was begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Finding {
    /// It is to be taken for absent.
    Removed(usize),
    /// Its values are no objects: dots in its keys have made them.
    Joined(usize),
}

impl Failure {
    pub(super) fn removal(id: usize) -> Self {
        let message = "too many objects are removed by `false`".to_owned();
        let finding = Some(Finding::Removed(id));
        Self(Box::new(Detail { message, finding, ..Detail::default() }))
    }

    /// An object stands where a map, if it is one, has values of another kind.
    pub(super) fn joining(mut self, map: Option<usize>) -> Self {
        self.0.finding = map.map(Finding::Joined);
        self
    }

    pub(super) fn finding(&self) -> Option<Finding> {
        self.0.finding
    }

    /// Sets the place, unless it is known more exactly.
    pub(super) fn at(mut self, position: Position) -> Self {
        if position.line > 0 {
            self.0.position.get_or_insert(position);
        }
        self
    }

    pub(super) fn inside(mut self, key: &str) -> Self {
        self.0.path.push(key.to_owned());
        self
    }

    pub(super) fn hinting(mut self, hint: Option<&str>) -> Self {
        self.0.hint = hint.map(Into::into);
        self
    }

    pub(super) fn into_error(self, source: &Source, base: &str) -> Error {
        let Detail { path, message, hint, position, .. } = *self.0;
        let base = (!base.is_empty()).then_some(base);
        let path: Vec<&str> =
            base.into_iter().chain(path.iter().rev().map(String::as_str)).collect();
        let path = path.join(".");
        let place = position.unwrap_or_default();
        Error { path, hint, ..Error::of_source(source, place, message) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.message)
    }
}

impl std::error::Error for Failure {}

impl serde::de::Error for Failure {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(Box::new(Detail { message: message.to_string(), ..Detail::default() }))
    }
}

/// The word that is so near to `text` that it was probably meant.
pub fn nearest(text: &str, words: &[&'static str]) -> Option<&'static str> {
    nearest_of(text, words.iter().copied())
}

/// Of any words, the one that is so near to `text` that it was probably meant.
pub fn nearest_of<'a>(text: &str, words: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    const LENGTH_MAX: usize = 64;
    if text.len() > LENGTH_MAX {
        return None;
    }
    let text = text.to_lowercase();
    let farthest = (text.len() / 3).max(1);
    // A character has four bytes at most.
    let words = words.into_iter().filter(|word| word.len() <= (text.len() + farthest) * 4);
    let distances = words.map(|word| (distance(&text, &word.to_lowercase()), word));
    let (distance, word) = distances.min_by_key(|(distance, _)| *distance)?;
    (distance <= farthest).then_some(word)
}

/// Edits that make one text of the other: insertions, deletions, replacements, swaps of neighbours.
fn distance(a: &str, b: &str) -> usize {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().collect(), b.chars().collect());
    let mut before: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, y) in b.iter().enumerate() {
            let get = |row: &[usize], j: usize| row.get(j).copied().unwrap_or(usize::MAX - 1);
            let mut best = (get(&last, j) + usize::from(x != y))
                .min(get(&last, j + 1) + 1)
                .min(get(&row, j) + 1);
            let swapped = i > 0 && j > 0 && a.get(i - 1) == Some(y) && b.get(j - 1) == Some(x);
            if swapped {
                best = best.min(get(&before, j - 1) + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut last, row);
    }
    last.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_location_survives_formatting() {
        let error = Error::of_file("dynamic/app.yml", "a:1:2: b");
        assert_eq!(Error::parse_location(&error.line()), None);
        let line = Error { line: 3, column: 7, ..error }.line();
        assert_eq!(Error::parse_location(&line), Some(("dynamic/app.yml", 3)));
    }
}
