//! `addPrefix`: puts a prefix before the request path.
//!
//! Traefik v3: HTTP middlewares, `AddPrefix`.

use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response, path};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::effect::Effect;
use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Adds a prefix to the request path.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct AddPrefix {
    /// The prefix; a missing leading `/` is added. Required.
    pub prefix: String,
}

impl Build for AddPrefix {
    const SPAN: Option<&'static str> = Some("AddPrefix");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if self.prefix.is_empty() {
            return Err(BuildError::option("prefix", "cannot be empty"));
        }
        let prefixer = Prefixer { prefix: path::encode(&self.prefix).into_owned() };
        Ok(context.declare_mapping(Effect::RewritesPath, prefixer, |it, old| {
            Some(format!("{}{old}", it.prefix))
        }))
    }
}

struct Prefixer {
    /// Percent-encoded.
    prefix: String,
}

#[async_methods]
impl Middleware for Prefixer {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let prefixed = format!("{}{}", self.prefix, path::current(&request));
        path::replace(&mut request, &path::with_leading_slash(prefixed))?;
        next.run(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{forwarded, passed, refused, request};

    #[tokio::test]
    async fn adds_a_missing_slash_and_keeps_the_query() {
        let middleware = AddPrefix { prefix: "api".into() };
        assert_eq!(forwarded(&middleware, "/users?page=2").await.uri(), "/api/users?page=2");
    }

    #[tokio::test]
    async fn keeps_escapes_of_the_path_and_escapes_the_prefix() {
        let middleware = AddPrefix { prefix: "/a b".into() };
        assert_eq!(forwarded(&middleware, "/c%2Fd").await.uri(), "/a%20b/c%2Fd");
        let absolute = forwarded(&middleware, "http://example.com/c?d").await;
        assert_eq!(absolute.uri(), "http://example.com/a%20b/c?d");
    }

    #[tokio::test]
    async fn goes_on_from_nothing_where_the_whole_path_was_taken_off() {
        let mut request = request("GET", "/api?a", &[]);
        path::replace(&mut request, "").unwrap();
        assert_eq!(request.uri(), "/?a");
        let seen = passed(&AddPrefix { prefix: "/v1".into() }, request).await;
        assert_eq!(seen.uri(), "/v1?a");
        assert_eq!(path::current(&seen), "/v1");
    }

    #[test]
    fn refuses_an_empty_prefix() {
        let error = refused(&AddPrefix { prefix: String::new() });
        assert_eq!(error, "option `prefix`: cannot be empty");
    }
}
