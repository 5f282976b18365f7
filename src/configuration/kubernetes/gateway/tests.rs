//! YAML objects in, a dynamic configuration and statuses out.

use pontoon_provider::kubernetes_options::crd::KubernetesCrd;
use serde_json::Value;

use super::{EntryPoint, Gateways, KubernetesGateway, StatusAddress};
use crate::follow::{Translate as _, Translation};
use crate::objects::of_yaml;
use crate::references::hash;
use crate::testing::{SOURCE, STRANGE, assert_configuration, assert_source, options, pods, urls};

const GATEWAY: &str = r"
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: pontoon}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  gatewayClassName: pontoon
  listeners:
  - {name: http, protocol: HTTP, port: 80, allowedRoutes: {namespaces: {from: All}}}
  - {name: pass, protocol: TLS, port: 443, hostname: '*.db.test', tls: {mode: Passthrough}}
---
";

/// The provider alone; no other ports can be had.
fn gateways(options: KubernetesGateway, entry_points: Vec<EntryPoint>) -> Gateways {
    Gateways {
        options,
        entry_points,
        custom_resources: None,
        given: Default::default(),
        opened: |_port, _udp| Err(std::io::ErrorKind::AddrInUse.into()),
    }
}

fn translated(yaml: &str) -> Translation {
    let entry_point =
        |name: &str, port, tls| EntryPoint { name: name.to_owned(), port, udp: port == 53, tls };
    let entry_points = vec![
        entry_point("web", 80, false),
        entry_point("websecure", 443, false),
        entry_point("db", 5432, false),
        entry_point("dns", 53, false),
    ];
    let custom_resources = Some(KubernetesCrd::default());
    let gateways =
        Gateways { custom_resources, ..gateways(KubernetesGateway::default(), entry_points) };
    gateways.translate(&of_yaml(&gateways.watched(), yaml))
}

/// The desired status of an object.
fn status<'a>(made: &'a Translation, kind: &str, name: &str) -> &'a Value {
    let mut found = made.statuses.iter().filter(|one| one.kind.name == kind && one.name == name);
    &found.next().unwrap_or_else(|| panic!("no status of {kind} {name}")).value
}

/// `TYPE=REASON` of conditions, with a `!` where one does not hold.
fn reported(conditions: &Value) -> Vec<String> {
    let conditions = conditions.as_array().unwrap().iter().map(|one| {
        let not = if one["status"] == "True" { "" } else { "!" };
        format!("{not}{}={}", one["type"].as_str().unwrap(), one["reason"].as_str().unwrap())
    });
    conditions.collect()
}

#[test]
fn a_route_goes_through_a_listener_to_its_backends() {
    let made = translated(
        &(GATEWAY.to_owned()
            + &pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec:
  parentRefs: [{name: edge}]
  hostnames: [a.test]
  rules:
  - matches: [{path: {type: PathPrefix, value: /old}}]
    filters:
    - {type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /new}}}
    - {type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: auth}}
    backendRefs:
    - {name: web, port: 80, weight: 3, filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: X, value: '1'}]}}]}
    - {name: gone, port: 80}
"),
    );
    assert_eq!(made.problems, [] as [&str; 0]);
    let rule = r#"Host("a.test") && (Path("/old") || PathPrefix("/old/"))"#;
    let parts = ["httproute", "default", "r", "default", "edge", "web", "HTTP", "0", rule];
    let router = format!("httproute-default-r-gw-default-edge-ep-web-0-{}", hash(&parts));
    let expected = r"
http:
  routers:
    ROUTER:
      entryPoints: [web]
      rule: RULE
      ruleSyntax: default
      priority: 10407
      middlewares: [ROUTER-urlrewrite-0, default-auth@kubernetescrd]
      service: ROUTER-wrr
  middlewares:
    ROUTER-urlrewrite-0: {urlRewrite: {path: /new, pathPrefix: /old}}
    ROUTER-svc-default-web-0-requestheadermodifier-0: {requestHeaderModifier: {add: {X: '1'}}}
    answers-500: {fixedStatus: {status: 500}}
  services:
    ROUTER-wrr: {weighted: {services: [{name: ROUTER-svc-default-web-0, weight: 3}, {name: ROUTER-svc-default-gone-1, weight: 1}]}}
    ROUTER-svc-default-web-0:
      loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}
      middlewares: [ROUTER-svc-default-web-0-requestheadermodifier-0]
    ROUTER-svc-default-gone-1: {loadBalancer: {}, middlewares: [answers-500]}
"
    .replace("ROUTER", &router)
    .replace("RULE", rule);
    assert_configuration(&made.configuration, &expected);
    let parent = &status(&made, "HTTPRoute", "r")["parents"][0];
    assert_eq!(parent["controllerName"], "traefik.io/gateway-controller");
    assert_eq!(
        reported(&parent["conditions"]),
        ["Accepted=Accepted", "!ResolvedRefs=BackendNotFound"]
    );
    let gateway = status(&made, "Gateway", "edge");
    let satisfied = ["Accepted=Accepted", "Programmed=Programmed", "ResolvedRefs=ResolvedRefs"];
    assert_eq!(reported(&gateway["conditions"]), satisfied);
    assert_eq!(gateway["listeners"][0]["attachedRoutes"], 1);
    assert_eq!(
        reported(&status(&made, "GatewayClass", "pontoon")["conditions"]),
        ["Accepted=Handled"]
    );
}

#[test]
fn an_unchanged_status_is_not_written_again() {
    let made = translated(GATEWAY);
    let status =
        status(&made, "Gateway", "edge").to_string().replace("@now", "2026-01-01T00:00:00Z");
    let again = GATEWAY.replace(
        "metadata: {name: edge}\n",
        &format!("metadata: {{name: edge}}\nstatus: {status}\n"),
    );
    let made = translated(&again);
    assert!(made.statuses.iter().all(|one| one.kind.name != "Gateway"), "{:?}", made.statuses);
}

#[test]
fn routes_that_no_listener_takes_say_why() {
    let route = |name: &str, spec: &str| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}}}
spec: {spec}
---
"
        )
    };
    let made = translated(
        &(GATEWAY.to_owned()
            + &route("port", "{parentRefs: [{name: edge, port: 81}]}")
            + &route("kind", "{parentRefs: [{name: edge, sectionName: pass}]}")
            + &route("other", "{parentRefs: [{name: foreign}]}")),
    );
    let reasons =
        |name: &str| reported(&status(&made, "HTTPRoute", name)["parents"][0]["conditions"]);
    assert_eq!(reasons("port")[0], "!Accepted=NoMatchingParent");
    assert_eq!(reasons("kind")[0], "!Accepted=NotAllowedByListeners");
    assert!(made.statuses.iter().all(|one| one.name != "other"), "it is not ours");
    assert!(made.configuration.http.is_none());
}

