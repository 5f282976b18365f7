//! URLs as Go reads and writes them, for `urlParse` and `urlJoin`.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, percent_decode_str, utf8_percent_encode};
use pontoon_base::percent::NOT_IN_QUERY_VALUE;

use super::{Value, shown};

/// What is escaped in each part.
const USER: &AsciiSet = &NOT_IN_QUERY_VALUE
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b';')
    .remove(b'=');
const PATH: &AsciiSet = &USER.remove(b'/').remove(b':').remove(b'@');
const FRAGMENT: &AsciiSet = &PATH.remove(b'?').remove(b'!').remove(b'(').remove(b')').remove(b'*');
const HOST: &AsciiSet = &USER
    .remove(b'!')
    .remove(b'\'')
    .remove(b'(')
    .remove(b')')
    .remove(b'*')
    .remove(b':')
    .remove(b'[')
    .remove(b']')
    .remove(b'<')
    .remove(b'>')
    .remove(b'"');

/// The parts of a URL, without escapes but in `user` and `query`.
#[derive(Debug, Default)]
pub(super) struct Parts {
    scheme: String,
    /// What stands behind the scheme, if that is no path.
    opaque: String,
    user: Option<String>,
    host: String,
    path: String,
    query: String,
    fragment: String,
}

/// Takes a URL apart.
pub(super) fn parse(url: &str) -> Result<Parts, String> {
    let wrong = |what: &str| Err(format!("`{url}`: {what}"));
    if url.contains(|letter: char| letter.is_ascii_control()) {
        return wrong("invalid control character");
    }
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let mut parts = Parts { fragment: unescaped(fragment)?, ..Parts::default() };
    let is_scheme = |text: &str| {
        let inside =
            |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '+' | '-' | '.');
        text.starts_with(|letter: char| letter.is_ascii_alphabetic()) && text.chars().all(inside)
    };
    let rest = match rest.split_once(':') {
        Some(("", _)) => return wrong("missing protocol scheme"),
        Some((scheme, rest)) if is_scheme(scheme) => {
            parts.scheme = scheme.to_ascii_lowercase();
            rest
        }
        _ => rest,
    };
    let (mut rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    query.clone_into(&mut parts.query);
    if !rest.starts_with('/') {
        if !parts.scheme.is_empty() {
            rest.clone_into(&mut parts.opaque);
            return Ok(parts);
        }
        if rest.split('/').next().is_some_and(|first| first.contains(':')) {
            return wrong("first path segment in URL cannot contain colon");
        }
    }
    if let Some(behind) = rest.strip_prefix("//")
        && !(parts.scheme.is_empty() && behind.starts_with('/'))
    {
        let (authority, path) = behind.split_at(behind.find('/').unwrap_or(behind.len()));
        let host = match authority.rsplit_once('@') {
            Some((user, host)) => {
                parts.user = Some(user_of(user)?);
                host
            }
            None => authority,
        };
        parts.host = host_of(host)?;
        rest = path;
    }
    parts.path = unescaped(rest)?;
    Ok(parts)
}

impl Parts {
    /// As `urlParse` gives them.
    pub(super) fn parts(self) -> Result<Value, String> {
        let port = self.host.rfind(':').filter(|&colon| is_port(self.host.get(colon..)));
        let name = port.and_then(|colon| self.host.get(..colon)).unwrap_or(&self.host);
        let inside = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
        let name = inside.unwrap_or(name).to_owned();
        let all = [
            ("fragment", self.fragment),
            ("host", self.host),
            ("hostname", name),
            ("opaque", self.opaque),
            ("path", self.path),
            ("query", self.query),
            ("scheme", self.scheme),
            ("userinfo", self.user.unwrap_or_default()),
        ];
        let members = all.into_iter().map(|(name, text)| Ok((name.to_owned(), Value::text(text)?)));
        Value::map(members.collect::<Result<_, String>>()?)
    }
}

