//! Variables, and the lists of them that rules inspect.

use std::sync::Arc;

use regex_automata::meta::Regex;

use crate::{
    Problem,
    body::Processor,
    matcher,
    printable::{NAME_BYTES_MAX, printable},
};

macro_rules! variables {
    ($($variant:ident = $name:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Variable { $($variant,)* }

        impl Variable {
            pub(crate) const COUNT: usize = [$($name,)*].len();
            pub(crate) const ALL: [Self; Self::COUNT] = [$(Self::$variant,)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            pub(crate) fn named(name: &str) -> Option<Self> {
                match name { $($name => Some(Self::$variant),)* _ => None }
            }
        }
    };
}

variables! {
    // Collections, up to `TX`.
    Args = "ARGS",
    ArgsNames = "ARGS_NAMES",
    ArgsGet = "ARGS_GET",
    ArgsGetNames = "ARGS_GET_NAMES",
    ArgsPost = "ARGS_POST",
    ArgsPostNames = "ARGS_POST_NAMES",
    Files = "FILES",
    FilesNames = "FILES_NAMES",
    FilesSizes = "FILES_SIZES",
    MultipartPartHeaders = "MULTIPART_PART_HEADERS",
    MultipartFilename = "MULTIPART_FILENAME",
    MultipartName = "MULTIPART_NAME",
    RequestCookies = "REQUEST_COOKIES",
    RequestCookiesNames = "REQUEST_COOKIES_NAMES",
    RequestHeaders = "REQUEST_HEADERS",
    RequestHeadersNames = "REQUEST_HEADERS_NAMES",
    ResponseHeaders = "RESPONSE_HEADERS",
    ResponseHeadersNames = "RESPONSE_HEADERS_NAMES",
    Xml = "XML",
    Geo = "GEO",
    MatchedVars = "MATCHED_VARS",
    MatchedVarsNames = "MATCHED_VARS_NAMES",
    Tx = "TX",
    // Single values.
    MatchedVar = "MATCHED_VAR",
    MatchedVarName = "MATCHED_VAR_NAME",
    ArgsCombinedSize = "ARGS_COMBINED_SIZE",
    FilesCombinedSize = "FILES_COMBINED_SIZE",
    InboundDataError = "INBOUND_DATA_ERROR",
    OutboundDataError = "OUTBOUND_DATA_ERROR",
    MultipartStrictError = "MULTIPART_STRICT_ERROR",
    MultipartUnmatchedBoundary = "MULTIPART_UNMATCHED_BOUNDARY",
    QueryString = "QUERY_STRING",
    RemoteAddr = "REMOTE_ADDR",
    RemotePort = "REMOTE_PORT",
    ReqbodyError = "REQBODY_ERROR",
    ReqbodyErrorMsg = "REQBODY_ERROR_MSG",
    ReqbodyProcessor = "REQBODY_PROCESSOR",
    ReqbodyProcessorError = "REQBODY_PROCESSOR_ERROR",
    RequestBasename = "REQUEST_BASENAME",
    RequestBody = "REQUEST_BODY",
    RequestBodyLength = "REQUEST_BODY_LENGTH",
    RequestFilename = "REQUEST_FILENAME",
    RequestLine = "REQUEST_LINE",
    RequestMethod = "REQUEST_METHOD",
    RequestProtocol = "REQUEST_PROTOCOL",
    RequestUri = "REQUEST_URI",
    RequestUriRaw = "REQUEST_URI_RAW",
    ResponseBody = "RESPONSE_BODY",
    ResponseContentLength = "RESPONSE_CONTENT_LENGTH",
    ResponseContentType = "RESPONSE_CONTENT_TYPE",
    ResponseProtocol = "RESPONSE_PROTOCOL",
    ResponseStatus = "RESPONSE_STATUS",
    ServerName = "SERVER_NAME",
    UniqueId = "UNIQUE_ID",
}

impl Variable {
    pub(super) fn parse(name: &str) -> Result<Self, Problem> {
        Self::named(&name.to_ascii_uppercase()).ok_or_else(|| Problem::unknown("variable", name))
    }

    pub(crate) fn is_collection(self) -> bool {
        self <= Self::Tx
    }

    /// The collection whose names are the values of this one.
    pub(crate) fn names_of(self) -> Option<Self> {
        Some(match self {
            Self::ArgsNames => Self::Args,
            Self::ArgsGetNames => Self::ArgsGet,
            Self::ArgsPostNames => Self::ArgsPost,
            Self::FilesNames => Self::Files,
            Self::RequestCookiesNames => Self::RequestCookies,
            Self::RequestHeadersNames => Self::RequestHeaders,
            Self::ResponseHeadersNames => Self::ResponseHeaders,
            _ => return None,
        })
    }

    /// The first phase in which it can have a value.
    pub(crate) fn first_phase(self) -> u8 {
        match self {
            _ if self.is_of_response_body() => 4,
            Self::ResponseHeaders
            | Self::ResponseHeadersNames
            | Self::ResponseContentLength
            | Self::ResponseContentType
            | Self::ResponseProtocol
            | Self::ResponseStatus => 3,
            Self::Args | Self::ArgsNames | Self::ArgsCombinedSize => 1,
            _ if self.is_of_request_body() => 2,
            _ => 1,
        }
    }

    /// Whether the body of a request can change it.
    pub(crate) fn is_of_request_body(self) -> bool {
        Processor::ALL.iter().any(|processor| processor.fills(self))
    }

    pub(crate) fn is_of_response_body(self) -> bool {
        matches!(self, Self::ResponseBody | Self::OutboundDataError)
    }

    /// Whether rules make the value, rather than the request or the response.
    pub(crate) fn is_state(self) -> bool {
        matches!(
            self,
            Self::Tx
                | Self::MatchedVar
                | Self::MatchedVarName
                | Self::MatchedVars
                | Self::MatchedVarsNames
        )
    }
}

/// Which members of a collection are meant. Case never matters.
#[derive(Clone)]
pub(crate) enum Key {
    All,
    /// In lower case.
    Name(Arc<[u8]>),
    /// A name as a report prints it: escaped, and cut if it is long.
    Printed(Arc<str>),
    Pattern(Arc<Regex>),
}

impl Key {
    pub(crate) fn name(name: &str) -> Self {
        Self::Name(name.to_ascii_lowercase().as_bytes().into())
    }

    #[inline]
    pub(crate) fn selects(&self, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Name(own) if own.len() != name.len() => false,
            Self::Name(_) | Self::Printed(_) | Self::Pattern(_) => self.compare(name),
        }
    }

    /// Kept apart, so that the quick answers are inlined into the loop over all fields.
    #[inline(never)]
    fn compare(&self, name: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Name(own) => own.eq_ignore_ascii_case(name),
            Self::Printed(own) => own.eq_ignore_ascii_case(&printable(name, NAME_BYTES_MAX)),
            Self::Pattern(pattern) => pattern.is_match(name),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) variable: Variable,
    pub(crate) key: Key,
    /// `&`: the number of members in place of their values.
    pub(crate) counts: bool,
}

impl Target {
    fn parse(text: &str) -> Result<Self, Problem> {
        let rest = text.strip_prefix('&').unwrap_or(text);
        let (name, key) = rest.split_once(':').unwrap_or((rest, ""));
        let variable = Variable::parse(name)?;
        let key = match super::unquote(key) {
            "" => Key::All,
            _ if !variable.is_collection() => {
                return Err(Problem::invalid(text, "this variable without a key"));
            }
            key @ ("/*" | "//@*") if variable == Variable::Xml => Key::name(key),
            _ if variable == Variable::Xml => {
                return Err(Problem::invalid(text, "`XML:/*` or `XML://@*`"));
            }
            key => match key.strip_prefix('/').map(|rest| rest.strip_suffix('/')) {
                Some(Some(pattern)) => {
                    Key::Pattern(Arc::new(matcher::regex(&format!("(?i){pattern}"))?))
                }
                Some(None) => return Err(Problem::invalid(text, "an expression between two `/`")),
                None => Key::name(key),
            },
        };
        Ok(Self { variable, key, counts: text.starts_with('&') })
    }

    pub(crate) fn covers(&self, variable: Variable, name: &[u8]) -> bool {
        self.variable == variable && self.key.selects(name)
    }

    /// The one member that is meant; empty where there may be several.
    pub(crate) fn member(&self) -> &[u8] {
        if let Key::Name(name) = &self.key { name } else { b"" }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Targets {
    pub(crate) included: Vec<Target>,
    pub(crate) excepted: Vec<Target>,
}

impl Targets {
    pub(super) fn parse(text: &str) -> Result<Self, Problem> {
        let mut targets = Self::default();
        let mut rest = text;
        loop {
            let (first, others) = rest
                .match_indices(['|', ','])
                .map(|(at, _)| rest.split_at(at))
                .find(|(first, _)| !ends_inside_pattern(first))
                .unwrap_or((rest, ""));
            match first.trim().strip_prefix('!') {
                Some(first) => targets.excepted.push(Target::parse(first)?),
                None => targets.included.push(Target::parse(first.trim())?),
            }
            let Some(others) = others.get(1..) else { return Ok(targets) };
            rest = others;
        }
    }
}

fn ends_inside_pattern(target: &str) -> bool {
    let Some((name, key)) = target.trim().split_once(':') else { return false };
    !name.trim_start_matches(['!', '&']).eq_ignore_ascii_case("xml")
        && key
            .trim_matches('\'')
            .strip_prefix('/')
            .is_some_and(|rest| !rest.ends_with('/') || rest.ends_with("\\/"))
}
