//! YAML objects in, a dynamic configuration out.

use pontoon_provider::kubernetes_options::ingress::IngressEndpoint;
use serde_json::json;

use super::{Ingresses, KubernetesIngress};
use crate::follow::{Translate as _, Translation};
use crate::objects::of_yaml;
use crate::testing::{SOURCE, STRANGE, assert_configuration, assert_source, options, pods, urls};

fn ingresses(options: &KubernetesIngress) -> Ingresses {
    Ingresses { options: options.clone(), rule_syntax: "v3".to_owned() }
}

fn translated(options: &KubernetesIngress, yaml: &str) -> Translation {
    let ingresses = ingresses(options);
    ingresses.translate(&of_yaml(&ingresses.watched(), yaml))
}

/// The rules that a path of a host becomes, with an annotation of the ingress.
fn rules(ingresses: &Ingresses, host: &str, path: &str, annotation: &str) -> Vec<String> {
    let yaml = format!(
        "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: i, annotations: {{{annotation}}}}}
spec:
  rules:
  - host: '{host}'
    http: {{paths: [{{{path}, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}
"
    );
    let cluster = pods("web", 80, &["10.0.0.1"]) + &yaml;
    let made = ingresses.translate(&of_yaml(&ingresses.watched(), &cluster));
    let routers = made.configuration.http.map_or_default(|http| http.routers);
    routers.values().map(|router| router.rule.to_string()).collect()
}

const INGRESS: &str = r"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: shop
  annotations:
    traefik.ingress.kubernetes.io/router.entrypoints: web
    traefik.ingress.kubernetes.io/router.middlewares: default-auth@kubernetescrd
spec:
  tls: [{secretName: pair}]
  rules:
  - host: a.test
    http:
      paths:
      - {path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /x, pathType: Exact, backend: {service: {name: web, port: {name: http}}}}
  - host: '*.b.test'
    http: {paths: [{pathType: ImplementationSpecific, backend: {service: {name: web, port: {number: 80}}}}]}
---
apiVersion: v1
kind: Secret
metadata: {name: pair}
data: {tls.crt: Qwo=, tls.key: Swo=}
";

#[test]
fn rules_become_routers() {
    let made =
        translated(&KubernetesIngress::default(), &(pods("web", 80, &["10.0.0.1"]) + INGRESS));
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r#"
http:
  routers:
    default-shop-a-test:
      entryPoints: [web]
      middlewares: [default-auth@kubernetescrd]
      rule: Host("a.test") && PathPrefix("/")
      service: default-web-80
      observability: {metadata: {ingress: {namespace: default, ingressName: shop, serviceName: web, servicePort: '80'}}}
    default-shop-a-test-x:
      entryPoints: [web]
      middlewares: [default-auth@kubernetescrd]
      rule: Host("a.test") && Path("/x")
      priority: 34
      service: default-web-http
      observability: {metadata: {ingress: {namespace: default, ingressName: shop, serviceName: web, servicePort: http}}}
    default-shop-b-test:
      entryPoints: [web]
      middlewares: [default-auth@kubernetescrd]
      rule: Host("*.b.test")
      service: default-web-80
      observability: {metadata: {ingress: {namespace: default, ingressName: shop, serviceName: web, servicePort: '80'}}}
  services:
    default-web-80: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
    default-web-http: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
tls: {certificates: [{certFile: "C\n", keyFile: "K\n"}]}
"#,
    );
}

#[test]
fn paths_whose_names_are_the_same_get_other_names() {
    let made = translated(
        &KubernetesIngress { strict_prefix_matching: true, ..KubernetesIngress::default() },
        &(pods("web", 80, &["10.0.0.1"])
            + r"
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: i}
spec:
  rules:
  - http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}
      - {path: /a, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}
"),
    );
    let routers = made.configuration.http.unwrap().routers;
    let rules: Vec<&str> = routers.values().map(|router| &*router.rule).collect();
    assert_eq!(rules.len(), 2);
    assert!(rules.contains(&r#"(Path("/a") || PathPrefix("/a/"))"#), "{rules:?}");
    assert!(routers.keys().all(|name| name.starts_with("default-i-a-")), "{:?}", routers.keys());
}

/// A pattern in its place once was longer than exact hosts, and so went before them.
#[test]
fn a_host_with_a_wildcard_stays_as_it_is() {
    let new = ingresses(&KubernetesIngress::default());
    let old = Ingresses { rule_syntax: "v2".to_owned(), ..new.clone() };
    let of = |ingresses, annotated| rules(ingresses, "*.a.test", "path: ''", annotated).remove(0);
    let (host, pattern) =
        (r#"Host("*.a.test")"#, r#"HostRegexp("{subdomain:[a-zA-Z0-9-]+}.a.test")"#);
    assert_eq!(of(&new, ""), host);
    assert_eq!(of(&old, ""), pattern);
    assert_eq!(of(&new, "traefik.ingress.kubernetes.io/router.rulesyntax: v2"), pattern);
    assert_eq!(of(&old, "traefik.ingress.kubernetes.io/router.rulesyntax: v3"), host);
}

#[test]
fn the_type_of_a_path_chooses_its_matcher() {
    let strict = KubernetesIngress { strict_prefix_matching: true, ..Default::default() };
    let [usual, strict] = [KubernetesIngress::default(), strict].map(|options| ingresses(&options));
    let of = |ingresses, path, matcher: &str| {
        let annotated = format!("traefik.ingress.kubernetes.io/router.pathmatcher: '{matcher}'");
        rules(ingresses, "", path, &annotated).join("")
    };
    let (open, prefix) =
        ("path: /a, pathType: ImplementationSpecific", "path: /a, pathType: Prefix");
    let segments = r#"(Path("/a") || PathPrefix("/a/"))"#;
    for (ingresses, path, matcher, expected) in [
        (&usual, open, "", r#"PathPrefix("/a")"#),
        (&usual, open, "PathRegexp", r#"PathRegexp("/a")"#),
        // Its router is disabled, and reports the reason.
        (&usual, open, "PathPrefixStrip", r#"PathPrefixStrip("/a")"#),
        (&usual, prefix, "PathPrefixStrip", r#"PathPrefix("/a")"#),
        // This would be a rule for all hosts.
        (&usual, open, "PathPrefix(`/`) || PathPrefix", ""),
        (&usual, prefix, "PathPrefix(`/`) || PathPrefix", r#"PathPrefix("/a")"#),
        (&strict, open, "", segments),
        (&strict, prefix, "Path", segments),
        (&strict, open, "Path", r#"Path("/a")"#),
        (&strict, "path: /a//", "", r#"(Path("/a/") || PathPrefix("/a//"))"#),
        (&strict, "path: /", "", r#"PathPrefix("/")"#),
    ] {
        assert_eq!(of(ingresses, path, matcher), expected, "{path}, {matcher}");
    }
}

/// Such a path once was a rule of its own, which took the requests of all hosts.
#[test]
fn a_path_cannot_go_on_as_a_rule() {
    let odd =
        INGRESS.replace("path: /, pathType: Prefix", "path: '/a`) || Path(`/', pathType: Prefix");
    let cluster = pods("web", 80, &["10.0.0.1"]) + &odd;
    let made = translated(&KubernetesIngress::default(), &cluster);
    let routers = made.configuration.http.unwrap().routers;
    let rules: Vec<&str> = routers.values().map(|router| &*router.rule).collect();
    assert!(rules.contains(&r#"Host("a.test") && PathPrefix("/a`) || Path(`/")"#), "{rules:?}");
}

#[test]
fn one_ingress_may_take_what_no_rule_takes() {
    let ingress = |name: &str| {
        format!(
            "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}, annotations: {{traefik.ingress.kubernetes.io/router.observability.metrics: 'false'}}}}
spec: {{defaultBackend: {{service: {{name: web, port: {{number: 80}}}}}}}}
---
"
        )
    };
    let made = translated(
        &KubernetesIngress::default(),
        &(pods("web", 80, &["10.0.0.1"]) + &ingress("a") + &ingress("b")),
    );
    assert_eq!(
        made.problems,
        [
            "Ingress `default/b`: default backend: another ingress has one already, and there can be only one"
        ]
    );
    assert_configuration(
        &made.configuration,
        r#"
http:
  routers:
    default-router:
      rule: PathPrefix("/")
      ruleSyntax: default
      priority: -2147483648
      service: default-backend
      observability:
        metrics: false
        metadata: {ingress: {namespace: default, ingressName: a, serviceName: web, servicePort: '80'}}
  services:
    default-backend: {loadBalancer: {servers: [{url: 'http://10.0.0.1:80'}]}}
"#,
    );
}

#[test]
fn classes_say_whose_an_ingress_is() {
    let class = |name: &str, controller: &str| {
        format!(
            "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {{name: {name}}}
spec: {{controller: {controller}}}
---
"
        )
    };
    let ingress = |name: &str, class: &str| {
        format!(
            "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}}}
spec: {{{class} rules: [{{http: {{paths: [{{path: /{name}, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}
---
"
        )
    };
    let cluster = pods("web", 80, &["10.0.0.1"])
        + &class("ours", "traefik.io/ingress-controller")
        + &class("also-ours", "traefik.io/ingress-controller")
        + &class("theirs", "example.test/controller")
        + &ingress("a", "ingressClassName: ours,")
        + &ingress("b", "ingressClassName: also-ours,")
        + &ingress("c", "ingressClassName: theirs,")
        + &ingress("d", "");
    let routers = |ingress_class: &str| -> Vec<String> {
        let options =
            KubernetesIngress { ingress_class: ingress_class.to_owned(), ..Default::default() };
        translated(&options, &cluster).configuration.http.unwrap().routers.into_keys().collect()
    };
    assert_eq!(routers(""), ["default-a-a", "default-b-b", "default-d-d"]);
    assert_eq!(routers("ours"), ["default-a-a"]);
}

#[test]
fn services_say_how_they_are_used() {
    let cluster = pods("web", 80, &["10.0.0.1"]).replace(
        "metadata: {name: web}",
        "metadata: {name: web, annotations: {traefik.ingress.kubernetes.io/service.serversscheme: h2c, \
         traefik.ingress.kubernetes.io/service.nativelb: 'true'}}",
    );
    let made = translated(&KubernetesIngress::default(), &(cluster + INGRESS));
    let services = made.configuration.http.unwrap().services;
    let balancer = services["default-web-80"].load_balancer.as_ref().unwrap();
    assert_eq!(balancer.servers[0].url, "h2c://10.96.0.1:80");
}

#[test]
fn the_status_says_where_an_ingress_is_reached() {
    let fixed = |ip: &str, service: &str| KubernetesIngress {
        ingress_endpoint: Some(IngressEndpoint {
            ip: ip.to_owned(),
            published_service: service.to_owned(),
            ..IngressEndpoint::default()
        }),
        ..KubernetesIngress::default()
    };
    let cluster = pods("web", 80, &["10.0.0.1"])
        + INGRESS
        + "---
apiVersion: v1
kind: Service
metadata: {name: edge, namespace: pontoon}
status: {loadBalancer: {ingress: [{hostname: lb.test}]}}
";
    let made = translated(&fixed("192.0.2.1", ""), &cluster);
    let wanted = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    assert_eq!((&made.statuses[0].value, &*made.statuses[0].name), (&wanted, "shop"));
    let made = translated(&fixed("", "pontoon/edge"), &cluster);
    let wanted = json!({"loadBalancer": {"ingress": [{"hostname": "lb.test"}]}});
    assert_eq!(made.statuses[0].value, wanted);
    let reported = cluster.replace(
        "spec:\n  tls:",
        "status: {loadBalancer: {ingress: [{hostname: lb.test}]}}\nspec:\n  tls:",
    );
    assert_eq!(translated(&fixed("", "pontoon/edge"), &reported).statuses, []);
    assert_eq!(translated(&KubernetesIngress::default(), &cluster).statuses, []);
    let named = options(r#"{"ingressEndpoint": {"hostname": "edge.test"}}"#);
    let wanted = json!({"loadBalancer": {"ingress": [{"hostname": "edge.test"}]}});
    assert_eq!(translated(&named, &cluster).statuses[0].value, wanted);
}

#[test]
fn options_select_what_is_watched() {
    let json = format!(r#"{{{SOURCE}, "namespaces": ["n"], "labelSelector": "a=b"}}"#);
    assert_source(&ingresses(&options(&json)), &["n"], "a=b");
}

#[test]
fn options_say_which_services_and_references_count() {
    let ingress = |name: &str, more: &str, service: &str| {
        format!(
            "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}{more}}}
spec: {{rules: [{{http: {{paths: [{{path: /{name}, backend: {{service: {{name: {service}, port: {{number: 80}}}}}}}}]}}}}]}}
---
"
        )
    };
    let foreign = ", annotations: {traefik.ingress.kubernetes.io/router.middlewares: m@file}";
    let nodes = "annotations: {traefik.ingress.kubernetes.io/service.nodeportlb: 'true'}";
    let cluster = pods("web", 80, &["10.0.0.1"])
        + STRANGE
        + &format!(
            "
apiVersion: v1
kind: Node
metadata: {{name: node}}
status: {{addresses: [{{type: InternalIP, address: 10.1.0.1}}]}}
---
apiVersion: v1
kind: Service
metadata: {{name: open, {nodes}}}
spec: {{type: NodePort, clusterIP: 10.96.0.8, ports: [{{port: 80, nodePort: 30080}}]}}
---
"
        )
        + &pods("kept", 80, &["10.0.0.3"]).replace(
            "{name: kept}",
            "{name: kept, annotations: {traefik.ingress.kubernetes.io/service.middlewares: m@file}}",
        )
        + &ingress("f", "", "kept")
        + &ingress("a", "", "web")
        + &ingress("b", foreign, "web")
        + &ingress("c", "", "outer")
        + &ingress("d", "", "empty")
        + &ingress("e", "", "open");
    let found = |json: &str| {
        let watched = ingresses(&KubernetesIngress::default()).watched();
        let ingresses = ingresses(&options(json));
        let made = ingresses.translate(&of_yaml(&watched, &cluster)).configuration;
        let routers = made.http.as_ref().unwrap().routers.values();
        let routers = routers.filter(|router| router.mistake.is_none());
        let rules: String = routers.filter_map(|router| router.rule.chars().nth(13)).collect();
        (rules, urls(&made).join(" "))
    };
    assert_eq!(found("{}").0, "abef");
    assert_eq!(found(r#"{"allowExternalNameServices": true}"#).0, "abcef");
    assert_eq!(found(r#"{"allowEmptyServices": true}"#).0, "abdef");
    assert_eq!(found(r#"{"disableClusterScopeResources": true}"#).0, "abf");
    // It also applies to the annotations of services.
    assert_eq!(found(r#"{"crossProviderNamespaces": ["other"]}"#).0, "ae");
    assert!(found(r#"{"nativeLBByDefault": true}"#).1.contains("http://10.96.0.1:80"));
}

#[test]
fn classes_need_not_be_looked_up() {
    let cluster = (pods("web", 80, &["10.0.0.1"]) + INGRESS)
        .replace("  tls: [{secretName: pair}]\n", "  ingressClassName: traefik\n");
    let options = options(r#"{"disableIngressClassLookup": true}"#);
    assert!(translated(&KubernetesIngress::default(), &cluster).configuration.http.is_none());
    assert_eq!(translated(&options, &cluster).configuration.http.unwrap().routers.len(), 3);
}

#[test]
fn the_status_may_name_all_nodes() {
    let cluster = "
apiVersion: v1
kind: Node
metadata: {name: one}
status: {addresses: [{type: InternalIP, address: 10.1.0.2}, {type: ExternalIP, address: 192.0.2.1}]}
---
apiVersion: v1
kind: Node
metadata: {name: two}
status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: i}
spec: {rules: []}
";
    let made = translated(&options(r#"{"reportNodeInternalIPs": true}"#), cluster);
    let reported = &made.statuses[0].value["loadBalancer"]["ingress"];
    assert_eq!(*reported, serde_json::json!([{"ip": "10.1.0.1"}, {"ip": "10.1.0.2"}]));
}

/// `a-b/c` and `a/b-c` once had one name, for routers and for services.
#[test]
fn objects_whose_names_read_the_same_stay_apart() {
    let one = |namespace: &str, name: &str, address: &str| {
        pods(name, 80, &[address]).replace(&format!("{{name: {name}"), &format!("{{namespace: {namespace}, name: {name}"))
            + &format!(
                "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{rules: [{{host: x.test, http: {{paths: [{{path: /, backend: {{service: {{name: {name}, port: {{number: 80}}}}}}}}]}}}}]}}
---
"
            )
    };
    let cluster = one("a-b", "c", "10.0.0.1") + &one("a", "b-c", "10.0.0.2");
    let made = translated(&KubernetesIngress::default(), &cluster);
    let http = made.configuration.http.unwrap();
    for (router, service, address) in [
        ("a-b-c-x-test", "a-b-c-80", "http://10.0.0.1:80"),
        ("a_b-c_x-test", "a_b-c_80", "http://10.0.0.2:80"),
    ] {
        assert_eq!(&*http.routers[router].service, service);
        let balancer = http.services[service].load_balancer.as_ref().unwrap();
        assert_eq!(balancer.servers[0].url, address);
    }
    assert_eq!(made.problems.len(), 2, "{:?}", made.problems);
}

#[test]
fn an_ingress_that_may_have_a_guard_keeps_its_paths() {
    let ingresses = ingresses(&KubernetesIngress::default());
    let kept = |annotations: &[&str], service: &str| {
        let annotations =
            annotations.iter().map(|it| format!("traefik.ingress.kubernetes.io/router.{it}"));
        let yaml = format!(
            "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: i, annotations: {{{}}}}}
spec: {{rules: [{{http: {{paths: [{{path: /a, backend: {{service: {{name: {service}, port: {{number: 80}}}}}}}}]}}}}]}}
",
            annotations.collect::<Vec<_>>().join(", ")
        );
        let cluster = pods("web", 80, &["10.0.0.1"]) + &yaml;
        let made = ingresses.translate(&of_yaml(&ingresses.watched(), &cluster));
        assert_eq!(made.problems.len(), 1, "{:?}", made.problems);
        let router = made.configuration.http?.routers.into_values().next()?;
        Some((router.mistake.is_some(), router.tls.is_some()))
    };
    assert_eq!(kept(&["middleware: m"], "web"), Some((true, false)));
    assert_eq!(
        kept(&["middlewares: m", "priority: high", "tls: 'true'"], "web"),
        Some((true, true))
    );
    assert_eq!(kept(&["middlewares: m"], "missing"), Some((false, false)));
    assert_eq!(kept(&["priority: high"], "web"), None);
    assert_eq!(kept(&[], "missing"), None);
}

#[test]
fn each_annotation_works_or_is_reported_and_the_path_is_served() {
    let made = |on_ingress: &str, on_service: &str| {
        let service = format!("metadata: {{name: web, annotations: {{{on_service}}}}}");
        let cluster = pods("web", 80, &["10.0.0.1"]).replace("metadata: {name: web}", &service);
        let cluster = format!(
            "{cluster}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: i, annotations: {{{on_ingress}}}}}
spec: {{rules: [{{http: {{paths: [{{path: /a, backend: {{service: {{name: web, port: {{number: 80}}}}}}}}]}}}}]}}
"
        );
        translated(&KubernetesIngress::default(), &cluster)
    };
    let plain = made("", "").configuration.entries();
    let working = "router.entrypoints=a router.middlewares=a router.priority=1 router.rulesyntax=v2 \
        router.pathmatcher=Path router.tls=true router.tls.certresolver=a router.tls.options=a \
        router.tls.domains.0.main=a router.tls.domains.0.sans=a router.observability.metrics=false \
        router.observability.accesslogs=false router.observability.tracing=false service.nativelb=1 \
        service.serversscheme=h2c service.serverstransport=a service.passhostheader=false \
        service.middlewares=a service.sticky.cookie=true service.sticky.cookie.name=a \
        service.sticky.cookie.secure=true service.sticky.cookie.httponly=true service.sticky.cookie.maxage=1 \
        service.sticky.cookie.samesite=lax service.sticky.cookie.path=/a service.sticky.cookie.domain=a";
    let ignored = "router.observability.metrics=maybe service.sticky.cookie.maxage=long \
        router.rule=a router.service=a middlewares=a whitelist-source-range=a";
    for (samples, works) in [(working, true), (ignored, false)] {
        for (name, value) in samples.split(' ').map(|it| it.split_once('=').unwrap()) {
            let annotation = format!("traefik.ingress.kubernetes.io/{name}: '{value}'");
            for (made, section) in
                [(made(&annotation, ""), "router."), (made("", &annotation), "service.")]
            {
                let works = works && name.starts_with(section);
                assert_eq!(made.problems, [] as [&str; 0]);
                assert_eq!(made.configuration.entries() != plain, works, "{name}");
                assert_eq!(made.warnings.iter().any(|it| it.contains(name)), !works, "{name}");
            }
        }
    }
    let foreign = made("nginx.ingress.kubernetes.io/auth-type: basic", "");
    assert!(foreign.warnings.first().unwrap().contains("auth-type"));
}
