//! A setting that protects less than it appears to is a warning in `pontoon check`, the log and Problems.

use serde_json::{Value, json};

use crate::support::running::{CERTIFICATE, Running, eventually};

const STARTUP: &str = "
api: {insecure: true}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
entryPoints:
  traefik: {address: '127.0.0.1:0'}
  web: {address: '127.0.0.1:0', asDefault: true}
  proxied: {address: '127.0.0.1:0', forwardedHeaders: {trustedIPs: [10.0.0.5]}}
  insecure: {address: '127.0.0.1:0', forwardedHeaders: {insecure: true}}
  mutual: {address: '127.0.0.1:0', http: {tls: {options: mutual@file}}}
";

/// Each middleware on a router of its entry point.
fn with_middlewares<'a>(all: impl Iterator<Item = (&'a str, &'a Value)>) -> Value {
    let mut configuration = json!({
        "http": {"routers": {"open": {"rule": "Path(`/`)", "service": "noop@internal"}}},
        "tls": {"options": {"mutual": {"clientAuth": {"caFiles": ["tls/cert.pem"]}}}},
    });
    for (number, (entry_point, middleware)) in all.enumerate() {
        let name = format!("m{number}");
        configuration["http"]["middlewares"][&name] = middleware.clone();
        configuration["http"]["routers"][&name] = json!({"rule": format!("Path(`/{name}`)"),
            "service": "noop@internal", "entryPoints": [entry_point], "middlewares": [name]});
    }
    configuration
}

async fn start(startup: &str, configuration: &Value) -> Running {
    Running::start(startup, &[("app.yml", &format!("{configuration:#}")), ("tls.yml", CERTIFICATE)])
        .await
}

fn list(range: &str, strategy: Value) -> Value {
    json!({"ipAllowList": {"sourceRange": [range], "ipStrategy": strategy}})
}

