//! `replacePathRegex`: rewrites a request path that a regular expression matches.
//!
//! Traefik v3: HTTP middlewares, `ReplacePathRegex`.
//!
//! Differs: adjacent slashes between a replacement and the rest of the path are merged, so that child routers, authenticators
//! and the server all see the same segments.

mod nginx;

use std::borrow::Cow;

use ::http::{HeaderName, HeaderValue};
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, path};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::claimed::note;
use super::effect::Effect;
use super::guard::Access;
use super::replace_path::REPLACED_PATH;
use super::rewrite::{Rewrite, doubled_dollar};
use super::strip_prefix::FORWARDED_PREFIX;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Rewrites the request path with a regular expression.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ReplacePathRegex {
    /// Regular expression; the part of the escaped path that it matches is replaced.
    pub regex: String,
    /// The replacement; can refer to groups as `$1`, `${1}` or `${name}`.
    pub replacement: String,
    /// The value of `X-Forwarded-Prefix`, in the notation of `replacement`, or empty for no such header. If it is set, the original
    /// path is not forwarded. Only the provider of ingress-nginx's annotations sets it.
    #[schemars(skip)]
    pub(crate) forwarded_prefix: Option<String>,
    /// Makes this nginx's `rewrite` with that flag: `break`, `redirect` or `permanent`. Only the provider of ingress-nginx's
    /// annotations sets it.
    #[schemars(skip)]
    pub(crate) nginx_flag: Option<String>,
}

impl Build for ReplacePathRegex {
    const SPAN: Option<&'static str> = Some("ReplacePathRegex");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        context.hint(doubled_dollar(&self.replacement));
        let rewrite_header = match self.forwarded_prefix.as_deref() {
            None => RewriteHeader::OldPath,
            Some("") => RewriteHeader::Nothing,
            Some(prefix) => RewriteHeader::Prefix(Rewrite::new(&self.regex, prefix)?),
        };
        if let Some(flag) = &self.nginx_flag {
            return nginx::build(self, flag, rewrite_header);
        }
        let rewrite = Rewrite::new(&self.regex, self.replacement.trim())?;
        let replacer = Replacer { rewrite, rewrite_header };
        Ok(context.declare_mapping(Effect::RewritesPath, replacer, |it, old| it.rewrite.apply(old)))
    }
}

/// The header that reports a rewrite to the server.
enum RewriteHeader {
    OldPath,
    Prefix(Rewrite),
    Nothing,
}

impl RewriteHeader {
    fn header(&self, old: &str) -> Result<Option<(HeaderName, HeaderValue)>, ProxyError> {
        let (name, value) = match self {
            Self::OldPath => (REPLACED_PATH, HeaderValue::try_from(old)),
            Self::Prefix(prefix) => {
                (FORWARDED_PREFIX, HeaderValue::try_from(prefix.apply(old).unwrap_or_default()))
            }
            Self::Nothing => return Ok(None),
        };
        let value = value
            .map_err(|_error| ProxyError::BadRequest("the path is not a valid header value"))?;
        Ok(Some((name, value)))
    }
}

struct Replacer {
    rewrite: Rewrite,
    rewrite_header: RewriteHeader,
}

#[async_methods]
impl Middleware for Replacer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let old = path::current(&request);
        let Some(new) = self.rewrite.apply(old) else { return next.run(request).await };
        replace(&mut request, new, &self.rewrite_header)?;
        next.run(request).await
    }
}

fn replace(request: &mut Request, new: String, header: &RewriteHeader) -> Result<(), ProxyError> {
    let rewrite_header = header.header(path::current(request))?;
    if path::decode(&new).is_none() {
        return Err(ProxyError::Internal(format!("broken percent-encoding in `{new}`")));
    }
    let new = path::with_leading_slash(new);
    let new = with_single_slashes(&new);
    // A client may have sent the rest of a name that ends in dots.
    if !path::is_clean(&new) {
        return Err(ProxyError::BadRequest("the rewritten path is not clean"));
    }
    path::replace(request, &new)?;
    if let Some((name, value)) = rewrite_header {
        if name == FORWARDED_PREFIX {
            request.headers_mut().remove(&name);
        }
        request.headers_mut().append(name, value);
        note(request);
    }
    Ok(())
}

