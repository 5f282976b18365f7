//! Validates and normalizes each request before routing.
//!
//! Traefik: the entry point's handlers, in their order.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::OnceLock;

use ::http::Version;
use ::http::header::{COOKIE, HOST, HeaderMap, HeaderValue};
use ::http::request::Parts;
use ::http::uri::PathAndQuery;
use pontoon_http::fields::ADDED_FIELDS;
use pontoon_http::forwarded::Forwarded;
use pontoon_http::{Body, Connection, ProxyError, Semicolons, path};

use super::aliases::Aliases;
use super::options::{EncodedCharacters, Options};

/// Up to so many fields, a new map is made in place of one without room.
const FEW_FIELDS: usize = 16;

/// The steps, with their options.
#[derive(Debug, Clone)]
pub(super) struct Pipeline {
    aliases: Option<Aliases>,
    sanitize_path: bool,
    encode_semicolons: bool,
    forwarded: Forwarded,
    /// What may not stand behind a `%` in a path.
    denied: Vec<&'static str>,
}

/// What [`Pipeline::prepare`] has found.
pub(super) struct Prepared {
    /// The header `Host`, which spares a lookup.
    pub(super) host: Option<HeaderValue>,
    /// The forwarded headers are still to be set.
    pub(super) defers_forwarded: bool,
}

impl Pipeline {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            aliases: Aliases::new(&options.http),
            sanitize_path: options.http.sanitize_path,
            encode_semicolons: options.http.encode_query_semicolons,
            forwarded: Forwarded::new(
                &options.forwarded_headers.connection,
                options.forwarded_headers.add_x_forwarded_scheme_headers,
            ),
            denied: options.http.encoded_characters.as_ref().map_or_default(denied),
        }
    }

    /// Brings a request into the form that routers and servers see. `trusted`: the client's `X-Forwarded-*` are
    /// believed. Otherwise `discarded` gets the address that they name.
    pub(super) fn prepare(
        &self,
        parts: &mut Parts,
        connection: &Connection,
        trusted: bool,
        discarded: &OnceLock<IpAddr>,
    ) -> Result<Prepared, ProxyError> {
        reserve_headers(&mut parts.headers)?;
        if matches!(parts.version, Version::HTTP_2 | Version::HTTP_3) {
            join_cookies(&mut parts.headers);
        }
        if let Some(aliases) = self.aliases {
            aliases.enforce(&mut parts.headers)?;
        }
        let host = normalize_host(parts, connection)?;
        self.clean_target(parts)?;
        Ok(Prepared {
            host,
            defers_forwarded: self.forwarded.apply(
                &mut parts.headers,
                connection,
                trusted,
                discarded,
            ),
        })
    }

    /// The body of a request, with the trailers that its headers could be.
    pub(super) fn check_trailers(&self, body: Body) -> Body {
        match self.aliases {
            Some(aliases) => aliases.guard(body),
            None => body,
        }
    }

    /// Refuses encoded characters that are not allowed.
    pub(super) fn check_encoded_characters(&self, path: &str) -> Result<(), ProxyError> {
        let refused = !self.denied.is_empty()
            && path.split('%').skip(1).any(|rest| {
                rest.get(..2).is_some_and(|hex| {
                    self.denied.iter().any(|denied| denied.eq_ignore_ascii_case(hex))
                })
            });
        if refused { Err(ProxyError::EncodedCharacter) } else { Ok(()) }
    }

    fn clean_target(&self, parts: &mut Parts) -> Result<(), ProxyError> {
        let uri = &parts.uri;
        let path = uri.path();
        if !path.starts_with('/') {
            return Ok(()); // `*`
        }
        let normal = normalized(path)?;
        let clean = match path::clean(normal.as_deref().unwrap_or(path)) {
            Cow::Owned(clean) if self.sanitize_path => Some(clean),
            _ => None,
        };
        let written = uri.query().filter(|query| query.contains(';'));
        let changed = clean.or(normal);
        if changed.is_none() && written.is_none() {
            return Ok(());
        }
        let path = changed.as_deref().unwrap_or(path);
        let Some(written) = written else {
            parts.uri = target(path, uri.query())?.into();
            return Ok(());
        };
        let replaced = written.replace(';', if self.encode_semicolons { "%3B" } else { "&" });
        let seen = target(path, Some(&replaced))?;
        if !self.encode_semicolons {
            let written = target(path, Some(written))?;
            parts.extensions.insert(Semicolons { seen: seen.clone(), written });
        }
        parts.uri = seen.into();
        Ok(())
    }
}

