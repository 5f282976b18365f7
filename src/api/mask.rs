//! Objects of the dynamic configuration without their secrets. A text is hidden unless its option is known to hold none.
//!
//! The support dump hides more: it goes to strangers, who are not to learn hosts and addresses either.

use std::collections::HashSet;
use std::sync::LazyLock;

use pontoon_cluster::PEOPLE;
use pontoon_compile::source::split;
use serde_json::Value;

use super::support::HIDDEN;

/// Options whose texts are shown.
const OPTIONS: &str = "\
    accessControlAllowHeaders accessControlAllowMethods accessControlAllowOriginList accessControlAllowOriginListRegex \
    accessControlExposeHeaders addAuthCookiesToResponse address allowOrigins allowedHosts alpnProtocols authRequestHeaders \
    authResponseHeaders authResponseHeadersRegex authSigninURL certResolver checkPeriod cipherSuites clientAuthType \
    contentSecurityPolicy contentSecurityPolicyReportOnly cookie curvePreferences customBrowserXSSValue \
    customFrameOptionsValue defaultEncoding dialKeepAlive dialTimeout domain encodings endpoints entryPoints \
    errorRequestHeaders except excludedContentTypes excludedIPs expression failureWindow fallback fallbackDuration \
    featurePolicy flushInterval header headerField hostname hostsProxyHeaders idleConnTimeout ids includedContentTypes \
    initialInterval interval main maxVersion method middlewares minVersion mode name names onNoQuorum options parentRefs \
    path pathPrefix peerCertURI period permissionsPolicy pingTimeout port prefix prefixes query readIdleTimeout readTimeout \
    realm recoveryDuration referrerPolicy regex remove replacement requestHeaderName requestHeaders resolver \
    responseHeaderTimeout retryExpression rule ruleSyntax sameSite sans scheme scope serverName serversTransport service \
    sourceRange sslHost status stores strategy terminationDelay timeout traceVerbosity trustDomain ttl type \
    unhealthyInterval url writeTimeout cooldown fallbackOn idleTimeout model nativeFormats provider providerModel \
    baseModel chatTools drop efforts keepAlive reasoning region sampling allowCountries asnHeader contentTypes countryHeader \
    denyCountries duration exempt index precompressed rejectedBy root window";
/// Headers whose values are shown.
const HEADERS: &str = "\
    Accept Accept-Encoding Access-Control-Allow-Origin Cache-Control Content-Security-Policy Content-Type Host \
    Referrer-Policy Server Strict-Transport-Security User-Agent Vary X-Content-Type-Options X-Forwarded-Host X-Forwarded-Port \
    X-Forwarded-Prefix X-Forwarded-Proto X-Frame-Options X-Robots-Tag";
/// Options in whose query a key may stand.
const URLS: [&str; 6] = ["address", "authSigninURL", "baseUrl", "path", "query", "url"];

static SHOWN: LazyLock<HashSet<&str>> = LazyLock::new(|| OPTIONS.split(' ').collect());

/// An object without its secrets.
pub(super) fn masked(object: &Value) -> Value {
    option("", "", object)
}

/// Hides the secrets in a service or middleware as Traefik's calls show it, if it was written through the API.
pub(super) fn hide_written(name: &str, element: &mut Value) {
    let Some(fields) = element.as_object_mut().filter(|_| split(name).1 == PEOPLE) else { return };
    for (key, value) in fields {
        match (key.as_str(), &*value) {
            ("serverStatus" | "serverState", Value::Object(servers)) => {
                let masked = |(url, it): (&String, &Value)| (server(url), it.clone());
                *value = servers.iter().map(masked).collect();
            }
            (_, Value::Object(_)) => *value = option("", key, value),
            _ => {}
        }
    }
}

