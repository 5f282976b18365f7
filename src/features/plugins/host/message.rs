//! Headers and content of a request or a response while a guest has them, and what a guest may put into a head.

use std::mem;

use http::header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use wasmtime::{Result, ensure, format_err};

use crate::Body;
use crate::content::Content;

/// What a guest may set in the headers and trailers of one message.
const FIELDS_MAX: usize = 1000;
const FIELD_BYTES_MAX: usize = 256 * 1024;
const METHOD_BYTES_MAX: usize = 64;
const URI_BYTES_MAX: usize = 65_534;

#[derive(Default)]
pub(crate) struct Message {
    pub(crate) headers: HeaderMap,
    /// The headers as they came, once they are changed and have to be restorable.
    pub(crate) original_headers: Option<HeaderMap>,
    pub(crate) content: Content,
    fields_set: usize,
    field_bytes_set: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Headers,
    Trailers,
}

#[derive(Clone, Copy)]
pub(crate) enum Edit {
    Set,
    Add,
    Remove,
}

impl Message {
    pub(crate) fn fields(&self, section: Section) -> Option<&HeaderMap> {
        match section {
            Section::Headers => Some(&self.headers),
            Section::Trailers => self.content.trailers(),
        }
    }

    pub(crate) fn edit(
        &mut self,
        section: Section,
        edit: Edit,
        name: &[u8],
        value: &[u8],
    ) -> Result<()> {
        if !matches!(edit, Edit::Remove) {
            self.count(name.len() + value.len())?;
        }
        let Ok(name) = HeaderName::from_bytes(name) else {
            ensure!(matches!(edit, Edit::Remove), "invalid HTTP header name");
            return Ok(());
        };
        // Framing follows from the body, whatever a guest says. `Host` has chosen the router, and stays as in Traefik.
        if name == CONTENT_LENGTH || name == TRANSFER_ENCODING || name == HOST {
            return Ok(());
        }
        // HTTP/2 forbids white space around a value (RFC 9113, 8.2.1).
        let value = HeaderValue::from_bytes(value.trim_ascii())
            .map_err(|_invalid| format_err!("invalid value for the HTTP header {name}"))?;
        let fields = match section {
            Section::Headers => &mut self.headers,
            Section::Trailers => self.content.trailers_mut(),
        };
        match edit {
            Edit::Set => drop(fields.try_insert(name, value)?),
            Edit::Add => drop(fields.try_append(name, value)?),
            Edit::Remove => drop(fields.remove(name)),
        }
        Ok(())
    }

    /// Gives back what a failed or cancelled call had.
    pub(crate) fn restore(&mut self, headers: &mut HeaderMap, body: &mut Body) {
        *headers = self.original_headers.take().unwrap_or_else(|| mem::take(&mut self.headers));
        *body = self.content.take_original();
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.fields_set += 1;
        self.field_bytes_set += bytes;
        ensure!(
            self.fields_set <= FIELDS_MAX && self.field_bytes_set <= FIELD_BYTES_MAX,
            "the limit of {FIELDS_MAX} headers or {FIELD_BYTES_MAX} bytes of headers is exceeded"
        );
        Ok(())
    }
}

/// Announces a body of `length`, or of unknown length.
pub(crate) fn set_length(headers: &mut HeaderMap, length: Option<u64>) {
    headers.remove(TRANSFER_ENCODING);
    headers.remove(CONTENT_LENGTH);
    if let Some(length) = length {
        // A message whose map is full goes by the size hint of its body.
        drop(headers.try_insert(CONTENT_LENGTH, length.into()));
    }
}

pub(crate) fn parse_method(text: &[u8]) -> Result<Method> {
    ensure!(!text.is_empty(), "HTTP method cannot be empty");
    // A path is no valid target for CONNECT.
    ensure!(text.len() <= METHOD_BYTES_MAX && text != b"CONNECT", "invalid HTTP method");
    Ok(Method::from_bytes(text)?)
}

/// Path and query of `text`, which may be a whole URL. What may not stand in a request line is escaped.
pub(crate) fn parse_target(text: &[u8]) -> Result<Uri> {
    ensure!(text.len() <= URI_BYTES_MAX, "invalid URI: too long");
    if text.is_empty() {
        return Ok(Uri::default());
    }
    let mut escaped = Vec::with_capacity(text.len());
    for &byte in text {
        match byte {
            b' ' | b'"' | b'#' | b'<' | b'>' | b'`' | 0x80.. => {
                escaped.extend_from_slice(format!("%{byte:02X}").as_bytes());
            }
            _ => escaped.push(byte),
        }
    }
    let uri = Uri::try_from(escaped).map_err(|error| format_err!("invalid URI: {error}"))?;
    ensure!(uri.path().starts_with('/'), "invalid URI: the path must begin with a slash");
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    ensure!(uri.path().split('%').skip(1).all(is_escape), "invalid URI: bad escape in the path");
    Ok(match (uri.scheme(), uri.query()) {
        (None, _) => uri,
        (Some(_), None) => uri.path().parse()?,
        (Some(_), Some(query)) => format!("{}?{query}", uri.path()).parse()?,
    })
}
