//! Conditional requests (RFC 9110, section 13).

use std::time::SystemTime;

use ::http::header::{IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use ::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

/// Of the representation that a request selects.
pub struct Validators<'a> {
    pub tag: Option<&'a HeaderValue>,
    pub modified: Option<SystemTime>,
}

impl Validators<'_> {
    /// 304 or 412, if a condition of a GET or HEAD request is false.
    pub fn failure(&self, asked: &HeaderMap) -> Option<StatusCode> {
        let is_unchanged_since = |name: HeaderName| {
            Some(httpdate::parse_http_date(asked.get(name)?.to_str().ok()?).ok()? >= self.modified?)
        };
        if self
            .is_listed(asked, IF_MATCH, false)
            .or_else(|| is_unchanged_since(IF_UNMODIFIED_SINCE))
            == Some(false)
        {
            return Some(StatusCode::PRECONDITION_FAILED);
        }
        let is_unchanged = self
            .is_listed(asked, IF_NONE_MATCH, true)
            .or_else(|| is_unchanged_since(IF_MODIFIED_SINCE));
        is_unchanged?.then_some(StatusCode::NOT_MODIFIED)
    }

    /// `None` without the header `name`.
    fn is_listed(&self, asked: &HeaderMap, name: HeaderName, allows_weak: bool) -> Option<bool> {
        let lines = asked.get_all(name);
        let tags = lines.iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
        let mut tags = tags.map(<[u8]>::trim_ascii).peekable();
        tags.peek()?;
        let own = self.tag.and_then(|tag| opaque(tag.as_bytes(), allows_weak));
        Some(tags.any(|tag| tag == b"*" || own.is_some() && opaque(tag, allows_weak) == own))
    }
}

/// An entity tag without its mark of weakness; `None` for a weak one where that does not count.
fn opaque(tag: &[u8], allows_weak: bool) -> Option<&[u8]> {
    tag.strip_prefix(b"W/").map_or(Some(tag), |rest| allows_weak.then_some(rest))
}
