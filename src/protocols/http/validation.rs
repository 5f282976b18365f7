//! The rules for the fields of a request that HTTP/2 and HTTP/3 have in common (RFC 9113, 8.2 and 8.3; RFC 9114, 4.2 and 4.3).
//!
//! They are the defence against request smuggling: a request that passes has only one meaning when it is sent on as HTTP/1.1.

use ::http::{HeaderMap, HeaderName, HeaderValue, Method, Version};

use super::fields::is_connection_specific;
use super::h1;

/// The name of a field in a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Name {
    Authority,
    Method,
    Path,
    Scheme,
    /// Any other name that starts with a colon. That includes `:protocol`: extended CONNECT is not offered.
    UnknownPseudo,
    Header(HeaderName),
    /// Not a valid name (RFC 9113, 8.2.1), such as one with capital letters.
    Invalid,
}

impl Name {
    #[inline]
    pub(super) fn new(name: &[u8]) -> Self {
        match name {
            b":authority" => Self::Authority,
            b":method" => Self::Method,
            b":path" => Self::Path,
            b":scheme" => Self::Scheme,
            [b':', ..] => Self::UnknownPseudo,
            // A common name is static, so that its clones need no reference count.
            name => h1::common::parse_lowercase(name)
                .or_else(|| HeaderName::from_lowercase(name).ok())
                .map_or(Self::Invalid, Self::Header),
        }
    }
}

/// The rule that a request breaks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Malformed {
    InvalidName,
    InvalidValue,
    UnknownPseudo,
    PseudoAfterHeader,
    DuplicatePseudo,
    DuplicateHeader,
    ConnectionSpecific,
    InvalidTe,
    InvalidContentLength,
    TooManyHeaders,
    NoMethod,
    InvalidMethod,
    NoScheme,
    UnsupportedScheme,
    NoPath,
    InvalidPath,
    AsteriskWithoutOptions,
    /// A pseudo-header field other than `:method` and `:path` cannot be parsed.
    InvalidPseudoValue,
}

impl Malformed {
    /// The message for a request of this version.
    #[cold]
    pub(super) fn reason(self, version: Version) -> &'static str {
        let is_h2 = version == Version::HTTP_2;
        match self {
            Self::InvalidName => "invalid header name",
            Self::InvalidValue => "invalid header value",
            Self::UnknownPseudo => "an unknown pseudo-header field",
            Self::PseudoAfterHeader => "pseudo-header field after regular fields",
            Self::DuplicatePseudo | Self::DuplicateHeader if is_h2 => "duplicate field",
            Self::DuplicatePseudo => "duplicate pseudo-header field",
            Self::DuplicateHeader => "duplicate header",
            Self::ConnectionSpecific => "connection-specific header",
            Self::InvalidTe => "`te` that is not `trailers`",
            Self::InvalidContentLength => "invalid `content-length`",
            Self::TooManyHeaders => "too many headers",
            Self::NoMethod => "no `:method`",
            Self::NoScheme => "no `:scheme`",
            Self::NoPath => "no `:path`",
            Self::UnsupportedScheme if is_h2 => "a scheme that is neither `http` nor `https`",
            Self::UnsupportedScheme => "a scheme that is not `https`",
            Self::InvalidMethod if is_h2 => "invalid method",
            Self::InvalidPath | Self::AsteriskWithoutOptions if is_h2 => "invalid `:path`",
            Self::AsteriskWithoutOptions => "`*` is for OPTIONS",
            Self::InvalidMethod | Self::InvalidPath | Self::InvalidPseudoValue => {
                "a pseudo-header field with an invalid value"
            }
        }
    }
}

/// The headers that a server has to look at further.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HeaderKind {
    ContentLength,
    Expect,
    Host,
    Other,
}

/// Rejects the headers that no request may have.
#[inline]
pub(super) fn check_header(
    name: &HeaderName,
    value: &HeaderValue,
) -> Result<HeaderKind, Malformed> {
    match name.as_str() {
        name if is_connection_specific(name) => Err(Malformed::ConnectionSpecific),
        "te" if value != "trailers" => Err(Malformed::InvalidTe),
        "content-length" => Ok(HeaderKind::ContentLength),
        "expect" => Ok(HeaderKind::Expect),
        "host" => Ok(HeaderKind::Host),
        _ => Ok(HeaderKind::Other),
    }
}

/// Pseudo-header fields come before all `headers`.
#[inline]
pub(super) fn check_pseudo_position(headers: &HeaderMap) -> Result<(), Malformed> {
    if headers.is_empty() { Ok(()) } else { Err(Malformed::PseudoAfterHeader) }
}

/// Stores a pseudo-header field, which may occur only once.
#[inline]
pub(super) fn set_pseudo<T>(slot: &mut Option<T>, value: T) -> Result<(), Malformed> {
    if slot.replace(value).is_none() { Ok(()) } else { Err(Malformed::DuplicatePseudo) }
}

#[inline]
pub(super) fn parse_method(value: &[u8]) -> Result<Method, Malformed> {
    Method::from_bytes(value).map_err(|_invalid| Malformed::InvalidMethod)
}

#[inline]
pub(super) fn parse_content_length(value: &HeaderValue) -> Result<u64, Malformed> {
    h1::parse_length(value).ok_or(Malformed::InvalidContentLength)
}

#[inline]
pub(super) fn check_scheme(scheme: &[u8]) -> Result<(), Malformed> {
    if scheme == b"https" || scheme == b"http" { Ok(()) } else { Err(Malformed::UnsupportedScheme) }
}

/// Checks the method of a request whose `:path` is `*`.
#[inline]
pub(super) fn check_asterisk(method: &Method) -> Result<(), Malformed> {
    if *method == Method::OPTIONS { Ok(()) } else { Err(Malformed::AsteriskWithoutOptions) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fields::{HTTP1_RESPONSE_FIELDS, is_http1_response_field};

    #[test]
    fn fields_of_http1_are_rejected_in_requests_and_found_in_responses() {
        for name in HTTP1_RESPONSE_FIELDS {
            assert!(check_header(&name, &HeaderValue::from_static("x")).is_err(), "{name}");
            assert!(is_http1_response_field(name.as_str()), "{name}");
        }
    }
}
