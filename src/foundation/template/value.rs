//! Values of templates.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use time::OffsetDateTime;

/// Lists in lists end here.
const DEPTH_MAX: usize = 32;
/// Members of a list or a map.
pub(super) const MEMBERS_MAX: usize = 100_000;
/// Values that one comparison or merge looks at: lists that hold one list many times are small, and long to walk.
const WALK_MAX: usize = 1_000_000;
/// Bytes of one text.
pub(super) const TEXT_BYTES_MAX: usize = 4 << 20;

/// A value. Clones are cheap.
#[derive(Debug, Clone)]
pub(super) enum Value {
    Nil,
    Bool(bool),
    /// Go's `int`.
    Int(i64),
    /// Go's `int64`, which arithmetic gives.
    Long(i64),
    Float(f64),
    Text(Arc<str>),
    Record(Arc<Record>),
    List(Arc<Nested<Vec<Value>>>),
    Map(Arc<Nested<BTreeMap<String, Value>>>),
}

/// What is a struct in Go: a moment or a version.
#[derive(Debug)]
pub(super) struct Record {
    /// Go's name of its type.
    pub(super) type_name: &'static str,
    /// As it is printed.
    pub(super) shown: String,
    /// Its text in JSON.
    pub(super) json: String,
    pub(super) fields: Vec<(&'static str, Value)>,
    /// A moment, and the name of its time zone.
    pub(super) moment: Option<(OffsetDateTime, String)>,
}

/// Members, and how deep they go.
#[derive(Debug)]
pub(super) struct Nested<T> {
    pub(super) members: T,
    depth: usize,
}

/// The error for a string above [`TEXT_BYTES_MAX`].
pub(super) fn string_too_long() -> String {
    format!("a string of more than {TEXT_BYTES_MAX} bytes")
}

impl Value {
    pub(super) fn text(text: impl AsRef<str>) -> Result<Self, String> {
        let text = text.as_ref();
        if text.len() > TEXT_BYTES_MAX {
            return Err(string_too_long());
        }
        Ok(Self::Text(text.into()))
    }

    pub(super) fn list(members: Vec<Self>) -> Result<Self, String> {
        let depth = depth_over(members.len(), members.iter())?;
        Ok(Self::List(Arc::new(Nested { members, depth })))
    }

    pub(super) fn texts<T: AsRef<str>>(texts: impl IntoIterator<Item = T>) -> Result<Self, String> {
        let taken = texts.into_iter().take(MEMBERS_MAX + 1);
        Self::list(taken.map(Self::text).collect::<Result<_, _>>()?)
    }

    pub(super) fn map(members: BTreeMap<String, Self>) -> Result<Self, String> {
        let depth = depth_over(members.len(), members.values())?;
        Ok(Self::Map(Arc::new(Nested { members, depth })))
    }

    fn depth(&self) -> usize {
        match self {
            Self::Nil | Self::Bool(_) | Self::Int(_) | Self::Long(_) | Self::Float(_) => 0,
            Self::Text(_) | Self::Record(_) => 0,
            Self::List(list) => list.depth,
            Self::Map(map) => map.depth,
        }
    }

    /// Memory that it takes, without what it shares.
    pub(super) fn cost(&self) -> usize {
        match self {
            Self::Nil | Self::Bool(_) | Self::Int(_) | Self::Long(_) | Self::Float(_) => 16,
            Self::Text(text) => 16 + text.len(),
            Self::Record(record) => 1000 + record.shown.len(),
            Self::List(list) => 32 * (1 + list.members.len()),
            Self::Map(map) => 96 * (1 + map.members.len()),
        }
    }

    /// What `if` goes by: not empty, not zero.
    pub(super) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(number) | Self::Long(number) => *number != 0,
            Self::Record(_) => true,
            Self::Float(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(list) => !list.members.is_empty(),
            Self::Map(map) => !map.members.is_empty(),
        }
    }