fn target(path: &str, query: Option<&str>) -> Result<PathAndQuery, ProxyError> {
    let target = match query {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    path::target(target.into()).map_err(|_invalid| ProxyError::BadRequest("request target"))
}

/// Reserves capacity for the headers that are added later, in a new map if that is cheaper than growing. The HTTP/1 parser
/// has already reserved it.
fn reserve_headers(headers: &mut HeaderMap) -> Result<(), ProxyError> {
    if headers.len() > FEW_FIELDS {
        let room = headers.try_reserve(ADDED_FIELDS);
        return room.map_err(|_full| ProxyError::BadRequest("too many headers"));
    }
    let wanted = headers.len() + ADDED_FIELDS;
    if headers.capacity() < wanted {
        let mut roomy = HeaderMap::with_capacity(wanted);
        roomy.extend(std::mem::take(headers));
        *headers = roomy;
    }
    Ok(())
}

/// Codes of the characters that `options` does not allow.
fn denied(options: &EncodedCharacters) -> Vec<&'static str> {
    [
        (options.allow_encoded_slash, "2F"),
        (options.allow_encoded_back_slash, "5C"),
        (options.allow_encoded_null_character, "00"),
        (options.allow_encoded_semicolon, "3B"),
        (options.allow_encoded_percent, "25"),
        (options.allow_encoded_question_mark, "3F"),
        (options.allow_encoded_hash, "23"),
    ]
    .into_iter()
    .filter_map(|(allowed, code)| (!allowed).then_some(code))
    .collect()
}

/// Moves an authority in the target (HTTP/2, absolute form) to `Host`, leaving path and query. An empty host counts as
/// absent, so the upstream gets its own.
fn normalize_host(
    parts: &mut Parts,
    connection: &Connection,
) -> Result<Option<HeaderValue>, ProxyError> {
    let Some(authority) = parts.uri.authority() else {
        return check_host(&mut parts.headers);
    };
    let host = connection.host(authority.as_str().as_bytes(), is_host);
    let host = host.ok_or(ProxyError::BadRequest("authority"))?;
    parts.headers.insert(HOST, host.clone());
    let uri = std::mem::take(&mut parts.uri).into_parts();
    parts.uri = uri.path_and_query.unwrap_or(PathAndQuery::from_static("/")).into();
    Ok(Some(host))
}

fn check_host(headers: &mut HeaderMap) -> Result<Option<HeaderValue>, ProxyError> {
    let mut hosts = headers.get_all(HOST).iter();
    let Some(host) = hosts.next() else { return Ok(None) };
    if !is_host(host.as_bytes()) || hosts.next().is_some() {
        return Err(ProxyError::BadRequest("host header"));
    }
    if host.is_empty() {
        headers.remove(HOST);
        return Ok(None);
    }
    Ok(Some(host.clone()))
}

/// True for what may stand in a host, by Go's measure: RFC 3986's `reg-name`, addresses in brackets, a port. Not `@`.
fn is_host(text: &[u8]) -> bool {
    text.iter().copied().all(is_host_byte)
}

fn is_host_byte(byte: u8) -> bool {
    matches!(
        byte,
        b'0'..=b'9' | b'A'..=b'Z' | b'a'..=b'z' | b'!' | b'$'..=b'.' | b':' | b';' | b'=' | b'[' | b']'
            | b'_' | b'~'
    )
}