#[test]
fn other_namespaces_must_grant_references() {
    let cluster = GATEWAY.to_owned()
        + &pods("web", 80, &["10.0.0.1"])
            .replace("metadata: {name: web", "metadata: {namespace: shop, name: web")
        + r"
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, namespace: shop, port: 80}]}]}
---
";
    let reason = |made: &Translation| {
        reported(&status(made, "HTTPRoute", "r")["parents"][0]["conditions"])[1].clone()
    };
    assert_eq!(reason(&translated(&cluster)), "!ResolvedRefs=RefNotPermitted");
    let granted = translated(
        &(cluster
            + r"
apiVersion: gateway.networking.k8s.io/v1beta1
kind: ReferenceGrant
metadata: {name: g, namespace: shop}
spec:
  from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: default}]
  to: [{group: '', kind: Service}]
"),
    );
    assert_eq!(reason(&granted), "ResolvedRefs=ResolvedRefs");
}

#[test]
fn listeners_with_a_mistake_say_what_it_is() {
    let made = translated(
        &(r"
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: bad}
spec:
  gatewayClassName: pontoon
  listeners:
  - {name: a, protocol: HTTP, port: 81}
  - {name: b, protocol: SCTP, port: 80}
  - {name: c, protocol: HTTPS, port: 443, tls: {certificateRefs: [{kind: Secret, name: gone}]}}
  - {name: d, protocol: HTTP, port: 80, hostname: d.test, allowedRoutes: {kinds: [{kind: TCPRoute}]}}
  - {name: e, protocol: HTTP, port: 80, hostname: e.test, allowedRoutes: {namespaces: {from: None}}}
  - {name: f, protocol: TLS, port: 443}
  - {name: g, protocol: HTTP, port: 80}
  - {name: h, protocol: HTTP, port: 80}
---
"
        .to_owned()
            + GATEWAY),
    );
    let listeners = &status(&made, "Gateway", "bad")["listeners"];
    let (good, resolved) = ("Accepted=Accepted", "ResolvedRefs=ResolvedRefs");
    let expected: [&[&str]; 8] = [
        &["!Accepted=PortUnavailable", resolved, "!Programmed=Invalid"],
        &["!Accepted=UnsupportedProtocol", resolved, "!Programmed=Invalid"],
        &[good, "!ResolvedRefs=InvalidCertificateRef", "!Programmed=Invalid"],
        &[good, "!ResolvedRefs=InvalidRouteKinds", "!Programmed=Invalid"],
        &[good, "!ResolvedRefs=InvalidRouteNamespacesSelector", "!Programmed=Invalid"],
        &["!Accepted=InvalidTLSConfiguration", resolved, "!Programmed=Invalid"],
        &[good, resolved, "Programmed=Programmed"],
        &[
            "!Accepted=HostnameConflict",
            resolved,
            "!Programmed=HostnameConflict",
            "Conflicted=HostnameConflict",
        ],
    ];
    for (number, expected) in expected.iter().enumerate() {
        assert_eq!(reported(&listeners[number]["conditions"]), *expected, "listener {number}");
    }
    assert_eq!(listeners[1]["supportedKinds"], serde_json::json!([]));
    let conditions = reported(&status(&made, "Gateway", "bad")["conditions"]);
    assert_eq!(conditions, ["Accepted=ListenersNotValid", "Programmed=Programmed", resolved]);
}

#[test]
fn a_listener_that_selects_namespaces_by_nothing_takes_no_routes() {
    let routers = |namespaces: &str| {
        let cluster = GATEWAY.replace("{from: All}", namespaces)
            + "
apiVersion: v1
kind: Namespace
metadata: {name: default}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{name: edge, sectionName: http}], rules: [{}]}
";
        translated(&cluster).configuration.http.map_or(0, |http| http.routers.len())
    };
    assert_eq!(routers("{from: Selector, selector: {}}"), 1);
    assert_eq!(routers("{from: Selector}"), 0);
    assert_eq!(routers("{from: None}"), 0);
}

/// Translates a route with these rules.
fn routed(rules: &str) -> Translation {
    let cluster = GATEWAY.to_owned()
        + &pods("web", 80, &["10.0.0.1"])
        + &pods("chat", 80, &["10.0.0.2"]).replace("port: 80}", "port: 80, appProtocol: HTTPS}")
        + STRANGE
        + &format!(
            "
apiVersion: v1
kind: Service
metadata: {{name: names}}
spec: {{ports: [{{port: 53, protocol: UDP}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: odd, annotations: {{traefik.io/service.nodeportlb: 'true'}}}}
spec: {{ports: [{{port: 80}}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: r}}
spec: {{parentRefs: [{{name: edge, sectionName: http}}], rules: [{rules}]}}
"
        );
    translated(&cluster)
}

#[test]
fn a_backend_that_cannot_be_used_says_why() {
    for (backend, reason, message) in [
        ("name: gone, port: 80", "BackendNotFound", "getting service: service \"gone\" not found"),
        ("name: web, port: 81", "BackendNotFound", "service port 81 not found"),
        ("name: web", "UnsupportedProtocol", "port is required"),
        ("name: names, port: 53", "UnsupportedProtocol", "only TCP protocol is supported"),
        ("name: empty, port: 80", "BackendNotFound", "endpointslices not found"),
        ("name: outer, port: 80", "BackendNotFound", "type ExternalName is not supported"),
        ("name: odd, port: 80", "BackendNotFound", "unknown annotation"),
        ("name: x, kind: ConfigMap", "InvalidKind", "unsupported HTTPBackendRef"),
        ("name: chat, port: 80", "ResolvedRefs", ""),
    ] {
        let made = routed(&format!("{{backendRefs: [{{{backend}}}]}}"));
        let resolved = &status(&made, "HTTPRoute", "r")["parents"][0]["conditions"][1];
        assert_eq!(resolved["reason"], reason, "{backend}");
        assert!(resolved["message"].as_str().unwrap().contains(message), "{resolved}");
    }
}

#[test]
fn filters_of_a_backend_count_for_its_rule() {
    let filter = |name: &str| {
        format!(
            "filters: [{{type: RequestHeaderModifier, requestHeaderModifier: {{set: [{{name: {name}, value: '1'}}]}}}}]"
        )
    };
    let rule = |path: &str, more: &str| {
        format!(
            "{{matches: [{{path: {{value: {path}}}}}], backendRefs: [{{name: web, port: 80, {more}}}]}}"
        )
    };
    let rules = [
        rule("/a", "weight: 1"),
        rule("/b", "weight: 1"),
        rule("/c", &filter("A")),
        rule("/d", &filter("B")),
    ];
    let http = routed(&rules.join(", ")).configuration.http.unwrap();
    let names: Vec<&str> = http.services.keys().map(|name| &**name).collect();
    let own = names.iter().filter(|name| name.ends_with("-svc-default-web-0")).count();
    assert_eq!(own, 4, "{names:?}");
    assert_eq!(http.middlewares.len(), 2);
}

#[test]
fn a_policy_reports_its_status() {
    let policy = |name: &str, target: &str, validation: &str| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: {name}}}
spec: {{targetRefs: [{{kind: Service, name: {target}}}], validation: {{hostname: a.test, {validation}}}}}
---
"
        )
    };
    let cluster = GATEWAY.to_owned()
        + &pods("web", 80, &["10.0.0.1"])
        + &pods("api", 80, &["10.0.0.2"])
        + &policy("one", "web", "wellKnownCACertificates: System")
        + &policy("two", "web", "wellKnownCACertificates: System")
        + &policy("lost", "api", "caCertificateRefs: [{kind: ConfigMap, name: gone}]")
        + &policy("idle", "other", "wellKnownCACertificates: System")
        + "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{name: edge, sectionName: http}], rules: [{backendRefs: [{name: web, port: 80}, {name: api, port: 80}]}]}
