//! Templates with nginx's variables, such as `https://$host/start?rd=$escaped_request_uri`, which are expanded for each
//! request.
//!
//! Traefik v3.7: annotations of ingress-nginx. The supported variables are those that Traefik supports.
//!
//! Differs: `$http_host` is the client's `Host`, as in nginx; `$scheme` is `https` where a trusted proxy in front has ended TLS.

use std::borrow::Cow;

use ::http::HeaderName;
use ::http::header::HOST;
use ::http::uri::PathAndQuery;
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;

use super::{Request, RequestId, forwarded, geo};

/// A text, cut into its parts once. A variable that is not known stays as it is written.
#[derive(Debug, Clone, PartialEq)]
pub struct Template(Box<[Part]>);

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    Scheme,
    /// Without its port, in lower case.
    Host,
    Port,
    /// Path and query.
    Target,
    EscapedTarget,
    Path,
    Query,
    /// `?` where there is a query.
    Mark,
    Method,
    ClientAddress,
    Header(HeaderName),
    Cookie(String),
    Argument(String),
    /// Behind trusted proxies too.
    Client,
    Country,
    Asn,
    RequestId,
    Router,
    TlsVersion,
    TlsCipher,
    TlsServerName,
}

/// A template uses a variable that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("unknown variable `${0}`; write `$$` for a dollar sign")]
pub struct UnknownVariable<'t>(&'t str);

impl Template {
    pub fn new(text: &str) -> Self {
        Self::parse(text, false).0
    }

    /// With Pontoon's own variables, and `$$` for a dollar sign. The error is the first variable that is unknown.
    pub fn strict(text: &str) -> Result<Self, UnknownVariable<'_>> {
        let (template, unknown) = Self::parse(text, true);
        unknown.map(UnknownVariable).map_or(Ok(template), Err)
    }

    pub fn has_request_id(&self) -> bool {
        self.0.contains(&Part::RequestId)
    }

    fn parse(text: &str, is_own: bool) -> (Self, Option<&str>) {
        let (mut parts, mut plain, mut rest) = (Vec::new(), String::new(), text);
        let mut unknown = None;
        while let Some((before, after)) = rest.split_once('$') {
            plain.push_str(before);
            let Some((part, tail)) = variable(after, is_own) else {
                plain.push('$');
                rest = after.strip_prefix('$').filter(|_| is_own).unwrap_or_else(|| {
                    unknown =
                        unknown.or_else(|| after.trim_start_matches('{').split(ends_name).next());
                    after
                });
                continue;
            };
            parts.extend([Part::Text(std::mem::take(&mut plain)), part]);
            rest = tail;
        }
        plain.push_str(rest);
        parts.push(Part::Text(plain));
        (Self(parts.into()), unknown)
    }

    /// A text without variables, whatever stands in it.
    pub fn fixed(text: &str) -> Self {
        Self(Box::new([Part::Text(text.to_owned())]))
    }

    /// Substitutes the values of `request` for the variables.
    pub fn expand(&self, request: &Request) -> String {
        self.0.iter().map(|part| part.expand(request)).collect()
    }
}

fn ends_name(letter: char) -> bool {
    !letter.is_ascii_alphanumeric() && letter != '_'
}

/// The variable at the start of `text`, which stood behind a `$`, and what follows it.
fn variable(text: &str, is_own: bool) -> Option<(Part, &str)> {
    let braced = text.strip_prefix('{');
    let inside = braced.unwrap_or(text);
    let end = inside.find(ends_name);
    let (name, tail) = inside.split_at_checked(end.unwrap_or(inside.len()))?;
    let tail = if braced.is_some() { tail.strip_prefix('}')? } else { tail };
    Some((Part::own(name).filter(|_| is_own).or_else(|| Part::named(name))?, tail))
}

impl Part {
    fn own(name: &str) -> Option<Self> {
        Some(match name {
            "remote_addr" => Self::Client,
            "connection_addr" => Self::ClientAddress,
            "country" => Self::Country,
            "asn" => Self::Asn,
            "request_id" => Self::RequestId,
            "router" => Self::Router,
            "ssl_protocol" => Self::TlsVersion,
            "ssl_cipher" => Self::TlsCipher,
            "ssl_server_name" => Self::TlsServerName,
            _ => return None,
        })
    }

    fn named(name: &str) -> Option<Self> {
        if let Some(header) = name.strip_prefix("http_") {
            return HeaderName::try_from(header.replace('_', "-")).ok().map(Self::Header);
        }
        if let Some(cookie) = name.strip_prefix("cookie_") {
            return Some(Self::Cookie(cookie.to_owned()));
        }
        if let Some(argument) = name.strip_prefix("arg_") {
            return Some(Self::Argument(argument.to_owned()));
        }
        Some(match name {
            "scheme" => Self::Scheme,
            "host" | "server_name" => Self::Host,
            "best_http_host" => Self::Header(HOST),
            "server_port" => Self::Port,
            "request_uri" => Self::Target,
            "escaped_request_uri" => Self::EscapedTarget,
            "uri" | "document_uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "is_args" => Self::Mark,
            "request_method" => Self::Method,
            "remote_addr" | "binary_remote_addr" => Self::ClientAddress,
            _ => return None,
        })
    }

