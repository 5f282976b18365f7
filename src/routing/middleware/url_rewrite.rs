//! `urlRewrite` and `requestRedirect`: filters of the Gateway API that change host and path, for the server or for the
//! client.
//!
//! Gateway API v1: `HTTPURLRewriteFilter`, `HTTPRequestRedirectFilter`. Differs: Traefik has them for its Gateway provider
//! only.

use std::sync::Arc;

use ::http::{HeaderValue, StatusCode, header};
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, path};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::effect::Effect;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, status_response};

/// Rewrites the host and path of the upstream request.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct UrlRewrite {
    /// Host to send upstream. Default: the client's. Pontoon extension.
    pub hostname: String,
    /// The new path, or the replacement for `pathPrefix`. Default: unchanged. Pontoon extension.
    pub path: Option<String>,
    /// The prefix that `path` replaces. Default: the whole path. Pontoon extension.
    pub(crate) path_prefix: String,
}

/// Redirects to a URL with a different scheme, host, port or path.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RequestRedirect {
    /// `http` or `https`. Default: the client's. Pontoon extension.
    pub scheme: String,
    /// The new host. Default: the client's. Pontoon extension.
    pub hostname: String,
    /// The new port. Default: the standard port of `scheme` if that is set, otherwise the client's. Pontoon extension.
    pub port: u16,
    /// The new path, or the replacement for `pathPrefix`. Default: unchanged. Pontoon extension.
    pub path: Option<String>,
    /// The prefix that `path` replaces. Default: the whole path. Pontoon extension.
    pub(crate) path_prefix: String,
    /// 301, 302, 303, 307 or 308. Default: 302. Pontoon extension.
    #[default(302)]
    pub status_code: u16,
}

impl Build for UrlRewrite {
    const SPAN: Option<&'static str> = Some("URLRewrite");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let host = (!self.hostname.is_empty()).then(|| HeaderValue::try_from(&self.hostname));
        let host =
            host.transpose().map_err(|error| BuildError::option("hostname", error.to_string()))?;
        let rewriter = Rewriter { host, path: NewPath::new(self.path.as_ref(), &self.path_prefix) };
        Ok(context.declare_mapping(Effect::RewritesPath, rewriter, |it, old| it.path.of(old)))
    }
}

impl Build for RequestRedirect {
    const SPAN: Option<&'static str> = Some("RequestRedirect");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, _: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if !matches!(self.scheme.as_str(), "" | "http" | "https") {
            return Err(BuildError::option(
                "scheme",
                format!("`{}`: use http or https", self.scheme),
            ));
        }
        let status = match self.status_code {
            301 | 302 | 303 | 307 | 308 => StatusCode::from_u16(self.status_code),
            _ => return Err(BuildError::option("statusCode", "use 301, 302, 303, 307 or 308")),
        };
        let status = status.map_err(|error| BuildError::option("statusCode", error.to_string()))?;
        let path = NewPath::new(self.path.as_ref(), &self.path_prefix);
        Ok(Arc::new(Redirector { options: self.clone(), path, status }))
    }
}

/// A rewrite of the path.
struct NewPath {
    path: Option<String>,
    /// Without a slash at its end; `None`: the whole path is replaced.
    prefix: Option<String>,
}

impl NewPath {
    fn new(path: Option<&String>, prefix: &str) -> Self {
        let prefix = (!prefix.is_empty()).then(|| prefix.trim_end_matches('/').to_owned());
        Self { path: path.cloned(), prefix }
    }

    /// The new path; `None` where it stays.
    fn of(&self, old: &str) -> Option<String> {
        let new = self.path.as_ref()?;
        let Some(prefix) = &self.prefix else {
            return Some(path::with_leading_slash(new.clone()));
        };
        let rest = path::strip_prefix(old, prefix.as_bytes())?;
        let joined = match (new.trim_end_matches('/'), rest.trim_start_matches('/')) {
            (new, "") if !rest.is_empty() => format!("{new}/"),
            (new, "") => new.to_owned(),
            (new, rest) => format!("{new}/{rest}"),
        };
        Some(path::with_leading_slash(joined))
    }
}

struct Rewriter {
    host: Option<HeaderValue>,
    path: NewPath,
}

