//! What annotations do with requests, as middlewares, in the order in which they run.

use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde_json::{Value, json};

use super::annotations::Annotations;
use super::{KubernetesIngressNginx, snippets};
use crate::core::{ConfigMap, Secret};
use crate::draft::object;
use crate::ingress::resources::Backend;
use crate::objects::Objects;
use crate::secrets;

/// A middleware, and how the name of its router goes on in its own.
pub(super) type Named = (&'static str, Value);

/// Where annotations stand.
pub(super) struct Place<'a> {
    pub(super) options: &'a KubernetesIngressNginx,
    pub(super) objects: &'a Objects,
    pub(super) annotations: Annotations<'a>,
    pub(super) namespace: &'a str,
    /// Name of the ingress.
    pub(super) name: &'a str,
    /// Host and path of the rule.
    pub(super) host: &'a str,
    pub(super) path: &'a str,
    pub(super) backend: &'a Backend,
}

/// A variable of nginx.
static VARIABLE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\$(?:\{(\w+)\}|(\w+))").expect("the pattern is fixed"));

impl Place<'_> {
    /// `text` with those variables of nginx that the ingress tells. Others stay as they are written.
    pub(super) fn filled(&self, text: &str) -> String {
        let service = self.backend.service.as_ref();
        let fill = |found: &Captures<'_>| {
            let group = |number| found.get(number).map(|group| group.as_str());
            match group(1).or(group(2)).unwrap_or_default() {
                "namespace" => self.namespace.to_owned(),
                "ingress_name" => self.name.to_owned(),
                "location_path" => self.path.to_owned(),
                "service_name" => service.map_or_else(String::new, |one| one.name.clone()),
                "service_port" => {
                    service.map_or_else(String::new, |one| one.port.wanted().to_string())
                }
                "host" | "server_name" if self.has_one_host() => self.host.to_lowercase(),
                _ => group(0).unwrap_or_default().to_owned(),
            }
        };
        VARIABLE.replace_all(text, fill).into_owned()
    }

    /// True where requests for one host only come here.
    fn has_one_host(&self) -> bool {
        let is_one = !self.host.is_empty() && !self.host.starts_with('*');
        is_one && self.annotations.text("server-alias").is_none()
    }
}

/// The middlewares of a path, but for the pages of errors, which come first.
///
/// Differs: authenticators are asked before the path and the host are rewritten, so that clients come back to where they were.
///
/// `authorities`: what the names start with of TLS options that check clients' certificates by the ones of this ingress.
pub(super) fn all(place: &Place<'_>, authorities: &str) -> Result<Vec<Named>, String> {
    let parts = [
        app_root(place),
        redirect(place),
        users(place)?,
        buffering(place),
        allow_list(place),
        deny_list(place),
        cors(place),
        requests(place),
        connections(place),
        certificate(place, authorities),
        headers(place)?,
        snippets::middlewares(place)?,
        ask(place)?,
        rewrite(place),
        host(place)?,
        retry(place),
    ];
    Ok(parts.into_iter().flatten().collect())
}

fn app_root(place: &Place<'_>) -> Vec<Named> {
    let root = place.annotations.text("app-root").filter(|root| root.starts_with('/'));
    let made = root.map(|root| {
        let replacement = format!("${{1}}{root}");
        let options = json!({"regex": r"^(https?://[^/]+)/(\?.*)?$", "replacement": replacement});
        ("app-root", json!({"redirectRegex": options}))
    });
    made.into_iter().collect()
}

/// Variables of nginx are groups, so that a replacement can name them. One that is not known is empty, as in Traefik.
const URL: &str =
    r"^(?P<scheme>https?)://(?P<http_host>(?P<host>\[[^/]*\]|[^/:]*)[^/]*)(?P<request_uri>.*)$";

fn redirect(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    let to = |kind, code, default| {
        let url = annotations.text(kind)?;
        let is_redirect = |code: &i64| matches!(code, 300..=303 | 307 | 308);
        Some((url, annotations.number(code).filter(is_redirect).unwrap_or(default)))
    };
    let for_now = to("temporal-redirect", "temporal-redirect-code", 302);
    let made = for_now.or_else(|| to("permanent-redirect", "permanent-redirect-code", 301)).map(
        |(url, code)| {
            let options = json!({"regex": URL, "replacement": url, "statusCode": code});
            ("redirect", json!({"redirectRegex": options}))
        },
    );
    made.into_iter().collect()
}

