//! Edits the path of a request while it stays percent-encoded and valid (RFC 3986), as Go's `net/url` and `path` do.
//!
//! A clean path has nothing left to normalize, so routers and the upstream see the same segments. Servers differ in what they
//! normalize, so [`clean`] covers every interpretation:
//! - `.` and `..`, also percent-encoded or with parameters (`..;x`), which servlet containers strip first;
//! - empty segments, also those with only parameters (`/;x/admin`), except for the last, which may be a session id;
//! - a backslash, `%5C` or `%2F` next to `.` or `..`, which counts as a slash. Elsewhere an encoded slash is part of a segment
//!   (`/api/queues/%2F/jobs`); `encodedCharacters` can reject it for servers that treat it as a separator.
//!
//! Parameters of other segments are kept, and rules see them: `/admin;x/users` is not `/admin/users` to a rule.
//!
//! Differs: dot segments with parameters or beside escaped slashes and backslashes are resolved, too.

use std::borrow::Cow;

use ::http::Uri;
use ::http::uri::PathAndQuery;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};

use super::{ProxyError, Request};

/// What cannot stand in a path as it is. A `%` is taken for the start of an escape.
const NOT_IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

const UNRESERVED_IS_PLAIN: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// What Go's `EscapedPath` escapes in a path that it encodes itself.
const ESCAPED_BY_GO: &AsciiSet = &UNRESERVED_IS_PLAIN
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Marks a request whose whole path was stripped, which `Uri` cannot represent.
#[derive(Clone, Copy)]
pub(super) struct EmptyPath;

/// The path that the next middleware starts from. It is empty if all of it was stripped; upstreams then get `/`.
pub fn current(request: &Request) -> &str {
    let emptied = request.extensions().get::<EmptyPath>().is_some();
    if emptied { "" } else { request.uri().path() }
}

/// Puts `path`, which is percent-encoded, in the place of the request's; the query stays. What cannot stand in a
/// path is escaped, an empty path becomes `/`. A request without a path (CONNECT) stays as it is.
pub fn replace(request: &mut Request, path: &str) -> Result<(), ProxyError> {
    let uri = request.uri();
    if uri.path_and_query().is_none() {
        return Ok(());
    }
    let is_empty = path.is_empty();
    let path = escape(path);
    let slash = if path.starts_with('/') { "" } else { "/" };
    let text = match uri.query() {
        Some(query) => format!("{slash}{path}?{query}"),
        None => format!("{slash}{path}"),
    };
    let target = target(text.into()).map_err(|error| match error {
        TargetError::PathTooLong => ProxyError::BadRequest("the rewritten path is too long"),
        _ => ProxyError::Internal(format!("rewriting the path to `{slash}{path}`: {error}")),
    })?;
    let rewritten = if uri.authority().is_none() {
        Uri::from(target)
    } else {
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = Some(target);
        Uri::from_parts(parts)
            .map_err(|error| ProxyError::Internal(format!("rewriting the path: {error}")))?
    };
    *request.uri_mut() = rewritten;
    if is_empty {
        request.extensions_mut().insert(EmptyPath);
    } else {
        request.extensions_mut().remove::<EmptyPath>();
    }
    Ok(())
}

/// What is left of a path, with a `/` put before it where there is none; nothing stays nothing.
pub fn rest(path: &str) -> String {
    if path.is_empty() { String::new() } else { with_leading_slash(path.to_owned()) }
}

/// The path, with a `/` put before it where there is none.
pub fn with_leading_slash(path: String) -> String {
    if path.starts_with('/') { path } else { format!("/{path}") }
}

/// The path with escapes for what cannot stand in one as it is; the escapes that it has stay.
pub fn escape(path: &str) -> Cow<'_, str> {
    utf8_percent_encode(path, NOT_IN_PATH).into()
}

/// Percent-encodes a path that is not encoded yet, as Go's `EscapedPath` does.
pub fn encode(path: &str) -> Cow<'_, str> {
    utf8_percent_encode(path, ESCAPED_BY_GO).into()
}

