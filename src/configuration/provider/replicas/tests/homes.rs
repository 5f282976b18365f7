//! What each peer makes of the same hosts.

use pontoon_dynamic::references::{examples, read};
use pontoon_router::{Rule, Syntax, testing};

use super::*;
use crate::replicas::surroundings::EntryPoint;

pub(super) const DATABASE: &str = "tcp.routers.db.rule=HostSNI(`*`)";
const USES_AUTH: &str = "http.routers.web.middlewares=auth";

/// Of other providers' objects, only `sso@file` and `gzip@file` exist.
fn examine(step: &ObjectRef, objects: &BTreeMap<String, Json>) -> Usability {
    match (step.name.as_str(), objects.get(&step.key())) {
        ("gzip@file", _) => Usability::Open,
        ("sso@file", _) => Usability::Guard,
        (_, Some(object)) if object.get("mistake").is_none() => Usability::Guard,
        _ => Usability::Broken,
    }
}

impl Merged {
    fn then_at(&self, name: &str, hosts: &[Host]) -> Self {
        let entry_point = |name: &str| EntryPoint {
            name: name.to_owned(),
            is_udp: name == "dns",
            is_default: name != "private",
            has_tls: name == "secure",
        };
        let entry_points = ["web", "secure", "private", "dns"].map(entry_point).into();
        let of_files = json!({"rule": "Host(`nas`)", "entryPoints": ["private"]});
        let this_peer = ThisPeer {
            name,
            is_local_first: hosts.iter().any(|it| it.name == name && it.is_local_first),
            examine: &examine,
            routing_settings: &RoutingSettings { entry_points, ..RoutingSettings::default() },
            other_routers: &|protocol| {
                Vec::from_iter((protocol == "http").then(|| of_files.clone()))
            },
            displaced: &self.notes.displaced,
        };
        self.merged(hosts, 0, Some(this_peer))
    }

    /// The containers that get a request, whatever its entry point is.
    pub(super) fn visit(&self, host: &str, path: &str) -> String {
        let request = testing::get(host, path);
        let routers = self.objects.iter().filter(|(key, _)| key.starts_with("http/routers/"));
        let matching = routers.map(|(_, it)| it).filter(|it| {
            Rule::parse(it["rule"].as_str().unwrap(), Syntax::V3)
                .unwrap()
                .matches(&request.target())
        });
        let service =
            matching.max_by_key(|it| route::priority(it)).map(|it| it["service"].as_str().unwrap());
        self.servers(&format!("http/services/{}", service.unwrap_or_default()))
    }

    pub(super) fn databases(&self) -> Vec<String> {
        let services = self.objects.values().filter_map(|it| it["service"].as_str());
        services.map(|it| self.servers(&format!("tcp/services/{it}"))).collect()
    }
}

pub(super) fn at(name: &str, hosts: &[Host]) -> Merged {
    Merged::default().then_at(name, hosts)
}

fn login(id: u64, user: &str) -> (Arc<str>, Arc<Replica>) {
    let users = format!("http.middlewares.auth.basicauth.users={user}:1");
    container(id, "proxy/proxy", &[&users, &BLOG.replace("web", "proxy")])
}

#[test]
fn of_another_version_only_an_added_valid_guard_applies() {
    for (own, other, applied, reached) in [
        ("gzip@file", "gzip@file", "gzip@file", "12"),
        ("sso@file", "sso@file,gzip@file", "sso@file", "12?"),
        ("gzip@file", "gzip@file,sso@file", "gzip@file,sso@file", "12?"),
        ("gzip@file", "sso@file", "sso@file,gzip@file", "12?"),
        ("gzip@file", "typo@file", "gzip@file", "1"),
        ("gzip@file", "sso@file,typo@file", "gzip@file", "1"),
        ("typo@file", "gzip@file", "gzip@file", "2"),
        ("sso@file,typo@file", "sso@file", "sso@file", "2"),
        ("sso@file,typo@file", "gzip@file", "sso@file,typo@file", "12?"),
    ] {
        let [ours, theirs] = [own, other].map(|it| format!("http.routers.web.middlewares={it}"));
        let merged = at("a", &spread(&[&[SHOP, &ours], &[SHOP, &theirs]]));
        let names: Vec<_> = replica::strings(merged.router("shop").get("middlewares")).collect();
        assert_eq!([names.join(","), merged.reached("shop")], [applied, reached], "{own}; {other}");
    }
}

