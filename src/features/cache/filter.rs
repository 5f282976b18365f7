//! Cookies and query parameters that the cache ignores, and cookies that bypass it.
//!
//! What is ignored is also removed from the upstream's request, so it cannot shape a response that others get.

use std::borrow::Cow;

use http::header::COOKIE;
use http::uri::PathAndQuery;
use http::{HeaderMap, Uri};
use pontoon_http::{Request, cookies};
use pontoon_middleware::BuildError;

#[derive(Default)]
pub(crate) struct Filter {
    pub(crate) ignored_cookies: Names,
    pub(crate) bypass_cookies: Names,
    pub(crate) ignored_parameters: Names,
}

impl Filter {
    pub(crate) fn has_bypass_cookie(&self, headers: &HeaderMap) -> bool {
        !self.bypass_cookies.is_empty()
            && other_cookies(headers, &[]).any(|pair| self.bypass_cookies.contains(name_of(pair)))
    }

    /// Whether there is a cookie that is neither ignored nor one of the `sticky` pairs.
    pub(crate) fn has_relevant_cookie(&self, headers: &HeaderMap, sticky: &[String]) -> bool {
        other_cookies(headers, sticky).any(|pair| !self.ignores_cookie(name_of(pair)))
    }

    /// Removes the ignored cookies and parameters.
    pub(crate) fn strip(&self, request: &mut Request) {
        self.strip_cookies(request.headers_mut());
        let target = request.uri().path_and_query().map_or("/", PathAndQuery::as_str);
        if let Cow::Owned(target) = self.target(target)
            && let Ok(target) = PathAndQuery::try_from(target)
        {
            let mut parts = request.uri().clone().into_parts();
            parts.path_and_query = Some(target);
            if let Ok(uri) = Uri::from_parts(parts) {
                *request.uri_mut() = uri;
            }
        }
    }

    pub(crate) fn strip_cookies(&self, headers: &mut HeaderMap) {
        if !self.ignored_cookies.is_empty() && headers.contains_key(COOKIE) {
            cookies::remove(headers, |name| self.ignores_cookie(name.trim_ascii()));
        }
    }

    /// A target or URL without the ignored parameters. The others keep their order and spelling.
    pub(crate) fn target<'a>(&self, target: &'a str) -> Cow<'a, str> {
        if self.ignored_parameters.is_empty() {
            return target.into();
        }
        let Some((path, query)) = target.split_once('?') else { return target.into() };
        let is_ignored = |pair: &str| self.ignored_parameters.contains(name_of(pair.as_bytes()));
        if !query.split('&').any(is_ignored) {
            return target.into();
        }
        let mut kept = path.to_owned();
        for (index, pair) in query.split('&').filter(|pair| !is_ignored(pair)).enumerate() {
            kept.push(if index == 0 { '?' } else { '&' });
            kept.push_str(pair);
        }
        kept.into()
    }

    fn ignores_cookie(&self, name: &[u8]) -> bool {
        self.ignored_cookies.contains(name) && !self.bypass_cookies.contains(name)
    }
}

/// Case-sensitive names, in which `*` stands for any text.
#[derive(Default)]
pub(crate) struct Names(Vec<String>);

impl Names {
    pub(crate) fn new(option: &'static str, patterns: &[String]) -> Result<Self, BuildError> {
        let checked = patterns.iter().map(|pattern| {
            let name = pattern.trim();
            // A regular expression would match nothing, and so let a session's pages into the cache.
            let is_expression = name.contains(['^', '|', '(', '\\', '?', '+'])
                || name.starts_with(".*")
                || name.ends_with("_.*")
                || name.ends_with('$');
            if name.is_empty() || is_expression || name.contains([' ', '=', ';', ',', '&']) {
                let problem = format!(
                    "`{pattern}` is not a name: list each by itself, with `*` for any text, as in `name_*`"
                );
                return Err(BuildError::option(option, problem));
            }
            Ok(name.to_owned())
        });
        checked.collect::<Result<_, _>>().map(Self)
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn contains(&self, name: &[u8]) -> bool {
        self.0.iter().any(|pattern| is_match(pattern.as_bytes(), name))
    }
}

fn is_match(pattern: &[u8], name: &[u8]) -> bool {
    let mut parts = pattern.split(|byte| *byte == b'*');
    let Some(rest) = name.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let Some(last) = parts.next_back() else { return rest.is_empty() };
    let Some(middle) = rest.strip_suffix(last) else { return false };
    let unmatched = parts.filter(|part| !part.is_empty()).try_fold(middle, |rest, part| {
        let start = rest.windows(part.len()).position(|window| window == part)?;
        rest.get(start + part.len()..)
    });
    unmatched.is_some()
}

/// The pairs that are not `known`. Unlike [`cookies::all`], it includes cookies without a value, or with one that is not UTF-8.
pub(crate) fn other_cookies<'a>(
    headers: &'a HeaderMap,
    known: &[String],
) -> impl Iterator<Item = &'a [u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs
        .map(<[u8]>::trim_ascii)
        .filter(move |pair| !pair.is_empty() && known.iter().all(|it| it.as_bytes() != *pair))
}

fn name_of(pair: &[u8]) -> &[u8] {
    pair.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(pattern: &str) -> Names {
        Names::new("option", &[pattern.to_owned()]).unwrap()
    }

    #[test]
    fn a_star_stands_for_any_text_and_the_rest_must_match_whole() {
        for (pattern, matching, other) in [
            ("_ga", "_ga", "_gat"),
            ("_ga*", "_ga", "x_ga"),
            ("*Token", "wikiToken", "wikitoken"),
            ("xy*yx", "xyyx", "xyx"),
            ("*a**b*", "xaybz", "ba"),
        ] {
            assert!(names(pattern).contains(matching.as_bytes()), "{pattern}");
            assert!(!names(pattern).contains(other.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn regular_expressions_and_lists_are_rejected() {
        for pattern in ["", "^wp", "wordpress_.*", ".*Token", "a|b", "a, b", "a=1"] {
            assert!(Names::new("option", &[pattern.to_owned()]).is_err(), "{pattern}");
        }
    }

    #[test]
    fn other_parameters_keep_their_order_and_spelling() {
        let filter = Filter { ignored_parameters: names("utm_*"), ..Filter::default() };
        for (target, expected) in [
            ("/a?utm_a=1&utm_b", "/a"),
            ("/a?z=%41&utm_a=1&&b=utm_a", "/a?z=%41&&b=utm_a"),
            ("/utm_a&utm_b?", "/utm_a&utm_b?"),
        ] {
            assert_eq!(filter.target(target), expected);
        }
    }
}
