//! Upstream settings: protocol, TLS, timeouts and session affinity.

use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::locations::{is_plain, stem};
use super::place::{Place, about};
use crate::draft::object;
use crate::secrets;

/// The transport to the servers.
pub(super) fn transport(place: &Place<'_>, scheme: &str) -> Result<Value, String> {
    let (annotations, options) = (place.annotations, place.options);
    let seconds = |annotation, default| annotations.number(annotation).unwrap_or(default);
    let times = json!({
        "dialTimeout": seconds("proxy-connect-timeout", options.proxy_connect_timeout),
        "responseHeaderTimeout": seconds("proxy-read-timeout", options.proxy_read_timeout),
        "writeTimeout": seconds("proxy-send-timeout", 0),
        "idleConnTimeout": options.upstream_keepalive_timeout,
    });
    let mut made = json!({"forwardingTimeouts": times});
    if scheme != "https" {
        return Ok(made);
    }
    // As in nginx, servers are verified only on request.
    let verified = annotations.text("proxy-ssl-verify") == Some("on");
    made["insecureSkipVerify"] = (!verified).into();
    if let Some(versions) = annotations.text("proxy-ssl-protocols") {
        let pick = |name, listed, other| if versions.contains(name) { listed } else { other };
        made["minVersion"] = pick("TLSv1.2", "VersionTLS12", "VersionTLS13").into();
        made["maxVersion"] = pick("TLSv1.3", "VersionTLS13", "VersionTLS12").into();
    }
    let sends_name = annotations.text("proxy-ssl-server-name") == Some("on") || verified;
    if let Some(name) = annotations.text("proxy-ssl-name").filter(|_| sends_name) {
        made["serverName"] = name.into();
    }
    if !sends_name && annotations.text("proxy-ssl-name").is_some() {
        place.warn("proxy-ssl-name", "it needs `proxy-ssl-server-name` or `proxy-ssl-verify`");
    }
    if let Some(secret) = annotations.text("proxy-ssl-secret") {
        let (namespace, name) = place.reference(secret).map_err(about("proxy-ssl-secret"))?;
        // The secret often holds only the CA that verifies servers.
        if secrets::has_pair(place.objects, namespace, name)? {
            let (certificate, key) = secrets::pair(place.objects, namespace, name)?;
            made["certificates"] = json!([{"certFile": certificate, "keyFile": key}]);
        }
        if verified {
            made["rootCAs"] = json!([secrets::authorities(place.objects, namespace, name)?]);
        }
    }
    Ok(made)
}

/// The load balancer's fields for strategy and affinity.
pub(super) fn balancing(place: &Place<'_>) -> Value {
    let hash = place.annotations.text("upstream-hash-by").map(|text| place.filled(text));
    let strategy = match place.annotations.text("load-balance") {
        _ if hash.is_some() => "hrw",
        Some("ewma") => "leasttime",
        _ => "",
    };
    // The client's address is already the default key.
    let hash = hash.filter(|hash| !matches!(&**hash, "$remote_addr" | "$binary_remote_addr"));
    object([
        ("strategy", strategy.into()),
        ("nginxUpstreamHashBy", hash.into()),
        ("sticky", sticky(place, "")),
    ])
}

/// `sticky`, where the affinity is one of cookies.
pub(super) fn sticky(place: &Place<'_>, suffix: &str) -> Value {
    let annotations = place.annotations;
    if annotations.text("affinity") != Some("cookie") {
        return Value::Null;
    }
    let name = annotations.text("session-cookie-name").unwrap_or("INGRESSCOOKIE");
    let same_site = annotations.text("session-cookie-samesite").unwrap_or_default().to_lowercase();
    let expires = annotations.number("session-cookie-expires");
    let age = annotations.number("session-cookie-max-age").or(expires);
    let path = annotations.text("session-cookie-path");
    let path = path.map_or_else(|| cookie_scope(place), str::to_owned);
    let cookie = object([
        ("name", format!("{name}{suffix}").into()),
        ("httpOnly", true.into()),
        ("secure", annotations.is_true("session-cookie-secure").into()),
        ("sameSite", same_site.into()),
        ("maxAge", age.unwrap_or_default().into()),
        ("expires", expires.unwrap_or_default().into()),
        ("path", path.into()),
        ("domain", annotations.text("session-cookie-domain").unwrap_or_default().into()),
    ]);
    json!({"cookie": cookie})
}

