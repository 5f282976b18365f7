//! `serverName`: responds with 421 if a request's connection was opened for another server name.
//!
//! RFC 9110 §15.5.20; Gateway API v1: `Gateway`, "listeners". Browsers reuse one connection for all names of a certificate, but
//! a handshake with one listener must not satisfy the requirements of another.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_http::{ProxyError, Request, Response};
use pontoon_options::options;
use serde::{Deserialize, Serialize};

use super::guard::Access;
use super::{Build, BuildContext, BuildError, Middleware, Next, Shared};

/// Responds with 421 unless the connection's TLS server name (SNI) is allowed.
#[options]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ServerName {
    /// Allowed server names; `*.example.com` means all subdomains of `example.com`. Default: all. Pontoon extension.
    pub names: Vec<String>,
    /// Exceptions to `names`. Default: none. Pontoon extension.
    pub except: Vec<String>,
}

impl Build for ServerName {
    const SPAN: Option<&'static str> = Some("ServerName");

    fn access(&self) -> Access {
        Access::Restricted
    }

    fn build(&self, _: &BuildContext<'_>) -> Result<Shared, BuildError> {
        let lower = |names: &[String]| names.iter().map(|name| name.to_ascii_lowercase()).collect();
        Ok(Arc::new(Guard { names: lower(&self.names), except: lower(&self.except) }))
    }
}

struct Guard {
    names: Vec<String>,
    except: Vec<String>,
}

fn is_among(name: &str, names: &[String]) -> bool {
    names.iter().any(|one| match one.strip_prefix('*') {
        Some(end) => name.ends_with(end),
        None => name == one,
    })
}

impl Guard {
    /// A connection without a server name cannot be misdirected.
    fn is_right(&self, server_name: Option<&str>) -> bool {
        let Some(name) = server_name else { return true };
        (self.names.is_empty() || is_among(name, &self.names)) && !is_among(name, &self.except)
    }
}

#[async_methods]
impl Middleware for Guard {
    async fn handle(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let session = request.exchange().connection.tls.as_ref();
        if !self.is_right(session.and_then(|session| session.server_name.as_deref())) {
            return Err(ProxyError::Misdirected);
        }
        next.run(request).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_of_another_listener_is_wrong() {
        let lists = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let guard =
            Guard { names: lists(&["*.a.test"]), except: lists(&["*.b.a.test", "c.a.test"]) };
        for (name, expected) in [
            (Some("x.a.test"), true),
            (Some("c.a.test"), false),
            (Some("x.b.a.test"), false),
            (Some("a.test"), false),
            (None, true),
        ] {
            assert_eq!(guard.is_right(name), expected, "{name:?}");
        }
        let open = Guard { names: Vec::new(), except: lists(&["c.a.test"]) };
        assert!(open.is_right(Some("other.test")) && !open.is_right(Some("c.a.test")));
    }
}