/// Takes the escapes out of a path; `None` where one is broken.
pub fn decode(escaped: &str) -> Option<Cow<'_, [u8]>> {
    let bytes = escaped.as_bytes();
    let broken = bytes.iter().enumerate().any(|(at, &byte)| {
        byte == b'%'
            && !bytes.get(at + 1..at + 3).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit))
    });
    (!broken).then(|| percent_encoding::percent_decode_str(escaped).into())
}

/// What stays of an escaped path behind `prefix`, which is not escaped; `None` where the path begins otherwise.
pub fn strip_prefix<'a>(escaped: &'a str, prefix: &[u8]) -> Option<&'a str> {
    let mut rest = escaped.as_bytes();
    for &wanted in prefix {
        let (byte, length) = match rest {
            [b'%', high, low, ..] => match (hex(*high), hex(*low)) {
                (Some(high), Some(low)) => (high << 4 | low, 3),
                _ => (b'%', 1),
            },
            [byte, ..] => (*byte, 1),
            [] => return None,
        };
        if byte != wanted {
            return None;
        }
        rest = rest.get(length..)?;
    }
    escaped.get(escaped.len() - rest.len()..)
}

fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).and_then(|value| u8::try_from(value).ok())
}

/// True where [`clean`] would change nothing but a slash at the end.
pub fn is_clean(path: &str) -> bool {
    let Some(relative) = path.strip_prefix('/') else { return path.is_empty() };
    // One pass is enough for most: what is unclean has one of these.
    let suspects = |pair: &[u8]| {
        matches!(pair, [b'/', b'/' | b'.' | b'%' | b';'] | [b'%', b'2' | b'5'] | [b'\\', _])
    };
    if !path.as_bytes().windows(2).any(suspects) {
        return true;
    }
    let mut segments = relative.split('/').peekable();
    while let Some(segment) = segments.next() {
        let is_last = segments.peek().is_none();
        if (dots(segment) == Some(0) && !is_last) || has_dots(segment) {
            return false;
        }
    }
    true
}

/// The number of dots of a segment that is nothing else, in any spelling that a server may know: each dot plain or escaped,
/// parameters behind them. `None` for names.
fn dots(segment: &str) -> Option<usize> {
    let mut rest = segment;
    for count in 0..=2 {
        if rest.is_empty() || rest.starts_with(';') || starts_with_escape(rest, "3b") {
            return Some(count);
        }
        rest = match rest.strip_prefix('.') {
            Some(rest) => rest,
            None if starts_with_escape(rest, "2e") => rest.get(3..)?,
            None => return None,
        };
    }
    None
}

/// `code` is in lower case.
fn starts_with_escape(text: &str, code: &str) -> bool {
    let escape = text.strip_prefix('%').and_then(|rest| rest.get(..2));
    escape.is_some_and(|found| found.eq_ignore_ascii_case(code))
}

/// True where a part of the segment is `.` or `..`.
fn has_dots(segment: &str) -> bool {
    parts(segment).any(|part| matches!(dots(part), Some(1 | 2)))
}

/// What stands between the escaped slashes and the backslashes of a segment.
fn parts(segment: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(segment);
    std::iter::from_fn(move || {
        let from = rest.take()?;
        let slash = from.char_indices().find_map(|(at, character)| {
            let tail = from.get(at..)?;
            match character {
                '\\' => Some((at, at + 1)),
                '%' if starts_with_escape(tail, "2f") || starts_with_escape(tail, "5c") => {
                    Some((at, at + 3))
                }
                _ => None,
            }
        });
        let Some((end, next)) = slash else { return Some(from) };
        rest = from.get(next..);
        from.get(..end)
    })
}

