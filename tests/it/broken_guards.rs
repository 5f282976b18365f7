//! A router whose guard is broken never leaves its requests to a broader router.

use std::fs;

use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::running::{CERTIFICATE, Running, ask, echo, eventually, get, send};
use crate::support::tls::trusting_connector;

const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0', asDefault: true}
  traefik: {address: '127.0.0.1:0'}
  other: {address: '127.0.0.1:0'}
  modeled: {address: '127.0.0.1:0', http: {middlewares: [of-the-provider]}}
api: {insecure: true}
providers:
  providersThrottleDuration: 20ms
  file: {directory: dynamic}
";

/// Each kind of error in each guard; `null` is a middleware that is not defined.
fn broken() -> Vec<Value> {
    vec![
        Value::Null,
        json!({"basicAuht": {"users": ["a:b"]}}),
        json!({"basicAuth": null}),
        json!({"basicAuth": {"user": ["a:b"]}}),
        json!({"basicAuth": {"users": ["no colon"]}}),
        json!({"basicAuth": {"usersFile": "missing"}}),
        json!({"basicAuth": {"users": ["a:b"]}, "compress": {}}),
        json!({"digestAuth": {"users": ["a:b"]}}),
        json!({"digestAuth": {"usersFile": "missing"}}),
        json!({"forwardAuth": {"address": "http://a", "authResponseHeadersRegex": "("}}),
        json!({"forwardAuth": {"address": "https://a", "tls": {"cert": "missing"}}}),
        json!({"forwardAuth": {"address": "http://a", "forwardBody": "perhaps"}}),
        json!({"ipAllowList": {"sourceRange": ["10.0.0.0/33"]}}),
        json!({"ipAllowList": {"rejectStatusCode": 404}}),
        json!({"ipAllowList": {"sourceRange": ["::1"], "ipStrategy": {"excludedIPs": ["x"]}}}),
        json!({"ipAllowList": {"sourceRange": ["::1"], "ipStrategy": {"address": "either"}}}),
        json!({"ipWhiteList": {"sourceRange": ["office"]}}),
        json!({"rateLimit": {"average": 1, "period": "-1s"}}),
        json!({"inFlightReq": {"amount": 1, "sourceCriterion": {"requestHeaderName": "a b"}}}),
        json!({"chain": {"middlewares": ["missing"]}}),
        json!({"chain": {"middlewares": ["broken-plain", "sound"]}}),
        json!({"plugin": {"undeclared": {"a": 1}}}),
        json!({"plugin": {"coraza": {"mode": "sometimes"}}}),
        json!({"plugin": {"jwt": {"publicKey": "missing"}}}),
        json!({"plugin": {"api-key": {"secretValues": ["not a hash"]}}}),
    ]
}

/// A router for everything, and the objects that the others share.
fn base(server: &str) -> Value {
    json!({"http": {
        "routers": {"wide": {"rule": "PathPrefix(`/`)", "service": "app", "entryPoints": ["web", "other"]}},
        "middlewares": {
            "sound": {"ipAllowList": {"sourceRange": ["127.0.0.1"]}},
            "broken-plain": {"retry": {"attempts": -1}},
        },
        "services": {"app": {"loadBalancer": {"servers": [{"url": format!("http://{server}")}]}}},
    }})
}

async fn start(configuration: &Value) -> Running {
    let files = [("app.yml", &*format!("{configuration:#}")), ("tls.yml", CERTIFICATE)];
    let running = Running::start_in(Running::prepare(STARTUP, &files)).await;
    running.until("/", |answer| answer.status == 200).await;
    running
}

async fn status(running: &Running, path: &str) -> u16 {
    get(running.address("web"), path).await.unwrap().status
}