    fn expand<'a>(&'a self, request: &'a Request) -> Cow<'a, str> {
        let uri = request.uri();
        let target = || uri.path_and_query().map_or("/", PathAndQuery::as_str);
        let exchange = request.exchange();
        let (connection, tls) = (&exchange.connection, exchange.connection.tls.as_deref());
        let known = |text: Option<String>| Cow::from(text.unwrap_or_default());
        match self {
            Self::Text(text) => text.into(),
            Self::Scheme => request.scheme().into(),
            Self::Host => host(request.host().unwrap_or_default()).to_ascii_lowercase().into(),
            Self::Port => {
                let headers = request.headers();
                let port = forwarded::port(headers, headers.get(HOST), connection);
                String::from_utf8_lossy(port.as_bytes()).into_owned().into()
            }
            Self::Target => target().into(),
            Self::EscapedTarget => utf8_percent_encode(target(), NOT_IN_QUERY_VALUE).into(),
            Self::Path => uri.path().into(),
            Self::Query => uri.query().unwrap_or_default().into(),
            Self::Mark => uri.query().map_or("", |_query| "?").into(),
            Self::Method => request.method().as_str().into(),
            Self::ClientAddress => String::from_utf8_lossy(connection.remote_ip.as_bytes()),
            Self::Header(name) => lines(request, name).join(",").into(),
            Self::Cookie(name) => {
                // As in nginx, quotes stay.
                let found = crate::cookies::pairs(request.headers())
                    .find_map(|pair| pair.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
                String::from_utf8_lossy(found.unwrap_or_default())
            }
            Self::Argument(name) => value(uri.query().unwrap_or_default().split('&'), name).into(),
            Self::Client => exchange.client().to_string().into(),
            Self::Country => {
                known(geo::COUNTRIES.get(exchange.client()).map(|it| it.as_str().to_owned()))
            }
            Self::Asn => known(geo::NETWORKS.get(exchange.client()).map(|it| it.to_string())),
            Self::RequestId => {
                known(exchange.record().notes.get::<RequestId>().map(|id| id.0.to_string()))
            }
            Self::Router => known(exchange.record().router.as_deref().map(str::to_owned)),
            Self::TlsVersion => known(tls.map(|tls| format!("TLSv{}", tls.version))),
            Self::TlsCipher => tls.map_or("", |tls| tls.cipher).into(),
            Self::TlsServerName => {
                tls.and_then(|tls| tls.server_name.as_deref()).unwrap_or_default().into()
            }
        }
    }
}

/// `host[:port]` without the port.
fn host(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        // A colon inside brackets belongs to an address.
        Some((host, port)) if !port.ends_with(']') => host,
        _ => authority,
    }
}

fn lines<'a>(request: &'a Request, name: &HeaderName) -> Vec<Cow<'a, str>> {
    let lines = request.headers().get_all(name).iter();
    lines.map(|line| String::from_utf8_lossy(line.as_bytes())).collect()
}

/// The value of the first pair `name=…`; empty where there is none.
fn value<'a>(mut pairs: impl Iterator<Item = &'a str>, name: &str) -> String {
    let found = pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    found.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::time::Instant;

    use super::*;
    use crate::{Body, Connection, Exchange};

    fn filled(text: &str, headers: &[(&'static str, &str)]) -> String {
        let connection = Connection::new("192.0.2.1:1".parse().unwrap(), "web".into(), None);
        let exchange = Arc::new(Exchange::new(Arc::new(connection), Instant::now()));
        let mut parts = ::http::Request::new(()).into_parts().0;
        parts.uri = "/a%2Fb?x=1&y=2".parse().unwrap();
        for (name, value) in headers {
            parts.headers.append(*name, value.parse().unwrap());
        }
        Template::new(text).expand(&Request::new(Box::new(parts), Body::Empty, exchange))
    }

    #[test]
    fn variables_are_those_of_the_request() {
        let sent = [("host", "A.test:81"), ("x-user", "ann"), ("cookie", "a=b; sid=7")];
        for (text, wanted) in [
            (
                "https://$host/start?rd=$escaped_request_uri",
                "https://a.test/start?rd=%2Fa%252Fb%3Fx%3D1%26y%3D2",
            ),
            ("$scheme://$best_http_host$request_uri", "http://A.test:81/a%2Fb?x=1&y=2"),
            ("${http_host}:$server_port", "A.test:81:81"),
            ("$uri$is_args$args", "/a%2Fb?x=1&y=2"),
            ("$request_method $remote_addr", "GET 192.0.2.1"),
            ("$http_x_user-$cookie_sid-$arg_x-$arg_z", "ann-7-1-"),
        ] {
            assert_eq!(filled(text, &sent), wanted, "{text}");
        }
    }

    #[test]
    fn what_is_no_variable_stays() {
        for text in ["$", "a$$b", "$nope/x", "${host", "$1"] {
            assert_eq!(filled(text, &[("host", "a.test")]), text);
        }
        assert_eq!(
            filled("$host|$scheme", &[("host", "[::1]"), ("x-forwarded-proto", "https")]),
            "[::1]|https"
        );
    }
}