/// Takes out `.`, `..` and empty segments as Go's `path.Clean`, in all their spellings (see the head of this file); a slash
/// at the end stays, as in Go's `JoinPath`.
pub fn clean(path: &str) -> Cow<'_, str> {
    if is_clean(path) && !path.is_empty() {
        return Cow::Borrowed(path);
    }
    let rooted = path.starts_with('/');
    let mut segments: Vec<&str> = Vec::new();
    for segment in path.split('/') {
        if has_dots(segment) {
            segments.extend(parts(segment));
        } else {
            segments.push(segment);
        }
    }
    let last = segments.pop().unwrap_or_default();
    let mut kept: Vec<&str> = Vec::new();
    for (segment, is_last) in segments.into_iter().map(|it| (it, false)).chain([(last, true)]) {
        match dots(segment) {
            Some(0) if is_last && !segment.is_empty() => kept.push(segment),
            Some(0 | 1) => {}
            Some(_) if kept.last().is_some_and(|last| *last != "..") => drop(kept.pop()),
            Some(_) if rooted => {}
            Some(_) => kept.push(".."),
            None => kept.push(segment),
        }
    }
    let mut cleaned = String::with_capacity(path.len() + 1);
    if rooted {
        cleaned.push('/');
    }
    cleaned.push_str(&kept.join("/"));
    if last.is_empty() && !kept.is_empty() {
        cleaned.push('/');
    }
    if cleaned.is_empty() {
        cleaned.push('.');
    }
    Cow::Owned(cleaned)
}

/// Takes `.` and `..` out of an absolute path (RFC 3986, section 5.2.4).
pub fn without_dots(path: &str) -> String {
    let mut kept: Vec<&str> = Vec::new();
    let mut folder = false;
    for segment in path.trim_start_matches('/').split('/') {
        folder = matches!(segment, "." | "..");
        match segment {
            "." => {}
            ".." => {
                kept.pop();
            }
            segment => kept.push(segment),
        }
    }
    let mut result = format!("/{}", kept.join("/"));
    if folder && !kept.is_empty() {
        result.push('/');
    }
    result
}

/// Why a text is not a request target.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    #[error("the path is longer than {PATH_BYTES_MAX} bytes")]
    PathTooLong,
    #[error("it has a fragment")]
    Fragment,
    #[error(transparent)]
    Invalid(#[from] ::http::uri::InvalidUri),
}

/// The longest path. The query behind it is limited only by `maxHeaderBytes`.
pub const PATH_BYTES_MAX: usize = 65_000;

/// Parses a path and query that may be long. `PathAndQuery` keeps the positions of `?` and `#` in 16 bits without checking them,
/// and would split a longer text at the wrong place.
#[inline]
pub fn target(text: bytes::Bytes) -> Result<PathAndQuery, TargetError> {
    if text.len() > PATH_BYTES_MAX {
        if is_too_long(&text) {
            return Err(TargetError::PathTooLong);
        }
        if text.contains(&b'#') {
            return Err(TargetError::Fragment);
        }
    }
    Ok(PathAndQuery::from_maybe_shared(text)?)
}