    /// Go's name of its kind.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Nil => "invalid",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Long(_) => "int64",
            Self::Record(record) if record.type_name.starts_with('*') => "ptr",
            Self::Record(_) => "struct",
            Self::Float(_) => "float64",
            Self::Text(_) => "string",
            Self::List(_) => "slice",
            Self::Map(_) => "map",
        }
    }

    /// Go's name of its type. A list of texts or numbers has that of any list.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Nil => "<nil>",
            Self::Record(record) => record.type_name,
            Self::List(_) => "[]interface {}",
            Self::Map(_) => "map[string]interface {}",
            plain => plain.kind(),
        }
    }

    /// Appends it as Go prints it. `limit` is the length that `out` may have.
    pub(super) fn print(&self, out: &mut String, limit: usize) -> Result<(), String> {
        match self {
            Self::Nil => out.push_str("<nil>"),
            Self::Bool(value) => write_to(out, value),
            Self::Int(number) | Self::Long(number) => write_to(out, number),
            Self::Float(number) => out.push_str(&float(*number, -4..6)),
            Self::Record(record) => out.push_str(&record.shown),
            Self::Text(text) => {
                if out.len() + text.len() > limit {
                    return Err(too_long(limit));
                }
                out.push_str(text);
            }
            Self::List(list) => {
                out.push('[');
                for (number, member) in list.members.iter().enumerate() {
                    if number > 0 {
                        out.push(' ');
                    }
                    member.print(out, limit)?;
                }
                out.push(']');
            }
            Self::Map(map) => {
                out.push_str("map[");
                for (number, (name, member)) in map.members.iter().enumerate() {
                    if number > 0 {
                        out.push(' ');
                    }
                    out.push_str(name);
                    out.push(':');
                    member.print(out, limit)?;
                }
                out.push(']');
            }
        }
        if out.len() > limit { Err(too_long(limit)) } else { Ok(()) }
    }

    /// As Go prints it.
    pub(super) fn shown(&self) -> Result<String, String> {
        let mut out = String::new();
        self.print(&mut out, TEXT_BYTES_MAX)?;
        Ok(out)
    }

    /// Appends it as JSON.
    pub(super) fn json(&self, out: &mut String, style: Json) -> Result<(), String> {
        let (open, close, members): (_, _, Vec<(Option<&str>, &Self)>) = match self {
            Self::List(list) => ('[', ']', list.members.iter().map(|one| (None, one)).collect()),
            Self::Map(map) => {
                let members = map.members.iter().map(|(name, one)| (Some(name.as_str()), one));
                ('{', '}', members.collect())
            }
            plain => {
                plain.plain_json(out, style);
                return if out.len() > TEXT_BYTES_MAX {
                    Err(too_long(TEXT_BYTES_MAX))
                } else {
                    Ok(())
                };
            }
        };
        let inner = Json { depth: style.depth.map(|depth| depth + 1), ..style };
        out.push(open);
        for (number, (name, member)) in members.iter().enumerate() {
            if number > 0 {
                out.push(',');
            }
            inner.begin_line(out);
            if let Some(name) = name {
                text_json(name, out, style);
                out.push_str(if style.depth.is_some() { ": " } else { ":" });
            }
            member.json(out, inner)?;
        }
        if !members.is_empty() {
            style.begin_line(out);
        }
        out.push(close);
        if out.len() > TEXT_BYTES_MAX { Err(too_long(TEXT_BYTES_MAX)) } else { Ok(()) }
    }

    fn plain_json(&self, out: &mut String, style: Json) {
        match self {
            Self::Nil | Self::List(_) | Self::Map(_) => out.push_str("null"),
            Self::Bool(value) => write_to(out, value),
            Self::Int(number) | Self::Long(number) => write_to(out, number),
            // Go writes `1e-7` here, and `1e-07` elsewhere.
            Self::Float(number) => out.push_str(&float(*number, -6..21).replace("e-0", "e-")),
            Self::Text(text) => text_json(text, out, style),
            Self::Record(record) => text_json(&record.json, out, style),
        }
    }

    /// Equality of plain values, as Go's `==` has it. Others are never equal.
    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Nil, Self::Nil) => true,
            (Self::Bool(one), Self::Bool(other)) => one == other,
            (Self::Int(one) | Self::Long(one), Self::Int(other) | Self::Long(other)) => {
                one == other
            }
            (Self::Float(one), Self::Float(other)) => one.total_cmp(other).is_eq(),
            (Self::Text(one), Self::Text(other)) => one == other,
            (Self::Record(one), Self::Record(other)) => one.shown == other.shown,
            _ => false,
        }
    }

    /// Equality in type and all members, as Go's `reflect.DeepEqual` has it.
    pub(super) fn is_same(&self, other: &Self) -> Result<bool, String> {
        self.is_same_within(other, &mut Walk::default())
    }

    fn is_same_within(&self, other: &Self, walk: &mut Walk) -> Result<bool, String> {
        walk.step()?;
        match (self, other) {
            (Self::Int(_), Self::Long(_)) | (Self::Long(_), Self::Int(_)) => Ok(false),
            (Self::List(one), Self::List(other)) => {
                if one.members.len() != other.members.len() {
                    return Ok(false);
                }
                for (one, other) in one.members.iter().zip(&other.members) {
                    if !one.is_same_within(other, walk)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            (Self::Map(one), Self::Map(other)) => {
                if !one.members.keys().eq(other.members.keys()) {
                    return Ok(false);
                }
                for (one, other) in one.members.values().zip(other.members.values()) {
                    if !one.is_same_within(other, walk)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            _ => Ok(self.equals(other)),
        }
    }
}

/// How JSON is written.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Json {
    /// `<`, `>` and `&` are escaped, so that it can stand in HTML.
    pub(super) for_html: bool,
    /// How deep it stands, where each member has a line of its own.
    pub(super) depth: Option<usize>,
}

impl Json {
    fn begin_line(self, out: &mut String) {
        if let Some(depth) = self.depth {
            out.push('\n');
            out.extend(std::iter::repeat_n("  ", depth));
        }
    }
}

/// Counts what one function looks at.
#[derive(Default)]
pub(super) struct Walk(usize);

impl Walk {
    pub(super) fn steps(&self) -> usize {
        self.0
    }

    pub(super) fn step(&mut self) -> Result<(), String> {
        self.steps_of(1)
    }

    pub(super) fn steps_of(&mut self, count: usize) -> Result<(), String> {
        self.0 += count;
        if self.0 > WALK_MAX { Err(format!("more than {WALK_MAX} values")) } else { Ok(()) }
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

fn depth_over<'a>(count: usize, members: impl Iterator<Item = &'a Value>) -> Result<usize, String> {
    if count > MEMBERS_MAX {
        return Err(format!("a list or map of more than {MEMBERS_MAX} members"));
    }
    let depth = 1 + members.map(Value::depth).max().unwrap_or(0);
    if depth > DEPTH_MAX {
        Err("lists or maps are nested too deeply".to_owned())
    } else {
        Ok(depth)
    }
}

/// A number as Go writes it: with an exponent where it is outside of `plain`, and in as few digits as tell it apart.
pub(super) fn float(number: f64, plain: std::ops::Range<i32>) -> String {
    if !number.is_finite() {
        return if number.is_nan() {
            "NaN"
        } else if number > 0.0 {
            "+Inf"
        } else {
            "-Inf"
        }
        .to_owned();
    }
    let short = format!("{number:e}");
    let (digits, exponent) = short.split_once('e').unwrap_or((&short, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    if number == 0.0 || plain.contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

fn text_json(text: &str, out: &mut String, style: Json) {
    for letter in serde_json::Value::from(text).to_string().chars() {
        match letter {
            '\u{2028}' => out.push_str("\\u2028"),
            '\u{2029}' => out.push_str("\\u2029"),
            '<' if style.for_html => out.push_str("\\u003c"),
            '>' if style.for_html => out.push_str("\\u003e"),
            '&' if style.for_html => out.push_str("\\u0026"),
            _ => out.push(letter),
        }
    }
}

fn write_to(out: &mut String, value: impl std::fmt::Display) {
    write!(out, "{value}").expect("writing to a string does not fail");
}

fn too_long(limit: usize) -> String {
    format!("more than {limit} bytes")
}