#[tokio::test]
async fn every_error_in_every_guard_closes_its_routers_and_is_reported() {
    let (_backend, server) = echo("app", "http").await;
    let mut configuration = base(&server);
    let http = &mut configuration["http"];
    let ways = ["direct", "chain", "service", "parent", "child"];
    for (number, middleware) in broken().into_iter().enumerate() {
        let guard = format!("guard{number}x");
        let name = |way: &str| format!("{way}{number}x");
        let rule = |way: &str| format!("PathPrefix(`/{}`)", name(way));
        http["middlewares"][&guard] = middleware;
        http["middlewares"][name("chain")] = json!({"chain": {"middlewares": ["sound", guard]}});
        http["services"][name("service")] =
            json!({"weighted": {"services": [{"name": "app"}]}, "middlewares": [guard]});
        let routers = &mut http["routers"];
        routers[name("direct")] =
            json!({"rule": rule("direct"), "service": "app", "middlewares": [guard]});
        routers[name("chain")] =
            json!({"rule": rule("chain"), "service": "app", "middlewares": [name("chain")]});
        routers[name("service")] = json!({"rule": rule("service"), "service": name("service")});
        routers[name("parent")] = json!({"rule": rule("parent"), "middlewares": [guard]});
        routers[name("above")] = json!({"rule": rule("child")});
        routers[name("child")] = json!({"rule": rule("child"), "service": "app", "middlewares": [guard], "parentRefs": [name("above")]});
        routers[name("sibling")] = json!({"rule": "PathPrefix(`/`)", "service": "app", "parentRefs": [name("above"), name("parent")]});
    }
    let running = start(&configuration).await;
    let checked = running.checked().await;
    let problems = eventually("the problems", || async {
        Some(running.api("/api/problems").await.to_string()).filter(|all| all.contains("direct0x"))
    })
    .await;
    for (number, middleware) in broken().iter().enumerate() {
        for way in ways {
            assert_eq!(
                status(&running, &format!("/{way}{number}x")).await,
                503,
                "{way}: {middleware}"
            );
        }
        let (router, guard) = (format!("direct{number}x@file"), format!("guard{number}x"));
        let shown = running.api(&format!("/api/http/routers/{router}")).await;
        assert_eq!(shown["status"], "disabled", "{middleware}");
        let cause = shown["error"][0].as_str().unwrap();
        running.logged(&format!("router {router} is disabled: {cause}")).await;
        assert!(problems.contains(&format!("The router {router} is disabled")), "{middleware}");
        assert!(checked.contains(&guard) || checked.contains(cause), "{middleware}: {checked}");
    }
    let explained = running.api("/api/explain?url=http://a/direct0x&entryPoint=web").await;
    let explained = &explained["entryPoints"][0];
    assert_eq!(explained["router"]["name"], "direct0x@file");
    assert!(explained["disabled"].is_string(), "{explained}");
}

#[tokio::test]
async fn a_disabled_router_is_skipped_only_if_no_guard_is_involved() {
    let (_backend, server) = echo("app", "http").await;
    let cases = [
        (json!({"service": "app", "middleware": ["sound"]}), 503),
        (json!({"service": "app", "middlewares": ["sound"], "priority": "high"}), 503),
        (json!({"service": "missing", "middlewares": ["sound"]}), 503),
        (json!({"service": "app", "middlewares": ["broken-plain", "sound"]}), 503),
        (json!({"service": "app", "middlewares": ["broken-plain"]}), 200),
        (json!({"service": "missing"}), 200),
    ];
    let mut configuration = base(&server);
    let routers = &mut configuration["http"]["routers"];
    for (number, (router, _)) in cases.iter().enumerate() {
        routers[format!("r{number}")] = router.clone();
        routers[format!("r{number}")]["rule"] = json!(format!("PathPrefix(`/r{number}`)"));
    }
    routers["modeled"] =
        json!({"rule": "PathPrefix(`/`)", "service": "app", "entryPoints": ["modeled"]});
    let running = start(&configuration).await;
    for (number, (router, expected)) in cases.iter().enumerate() {
        assert_eq!(status(&running, &format!("/r{number}")).await, *expected, "{router}");
    }
    let modeled = get(running.address("modeled"), "/").await.unwrap();
    assert_eq!(modeled.status, 503, "the entry point's middleware is missing");
}