fn allow_list(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    let ranges = annotations
        .list("allowlist-source-range")
        .or_else(|| annotations.list("whitelist-source-range"));
    let made = ranges.map(|ranges| {
        let strategy = place.options.ip_allow_list_strategy.as_ref();
        let strategy = strategy.and_then(|one| serde_json::to_value(one).ok());
        let options = object([("sourceRange", ranges.into()), ("ipStrategy", strategy.into())]);
        ("allowed-source-range", json!({"ipAllowList": options}))
    });
    made.into_iter().collect()
}

fn deny_list(place: &Place<'_>) -> Vec<Named> {
    let ranges = place.annotations.list("denylist-source-range");
    let made = ranges.map(|ranges| {
        let strategy = place.options.ip_allow_list_strategy.as_ref();
        let strategy = strategy.and_then(|one| serde_json::to_value(one).ok());
        let options = object([("sourceRange", ranges.into()), ("ipStrategy", strategy.into())]);
        ("denied-source-range", json!({"ipDenyList": options}))
    });
    made.into_iter().collect()
}

/// `NAME` or `NAMESPACE/NAME`; another namespace must be allowed.
pub(super) fn reference<'a>(
    place: &Place<'a>,
    annotation: &str,
    text: &'a str,
) -> Result<(&'a str, &'a str), String> {
    let (namespace, name) = text.split_once('/').unwrap_or((place.namespace, text));
    if namespace == place.namespace || place.options.allow_cross_namespace_resources {
        return Ok((namespace, name));
    }
    Err(format!(
        "annotation `{annotation}`: `{text}` is in another namespace: set `allowCrossNamespaceResources` to allow it"
    ))
}

fn users(place: &Place<'_>) -> Result<Vec<Named>, String> {
    let annotations = place.annotations;
    let Some(kind) = annotations.text("auth-type") else { return Ok(Vec::new()) };
    let secret = annotations.text("auth-secret").ok_or("annotation `auth-secret` is missing")?;
    let (namespace, name) = reference(place, "auth-secret", secret)?;
    let users: Vec<String> = if annotations.text("auth-secret-type") == Some("auth-map") {
        // One entry for each user.
        let found = place.objects.get::<Secret>(namespace, name);
        let found = found.ok_or_else(|| format!("secret `{namespace}/{name}` not found"))?;
        let users = found
            .data
            .iter()
            .map(|(user, hash)| format!("{user}:{}", String::from_utf8_lossy(hash).trim()));
        users.collect()
    } else {
        // A file of nginx: with comments, and with other entries beside it.
        secrets::users_in(place.objects, namespace, name, "auth")?
    };
    let realm = annotations.text("auth-realm").unwrap_or_default();
    let options = object([("users", users.into()), ("realm", realm.into())]);
    match kind {
        "basic" => Ok(vec![("basic-auth", json!({"basicAuth": options}))]),
        "digest" => Ok(vec![("digest-auth", json!({"digestAuth": options}))]),
        other => Err(format!("annotation `auth-type`: `{other}`: use basic or digest")),
    }
}

/// Whom to ask, in place of the host of an address: the host of the request. Nothing else that a client sends may say so.
const HOSTS: [&str; 4] = ["$host", "$http_host", "$best_http_host", "$server_name"];

fn ask(place: &Place<'_>) -> Result<Vec<Named>, String> {
    let annotations = place.annotations;
    let global = Some(place.options.global_auth_url.as_str());
    let global = global
        .filter(|url| !url.is_empty() && annotations.text("enable-global-auth") != Some("false"));
    let Some(url) = annotations.text("auth-url").or(global) else { return Ok(Vec::new()) };
    let url = place.filled(url);
    let host = url.split(['/', '?']).nth(2).unwrap_or_default();
    if host.contains('$') && (place.host.is_empty() || !HOSTS.contains(&host)) {
        return Err(format!(
            "annotation `auth-url`: `{url}`: the host must not depend on the client"
        ));
    }
    let method = annotations.text("auth-method");
    if method.is_some_and(|method| !method.chars().all(|letter| letter.is_ascii_uppercase())) {
        return Err("annotation `auth-method`: is not a method".to_owned());
    }
    let sign_in = annotations.text("auth-signin").map(|url| {
        let mark = if url.contains('?') { '&' } else { '?' };
        let back = format!("{mark}rd=$scheme://$best_http_host$escaped_request_uri");
        if url.contains("rd=") { url.to_owned() } else { url.to_owned() + &back }
    });
    let options = object([
        ("variables", (url.contains('$') || sign_in.is_some()).into()),
        ("address", url.into()),
        ("method", method.into()),
        ("authResponseHeaders", annotations.list("auth-response-headers").into()),
        ("authSigninURL", sign_in.into()),
    ]);
    Ok(vec![("forward-auth", json!({"forwardAuth": options}))])
}