/// The path with unreserved characters decoded, the other codes in capitals, and codes for what needs one, since strict
/// servers refuse a bare `{`. `None` where that is as it was.
fn normalized(path: &str) -> Result<Option<String>, ProxyError> {
    let escaped = path::escape(path);
    if !escaped.contains('%') {
        return Ok(None);
    }
    let mut pieces = escaped.split('%');
    let mut normal = String::with_capacity(path.len());
    normal.push_str(pieces.next().unwrap_or_default());
    for piece in pieces {
        let (code, rest) = piece.split_at_checked(2).ok_or(BAD_ESCAPE)?;
        if !code.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(BAD_ESCAPE);
        }
        match u8::from_str_radix(code, 16) {
            Ok(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => {
                normal.push(char::from(byte));
            }
            _ => {
                normal.push('%');
                normal.extend(code.chars().map(|digit| digit.to_ascii_uppercase()));
            }
        }
        normal.push_str(rest);
    }
    Ok((normal != path).then_some(normal))
}

const BAD_ESCAPE: ProxyError = ProxyError::BadRequest("percent-encoding of the path");

/// Joins what clients of HTTP/2 and HTTP/3 send as several `Cookie` lines (RFC 9113, 8.2.3; RFC 9114, 4.2.1).
fn join_cookies(headers: &mut HeaderMap) {
    let mut lines = headers.get_all(COOKIE).iter();
    if lines.next().is_none() || lines.next().is_none() {
        return;
    }
    let lines: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if let Ok(joined) = HeaderValue::from_bytes(&lines.join(b"; ".as_slice())) {
        headers.insert(COOKIE, joined);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn connection() -> Connection {
        let address = "10.1.2.3:4000".parse().unwrap();
        Connection::new(address, "web".into(), None)
    }

    fn prepared(options: &str, request: ::http::request::Builder) -> Result<Parts, ProxyError> {
        let options: Options = serde_json::from_str(options).unwrap();
        let mut parts = request.body(()).unwrap().into_parts().0;
        Pipeline::new(&options).prepare(&mut parts, &connection(), false, &OnceLock::new())?;
        Ok(parts)
    }

    fn target(options: &str, target: &str) -> String {
        let request = ::http::Request::builder().uri(target);
        prepared(options, request)
            .map_or_else(|error| error.to_string(), |parts| parts.uri.to_string())
    }

    #[test]
    fn targets_are_brought_into_one_form() {
        for (from, to) in [
            ("/", "/"),
            ("/a/b?c=d", "/a/b?c=d"),
            ("/a/../b", "/b"),
            ("/../../a", "/a"),
            ("/a/%2e%2E/b", "/b"),
            ("//a//b/", "/a/b/"),
            ("/a/.", "/a"),
            ("/a/./", "/a/"),
            ("/a/..", "/"),
            ("/.well-known", "/.well-known"),
            ("/a%2fb%7e", "/a%2Fb~"),
            ("/a%2F..%2Fb", "/b"),
            ("/a%2Fb/..;x/c", "/c"),
            ("/public/..%3bx/admin", "/admin"),
            ("/public/..\\admin", "/admin"),
            ("/a%5cb", "/a%5Cb"),
            ("/{a}|b^c\\d\"/%20é", "/%7Ba%7D%7Cb%5Ec%5Cd%22/%20%C3%A9"),
            ("/a(b)[c]!?{d}|é", "/a(b)[c]!?{d}|é"),
            ("/a?x=1;y=2", "/a?x=1&y=2"),
            ("/a?x=%zz", "/a?x=%zz"),
            ("*", "*"),
            ("http://example.org", "/"),
            ("http://example.org//a?b", "/a?b"),
            ("/%", "bad request: percent-encoding of the path"),
            ("/%4", "bad request: percent-encoding of the path"),
            ("/%+1", "bad request: percent-encoding of the path"),
        ] {
            assert_eq!(target("{}", from), to, "{from}");
        }
    }

    #[test]
    fn options_change_the_form() {
        let loose = r#"{"http":{"sanitizePath":false,"encodeQuerySemicolons":true}}"#;
        assert_eq!(target(loose, "//a/%2e%2e/b?x=1;y"), "//a/../b?x=1%3By");
    }

    /// Routers, middlewares and servers see what a browser sends over HTTP/2 as they would over HTTP/1.
    #[test]
    fn cookies_in_several_lines_become_one() {
        let cookies = |version| {
            let request = ::http::Request::builder().version(version).uri("/");
            let request = request.header("cookie", "a=1").header("x", "y").header("cookie", "b=2");
            let parts = prepared("{}", request).unwrap();
            let lines = parts.headers.get_all("cookie").iter();
            lines.map(|line| line.to_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(cookies(Version::HTTP_2), ["a=1; b=2"]);
        assert_eq!(cookies(Version::HTTP_11), ["a=1", "b=2"]);
    }

    /// Redirects go to the URL that the client wrote.
    #[test]
    fn semicolons_are_remembered_unless_they_are_encoded() {
        let written = |options: &str, target: &str| {
            let parts = prepared(options, ::http::Request::builder().uri(target)).unwrap();
            let semicolons = parts.extensions.get::<Semicolons>()?;
            assert_eq!(parts.uri, semicolons.seen.as_str());
            Some(semicolons.written.to_string())
        };
        assert_eq!(written("{}", "//a;b?x=1;y=2").unwrap(), "/a;b?x=1;y=2");
        assert_eq!(written("{}", "//a;b?x=1&y=2"), None);
        assert_eq!(written(r#"{"http":{"encodeQuerySemicolons":true}}"#, "/a?x=1;y=2"), None);
    }

    #[test]
    fn an_empty_host_is_none() {
        let request = ::http::Request::builder().uri("/").header("host", "");
        let parts = prepared("{}", request).unwrap();
        assert!(!parts.headers.contains_key("host"));
        assert!(!parts.headers.contains_key("x-forwarded-host"));
    }

    #[test]
    fn the_authority_becomes_the_host() {
        let request =
            ::http::Request::builder().uri("https://Example.org:1/a").header("host", "other");
        let parts = prepared("{}", request).unwrap();
        assert_eq!(parts.headers["host"], "Example.org:1");
        assert_eq!(parts.headers["x-forwarded-host"], "Example.org:1");
        assert_eq!(parts.uri, "/a");
    }

    #[test]
    fn odd_hosts_are_refused() {
        for host in ["a b", "a/b", "user@a", "a\\b"] {
            let request = ::http::Request::builder().uri("/").header("host", host);
            assert!(prepared("{}", request).is_err(), "{host}");
        }
        let request = ::http::Request::builder().uri("/").header("host", "a").header("host", "a");
        assert!(prepared("{}", request).is_err());
        assert!(prepared("{}", ::http::Request::builder().uri("http://u:p@a/")).is_err());
    }

    #[test]
    fn encoded_characters_are_denied_only_where_asked() {
        let pipeline = |options: &str| Pipeline::new(&serde_json::from_str(options).unwrap());
        let path = "/a%2Fb%5c";
        assert!(pipeline("{}").check_encoded_characters(path).is_ok());
        let all = r#"{"http":{"encodedCharacters":{}}}"#;
        assert!(pipeline(all).check_encoded_characters(path).is_ok());
        let slash = r#"{"http":{"encodedCharacters":{"allowEncodedSlash":false}}}"#;
        assert!(pipeline(slash).check_encoded_characters(path).is_err());
        let back = r#"{"http":{"encodedCharacters":{"allowEncodedBackSlash":false}}}"#;
        assert!(pipeline(back).check_encoded_characters(path).is_err());
        assert!(pipeline(back).check_encoded_characters("/a%2F%").is_ok());
    }

    proptest! {
        #[test]
        fn a_clean_path_stays_and_never_climbs(path in "/[a./%2eEfF]{0,20}") {
            let Ok(normal) = normalized(&path) else { return Ok(()) };
            let normal = normal.unwrap_or(path);
            let clean = path::clean(&normal).into_owned();
            prop_assert!(clean.starts_with('/'));
            prop_assert!(clean.split('/').all(|segment| segment != ".." && segment != "."));
            prop_assert_eq!(normalized(&clean).unwrap(), None);
            prop_assert!(matches!(path::clean(&clean), Cow::Borrowed(_)));
        }
    }
}
