//! YAML objects in, a dynamic configuration out.

use super::KubernetesCrd;
use crate::follow::{Translate as _, Translation};
use crate::objects::of_yaml;
use crate::testing::{SOURCE, STRANGE, assert_configuration, assert_source, options, pods, urls};

fn translated(options: &KubernetesCrd, yaml: &str) -> Translation {
    options.translate(&of_yaml(&options.watched(), yaml))
}

#[test]
fn a_route_leads_to_the_pods_of_its_service() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("web", 80, &["10.0.0.1", "10.0.0.2"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: test.route}
spec:
  entryPoints: [web]
  routes:
  - match: Host(`foo.com`) && PathPrefix(`/bar`)
    kind: Rule
    priority: 12
    middlewares: [{name: strip}, {name: other@file}]
    services: [{name: web, port: 80, strategy: p2c, sticky: {cookie: {name: c}}}]
  tls: {certResolver: le, options: {name: strict}}
"),
    );
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r"
http:
  routers:
    default-test-route-6b204d94623b3df4370c:
      entryPoints: [web]
      rule: Host(`foo.com`) && PathPrefix(`/bar`)
      priority: 12
      middlewares: [default-strip, other@file]
      service: default-test-route-6b204d94623b3df4370c
      tls: {certResolver: le, options: default-strict}
  services:
    default-test-route-6b204d94623b3df4370c:
      loadBalancer:
        strategy: p2c
        sticky: {cookie: {name: c}}
        servers: [{url: 'http://10.0.0.1:80'}, {url: 'http://10.0.0.2:80'}]
",
    );
}

/// Ingresses name them as `default-o.x@kubernetescrd`.
#[test]
fn tls_options_keep_the_dots_of_their_names() {
    let cluster = pods("web", 80, &["10.0.0.1"])
        + "
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: o.x}
spec: {minVersion: VersionTLS13}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec:
  routes: [{match: Host(`a.test`), services: [{name: web, port: 80}]}]
  tls: {options: {name: o.x}}
";
    let made = translated(&KubernetesCrd::default(), &cluster).configuration;
    assert!(made.tls.unwrap().options.contains_key("default-o.x"));
    let router = made.http.unwrap().routers.into_values().next().unwrap();
    assert_eq!(&*router.tls.unwrap().options, "default-o.x");
}

#[test]
fn several_services_share_by_weight() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("a", 80, &["10.0.0.1"])
            + &pods("b", 443, &["10.0.0.2"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec:
  routes:
  - match: Path(`/`)
    services:
    - {name: a, port: 80, weight: 3}
    - {name: b, port: http}
    - {name: whole, kind: TraefikService}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: whole}
spec: {mirroring: {name: a, port: 80, mirrors: [{name: b, port: 443, percent: 10}]}}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: hrw}
spec: {highestRandomWeight: {services: [{name: whole, kind: TraefikService, weight: 2}]}}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: fail}
spec: {failover: {service: {name: a, port: 80}, fallback: {name: x@file, kind: TraefikService}, errors: {status: ['500']}}}
"),
    );
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r"
http:
  routers:
    default-r-ea3e18f6ac2df301c2eb: {rule: Path(`/`), service: default-r-ea3e18f6ac2df301c2eb}
  services:
    default-r-ea3e18f6ac2df301c2eb:
      weighted: {services: [{name: default-a-80, weight: 3}, {name: default-b-http, weight: 1}, {name: default-whole, weight: 1}]}
    default-a-80: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
    default-b-http: {loadBalancer: {servers: [{url: 'https://10.0.0.2:443'}]}}
    default-b-443: {loadBalancer: {servers: [{url: 'https://10.0.0.2:443'}]}}
    default-whole: {mirroring: {service: default-a-80, mirrors: [{name: default-b-443, percent: 10}]}}
    default-hrw: {highestRandomWeight: {services: [{name: default-whole, weight: 2}]}}
    default-fail: {failover: {service: default-a-80, fallback: x@file, errors: {status: ['500']}}}
