//! YAML objects in, a dynamic configuration out.

mod catalog;

use pontoon_dynamic::Http;

use super::{KubernetesIngressNginx, NginxIngresses};
use crate::follow::{Translate as _, Translation};
use crate::gateway::EntryPoint;
use crate::objects::of_yaml;
use crate::testing::{SOURCE, STRANGE, assert_source, options, pods, urls};

fn translated(options: KubernetesIngressNginx, yaml: &str) -> Translation {
    let entry_point =
        |name: &str, port, tls| EntryPoint { name: name.to_owned(), port, udp: false, tls };
    let ingresses = NginxIngresses {
        options: KubernetesIngressNginx { watch_ingress_without_class: true, ..options },
        entry_points: vec![entry_point("web", 80, false), entry_point("websecure", 443, true)],
    };
    let cluster = pods("web", 80, &["10.0.0.1"]) + &pods("new", 80, &["10.0.0.2"]) + yaml;
    ingresses.translate(&of_yaml(&ingresses.watched(), &cluster))
}

/// An ingress for `a.test` and a path.
fn ingress(name: &str, service: &str, path: &str, annotations: &[(&str, &str)]) -> String {
    let annotations = annotations
        .iter()
        .map(|(key, value)| format!("nginx.ingress.kubernetes.io/{key}: '{value}'"));
    let annotations = annotations.collect::<Vec<_>>().join(", ");
    format!(
        "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{name: {name}, annotations: {{{annotations}}}}}
spec:
  rules:
  - host: a.test
    http: {{paths: [{{path: '{path}', pathType: ImplementationSpecific, backend: {{service: {{name: {service}, port: {{number: 80}}}}}}}}]}}
---
"
    )
}

fn http(made: Translation) -> Http {
    assert_eq!(made.problems, [] as [&str; 0]);
    made.configuration.http.unwrap()
}