#[test]
fn a_changed_guard_stays_on_its_host() {
    for guard in ["basicauth.users=user:", "ipallowlist.sourcerange=::"] {
        let [old, new] = [1, 2].map(|it| format!("{USES_AUTH} http.middlewares.auth.{guard}{it}"));
        let hosts = spread(&[&[SHOP, &old], &[SHOP, &new], &[SHOP, &new]]);
        for (name, applied, reached) in [("a", [true, false], "1"), ("b", [false, true], "23")] {
            let merged = at(name, &hosts);
            assert_eq!([":1", ":2"].map(|it| merged.middlewares("shop").contains(it)), applied);
            assert_eq!(merged.reached("shop"), reached);
        }
    }
}

#[test]
fn a_host_that_has_missed_the_removal_of_a_guard_imposes_it_only_while_it_runs() {
    let mut hosts = spread(&[&[SHOP, AUTH], &[SHOP]]);
    assert_eq!(["a", "b"].map(|it| at(it, &hosts).notes.shared_guards.len()), [1, 1]);
    hosts[0].liveness = Liveness::Lost;
    assert_eq!(at("b", &hosts).middlewares("shop"), "");
}

#[test]
fn a_longer_rule_of_another_version_takes_only_what_the_own_leaves() {
    let rule = "Host(`shop`)||Host(`www`)";
    let longer = SHOP.replace("Host(`shop`)", rule);
    for (application, served) in
        [("web", format!("({rule}) && !(Host(`shop`))")), ("other", rule.into())]
    {
        let hosts = [
            host("a", &[container(1, "web", &[SHOP])]),
            host("b", &[container(2, application, &[&longer])]),
        ];
        assert!(at("a", &hosts).objects.values().any(|it| it["rule"] == served), "{application}");
    }
}

#[test]
fn no_request_bypasses_a_guarded_path_of_another_version() {
    let path =
        "http.routers.admin.rule=Host(`shop`)&&Path(`/admin`) http.routers.admin.middlewares=";
    for (guard, shared) in [("sso@file", 1), ("typo@file", 0)] {
        let merged = at("a", &spread(&[&[SHOP], &[SHOP, &format!("{path}{guard}")]]));
        assert_eq!(
            (merged.reached("shop").as_str(), merged.notes.shared_guards.len()),
            ("1", shared)
        );
    }
}

#[test]
fn the_database_of_another_project_never_stands_in() {
    let staging = |id| host("b", &[container(id, "staging/db", &[DATABASE])]);
    let hosts = [host("a", &[container(1, "prod/db", &[DATABASE])]), staging(2)];
    assert_eq!(["a", "b", "c"].map(|it| at(it, &hosts).databases()), [["1"], ["2"], ["1"]]);
    for name in ["a", "c"] {
        let stopped = at(name, &hosts).then_at(name, &[staging(2)]);
        assert_eq!(stopped.databases(), [""; 0]);
        assert_eq!(stopped.then_at(name, &[staging(3)]).databases(), ["3"]);
    }
}

#[test]
fn a_vanished_middleware_is_replaced_only_by_an_identical_one_or_after_a_deploy() {
    let site = |id| container(id, "shop/web", &[SHOP, USES_AUTH]);
    for (user, id, works) in [("bob", 3, false), ("ann", 3, true), ("bob", 4, true)] {
        let mut hosts = [host("a", &[login(1, "ann"), site(3)]), host("b", &[login(2, user)])];
        let before = ["a", "b", "c"].map(|name| (name, at(name, &hosts)));
        for _ in 0..2 {
            hosts[0].replicas =
                own::carry_over(&hosts[0].replicas, &[site(id)].into(), "docker", 1);
        }
        for (name, before) in before {
            assert!(before.middlewares("shop").contains("ann"));
            let merged = before.then_at(name, &hosts);
            let guard = merged.router("shop")["middlewares"][0].as_str().unwrap();
            assert_eq!(
                merged.objects.contains_key(&format!("http/middlewares/{guard}")),
                works,
                "{user} {id} {name}"
            );
            assert_eq!(merged.notes.vanished.is_empty(), works);
        }
    }
}