",
    );
}

#[test]
#[expect(clippy::too_many_lines, reason = "most of them are objects")]
fn middlewares_get_what_secrets_hold() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("pages", 80, &["10.0.0.1"])
            + r"
apiVersion: v1
kind: Secret
metadata: {name: users}
data: {users: YTp4Cg==}
---
apiVersion: v1
kind: Secret
metadata: {name: authority}
data: {ca.crt: QQo=}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: auth}
spec: {basicAuth: {secret: users, realm: r, usersFile: /etc/passwd}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: all}
spec: {chain: {middlewares: [{name: auth}]}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: ask}
spec: {forwardAuth: {address: 'https://a.test', tls: {caSecret: authority}}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: pages}
spec: {errors: {status: ['500'], query: /x, service: {name: pages, port: 80}}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: told}
spec: {tap: {response: {service: {name: pages, port: 80}, path: /r, timeout: 5s}}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: lost}
spec: {digestAuth: {secret: none}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: limit}
spec: {rateLimit: {average: 10, period: 1m}}
---
apiVersion: traefik.io/v1alpha1
kind: MiddlewareTCP
metadata: {name: few}
spec: {inFlightConn: {amount: 2}}
"),
    );
    assert_eq!(
        made.problems,
        ["Middleware `default/lost`: `digestAuth`: secret `default/none` not found"]
    );
    assert_configuration(
        &made.configuration,
        r#"
http:
  middlewares:
    default-auth: {basicAuth: {users: ['a:x'], realm: r}}
    default-all: {chain: {middlewares: [default-auth]}}
    default-ask: {forwardAuth: {address: 'https://a.test', tls: {ca: "A\n"}}}
    default-pages: {errors: {status: ['500'], query: /x, service: default-pages-errorpage-service}}
    default-told: {tap: {response: {service: default-told-tap-response-service, path: /r, timeout: 5s}}}
    default-limit: {rateLimit: {average: 10, period: 1m}}
  services:
    default-pages-errorpage-service: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
    default-told-tap-response-service: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
tcp:
  middlewares:
    default-few: {inFlightConn: {amount: 2}}
"#,
    );
}

#[test]
fn tcp_and_udp_have_routes_too() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("db", 5432, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRouteTCP
metadata: {name: db}
spec:
  entryPoints: [db]
  routes: [{match: HostSNI(`*`), services: [{name: db, port: 5432, proxyProtocol: {version: 1}}]}]
  tls: {passthrough: true}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRouteUDP
metadata: {name: log}
spec: {routes: [{services: [{name: db, port: 5432}, {name: db, port: 5432, weight: 2}]}]}
"),
    );
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r"
tcp:
  routers:
    default-db-673acf455cb2dab0b43a:
      {entryPoints: [db], rule: HostSNI(`*`), service: default-db-673acf455cb2dab0b43a, tls: {passthrough: true}}
  services:
    default-db-673acf455cb2dab0b43a:
      loadBalancer: {servers: [{address: '10.0.0.1:5432'}], proxyProtocol: {version: 1}}
udp:
  routers: {default-log-0: {service: default-log-0}}
  services:
    default-log-0: {weighted: {services: [{name: default-log-0-db-5432, weight: 1}, {name: default-log-0-db-5432, weight: 2}]}}
    default-log-0-db-5432: {loadBalancer: {servers: [{address: '10.0.0.1:5432'}]}}
",
    );
}