/// Hides the secrets in the server URLs of services that were written through the API, in a flow or a list of servers.
pub(super) fn hide_written_servers(value: &mut Value) {
    let is_written =
        |key| value.get(key).and_then(Value::as_str).is_some_and(|it| split(it).1 == PEOPLE);
    let hide = |url: Option<&mut Value>| {
        if let Some(Value::String(url)) = url {
            *url = server(url);
        }
    };
    if is_written("service") {
        hide(value.get_mut("server"));
    } else if is_written("name") {
        let servers = value.get_mut("servers").and_then(Value::as_array_mut);
        servers.into_iter().flatten().for_each(|server| hide(server.get_mut("url")));
    }
    match value {
        Value::Array(items) => items.iter_mut().for_each(hide_written_servers),
        Value::Object(fields) => fields.values_mut().for_each(hide_written_servers),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// A server's URL as callers without a token see it.
pub(super) fn server(url: &str) -> String {
    without_query(&without_login(url))
}

/// Where two objects differ although they look the same when masked, such as `basicAuth.users`.
pub(super) fn hidden_changes(before: &Value, after: &Value) -> Vec<String> {
    let mut found = Vec::new();
    compare(&mut Vec::new(), [before, after, &masked(before), &masked(after)], &mut found);
    found
}

fn compare<'a>(path: &mut Vec<&'a str>, versions: [&'a Value; 4], found: &mut Vec<String>) {
    let [before, after, shown_before, shown_after] = versions;
    if let Value::Object(members) = before {
        for name in members.keys() {
            path.push(name);
            compare(path, versions.map(|one| one.get(name).unwrap_or(&Value::Null)), found);
            path.pop();
        }
    } else if before != after && shown_before == shown_after {
        found.push(path.join("."));
    }
}

/// The value of the option `name`, which stands in `parent`.
fn option(parent: &str, name: &str, value: &Value) -> Value {
    // Below these the names are the user's, and say nothing even where they are those of options.
    let holds_headers = matches!(
        (parent, name),
        ("healthCheck" | "targets", "headers") | ("headers", _) | (_, "set" | "add")
    );
    match value {
        _ if name == "plugin" => hidden(value),
        Value::Object(members) if holds_headers => {
            members.iter().map(|(name, value)| (name, header(name, value))).collect()
        }
        Value::Object(members) => {
            members.iter().map(|(inner, value)| (inner, option(name, inner, value))).collect()
        }
        Value::Array(items) => items.iter().map(|item| option(parent, name, item)).collect(),
        Value::String(text) if URLS.contains(&name) => without_query(&without_login(text)).into(),
        Value::String(text) if SHOWN.contains(name) => without_login(text).into(),
        Value::String(_) => hidden(value),
        Value::Null | Value::Bool(_) | Value::Number(_) => value.clone(),
    }
}

fn header(name: &str, value: &Value) -> Value {
    let shown = HEADERS.split(' ').any(|known| known.eq_ignore_ascii_case(name));
    if shown { value.clone() } else { hidden(value) }
}

/// The shape of a value, without its texts and numbers.
fn hidden(value: &Value) -> Value {
    match value {
        Value::String(text) if text.is_empty() => value.clone(),
        Value::String(_) | Value::Number(_) => HIDDEN.into(),
        Value::Array(items) => items.iter().map(hidden).collect(),
        Value::Object(members) => {
            members.iter().map(|(name, value)| (name, hidden(value))).collect()
        }
        Value::Null | Value::Bool(_) => value.clone(),
    }
}

/// A URL without the values of its parameters.
fn without_query(text: &str) -> String {
    let Some((path, query)) = text.split_once('?') else { return text.to_owned() };
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, _)) => format!("{name}={HIDDEN}"),
        None => pair.to_owned(),
    });
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

/// A URL without the name and the password in it.
fn without_login(text: &str) -> String {
    pontoon_http::url::replace_login(text, &format!("{HIDDEN}@")).into_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn secrets_are_not_told() {
        let object = json!({
            "basicAuth": {"users": ["ann:$apr1$x"], "realm": "shop", "removeHeader": true},
            "headers": {"customRequestHeaders": {"Authorization": "Bearer x", "X-Shop": "1"}},
            "forwardAuth": {"address": "http://ann:pw@auth/x?a@b", "tls": {"key": "MIGH", "ca": ""}},
            "certFile": "-----BEGIN", "password": "pw", "stores": ["a"],
        });
        let expected = json!({
            "basicAuth": {"users": ["xxxx"], "realm": "shop", "removeHeader": true},
            "headers": {"customRequestHeaders": {"Authorization": "xxxx", "X-Shop": "xxxx"}},
            "forwardAuth": {"address": "http://xxxx@auth/x?a@b", "tls": {"key": "xxxx", "ca": ""}},
            "certFile": "xxxx", "password": "xxxx", "stores": ["a"],
        });
        assert_eq!(masked(&object), expected);
    }

    #[test]
    fn what_nobody_listed_is_hidden_and_its_change_is_told() {
        let object = |secret: &str| {
            json!({
                "address": format!("http://auth/?key={secret}"),
                "headers": {"customRequestHeaders": {"name": secret, "cache-control": "no-store"}},
                "healthCheck": {"headers": {"cookie": secret}, "interval": "2s"},
                "novel": [secret],
                "plugin": {"guard": {"url": secret, "on": true}},
            })
        };
        assert_eq!(masked(&object("hush")), object(HIDDEN));
        assert_eq!(masked(&json!({"plugin": {"pin": 1234}})), json!({"plugin": {"pin": HIDDEN}}));
        assert_eq!(
            hidden_changes(&object("old"), &object("new")),
            [
                "address",
                "headers.customRequestHeaders.name",
                "healthCheck.headers.cookie",
                "novel",
                "plugin.guard.url"
            ]
        );
        assert!(hidden_changes(&json!({"rule": "a"}), &json!({"rule": "b"})).is_empty());
    }

    #[test]
    fn a_header_is_shown_by_its_whole_name() {
        assert_eq!(header("referrer-policy", &json!("origin")), "origin");
        assert_eq!(header("Policy", &json!("signed")), HIDDEN);
    }
}
