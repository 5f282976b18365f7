//! Compose's notations within strings and beside YAML: interpolation, `.env` files, and commands.

use std::collections::BTreeMap;
use std::str::Chars;

const DEPTH_MAX: usize = 16;
/// The size limit of a value, and of all values of a `.env` file, which can double with each line.
const BYTES_MAX: usize = 4 << 20;

pub(super) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("invalid interpolation: write `${{NAME}}` for a variable, and `$$` for a dollar sign")]
    Interpolation,
    #[error("the variable `{0}` is required: set it in `.env` or in the environment")]
    Required(String),
    #[error("the variables are nested too deeply, or expand to too much")]
    Limit,
    #[error("the closing quote is missing")]
    Quote,
}

#[derive(Debug, Default)]
pub(super) struct Expanded {
    pub(super) value: String,
    /// The first variable that is not set, and has no default.
    pub(super) unset: Option<String>,
}

pub(super) fn interpolate(text: &str, lookup: Lookup<'_>) -> Result<Expanded, Error> {
    let mut expanded = Expanded::default();
    expanded.append(text, lookup, DEPTH_MAX)?;
    Ok(expanded)
}

impl Expanded {
    fn append(&mut self, mut text: &str, lookup: Lookup<'_>, depth: usize) -> Result<(), Error> {
        let depth = depth.checked_sub(1).ok_or(Error::Limit)?;
        while let Some((before, after)) = text.split_once('$') {
            self.value.push_str(before);
            let (expression, rest) = match after.strip_prefix('{') {
                Some(inner) => split_braced(inner).ok_or(Error::Interpolation)?,
                None => split_name(after),
            };
            if expression.is_empty() {
                self.value.push('$');
                text = rest.strip_prefix('$').unwrap_or(rest);
            } else {
                self.substitute(expression, lookup, depth)?;
                text = rest;
            }
            if self.value.len() > BYTES_MAX {
                return Err(Error::Limit);
            }
        }
        self.value.push_str(text);
        Ok(())
    }

    /// `expression` is the text between the braces.
    fn substitute(
        &mut self,
        expression: &str,
        lookup: Lookup<'_>,
        depth: usize,
    ) -> Result<(), Error> {
        let (name, modifier) = split_name(expression);
        if name.is_empty() || modifier == ":" {
            return Err(Error::Interpolation);
        }
        let value = lookup(name).filter(|value| !(value.is_empty() && modifier.starts_with(':')));
        let mut operand = modifier.strip_prefix(':').unwrap_or(modifier).chars();
        match (operand.next(), value) {
            (None | Some('-' | '?'), Some(value)) => self.value.push_str(&value),
            (Some('-'), None) | (Some('+'), Some(_)) => {
                self.append(operand.as_str(), lookup, depth)?;
            }
            (None, None) if self.unset.is_none() => self.unset = Some(name.to_owned()),
            (None | Some('+'), None) => {}
            (Some('?'), None) => return Err(Error::Required(name.to_owned())),
            (Some(_), _) => return Err(Error::Interpolation),
        }
        Ok(())
    }
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

/// Splits at the matching closing brace, unless the braces are empty.
fn split_braced(text: &str) -> Option<(&str, &str)> {
    let mut open = 1_usize;
    let (inner, rest) = text.split_once(|c: char| {
        open = open + usize::from(c == '{') - usize::from(c == '}');
        open == 0
    })?;
    (!inner.is_empty()).then_some((inner, rest))
}

/// The variables of a `.env` file with their line numbers, or an error with its line number. A name without a value takes that of
/// `lookup`.
pub(super) fn dotenv(
    text: &str,
    lookup: Lookup<'_>,
    is_raw: bool,
) -> Result<BTreeMap<String, (usize, Expanded)>, (usize, Error)> {
    let (mut found, mut bytes) = (BTreeMap::<String, (usize, Expanded)>::new(), 0);
    let mut lines = text.lines().zip(1..);
    while let Some((line, number)) = lines.next() {
        let line = line.trim_start();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        let known = |name: &str| lookup(name).or_else(|| Some(found.get(name)?.1.value.clone()));
        let (name, value) = match line.split_once(['=', ':']) {
            Some((name, value)) if is_raw => {
                (name, Expanded { value: value.to_owned(), unset: None })
            }
            Some((name, value)) => {
                let value = unquote(value, lines.by_ref().map(|(line, _)| line));
                (
                    name,
                    value
                        .and_then(|it| interpolate(&it, &known))
                        .map_err(|error| (number, error))?,
                )
            }
            None => {
                let Some(value) = lookup(line.trim()) else { continue };
                (line, Expanded { value, unset: None })
            }
        };
        bytes += value.value.len();
        if bytes > BYTES_MAX {
            return Err((number, Error::Limit));
        }
        found.insert(name.trim().to_owned(), (number, value));
    }
    Ok(found)
}

/// A value of a `.env` file, with `$$` for each literal dollar sign. Within quotes it may continue in `lines`.
fn unquote<'a>(first: &'a str, mut lines: impl Iterator<Item = &'a str>) -> Result<String, Error> {
    let mut chars = first.trim_start().chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        return Ok(first.split(" #").next().unwrap_or_default().trim().to_owned());
    };
    let mut value = String::new();
    loop {
        match chars.next() {
            None => {
                value.push('\n');
                chars = lines.next().ok_or(Error::Quote)?.chars();
            }
            Some(c) if c == quote => return Ok(value),
            Some('$') if quote == '\'' => value.push_str("$$"),
            Some('\\') => value.push_str(unescape(&mut chars, quote)),
            Some(c) => value.push(c),
        }
    }
}