";
    let made = translated(&cluster);
    let ancestor = |name: &str| &status(&made, "BackendTLSPolicy", name)["ancestors"][0];
    let place = &ancestor("one")["ancestorRef"];
    assert_eq!((&place["name"], &place["sectionName"]), (&"edge".into(), &"http".into()));
    let reasons = |name: &str| reported(&ancestor(name)["conditions"]);
    assert_eq!(reasons("one"), ["Accepted=Accepted", "ResolvedRefs=ResolvedRefs"]);
    assert_eq!(reasons("two"), ["!Accepted=Conflicted"]);
    assert_eq!(
        reasons("lost"),
        ["!Accepted=NoValidCACertificate", "!ResolvedRefs=InvalidCACertificateRef"]
    );
    assert!(made.statuses.iter().all(|one| one.name != "idle"), "no route uses it");
    let http = made.configuration.http.unwrap();
    let mut services = http.services.iter();
    let (name, service) = services.find(|(name, _)| name.ends_with("-svc-default-web-0")).unwrap();
    let balancer = service.load_balancer.as_ref().unwrap();
    assert_eq!(balancer.servers[0].url, "https://10.0.0.1:80");
    assert!(http.servers_transports.contains_key(name));
}

#[test]
fn tls_and_tcp_are_passed_on() {
    let made = translated(
        &(GATEWAY.to_owned()
            + &pods("db", 5432, &["10.0.0.1"])
            + r"
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: t}
spec: {parentRefs: [{name: edge, sectionName: pass}], hostnames: [one.db.test], rules: [{backendRefs: [{name: db, port: 5432}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: tcp}
spec: {gatewayClassName: pontoon, listeners: [{name: db, protocol: TCP, port: 5432}]}
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: {name: c}
spec: {parentRefs: [{name: tcp}], rules: [{backendRefs: [{name: db, port: 5432}]}]}
"),
    );
    assert_eq!(made.problems, [] as [&str; 0]);
    let tcp = made.configuration.tcp.unwrap();
    let rules: Vec<(&str, bool)> = tcp
        .routers
        .values()
        .map(|router| (&*router.rule, router.tls.as_ref().is_some_and(|tls| tls.passthrough)))
        .collect();
    let any = r#"HostSNI("*")"#;
    assert_eq!(rules, [(any, true), (any, false), (r#"HostSNI("one.db.test")"#, true)]);
    let last = &tcp.routers["listener-websecure-tls"];
    assert!(last.priority < -1 && tcp.services[&last.service].load_balancer.is_some());
    let balancers = tcp.services.values().filter_map(|service| service.load_balancer.as_ref());
    let balancers = balancers.filter(|balancer| !balancer.servers.is_empty());
    assert!(balancers.clone().all(|balancer| balancer.servers[0].address == "10.0.0.1:5432"));
    assert_eq!(balancers.count(), 2);
}

#[test]
fn a_route_has_a_router_for_each_name_of_a_port() {
    let listener = "  - {name: pass, protocol: TLS, port: 443, hostname: '*.db.test', tls: {mode: Passthrough}}\n";
    let both = listener.to_owned() + &listener.replace("pass,", "more,").replace("db", "kv");
    let made = translated(
        &(GATEWAY.replace(listener, &both)
            + "
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: t}
spec: {parentRefs: [{name: edge}], hostnames: [a.db.test, a.kv.test], rules: [{}]}
"),
    );
    let routers = made.configuration.tcp.unwrap().routers;
    let own = routers.iter().filter(|(name, _)| name.starts_with("tlsroute-"));
    let mut rules: Vec<&str> = own.map(|(_, router)| &*router.rule).collect();
    rules.sort_unstable();
    assert_eq!(rules, [r#"HostSNI("a.db.test")"#, r#"HostSNI("a.kv.test")"#]);
}

#[test]
fn grpc_speaks_http_2_without_tls() {
    let made = translated(
        &(GATEWAY.to_owned()
            + &pods("api", 50051, &["10.0.0.1"])
            + r"
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: g}
spec: {parentRefs: [{name: edge}], rules: [{matches: [{method: {service: a.B, method: C}}], backendRefs: [{name: api, port: 50051}]}]}
"),
    );
    let http = made.configuration.http.unwrap();
    assert_eq!(&*http.routers.values().next().unwrap().rule, r#"Path("/a.B/C")"#);
    let balancer = http.services.values().find_map(|service| service.load_balancer.as_ref());
    assert_eq!(balancer.unwrap().servers[0].url, "h2c://10.0.0.1:50051");
}

#[test]
fn options_select_what_is_watched_and_the_write_rate() {
    let json = format!(
        r#"{{{SOURCE}, "namespaces": ["n"], "labelSelector": "a=b", "qps": 7, "burst": 8}}"#
    );
    let gateways = gateways(options(&json), Vec::new());
    assert_source(&gateways, &["n"], "a=b");
    let pace = gateways.source().pace;
    assert_eq!((pace.per_second.to_string().as_str(), pace.burst), ("7", 8));
}

#[test]
fn options_say_how_gateways_are_reached_and_who_balances() {
    let cluster = GATEWAY.to_owned()
        + &pods("web", 80, &["10.0.0.1"])
        + "
apiVersion: v1
kind: Service
metadata: {name: edge, namespace: pontoon}
status: {loadBalancer: {ingress: [{ip: 192.0.2.9}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec:
  parentRefs: [{name: edge}]
  rules:
  - backendRefs: [{name: web, port: 80}]
  - {matches: [{path: {value: /api}}], backendRefs: [{group: traefik.io, kind: TraefikService, name: api@internal}]}
";
    let made = |json: &str| {
        let entry_points =
            vec![EntryPoint { name: "web".to_owned(), port: 80, udp: false, tls: false }];
        let gateways = gateways(options(json), entry_points);
        gateways.translate(&of_yaml(&gateways.watched(), &cluster))
    };
    for (json, expected) in [
        (r#"{"ip": "192.0.2.1"}"#, "192.0.2.1"),
        (r#"{"hostname": "a.test"}"#, "a.test"),
        (r#"{"service": {"name": "edge", "namespace": "pontoon"}}"#, "192.0.2.9"),
    ] {
        let made = made(&format!(r#"{{"statusAddress": {json}}}"#));
        assert_eq!(status(&made, "Gateway", "edge")["addresses"][0]["value"], expected);
    }
    assert_eq!(urls(&made("{}").configuration), ["http://10.0.0.1:80"]);
    let native = made(r#"{"nativeLBByDefault": true}"#);
    assert_eq!(urls(&native.configuration), ["http://10.96.0.1:80"]);
    let leads_to_api = |made: Translation| {
        let routers = made.configuration.http.unwrap().routers;
        routers.values().any(|router| &*router.service == "api@internal")
    };
    assert!(leads_to_api(made("{}")));
    assert!(!leads_to_api(made(r#"{"crossProviderNamespaces": ["other"]}"#)));
}

/// Two routes that want the same, the older one first.
fn rivals(old: &str, new: &str) -> Translation {
    let route = |key: &str, created: &str| {
        let (namespace, name) = key.split_once('/').unwrap();
        let service = pods("web", 80, &["10.0.0.1"])
            .replace("{name: web", &format!("{{namespace: {namespace}, name: web"));
        service
            + &format!(
                "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}, namespace: {namespace}, creationTimestamp: '{created}'}}
spec:
  parentRefs: [{{name: edge, namespace: default, sectionName: http}}]
  hostnames: [a.test]
  rules: [{{matches: [{{path: {{value: /x}}}}], backendRefs: [{{name: web, port: 80}}]}}]
---
"
            )
    };
    let [old, new] = [route(old, "2026-01-01T00:00:00Z"), route(new, "2026-01-02T00:00:00Z")];
    translated(&(GATEWAY.to_owned() + &old + &new))
}

/// `a-b/c` and `a/b-c` once had one name, and the last one's router was served.
#[test]
fn of_two_routes_with_one_rule_the_older_is_served() {
    for (old, new) in [("a/b-c", "a-b/c"), ("a-b/c", "a/b-c"), ("z/z", "a/a")] {
        let made = rivals(old, new);
        let routers = &made.configuration.http.as_ref().unwrap().routers;
        let owner = old.replace('/', "-");
        let names: Vec<&String> = routers.keys().collect();
        assert!(
            names.len() == 1 && names[0].starts_with(&format!("httproute-{owner}-gw-")),
            "{names:?}"
        );
        let why = format!("rule 0 of HTTPRoute `{old}` matches the same, and comes first");
        assert!(made.problems.len() == 1 && made.problems[0].contains(&why), "{:?}", made.problems);
        let name = new.split_once('/').unwrap().1;
        let accepted = &status(&made, "HTTPRoute", name)["parents"][0]["conditions"][0];
        assert!(accepted["message"].as_str().unwrap().ends_with(&why), "{accepted}");
    }
}

/// More rules once gave a route a higher priority.
#[test]
fn what_matches_equally_well_goes_to_the_older_route() {
    let priority = |made: &Translation, part: &str| {
        let routers = &made.configuration.http.as_ref().unwrap().routers;
        routers.values().find(|router| router.rule.contains(part)).unwrap().priority
    };
    // Two rules that differ, and match as much: `/x` with one header each.
    let route = |name: &str, created: &str, header: &str, more: &str| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}, creationTimestamp: '{created}'}}
spec: {{parentRefs: [{{name: edge, sectionName: http}}], rules: [{{matches: [{{headers: [{{name: {header}, value: '1'}}]}}]}}{more}]}}
---
"
        )
    };
    let made = translated(
        &(GATEWAY.to_owned()
            + &route(
                "a",
                "2026-01-02T00:00:00Z",
                "A",
                ", {matches: [{path: {value: /1}}]}, {matches: [{path: {value: /2}}]}",
            )
            + &route("z", "2026-01-01T00:00:00Z", "Z", "")),
    );
    assert!(priority(&made, "Header(\"Z\"") > priority(&made, "Header(\"A\""));
}

#[test]
fn tcp_routes_are_read_in_both_versions() {
    let route = |version: &str, name: &str, port: u16| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/{version}
kind: TCPRoute
metadata: {{name: {name}}}
spec: {{parentRefs: [{{name: tcp, port: {port}}}], rules: [{{backendRefs: [{{name: db, port: 5432}}]}}]}}
---
"
        )
    };
    let gateway = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: tcp}
spec: {gatewayClassName: pontoon, listeners: [{name: db, protocol: TCP, port: 5432}, {name: web, protocol: TCP, port: 80}]}
---
";
    let cluster = GATEWAY.to_owned()
        + gateway
        + &route("v1", "both", 5432)
        + &route("v1alpha2", "both", 5432)
        + &route("v1alpha2", "old", 80);
    let made = translated(&cluster);
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_eq!(made.configuration.tcp.as_ref().unwrap().routers.len(), 2);
    let versions = made.statuses.iter().filter(|one| one.kind.name == "TCPRoute");
    let mut versions: Vec<_> = versions.map(|one| (&*one.name, one.kind.version)).collect();
    versions.sort_unstable();
    assert_eq!(versions, [("both", "v1"), ("old", "v1alpha2")]);
}

#[test]
fn only_a_protocol_or_a_policy_means_tls_to_servers() {
    for (port, protocol, scheme) in [
        ("name: https, port: 443", "", "http"),
        ("name: http, port: 80", ", appProtocol: https", "https"),
    ] {
        let service = pods("web", 80, &["10.0.0.1"])
            .replace(
                "ports: [{name: http, port: 80}]}\n---\napiV",
                &format!("ports: [{{{port}{protocol}}}]}}\n---\napiV"),
            )
            .replace("\nports: [{name: http, port: 80}]", &format!("\nports: [{{{port}}}]"));
        let number = port.rsplit(' ').next().unwrap();
        let route = format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: r}}
spec: {{parentRefs: [{{name: edge, sectionName: http}}], rules: [{{backendRefs: [{{name: web, port: {number}}}]}}]}}
"
        );
        let made = translated(&(GATEWAY.to_owned() + &service + &route));
        assert_eq!(urls(&made.configuration), [format!("{scheme}://10.0.0.1:{number}")]);
    }
}

/// Once a server was served without the check that its policy wanted.
#[test]
fn a_policy_that_is_not_understood_serves_nobody() {
    for (more, why) in [
        (
            "validation: {hostname: a.test, wellKnownCACertificates: System, pins: [x]}",
            "`pins` is unknown",
        ),
        (
            "validation: {hostname: a.test, wellKnownCACertificates: System}, options: {traefik.io/tls-colour: red}",
            "tls-colour",
        ),
        (
            "validation: {hostname: a.test, wellKnownCACertificates: System}, options: {other.test/x: z}",
            "",
        ),
    ] {
        let cluster = GATEWAY.to_owned()
            + &pods("web", 80, &["10.0.0.1"])
            + &format!(
                "
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {{name: p}}
spec: {{targetRefs: [{{kind: Service, name: web}}], {more}}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: r}}
spec: {{parentRefs: [{{name: edge, sectionName: http}}], rules: [{{backendRefs: [{{name: web, port: 80}}]}}]}}
"
            );
        let made = translated(&cluster);
        assert_eq!(urls(&made.configuration).is_empty(), !why.is_empty(), "{more}");
        let accepted = &status(&made, "BackendTLSPolicy", "p")["ancestors"][0]["conditions"][0];
        assert_eq!(accepted["status"], if why.is_empty() { "True" } else { "False" });
        assert!(accepted["message"].as_str().unwrap().contains(why), "{accepted}");
    }
}

#[test]
fn options_say_which_gateways_are_served() {
    let cluster = GATEWAY.to_owned()
        + "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: second}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: far, namespace: shop}
spec: {gatewayClassName: second, listeners: [{name: http, protocol: HTTP, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: r}
spec: {parentRefs: [{name: edge, sectionName: http}], rules: [{}]}
";
    let reported = |json: &str| {
        let entry_points =
            vec![EntryPoint { name: "web".to_owned(), port: 80, udp: false, tls: false }];
        let gateways = gateways(options(json), entry_points);
        let made = gateways.translate(&of_yaml(&gateways.watched(), &cluster));
        let mut names: Vec<String> = made.statuses.into_iter().map(|one| one.name).collect();
        names.sort();
        names.join(" ")
    };
    assert_eq!(reported("{}"), "edge far pontoon r second");
    assert_eq!(reported(r#"{"experimentalChannel": true}"#), reported("{}"));
    assert_eq!(reported(r#"{"gatewayClass": "second"}"#), "far second");
    let one = r#"{"gateways": [{"name": "far", "namespace": "shop"}, {"name": "edge", "namespace": "x"}]}"#;
    assert_eq!(reported(one), "far pontoon second");
}

/// A gateway of listeners, each with all namespaces allowed.
fn listening(name: &str, listeners: &[&str]) -> String {
    let all = "allowedRoutes: {namespaces: {from: All}}";
    let listeners = listeners.iter().map(|listener| format!("  - {{{listener}, {all}}}\n"));
    format!(
        "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: {name}}}
spec:
  gatewayClassName: pontoon
  listeners:
{}---
",
        listeners.collect::<String>()
    )
}

fn route(name: &str, spec: &str) -> String {
    format!(
        "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: {name}}}
spec: {{{spec}}}
---
"
    )
}

/// A secret whose certificate is never parsed.
const SECRET: &str = "
apiVersion: v1
kind: Secret
metadata: {name: pair}
data: {tls.crt: LS0tLS1CRUdJTg==, tls.key: LS0tLS1CRUdJTg==}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: authority}
data: {ca.crt: '-----BEGIN CERTIFICATE'}
---
";

/// Requests for `b.test` once went to the routes of all listeners.
#[test]
fn a_request_is_for_the_listener_that_fits_best() {
    let gateway = listening(
        "many",
        &[
            "name: all, protocol: HTTP, port: 80",
            "name: b, protocol: HTTP, port: 80, hostname: b.test",
        ],
    );
    let made = translated(
        &(GATEWAY.to_owned()
            + &gateway
            + &route("r", "parentRefs: [{name: many, sectionName: all}], rules: [{}]")
            + &route(
                "s",
                "parentRefs: [{name: many, sectionName: all}], hostnames: [b.test], rules: [{}]",
            )),
    );
    let http = made.configuration.http.as_ref().unwrap();
    let rules: Vec<&str> = http.routers.values().map(|router| &*router.rule).collect();
    assert_eq!(rules, [r#"!Host("b.test") && PathPrefix("/")"#]);
    let accepted = &status(&made, "HTTPRoute", "s")["parents"][0]["conditions"];
    assert_eq!(reported(accepted)[0], "Accepted=Accepted", "it is attached all the same");
}

#[test]
fn connections_for_one_https_listener_are_not_for_another() {
    let tls = "protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: pair}]}";
    let gateway = listening(
        "https",
        &[&format!("name: all, {tls}"), &format!("name: b, {tls}, hostname: '*.b.test'")],
    );
    let made = translated(
        &(GATEWAY.to_owned()
            + SECRET
            + &gateway
            + &route("r", "parentRefs: [{name: https, sectionName: b}], rules: [{}]")),
    );
    let http = made.configuration.http.as_ref().unwrap();
    let rules: Vec<&str> = http.routers.values().map(|router| &*router.rule).collect();
    assert_eq!(rules, [r#"Host("**.b.test") && PathPrefix("/")"#, r#"Host("**.b.test")"#]);
    let guards: Vec<&str> = http.routers.values().map(|router| &*router.middlewares[0]).collect();
    assert_eq!(guards[0], guards[1]);
    let guard = serde_json::to_value(&http.middlewares[guards[0]]).unwrap();
    assert_eq!(guard["serverName"]["names"][0], "*.b.test");
}

/// A router without a host once had TLS options that no handshake went by.
#[test]
fn clients_of_a_gateway_show_the_certificates_that_it_wants() {
    let cluster = |validation: &str| {
        let tls = "protocol: HTTPS, port: 443, tls: {certificateRefs: [{name: pair}]}";
        let gateway = listening("https", &[&format!("name: all, {tls}")]).replace(
            "  listeners:",
            &format!(
                "  tls: {{frontend: {{default: {{validation: {{{validation}}}}}}}}}\n  listeners:"
            ),
        );
        translated(
            &(GATEWAY.to_owned()
                + SECRET
                + &gateway
                + &route("r", "parentRefs: [{name: https}], rules: [{}]")),
        )
    };
    let options = |made: &Translation| {
        let options = &made.configuration.tls.as_ref().unwrap().options;
        let (name, options) = options.iter().next().unwrap();
        let routers = &made.configuration.http.as_ref().unwrap().routers;
        for router in routers.values() {
            assert_eq!(router.tls.as_ref().unwrap().options, *name);
            assert!(router.rule.starts_with(r#"Host("*")"#), "{}", router.rule);
        }
        let kind = options.client_auth.as_ref().unwrap().client_auth_type.clone();
        (routers.len(), kind)
    };
    let listener = |made: &Translation| {
        reported(&status(made, "Gateway", "https")["listeners"][0]["conditions"])
    };
    let made = cluster("caCertificateRefs: [{kind: ConfigMap, name: authority}]");
    assert_eq!(options(&made), (2, "RequireAndVerifyClientCert".to_owned()));
    let made = cluster(
        "mode: AllowInsecureFallback, caCertificateRefs: [{kind: ConfigMap, name: authority}]",
    );
    assert_eq!(options(&made), (2, "RequestClientCert".to_owned()));
    let conditions = reported(&status(&made, "Gateway", "https")["conditions"]);
    assert_eq!(conditions[3], "InsecureFrontendValidationMode=ConfigurationChanged");
    for (to, reason) in [
        ("kind: ConfigMap, name: gone", "InvalidCACertificateRef"),
        ("kind: Service, name: authority", "InvalidCACertificateKind"),
        ("kind: ConfigMap, name: authority, namespace: other", "RefNotPermitted"),
    ] {
        let made = cluster(&format!("caCertificateRefs: [{{{to}}}]"));
        let expected = [
            "!Accepted=NoValidCACertificate",
            &format!("!ResolvedRefs={reason}"),
            "!Programmed=Invalid",
        ];
        assert_eq!(listener(&made), expected);
        let (routers, kind) = options(&made);
        assert!(routers == 1 && kind.starts_with("unusable"), "nobody is let in: {kind}");
    }
}

#[test]
fn backends_with_a_policy_see_the_certificate_of_the_gateway() {
    let cluster = |secret: &str| {
        let gateway = GATEWAY.replace(
            "  listeners:",
            &format!("  tls: {{backend: {{clientCertificateRef: {{kind: Secret, name: {secret}}}}}}}\n  listeners:"),
        );
        translated(
            &(gateway
                + SECRET
                + &pods("web", 80, &["10.0.0.1"])
                + "
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: p}
spec:
  targetRefs: [{kind: Service, name: web}]
  options: {traefik.io/tls-min-version: VersionTLS13}
  validation:
    hostname: a.test
    wellKnownCACertificates: System
    subjectAltNames: [{type: URI, uri: 'spiffe://a/b'}, {type: Hostname, hostname: b.test}]
---
" + &route(
                "r",
                "parentRefs: [{name: edge, sectionName: http}], rules: [{backendRefs: [{name: web, port: 80}]}]",
            )),
        )
    };
    let made = cluster("pair");
    let transports = made.configuration.http.as_ref().unwrap().servers_transports.values();
    let transport = serde_json::to_value(transports.collect::<Vec<_>>()).unwrap()[0].take();
    let expected = serde_json::json!({
        "serverName": "a.test",
        "insecureSkipVerify": true,
        "certificates": [{"certFile": "-----BEGIN", "keyFile": "-----BEGIN"}],
        "minVersion": "VersionTLS13",
        "maxVersion": "VersionTLS13",
        "peerCertSANs": [{"type": "URI", "value": "spiffe://a/b"}, {"type": "DNSName", "value": "b.test"}],
    });
    assert_eq!(transport, expected);
    let made = cluster("gone");
    assert_eq!(urls(&made.configuration), [""; 0]);
    let conditions = reported(&status(&made, "Gateway", "edge")["conditions"]);
    assert_eq!(conditions[2], "!ResolvedRefs=InvalidClientCertificateRef");
}

#[test]
fn rules_limit_repeat_and_copy_requests() {
    let made = routed(
        "{timeouts: {request: 10s, backendRequest: 2s}, retry: {codes: [500, 503], attempts: 2, backoff: 10ms}, \
         filters: [{type: RequestMirror, requestMirror: {backendRef: {name: chat, port: 80}, fraction: {numerator: 1, denominator: 3}}}, \
         {type: RequestMirror, requestMirror: {backendRef: {name: gone, port: 80}}}], backendRefs: [{name: web, port: 80}]}",
    );
    let http = serde_json::to_value(made.configuration.http.as_ref().unwrap()).unwrap();
    let (name, router) = http["routers"].as_object().unwrap().iter().next().unwrap();
    assert_eq!(
        router["respondingTimeouts"],
        serde_json::json!({"readTimeout": "10s", "writeTimeout": "10s"})
    );
    let middlewares = ["retry", "timeout"].map(|kind| format!("{name}-{kind}"));
    assert_eq!(router["middlewares"], serde_json::json!(middlewares));
    let retry = &http["middlewares"][&middlewares[0]]["retry"];
    assert_eq!((&retry["attempts"], &retry["status"][1]), (&3.into(), &"503".into()));
    assert_eq!(http["middlewares"][&middlewares[1]]["responseTimeout"]["timeout"], "2s");
    let mirroring = &http["services"][router["service"].as_str().unwrap()]["mirroring"];
    assert_eq!(mirroring["service"], format!("{name}-wrr"));
    assert_eq!(mirroring["mirrors"].as_array().unwrap().len(), 1, "the other one is not there");
    assert_eq!(
        (&mirroring["mirrors"][0]["percent"], &mirroring["mirrors"][0]["of"]),
        (&1.into(), &3.into())
    );
    let resolved = &status(&made, "HTTPRoute", "r")["parents"][0]["conditions"];
    assert_eq!(reported(resolved)[1], "!ResolvedRefs=BackendNotFound");
}

#[test]
fn others_add_listeners_where_a_gateway_lets_them() {
    let set = |name: &str, listeners: &str| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {{name: {name}, namespace: shop}}
spec: {{parentRef: {{name: edge, namespace: default}}, listeners: [{listeners}]}}
---
"
        )
    };
    let own = "{name: own, protocol: HTTP, port: 80, hostname: shop.test}";
    let again = "{name: again, protocol: HTTP, port: 80, hostname: shop.test}";
    let cluster = |allowed: &str| {
        let gateway = GATEWAY
            .replace("  listeners:", &format!("  allowedListeners: {allowed}\n  listeners:"));
        let route = "parentRefs: [{kind: ListenerSet, name: a}], rules: [{}]";
        let route = self::route("r", route).replace("name: r}", "name: r, namespace: shop}");
        translated(&(gateway + &set("a", &format!("{own}, {again}")) + &set("b", again) + &route))
    };
    let made = cluster("{namespaces: {from: All}}");
    let rules = made.configuration.http.as_ref().unwrap().routers.values();
    let rules: Vec<&str> = rules.map(|router| &*router.rule).collect();
    assert_eq!(rules, [r#"Host("shop.test") && PathPrefix("/")"#]);
    let first = status(&made, "ListenerSet", "a");
    assert_eq!(
        reported(&first["conditions"]),
        ["Accepted=ListenersNotValid", "Programmed=Programmed"]
    );
    assert_eq!(first["listeners"][0]["attachedRoutes"], 1);
    assert_eq!(reported(&first["listeners"][1]["conditions"])[3], "Conflicted=HostnameConflict");
    let second = reported(&status(&made, "ListenerSet", "b")["conditions"]);
    assert_eq!(second, ["!Accepted=ListenersNotValid", "!Programmed=ListenersNotValid"]);
    assert_eq!(status(&made, "Gateway", "edge")["attachedListenerSets"], 1);
    let made = cluster("{}");
    assert!(made.configuration.http.is_none());
    let refused = reported(&status(&made, "ListenerSet", "a")["conditions"]);
    assert_eq!(refused, ["!Accepted=NotAllowed", "!Programmed=NotAllowed"]);
}

#[test]
fn datagrams_go_to_the_oldest_route() {
    let route = |name: &str, created: &str| {
        format!(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {{name: {name}, creationTimestamp: '{created}'}}
spec: {{parentRefs: [{{name: dns}}], rules: [{{backendRefs: [{{name: names, port: 53}}]}}]}}
---
"
        )
    };
    let service = pods("names", 53, &["10.0.0.1"]).replacen(
        "port: 53}",
        "port: 53, protocol: UDP}, {name: tcp, port: 53}",
        1,
    );
    let made = translated(
        &(GATEWAY.to_owned()
            + &listening(
                "dns",
                &["name: dns, protocol: UDP, port: 53", "name: web, protocol: UDP, port: 80"],
            )
            + &service
            + &route("new", "2026-01-02T00:00:00Z")
            + &route("old", "2026-01-01T00:00:00Z")),
    );
    let udp = made.configuration.udp.as_ref().unwrap();
    let routers: Vec<&String> = udp.routers.keys().collect();
    assert!(routers.len() == 1 && routers[0].contains("-old-"), "{routers:?}");
    let servers = udp.services.values().filter_map(|service| service.load_balancer.as_ref());
    assert_eq!(servers.map(|one| &*one.servers[0].address).collect::<Vec<_>>(), ["10.0.0.1:53"]);
    let listeners = &status(&made, "Gateway", "dns")["listeners"];
    assert_eq!(listeners[0]["attachedRoutes"], 2);
    assert_eq!(reported(&listeners[1]["conditions"])[0], "!Accepted=PortUnavailable");
}

/// A long path for all hosts below a name once came before the host's own route.
#[test]
fn a_more_precise_host_comes_before_a_longer_path() {
    let parent = "parentRefs: [{name: edge, sectionName: http}]";
    let made = translated(
        &(GATEWAY.to_owned()
            + &route(
                "a",
                &format!("{parent}, rules: [{{matches: [{{path: {{value: /a/long/path}}}}]}}]"),
            )
            + &route(
                "b",
                &format!(
                    "{parent}, hostnames: ['*.a.test'], rules: [{{matches: [{{path: {{value: /long}}}}]}}]"
                ),
            )
            + &route("c", &format!("{parent}, hostnames: [x.a.test, '*.b.test'], rules: [{{}}]"))),
    );
    let routers = &made.configuration.http.as_ref().unwrap().routers;
    let priority =
        |part: &str| routers.values().find(|router| router.rule.contains(part)).unwrap().priority;
    assert!(priority("/a/long/path") < priority("**.a.test"));
    assert!(priority("**.a.test") < priority(r#""x.a.test""#));
    assert_eq!(routers.len(), 4, "names that are not equally precise have routers of their own");
}

/// Beside another program with the same name of a controller, each took the other's entries away.
#[test]
fn the_status_for_foreign_gateways_is_not_ours() {
    let provider = gateways(options(r#"{"namespaces": ["default"]}"#), Vec::new());
    let foreign = listening("foreign", &["name: http, protocol: HTTP, port: 80"]);
    let cluster = GATEWAY.to_owned() + &foreign.replace("pontoon", "others");
    let objects = of_yaml(&provider.watched(), &cluster);
    let realm = super::grants::Realm { objects: &objects, provider: &provider };
    for (parent, is_foreign) in [
        (serde_json::json!({"name": "edge"}), false),
        (serde_json::json!({"name": "foreign"}), true),
        (serde_json::json!({"name": "deleted"}), false),
        (serde_json::json!({"name": "edge", "namespace": "unseen"}), true),
        (serde_json::json!({"name": "set", "kind": "ListenerSet", "namespace": "unseen"}), true),
    ] {
        let written = [parent.clone()];
        assert_eq!(realm.is_foreign(&parent, "default", &written), is_foreign, "{parent}");
        let others = [serde_json::json!({"name": "other"})];
        assert!(!realm.is_foreign(&parent, "default", &others), "it is not named any more");
    }
}

/// Traefik counts a route for each reference, and each corrected the other.
#[test]
fn routes_are_counted_once_unless_another_program_counts_otherwise() {
    let route = "parentRefs: [{name: edge, sectionName: http}, {name: edge}], rules: [{}]";
    let cluster = |status: &str| {
        let gateway = GATEWAY
            .replace("metadata: {name: edge}\n", &format!("metadata: {{name: edge}}\n{status}"));
        translated(&(gateway + &self::route("r", route)))
    };
    let count = |made: &Translation| {
        status(made, "Gateway", "edge")["listeners"][0]["attachedRoutes"].clone()
    };
    assert_eq!(count(&cluster("")), 1);
    assert_eq!(count(&cluster("status: {listeners: [{name: http, attachedRoutes: 2}]}\n")), 2);
    assert_eq!(count(&cluster("status: {listeners: [{name: http, attachedRoutes: 3}]}\n")), 1);
}

#[test]
fn references_are_checked_even_if_no_listener_accepts_the_route() {
    let spec =
        "parentRefs: [{name: edge, port: 81}], rules: [{backendRefs: [{name: gone, port: 80}]}]";
    let made = translated(&(GATEWAY.to_owned() + &route("r", spec)));
    let conditions = reported(&status(&made, "HTTPRoute", "r")["parents"][0]["conditions"]);
    assert_eq!(conditions, ["!Accepted=NoMatchingParent", "!ResolvedRefs=BackendNotFound"]);
    assert!(made.configuration.http.is_none() && made.problems.is_empty());
}

#[test]
fn a_gateway_gets_the_addresses_that_it_asks_for_if_they_are_ours() {
    let made = |addresses: &str| {
        let json = r#"{"statusAddress": {"ip": "192.0.2.1"}}"#;
        let entry_points =
            vec![EntryPoint { name: "web".to_owned(), port: 80, udp: false, tls: false }];
        let gateways = gateways(options(json), entry_points);
        let cluster = GATEWAY.replace("  listeners:", &format!("  {addresses}\n  listeners:"));
        let made = gateways.translate(&of_yaml(&gateways.watched(), &cluster));
        let status = status(&made, "Gateway", "edge");
        (reported(&status["conditions"])[..2].join(" "), status["addresses"][0]["value"].clone())
    };
    let good = "Accepted=ListenersNotValid Programmed=Programmed".to_owned();
    for addresses in ["addresses: [{type: IPAddress}]", "addresses: [{value: 192.0.2.1}]"] {
        assert_eq!(made(addresses), (good.clone(), "192.0.2.1".into()));
    }
    let unusable = made("addresses: [{value: 192.0.2.2}]").0;
    assert_eq!(unusable, "Accepted=ListenersNotValid !Programmed=AddressNotUsable");
    let strange = made("addresses: [{type: a.test/x, value: z}]").0;
    assert_eq!(strange, "!Accepted=UnsupportedAddress !Programmed=Invalid");
    let unknown = made("infrastructure: {parametersRef: {group: a.test, kind: K, name: x}}").0;
    assert_eq!(unknown, "!Accepted=InvalidParameters !Programmed=Invalid");
}

/// With an address in 127.0.0.0/8, where a machine has many.
fn translated_at_home(yaml: &str) -> Translation {
    let entry_point =
        |name: &str, port| EntryPoint { name: name.to_owned(), port, udp: false, tls: false };
    let here = StatusAddress { ip: "127.0.0.1".to_owned(), ..StatusAddress::default() };
    let entry_points = vec![entry_point("web", 80), entry_point("websecure", 443)];
    let gateways = gateways(
        KubernetesGateway { status_address: Some(here), ..KubernetesGateway::default() },
        entry_points,
    );
    gateways.translate(&of_yaml(&gateways.watched(), yaml))
}

const TWO_GATEWAYS: &str = r"
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: pontoon}
spec: {controllerName: traefik.io/gateway-controller}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: a}
spec: {gatewayClassName: pontoon, listeners: [{name: http, protocol: HTTP, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: b}
spec: {gatewayClassName: pontoon, listeners: [{name: http, protocol: HTTP, port: 80}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: first}
spec: {parentRefs: [{name: a}], rules: [{backendRefs: [{name: api@internal, kind: TraefikService, group: traefik.io}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: second}
spec: {parentRefs: [{name: b}], rules: [{backendRefs: [{name: ping@internal, kind: TraefikService, group: traefik.io}]}]}
";

#[test]
fn a_gateway_with_an_address_of_its_own_has_its_rules_there() {
    let made = translated_at_home(TWO_GATEWAYS);
    assert_eq!(status(&made, "Gateway", "b")["addresses"][0]["value"], "127.0.0.2");
    let routers = serde_json::to_value(&made.configuration).unwrap()["http"]["routers"].take();
    let routers = routers.as_object().unwrap().values();
    let reported = routers.map(|one| (one["entryPoints"][0].clone(), one["service"].clone()));
    let mut reported: Vec<_> =
        reported.map(|(at, to)| format!("{at} {to}").replace('"', "")).collect();
    reported.sort();
    // Elsewhere the older route has the rule that both want.
    assert_eq!(
        reported,
        ["web api@internal", "web@127.0.0.1 api@internal", "web@127.0.0.2 ping@internal"]
    );
    assert!(made.problems.is_empty(), "{:?}", made.problems);
    assert_eq!(
        route_conditions(&made, "second"),
        ["Accepted=Accepted", "ResolvedRefs=ResolvedRefs"]
    );
}

fn route_conditions(made: &Translation, route: &str) -> Vec<String> {
    reported(&status(made, "HTTPRoute", route)["parents"][0]["conditions"])
}

#[test]
fn a_gateway_with_labels_for_its_infrastructure_gets_a_service() {
    let requesting = GATEWAY.replace(
        "  listeners:",
        "  infrastructure: {labels: {team: a}, annotations: {dns: x.test}}\n  listeners:",
    );
    let made = translated(&requesting);
    let service = status(&made, "Service", "edge-pontoon").clone();
    assert_eq!(service["metadata"]["labels"]["team"], "a");
    assert_eq!(service["metadata"]["labels"]["gateway.networking.k8s.io/gateway-name"], "edge");
    assert_eq!(service["metadata"]["annotations"]["dns"], "x.test");
    assert_eq!(service["spec"]["ports"][0]["port"], 80);
    // Once it exists, nothing is written until it is no longer requested.
    let there = |annotations: &Value| {
        format!(
            "\napiVersion: v1\nkind: Service\nmetadata: {{name: edge-pontoon, annotations: {annotations}}}\nspec: {{}}\n---\n"
        )
    };
    let ours = there(&service["metadata"]["annotations"]);
    let left = |yaml: String| -> Vec<String> {
        let services =
            translated(&yaml).statuses.into_iter().filter(|one| one.kind.name == "Service");
        services.map(|one| one.value.to_string()).collect()
    };
    assert_eq!(left(requesting.clone() + &ours), [""; 0]);
    assert_eq!(left(GATEWAY.to_owned() + &ours), ["null"], "it is to go");
    let foreign = translated(&(requesting + &there(&serde_json::json!({}))));
    assert!(foreign.statuses.iter().all(|one| one.kind.name != "Service"));
    assert_eq!(
        foreign.problems,
        [
            "Gateway `default/edge`: infrastructure: the service `edge-pontoon` exists, and is not managed by Pontoon"
        ]
    );
}

#[test]
fn a_session_stays_with_its_backend_and_its_server() {
    let route = |persistence: &str| {
        let route = format!(
            "{GATEWAY}{}apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: r}}\n\
             spec: {{parentRefs: [{{name: edge}}], rules: [{{backendRefs: [{{name: api, port: 80}}], sessionPersistence: {persistence}}}]}}",
            pods("api", 80, &["10.0.0.1"])
        );
        let made = translated(&route);
        let services =
            serde_json::to_value(&made.configuration).unwrap()["http"]["services"].take();
        let all = services.as_object().unwrap().values();
        let sticky =
            all.filter_map(|one| one["loadBalancer"]["sticky"]["cookie"].as_object().cloned());
        (sticky.map(Value::Object).collect::<Vec<_>>(), made.problems)
    };
    let (sticky, _) =
        route("{sessionName: id, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}");
    assert_eq!((&sticky[0]["name"], &sticky[0]["maxAge"]), (&"id".into(), &3600.into()));
    let (sticky, _) = route("{absoluteTimeout: 1h}");
    assert!(sticky[0]["maxAge"].is_null(), "a cookie of the browser's session: {sticky:?}");
    let (sticky, problems) = route("{type: Header}");
    assert_eq!(sticky, [] as [Value; 0]);
    assert_eq!(
        problems,
        ["HTTPRoute `default/r`: sessionPersistence of the type `Header` is not supported"]
    );
}