/// Tells apart the services of an Ingress that differ only in the path of their cookie. The one with the shortest has none.
pub(super) fn service_suffix(place: &Place<'_>) -> String {
    let annotations = place.annotations;
    if annotations.text("affinity") != Some("cookie")
        || annotations.text("session-cookie-path").is_some()
    {
        return String::new();
    }
    let own = cookie_scope(place);
    let is_first = cookie_paths(place).all(|(_, other)| (own.len(), &own) <= (other.len(), &other));
    if is_first { String::new() } else { format!("-{}", normalized(&own)) }
}

/// The cookie's default path. A path below another one with the same backend shares its session.
fn cookie_scope(place: &Place<'_>) -> String {
    let own = cookie_path(place.path);
    let covers = |other: &str| {
        own.strip_prefix(other).is_some_and(|rest| other.ends_with('/') || rest.starts_with('/'))
    };
    let above =
        cookie_paths(place).filter(|(host, it)| *host == place.site.server.host && covers(it));
    let widest = above.map(|(_, path)| path).min_by_key(String::len);
    widest.unwrap_or(own)
}

/// The host and the [`cookie_path`] of each path of the Ingress that has this backend.
fn cookie_paths<'a>(place: &Place<'a>) -> impl Iterator<Item = (&'a str, String)> {
    let backend = place.backend;
    place.ingress.spec.rules.iter().flat_map(move |rule| {
        let paths = rule.http.paths.iter().filter(move |it| it.backend == *backend);
        paths.map(move |it| (rule.host.as_str(), cookie_path(&it.path)))
    })
}

/// The longest path whose cookies browsers send with all requests that `path` matches. The services of a host have cookies of
/// one name, so only their paths keep them apart.
fn cookie_path(path: &str) -> String {
    if is_plain(path) && path.starts_with('/') {
        return path.to_owned();
    }
    let regex = format!("^{}", path.trim_start_matches('^'));
    let start = stem(&regex);
    let rest = regex.get(1 + start.len()..).unwrap_or_default();
    // By convention, these continue with a new segment.
    let ends_segment = ["$", "(/", "($|/", "(?:/", "/?"].iter().any(|it| rest.starts_with(it));
    let directory = if ends_segment { start } else { start.rsplit_once('/').map_or("", |it| it.0) };
    if directory.starts_with('/') { directory.to_owned() } else { "/".to_owned() }
}

/// Client authentication: the secret with the CAs, the mode, and the resulting TLS options.
pub(super) type ClientAuth<'a> = ((&'a str, &'a str), &'static str, Value);

/// The required client authentication, if any.
pub(super) fn client_auth<'a>(place: &Place<'a>) -> Result<Option<ClientAuth<'a>>, String> {
    let annotations = place.annotations;
    let Some(secret) = annotations.text("auth-tls-secret") else { return Ok(None) };
    let kind = match annotations.text("auth-tls-verify-client").unwrap_or("on") {
        "on" => "RequireAndVerifyClientCert",
        "optional" => "VerifyClientCertIfGiven",
        "optional_no_ca" => "RequestClientCert",
        "off" => return Ok(None),
        other => {
            return Err(format!("annotation `auth-tls-verify-client`: `{other}` is unknown"));
        }
    };
    let (namespace, name) = place.reference(secret).map_err(about("auth-tls-secret"))?;
    let authorities = secrets::authorities(place.objects, namespace, name)
        .map_err(|why| format!("annotation `auth-tls-secret`: {why}"))?;
    let mut options = json!({"clientAuth": {"caFiles": [authorities], "clientAuthType": kind}});
    if kind != "RequestClientCert"
        && let Some(list) = secrets::revocation_list(place.objects, namespace, name)?
    {
        options["clientAuth"]["crlFiles"] = json!([list]);
    }
    Ok(Some(((namespace, name), kind, options)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_covers_the_literal_segments_of_its_path() {
        for (path, expected) in [
            ("/", "/"),
            ("/v1.0/api", "/v1.0/api"),
            ("/api(/|$)(.*)", "/api"),
            ("/api/?(.*)", "/api"),
            ("/shop/v[0-9]+/cart", "/shop"),
            ("/users?/", "/"),
            ("/a|/b", "/"),
        ] {
            assert_eq!(cookie_path(path), expected, "{path}");
        }
    }
}