#[test]
fn routers_of_streams_stay_where_their_service_cannot_be_made() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("db", 5432, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRouteTCP
metadata: {name: db}
spec: {routes: [{match: HostSNI(`*`), services: [{name: gone, port: 5432}]}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRouteUDP
metadata: {name: log}
spec: {routes: [{services: []}, {services: [{name: db, port: 1}, {name: db, port: 5432}]}]}
"),
    );
    assert_eq!(
        made.problems,
        [
            "IngressRouteTCP `default/db`: router `default-db-673acf455cb2dab0b43a`: service `default/gone` not found",
            "IngressRouteUDP `default/log`: router `default-log-1`: service `default/db`: has no port `1`; it has: 5432 (http)",
        ]
    );
    assert_configuration(
        &made.configuration,
        r"
tcp:
  routers:
    default-db-673acf455cb2dab0b43a: {rule: HostSNI(`*`), service: default-db-673acf455cb2dab0b43a}
udp:
  routers: {default-log-0: {service: default-log-0}, default-log-1: {service: default-log-1}}
  services:
    default-log-1: {weighted: {services: [{name: default-log-1-db-5432, weight: 1}]}}
    default-log-1-db-5432: {loadBalancer: {servers: [{address: '10.0.0.1:5432'}]}}
",
    );
}

#[test]
fn unknown_and_empty_options_leave_the_object() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec:
  routes:
  - match: Path(`/`)
    services: [{name: web, port: 80, responseForwarding: {flushInterval: ''}, sticky: {cookie: {name: c, partitioned: true}}}]
"),
    );
    let problem = "http.services.default-r-ea3e18f6ac2df301c2eb: `loadBalancer.sticky.cookie.partitioned` is unknown and ignored";
    assert_eq!(made.problems, [problem]);
    assert_eq!(urls(&made.configuration), ["http://10.0.0.1:80"]);
}

#[test]
fn certificates_options_and_transports_come_from_secrets() {
    let made = translated(
        &KubernetesCrd::default(),
        r"
apiVersion: v1
kind: Secret
metadata: {name: pair}
data: {tls.crt: Qwo=, tls.key: Swo=, ca.crt: QQo=}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default}
spec: {minVersion: VersionTLS13, clientAuth: {secretNames: [pair], clientAuthType: RequireAndVerifyClientCert}}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: open}
spec: {clientAuth: {secretNames: [gone]}}
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata: {name: default}
spec: {defaultCertificate: {secretName: pair}, certificates: [{secretName: pair}]}
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata: {name: default, namespace: other}
---
apiVersion: traefik.io/v1alpha1
kind: ServersTransport
metadata: {name: mtls}
spec: {serverName: a.test, rootCAs: [{secret: pair}], certificatesSecrets: [pair]}
---
apiVersion: traefik.io/v1alpha1
kind: ServersTransportTCP
metadata: {name: tcp}
spec: {dialTimeout: 5, tls: {rootCAsSecrets: [pair]}}
",
    );
    assert_eq!(
        made.problems,
        [
            "TLSStore `other/default`: is ignored: that of `default` is older, and there is only one default",
            "TLSOption `default/open`: secret `default/gone` not found",
        ]
    );
    assert_configuration(
        &made.configuration,
        r#"
http:
  serversTransports:
    default-mtls: {serverName: a.test, rootCAs: ["A\n"], certificates: [{certFile: "C\n", keyFile: "K\n"}]}
tcp:
  serversTransports:
    default-tcp: {dialTimeout: 5s, tls: {rootCAs: ["A\n"]}}
tls:
  certificates: [{certFile: "C\n", keyFile: "K\n", stores: [default]}]
  options:
    default:
      minVersion: VersionTLS13
      clientAuth: {caFiles: ["A\n"], clientAuthType: RequireAndVerifyClientCert}
  stores: {default: {defaultCertificate: {certFile: "C\n", keyFile: "K\n"}}}
"#,
    );
}

