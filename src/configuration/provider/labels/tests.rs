//! Tests of label translation, one for each rule of Traefik's Docker provider.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;

const RULE: &str = "Host(`{{ normalize .Name }}`)";

fn labels(all: &[(&str, &str)]) -> BTreeMap<String, String> {
    all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// A container `web` at 10.0.0.2 that exposes port 80; its objects as JSON, and what is wrong.
fn read_with(rule: &str, all: &[(&str, &str)]) -> (Value, Vec<String>) {
    let labels = labels(all);
    let place = |port: Option<&str>| Ok(format!("10.0.0.2:{}", port.unwrap_or("80")));
    let instance = Instance {
        service: "web",
        called: "web",
        name: "web-1",
        labels: &labels,
        place: Some(&place),
    };
    let (configuration, problems) = read(&instance, &DefaultRule::parse(rule).unwrap());
    (serde_json::to_value(configuration).unwrap(), problems)
}

fn good(all: &[(&str, &str)]) -> Value {
    let (configuration, problems) = read_with(RULE, all);
    assert!(problems.is_empty(), "{problems:?}");
    configuration
}

fn server(service: &Value) -> &Value {
    &service["loadBalancer"]["servers"][0]
}

#[test]
fn without_labels_there_is_a_service_and_a_router_by_the_default_rule() {
    let all = good(&[("com.docker.compose.project", "shop")]);
    let router = &all["http"]["routers"]["web"];
    assert_eq!((&router["rule"], &router["service"]), (&json!("Host(`web`)"), &json!("web")));
    assert_eq!(server(&all["http"]["services"]["web"])["url"], "http://10.0.0.2:80");
}

#[test]
fn the_default_rule_sees_name_container_and_labels() {
    let rule = "Host(`{{ .Name }}.{{ .ContainerName }}.{{ index .Labels \"stage\" }}.test`)";
    let (all, _) = read_with(rule, &[("stage", "dev")]);
    assert_eq!(all["http"]["routers"]["web"]["rule"], "Host(`web.web-1.dev.test`)");
    let (all, problems) = read_with("", &[]);
    assert!(all["http"].get("routers").is_none());
    assert!(problems[0].contains("the default rule gives none"), "{problems:?}");
}

/// Files use Traefik's own `split`, whose arguments are reversed.
#[test]
fn the_default_rule_has_the_split_of_sprig() {
    let rule =
        "Host(`{{ (split \"-\" .ContainerName)._0 }}.{{ (.ContainerName | split \"-\")._1 }}`)";
    let (all, _) = read_with(rule, &[]);
    assert_eq!(all["http"]["routers"]["web"]["rule"], "Host(`web.1`)");
}

#[test]
fn keys_are_the_same_in_any_case_and_names_keep_theirs() {
    let all = good(&[
        ("Traefik.HTTP.Routers.MyApp.Rule", "Host(`a.test`)"),
        ("traefik.http.routers.MyApp.entrypoints", "web, secure"),
        ("traefik.http.routers.myapp.TLS", "true"),
        ("traefik.http.middlewares.Extra.headers.customrequestheaders.X-Own", "1"),
    ]);
    let router = &all["http"]["routers"]["MyApp"];
    assert_eq!(router["entryPoints"], json!(["web", "secure"]));
    assert!(router["tls"].is_object());
    let headers = &all["http"]["middlewares"]["Extra"]["headers"]["customRequestHeaders"];
    assert_eq!(headers, &json!({"X-Own": "1"}));
}

/// It must equal an empty string, and not render as `<no value>`.
#[test]
fn a_label_that_is_not_there_is_an_empty_text_in_the_default_rule() {
    let rule =
        r#"Host(`{{ index .Labels "prefix" }}a{{ if eq (index .Labels "b") "" }}.b{{ end }}`)"#;
    let (all, _) = read_with(rule, &[]);
    assert_eq!(all["http"]["routers"]["web"]["rule"], "Host(`a.b`)");
}

#[test]
fn lists_of_objects_have_numbers() {
    let router = "traefik.http.routers.a";
    let all = good(&[
        (&format!("{router}.tls.domains[0].main"), "a.test"),
        (&format!("{router}.tls.domains[0].sans"), "b.test,c.test"),
        (&format!("{router}.tls.domains[10].main"), "last.test"),
        (&format!("{router}.tls.domains[2].main"), "d.test"),
    ]);
    let domains = &all["http"]["routers"]["a"]["tls"]["domains"];
    assert_eq!(domains[0], json!({"main": "a.test", "sans": ["b.test", "c.test"]}));
    assert_eq!((&domains[1]["main"], &domains[2]["main"]), (&json!("d.test"), &json!("last.test")));
}

#[test]
fn presence_makes_an_object() {
    let all = good(&[
        ("traefik.http.middlewares.c.compress", "true"),
        ("traefik.http.services.s.loadbalancer.sticky.cookie", "true"),
    ]);
    assert!(all["http"]["middlewares"]["c"]["compress"].is_object());
    assert!(all["http"]["services"]["s"]["loadBalancer"]["sticky"]["cookie"].is_object());
}

#[test]
fn a_server_has_port_scheme_and_weight_or_a_url() {
    let service = "traefik.http.services.s.loadbalancer.server";
    let all = good(&[
        (&format!("{service}.port"), "8443"),
        (&format!("{service}.scheme"), "https"),
        (&format!("{service}.weight"), "3"),
    ]);
    let expected = json!({"url": "https://10.0.0.2:8443", "weight": 3});
    assert_eq!(server(&all["http"]["services"]["s"]), &expected);
    assert_eq!(all["http"]["routers"]["web"]["service"], "s");
    let all = good(&[(&format!("{service}.url"), "http://elsewhere:1")]);
    assert_eq!(server(&all["http"]["services"]["s"])["url"], "http://elsewhere:1");
    let both = [(&*format!("{service}.url"), "http://e:1"), (&*format!("{service}.port"), "1")];
    let (_, problems) = read_with(RULE, &both);
    assert!(problems[0].contains("remove `port` and `scheme`"), "{problems:?}");
}

#[test]
fn a_router_gets_the_only_service_and_none_of_several() {
    let port = |name: &str| format!("traefik.http.services.{name}.loadbalancer.server.port");
    let all = good(&[("traefik.http.routers.r.rule", "Path(`/`)"), (&port("one"), "1")]);
    assert_eq!(all["http"]["routers"]["r"]["service"], "one");
    let several = [
        ("traefik.http.routers.r.rule", "Path(`/`)"),
        ("traefik.http.routers.s.service", "two"),
        (&port("one"), "1"),
        (&port("two"), "2"),
    ];
    let (all, problems) = read_with(RULE, &several);
    assert!(problems[0].contains("cannot be linked automatically with multiple services"));
    assert_eq!(all["http"]["routers"].as_object().unwrap().keys().collect::<Vec<_>>(), ["s"]);
    let all = good(&[(&port("one"), "1"), (&port("two"), "2")]);
    assert!(all["http"].get("routers").is_none(), "several services make no router");
}

#[test]
fn tcp_and_udp_have_their_own_services_and_no_http() {
    let all = good(&[
        ("traefik.tcp.routers.db.rule", "HostSNI(`*`)"),
        ("traefik.tcp.services.db.loadbalancer.server.port", "5432"),
        ("traefik.tcp.services.db.loadbalancer.server.tls", "true"),
        ("traefik.udp.routers.dns.entrypoints", "dns"),
    ]);
    assert!(all.get("http").is_none(), "{all}");
    let tcp = &all["tcp"];
    assert_eq!(tcp["routers"]["db"]["service"], "db");
    assert_eq!(server(&tcp["services"]["db"]), &json!({"address": "10.0.0.2:5432", "tls": true}));
    assert_eq!(all["udp"]["routers"]["dns"]["service"], "web");
    assert_eq!(server(&all["udp"]["services"]["web"])["address"], "10.0.0.2:80");
    let (all, problems) = read_with(RULE, &[("traefik.tcp.routers.db.entrypoints", "db")]);
    assert!(problems[0].contains("needs a rule"), "{problems:?}");
    assert!(all["tcp"].get("routers").is_none());
}

#[test]
fn middlewares_of_tcp_leave_a_container_its_http_router() {
    let all = good(&[("traefik.tcp.middlewares.few.inflightconn.amount", "5")]);
    assert_eq!(all["tcp"]["middlewares"]["few"]["inFlightConn"]["amount"], 5);
    assert_eq!(all["http"]["routers"]["web"]["rule"], "Host(`web`)");
}

#[test]
fn an_instance_that_is_no_server_leaves_its_service_empty() {
    let labels = labels(&[("traefik.http.routers.r.rule", "Path(`/`)")]);
    let instance =
        Instance { service: "web", called: "web", name: "web", labels: &labels, place: None };
    let (configuration, _) = read(&instance, &DefaultRule::parse(RULE).unwrap());
    let http = configuration.http.unwrap();
    assert!(http.services["web"].load_balancer.as_ref().unwrap().servers.is_empty());
    assert_eq!(&*http.routers["r"].service, "web");
}

/// A misspelt label took all routers of its container away. What is left of them must not take the requests that the others
/// were to guard.
#[test]
fn a_mistake_costs_its_router_or_middleware_else_the_instance() {
    let (all, problems) = read_with(
        RULE,
        &[
            ("traefik.http.routers.bad.priorty", "7"),
            ("traefik.http.routers.bad.rule", "Path(`/bad`)"),
            ("traefik.http.routers.good.rule", "Path(`/`)"),
            ("traefik.http.middlewares.m.headers.framedeny", "perhaps"),
        ],
    );
    assert_eq!(
        problems,
        [
            "label `traefik.http.routers.bad.priorty`: field not found, node: priorty; did you mean `priority`?",
            "label `traefik.http.middlewares.m.headers.framedeny`: `perhaps` is not a boolean: write `true` or `false`",
        ]
    );
    let routers = &all["http"]["routers"];
    assert!(routers["bad"]["mistake"].is_string() && routers["bad"]["rule"] == "Path(`/bad`)");
    assert!(routers["good"]["mistake"].is_null() && routers["good"]["service"].is_string());
    for label in [
        "traefik.http.routers.r.middlewares.",
        "traefik.http.routers.r..middlewares",
        "traefik.http.routers.R.parentrefs",
        "traefik.http.router.r.middlewares",
        "traefik.http.services.s.loadbalancer.server.prot",
    ] {
        let (all, problems) =
            read_with(RULE, &[("traefik.http.routers.r.rule", "Path(`/`)"), (label, "auth")]);
        assert!(problems[0].contains(label), "{problems:?}");
        if label.contains("middlewares") {
            assert!(all["http"]["routers"]["r"]["mistake"].is_string(), "{label}");
            assert!(all["http"]["services"].is_null(), "{label}");
        } else {
            assert_eq!(all, json!({}), "{label}");
        }
    }
}

#[test]
fn a_guarded_router_outlives_any_mistake_of_its_instance() {
    let routers = [
        ("traefik.http.routers.r.rule", "Path(`/`)"),
        ("traefik.http.routers.r.middlewares", "auth"),
        ("traefik.tcp.routers.r.rule", "HostSNI(`*`)"),
        ("traefik.tcp.routers.r.middlewares", "office"),
    ];
    for mistakes in [
        &[("traefik.http.services.s.loadbalancer.server.prot", "80")][..],
        &[("traefik.tcp.middlewares.office.ipallowlist.sourcerang", "::1")],
        &[("traefik.tcp.routers.r.priorty", "1")],
        &[
            ("traefik.http.services.s.loadbalancer.server.port", "80"),
            ("traefik.http.services.s.loadbalancer.server.url", "http://a"),
        ],
        &[
            ("traefik.http.services.a.loadbalancer.server.port", "80"),
            ("traefik.http.services.b.loadbalancer.server.port", "81"),
        ],
    ] {
        let (all, problems) = read_with(RULE, &[&routers[..], mistakes].concat());
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert_eq!(all["http"]["routers"]["r"]["rule"], "Path(`/`)", "{mistakes:?}");
        assert_eq!(all["tcp"]["routers"]["r"]["rule"], "HostSNI(`*`)", "{mistakes:?}");
    }
}

#[test]
fn middlewares_under_an_unknown_section_are_reported() {
    let (all, problems) = read_with(RULE, &[("traefik.htp.routers.web.middlewares", "auth")]);
    assert!(problems[0].contains("is ignored") && all["http"]["routers"]["web"].is_object());
}

#[test]
fn what_labels_cannot_set_is_refused() {
    for label in [
        "traefik.http.serverstransports.t.insecureskipverify",
        "traefik.http.services.s.weighted.services[0].name",
        "traefik.http.services.s.mirroring.service",
        "traefik.http.services.s.loadbalancer.servers[0].url",
        "traefik.http.routers.r.parentrefs",
        "traefik.tcp.services.s.loadbalancer.server.address",
        "traefik.tls.stores.default.defaultcertificate.certfile",
    ] {
        let (_, problems) = read_with(RULE, &[(label, "true")]);
        assert!(problems[0].starts_with(&format!("label `{label}`: ")), "{problems:?}");
    }
    let others = [("traefik.enable", "true"), ("traefik.tls.options.o.snistrict", "true")];
    assert!(good(&others).get("tls").is_none(), "what is no tree of ours is passed over");
}

#[test]
fn the_certificate_store_may_be_set() {
    let resolver = "traefik.tls.stores.default.defaultgeneratedcert.resolver";
    let all = good(&[(resolver, "le")]);
    let store = &all["tls"]["stores"]["default"];
    assert_eq!(store["defaultGeneratedCert"]["resolver"], "le");
}

#[test]
fn an_instance_without_an_address_gets_nothing() {
    let labels = labels(&[("traefik.http.routers.r.rule", "Path(`/`)")]);
    let place = |_: Option<&str>| Err("port is missing".to_owned());
    let instance = Instance {
        service: "web",
        called: "web",
        name: "web",
        labels: &labels,
        place: Some(&place),
    };
    let (configuration, problems) = read(&instance, &DefaultRule::parse(RULE).unwrap());
    assert_eq!(problems, ["http service `web`: port is missing"]);
    assert!(configuration.http.is_none());
}

#[test]
fn names_are_normalized() {
    for (name, expected) in [("/a.b_c", "a-b-c"), ("web_shop", "web-shop"), ("Über 1", "Über-1")]
    {
        assert_eq!(normalized(name), expected);
    }
}

/// Values of labels may be secrets: no message shows one of a text.
#[test]
fn messages_do_not_show_texts() {
    let (_, problems) =
        read_with(RULE, &[("traefik.http.middlewares.m.basicauth.usrs", "ann:$2y$05$secret")]);
    assert!(!problems[0].contains("secret"), "{problems:?}");
}

#[test]
fn an_ai_service_gets_a_router_but_no_load_balancer() {
    let all = good(&[
        ("traefik.http.services.models.ai.targets[0].baseurl", "http://vllm:8000"),
        ("traefik.http.services.models.ai.targets[1].provider", "ollama"),
        ("traefik.http.services.models.ai.targets[1].price.input", "0.5"),
    ]);
    let service = &all["http"]["services"]["models"];
    assert!(service.get("loadBalancer").is_none(), "{service}");
    assert_eq!(service["ai"]["targets"][0]["baseUrl"], "http://vllm:8000");
    assert_eq!(service["ai"]["targets"][1]["price"]["input"], 0.5);
    assert_eq!(all["http"]["routers"]["web"]["service"], "models");
}