fn unescape(chars: &mut Chars<'_>, quote: char) -> &'static str {
    let text = match (quote, chars.clone().next()) {
        ('\'', Some('\'')) => "'",
        ('"', Some('"')) => "\"",
        ('"', Some('\\')) => "\\",
        ('"', Some('$')) => "$$",
        ('"', Some('n')) => "\n",
        ('"', Some('r')) => "\r",
        ('"', Some('t')) => "\t",
        _ => return "\\",
    };
    chars.next();
    text
}

/// The words of a command, as a shell splits and unquotes them. Nothing is expanded.
pub(super) fn words(command: &str) -> Vec<String> {
    let (mut all, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let mut chars = command.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            (_, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            ('\\', None | Some('"')) => {
                if let Some(escaped) = chars.next().filter(|next| *next != '\n') {
                    word.get_or_insert_default().push(escaped);
                }
            }
            (_, None) if c.is_whitespace() => all.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    all.extend(word);
    all
}

/// No text causes a panic, and each survives escaping.
#[doc(hidden)]
pub fn fuzz(text: &str) {
    let lookup = |name: &str| name.starts_with('A').then(|| name.to_owned());
    drop((interpolate(text, &lookup), dotenv(text, &lookup, false), words(text)));
    match interpolate(&text.replace('$', "$$"), &lookup) {
        Ok(expanded) => assert_eq!(expanded.value, text),
        Err(error) => assert_eq!(error, Error::Limit),
    }
    assert_eq!(words(&format!("'{}'", text.replace('\'', r"'\''"))), [text]);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lookup(name: &str) -> Option<String> {
        BTreeMap::from([("A", "a"), ("EMPTY", "")]).remove(name).map(str::to_owned)
    }

    #[test]
    fn interpolation_follows_the_specification() {
        for (text, expected) in [
            ("$A.${A}x$B", "a.ax"),
            ("$$A $1 ^x$", "$A $1 ^x$"),
            ("${EMPTY:-x}|${EMPTY-x}|${B-x}", "x||x"),
            ("${EMPTY:+x}|${EMPTY+x}|${B+x}", "|x|"),
            ("${B:-${C:-$A}}}", "a}"),
            ("${A:-${B:?}}${EMPTY?}", "a"),
            ("${B:-{{ .Name }}}", "{{ .Name }}"),
        ] {
            assert_eq!(interpolate(text, &lookup).unwrap().value, expected, "{text}");
        }
        for text in ["${", "${}", "${1}", "${A:}", "${A/a/b}"] {
            assert_eq!(interpolate(text, &lookup).unwrap_err(), Error::Interpolation, "{text}");
        }
        assert_eq!(
            interpolate("${EMPTY:?no}", &lookup).unwrap_err(),
            Error::Required("EMPTY".into())
        );
        assert_eq!(interpolate("u:$apr1$salt", &lookup).unwrap().unset.unwrap(), "apr1");
    }

    #[test]
    fn dotenv_files_have_quotes_comments_and_references() {
        let text =
            "# c\r\nexport B = $A#1 # c\r\nC='$B\r\nx' # c\nD=\"${B}\\n\\$\"\nA\nUNSET\nE=\n";
        let found = dotenv(text, &lookup, false).unwrap();
        let found: Vec<_> =
            found.iter().map(|(name, (line, it))| format!("{line} {name}={}", it.value)).collect();
        assert_eq!(found, ["6 A=a", "2 B=a#1", "3 C=$B\nx", "5 D=a#1\n$", "8 E="]);
        assert_eq!(dotenv("\nB='x", &lookup, false).unwrap_err(), (2, Error::Quote));
        assert_eq!(dotenv(&"B=x$B$B\n".repeat(64), &lookup, false).unwrap_err().1, Error::Limit);
    }

    #[test]
    fn commands_are_split_as_by_a_shell() {
        assert_eq!(words("--a='b c' \\\n \"d\\\"\" ''"), ["--a=b c", "d\"", ""]);
    }
}
