//! JSON as gateways need it: the members of an object without building their values, and paths into a value.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

const MEMBERS_MAX: usize = 1000;
/// A tree takes some eighty bytes for each value, however short its text is.
const VALUES_MAX: usize = 500_000;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the body is not a JSON object: {0}")]
    Syntax(#[from] serde_json::Error),
    /// Servers differ in which of the two they take, and some ignore case.
    #[error("the body has a duplicate member `{0}`")]
    Twice(String),
    #[error("write the member `{0}` in lower case")]
    Spelling(String),
    #[error(
        "the body has more than {MEMBERS_MAX} members in an object, or more than {VALUES_MAX} values"
    )]
    TooMany,
    #[error(
        "`{0}` is not a JSON query: write one such as `.messages[].content` or `.choices[0].text`"
    )]
    Query(String),
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

/// The members of an object, with their values as they were written.
pub struct Members<'a>(Vec<(Cow<'a, str>, &'a str)>);

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((Name(name), value)) = map.next_entry::<Name<'de>, &'de RawValue>()? {
            if self.0.len() <= MEMBERS_MAX {
                self.0.push((name, value.get()));
            }
        }
        Ok(self)
    }
}

impl<'a> Members<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Error> {
        let mut reader = serde_json::Deserializer::from_slice(without_mark(bytes));
        let members = reader.deserialize_map(Self(Vec::with_capacity(8)))?;
        reader.end()?;
        if members.0.len() > MEMBERS_MAX {
            return Err(Error::TooMany);
        }
        for (place, (name, _)) in members.iter().enumerate() {
            if members.iter().take(place).any(|(other, _)| other.eq_ignore_ascii_case(name)) {
                return Err(Error::Twice(name.chars().take(64).collect()));
            }
        }
        Ok(members)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|(name, value)| (&**name, *value))
    }

    /// `null` counts as absent, and case does not count.
    pub fn raw(&self, name: &str) -> Option<&'a str> {
        let (_, value) = self.iter().find(|(known, _)| known.eq_ignore_ascii_case(name))?;
        (value != "null").then_some(value)
    }

    pub fn get<T: Deserialize<'a>>(&self, name: &str) -> Option<T> {
        serde_json::from_str(self.raw(name)?).ok()
    }

    /// The object with some members set, or removed by `null`. All others keep their bytes and their order.
    pub fn with(&self, changes: &[(&str, Value)]) -> Vec<u8> {
        let mut out = Vec::with_capacity(
            self.iter().map(|(name, value)| name.len() + value.len() + 4).sum::<usize>() + 96,
        );
        out.push(b'{');
        let mut put = |name: &str, value: &str| {
            if out.len() > 1 {
                out.push(b',');
            }
            write(&mut out, &name);
            out.push(b':');
            out.extend_from_slice(value.as_bytes());
        };
        for (name, value) in self.iter() {
            match changes.iter().find(|(changed, _)| changed.eq_ignore_ascii_case(name)) {
                None => put(name, value),
                Some((_, Value::Null)) => {}
                Some((name, value)) => put(name, &value.to_string()),
            }
        }
        for (name, value) in changes {
            if !value.is_null() && !self.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
                put(name, &value.to_string());
            }
        }
        out.push(b'}');
        out
    }
}

/// Without a byte order mark.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)
}

/// True unless the first bytes show that it is something else.
pub fn may_be_object(bytes: &[u8]) -> bool {
    matches!(bytes.trim_ascii_start().first(), None | Some(b'{' | 0xef))
}

/// The length of a string's content, given what follows its opening quote.
pub fn string_length(bytes: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        match bytes.get(at)? {
            b'"' => return Some(at),
            b'\n' => return None,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
}

/// A tree of bounded size.
pub fn parse(bytes: &[u8]) -> Result<Value, Error> {
    let (mut rest, mut values) = (if bytes.len() > VALUES_MAX { bytes } else { &[] }, 0);
    while let Some((byte, tail)) = rest.split_first() {
        values += usize::from(matches!(byte, b',' | b'[' | b'{'));
        let skipped = if *byte == b'"' { string_length(tail).unwrap_or(tail.len()) + 1 } else { 0 };
        rest = tail.get(skipped..).unwrap_or_default();
    }
    if values > VALUES_MAX {
        return Err(Error::TooMany);
    }
    Ok(serde_json::from_slice(without_mark(bytes))?)
}

pub fn write(out: &mut Vec<u8>, value: &impl serde::Serialize) {
    serde_json::to_writer(out, value).expect("texts and JSON values can be written to memory");
}

/// `null` for a member that is missing.
pub fn get<'a>(object: &'a Value, name: &str) -> &'a Value {
    &object[name]
}

