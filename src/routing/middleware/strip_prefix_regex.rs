//! `stripPrefixRegex`: removes a prefix that matches a regular expression from the request path.
//!
//! Traefik v3: HTTP middlewares, `StripPrefixRegex`.

use ::http::HeaderValue;
use ::regex::Regex;
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, path};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::effect::Effect;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, rewrite, strip_prefix};

/// Removes a prefix that matches a regular expression from the request path.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct StripPrefixRegex {
    /// Regular expressions, tried in order; the first match at the start of the path is removed.
    pub regex: Vec<String>,
}

impl Build for StripPrefixRegex {
    const SPAN: Option<&'static str> = Some("StripPrefixRegex");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let expressions: Result<Vec<_>, _> =
            self.regex.iter().map(|pattern| rewrite::compile("regex", pattern.trim())).collect();
        let stripper = Stripper { expressions: expressions? };
        Ok(context
            .declare_mapping(Effect::RewritesPath, stripper, |it, old| Some(it.stripped(old)?.0)))
    }
}

struct Stripper {
    expressions: Vec<Regex>,
}

#[async_methods]
impl Middleware for Stripper {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some((rest, prefix)) = self.stripped(path::current(&request)) {
            strip_prefix::put(&mut request, &rest, prefix)?;
        }
        next.run(request).await
    }
}

impl Stripper {
    /// The rest of an escaped path, and the prefix that the first matching expression removed.
    fn stripped(&self, escaped: &str) -> Option<(String, HeaderValue)> {
        let decoded = path::decode(escaped)?;
        let decoded = std::str::from_utf8(&decoded).ok()?;
        for expression in &self.expressions {
            let found = expression.find(decoded).map_or("", |found| found.as_str());
            if found.is_empty() {
                continue;
            }
            if let Some(rest) = path::strip_prefix(escaped, found.as_bytes()) {
                let header = HeaderValue::try_from(&*path::encode(found)).ok()?;
                return Some((path::rest(rest), header));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{fine, forwarded, header, refused, request, run_with};

    fn stripping(regex: &[&str]) -> StripPrefixRegex {
        StripPrefixRegex { regex: regex.iter().map(ToString::to_string).collect() }
    }

    #[tokio::test]
    async fn takes_off_what_matches_at_the_start() {
        let seen = forwarded(&stripping(&["/x", "/v[0-9]+/[a-z]+"]), "/v12/api/users%2F1?q").await;
        assert_eq!(seen.uri(), "/users%2F1?q");
        assert_eq!(header(seen.headers(), "x-forwarded-prefix"), "/v12/api");
    }

    #[tokio::test]
    async fn a_match_further_on_does_not_count() {
        let seen = forwarded(&stripping(&["/v1"]), "/api/v1").await;
        assert_eq!(seen.uri(), "/api/v1");
        assert_eq!(header(seen.headers(), "x-forwarded-prefix"), "");
    }

    #[tokio::test]
    async fn a_result_that_is_not_clean_is_refused() {
        let request = request("GET", "/v1../admin", &[]);
        let error = run_with(&stripping(&["/v1"]), request, fine).await.unwrap_err();
        assert_eq!(error.status(), 400);
    }

    #[test]
    fn refuses_a_broken_expression() {
        assert!(refused(&stripping(&["(["])).starts_with("option `regex`: `([`: "));
    }
}