#[test]
fn http_and_tcp_services_take_concurrency_and_slow_start() {
    let route = |kind: &str, rule: &str| {
        format!(
            "
apiVersion: traefik.io/v1alpha1
kind: {kind}
metadata: {{name: r}}
spec: {{routes: [{{match: '{rule}', services: [{{name: web, port: 80, concurrency: {{maxPerServer: 7}}, slowStart: 9s}}]}}]}}
"
        )
    };
    for (kind, rule) in [("IngressRoute", "Path(`/`)"), ("IngressRouteTCP", "HostSNI(`*`)")] {
        let objects = pods("web", 80, &["10.0.0.1"]) + route(kind, rule).as_str();
        let made = translated(&KubernetesCrd::default(), &objects);
        let text = serde_json::to_string(&made.configuration).unwrap();
        assert!(
            text.contains(r#""maxPerServer":7"#) && text.contains(r#""slowStart":"9s""#),
            "{text}"
        );
    }
}

#[test]
fn a_route_with_a_mistake_leaves_the_others() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec:
  routes:
  - {match: Path(`/a`), services: [{name: web, port: 81}]}
  - {match: Path(`/b`), services: [{name: web, port: 80, namespace: other}]}
  - {match: Path(`/c`), services: [{name: web, port: 80, healthCheck: {path: /}}]}
  - {match: Path(`/d`), middlewares: [{name: m, namespace: other}], services: [{name: web, port: 80}]}
  - {match: Path(`/e`), services: [{name: web, port: 80}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: not-ours}
spec: {ingressClassName: nginx, routes: [{match: Path(`/f`), services: [{name: web, port: 80}]}]}
"),
    );
    let routers = made.configuration.http.unwrap().routers;
    let mut rules: Vec<_> = routers.values().map(|it| (&*it.rule, it.mistake.is_some())).collect();
    rules.sort_unstable();
    assert_eq!(rules, [("Path(`/d`)", true), ("Path(`/e`)", false)]);
    for (number, part) in
        ["has no port `81`", "allowCrossNamespace", "ExternalName", "middleware `m`"]
            .iter()
            .enumerate()
    {
        let problem = &made.problems[number];
        assert!(
            problem.starts_with("IngressRoute `default/r`: route ") && problem.contains(part),
            "{problem}"
        );
    }
}

#[test]
fn children_know_the_routers_of_their_parents() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: parent}
spec: {routes: [{match: Host(`a.test`)}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: child}
spec: {parentRefs: [{name: parent}], routes: [{match: Path(`/`), services: [{name: web, port: 80}]}]}
"),
    );
    let routers = made.configuration.http.unwrap().routers;
    let parent = routers.iter().find(|(_, router)| &*router.rule == "Host(`a.test`)").unwrap();
    let child = routers.values().find(|router| &*router.rule == "Path(`/`)").unwrap();
    assert_eq!((&*parent.1.service, &*child.parent_refs[0]), ("", parent.0.as_str()));
}