fn with_single_slashes(path: &str) -> Cow<'_, str> {
    if !path.contains("//") {
        return path.into();
    }
    let mut single = String::with_capacity(path.len());
    for letter in path.chars() {
        if letter != '/' || !single.ends_with('/') {
            single.push(letter);
        }
    }
    single.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{fine, forwarded, header, passed, refused, request, run_with};

    fn replacing(regex: &str, replacement: &str) -> ReplacePathRegex {
        let (regex, replacement) = (regex.to_owned(), replacement.to_owned());
        ReplacePathRegex { regex, replacement, ..ReplacePathRegex::default() }
    }

    #[tokio::test]
    async fn rewrites_and_forwards_the_old_path() {
        let seen = forwarded(&replacing("^/who/([a-z]+)", "/user/${1}"), "/who/ann%2F?q=1").await;
        assert_eq!(seen.uri(), "/user/ann%2F?q=1");
        assert_eq!(header(seen.headers(), "x-replaced-path"), "/who/ann%2F");
    }

    #[tokio::test]
    async fn a_prefix_is_forwarded_instead_of_the_old_path() {
        for (prefix, wanted) in [("", "/sent"), ("/p/$1", "/p/a")] {
            let options = ReplacePathRegex {
                forwarded_prefix: Some(prefix.to_owned()),
                ..replacing("^/(a)/(.*)", "/new/$2")
            };
            let incoming = request("GET", "/a/b", &[("x-forwarded-prefix", "/sent")]);
            let seen = passed(&options, incoming).await;
            assert_eq!(seen.uri(), "/new/b");
            assert_eq!(header(seen.headers(), "x-replaced-path"), "");
            assert_eq!(header(seen.headers(), "x-forwarded-prefix"), wanted);
        }
    }

    #[tokio::test]
    async fn what_the_client_says_of_replaced_paths_stays() {
        let incoming = request("GET", "/a", &[("x-replaced-path", "/before")]);
        let seen = passed(&replacing("^/a$", "/b"), incoming).await;
        let rewrite_header: Vec<_> = seen.headers().get_all(REPLACED_PATH).iter().collect();
        assert_eq!(rewrite_header, ["/before", "/a"]);
    }

    #[tokio::test]
    async fn without_a_match_nothing_changes() {
        let seen = forwarded(&replacing("^/who", "/x"), "/a").await;
        assert_eq!(seen.uri(), "/a");
        assert_eq!(header(seen.headers(), "x-replaced-path"), "");
    }

    /// Replacing `^/api` with `/` must work for the paths below `/api`.
    #[tokio::test]
    async fn slashes_that_come_together_are_one() {
        for (regex, replacement, incoming, wanted) in [
            ("^/api", "/", "/api/x", "/x"),
            ("^/api", "/", "/api", "/"),
            ("^/api", "/", "/api/", "/"),
            ("^/api(.*)", "/b/$1", "/api/x/?q=//", "/b/x/?q=//"),
        ] {
            let seen = forwarded(&replacing(regex, replacement), incoming).await;
            assert_eq!(seen.uri(), wanted, "{regex} {incoming}");
        }
    }

    #[tokio::test]
    async fn results_that_lead_elsewhere_or_are_broken_are_refused() {
        for (replacement, incoming, status) in [
            ("/../x", "/a", 400),
            ("/b/$1", "/a../secret", 400),
            ("/b/$1", "/a%2e%2e/secret", 400),
            ("/b/$1", "/a..;x/secret", 400),
            ("/%", "/a", 500),
        ] {
            let request = request("GET", incoming, &[]);
            let options = replacing("^/a(.*)$", replacement);
            let error = run_with(&options, request, fine).await.unwrap_err();
            assert_eq!(error.status(), status, "{replacement} {incoming}");
        }
    }

    #[test]
    fn refuses_a_broken_expression() {
        assert!(refused(&replacing("([", "/x")).starts_with("option `regex`: `([`: "));
    }
}