#[async_methods]
impl Middleware for Rewriter {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if let Some(new) = self.path.of(request.uri().path()) {
            if !path::is_clean(&new) {
                return Err(ProxyError::BadRequest("the new path is not clean"));
            }
            path::replace(&mut request, &new)?;
        }
        if let Some(host) = &self.host {
            request.headers_mut().insert(header::HOST, host.clone());
        }
        next.run(request).await
    }
}

struct Redirector {
    options: RequestRedirect,
    path: NewPath,
    status: StatusCode,
}

#[async_methods]
impl Middleware for Redirector {
    async fn handle(&self, request: Request, _: Next<'_>) -> Result<Response, ProxyError> {
        let location = HeaderValue::try_from(self.location(&request))
            .map_err(|error| ProxyError::Internal(format!("redirecting: {error}")))?;
        let mut response = status_response(self.status);
        response.headers_mut().insert(header::LOCATION, location);
        Ok(response)
    }
}

impl Redirector {
    fn location(&self, request: &Request) -> String {
        let options = &self.options;
        let requested = super::redirect::RequestedUrl::by(request);
        let own = if requested.over_tls { "https" } else { "http" };
        let scheme = match options.scheme.as_str() {
            "" => requested.forwarded_proto.unwrap_or(own),
            scheme => scheme,
        };
        let (host, port) = match requested.host.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|digit| digit.is_ascii_digit()) => (host, port),
            _ => (requested.host, ""),
        };
        let host = if options.hostname.is_empty() { host } else { &options.hostname };
        let port = match (options.port, options.scheme.as_str()) {
            (0, "") => port.to_owned(),
            (0, _) => String::new(),
            (port, _) => port.to_string(),
        };
        let usual = matches!((scheme, port.as_str()), (_, "") | ("http", "80") | ("https", "443"));
        let port = if usual { String::new() } else { format!(":{port}") };
        let (path, query) = requested
            .target
            .split_once('?')
            .map_or((requested.target, None), |(path, query)| (path, Some(query)));
        let path = self.path.of(path).unwrap_or_else(|| path.to_owned());
        let query = query.map_or_default(|query| format!("?{query}"));
        format!("{scheme}://{host}{port}{path}{query}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{forwarded, header, refused, request, response};

    #[tokio::test]
    async fn hosts_and_paths_are_rewritten() {
        let prefix = |path: &str, prefix: &str| UrlRewrite {
            path: Some(path.to_owned()),
            path_prefix: prefix.to_owned(),
            ..UrlRewrite::default()
        };
        for (options, path, expected) in [
            (prefix("/new", ""), "/old/x?q=1", "/new?q=1"),
            (prefix("/new", "/old"), "/old/x", "/new/x"),
            (prefix("/new/", "/old/"), "/old/x", "/new/x"),
            (prefix("/", "/old"), "/old", "/"),
            (prefix("/", "/old"), "/old/x", "/x"),
            (prefix("/new", "/"), "/x", "/new/x"),
        ] {
            assert_eq!(forwarded(&options, path).await.uri(), expected, "{options:?}");
        }
        let options = UrlRewrite { hostname: "b.test".to_owned(), ..UrlRewrite::default() };
        let seen = forwarded(&options, "/x").await;
        assert_eq!((header(seen.headers(), "host"), seen.uri().path()), ("b.test", "/x"));
    }

    #[tokio::test]
    async fn redirects_change_what_they_name() {
        let redirect = RequestRedirect {
            scheme: "https".to_owned(),
            hostname: "b.test".to_owned(),
            status_code: 308,
            ..RequestRedirect::default()
        };
        let host = [("host", "a.test")];
        let reply = response(&redirect, request("GET", "/x?q=1", &host)).await;
        assert_eq!(reply.status(), 308);
        assert_eq!(header(reply.headers(), "location"), "https://b.test/x?q=1");
        let redirect = RequestRedirect {
            port: 8080,
            hostname: "b.test".to_owned(),
            path: Some("/new".to_owned()),
            path_prefix: "/x".to_owned(),
            ..RequestRedirect::default()
        };
        let reply = response(&redirect, request("GET", "/x/y", &host)).await;
        assert_eq!(header(reply.headers(), "location"), "http://b.test:8080/new/y");
    }

    #[test]
    fn other_statuses_are_refused() {
        let redirect = RequestRedirect { status_code: 200, ..RequestRedirect::default() };
        assert_eq!(refused(&redirect), "option `statusCode`: use 301, 302, 303, 307 or 308");
    }
}