#[test]
fn a_site_asks_the_authenticator_of_its_own_host() {
    let labels = ["http.middlewares.auth.forwardauth.address=http://login", BLOG];
    let hosts = [
        host("a", &[container(1, "login", &labels), container(3, "shop", &[SHOP, USES_AUTH])]),
        host("b", &[container(2, "login", &labels)]),
    ];
    for name in ["a", "b", "c"] {
        assert!(at(name, &hosts).middlewares("shop").contains(r#""peers":["a"]"#), "{name}");
    }
}

#[test]
fn the_replicas_of_an_unreadable_engine_stand_by() {
    let mut hosts = spread(&[&[SHOP], &[SHOP]]);
    hosts[0].is_failing = true;
    assert_eq!([2, 1].map(|count| at("a", &hosts[..count]).reached("shop")), ["21?", "1"]);
}

#[test]
fn every_reference_follows_a_renamed_object() {
    let is_renamable = |kind: &str| kind.ends_with("services") || kind.ends_with("middlewares");
    for (kind, options, target) in examples("same").filter(|(.., target)| is_renamable(target)) {
        let hosts = ["a", "b"].map(|name| {
            let object = |options| replica::Object { options, ..Default::default() };
            let mut user = options.clone();
            user["entryPoints"] = json!([name]);
            let objects = [
                (format!("{kind}/{name}"), object(user)),
                (format!("{target}/same"), object(json!({"of": name}))),
            ];
            let replica = Replica {
                application: format!("{name}/app"),
                objects: objects.into(),
                ..Replica::default()
            };
            host(name, &[(name.into(), Arc::new(replica))])
        });
        let objects = at("a", &hosts).objects;
        for name in ["a", "b"] {
            let named = read(kind, &objects[&format!("{kind}/{name}")])[0].name;
            assert_eq!(objects[&format!("{target}/{named}")]["of"], name, "{options}");
        }
    }
}

const TOOL: &str =
    "http.routers.tool.rule=PathPrefix(`/api`) http.services.tool.loadbalancer.server.port=80";

#[test]
fn a_router_without_a_host_name_spares_the_sites_of_other_hosts() {
    for order in ["", "http.routers.tool.priority=1000"] {
        let shop = |id| container(id, "shop/web", &[SHOP]);
        let tool =
            container(2, "tool/web", &[TOOL, order, "http.routers.tool.entrypoints=web,private"]);
        let mut hosts = [host("a", &[shop(1)]), host("b", std::slice::from_ref(&tool))];
        for name in ["a", "b", "c"] {
            let merged = at(name, &hosts);
            assert_eq!(["shop", "any"].map(|it| merged.visit(it, "/api")), ["1", "2"], "{name}");
            assert_eq!(merged.visit("nas", "/api") == "2", name == "b", "a site of the files");
        }
        // A host that has both routers has chosen their order, but only for itself.
        hosts[1] = host("b", &[tool, shop(3)]);
        assert_eq!(
            ["a", "b", "c"].map(|it| at(it, &hosts).visit("shop", "/api")),
            ["13", "2", "13"]
        );
    }
}

#[test]
fn the_parts_of_one_project_keep_their_order_while_a_host_lacks_one() {
    let hosts = [
        host("a", &[container(1, "shop/web", &[SHOP])]),
        host("b", &[container(2, "shop/web", &[SHOP]), container(3, "shop/api", &[TOOL])]),
    ];
    assert_eq!(at("a", &hosts).visit("shop", "/api"), "3");
}

#[test]
fn a_catch_all_of_production_leaves_staging_its_name() {
    let catch_all = "http.routers.all.rule=PathPrefix(`/`) http.routers.all.priority=1";
    let hosts = spread(&[&[SHOP, catch_all], &[BLOG]]);
    assert_eq!(at("a", &hosts).visit("blog", "/"), "2");
}

#[test]
fn only_valid_sites_on_the_same_listener_change_a_router_without_a_host_name() {
    let tool = container(2, "tool/web", &[TOOL, "http.routers.tool.entrypoints=web,secure"]);
    for (site, rule, priority) in [
        ("tls=true http.routers.web.entrypoints=web", "PathPrefix(`/api`)", Json::Null),
        ("rule=Host(`a`,`b`)", "PathPrefix(`/api`)", Json::Null),
        ("tls=true", "(PathPrefix(`/api`)) && !(Host(`shop`))", json!(18)),
        ("rulesyntax=v2", "PathPrefix(`/api`)", json!(11)),
    ] {
        let shop = container(1, "shop/web", &[SHOP, &format!("http.routers.web.{site}")]);
        let merged = at("a", &[host("a", &[shop]), host("b", std::slice::from_ref(&tool))]);
        let router = &merged.objects["http/routers/tool"];
        assert_eq!((&router["rule"], &router["priority"]), (&json!(rule), &priority), "{site}");
    }
}

#[test]
fn a_tcp_router_without_a_host_name_spares_the_sites_of_other_hosts() {
    let named = "tcp.routers.mail.rule=HostSNI(`mail`) tcp.routers.mail.tls=true";
    let first = "tcp.routers.db.tls=true tcp.routers.db.priority=99";
    let merged = at("a", &spread(&[&[named], &[DATABASE, first]]));
    assert_eq!(merged.objects["tcp/routers/db"]["priority"], 14);

    let hosts = [
        host("a", &[container(1, "shop", &[SHOP, "http.routers.web.entrypoints=web"])]),
        host("b", &[container(2, "db", &[DATABASE])]),
    ];
    let entry_points = |name| at(name, &hosts).objects["tcp/routers/db"]["entryPoints"].clone();
    assert_eq!(["a", "b"].map(entry_points), [json!(["secure"]), Json::Null]);
}

#[test]
fn only_a_rule_that_needs_a_host_or_a_domain_names_one() {
    for (rule, expected) in [
        ("Host(`a`) && Path(`/`)", true),
        (r"HostRegexp(`^.+\.example\.(com|org)$`) && (Path(`/a`) || Path(`/b`))", true),
        ("HostRegexp(`{name:[a-z]+}.example.com`)", true),
        (r"HostSNIRegexp(`\.example$`)", true),
        ("Host(`a`) || Path(`/`)", false),
        (r"HostRegexp(`.+`) && PathRegexp(`\.php$`)", false),
        (r"!HostRegexp(`a\.example`)", false),
        ("Host(`*`)", false),
        ("HostSNI(`*`)", false),
        ("", false),
    ] {
        assert_eq!(route::Route::of(&json!({"rule": rule})).requires_domain(), expected, "{rule}");
    }
}

#[test]
fn explicit_priorities_hold_between_applications() {
    for name in ["web", "page"] {
        for (priority, expected) in [(1, "1"), (1000, "2")] {
            let page = format!("{SHOP} http.routers.web.priority={priority}").replace("web", name);
            let mut hosts = [
                host("a", &[container(1, "shop/web", &[SHOP])]),
                host("b", &[container(2, "page/web", &[&page])]),
            ];
            assert_eq!(["a", "b", "c"].map(|it| at(it, &hosts).visit("shop", "/")), [expected; 3]);
            hosts[0].liveness = Liveness::Lost;
            assert_eq!(at("c", &hosts).visit("shop", "/"), "2");
        }
    }
}

#[test]
fn a_replica_with_a_misspelled_entry_point_gets_no_requests_and_takes_none_away() {
    let hosts = spread(&[&[SHOP, "http.routers.web.entrypoints=privat"], &[SHOP]]);
    for name in ["a", "b"] {
        let merged = at(name, &hosts);
        assert!(merged.router("shop").get("entryPoints").is_none());
        assert_eq!(merged.reached("shop"), "2");
        assert!(merged.conflicts.invalid.first().unwrap().contains("no entry point `privat`"));
    }
}
