//! `constraints`: filters containers or services by their labels or tags.
//!
//! As in Traefik v3. ``Label(`key`, `value`)``, ``LabelRegex(`key`, `expression`)``, ``Tag(`tag`)`` and
//! ``TagRegex(`expression`)``, combined with `!`, `&&`, `||` and parentheses. Strings use backquotes or double quotes.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::CharIndices;

use regex::Regex;

/// Parentheses and negations in each other.
const DEPTH_MAX: usize = 50;
/// Longest expression in bytes.
const BYTES_MAX: usize = 64 << 10;

/// The subject that an expression tests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum About {
    /// Docker, Swarm, ECS.
    Labels,
    /// Consul Catalog, Nomad.
    Tags,
}

/// A constraint; the empty one is met by all.
#[derive(Debug, Default)]
pub struct Constraint(Option<Expression>);

#[derive(Debug)]
enum Expression {
    Label(String, String),
    LabelRegex(String, Regex),
    Tag(String),
    TagRegex(Regex),
    Not(Box<Expression>),
    All(Vec<Expression>),
    Any(Vec<Expression>),
}

impl Constraint {
    /// Parses an expression. The error gives the position and the cause.
    pub fn parse(text: &str, about: About) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Ok(Self::default());
        }
        if text.len() > BYTES_MAX {
            return Err(format!("longer than {BYTES_MAX} bytes"));
        }
        let mut parser = Parser { text, rest: text.char_indices().peekable(), about, depth: 0 };
        let expression = parser.any()?;
        match parser.peek() {
            None => Ok(Self(Some(expression))),
            Some(_) => Err(parser.unexpected("`&&`, `||` or the end")),
        }
    }

    pub(crate) fn is_met_by_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.as_ref().is_none_or(|expression| expression.holds(labels, &[]))
    }

    pub(crate) fn is_met_by_tags(&self, tags: &[String]) -> bool {
        self.0.as_ref().is_none_or(|expression| expression.holds(&BTreeMap::new(), tags))
    }
}

impl Expression {
    fn holds(&self, labels: &BTreeMap<String, String>, tags: &[String]) -> bool {
        // As in Traefik, a missing label counts as empty.
        let label_value = |key: &String| labels.get(key).map_or("", String::as_str);
        match self {
            Self::Label(key, wanted) => label_value(key) == wanted,
            Self::LabelRegex(key, wanted) => wanted.is_match(label_value(key)),
            Self::Tag(wanted) => tags.contains(wanted),
            Self::TagRegex(wanted) => tags.iter().any(|tag| wanted.is_match(tag)),
            Self::Not(inner) => !inner.holds(labels, tags),
            Self::All(parts) => parts.iter().all(|part| part.holds(labels, tags)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(labels, tags)),
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    rest: Peekable<CharIndices<'a>>,
    about: About,
    depth: usize,
}

impl Parser<'_> {
    /// The next character that is no blank.
    fn peek(&mut self) -> Option<char> {
        while self.rest.next_if(|(_, letter)| letter.is_whitespace()).is_some() {}
        self.rest.peek().map(|(_, letter)| *letter)
    }

    fn unexpected(&mut self, wanted: &str) -> String {
        let found = match self.peek() {
            Some(letter) => format!("`{letter}`"),
            None => "the end".to_owned(),
        };
        let at = self.rest.peek().map_or(self.text.len(), |(at, _)| *at);
        format!("expected {wanted} at byte {at}, found {found}")
    }

    fn expect(&mut self, wanted: char) -> Result<(), String> {
        if self.peek() == Some(wanted) {
            self.rest.next();
            return Ok(());
        }
        Err(self.unexpected(&format!("`{wanted}`")))
    }

    /// `&&` or `||`, if it comes next.
    fn operator(&mut self, letter: char) -> Result<bool, String> {
        if self.peek() != Some(letter) {
            return Ok(false);
        }
        self.rest.next();
        match self.rest.next_if(|(_, next)| *next == letter) {
            Some(_) => Ok(true),
            None => Err(format!("write `{letter}{letter}`, not `{letter}`")),
        }
    }

    fn any(&mut self) -> Result<Expression, String> {
        let first = self.all()?;
        let mut parts = vec![first];
        while self.operator('|')? {
            parts.push(self.all()?);
        }
        Ok(single_or(parts, Expression::Any))
    }

    fn all(&mut self) -> Result<Expression, String> {
        let first = self.one()?;
        let mut parts = vec![first];
        while self.operator('&')? {
            parts.push(self.one()?);
        }
        Ok(single_or(parts, Expression::All))
    }

    fn one(&mut self) -> Result<Expression, String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err("parentheses or negations are nested too deeply".to_owned());
        }
        let found = match self.peek() {
            Some('!') => {
                self.rest.next();
                Expression::Not(Box::new(self.one()?))
            }
            Some('(') => {
                self.rest.next();
                let inner = self.any()?;
                self.expect(')')?;
                inner
            }
            _ => self.function()?,
        };
        self.depth -= 1;
        Ok(found)
    }

    fn function(&mut self) -> Result<Expression, String> {
        let mut name = String::new();
        self.peek();
        while let Some((_, letter)) = self.rest.next_if(|(_, next)| next.is_ascii_alphanumeric()) {
            name.push(letter);
        }
        let known: &[&str] = match self.about {
            About::Labels => &["Label", "LabelRegex"],
            About::Tags => &["Tag", "TagRegex"],
        };
        if name.is_empty() {
            return Err(self.unexpected(&format!("`{}`", known.join("` or `"))));
        }
        if !known.contains(&name.as_str()) {
            return Err(format!("unknown function `{name}`: use `{}`", known.join("` or `")));
        }
        self.expect('(')?;
        let mut arguments = vec![self.quoted()?];
        while self.peek() == Some(',') {
            self.rest.next();
            arguments.push(self.quoted()?);
        }
        self.expect(')')?;
        let regex = |text: String| Regex::new(&text).map_err(|error| format!("{name}: {error}"));
        let mut arguments = arguments.into_iter();
        Ok(match (name.as_str(), arguments.next(), arguments.next(), arguments.next()) {
            ("Label", Some(key), Some(value), None) => Expression::Label(key, value),
            ("LabelRegex", Some(key), Some(value), None) => {
                Expression::LabelRegex(key, regex(value)?)
            }
            ("Tag", Some(tag), None, _) => Expression::Tag(tag),
            ("TagRegex", Some(tag), None, _) => Expression::TagRegex(regex(tag)?),
            _ => return Err(format!("`{name}` has a wrong number of arguments")),
        })
    }

    fn quoted(&mut self) -> Result<String, String> {
        let Some(quote @ ('`' | '"')) = self.peek() else {
            return Err(self.unexpected("a string in back-quotes or double quotes"));
        };
        self.rest.next();
        let mut text = String::new();
        while let Some((_, letter)) = self.rest.next() {
            match letter {
                _ if letter == quote => return Ok(text),
                '\\' if quote == '"' => match self.rest.next() {
                    Some((_, escaped @ ('"' | '\\'))) => text.push(escaped),
                    _ => return Err("in double quotes, write `\\\\` for a backslash".to_owned()),
                },
                _ => text.push(letter),
            }
        }
        Err(format!("a string has no closing {quote}"))
    }
}

