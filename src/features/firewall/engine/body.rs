//! Takes the body, the query and the cookies of a request apart, within bounds.

mod encoding;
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
/// XML is bounded by its bytes: 1 MiB cannot hold this many values. The bound protects memory under higher limits.
pub(crate) const XML_VALUES: usize = 250_000;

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
    /// For XML, unless `values` is higher: its texts and attributes are not arguments.
    pub(crate) xml_values: usize,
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

    pub(crate) fn of(method: &[u8], content_type: &[u8]) -> Option<Self> {
        match media_type(content_type).as_slice() {
            b"application/x-www-form-urlencoded" => Some(Self::Form),
            b"multipart/form-data" => Some(Self::Multipart),
            other if other.ends_with(b"/json") || other.ends_with(b"+json") => Some(Self::Json),
            other if other.ends_with(b"/xml") || other.ends_with(b"+xml") => {
                let generic: [&[u8]; 3] =
                    [b"application/xml", b"application/soap+xml", b"text/xml"];
                // Files in a format that is based on XML, such as drawings and GPS tracks, are stored, not interpreted.
                let is_file = method == b"PUT" || other == b"image/svg+xml";
                (!is_file || generic.iter().any(|it| other.starts_with(it))).then_some(Self::Xml)
            }
            _ => None,
        }
    }

    /// Whether a body that it reads can change this variable.
    pub(crate) fn fills(self, variable: Variable) -> bool {
        match variable {
            Variable::RequestBody | Variable::RequestBodyLength | Variable::InboundDataError => {
                true
            }
            Variable::Args
            | Variable::ArgsNames
            | Variable::ArgsPost
            | Variable::ArgsPostNames
            | Variable::ArgsCombinedSize => {
                matches!(self, Self::Form | Self::Multipart | Self::Json)
            }
            Variable::ReqbodyError
            | Variable::ReqbodyErrorMsg
            | Variable::ReqbodyProcessorError => {
                matches!(self, Self::Multipart | Self::Json | Self::Xml)
            }
            Variable::Files
            | Variable::FilesNames
            | Variable::FilesSizes
            | Variable::FilesCombinedSize
            | Variable::MultipartPartHeaders
            | Variable::MultipartFilename
            | Variable::MultipartName
            | Variable::MultipartStrictError
            | Variable::MultipartUnmatchedBoundary => self == Self::Multipart,
            Variable::Xml => self == Self::Xml,
            _ => false,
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
        let least = if variable == Variable::Xml { self.bounds.xml_values } else { 0 };
        if self.values > self.bounds.values.max(least) {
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

/// Whether a media type is that of a file which no application takes for a form or a document.
pub(crate) fn is_binary(media_type: &[u8]) -> bool {
    match cut(media_type, b'/') {
        (b"image" | b"audio" | b"video" | b"font", _) => true,
        (b"application", subtype) => matches!(
            subtype,
            b"octet-stream" | b"offset+octet-stream" | b"pdf" | b"zip" | b"gzip" | b"x-tar"
        ),
        _ => false,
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
