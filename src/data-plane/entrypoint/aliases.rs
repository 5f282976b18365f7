//! Removes or rejects headers that an upstream could confuse with others. CGI, WSGI and PHP read `X_Auth_User` and
//! `X.Auth.User` as `X-Auth-User`, so a client could spoof a header that only a middleware may set.
//!
//! Traefik v3.8: `entryPoints.NAME.http.aliasHeadersStrategy`, and `underscoreHeadersStrategy` before it. Trailers are
//! treated as headers are.

use ::http::{HeaderMap, HeaderName};
use pontoon_http::alias::is_alias;
use pontoon_http::{Body, ProxyError, fields};

use super::options::{self, HeadersStrategy};

const REFUSED: &str = "a header name contains characters other than letters, digits and `-`";

/// What is done with such headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Aliases {
    /// They are refused; else they are removed.
    refuses: bool,
    /// Names with other odd characters stay.
    only_underscores: bool,
}

impl Aliases {
    /// `None` where they stay.
    pub(super) fn new(options: &options::Http) -> Option<Self> {
        let underscores = options.underscore_headers_strategy;
        let strategy = options.alias_headers_strategy.or(underscores).unwrap_or_default();
        let refuses = match strategy {
            HeadersStrategy::Keep => return None,
            HeadersStrategy::Delete => false,
            HeadersStrategy::Reject => true,
        };
        Some(Self { refuses, only_underscores: options.alias_headers_strategy.is_none() })
    }

    fn applies_to(self, name: &HeaderName) -> bool {
        let name = name.as_str();
        if self.only_underscores { name.contains('_') } else { is_alias(name) }
    }

    /// Removes alias headers, or rejects the request.
    pub(super) fn enforce(self, headers: &mut HeaderMap) -> Result<(), ProxyError> {
        let found = fields::remove(headers, |name| self.applies_to(name));
        if found && self.refuses { Err(ProxyError::BadRequest(REFUSED)) } else { Ok(()) }
    }

    /// Treats the trailers of a request's body.
    pub(super) fn guard(self, body: Body) -> Body {
        body.with_trailers(move |trailers| {
            self.enforce(trailers).map_err(|_refused| REFUSED.into())
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::BodyExt as _;

    use super::*;

    fn aliases(options: &str) -> Option<Aliases> {
        Aliases::new(&serde_json::from_str(options).unwrap())
    }

    fn fields(names: &[&'static str]) -> HeaderMap {
        names.iter().map(|name| (HeaderName::from_static(name), "1".parse().unwrap())).collect()
    }

    /// The names that are left; `None` where the request is refused.
    fn left(options: &str, names: &[&'static str]) -> Option<Vec<String>> {
        let mut headers = fields(names);
        if let Some(aliases) = aliases(options) {
            aliases.enforce(&mut headers).ok()?;
        }
        let mut left: Vec<_> = headers.keys().map(ToString::to_string).collect();
        left.sort();
        Some(left)
    }

    #[test]
    fn aliases_are_kept_deleted_or_refused() {
        let names = ["x-auth-user", "x_auth_user", "x.auth.user", "x~auth~user"];
        assert_eq!(left("{}", &names).unwrap().len(), 4);
        assert_eq!(left(r#"{"aliasHeadersStrategy":"keep"}"#, &names).unwrap().len(), 4);
        let delete = r#"{"aliasHeadersStrategy":"delete"}"#;
        assert_eq!(left(delete, &names).unwrap(), ["x-auth-user"]);
        let reject = r#"{"aliasHeadersStrategy":"reject"}"#;
        assert_eq!(left(reject, &names), None);
        assert_eq!(left(reject, &["x-auth-user2"]).unwrap().len(), 1);
    }

    #[test]
    fn underscores_are_kept_dropped_or_refused() {
        let names = ["a_b", "a-b", "a.b"];
        assert_eq!(left(r#"{"underscoreHeadersStrategy":"keep"}"#, &names).unwrap().len(), 3);
        let delete = r#"{"underscoreHeadersStrategy":"delete"}"#;
        assert_eq!(left(delete, &names).unwrap(), ["a-b", "a.b"]);
        assert_eq!(left(r#"{"underscoreHeadersStrategy":"reject"}"#, &names), None);
        let both = r#"{"underscoreHeadersStrategy":"delete","aliasHeadersStrategy":"delete"}"#;
        assert_eq!(left(both, &names).unwrap(), ["a-b"]);
    }

    /// CVE-2026-88004: what was refused as a header reached servers as a trailer.
    #[tokio::test]
    async fn trailers_are_treated_as_headers_are() {
        let sent = |options: &str| {
            let data = Body::stream(Body::from("data"));
            let body = data.behind(Bytes::new(), Some(fields(&["x_auth_user", "x-sum"])));
            aliases(options).unwrap().guard(body).collect()
        };
        let collected = sent(r#"{"aliasHeadersStrategy":"delete"}"#).await.unwrap();
        assert_eq!(collected.trailers().unwrap(), &fields(&["x-sum"]));
        assert_eq!(collected.to_bytes(), "data");
        assert!(sent(r#"{"aliasHeadersStrategy":"reject"}"#).await.is_err());
    }
}
