//! Custom headers of requests and responses.

use ::http::header::{CONNECTION, HOST};
use ::http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_http::{KeepForwardedFor, Request, Response};
use pontoon_http::{forwarded, interned};

use crate::claimed::{Names, claim, withhold};
use crate::{BuildContext, BuildError};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Sets a header, or deletes it.
pub(super) struct Edit {
    name: HeaderName,
    value: Option<HeaderValue>,
}

pub(super) fn edits<'a>(
    option: &'static str,
    headers: impl IntoIterator<Item = (&'a String, &'a String)>,
) -> Result<Vec<Edit>, BuildError> {
    headers.into_iter().map(|(name, value)| edit_of(option, name, value)).collect()
}

/// False for a name that no header can have: such a header is omitted. Without the middleware, its router would be
/// missing, and another one could take its requests past a login.
pub(super) fn can_be_sent(option: &str, name: &str, context: &BuildContext<'_>) -> bool {
    let can = HeaderName::try_from(name).is_ok();
    if !can {
        context.warn(format!("option `{option}`: `{name}` is not a valid header name"));
    }
    can
}

fn edit_of(option: &'static str, name: &str, value: &str) -> Result<Edit, BuildError> {
    let value = if value.is_empty() { None } else { Some(header_value(option, value)?) };
    Ok(Edit { name: interned::name(header_name(option, name)?), value })
}

pub(crate) fn header_name(option: &'static str, name: &str) -> Result<HeaderName, BuildError> {
    HeaderName::try_from(name)
        .map_err(|error| BuildError::option(option, format!("`{name}`: {error}")))
}

/// Replaces line breaks with spaces and trims the value, as Go does, because YAML's `|` and `>` leave them in policies. The
/// error omits the value, which may be a secret.
pub(super) fn header_value(option: &'static str, value: &str) -> Result<HeaderValue, BuildError> {
    let line = value.replace(['\r', '\n'], " ");
    HeaderValue::from_bytes(line.trim_ascii().as_bytes())
        .map(interned::value)
        .map_err(|error| BuildError::option(option, error.to_string()))
}

/// Edits of all headers of one kind.
pub(super) struct Custom {
    edits: Vec<Edit>,
    /// For requests, all names; for responses, the deleted ones.
    claimed: Names,
}

impl Custom {
    pub(super) fn of_requests(edits: Vec<Edit>) -> Self {
        Self { claimed: edits.iter().map(|edit| edit.name.clone()).collect(), edits }
    }

    pub(super) fn of_responses(edits: Vec<Edit>) -> Self {
        let deleted = edits.iter().filter(|edit| edit.value.is_none());
        Self { claimed: deleted.map(|edit| edit.name.clone()).collect(), edits }
    }

    /// Whether it edits a forwarded header, the host that they report, or the list of headers to remove.
    pub(super) fn affects_forwarded(&self) -> bool {
        self.claimed
            .iter()
            .any(|name| name == HOST || name == CONNECTION || forwarded::is_managed(name.as_str()))
    }

    pub(super) fn request(&self, request: &mut Request) {
        if self.edits.is_empty() {
            return;
        }
        claim(request, &self.claimed, |headers| self.apply(headers));
        // Deleting `X-Forwarded-For` also keeps the client's address out of it.
        if self.edits.iter().any(|edit| edit.name == FORWARDED_FOR && edit.value.is_none()) {
            request.extensions_mut().insert(KeepForwardedFor);
        }
    }

    pub(super) fn response(&self, response: &mut Response) {
        self.apply(response.headers_mut());
        withhold(response, &self.claimed);
    }

    fn apply(&self, headers: &mut HeaderMap) {
        for edit in &self.edits {
            match &edit.value {
                Some(value) => drop(headers.insert(edit.name.clone(), value.clone())),
                None => drop(headers.remove(&edit.name)),
            }
        }
    }
}
