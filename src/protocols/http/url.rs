//! Removes secrets from URLs for logs, errors and the API. It works on text, because invalid URLs are shown too.

use std::borrow::Cow;

/// What is shown instead of a secret.
pub const REDACTED: &str = "xxxx";
/// The name that [`map_secrets`] gives to a URL's user information.
pub const LOGIN: &str = "@";

/// Host and port of an authority.
pub fn host_of(authority: &str) -> &str {
    authority.rsplit_once('@').map_or(authority, |(_login, host)| host)
}

/// `HOST` of `HOST:PORT`. An IPv6 address keeps its brackets.
pub fn without_port(authority: &str) -> &str {
    authority
        .rsplit_once(':')
        .filter(|(_, port)| !port.contains(']'))
        .map_or(authority, |(host, _)| host)
}

/// The text before `NAME:PASSWORD@`, that login without its `@`, and the text after it.
fn split_login(url: &str) -> Option<[&str; 3]> {
    let last = url.rfind('@')?;
    let start = if url.starts_with("//") { 2 } else { url.find("://").map_or(0, |at| at + 3) };
    let authority = url.get(start..)?.split(['/', '?', '#']).next()?;
    let end = match (authority.rfind('@'), authority.rsplit_once(':')) {
        (Some(at), colon) if start > 0 || colon.is_some() => start + at,
        // What is no port is the beginning of a password with an unescaped `/`, `?` or `#`.
        (None, Some((_, port))) if port.parse::<u16>().is_err() && !port.ends_with(']') => last,
        _ => return None,
    };
    Some([url.get(..start)?, url.get(start..end)?, url.get(end + 1..)?])
}

/// `url` with `replacement` in the place of its `NAME:PASSWORD@`, where it has one.
pub fn replace_login<'a>(url: &'a str, replacement: &str) -> Cow<'a, str> {
    split_login(url)
        .map_or(url.into(), |[before, _, after]| [before, replacement, after].concat().into())
}

/// Replaces the login and each query value by `replace(part, secret)`, where `part` is [`LOGIN`] or `NAME=`.
pub fn map_secrets(url: &str, mut replace: impl FnMut(&str, &str) -> String) -> String {
    let (start, rest) = match split_login(url) {
        Some([before, login, after]) => (format!("{before}{}@", replace(LOGIN, login)), after),
        None => (String::new(), url),
    };
    let Some((path, query)) = rest.split_once('?') else { return start + rest };
    let pairs = query.split('&').map(|pair| {
        let (name, value) = pair.split_at(pair.find('=').map_or(0, |at| at + 1));
        if value.is_empty() || name == "api-version=" {
            pair.to_owned()
        } else {
            format!("{name}{}", replace(name, value))
        }
    });
    format!("{start}{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

/// `url` with [`REDACTED`] for its login and its query values.
pub fn redact(url: &str) -> Cow<'_, str> {
    if url.contains(['@', '?']) {
        map_secrets(url, |_, _| REDACTED.to_owned()).into()
    } else {
        url.into()
    }
}

/// Applies [`redact`] to each absolute URL in a message.
pub fn redact_in_text(text: &str) -> Cow<'_, str> {
    if !text.contains("://") {
        return text.into();
    }
    let is_delimiter = |c: char| c.is_whitespace() || matches!(c, '`' | '"');
    let mut redacted = String::with_capacity(text.len());
    for word in text.split_inclusive(is_delimiter) {
        let url = word.trim_end_matches(|c: char| is_delimiter(c) || ":;,.)\\".contains(c));
        // `https?://` begins a regular expression.
        let is_url = url.split_once("://").is_some_and(|(scheme, _)| !scheme.ends_with('?'));
        redacted.push_str(&if is_url { redact(url) } else { Cow::Borrowed(url) });
        redacted.push_str(word.get(url.len()..).unwrap_or_default());
    }
    redacted.into()
}

/// Without a login, and without its query, where a signed one has its secret.
pub fn without_secrets(url: &str) -> String {
    replace_login(url, "").split('?').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_and_query_values_are_redacted() {
        for (url, shown) in [
            ("http://ann:pw@a/x?key=1&token&empty=", "http://xxxx@a/x?key=xxxx&xxxx&empty="),
            ("http://ann:p/w?@a/x", "http://xxxx@a/x"),
            ("ann:pw@a:6379", "xxxx@a:6379"),
            ("http://[::1]/@ann?api-version=1", "http://[::1]/@ann?api-version=1"),
        ] {
            assert_eq!(redact(url), shown);
        }
        assert_eq!(
            redact_in_text("a@file: `http://a:b@c`, http://c?d=e: is it ^https?://a?"),
            "a@file: `http://xxxx@c`, http://c?d=xxxx: is it ^https?://a?"
        );
    }

    #[test]
    fn only_a_login_is_replaced() {
        for (url, shown) in [
            ("https://ann:p@w@a.test:1/x?y@z", "https://*@a.test:1/x?y@z"),
            ("//ann:pw@a.test", "//*@a.test"),
            ("https://a.test/@ann", "https://a.test/@ann"),
            ("https://a.test?to=ann@b.test", "https://a.test?to=ann@b.test"),
            ("/a//b?to=https://ann:pw@a.test", "/a//b?to=https://*@a.test"),
            ("service@file", "service@file"),
        ] {
            assert_eq!(replace_login(url, "*@"), shown);
        }
        assert_eq!(without_secrets("https://ann:pw@a.test/x?signature=1"), "https://a.test/x");
        assert_eq!([host_of("ann:p@w@a.test:1"), host_of("a.test")], ["a.test:1", "a.test"]);
    }
}