fn requests(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    let factor = annotations.number("limit-burst-multiplier").filter(|factor| *factor > 0);
    let mut made = Vec::new();
    for (annotation, period) in [("limit-rpm", "1m"), ("limit-rps", "1s")] {
        if let Some(average) = annotations.number(annotation).filter(|average| *average > 0) {
            let burst = average.saturating_mul(factor.unwrap_or(5));
            let options = json!({"average": average, "period": period, "burst": burst});
            made.push((annotation, json!({"rateLimit": options})));
        }
    }
    made
}

fn connections(place: &Place<'_>) -> Vec<Named> {
    let amount = place.annotations.number("limit-connections").filter(|amount| *amount > 0);
    let made = amount.map(|amount| {
        let options = json!({"amount": amount, "sourceCriterion": {"ipStrategy": {}}});
        ("limit-connections", json!({"inFlightReq": options}))
    });
    made.into_iter().collect()
}

fn buffering(place: &Place<'_>) -> Vec<Named> {
    let (annotations, options) = (place.annotations, place.options);
    let on =
        |annotation, default| annotations.text(annotation).map_or(default, |value| value == "on");
    let requests = on("proxy-request-buffering", options.proxy_request_buffering);
    let responses = on("proxy-buffering", options.proxy_buffering);
    if !requests && !responses {
        return Vec::new();
    }
    let mut made = json!({});
    if requests {
        let memory = annotations.size("client-body-buffer-size");
        made["memRequestBodyBytes"] = memory.unwrap_or(options.client_body_buffer_size).into();
        let size = annotations.size("proxy-body-size").unwrap_or(options.proxy_body_size);
        made["maxRequestBodyBytes"] = size.into();
    }
    if responses {
        let size = annotations.size("proxy-buffer-size").unwrap_or(options.proxy_buffer_size);
        let number = annotations.number("proxy-buffers-number");
        let memory = size.saturating_mul(number.unwrap_or(options.proxy_buffers_number));
        let file = annotations.size("proxy-max-temp-file-size").unwrap_or(1 << 30);
        made["memResponseBodyBytes"] = memory.into();
        made["maxResponseBodyBytes"] = memory.saturating_add(file).into();
    }
    vec![("buffering", json!({"buffering": made}))]
}

fn cors(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    if !annotations.is_true("enable-cors") {
        return Vec::new();
    }
    let list = |annotation, default: &[&str]| {
        let default = || default.iter().map(ToString::to_string).collect();
        annotations.list(annotation).unwrap_or_else(default)
    };
    let headers = [
        "DNT",
        "Keep-Alive",
        "User-Agent",
        "X-Requested-With",
        "If-Modified-Since",
        "Cache-Control",
        "Content-Type",
        "Range",
        "Authorization",
    ];
    let methods = ["GET", "PUT", "POST", "DELETE", "PATCH", "OPTIONS"];
    let origins: Vec<String> = list("cors-allow-origin", &["*"]);
    // All origins get a `*`, with which browsers let no page read what is for somebody who has signed in.
    let credentials = annotations.text("cors-allow-credentials") != Some("false")
        && !origins.iter().any(|origin| origin == "*");
    let options = json!({
        "accessControlAllowCredentials": credentials,
        "accessControlAllowHeaders": list("cors-allow-headers", &headers),
        "accessControlAllowMethods": list("cors-allow-methods", &methods),
        "accessControlAllowOriginList": origins,
        "accessControlExposeHeaders": list("cors-expose-headers", &[]),
        "accessControlMaxAge": annotations.number("cors-max-age").unwrap_or(1_728_000),
    });
    vec![("cors", json!({"headers": options}))]
}

/// What the client has shown, for the server. What a client says of itself does not reach servers that ask for certificates.
///
/// Differs: where nobody checks certificates (`optional_no_ca`), the server is told so, and not whether the authority knows them.
fn certificate(place: &Place<'_>, authorities: &str) -> Vec<Named> {
    let annotations = place.annotations;
    if annotations.text("auth-tls-secret").is_none() {
        return Vec::new();
    }
    let is_told = annotations.is_true("auth-tls-pass-certificate-to-upstream")
        && annotations.text("auth-tls-verify-client") != Some("off");
    let verify = if is_told {
        // Another ingress of the same host may ask for more, or for less.
        let kinds = ["RequireAndVerifyClientCert", "VerifyClientCertIfGiven"];
        kinds.map(|kind| format!("{authorities}-{kind}@kubernetesingressnginx")).join(",")
    } else {
        "-".to_owned()
    };
    vec![("pass-certificate-to-upstream", json!({"passTLSClientCert": {"nginxVerify": verify}}))]
}