#[test]
fn options_select_what_is_watched() {
    let json = format!(r#"{{{SOURCE}, "namespaces": ["n"], "labelSelector": "a=b"}}"#);
    assert_source(&options::<KubernetesCrd>(&json), &["n"], "a=b");
}

#[test]
fn options_say_which_services_and_references_count() {
    let route = |name: &str, service: &str| {
        format!(
            "
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {{name: {name}}}
spec: {{routes: [{{match: Path(`/{name}`), {service}}}]}}
---
"
        )
    };
    let cluster = pods("web", 80, &["10.0.0.1"])
        + &pods("far", 80, &["10.0.0.2"]).replace("{name: far", "{namespace: other, name: far")
        + STRANGE
        + "
apiVersion: v1
kind: Node
metadata: {name: node}
status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}
---
apiVersion: v1
kind: Service
metadata: {name: open}
spec: {type: NodePort, clusterIP: 10.96.0.8, ports: [{port: 80, nodePort: 30080}]}
---
" + &route("a", "services: [{name: web, port: 80}]")
        + &route("b", "services: [{name: far, port: 80, namespace: other}]")
        + &route("c", "services: [{name: outer, port: 80}]")
        + &route("d", "services: [{name: empty, port: 80}]")
        + &route("e", "services: [{name: open, port: 80, nodePortLB: true}]")
        + &route("f", "middlewares: [{name: m@file}], services: [{name: web, port: 80}]");
    let found = |json: &str| {
        let options: KubernetesCrd = options(json);
        let watched = KubernetesCrd::default().watched();
        let made = options.translate(&of_yaml(&watched, &cluster)).configuration;
        let routers = made.http.iter().flat_map(|http| http.routers.values());
        let routers = routers.filter(|router| router.mistake.is_none());
        let rules: String = routers.filter_map(|router| router.rule.chars().nth(7)).collect();
        (rules, urls(&made).join(" "))
    };
    assert_eq!(found("{}").0, "aef");
    assert_eq!(found(r#"{"allowCrossNamespace": true}"#).0, "abef");
    assert_eq!(found(r#"{"allowExternalNameServices": true}"#).0, "acef");
    assert_eq!(found(r#"{"allowEmptyServices": true}"#).0, "adef");
    assert_eq!(found(r#"{"disableClusterScopeResources": true}"#).0, "af");
    assert_eq!(found(r#"{"crossProviderNamespaces": ["other"]}"#).0, "ae");
    assert_eq!(found(r#"{"ingressClass": "x"}"#).0, "");
    let native = found(r#"{"nativeLBByDefault": true}"#).1;
    assert!(native.contains("http://10.96.0.1:80"), "{native}");
    assert!(native.contains("http://10.96.0.8:80"), "it goes before the ports of nodes: {native}");
}

#[test]
fn services_within_other_objects_are_native_only_where_they_say_so() {
    let cluster = pods("web", 80, &["10.0.0.1"])
        + r"
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: whole}
spec: {weighted: {services: [{name: web, port: 80}, {name: web, port: http, nativeLB: true}]}}
";
    let made = translated(&options(r#"{"nativeLBByDefault": true}"#), &cluster);
    assert_eq!(urls(&made.configuration), ["http://10.0.0.1:80", "http://10.96.0.1:80"]);
}

/// Objects of two namespaces whose names read the same when they are joined.
const ALIKE: &str = r"
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: b-c, namespace: a, creationTimestamp: '2026-01-01T00:00:00Z'}
spec: {addPrefix: {prefix: /old}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: c, namespace: a-b, creationTimestamp: '2026-01-02T00:00:00Z'}
spec: {addPrefix: {prefix: /new}}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: web-80, namespace: a, creationTimestamp: '2026-01-03T00:00:00Z'}
spec: {weighted: {services: []}}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r, namespace: a-b, creationTimestamp: '2026-01-02T00:00:00Z'}
spec: {routes: [{match: Path(`/`), middlewares: [{name: c}], services: [{name: web, port: 80}]}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: b-r, namespace: a, creationTimestamp: '2026-01-01T00:00:00Z'}
spec: {routes: [{match: Path(`/`), middlewares: [{name: b-c}], services: [{name: web-80, kind: TraefikService}, {name: web, port: 80}]}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: lost, namespace: a-b}
spec: {routes: [{match: Path(`/lost`), middlewares: [{name: none}], services: [{name: web, port: 80}]}]}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: b-none, namespace: a}
spec: {addPrefix: {prefix: /none}}
---
";

fn alike() -> String {
    let within = |namespace: &str, address: &str| {
        pods("web", 80, &[address])
            .replace("{name: web", &format!("{{namespace: {namespace}, name: web"))
    };
    within("a", "10.0.0.1") + &within("a-b", "10.0.0.2") + ALIKE
}

/// An object must not capture the references to another whose generated name is the same.
#[test]
fn the_older_of_two_keeps_a_name_and_nobody_gets_the_others() {
    let made = translated(&KubernetesCrd::default(), &alike());
    let http = made.configuration.http.unwrap();
    let prefix = |name: &str| http.middlewares[name].add_prefix.clone().unwrap();
    assert_eq!(prefix("a-b-c"), serde_json::from_str(r#"{"prefix": "/old"}"#).unwrap());
    assert_eq!(prefix("a-b_c"), serde_json::from_str(r#"{"prefix": "/new"}"#).unwrap());
    let rules: Vec<(&str, &str)> = http
        .routers
        .iter()
        .map(|(name, router)| (name.as_str(), &*router.middlewares[0]))
        .collect();
    let expected = [("a-b-lost-", "a-b_none"), ("a-b-r-", "a-b-c"), ("a-b_r_0", "a-b_c")];
    for ((name, middleware), (start, expected)) in rules.iter().zip(expected) {
        assert!(name.starts_with(start) && *middleware == expected, "{rules:?}");
    }
    // A service of Kubernetes that is referred to, and one of ours that is called like it and its port.
    assert!(http.services["a-web-80"].load_balancer.is_none(), "it has a date, and the other none");
    assert!(http.services["a_web_80"].load_balancer.is_some());
    let expected = "Middleware `a-b/c`: its name `a-b-c` is already used by Middleware `a/b-c`, which is older: it is renamed to `a-b_c`";
    assert!(made.problems.iter().any(|problem| problem == expected), "{:?}", made.problems);
}

#[test]
fn safe_names_are_those_of_traefik() {
    let cluster = pods("whoami", 80, &["10.0.0.1"])
        + r"
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: test.route}
spec:
  routes:
  - {match: Path(`/`), middlewares: [{name: m}], services: [{name: wrr1, kind: TraefikService}]}
  - {match: Path(`/a`), services: [{name: whoami, port: 80}]}
---
apiVersion: traefik.io/v1alpha1
kind: TraefikService
metadata: {name: wrr1}
spec: {weighted: {services: [{name: x@file, kind: TraefikService}, {name: whoami, port: 80}]}}
";
    let made = translated(&options(r#"{"safeNaming": true}"#), &cluster);
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r"
http:
  routers:
    default_test.route_0: {rule: Path(`/`), middlewares: [default_m], service: default_wrr1}
    default_test.route_1: {rule: Path(`/a`), service: default_test.route_1}
  services:
    default_test.route_1: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
    default_wrr1: {weighted: {services: [{name: x@file, weight: 1}, {name: default_wrr1_wrr_1_default_whoami_80, weight: 1}]}}
    default_wrr1_wrr_1_default_whoami_80: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
",
    );
}

#[test]
fn the_default_of_tls_is_that_of_one_namespace() {
    let cluster = pods("web", 80, &["10.0.0.1"])
        + r"
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default, creationTimestamp: '2026-01-02T00:00:00Z'}
spec: {sniStrict: true}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default, namespace: edge, creationTimestamp: '2026-01-01T00:00:00Z'}
spec: {minVersion: VersionTLS13}
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata: {name: default}
spec: {certificates: [{secretName: pair}]}
---
apiVersion: v1
kind: Secret
metadata: {name: pair}
data: {tls.crt: Qwo=, tls.key: Swo=}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec: {routes: [{match: Path(`/`), services: [{name: web, port: 80}]}], tls: {options: {name: default}}}
";
    let found = |json: &str| {
        let made = translated(&options(json), &cluster);
        let tls = made.configuration.tls.unwrap_or_default();
        let strict = tls.options.get("default").map(|options| options.sni_strict);
        let routers = made.configuration.http.unwrap().routers;
        assert_eq!(routers.len(), 1, "a route that is not served keeps its requests");
        let served = routers.values().filter(|router| router.mistake.is_none()).count();
        (strict, tls.certificates.len(), served, made.problems.len())
    };
    // The oldest wins, and does not serve routes that explicitly reference the other.
    assert_eq!(found("{}"), (Some(false), 1, 0, 2));
    assert_eq!(found(r#"{"defaultTLSResourcesNamespace": "default"}"#), (Some(true), 1, 1, 1));
    assert_eq!(found(r#"{"defaultTLSResourcesNamespace": "edge"}"#), (Some(false), 0, 0, 3));
    assert_eq!(found(r#"{"defaultTLSResourcesNamespace": "none"}"#), (None, 0, 0, 4));
}

/// Ignoring an option of a newer release could admit more than its author intended.
#[test]
fn what_guards_is_not_used_without_an_option_that_is_unknown() {
    let made = translated(
        &KubernetesCrd::default(),
        &(pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: auth}
spec: {ipAllowList: {sourceRange: [0.0.0.0/0], onlyFromFuture: true}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: small}
spec: {compress: {level: 3}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {name: ask}
spec: {forwardAuth: {address: 'https://a.test', tls: {caOptional: true, pinned: x}}}
---
apiVersion: traefik.io/v1alpha1
kind: TLSOption
metadata: {name: default}
spec: {clientAuth: {clientAuthType: RequireAnyClientCert, crl: x}}
---
apiVersion: traefik.io/v1alpha1
kind: TLSStore
metadata: {name: default}
spec: {certificates: [], foo: 1}
---
apiVersion: traefik.io/v1alpha1
kind: ServersTransport
metadata: {name: t}
spec: {serverName: a.test, foo: 1}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: r}
spec: {routes: [{match: Path(`/`), colour: red, services: [{name: web, port: 80}]}]}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: s}
spec: {routes: [{match: Path(`/s`), services: [{name: web, port: 80}]}], tls: {clientAuth: x}}
"),
    );
    let http = made.configuration.http.unwrap();
    assert_eq!(http.middlewares.keys().collect::<Vec<_>>(), ["default-small"]);
    assert!(http.servers_transports.is_empty());
    let routers: Vec<_> =
        http.routers.values().map(|it| (&*it.rule, it.mistake.is_some())).collect();
    assert_eq!(routers, [("Path(`/`)", false), ("Path(`/s`)", true)]);
    let options = &made.configuration.tls.unwrap().options["default"];
    let kind = &options.client_auth.as_ref().unwrap().client_auth_type;
    assert!(kind.starts_with("unusable"), "nobody is let in: {kind}");
    for part in ["onlyFromFuture", "level", "pinned", "crl", "foo", "colour", "tls.clientAuth"] {
        assert!(made.problems.iter().any(|one| one.contains(part)), "{part}: {:?}", made.problems);
    }
}

#[test]
fn plugins_get_what_config_maps_hold_and_secrets_stay_hidden() {
    let made = |value: &str| {
        translated(
            &KubernetesCrd::default(),
            &format!(
                "
apiVersion: v1
kind: ConfigMap
metadata: {{name: texts}}
data: {{greeting: hello}}
---
apiVersion: v1
kind: Secret
metadata: {{name: key}}
data: {{k: QQ==}}
---
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {{name: p}}
spec: {{plugin: {{demo: {{deep: [{{text: '{value}'}}]}}}}}}
"
            ),
        )
    };
    // Read access to the API must not reveal the secret.
    let secret = "urn:k8s:secret:key:k";
    for (value, expected) in [("urn:k8s:configmap:texts:greeting", "hello"), (secret, secret)] {
        let http = made(value).configuration.http.unwrap();
        let options = serde_json::to_value(&http.middlewares["default-p"]).unwrap();
        assert_eq!(options["plugin"]["demo"]["deep"][0]["text"], expected);
        assert_eq!(options["plugin"]["@secrets"][0]["value"] == "A", value == secret);
    }
    for value in ["urn:k8s:configmap:texts:none", "urn:k8s:configmap:texts", "urn:k8s:secret:no:k"]
    {
        let made = made(value);
        assert!(made.configuration.http.is_none() && made.problems.len() == 1, "{value}");
    }
}