/// Puts the parts that `urlParse` gives together again.
pub(super) fn join(parts: &BTreeMap<String, Value>) -> Result<String, String> {
    let part = |name: &str| parts.get(name).map(shown).transpose().map(Option::unwrap_or_default);
    let (scheme, host, path, opaque) =
        (part("scheme")?, part("host")?, part("path")?, part("opaque")?);
    let mut url = String::new();
    if !scheme.is_empty() {
        url = scheme + ":";
    }
    if !opaque.is_empty() {
        url.push_str(&opaque);
    } else {
        let user = part("userinfo")?;
        if !host.is_empty() || !user.is_empty() || !url.is_empty() && !path.is_empty() {
            url.push_str("//");
            if !user.is_empty() {
                url.push_str(&user_of(&user)?);
                url.push('@');
            }
            url.extend(utf8_percent_encode(&host, HOST));
        }
        if !path.starts_with('/') && !path.is_empty() && !host.is_empty() {
            url.push('/');
        }
        if url.is_empty() && path.split('/').next().is_some_and(|first| first.contains(':')) {
            url.push_str("./");
        }
        if path == "*" {
            url.push_str(&path);
        } else {
            url.extend(utf8_percent_encode(&path, PATH));
        }
    }
    for (sign, text) in [
        ('?', part("query")?),
        ('#', utf8_percent_encode(&part("fragment")?, FRAGMENT).to_string()),
    ] {
        if !text.is_empty() {
            url.push(sign);
            url.push_str(&text);
        }
    }
    Ok(url)
}

fn unescaped(text: &str) -> Result<String, String> {
    let is_hex = |digits: Option<&str>| {
        digits.is_some_and(|digits| digits.chars().all(|digit| digit.is_ascii_hexdigit()))
    };
    for (place, _) in text.match_indices('%') {
        if !is_hex(text.get(place + 1..place + 3)) {
            return Err(format!("`{text}`: invalid URL escape"));
        }
    }
    let decoded = percent_decode_str(text).decode_utf8();
    Ok(decoded
        .map_err(|_binary| format!("`{text}`: the decoded value is not a string"))?
        .into_owned())
}

/// `name:password`, escaped as they are written.
fn user_of(text: &str) -> Result<String, String> {
    let fits =
        |letter: char| letter.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(letter);
    if !text.chars().all(fits) {
        return Err("invalid userinfo".to_owned());
    }
    let escape = |text| Ok::<_, String>(utf8_percent_encode(&unescaped(text)?, USER).to_string());
    Ok(match text.split_once(':') {
        Some((name, password)) => format!("{}:{}", escape(name)?, escape(password)?),
        None => escape(text)?,
    })
}

fn is_port(text: Option<&str>) -> bool {
    let digits = text.and_then(|text| text.strip_prefix(':'));
    digits.is_some_and(|digits| digits.chars().all(|digit| digit.is_ascii_digit()))
}

fn host_of(text: &str) -> Result<String, String> {
    let port = if text.starts_with('[') {
        let end = text.rfind(']').ok_or_else(|| format!("`{text}`: missing ']' in host"))?;
        text.get(end + 1..).filter(|port| !port.is_empty())
    } else {
        text.rfind(':').and_then(|colon| text.get(colon..))
    };
    if port.is_some() && !is_port(port) {
        return Err(format!("`{text}`: invalid port"));
    }
    let host = unescaped(text)?;
    let fits = |letter: char| {
        !letter.is_ascii()
            || letter.is_ascii_alphanumeric()
            || "-_.~!$&'()*+,;=:[]<>\"".contains(letter)
    };
    // Only what is not ASCII can be escaped in a host.
    if text.split('%').skip(1).any(|escape| escape.starts_with(|digit: char| digit < '8'))
        || !host.chars().all(fits)
    {
        return Err(format!("`{text}`: invalid character in host name"));
    }
    Ok(host)
}
