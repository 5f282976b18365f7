//! `redirectScheme`: redirects to another scheme or port.
//!
//! Traefik v3: HTTP middlewares, `RedirectScheme`.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::effect::Effect;
use super::guard::Access;
use super::redirect::RequestedUrl;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared, redirect};

/// Redirects to another scheme, usually from HTTP to HTTPS.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RedirectScheme {
    /// The new scheme, such as `https`. Required.
    pub scheme: String,
    /// The new port. Default: the scheme's standard port.
    pub port: String,
    /// Responds with 301 or 308 instead of 302 or 307. Default: false.
    pub permanent: bool,
    /// The status, whatever the method. Default: 0, as `permanent` says. The provider of ingress-nginx's annotations sets it;
    /// there is nothing to set.
    #[schemars(skip)]
    pub status_code: u16,
}

impl Build for RedirectScheme {
    const SPAN: Option<&'static str> = Some("Redirect");

    fn access(&self) -> Access {
        Access::Open
    }

    fn build(&self, context: &BuildContext<'_>) -> Result<Shared, BuildError> {
        if self.scheme.is_empty() {
            return Err(BuildError::Other("you must provide a target scheme".to_owned()));
        }
        let port = match self.port.as_str() {
            "" => String::new(),
            port if is_default_port(&self.scheme, port) => String::new(),
            port => format!(":{port}"),
        };
        context.declare(Effect::EnforcesScheme(format!("{}{port}", self.scheme)));
        let status = redirect::Status::new(self.permanent, self.status_code);
        Ok(Arc::new(Redirecter { scheme: self.scheme.clone(), port, status }))
    }
}

struct Redirecter {
    scheme: String,
    /// Includes the colon; empty for the scheme's default port.
    port: String,
    status: redirect::Status,
}

#[async_methods]
impl Middleware for Redirecter {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let requested = RequestedUrl::by(&request);
        let scheme = scheme(&requested);
        let (host, port) = split_port(requested.host);
        let old_port = if is_default_port(scheme, port) { "" } else { port };
        let same_port = old_port == self.port.trim_start_matches(':');
        if scheme == self.scheme && same_port {
            return next.run(request).await;
        }
        let new = format!("{}://{host}{}{}", self.scheme, self.port, requested.target);
        redirect::to(new, "", self.status, request, next).await
    }
}

/// The scheme that the client used. The header may hold a WebSocket scheme; unknown values, such as `https,http`, are ignored.
fn scheme(requested: &RequestedUrl<'_>) -> &'static str {
    let forwarded = requested.forwarded_proto.unwrap_or_default();
    let is_one_of =
        |names: [&str; 2]| names.iter().any(|name| forwarded.eq_ignore_ascii_case(name));
    let secure = is_one_of(["https", "wss"]) || requested.over_tls && !is_one_of(["http", "ws"]);
    if secure { "https" } else { "http" }
}

/// Host and port of `host[:port]`; an IPv6 address keeps its brackets.
fn split_port(host: &str) -> (&str, &str) {
    let Some((name, port)) = host.rsplit_once(':') else { return (host, "") };
    let address_without_port = port.ends_with(']') || name.contains(':') && !name.ends_with(']');
    if address_without_port { (host, "") } else { (name, port) }
}

fn is_default_port(scheme: &str, port: &str) -> bool {
    matches!((scheme, port), ("http", "80") | ("https", "443"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{forwarded, header, passed, refused, request, response, secure, text};

    fn to(scheme: &str, port: &str) -> RedirectScheme {
        let (scheme, port) = (scheme.to_owned(), port.to_owned());
        RedirectScheme { scheme, port, permanent: true, status_code: 0 }
    }

    #[tokio::test]
    async fn scheme_and_port_are_replaced() {
        for (host, port, location) in [
            ("blog.test", "18443", "https://blog.test:18443/a?b"),
            ("blog.test:18080", "18443", "https://blog.test:18443/a?b"),
            ("blog.test:18080", "", "https://blog.test/a?b"),
            ("blog.test", "443", "https://blog.test/a?b"),
            ("[::1]:80", "", "https://[::1]/a?b"),
            ("[::1]", "8443", "https://[::1]:8443/a?b"),
        ] {
            let reply =
                response(&to("https", port), request("GET", "/a?b", &[("host", host)])).await;
            assert_eq!(reply.status(), 301);
            assert_eq!(header(reply.headers(), "location"), location);
            assert_eq!(text(reply.into_body()).await, "Moved Permanently");
        }
    }

    #[tokio::test]
    async fn methods_other_than_get_are_kept() {
        for method in ["POST", "HEAD"] {
            let reply = response(&to("https", ""), request(method, "/", &[("host", "a")])).await;
            assert_eq!(reply.status(), 308);
        }
    }

    #[tokio::test]
    async fn a_redirection_may_be_for_now_only() {
        for (method, status) in [("GET", 302), ("POST", 307)] {
            let for_now = RedirectScheme { permanent: false, ..to("https", "") };
            let reply = response(&for_now, request(method, "/", &[("host", "a")])).await;
            assert_eq!(reply.status(), status);
        }
    }

    #[tokio::test]
    async fn a_status_may_be_the_same_for_all_methods() {
        for method in ["GET", "POST"] {
            let fixed = RedirectScheme { status_code: 308, ..to("https", "") };
            let reply = response(&fixed, request(method, "/", &[("host", "a")])).await;
            assert_eq!(reply.status(), 308);
        }
    }

    #[tokio::test]
    async fn what_has_the_scheme_already_goes_on() {
        for headers in [
            [("host", "a.test"), ("x-forwarded-proto", "https")],
            [("host", "a.test:443"), ("x-forwarded-proto", "wss")],
        ] {
            passed(&to("https", ""), request("GET", "/", &headers)).await;
        }
        passed(&to("https", "443"), secure("GET", "/", &[("host", "a.test")])).await;
        // These were redirected to themselves.
        let shouted = [("host", "a.test"), ("x-forwarded-proto", "HTTPS")];
        passed(&to("https", ""), request("GET", "/", &shouted)).await;
        let several = [("host", "a.test"), ("x-forwarded-proto", "https,http")];
        passed(&to("https", ""), secure("GET", "/", &several)).await;
        forwarded(&to("http", ""), "/").await;
    }

    #[test]
    fn refuses_to_go_without_a_scheme() {
        assert_eq!(refused(&to("", "")), "you must provide a target scheme");
    }
}