#[test]
fn each_path_has_a_router_with_and_one_without_tls() {
    let made = translated(KubernetesIngressNginx::default(), &ingress("i", "web", "/x", &[]));
    let http = http(made);
    let router = &http.routers["default-i-rule-0-path-0"];
    assert_eq!(&*router.rule, r#"Host("a.test") && (Path("/x") || PathPrefix("/x/"))"#);
    assert_eq!((&*router.entry_points[0], router.tls.is_some()), ("web", false));
    let router = &http.routers["default-i-rule-0-path-0-tls"];
    assert_eq!((&*router.entry_points[0], router.tls.is_some()), ("websecure", true));
    let balancer = http.services["default-i-web-80"].load_balancer.as_ref().unwrap();
    assert_eq!(balancer.servers[0].url, "http://10.0.0.1:80");
    assert_eq!(balancer.servers_transport, "default-i");
    let reported = serde_json::to_value(&router.observability).unwrap();
    assert_eq!(reported["metadata"]["ingress"]["ingressName"], "i");
}

#[test]
fn annotations_become_middlewares() {
    let made = translated(
        KubernetesIngressNginx::default(),
        &(ingress(
            "i",
            "web",
            "/x(/|$)(.*)",
            &[
                ("rewrite-target", "/$2"),
                ("allowlist-source-range", "10.0.0.0/8, 192.0.2.1"),
                ("limit-rps", "5"),
                ("auth-type", "basic"),
                ("auth-secret", "users"),
                ("enable-cors", "true"),
                ("force-ssl-redirect", "true"),
                ("affinity", "cookie"),
            ],
        ) + "apiVersion: v1\nkind: Secret\nmetadata: {name: users}\ndata: {auth: YTp4Cg==}\n"),
    );
    let http = http(made);
    let of = |kind: &str| &http.middlewares[&format!("default-i-rule-0-path-0-{kind}")];
    let rewrite = of("rewrite-target").replace_path_regex.as_ref().unwrap();
    assert_eq!((&*rewrite.regex, &*rewrite.replacement), ("(?i)^.*?(?:/x(/|$)(.*)).*$", "/${2}"));
    assert_eq!(of("allowed-source-range").ip_allow_list.as_ref().unwrap().source_range.len(), 2);
    assert_eq!(of("limit-rps").rate_limit.as_ref().unwrap().burst, 25);
    assert!(of("basic-auth").basic_auth.is_some() && of("cors").headers.is_some());
    let to_tls = of("redirect-scheme").redirect_scheme.as_ref().unwrap();
    assert_eq!((&*to_tls.scheme, to_tls.status_code), ("https", 308));
    let kinds = |router: &str| {
        let names = http.routers[router].middlewares.iter();
        let kinds = names.map(|name| name.strip_prefix(router).unwrap().to_owned());
        kinds.collect::<Vec<_>>()
    };
    // Clients behind a TLS-terminating proxy must need the password too.
    let all =
        ["cors", "limit-rps", "allowed-source-range", "basic-auth", "rewrite-target", "retry"];
    assert_eq!(kinds("default-i-rule-0-path-0-tls"), all.map(|kind| format!("-{kind}")));
    assert_eq!(kinds("default-i-rule-0-path-0")[0], "-redirect-scheme");
    assert_eq!(kinds("default-i-rule-0-path-0")[1..], all.map(|kind| format!("-{kind}")));
    let secure = &http.routers["default-i-rule-0-path-0-tls"];
    assert_eq!(&*secure.rule, r#"Host("a.test") && PathRegexp("(?i)^/x(/|$)(.*)")"#);
    let balancer = http.services["default-i-web-80"].load_balancer.as_ref().unwrap();
    let cookie = balancer.sticky.as_ref().unwrap().cookie.as_ref().unwrap();
    assert_eq!(cookie.name, "INGRESSCOOKIE");
}

#[test]
fn one_ingress_makes_all_paths_of_its_host_expressions() {
    let cluster = ingress("a", "web", "/a", &[("rewrite-target", "/")])
        + &ingress("b", "web", "/b", &[])
        + &ingress("c", "web", "/c", &[]).replace("host: a.test", "host: c.test");
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    let rule = |name: &str| &*http.routers[&format!("default-{name}-rule-0-path-0")].rule;
    assert_eq!(rule("a"), r#"Host("a.test") && PathRegexp("(?i)^/a")"#);
    assert_eq!(rule("b"), r#"Host("a.test") && PathRegexp("(?i)^/b")"#);
    assert_eq!(rule("c"), r#"Host("c.test") && (Path("/c") || PathPrefix("/c/"))"#);
}

#[test]
fn a_canary_takes_its_share_and_those_who_choose_it() {
    let made = translated(
        KubernetesIngressNginx::default(),
        &(ingress("main", "web", "/", &[])
            + &ingress(
                "canary",
                "new",
                "/",
                &[("canary", "true"), ("canary-weight", "20"), ("canary-by-header", "X-New")],
            )),
    );
    let http = http(made);
    let service = "default-main-web-80";
    let services = &http.services[&format!("{service}-wrr")].weighted.as_ref().unwrap().services;
    let weights: Vec<_> = services.iter().map(|one| one.weight.unwrap()).collect();
    assert_eq!(weights, [80, 20]);
    let canary = &http.routers["default-main-rule-0-path-0-canary"];
    let rule = r#"(Host("a.test") && PathPrefix("/")) && (Header("X-New", "always"))"#;
    assert_eq!(&*canary.rule, rule);
    assert_eq!(&*canary.service, format!("{service}-canary"));
    assert!(http.routers.keys().all(|name| !name.starts_with("default-canary")));
}

/// Such a canary must not disable the path, respond with 503, or take another namespace's requests.
#[test]
fn a_canary_without_servers_or_of_elsewhere_takes_nothing() {
    let annotated = [("canary", "true"), ("canary-weight", "50")];
    let elsewhere = ingress("canary", "new", "/", &annotated)
        .replace("{name: canary,", "{name: canary, namespace: other,");
    for (canary, problems) in [
        (ingress("canary", "missing", "/", &annotated), 1),
        (ingress("canary", "empty", "/", &annotated), 0),
        (elsewhere, 0),
    ] {
        let cluster = ingress("main", "web", "/", &[]) + STRANGE + &canary;
        let made = translated(KubernetesIngressNginx::default(), &cluster);
        assert_eq!(made.problems.len(), problems, "{:?}", made.problems);
        let routers = made.configuration.http.unwrap().routers;
        assert_eq!(&*routers["default-main-rule-0-path-0"].service, "default-main-web-80");
    }
}

#[test]
fn an_unusable_guard_closes_the_ingress() {
    for (annotation, value) in [
        ("configuration-snippet", "deny all;"),
        ("server-snippet", "deny all;"),
        ("enable-modsecurity", "true"),
        ("auth-tls-match-cn", "CN=ann"),
        ("auth-tls-secret", "default/missing"),
        ("auth-url", "https://$http_x_host/check"),
        ("upstream-vhost", "$unknown"),
        ("whitelist-source-ranges", "10.0.0.0/8"),
    ] {
        let made = translated(
            KubernetesIngressNginx::default(),
            &ingress("i", "web", "/", &[(annotation, value)]),
        );
        assert!(made.problems[0].contains(annotation), "{:?}", made.problems);
        // Nor does another path get its requests.
        assert_eq!(urls(&made.configuration), [] as [&str; 0], "{annotation}");
        let http = made.configuration.http.unwrap();
        assert_eq!(http.routers.len(), 2, "{annotation}");
        let service = &http.services[&*http.routers["default-i-rule-0-path-0"].service];
        assert!(service.load_balancer.as_ref().unwrap().servers.is_empty());
    }
}

/// Such a secret only verifies servers, and must not disable the path.
#[test]
fn a_secret_for_servers_may_have_authorities_only() {
    let secret = |data: &str| {
        let cluster = ingress(
            "i",
            "web",
            "/",
            &[
                ("backend-protocol", "HTTPS"),
                ("proxy-ssl-verify", "on"),
                ("proxy-ssl-secret", "default/ca"),
            ],
        );
        let secret = "apiVersion: v1\nkind: Secret\nmetadata: {name: ca}\ndata: ";
        translated(KubernetesIngressNginx::default(), &format!("{cluster}{secret}{{{data}}}\n"))
    };
    let made = http(secret("ca.crt: QQo="));
    let transport = &made.servers_transports["default-i"];
    assert_eq!((transport.root_cas.len(), transport.certificates.len()), (1, 0));
    let both = http(secret("ca.crt: QQo=, tls.crt: Qwo=, tls.key: Swo="));
    assert_eq!(both.servers_transports["default-i"].certificates.len(), 1);
    let half = secret("ca.crt: QQo=, tls.crt: Qwo=");
    assert!(half.problems[0].contains("has no entry `tls.key`"), "{:?}", half.problems);
}

/// None of these may disable the ingress.
#[test]
fn unusable_annotations_other_than_guards_are_ignored() {
    for (annotation, value) in
        [("backend-protocol", "FCGI"), ("limit-rps", "x"), ("mirror-target", "https://b.test")]
    {
        let cluster = ingress("i", "web", "/", &[(annotation, value)]);
        let made = translated(KubernetesIngressNginx::default(), &cluster);
        assert!(made.warnings.first().unwrap().contains(annotation), "{:?}", made.warnings);
        assert_eq!(urls(&made.configuration), ["http://10.0.0.1:80"], "{annotation}");
    }
}

/// Options of the only middleware of a kind that `annotations` make of the path `/x`, as the API shows them.
fn only(kind: &str, annotations: &[(&str, &str)]) -> serde_json::Value {
    let http = http(translated(
        options(r#"{"allowSnippetAnnotations": true}"#),
        &ingress("i", "web", "/x", annotations),
    ));
    let middleware = &http.middlewares[&format!("default-i-rule-0-path-0-{kind}")];
    let value = serde_json::to_value(middleware).unwrap();
    value.as_object().unwrap().values().next().unwrap().clone()
}

#[test]
fn authenticators_get_addresses_of_the_request() {
    let proxy = [
        ("auth-url", "https://$host/oauth2/auth"),
        ("auth-signin", "https://$host/oauth2/start?rd=$escaped_request_uri"),
        ("auth-method", "POST"),
    ];
    let forward_auth = only("forward-auth", &proxy);
    assert_eq!(forward_auth["address"], "https://a.test/oauth2/auth");
    assert_eq!(
        forward_auth["authSigninURL"],
        "https://a.test/oauth2/start?rd=$escaped_request_uri"
    );
    assert_eq!(
        (&forward_auth["method"], &forward_auth["variables"]),
        (&"POST".into(), &true.into())
    );
    let plain = [("auth-url", "https://b.test/"), ("auth-signin", "https://b.test/start")];
    let back = "https://b.test/start?rd=$scheme://$best_http_host$escaped_request_uri";
    assert_eq!(only("forward-auth", &plain)["authSigninURL"], back);
    // Without a host, clients could choose the authentication server.
    let open = ingress("i", "web", "/", &proxy).replace("host: a.test", "host: ''");
    let made = translated(KubernetesIngressNginx::default(), &open);
    assert!(made.problems[0].contains("`auth-url`"), "{:?}", made.problems);
}

#[test]
fn paths_hosts_and_headers_are_rewritten_as_in_traefik() {
    let rewrite =
        only("rewrite-target", &[("rewrite-target", "/new"), ("x-forwarded-prefix", "/p")]);
    let regex = "(?i)^.*?(?:/x).*$";
    let wanted =
        serde_json::json!({"regex": regex, "replacement": "/new", "forwardedPrefix": "/p"});
    assert_eq!(rewrite, wanted);
    let away = only("rewrite-target", &[("rewrite-target", "https://b.test/")]);
    assert_eq!(
        (&away["replacement"], &away["statusCode"]),
        (&"https://b.test/".into(), &302.into())
    );
    let moved =
        [("permanent-redirect", "https://b.test$request_uri"), ("permanent-redirect-code", "308")];
    assert_eq!(only("redirect", &moved)["statusCode"], 308);
    let choice = [moved[0], ("permanent-redirect-code", "300")];
    assert_eq!(only("redirect", &choice)["statusCode"], 300);
    let host = only("vhost", &[("upstream-vhost", "$service_name.${namespace}.svc")]);
    assert_eq!(host["customRequestHeaders"]["Host"], "web.default.svc");
    let snippet = only("snippet", &[("configuration-snippet", r#"more_set_headers "X-A: b";"#)]);
    assert_eq!(snippet["set"]["X-A"], "b");
    let cors = only("cors", &[("enable-cors", "true")]);
    assert_eq!(cors.get("accessControlAllowCredentials"), None, "{cors}");
}

#[test]
fn an_annotation_selects_how_clients_are_distinguished() {
    for (by, wanted) in [("$remote_addr", ""), ("$http_x_user", "$http_x_user")] {
        let cluster = ingress("i", "web", "/", &[("upstream-hash-by", by)]);
        let http = http(translated(KubernetesIngressNginx::default(), &cluster));
        let balancer = http.services["default-i-web-80"].load_balancer.as_ref().unwrap();
        assert_eq!((&*balancer.strategy, &*balancer.nginx_upstream_hash_by), ("hrw", wanted));
    }
}

#[test]
fn another_service_steps_in_for_one_without_servers() {
    let cluster = ingress("i", "empty", "/", &[("default-backend", "new")]) + STRANGE;
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    assert_eq!(urls(&made.configuration), ["http://10.0.0.2:80"]);
}

#[test]
fn a_name_outside_is_asked_at_the_target_port() {
    let cluster = ingress("i", "outer", "/", &[]) + STRANGE;
    let cluster = cluster
        .replace("b.test, ports: [{port: 80}]", "b.test, ports: [{port: 80, targetPort: 81}]");
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    assert_eq!(urls(&made.configuration), ["http://b.test:81"]);
}

/// Different TLS options on the paths of one host must not disable client authentication.
#[test]
fn all_paths_of_a_host_ask_for_the_same_certificates() {
    let client_auth = [("auth-tls-secret", "default/ca")];
    let cluster = ingress("a", "web", "/a", &client_auth)
        + &ingress("b", "web", "/b", &client_auth)
        + "apiVersion: v1\nkind: Secret\nmetadata: {name: ca}\ndata: {ca.crt: eA==}\n";
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    assert_eq!(made.configuration.tls.as_ref().unwrap().options.len(), 1);
}

/// Without a router, requests for the path would fall through to `/`.
#[test]
fn a_path_without_its_service_is_served_by_nobody() {
    let cluster = ingress("a", "web", "/", &[]) + &ingress("b", "missing", "/admin", &[]);
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    let problem = "`default-b-missing-80` returns 503: service `default/missing` not found";
    assert_eq!(made.problems, [problem]);
    let http = made.configuration.http.unwrap();
    assert!(http.routers["default-b-rule-0-path-0"].rule.contains("/admin"));
    let service = &http.services["default-b-missing-80"];
    assert!(service.load_balancer.as_ref().unwrap().servers.is_empty());
}

#[test]
fn secrets_of_other_namespaces_must_be_allowed() {
    let annotations = [("auth-type", "basic"), ("auth-secret", "other/users")];
    let cluster = ingress("i", "web", "/", &annotations)
        + "apiVersion: v1\nkind: Secret\nmetadata: {name: users, namespace: other}\ndata: {auth: YTp4Cg==}\n";
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    assert!(made.problems[0].contains("allowCrossNamespaceResources"), "{:?}", made.problems);
    let options =
        KubernetesIngressNginx { allow_cross_namespace_resources: true, ..Default::default() };
    assert_eq!(http(translated(options, &cluster)).routers.len(), 2);
}

/// The longer rule of an alias once took all requests for the host.
#[test]
fn an_alias_takes_no_host_that_has_rules() {
    let aliases = [("server-alias", "B.test, c.test")];
    let cluster = ingress("a", "new", "/", &aliases)
        + &ingress("b", "web", "/", &[]).replace("host: a.test", "host: b.test");
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    let rule = &*http.routers["default-a-rule-0-path-0"].rule;
    assert_eq!(rule, r#"(Host("a.test") || Host("c.test")) && PathPrefix("/")"#);
}

#[test]
fn users_stand_in_the_entry_auth_as_nginx_has_them() {
    // `# us`, `a:x`, an empty line and `b:y`, beside another entry.
    let cluster = ingress("i", "web", "/", &[("auth-type", "basic"), ("auth-secret", "users")])
        + "apiVersion: v1\nkind: Secret\nmetadata: {name: users}\ndata: {auth: IyB1cwphOngKCmI6eQo=, name: YQ==}\n";
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    let middleware = &http.middlewares["default-i-rule-0-path-0-basic-auth"];
    let options = serde_json::to_value(middleware.basic_auth.as_ref().unwrap()).unwrap();
    assert_eq!(options["users"], serde_json::json!(["a:x", "b:y"]));
}

#[test]
fn tls_can_be_passed_on() {
    let made = translated(
        KubernetesIngressNginx::default(),
        &ingress(
            "i",
            "web",
            "/",
            &[("ssl-passthrough", "true"), ("allowlist-source-range", "192.0.2.1")],
        ),
    );
    let tcp = made.configuration.tcp.unwrap();
    let router = &tcp.routers["default-i-a-test"];
    let passthrough = router.tls.as_ref().unwrap().passthrough;
    assert_eq!((&*router.rule, passthrough), (r#"HostSNI("a.test")"#, true));
    // Requests without TLS must pass the ingress's guards too.
    let http = made.configuration.http.unwrap();
    let names: Vec<&String> = http.routers.keys().collect();
    assert_eq!(names, ["default-i-rule-0-path-0"]);
    let mut guards = http.routers["default-i-rule-0-path-0"].middlewares.iter();
    assert!(guards.any(|name| name.ends_with("-allowed-source-range")));
}

/// These headers must reflect the handshake, never a constant `SUCCESS` or the client's own values.
#[test]
fn servers_hear_of_certificates_from_the_handshake_only() {
    let checked = "default-ca-RequireAndVerifyClientCert@kubernetesingressnginx,default-ca-VerifyClientCertIfGiven@kubernetesingressnginx";
    for (pass, kind, expected) in [
        ("true", "on", checked),
        ("true", "optional", checked),
        ("true", "optional_no_ca", checked),
        ("true", "off", "-"),
        ("false", "on", "-"),
    ] {
        let cluster = ingress(
            "i",
            "web",
            "/",
            &[
                ("auth-tls-secret", "default/ca"),
                ("auth-tls-verify-client", kind),
                ("auth-tls-pass-certificate-to-upstream", pass),
            ],
        ) + "apiVersion: v1\nkind: Secret\nmetadata: {name: ca}\ndata: {ca.crt: eA==}\n";
        let http = http(translated(KubernetesIngressNginx::default(), &cluster));
        for end in ["", "-tls"] {
            let router = &http.routers[&format!("default-i-rule-0-path-0{end}")];
            let mut names = router.middlewares.iter();
            let name = names.find(|name| name.ends_with("pass-certificate-to-upstream")).unwrap();
            let passer = http.middlewares[&**name].pass_tls_client_cert.as_ref().unwrap();
            assert_eq!(passer.nginx_verify, expected);
        }
    }
}

/// `a-b/c` and `a/b-c` once had one name, and the last one's routers were served.
#[test]
fn ingresses_whose_names_read_the_same_stay_apart() {
    let within = |namespace: &str, name: &str, path: &str| {
        let place = format!("metadata: {{namespace: {namespace}, name: {name},");
        ingress(name, "web", path, &[]).replace(&format!("metadata: {{name: {name},"), &place)
    };
    let cluster = within("a-b", "c", "/1") + &within("a", "b-c", "/2");
    let made = translated(KubernetesIngressNginx::default(), &cluster);
    let http = made.configuration.http.unwrap();
    let rule = |name: &str| &*http.routers[name].rule;
    assert!(rule("a-b-c-rule-0-path-0").contains("/1"));
    assert!(rule("a_b-c-rule-0-path-0").contains("/2"));
    let reported = "Ingress `a/b-c`: its name `a-b-c` is already used by Ingress `a-b/c`";
    assert!(made.problems.iter().any(|one| one.starts_with(reported)), "{:?}", made.problems);
}

/// A request that missed the redirect could bypass the password through another router of the host.
#[test]
fn a_redirect_from_www_answers_all() {
    let annotations =
        [("from-to-www-redirect", "true"), ("auth-type", "basic"), ("auth-secret", "users")];
    let cluster = ingress("i", "web", "/", &annotations)
        + "apiVersion: v1\nkind: Secret\nmetadata: {name: users}\ndata: {auth: YTp4Cg==}\n";
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    let www: Vec<_> = http.routers.values().filter(|one| one.rule.contains("www.")).collect();
    assert_eq!(www.len(), 2);
    for router in www {
        // It has no condition that a request could miss.
        let first = &http.middlewares[&*router.middlewares[0]];
        assert!(first.request_redirect.is_some(), "{router:?}");
    }
}

/// It must not take the requests for unknown hosts.
#[test]
fn a_default_backend_is_for_the_hosts_of_its_rules() {
    let backend = "spec:\n  defaultBackend: {service: {name: new, port: {number: 80}}}\n";
    let cluster = ingress("i", "web", "/x", &[]).replace("spec:\n", backend);
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    assert_eq!(&*http.routers["default-i-default-backend"].rule, r#"Host("a.test")"#);
    let service = http.services["default-i-default-backend"].load_balancer.as_ref().unwrap();
    assert_eq!(service.servers[0].url, "http://10.0.0.2:80");
    let (head, _) = cluster.split_once("  rules:").unwrap();
    let http = self::http(translated(KubernetesIngressNginx::default(), head));
    let router = &http.routers["default-backend"];
    assert_eq!((&*router.rule, router.priority), (r#"PathPrefix("/")"#, -2_147_483_648));
}

#[test]
fn options_select_what_is_watched() {
    let of = |more: &str| NginxIngresses {
        options: options(&format!("{{{SOURCE}, {more}}}")),
        entry_points: Vec::new(),
    };
    assert_source(&of(r#""watchNamespace": "n""#), &["n"], "");
    let selecting = of(r#""watchNamespaceSelector": "a=b""#);
    assert_source(&selecting, &[], "");
    let namespaces = selecting.watched().pop().unwrap();
    assert_eq!((namespaces.kind.name, &*namespaces.selector), ("Namespace", "a=b"));
    // None of the namespaces is selected.
    let cluster = ingress("i", "web", "/", &[]);
    let made = translated(options(r#"{"watchNamespaceSelector": "a=b"}"#), &cluster);
    assert!(made.configuration.http.is_none());
}

#[test]
fn classes_say_whose_an_ingress_is() {
    let cluster = "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: one}
spec: {controller: k8s.io/ingress-nginx}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: two}
spec: {controller: example.test/two}
---
"
    .to_owned()
        + &pods("web", 80, &["10.0.0.1"])
        + &ingress("a", "web", "/a", &[]).replace("spec:\n", "spec:\n  ingressClassName: one\n")
        + &ingress("b", "web", "/b", &[]).replace("spec:\n", "spec:\n  ingressClassName: two\n")
        + &ingress("c", "web", "/c", &[])
        + &ingress("d", "web", "/d", &[])
            .replace("annotations: {", "annotations: {kubernetes.io/ingress.class: x")
        + &ingress("e", "web", "/e", &[]).replace("spec:\n", "spec:\n  ingressClassName: gone\n");
    let found = |json: &str| {
        let ingresses = NginxIngresses { options: options(json), entry_points: Vec::new() };
        let made = ingresses.translate(&of_yaml(&ingresses.watched(), &cluster));
        let routers = made.configuration.http.map_or_default(|http| http.routers);
        let names = routers.into_keys().filter(|name| !name.ends_with("-tls"));
        names.filter_map(|name| name.chars().nth(8)).collect::<String>()
    };
    assert_eq!(found("{}"), "a");
    assert_eq!(found(r#"{"controllerClass": "example.test/two"}"#), "b");
    assert_eq!(found(r#"{"watchIngressWithoutClass": true}"#), "ac");
    assert_eq!(found(r#"{"ingressClass": "x"}"#), "ad");
    assert_eq!(found(r#"{"ingressClass": "two", "ingressClassByName": true}"#), "ab");
    assert_eq!(found(r#"{"ingressClass": "gone", "ingressClassByName": true}"#), "a");
}

/// Such an alias once was a rule of its own, which took the requests of all hosts.
#[test]
fn an_alias_cannot_go_on_as_a_rule() {
    let cluster = ingress("i", "web", "/", &[("server-alias", "b`) || PathPrefix(`/")]);
    let http = http(translated(KubernetesIngressNginx::default(), &cluster));
    let rule = &*http.routers["default-i-rule-0-path-0"].rule;
    assert_eq!(rule, r#"(Host("a.test") || Host("b`) || PathPrefix(`/")) && PathPrefix("/")"#);
}

#[test]
fn options_are_for_all_ingresses() {
    let cluster = ingress("i", "web", "/", &[])
        + STRANGE
        + "
apiVersion: v1
kind: ConfigMap
metadata: {name: headers}
data: {X-Own: '1'}
---
apiVersion: v1
kind: Service
metadata: {name: edge}
status: {loadBalancer: {ingress: [{ip: 192.0.2.9}]}}
---
";
    let key = "default-i-rule-0-path-0";
    let made = |json: &str| http(translated(options(json), &cluster));
    let named = made(r#"{"httpEntryPoint": "a", "httpsEntryPoint": "b"}"#);
    assert_eq!(&*named.routers[key].entry_points[0], "a");
    assert_eq!(&*named.routers[&format!("{key}-tls")].entry_points[0], "b");
    let secure = made(r#"{"disableNonTLSRouters": true, "defaultBackendService": "default/new"}"#);
    assert!(secure.routers.len() == 2 && secure.routers.values().all(|one| one.tls.is_some()));

    let middleware =
        |json: &str, kind: &str| made(json).middlewares[&format!("{key}-{kind}")].clone();
    let forward_auth = middleware(r#"{"globalAuthURL": "https://auth.test"}"#, "forward-auth");
    assert_eq!(forward_auth.forward_auth.unwrap().address, "https://auth.test");
    let retry = r#"{"proxyNextUpstream": "http_503", "proxyNextUpstreamTries": 4, "proxyNextUpstreamTimeout": 9}"#;
    let retry = middleware(retry, "retry").retry.unwrap();
    assert_eq!(
        (retry.attempts, retry.status, retry.timeout.to_string().as_str()),
        (4, vec!["503".to_owned()], "9s")
    );
    let buffering = r#"{"proxyRequestBuffering": true, "clientBodyBufferSize": 1, "proxyBodySize": 2,
        "proxyBuffering": true, "proxyBufferSize": 3, "proxyBuffersNumber": 5}"#;
    let buffering = middleware(buffering, "buffering").buffering.unwrap();
    assert_eq!((buffering.mem_request_body_bytes, buffering.max_request_body_bytes), (1, 2));
    assert_eq!(buffering.mem_response_body_bytes, 15);

    let times =
        r#"{"proxyConnectTimeout": 1, "proxyReadTimeout": 2, "upstreamKeepaliveTimeout": 3}"#;
    let times = made(times).servers_transports["default-i"].forwarding_timeouts.clone().unwrap();
    let times = [times.dial_timeout, times.response_header_timeout, times.idle_conn_timeout];
    assert_eq!(times.map(|time| time.to_string()), ["1s", "2s", "3s"]);

    let pages = made(r#"{"defaultBackendService": "default/new", "customHTTPErrors": [502]}"#);
    let errors = pages.middlewares[&format!("{key}-custom-http-errors")].errors.clone().unwrap();
    assert_eq!((errors.status, &*errors.service), (vec!["502".to_owned()], "default-backend"));
    assert_eq!(errors.nginx_headers["X-Service-Name"], "web");
    assert_eq!(pages.routers["default-backend"].priority, -2_147_483_648);

    let reported = |json: &str| translated(options(json), &cluster).statuses[0].value.to_string();
    assert!(reported(r#"{"publishStatusAddress": ["192.0.2.1"]}"#).contains("192.0.2.1"));
    assert!(reported(r#"{"publishService": "default/edge"}"#).contains("192.0.2.9"));
}

#[test]
fn options_allow_what_annotations_ask_for() {
    let outer = ingress("i", "outer", "/", &[]) + STRANGE;
    let made = translated(KubernetesIngressNginx::default(), &outer);
    assert_eq!(urls(&made.configuration), ["http://b.test:80"]);
    let made = translated(options(r#"{"disableSvcExternalName": true}"#), &outer);
    assert!(made.problems[0].contains("ExternalName"), "{:?}", made.problems);

    let listed = ingress("i", "web", "/", &[("whitelist-source-range", "10.0.0.0/8")]);
    let strategy =
        r#"{"ipAllowListStrategy": {"depth": 2, "excludedIPs": ["192.0.2.1"], "ipv6Subnet": 64}}"#;
    let http_of = http(translated(options(strategy), &listed));
    let list = &http_of.middlewares["default-i-rule-0-path-0-allowed-source-range"].ip_allow_list;
    let strategy =
        serde_json::to_value(list.as_ref().unwrap().ip_strategy.as_ref().unwrap()).unwrap();
    let wanted = serde_json::json!({"depth": 2, "excludedIPs": ["192.0.2.1"], "ipv6Subnet": 64});
    assert_eq!(strategy, wanted);

    let denied = ingress("i", "web", "/", &[("denylist-source-range", "10.0.0.0/8, 192.0.2.1")]);
    let http_of = http(translated(KubernetesIngressNginx::default(), &denied));
    let list = &http_of.middlewares["default-i-rule-0-path-0-denied-source-range"].ip_deny_list;
    assert_eq!(list.as_ref().unwrap().source_range, ["10.0.0.0/8", "192.0.2.1"]);

    let headers = ingress("i", "web", "/", &[("custom-headers", "headers")])
        + "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: headers}\ndata: {X-Own: '1'}\n";
    let made = translated(KubernetesIngressNginx::default(), &headers);
    assert!(made.warnings.first().unwrap().contains("globalAllowedResponseHeaders"));
    let made =
        http(translated(options(r#"{"globalAllowedResponseHeaders": ["X-Own"]}"#), &headers));
    assert!(made.middlewares.contains_key("default-i-rule-0-path-0-custom-headers"));

    let odd = ingress("i", "web", "/a+b", &[]).replace("ImplementationSpecific", "Prefix");
    let made = translated(KubernetesIngressNginx::default(), &odd);
    assert!(made.problems[0].contains("ImplementationSpecific"), "{:?}", made.problems);
    assert_eq!(
        http(translated(options(r#"{"strictValidatePathType": false}"#), &odd)).routers.len(),
        2
    );
}