/// `$1` is followed by text in nginx, and by the rest of a name here.
fn groups(target: &str) -> String {
    let mut text = String::with_capacity(target.len());
    let mut letters = target.chars().peekable();
    while let Some(letter) = letters.next() {
        match letters.peek() {
            Some(digit) if letter == '$' && digit.is_ascii_digit() => {
                text.extend(["${", &digit.to_string(), "}"]);
                letters.next();
            }
            _ => text.push(letter),
        }
    }
    text
}

fn rewrite(place: &Place<'_>) -> Vec<Named> {
    let target = place.annotations.text("rewrite-target").filter(|target| *target != place.path);
    let Some(target) = target.map(groups) else { return Vec::new() };
    let path = if place.path.is_empty() { "^.*$" } else { place.path };
    if target.starts_with("http://") || target.starts_with("https://") {
        let regex = format!("(?i)^https?://[^/]+(?:{path}).*$");
        let options = json!({"regex": regex, "replacement": target, "statusCode": 302});
        return vec![("rewrite-target", json!({"redirectRegex": options}))];
    }
    let prefix = place.annotations.text("x-forwarded-prefix").map(groups);
    let options = json!({
        // The target is the whole path then, whatever part of the old one has been matched.
        "regex": format!("(?i)^.*?(?:{path}).*$"),
        "replacement": target,
        "forwardedPrefix": prefix.unwrap_or_default(),
    });
    vec![("rewrite-target", json!({"replacePathRegex": options}))]
}

fn host(place: &Place<'_>) -> Result<Vec<Named>, String> {
    let Some(host) = place.annotations.text("upstream-vhost") else { return Ok(Vec::new()) };
    let host = place.filled(host);
    if host.contains('$') {
        return Err(format!(
            "annotation `upstream-vhost`: `{host}`: request variables are not supported"
        ));
    }
    Ok(vec![("vhost", json!({"headers": {"customRequestHeaders": {"Host": host}}}))])
}

fn headers(place: &Place<'_>) -> Result<Vec<Named>, String> {
    let Some(map) = place.annotations.text("custom-headers") else { return Ok(Vec::new()) };
    let (namespace, name) = reference(place, "custom-headers", map)?;
    let found = place.objects.get::<ConfigMap>(namespace, name);
    let found = found.ok_or_else(|| format!("config map `{namespace}/{name}` not found"))?;
    let allowed = &place.options.global_allowed_response_headers;
    let mut response = serde_json::Map::new();
    for (header, value) in &found.data {
        if !allowed.iter().any(|one| one.eq_ignore_ascii_case(header)) {
            return Err(format!(
                "annotation `custom-headers`: `{header}` is not among `globalAllowedResponseHeaders`"
            ));
        }
        response.insert(header.clone(), value.trim().into());
    }
    if response.is_empty() {
        return Ok(Vec::new());
    }
    Ok(vec![("custom-headers", json!({"headers": {"customResponseHeaders": response}}))])
}

fn retry(place: &Place<'_>) -> Vec<Named> {
    let (annotations, options) = (place.annotations, place.options);
    let tries = annotations.number("proxy-next-upstream-tries");
    let tries = tries.unwrap_or(options.proxy_next_upstream_tries);
    let when = annotations.text("proxy-next-upstream").unwrap_or(&options.proxy_next_upstream);
    let when: Vec<&str> = when.split_whitespace().collect();
    if tries == 1 || tries < 0 || when.is_empty() || when.contains(&"off") {
        return Vec::new();
    }
    let seconds = annotations.number("proxy-next-upstream-timeout");
    let seconds = seconds.unwrap_or(options.proxy_next_upstream_timeout);
    let statuses: Vec<&str> = when.iter().filter_map(|one| one.strip_prefix("http_")).collect();
    let network = when.contains(&"error") || when.contains(&"timeout");
    let made = object([
        // 0 means all servers.
        ("attempts", if tries == 0 { 10 } else { tries }.into()),
        ("status", statuses.into()),
        ("disableRetryOnNetworkError", (!network).into()),
        ("retryNonIdempotentMethod", when.contains(&"non_idempotent").into()),
        ("timeout", if seconds > 0 { seconds.into() } else { Value::Null }),
    ]);
    vec![("retry", json!({"retry": made}))]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_of_nginx_end_behind_their_digit() {
        assert_eq!(groups("/new/$1abc$2"), "/new/${1}abc${2}");
        assert_eq!(groups("/a$"), "/a$");
    }
}