fn single_or(mut parts: Vec<Expression>, several: fn(Vec<Expression>) -> Expression) -> Expression {
    match parts.pop() {
        Some(only) if parts.is_empty() => only,
        last => {
            parts.extend(last);
            several(parts)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meets(text: &str) -> bool {
        let labels = [("a", "1"), ("stage", "production")];
        let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        Constraint::parse(text, About::Labels).unwrap().is_met_by_labels(&labels)
    }

    #[test]
    fn labels_are_compared_whole_or_by_expression() {
        for (text, expected) in [
            ("", true),
            ("Label(`a`, `1`)", true),
            ("Label(`a`,`2`)", false),
            ("Label(`b`, ``)", true),
            ("LabelRegex(`b`, `^(live)?$`)", true),
            ("LabelRegex(`b`, `.`)", false),
            (r#"Label("a", "1")"#, true),
            ("LabelRegex(`stage`, `prod`)", true),
            ("LabelRegex(`stage`, `^prod$`)", false),
            (r#"LabelRegex("stage", "^\\w+$")"#, true),
        ] {
            assert_eq!(meets(text), expected, "{text}");
        }
    }

    #[test]
    fn not_binds_before_and_before_or() {
        for (text, expected) in [
            ("!Label(`a`,`2`) && Label(`a`,`1`)", true),
            ("!(Label(`a`,`2`) || Label(`a`,`1`))", false),
            ("Label(`a`,`1`) || Label(`a`,`2`) && Label(`a`,`3`)", true),
            ("(Label(`a`,`1`) || Label(`a`,`2`)) && Label(`a`,`3`)", false),
            ("!!Label(`a`,`1`)", true),
        ] {
            assert_eq!(meets(text), expected, "{text}");
        }
    }

    #[test]
    fn tags_have_functions_of_their_own() {
        let tags = ["blue".to_owned(), "v=2".to_owned()];
        let meets = |text| Constraint::parse(text, About::Tags).unwrap().is_met_by_tags(&tags);
        assert!(meets("Tag(`blue`) && TagRegex(`^v=\\d$`) && !Tag(`v`)"));
        let error = Constraint::parse("Label(`a`,`b`)", About::Tags).unwrap_err();
        assert_eq!(error, "unknown function `Label`: use `Tag` or `TagRegex`");
    }

    #[test]
    fn mistakes_are_named() {
        for (text, part) in [
            ("Label(`a`)", "wrong number of arguments"),
            ("Label(`a`, `b`) & Label(`a`, `b`)", "write `&&`"),
            ("Label(`a`, `b`) Label(`a`, `b`)", "expected `&&`, `||` or the end at byte 16"),
            ("Label(a, `b`)", "a string in back-quotes"),
            ("(Label(`a`, `b`)", "expected `)`"),
            ("Label(`a", "no closing `"),
            ("LabelRegex(`a`, `(`)", "LabelRegex: "),
            ("!", "found the end"),
        ] {
            let error = Constraint::parse(text, About::Labels).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
        assert!(Constraint::parse(&"!(".repeat(1000), About::Labels).is_err());
    }
}
