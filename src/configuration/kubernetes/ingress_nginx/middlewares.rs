//! Translates annotations into middlewares, in execution order.

use pontoon_config::quote::literal;
use serde_json::{Value, json};

use super::catalog::is_line;
use super::place::{Place, about, substitute};
use super::snippets::{Headers, Rewrite, Snippet, is_header};
use super::{bodies, external_auth};
use crate::draft::object;

/// A middleware, and what its name adds to that of its router.
pub(super) type Named = (&'static str, Value);

/// As in nginx, preflights need no login, and limits also count failed ones.
pub(super) fn before_guards(place: &Place<'_>, server: &Snippet, own: &Snippet) -> Vec<Named> {
    let parts = [
        custom_headers(place),
        response_headers(server, own),
        cors(place),
        redirect(place),
        requests(place),
        connections(place),
    ];
    parts.into_iter().flatten().collect()
}

/// Guards see the request as the client has sent it. `own_rewrite` has the flag `break`, so it replaces `rewrite-target`.
pub(super) fn after_guards(
    place: &Place<'_>,
    server: &Snippet,
    own: &Snippet,
    own_rewrite: Option<&Rewrite>,
) -> Result<Vec<Named>, String> {
    let mut headers = merged(&server.request, &own.request);
    // Removing such a header is meant for the client's value, which authentication has replaced already.
    let copied = external_auth::copied_headers(place, own);
    headers.retain(|name, value| {
        !value.is_empty() || !copied.iter().any(|it| it.eq_ignore_ascii_case(name))
    });
    let mut made: Vec<Named> = bodies::buffering(place).into_iter().collect();
    made.extend(with_variables("snippet-request", "customRequestHeaders", &headers));
    made.extend(own_rewrite.map_or_else(|| rewrite(place), |it| vec![it.middleware()]));
    made.extend(host(place)?.into_iter().chain(retry(place)));
    Ok(made)
}

/// A `headers` middleware with one option, unless that is empty.
pub(super) fn with_variables(name: &'static str, option: &str, headers: &Headers) -> Option<Named> {
    let variables = headers.values().any(|value| value.contains('$'));
    let options = object([(option, json!(headers)), ("variables", variables.into())]);
    (!headers.is_empty()).then(|| (name, json!({"headers": options})))
}

fn merged(first: &Headers, second: &Headers) -> Headers {
    first.clone().into_iter().chain(second.clone()).collect()
}

fn response_headers(server: &Snippet, own: &Snippet) -> Vec<Named> {
    let (mut set, mut add, mut variable) = (Headers::new(), Headers::new(), Headers::new());
    let (mut remove, mut replaced) = (Vec::new(), merged(&server.response, &own.response));
    for (name, value) in merged(&server.added, &own.added) {
        // `proxy_hide_header` with `add_header` replaces the upstream's header.
        let replaces = value.contains('$') || replaced.get(&name).is_some_and(String::is_empty);
        let headers = if replaces { &mut replaced } else { &mut add };
        headers.insert(name, value);
    }
    for (name, value) in replaced {
        if value.is_empty() {
            remove.push(name);
        } else if value.contains('$') {
            variable.insert(name, value);
        } else {
            set.insert(name, value);
        }
    }
    let constant = (set.len() + add.len() + remove.len() > 0).then(|| {
        ("snippet", json!({"responseHeaderModifier": {"set": set, "add": add, "remove": remove}}))
    });
    let variable = with_variables("snippet-variables", "customResponseHeaders", &variable);
    constant.into_iter().chain(variable).collect()
}

/// Variables of nginx are groups, so that a replacement can name them. An unknown one is empty, as in Traefik.
const URL: &str = concat!(
    r"^(?P<scheme>https?)://(?P<http_host>(?P<host>\[[^/]*\]|[^/:]*)[^/]*)",
    r"(?P<request_uri>(?P<uri>[^?]*)(?P<is_args>\??)(?P<args>.*))$"
);

fn redirect(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    let to = |kind, code, default| {
        let url = place.filled(annotations.text(kind)?);
        let known = |name: &str| URL.contains(&format!("<{name}>")).then(String::new);
        if substitute(&url, known).contains('$') {
            place.warn(kind, "it has a variable that is not supported, and is left empty");
        }
        Some((url, annotations.number(code).unwrap_or(default)))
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

fn requests(place: &Place<'_>) -> Vec<Named> {
    let annotations = place.annotations;
    let factor = annotations.number("limit-burst-multiplier").filter(|factor| *factor > 0);
    let exempt =
        annotations.list("limit-allowlist").or_else(|| annotations.list("limit-whitelist"));
    if exempt.is_some() && annotations.text("limit-connections").is_some() {
        place.warn("limit-connections", "it also limits the clients that are exempt from rates");
    }
    let exempt = exempt.unwrap_or_default();
    let mut made = Vec::new();
    for (annotation, period) in [("limit-rpm", "1m"), ("limit-rps", "1s")] {
        if let Some(average) = annotations.number(annotation).filter(|average| *average > 0) {
            let burst = average.saturating_mul(factor.unwrap_or(5));
            let options =
                json!({"average": average, "period": period, "burst": burst, "exempt": exempt});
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
    let mut origins: Vec<String> = list("cors-allow-origin", &["*"]);
    if !origins.iter().all(|origin| is_line(origin)) {
        place.warn("cors-allow-origin", "origins without a comma between their lines are ignored");
        origins.retain(|origin| is_line(origin));
    }
    // With `*`, browsers send no credentials; allowing them here would echo every origin instead.
    let is_public = origins.iter().any(|origin| origin == "*");
    if is_public && annotations.is_true("cors-allow-credentials") {
        place.warn("cors-allow-credentials", "it is ignored: list origins in `cors-allow-origin`");
    }
    let credentials = annotations.flag("cors-allow-credentials") != Some(false) && !is_public;
    let wildcards = origins.extract_if(.., |origin| origin.len() > 1 && origin.contains('*'));
    let regexes: Vec<String> = wildcards
        .map(|origin| format!("(?i)^{}$", literal(&origin).replacen(r"\*", "[a-z0-9-]+", 1)))
        .collect();
    let options = json!({
        "accessControlAllowCredentials": credentials,
        "accessControlAllowHeaders": list("cors-allow-headers", &headers),
        "accessControlAllowMethods": list("cors-allow-methods", &methods),
        "accessControlAllowOriginList": origins,
        "accessControlAllowOriginListRegex": regexes,
        "accessControlExposeHeaders": list("cors-expose-headers", &[]),
        "accessControlMaxAge": annotations.number("cors-max-age").unwrap_or(1_728_000),
    });
    vec![("cors", json!({"headers": options}))]
}

/// Passes the client certificate to the server. If certificates are requested, the client's own values of these headers are
/// removed.
///
/// Differs: with `optional_no_ca`, the headers report that the certificate was not verified, not whether the CA issued it.
pub(super) fn certificate(place: &Place<'_>, authorities: &str) -> Vec<Named> {
    let annotations = place.annotations;
    if annotations.text("auth-tls-secret").is_none() {
        return Vec::new();
    }
    let passes_certificate = annotations.is_true("auth-tls-pass-certificate-to-upstream")
        && annotations.text("auth-tls-verify-client") != Some("off");
    let verify = if passes_certificate {
        // Another ingress of the same host may be more or less strict.
        let kinds = ["RequireAndVerifyClientCert", "VerifyClientCertIfGiven"];
        kinds.map(|kind| format!("{authorities}-{kind}@kubernetesingressnginx")).join(",")
    } else {
        "-".to_owned()
    };
    vec![("pass-certificate-to-upstream", json!({"passTLSClientCert": {"nginxVerify": verify}}))]
}

/// `$1` is followed by text in nginx, and by the rest of a name here.
pub(super) fn groups(target: &str) -> String {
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
    let (path, target) = (place.path, place.filled(&target));
    if substitute(&target, |name| name.parse::<u8>().ok().map(|_| String::new())).contains('$') {
        place.warn("rewrite-target", "variables other than the path's groups are left empty");
    }
    if target.starts_with("http://") || target.starts_with("https://") {
        let regex = format!("(?i)^https?://[^/]+(?:{path}).*$");
        let options = json!({"regex": regex, "replacement": target, "statusCode": 302});
        return vec![("rewrite-target", json!({"redirectRegex": options}))];
    }
    let prefix = place.annotations.text("x-forwarded-prefix").map(groups);
    let mut options = json!({
        // The target is the whole path then, whatever part of the old one has been matched.
        "regex": format!("(?i)^.*?(?:{path}).*$"),
        "replacement": target,
        "forwardedPrefix": prefix.unwrap_or_default(),
    });
    if target.contains('?') {
        let is_group = |name: &str| matches!(name.as_bytes(), [b'0'..=b'9']);
        options["replacement"] = substitute(&target, |it| (!is_group(it)).then(String::new)).into();
        options["nginxFlag"] = "break".into();
    }
    vec![("rewrite-target", json!({"replacePathRegex": options}))]
}

fn host(place: &Place<'_>) -> Result<Option<Named>, String> {
    let Some(host) = place.annotations.text("upstream-vhost") else { return Ok(None) };
    let host = place.template(host).map_err(about("upstream-vhost"))?;
    Ok(with_variables("vhost", "customRequestHeaders", &[("Host".to_owned(), host)].into()))
}

fn custom_headers(place: &Place<'_>) -> Vec<Named> {
    let Some(map) = place.annotations.text("custom-headers") else { return Vec::new() };
    let warn = |problem: &String| place.warn("custom-headers", problem);
    let allowed = &place.options.global_allowed_response_headers;
    let mut response = Headers::new();
    for (header, value) in place.config_map(map).inspect_err(warn).into_iter().flatten() {
        if is_header(header) && allowed.iter().any(|one| one.eq_ignore_ascii_case(header)) {
            response.insert(header.clone(), value.trim().replace(char::is_control, " "));
        } else {
            warn(&format!("`{header}` is not set: add it to `globalAllowedResponseHeaders`"));
        }
    }
    if response.is_empty() {
        return Vec::new();
    }
    vec![("custom-headers", json!({"headers": {"customResponseHeaders": response}}))]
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
