//! Each way in which a small document becomes a large or deep plan.

use pontoon_router::testing::get;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;
use crate::testing::{compiled, example, settings, source, sources};
use crate::validation::validate;
use crate::{Compiled, EntryPointSettings, Status, compile};

/// Takes a megabyte.
const LARGE: &str = r"[\pL0-9-]{1,20}";

fn within(kib: u64) -> Settings {
    let mut settings = settings();
    settings.budget.memory = ByteSize(kib << 10);
    settings.entry_points.insert(
        "dns".to_owned(),
        EntryPointSettings { udp: true, ..EntryPointSettings::default() },
    );
    settings
}

fn compile_within(kib: u64, configuration: &Value) -> Compiled {
    compile(&sources(configuration), &within(kib), &Compiled::default())
}

fn put(configuration: &mut Value, key: &str, object: Value) {
    *key.split('/').fold(configuration, |value, part| &mut value[part]) = object;
}

fn keys(compiled: &Compiled) -> Vec<&str> {
    compiled.rejected().map(|(_, key, _)| key).collect()
}

fn router(rule: &str) -> Value {
    json!({"rule": rule, "service": "s", "entryPoints": ["web"]})
}

fn large_objects() -> Vec<(&'static str, Value)> {
    let any = |start: &str| (0..40).map(|n| format!("{start}{n}`)")).collect::<Vec<_>>().join("||");
    let rule = |text: &str| router(&text.replace('%', LARGE));
    let v2 = |text: &str| json!({"rule": text.replace('%', LARGE), "ruleSyntax": "v2"});
    let routers = [
        rule("HostRegexp(`%`)"),
        rule("!pathregexp(`%`)"),
        rule("HeaderRegexp(`a`, `%`)"),
        rule("QueryRegexp(`a`, `%`)"),
        rule(r#"PathRegexp(".\x7b900}")"#),
        rule(&any("PathRegexp(`")),
        rule(&format!("({}) && ({})", any("Host(`a"), any("Path(`/"))),
        v2("Path(`/{a:%}`)"),
        v2("Query(`a={a:%}`)"),
        json!({"rule": "Path(`/`)", "entryPoints": (0..99).map(|n| format!("websecure@192.0.2.{n}")).collect::<Vec<_>>()}),
    ];
    let middlewares = [
        json!({"redirectRegex": {"regex": LARGE}}),
        json!({"replacePathRegex": {"regex": LARGE}}),
        json!({"stripPrefixRegex": {"regex": [LARGE]}}),
        json!({"rewriteBody": {"rewrites": [{"regex": LARGE}]}}),
        json!({"headers": {"accessControlAllowOriginListRegex": [LARGE]}}),
        json!({"forwardAuth": {"authResponseHeadersRegex": LARGE}}),
        json!({"plugin": {"blockpath": {"regex": vec!["a+"; 20]}}}),
        json!({"plugin": {"jwt": {"claims": format!("Regex(`sub`, `{LARGE}`)")}}}),
        json!({"plugin": {"coraza": {"crsEnabled": true}}}),
        json!({"plugin": {"waf": {"directives": vec!["SecRule ARGS a+ id:1"; 20]}}}),
    ];
    let weights =
        json!({"weighted": {"services": [{"name": "s", "weight": 99_999}, {"name": "s"}]}});
    let others = [
        ("tcp/routers/x", rule("HostSNIRegexp(`%`)")),
        ("http/services/x", json!({"loadBalancer": {"servers": [{"weight": 99_999}, {}]}})),
        ("http/services/x", weights.clone()),
        ("tcp/services/x", weights.clone()),
        ("udp/services/x", weights),
        ("tls/options/x", json!({"clientAuth": {"clientAuthType": "RequireAnyClientCert"}})),
    ];
    let routers = routers.into_iter().map(|it| ("http/routers/x", it));
    routers.chain(middlewares.map(|it| ("http/middlewares/x", it))).chain(others).collect()
}

#[test]
fn each_kind_of_large_object_is_rejected_alone() {
    for (key, object) in large_objects() {
        let mut configuration = example();
        put(&mut configuration, key, object.clone());
        let result = compile_within(64, &configuration);
        assert_eq!(keys(&result), [key], "{object}");
        assert!(result.report.problems[0].contains("`plan.maxMemory` (64Ki)"), "{object}");
        assert_eq!(result.report.routers["a@file"].status, Status::Enabled, "{object}");
    }
}

#[test]
fn what_each_router_gets_a_copy_of_counts_for_each() {
    for (part, times) in [
        (json!({"circuitBreaker": {"expression": "NetworkErrorRatio() > 0.5"}}), 1),
        (json!({"rateLimit": {"average": 1}}), 1),
        (json!({"inFlightReq": {"amount": 1}}), 1),
        (json!({"compress": {}}), 500),
    ] {
        let mut configuration = example();
        for n in 0..50 {
            configuration["http"]["routers"][format!("r{n}")] =
                example()["http"]["routers"]["a"].clone();
        }
        assert_eq!(keys(&compile_within(200, &configuration)), [""; 0]);
        configuration["http"]["middlewares"] =
            json!({"m": {"chain": {"middlewares": vec!["p"; times]}}, "p": part});
        let result = compile_within(200, &configuration);
        assert!(keys(&result).contains(&"http/routers/r9"), "{part}");
    }
}

/// The kind of object, and one that refers twice to `NEXT`: directly, or through the middleware `SELF` that is given as well.
fn references() -> Vec<(&'static str, Value, Option<Value>)> {
    let two = json!([{"name": "NEXT"}, {"name": "NEXT"}]);
    let behind = json!({"loadBalancer": {}, "middlewares": ["SELF", "SELF"]});
    vec![
        ("http/services", json!({"weighted": {"services": two}}), None),
        ("http/services", json!({"highestRandomWeight": {"services": two}}), None),
        (
            "http/services",
            json!({"mirroring": {"service": "NEXT", "mirrors": [{"name": "NEXT"}]}}),
            None,
        ),
        ("http/services", json!({"failover": {"service": "NEXT", "fallback": "NEXT"}}), None),
        (
            "http/services",
            behind.clone(),
            Some(json!({"errors": {"status": ["500"], "service": "NEXT"}})),
        ),
        ("http/services", behind.clone(), Some(json!({"tap": {"request": {"service": "NEXT"}}}))),
        ("http/services", behind, Some(json!({"tap": {"response": {"service": "NEXT"}}}))),
        ("http/middlewares", json!({"chain": {"middlewares": ["NEXT", "NEXT"]}}), None),
        ("tcp/services", json!({"weighted": {"services": two}}), None),
        ("udp/services", json!({"weighted": {"services": two}}), None),
    ]
}

#[test]
fn the_graph_has_every_reference_that_nests() {
    for (kind, object, target) in pontoon_dynamic::references::examples("next@other") {
        let nests = !kind.ends_with("/routers")
            && !target.ends_with("/serversTransports")
            && object.get("ban").is_none();
        let mut configuration = json!({});
        put(&mut configuration, &format!("{kind}/a"), object);
        let graph = BudgetTotals::default().updated(&sources(&configuration), &settings()).graph;
        let next = ObjectId::defined(target, "next", "other");
        assert_eq!(
            graph.values().any(|it| it.references.contains(&next)),
            nests,
            "{configuration}"
        );
    }
}

#[test]
fn each_kind_of_reference_counts_for_depth_and_fan_out() {
    for (kind, object, middleware) in references() {
        for (levels, is_cycle, limit) in
            [(20, false, "maxFanOut"), (70, false, "maxDepth"), (70, true, "maxDepth")]
        {
            let mut configuration = example();
            for n in 1..=levels {
                let next = if is_cycle && n == 1 { levels } else { n - 1 };
                let named = |it: &Value| {
                    it.to_string()
                        .replace("NEXT", &format!("n{next}"))
                        .replace("SELF", &format!("n{n}"))
                        .parse()
                        .unwrap()
                };
                put(&mut configuration, &format!("{kind}/n{n}"), named(&object));
                if let Some(middleware) = &middleware {
                    put(&mut configuration, &format!("http/middlewares/n{n}"), named(middleware));
                }
            }
            let result = compiled(&configuration);
            let reason =
                |n| result.rejected().find(|it| it.1 == format!("{kind}/n{n}")).map(|it| it.2);
            assert!(reason(levels).is_some_and(|it| it.contains(limit)), "{object} {levels}");
            assert_eq!(reason(3).is_some(), is_cycle, "{object} {levels}");
        }
    }
}

#[test]
fn depth_counts_services_that_other_routers_have_built() {
    for (protocol, levels, router) in [
        ("http", 10_000, router("Path(`/`)")),
        ("tcp", 200, router("HostSNI(`*`)")),
        ("udp", 200, json!({"entryPoints": ["dns"]})),
    ] {
        let mut section = json!({"services": {"n1": {"loadBalancer": {}}}});
        for n in 2..=levels {
            section["services"][format!("n{n}")] =
                json!({"weighted": {"services": [{"name": format!("n{}", n - 1)}]}});
            if n % 50 == 0 {
                section["routers"][format!("r{n:05}")] = router.clone();
                section["routers"][format!("r{n:05}")]["service"] = json!(format!("n{n}"));
            }
        }
        let result = compile_within(1 << 20, &json!({protocol: section}));
        assert_eq!(keys(&result).len(), levels - 64, "{protocol}");
        assert_eq!(result.report.disabled(), levels / 50 - 1, "{protocol}");
    }
}

#[test]
fn errors_that_many_routers_repeat_are_short() {
    let mut configuration = example();
    put(
        &mut configuration,
        "http/middlewares/m",
        json!({"ipAllowList": {"sourceRange": ["x".repeat(99_999)]}}),
    );
    put(
        &mut configuration,
        "http/services/t",
        json!({"loadBalancer": {"strategy": "x".repeat(99_999)}}),
    );
    put(&mut configuration, "http/routers/b/service", json!("t"));
    let names: Vec<String> = (0..500).map(|n| format!("r{n}")).collect();
    for pair in names.windows(2) {
        configuration["http"]["routers"][&pair[1]] =
            json!({"rule": "Path(`/`)", "parentRefs": [pair[0]]});
    }
    put(&mut configuration, "http/routers/r0", json!({"rule": "Path(`/`)"}));
    put(&mut configuration, "http/routers/r1/parentRefs", json!(names));
    let report = compiled(&configuration).report;
    for name in ["a@file", "b@file", "r499@file"] {
        assert!(report.routers[name].errors[0].len() < 3000, "{name}");
    }
}

#[test]
fn a_rejected_object_opens_no_guarded_route() {
    let large = format!(r"HostRegexp(`^{LARGE}\.in\.test$`)");
    let small = "Host(`admin.in.test`)";
    for (rule, key, value, taker) in [
        (&*large, "x/middlewares", json!(["guard"]), "x@file"),
        (&large, "x/middlewares", json!(["chain"]), "x@file"),
        (&large, "x/middlewares", json!(["missing"]), "x@file"),
        (&large, "x/service", json!("outer"), "x@file"),
        (
            &large,
            "child",
            json!({"rule": small, "parentRefs": ["x"], "middlewares": ["guard"]}),
            "x@file",
        ),
        (small, "x/middlewares", json!(["large"]), "x@file"),
        (small, "x/service", json!("large"), "x@file"),
        (&large, "x/middlewares", json!(["m"]), "wide@file"),
    ] {
        let mut configuration = example();
        for (key, object) in [
            ("routers/wide", router("PathPrefix(`/`)")),
            ("routers/x", router(rule)),
            ("middlewares/guard", json!({"ipAllowList": {"sourceRange": ["::1"]}})),
            ("middlewares/chain", json!({"chain": {"middlewares": ["m", "guard"]}})),
            ("middlewares/large", json!({"forwardAuth": {"authResponseHeadersRegex": LARGE}})),
            ("services/inner", json!({"loadBalancer": {}, "middlewares": ["chain"]})),
            ("services/outer", json!({"weighted": {"services": [{"name": "inner"}]}})),
            (
                "services/large",
                json!({"weighted": {"services": [{"name": "inner", "weight": 99_999}]}}),
            ),
            (&format!("routers/{key}"), value.clone()),
        ] {
            put(&mut configuration, &format!("http/{key}"), object);
        }
        let result = compile_within(64, &configuration);
        let table = &result.plan.entry_points["web"].plain;
        let find = |host| table.find(&get(host, "/").target()).unwrap().name.to_string();
        assert_eq!([find("admin.in.test"), find("other.test")], [taker, "wide@file"], "{value}");
        assert!(result.report.routers.get("x@file").is_none_or(|it| it.status == Status::Disabled));
    }
}

#[test]
fn a_rejected_tcp_router_with_a_guard_keeps_its_connections() {
    let rule = format!(r"HostSNIRegexp(`^{LARGE}\.in\.test$`)");
    let router = json!({"rule": rule, "tls": {"certResolver": "le"}, "middlewares": ["guard"]});
    let result = compile_within(64, &json!({"tcp": {"routers": {"x": router}}}));
    let (entry, _) =
        result.report.streams.tcp.routers["x@file"].table_entry(&"x@file".into()).unwrap();
    let client = [192, 0, 2, 1].into();
    let takes = |server_name| {
        entry.rule.matches(&pontoon_router::tcp::Target { server_name, protocols: &[], client })
    };
    assert!(entry.value.service.is_none() && takes("db.in.test") && !takes("other.test"));
    assert!(result.wanted().is_empty());
}

#[test]
fn a_flood_from_one_provider_spares_the_larger_objects_of_another() {
    let flood: serde_json::Map<_, _> =
        (0..100).map(|n| (format!("r{n}"), router("Path(`/`)"))).collect();
    let mut all = sources(&example());
    all.insert("docker".into(), Arc::new(source(&json!({"http": {"routers": flood}}))));
    let settings = within(64);
    let result = compile(&all, &settings, &Compiled::default());
    assert_eq!(result.rejected().map(|it| it.0).collect::<BTreeSet<_>>(), ["docker"].into());

    let written = json!({"http": {"services": {"new": {"loadBalancer": {}}}}});
    let faults = |settings: &Settings| {
        let (mut after, current) = (all.clone(), compile(&all, settings, &Compiled::default()));
        after.insert("cluster".into(), Arc::new(source(&written)));
        validate(&after, settings, &current, "cluster", &["http/services/new"]).faults
    };
    assert_eq!(faults(&settings), []);
    let just_enough =
        within(BudgetTotals::default().updated(&all, &settings).total_bytes().div_ceil(1024));
    assert!(faults(&just_enough)[0].reason.contains("of provider docker would be rejected"));
}

#[test]
fn a_hundred_thousand_sites_fit_the_default_budget() {
    let site = json!({"http": {
        "routers": {"r": {"rule": "Host(`shop-12345.example.com`) && PathPrefix(`/api`)", "service": "s", "middlewares": ["m"]}},
        "services": {"s": {"loadBalancer": {"servers": [{"url": "http://192.0.2.1:8080"}, {"url": "http://192.0.2.2:8080"}]}}},
        "middlewares": {"m": {"stripPrefix": {"prefixes": ["/api"]}}},
    }});
    let bytes = BudgetTotals::default().updated(&sources(&site), &settings()).total_bytes();
    assert!(bytes * 100_000 < settings().budget.memory.0 * 2 / 3, "{bytes}");
}

fn step() -> impl Strategy<Value = (String, Option<Value>)> {
    (0..9, "[a-d]", "[a-d]", "[a-d]", prop::bool::weighted(0.85)).prop_map(
        |(shape, name, one, other, exists)| {
            let (kind, object) = match shape {
                0 => ("routers", json!({"rule": "Path(`/`)", "service": one})),
                1 => (
                    "routers",
                    json!({"rule": "PathRegexp(`a`)", "service": one, "middlewares": [other]}),
                ),
                2 => (
                    "routers",
                    json!({"rule": "Path(`/`)", "service": one, "middlewares": [other]}),
                ),
                3 => ("services", json!({"loadBalancer": {}})),
                4 => ("services", json!({"loadBalancer": {}, "middlewares": [one]})),
                5 => ("services", json!({"weighted": {"services": [{"name": one}]}})),
                6 => ("middlewares", json!({"chain": {"middlewares": [one, other]}})),
                7 => ("middlewares", json!({"inFlightReq": {"amount": 1}})),
                _ => ("middlewares", json!({"unknown": {}})),
            };
            (format!("http/{kind}/{name}"), exists.then_some(object))
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn rejections_do_not_depend_on_earlier_documents(steps in prop::collection::vec(step(), 1..30)) {
        let budget = Budget { memory: ByteSize(40 << 10), depth: 3, fan_out: 3 };
        let settings = Settings { budget, ..settings() };
        let (mut source, mut stepwise) = (Source::default(), Compiled::default());
        for (key, object) in steps {
            let text = object.map(|it| it.to_string());
            source = source.with([(&*key, text.as_ref().map(String::as_bytes))]);
            let all = Sources::from([("file".into(), Arc::new(source.clone()))]);
            stepwise = compile(&all, &settings, &stepwise);
            let at_once = compile(&all, &settings, &Compiled::default());
            prop_assert_eq!(keys(&stepwise), keys(&at_once));
            prop_assert_eq!(&stepwise.digest, &at_once.digest);
        }
    }
}