#[tokio::test]
async fn a_guard_that_breaks_in_a_reload_closes_its_router_until_it_is_fixed() {
    let (_backend, server) = echo("app", "http").await;
    let with = |last: &str| {
        let mut configuration = base(&server);
        let directives =
            ["SecRuleEngine On", r#"SecRule ARGS "@contains x" "id:1,phase:1,deny""#, last];
        configuration["http"]["middlewares"]["firewall"] =
            json!({"plugin": {"coraza": {"crsEnabled": false, "directives": directives}}});
        configuration["http"]["routers"]["admin"] =
            json!({"rule": "PathPrefix(`/admin`)", "service": "app", "middlewares": ["firewall"]});
        configuration
    };
    let running = start(&with("SecRuleRemoveById 2")).await;
    running.until("/admin?q=x", |answer| answer.status == 403).await;
    for (last, expected) in [("SecRuleRemoveById 2;", 503), ("SecRuleRemoveById 3", 403)] {
        fs::write(running.path("dynamic/app.yml"), with(last).to_string()).unwrap();
        let is_settled = |status: u16| {
            assert_ne!(status, 200, "the request has passed without the firewall");
            status == expected
        };
        running.until("/admin?q=x", |answer| is_settled(answer.status)).await;
    }
}

/// The status for a request to `name` over TLS; `None` if the connection is closed.
async fn over_tls(running: &Running, name: &str, path: &str) -> Option<u16> {
    let socket = TcpStream::connect(running.address("web")).await.unwrap();
    let server_name = ServerName::try_from(name.to_owned()).unwrap();
    let stream = trusting_connector().connect(server_name, socket).await.ok()?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {name}\r\n\r\n");
    Some(send(&mut Reader::new(stream), request.as_bytes()).await.ok()?.status)
}

#[tokio::test]
async fn broken_tls_options_admit_nobody() {
    let (_backend, server) = echo("app", "http").await;
    let mut configuration = base(&server);
    configuration["tls"] = json!({"options": {
        "undecodable": {"clientAuht": {"caFiles": ["ca.pem"]}},
        "unread": {"clientAuth": {"caFiles": ["missing.pem"]}},
        "misspelled": {"clientAuth": {"clientAuthType": "Required"}},
    }});
    let names = ["undecodable", "unread", "misspelled", "undefined"];
    let routers = &mut configuration["http"]["routers"];
    routers["secure"] = json!({"rule": "PathPrefix(`/`)", "service": "app", "tls": {}});
    for name in names {
        let rules = [format!("Host(`{name}.test`)"), format!("PathPrefix(`/{name}`)")];
        for (number, rule) in rules.iter().enumerate() {
            routers[format!("{name}{number}")] =
                json!({"rule": rule, "service": "app", "tls": {"options": name}});
        }
    }
    let running = start(&configuration).await;
    assert_eq!(over_tls(&running, "a.test", "/").await, Some(200));
    for name in names {
        assert_eq!(over_tls(&running, &format!("{name}.test"), "/").await, None, "{name}");
        assert_eq!(over_tls(&running, "a.test", &format!("/{name}")).await, Some(503), "{name}");
    }
}

#[tokio::test]
async fn a_tcp_router_with_a_broken_guard_closes_its_connections() {
    let (_backend, server) = echo("app", "http").await;
    let cases = [
        (json!({"middlewares": ["sound"]}), Some(200)),
        (json!({"service": "missing"}), Some(200)),
        (json!({"middlewares": ["missing"]}), None),
        (json!({"middlewares": ["invalid"]}), None),
        (json!({"middlewares": ["undecodable"]}), None),
        (json!({"middlewares": ["sound"], "service": "missing"}), None),
        (json!({"middleware": ["sound"]}), None),
        (json!({"tls": {"options": "missing"}}), None),
        (json!({"tls": {"option": "strict"}}), None),
    ];
    let mut configuration = base(&server);
    configuration["tcp"] = json!({
        "routers": {
            "wide": {"rule": "HostSNI(`*`)", "service": "app", "tls": {}},
            "plain-wide": {"rule": "HostSNI(`*`)", "service": "app", "entryPoints": ["other"]},
            "plain": {"rule": "ClientIP(`127.0.0.1`)", "service": "app", "entryPoints": ["other"], "middlewares": ["invalid"]},
        },
        "middlewares": {
            "sound": {"ipAllowList": {"sourceRange": ["127.0.0.1"]}},
            "invalid": {"ipAllowList": {"sourceRange": ["office"]}},
            "undecodable": {"ipAllowList": {"sourceRanges": ["127.0.0.1"]}},
        },
        "services": {"app": {"loadBalancer": {"servers": [{"address": server}]}}},
    });
    for (number, (options, _)) in cases.iter().enumerate() {
        let mut router =
            json!({"rule": format!("HostSNI(`r{number}.test`)"), "service": "app", "tls": {}});
        router.as_object_mut().unwrap().extend(options.as_object().unwrap().clone());
        configuration["tcp"]["routers"][format!("r{number}")] = router;
    }
    let running = start(&configuration).await;
    for (number, (options, expected)) in cases.iter().enumerate() {
        assert_eq!(
            over_tls(&running, &format!("r{number}.test"), "/").await,
            *expected,
            "{options}"
        );
        if expected.is_none() {
            running.logged(&format!("TCP router r{number}@file")).await;
        }
    }
    let mut plain = Reader::new(TcpStream::connect(running.address("other")).await.unwrap());
    assert!(ask(&mut plain, "/").await.is_err());
}
