//! Takes the body, the query and the cookies of a request apart, within bounds.

mod json;
mod multipart;
mod xml;

use crate::{
    input::{Field, Input, media_type},
    seclang::variable::Variable,
    transform::form_decode,
};

/// What names may take on average. JSON and multipart repeat a name for many values, which would multiply the work.
const NAME_BYTES_PER_VALUE: usize = 128;
const NAME_BYTES_MIN: usize = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Processor {
    Form,
    Multipart,
    Json,
    Xml,
    Raw,
}

#[derive(Clone, Copy)]
pub(crate) struct Bounds {
    /// For each of query, cookies and body.
    pub(crate) values: usize,
    pub(crate) depth: usize,
    /// For a body without the content of its uploaded files.
    pub(crate) no_files_bytes: usize,
}

/// Why a parser stopped. What it had read until then is in the variables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    Malformed(&'static str),
    /// It ends too early, as a body that was cut at its limit does.
    Unfinished,
    TooLong,
    Bound(&'static str),
}

const TOO_DEEP: Fault =
    Fault::Bound("The body is nested more deeply than SecRequestBodyJsonDepthLimit allows");

impl Processor {
    pub(crate) const ALL: [Self; 5] =
        [Self::Form, Self::Multipart, Self::Json, Self::Xml, Self::Raw];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Form => "URLENCODED",
            Self::Multipart => "MULTIPART",
            Self::Json => "JSON",
            Self::Xml => "XML",
            Self::Raw => "RAW",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|processor| processor.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn of(content_type: &[u8]) -> Option<Self> {
        match media_type(content_type).as_slice() {
            b"application/x-www-form-urlencoded" => Some(Self::Form),
            b"multipart/form-data" => Some(Self::Multipart),
            other if other.ends_with(b"/json") || other.ends_with(b"+json") => Some(Self::Json),
            other if other.ends_with(b"/xml") || other.ends_with(b"+xml") => Some(Self::Xml),
            _ => None,
        }
    }

    pub(crate) fn parse(self, body: &[u8], sink: &mut Sink<'_>) -> Result<(), Fault> {
        let text = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
        match self {
            _ if body.is_empty() => Ok(()),
            Self::Form => form(body, Variable::ArgsPost, sink),
            Self::Multipart => multipart::parse(body, sink),
            Self::Json => json::parse(text, sink),
            Self::Xml => xml::parse(text, sink),
            Self::Raw => Ok(()),
        }
    }
}

/// Where parsers put what they find, and what counts it.
pub(crate) struct Sink<'a> {
    input: &'a mut Input,
    bounds: Bounds,
    values: usize,
    name_bytes: usize,
}

impl<'a> Sink<'a> {
    pub(crate) fn new(input: &'a mut Input, bounds: Bounds) -> Self {
        Self { input, bounds, values: 0, name_bytes: 0 }
    }

    pub(crate) fn add(
        &mut self,
        variable: Variable,
        name: &[u8],
        value: impl Into<Vec<u8>>,
    ) -> Result<&mut Field, Fault> {
        self.values += 1;
        self.name_bytes += name.len();
        if self.values > self.bounds.values {
            return Err(Fault::Bound("The request has more values than SecArgumentsLimit allows"));
        }
        if self.name_bytes > NAME_BYTES_MIN.max(self.bounds.values * NAME_BYTES_PER_VALUE) {
            return Err(Fault::Bound(
                "The names of the arguments are longer than SecArgumentsLimit allows",
            ));
        }
        Ok(self.input.add(variable, name.to_vec(), value.into()))
    }
}

pub(crate) fn form(text: &[u8], variable: Variable, sink: &mut Sink<'_>) -> Result<(), Fault> {
    for pair in text.split(|&byte| byte == b'&').filter(|pair| !pair.is_empty()) {
        let (name, value) = cut(pair, b'=');
        sink.add(variable, &form_decode(name), form_decode(value))?;
    }
    Ok(())
}

/// What stands before and after the first `separator`; all and nothing if there is none.
pub(crate) fn cut(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let (before, after) = text.split_at(memchr::memchr(separator, text).unwrap_or(text.len()));
    (before, after.get(1..).unwrap_or_default())
}

/// Takes the query and the cookies apart.
pub(crate) fn parse_head(input: &mut Input, bounds: Bounds) -> Result<(), Fault> {
    let query = input.get(Variable::QueryString, b"").to_vec();
    let cookies = input.all(Variable::RequestHeaders, b"cookie").collect::<Vec<_>>().join(&b';');
    let of_query = form(&query, Variable::ArgsGet, &mut Sink::new(input, bounds));
    input.measure_arguments();
    let mut sink = Sink::new(input, bounds);
    for cookie in cookies
        .split(|&byte| byte == b';')
        .map(<[u8]>::trim_ascii)
        .filter(|cookie| !cookie.is_empty())
    {
        let (name, value) = cut(cookie, b'=');
        sink.add(Variable::RequestCookies, name.trim_ascii(), value.trim_ascii())?;
    }
    of_query
}

#[cfg(test)]
mod tests;