/// Whether the path of a target exceeds [`PATH_BYTES_MAX`].
pub(crate) fn is_too_long(target: &[u8]) -> bool {
    target.get(..=PATH_BYTES_MAX).is_some_and(|start| !start.contains(&b'?'))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_query_may_be_longer_than_a_path() {
        let long = "a".repeat(200_000);
        let parsed = target(format!("/x?{long}").into()).unwrap();
        assert_eq!((parsed.path(), parsed.query()), ("/x", Some(&*long)));
        for text in [format!("/{long}"), format!("/{long}?x"), format!("/x?{long}#y")] {
            assert!(target(text.into()).is_err());
        }
    }

    #[test]
    fn cleaning_is_go_s() {
        for (path, cleaned) in [
            ("/a//b/./c/../d/", "/a/b/d/"),
            ("/../a", "/a"),
            ("/", "/"),
            ("//", "/"),
            ("/a/..", "/"),
            ("", "."),
            ("a/../..", ".."),
            ("../a", "../a"),
            ("/a/b", "/a/b"),
            ("/a/", "/a/"),
        ] {
            assert_eq!(clean(path), cleaned, "{path}");
        }
    }

    /// `/public/..;x/admin` was routed as `/public`, and a servlet container served `/admin`.
    #[test]
    fn what_any_server_would_resolve_is_resolved() {
        for path in [
            "/public/..;x/admin",
            "/public/..;/admin",
            "/public/..;a=b;c/admin",
            "/public/%2e%2E;x/admin",
            "/public/.%2e%3bx/admin",
            "/public/..%3Bx/admin",
            "/public/.;x/../admin",
            "/public/;x/../admin",
            "/;x/admin",
            "/;/admin",
            "/%3B/admin",
            "/public/..\\admin",
            "/public\\..\\admin",
            "/public/..%5cadmin",
            "/public/..;x%5Cadmin",
            "/public/..%2fadmin",
            "/public%2F..%2Fadmin",
            "/public%2F%2e%2e;x%2Fadmin",
            "/a/b%2F..%5C..%2F../admin",
        ] {
            assert_eq!(clean(path), "/admin", "{path}");
            assert!(!is_clean(path), "{path}");
        }
        assert_eq!(clean("/a/b/..;x"), "/a");
        assert_eq!(clean("/a/b/..%2F"), "/a/");
    }

    /// Queues of `RabbitMQ`'s default host, sessions in the path, parameters.
    #[test]
    fn names_with_escaped_slashes_and_parameters_stay() {
        for path in [
            "/api/queues/%2F/jobs",
            "/projects/a%2Fb/files/..c%2F.d",
            "/%2F",
            "/a;x=1/b",
            "/a/;jsessionid=1",
            "/;jsessionid=1",
            "/..a;x/b",
            "/...;x/b",
            "/a%5Cb\\c",
            "/a%20b",
        ] {
            assert_eq!(clean(path), path);
            assert!(is_clean(path), "{path}");
        }
    }

    #[test]
    fn escaped_dots_are_not_clean() {
        for path in ["/%2e%2E/a", "/.%2e", "/a/%2e/", "/..", "a", "//a", "/a//b"] {
            assert!(!is_clean(path), "{path}");
        }
        for path in ["/", "/a/", "/a/b", "/...", "/.a", "/%2ea", "/..a", ""] {
            assert!(is_clean(path), "{path}");
        }
    }

    #[test]
    fn prefixes_match_decoded_and_leave_the_rest_escaped() {
        assert_eq!(strip_prefix("/a%20b/c%2Fd", b"/a b"), Some("/c%2Fd"));
        assert_eq!(strip_prefix("/%61b", b"/a"), Some("b"));
        assert_eq!(strip_prefix("/a", b"/ab"), None);
        assert_eq!(strip_prefix("/%zz", b"/%z"), Some("z"));
        assert_eq!(strip_prefix("/é", "/é".as_bytes()), Some(""));
    }

    #[test]
    fn escapes_are_go_s() {
        assert_eq!(encode("/a b/[é]?%"), "/a%20b/%5B%C3%A9%5D%3F%25");
        assert_eq!(decode("/%41%2f").as_deref(), Some(b"/A/".as_slice()));
        assert_eq!(decode("/%4"), None);
        assert_eq!(decode("/%4g"), None);
    }

    /// What paths are made of that look harmless to one reader and not to the next.
    const ODD_PATH: &str = "(/(a|\\.|%2e|%2E|;|%3b|%3B|%2f|%2F|%5c|%5C|\\\\|%20|x){0,6}){1,6}";

    proptest! {
        #[test]
        fn clean_paths_stay_as_they_are(path in ODD_PATH) {
            let once = clean(&path).into_owned();
            prop_assert!(is_clean(&once), "{}", once);
            prop_assert_eq!(clean(&once), once.as_str());
        }

        /// Whatever a server decodes, takes for a slash or cuts off, it has no folder to leave.
        #[test]
        fn nothing_is_left_to_resolve(path in ODD_PATH, cuts_first: bool, backslashes: bool) {
            let cleaned = clean(&path);
            let cut = |text: &str| {
                let names = text.split('/').map(|name| name.split(';').next().unwrap_or_default());
                names.collect::<Vec<_>>().join("/")
            };
            let before = if cuts_first { cut(&cleaned) } else { cleaned.into_owned() };
            let decoded = String::from_utf8(decode(&before).unwrap().into_owned()).unwrap();
            let slashes = if backslashes { decoded.replace('\\', "/") } else { decoded };
            let seen = cut(&slashes);
            prop_assert!(seen.split('/').all(|name| name != "." && name != ".."), "{}", seen);
        }

        #[test]
        fn prefixes_never_panic(path in "\\PC*", prefix in any::<Vec<u8>>()) {
            let _rest = strip_prefix(&path, &prefix);
            let _decoded = decode(&path);
            let _cleaned = clean(&path);
        }
    }
}