#[tokio::test]
async fn each_weak_setting_is_reported_in_all_three_places() {
    let private = "10.0.0.0/8";
    let by = |criterion: Value| json!({"inFlightReq": {"amount": 1, "sourceCriterion": criterion}});
    let middlewares = [
        ("web", list("10.0.0.1/0", Value::Null), "admits every address"),
        ("web", list(private, json!({"depth": 1})), "finds no address"),
        ("web", list(private, json!({"depth": -1})), "is negative and ignored"),
        ("proxied", list(private, Value::Null), "admits every client of the trusted proxy"),
        (
            "proxied",
            list(private, json!({"depth": 1, "excludedIPs": ["::1"]})),
            "is ignored beside `depth`",
        ),
        (
            "insecure",
            list(private, json!({"depth": 1})),
            "choose its address with `X-Forwarded-For`",
        ),
        ("any", list(private, Value::Null), "choose its address with a PROXY header"),
        ("web", json!({"rateLimit": {"burst": 5}}), "nothing is limited"),
        ("web", json!({"headers": {"sslRedirect": true}}), "`sslRedirect` is ignored"),
        ("proxied", json!({"rateLimit": {"average": 5}}), "share one limit"),
        (
            "proxied",
            by(json!({"requestHeaderName": "X-Forwarded-For"})),
            "does not tell clients apart",
        ),
        (
            "proxied",
            by(json!({"ipStrategy": {"excludedIPs": ["::1"], "ipv6Subnet": 64}})),
            "`ipStrategy.ipv6Subnet` is ignored",
        ),
        (
            "web",
            json!({"headers": {"allowedHosts": ["a"], "isDevelopment": true}}),
            "`allowedHosts` is not checked",
        ),
        (
            "web",
            json!({"forwardAuth": {"address": "http://a", "authResponseHeaders": ["X-A, X-B"]}}),
            "not the name of one header",
        ),
        (
            "web",
            json!({"forwardAuth": {"address": "http://a", "tls": {"ca": "tls/cert.pem"}}}),
            "is not encrypted",
        ),
        (
            "web",
            json!({"forwardAuth": {"address": "https://a", "tls": {"ca": "tls/cert.pem", "insecureSkipVerify": true}}}),
            "verifies nothing",
        ),
        (
            "insecure",
            json!({"forwardAuth": {"address": "http://a", "trustForwardHeader": true}}),
            "can choose the host and path",
        ),
        (
            "web",
            json!({"plugin": {"jwt": {"signingSecret": "secret"}}}),
            "short enough to be guessed",
        ),
    ];
    let mut configuration =
        with_middlewares(middlewares.iter().map(|(on, options, _)| (*on, options)));
    let options = &mut configuration["tls"]["options"];
    options["old"] = json!({"minVersion": "TLS13"});
    options["any"] = json!({"clientAuth": {"caFiles": ["tls/cert.pem"], "clientAuthType": "RequireAnyClientCert"}});
    configuration["http"]["routers"]["own"] = json!({"rule": "Host(`a`)", "service": "noop@internal", "entryPoints": ["mutual"], "tls": {}});
    configuration["tcp"] = json!({
        "routers": {"through": {"rule": "HostSNI(`b`)", "service": "s", "entryPoints": ["mutual"],
            "tls": {"passthrough": true, "options": "mutual"}}},
        "middlewares": {"all": {"ipAllowList": {"sourceRange": ["::/0"]}}},
        "services": {"s": {"loadBalancer": {"servers": [{"address": "127.0.0.1:9"}]}}},
    });
    let startup = format!(
        "{STARTUP}  any: {{address: '127.0.0.1:0', proxyProtocol: {{insecure: true, trustedIPs: [10.0.0.5]}}}}
  all: {{address: '127.0.0.1:0', forwardedHeaders: {{trustedIPs: [0.0.0.0/0]}}}}
"
    );
    let others = [
        "`TLS13` is not one of",
        "does not verify clients against `caFiles`",
        "no client certificate is requested",
        "is ignored with `passthrough`",
        "any client is trusted, not only",
        "`0.0.0.0/0` lets any client choose",
        "`::/0`, which admits every address",
    ];
    let running = start(&startup, &configuration).await;
    let checked = running.checked().await;
    assert!(checked.contains(" 0 errors"), "{checked}");
    let problems = eventually("the problems", || async {
        Some(running.api("/api/problems").await.to_string()).filter(|all| all.contains("m0@file"))
    })
    .await;
    for text in middlewares.iter().map(|(.., text)| *text).chain(others) {
        assert!(checked.contains(text), "{text}: {checked}");
        assert!(problems.contains(text), "{text}: {problems}");
        running.logged(text).await;
    }
}

#[tokio::test]
async fn ordinary_guards_have_no_warnings() {
    let limit = |strategy: Value| json!({"rateLimit": {"average": 5, "sourceCriterion": {"ipStrategy": strategy}}});
    let middlewares = [
        ("web", list("10.0.0.0/8", Value::Null)),
        ("web", json!({"rateLimit": {"average": 5}})),
        ("web", json!({"basicAuth": {"users": ["ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M="]}})),
        ("insecure", list("10.0.0.0/8", Value::Null)),
        ("proxied", list("10.0.0.5", Value::Null)),
        ("proxied", list("192.168.0.0/16", Value::Null)),
        ("proxied", list("10.0.0.0/8", json!({"address": "client"}))),
        ("proxied", limit(json!({"depth": 1}))),
        ("proxied", limit(json!({"address": "connection"}))),
        ("proxied", json!({"inFlightReq": {"amount": 5}})),
        (
            "proxied",
            json!({"forwardAuth": {"address": "http://a", "trustForwardHeader": true, "authResponseHeaders": ["X-User"]}}),
        ),
    ];
    let running =
        start(STARTUP, &with_middlewares(middlewares.iter().map(|(on, it)| (*on, it)))).await;
    let checked = running.checked().await;
    assert!(checked.contains("0 errors, 0 warnings"), "{checked}");
    assert_eq!(running.api("/api/problems").await, json!([]));
    assert!(!running.output().contains("ERR"), "{}", running.output());
}