/// Empty for what is no string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Empty for what is no array.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// A string as it is, nothing for `null`, anything else as JSON.
pub fn printed(value: &Value) -> Cow<'_, str> {
    if value.is_string() || value.is_null() { text(value).into() } else { value.to_string().into() }
}

/// An object without its members that are `null` or an empty array.
pub fn compact(mut object: Value) -> Value {
    if let Value::Object(members) = &mut object {
        members.retain(|_, value| {
            !value.is_null() && value.as_array().is_none_or(|items| !items.is_empty())
        });
    }
    object
}

/// A member of options, whose names count in any case.
pub fn option<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    object
        .as_object()?
        .iter()
        .find_map(|(known, value)| known.eq_ignore_ascii_case(name).then_some(value))
}

/// A member by its name, or by a path with dots.
pub fn member<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    let below = |(at, _)| member(object.get(path.get(..at)?)?, path.get(at + 1..)?);
    object.get(path).or_else(|| path.match_indices('.').find_map(below))
}

/// Sets a member, if it is an object.
pub fn set(object: &mut Value, name: &str, value: impl Into<Value>) {
    if let Value::Object(members) = object {
        members.insert(name.to_owned(), value.into());
    }
}

/// A path as `jq` writes it: members, `[0]`, `[-1]`, and `[]` for all items.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Query(Vec<Step>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Member(String),
    Item(isize),
    All,
}

impl FromStr for Query {
    type Err = Error;

    fn from_str(query: &str) -> Result<Self, Error> {
        let step = |part: &str| match part.strip_suffix(']') {
            Some("" | "*") => Some(Step::All),
            Some(number) => number.parse().ok().map(Step::Item),
            None => {
                (!part.contains([' ', '|', '(', '"', ']'])).then(|| Step::Member(part.to_owned()))
            }
        };
        let parts =
            query.trim().trim_start_matches('$').split(['.', '[']).filter(|part| !part.is_empty());
        let steps: Option<_> = parts.map(|part| step(part.trim_end_matches('?'))).collect();
        steps
            .filter(|_| !query.contains(".."))
            .map(Self)
            .ok_or_else(|| Error::Query(query.to_owned()))
    }
}

impl TryFrom<String> for Query {
    type Error = Error;

    fn try_from(query: String) -> Result<Self, Error> {
        query.parse()
    }
}

impl Query {
    /// The member that it begins with.
    pub fn first_member(&self) -> Option<&str> {
        if let Some(Step::Member(name)) = self.0.first() { Some(name) } else { None }
    }

    /// Where it leads in `root`, as JSON pointers.
    pub fn pointers(&self, root: &Value) -> Vec<String> {
        let mut found = vec![String::new()];
        for step in &self.0 {
            let below = |place: &String| {
                let length = root.pointer(place).map_or(0, |value| items(value).len());
                let item = |number: usize| format!("{place}/{number}");
                match step {
                    Step::Member(name) => {
                        vec![format!("{place}/{}", name.replace('~', "~0").replace('/', "~1"))]
                    }
                    Step::Item(number @ 0..) => vec![item(number.unsigned_abs())],
                    Step::Item(back) => {
                        length.checked_add_signed(*back).into_iter().map(item).collect()
                    }
                    Step::All => (0..length).map(item).collect(),
                }
            };
            found = found.iter().flat_map(below).collect();
        }
        found
    }

    pub fn find<'a>(&self, root: &'a Value) -> Vec<&'a Value> {
        self.pointers(root).iter().filter_map(|place| root.pointer(place)).collect()
    }
}
