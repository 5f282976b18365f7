//! `replacePath`: replaces the request path.
//!
//! Traefik v3: HTTP middlewares, `ReplacePath`.

use ::http::{HeaderName, HeaderValue};
use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, path};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::claimed::note;
use super::effect::Effect;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Replaces the request path.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ReplacePath {
    /// The new path; may be percent-encoded.
    pub path: String,
}

/// Passes the original path to the server.
pub(super) const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");

impl Build for ReplacePath {
    const SPAN: Option<&'static str> = Some("ReplacePath");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if path::decode(&self.path).is_none() {
            return Err(BuildError::option(
                "path",
                format!("`{}`: broken percent-encoding", self.path),
            ));
        }
        let replacer = Replacer { path: self.path.clone() };
        Ok(context.declare_mapping(Effect::RewritesPath, replacer, |it, _| Some(it.path.clone())))
    }
}

struct Replacer {
    path: String,
}

#[async_methods]
impl Middleware for Replacer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let replaced = HeaderValue::try_from(path::current(&request))
            .map_err(|_error| ProxyError::BadRequest("the path is not a valid header value"))?;
        path::replace(&mut request, &self.path)?;
        request.headers_mut().append(REPLACED_PATH, replaced);
        note(&request);
        next.run(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{forwarded, header, refused};

    #[tokio::test]
    async fn replaces_the_path_and_forwards_the_old_one() {
        let seen = forwarded(&ReplacePath { path: "/new%20one".into() }, "/old%2Fone?q=1").await;
        assert_eq!(seen.uri(), "/new%20one?q=1");
        assert_eq!(header(seen.headers(), "x-replaced-path"), "/old%2Fone");
    }

    #[tokio::test]
    async fn an_empty_path_is_the_root() {
        assert_eq!(forwarded(&ReplacePath { path: String::new() }, "/a").await.uri(), "/");
        assert_eq!(forwarded(&ReplacePath { path: "a?b".into() }, "/a").await.uri(), "/a%3Fb");
    }

    #[test]
    fn refuses_broken_encoding() {
        let error = refused(&ReplacePath { path: "/%zz".into() });
        assert_eq!(error, "option `path`: `/%zz`: broken percent-encoding");
    }
}
