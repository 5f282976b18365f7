//! Containers on several hosts, and on one, from their labels to the merged objects.

mod homes;
mod local_first;

use serde_json::json;

use super::*;
use crate::labels::{self, DefaultRule, Instance};

const SHOP: &str =
    "http.routers.web.rule=Host(`shop`) http.services.web.loadbalancer.server.port=80";
const BLOG: &str =
    "http.routers.web.rule=Host(`blog`) http.services.web.loadbalancer.server.port=80";
const AUTH: &str = "http.routers.web.middlewares=auth http.middlewares.auth.basicauth.users=ann:1";

/// A container's ID is also its address and its time of creation. `labels` are separated by spaces, without `traefik.`.
fn container(id: u64, application: &str, labels: &[&str]) -> (Arc<str>, Arc<Replica>) {
    let pairs = labels.iter().flat_map(|text| text.split(' ')).filter_map(|it| it.split_once('='));
    let labels = pairs.map(|(key, value)| (format!("traefik.{key}"), value.to_owned())).collect();
    let place = |_: Option<&str>| Ok(format!("c{id}:80"));
    let instance = Instance {
        service: "web",
        called: application,
        name: "",
        labels: &labels,
        place: Some(&place),
    };
    let (configuration, _) =
        labels::read(&instance, &DefaultRule::parse("Host(`{{ .Name }}`)").unwrap());
    let mut replica = Replica {
        name: id.to_string(),
        application: application.to_owned(),
        created: id,
        is_healthy: true,
        ..Replica::new(&configuration)
    };
    for server in replica.objects.values_mut().flat_map(|it| &mut it.servers) {
        server.container = Some(id.to_string());
    }
    (id.to_string().into(), Arc::new(replica))
}

fn host(name: &str, containers: &[(Arc<str>, Arc<Replica>)]) -> Host {
    Host {
        name: name.to_owned(),
        replicas: containers.iter().cloned().collect(),
        ..Host::default()
    }
}

/// The containers 1, 2, … on the hosts a, b, ….
fn spread(labels: &[&[&str]]) -> Vec<Host> {
    let all = ["a", "b", "c"].into_iter().zip(1..).zip(labels);
    all.map(|((name, id), labels)| host(name, &[container(id, "web", labels)])).collect()
}

/// The results for a host for each container, and for all on one engine.
fn both(labels: &[&[&str]]) -> [Merged; 2] {
    let hosts = spread(labels);
    let all: Vec<_> = hosts.iter().flat_map(|it| it.replicas.clone()).collect();
    [Merged::new(&hosts), Merged::new(&[host("a", &all)])]
}

#[derive(Default)]
struct Merged {
    objects: BTreeMap<String, Json>,
    conflicts: Conflicts,
    notes: Notes,
}

impl Merged {
    fn new(hosts: &[Host]) -> Self {
        Self::default().then(hosts, 0)
    }

    fn then(&self, hosts: &[Host], now_seconds: u64) -> Self {
        self.merged(hosts, now_seconds, None)
    }

    fn merged(&self, hosts: &[Host], now_seconds: u64, this_peer: Option<ThisPeer<'_>>) -> Self {
        let peers = &["a", "b", "c"].map(str::to_owned).into();
        let context = Context {
            provider: "docker",
            peers,
            only_host: None,
            previous: &self.conflicts,
            now_seconds,
            this_peer,
        };
        let result = merge(hosts, context);
        assert_eq!(merge(&hosts.iter().rev().cloned().collect::<Vec<_>>(), context), result);
        let objects =
            result.entries.into_iter().map(|(key, it)| (key, serde_json::from_slice(&it).unwrap()));
        Self { objects: objects.collect(), conflicts: result.conflicts, notes: result.notes }
    }

    fn routers(&self, site: &str) -> Vec<&Json> {
        self.objects.values().filter(|it| it["rule"] == format!("Host(`{site}`)")).collect()
    }

    fn router(&self, site: &str) -> &Json {
        let routers = self.routers(site);
        assert_eq!(routers.len(), 1, "{:#?}", self.objects);
        routers[0]
    }

    /// The IDs of a service's containers, with `?` behind those that stand by, and `+` behind other secondary ones.
    fn servers(&self, key: &str) -> String {
        let servers = self.objects.get(key).and_then(|it| it["loadBalancer"]["servers"].as_array());
        servers
            .into_iter()
            .flatten()
            .map(|it| {
                let mut marks = [("standby", "?"), ("secondary", "+")].into_iter();
                let mark =
                    marks.find(|(option, _)| it[option] == true).map_or("", |(_, mark)| mark);
                it["owner"]["container"].as_str().unwrap().to_owned() + mark
            })
            .collect()
    }

    fn reached(&self, site: &str) -> String {
        self.servers(&format!("http/services/{}", self.router(site)["service"].as_str().unwrap()))
    }

    /// The options of a site's middlewares, with the parts of chains.
    fn middlewares(&self, site: &str) -> String {
        let mut open: Vec<_> = replica::strings(self.router(site).get("middlewares")).collect();
        let mut text = String::new();
        while let Some(name) = open.pop() {
            let options =
                &self.objects[&format!("http/middlewares/{}", name.trim_end_matches("@docker"))];
            open.extend(replica::strings(options.pointer("/chain/middlewares")));
            text += &options.to_string();
        }
        text
    }
}

#[test]
fn equal_names_merge_only_behind_an_equal_rule() {
    for (protocol, one, other) in [
        ("http", SHOP, BLOG),
        ("http", "http.routers.web.entrypoints=public", "http.routers.web.entrypoints=private"),
        ("tcp", "tcp.routers.web.rule=HostSNI(`a`)", "tcp.routers.web.rule=HostSNI(`b`)"),
        ("udp", "udp.routers.web.entrypoints=dns", "udp.routers.web.entrypoints=vpn"),
    ] {
        for merged in both(&[&[one], &[other], &[one]]) {
            let services = merged.objects.values().filter_map(|it| it["service"].as_str());
            let reached: Vec<_> =
                services.map(|it| merged.servers(&format!("{protocol}/services/{it}"))).collect();
            assert_eq!(reached, ["13", "2"], "{one}");
            assert_eq!(merged.servers(&format!("{protocol}/services/web")), "13");
            assert!(merged.conflicts.differing.is_empty());
        }
    }
}

#[test]
fn on_one_engine_a_name_is_enough_unless_the_projects_differ() {
    let blog = BLOG.replace("routers.web", "routers.blog");
    let shop = container(1, "shop/web", &[SHOP, AUTH]);
    for (application, expected) in [("shop/canary", "12"), ("canary", "12"), ("blog/web", "2")] {
        let containers = [shop.clone(), container(2, application, &[&blog])];
        assert_eq!(Merged::new(&[host("a", &containers)]).reached("blog"), expected);
    }
}

#[test]
fn peers_that_share_an_engine_all_own_its_containers() {
    let forged = "http.services.web.loadbalancer.server.owner.peers=c";
    let hosts = ["a", "b", "c"].map(|name| host(name, &[container(1, "web", &[SHOP, forged])]));
    for (count, peers) in [(1, json!(["a"])), (2, json!(["a", "b"])), (3, json!([]))] {
        let merged = Merged::new(&hosts[..count]);
        assert_eq!(merged.reached("shop"), "1");
        assert_eq!(
            merged.objects["http/services/web"]["loadBalancer"]["servers"][0]["owner"]["peers"],
            peers
        );
    }
}

#[test]
fn a_guard_applies_from_its_first_replica_to_its_last() {
    for (guard, object, option) in [
        (AUTH, "http/routers/web", "/middlewares/0"),
        ("http.routers.web.middlewares=sso@file", "http/routers/web", "/middlewares/0"),
        ("http.routers.web.tls.options=clients@file", "http/routers/web", "/tls/options"),
        ("http.services.web.middlewares=sso@file", "http/services/web", "/middlewares/0"),
        (
            "tcp.routers.web.middlewares=m tcp.middlewares.m.ipallowlist.sourcerange=::1",
            "tcp/routers/web",
            "/middlewares/0",
        ),
    ] {
        let base = "http.routers.web.tls.certresolver=a tcp.routers.web.rule=HostSNI(`*`)";
        for position in 0..3 {
            let mut labels = [[SHOP, base, ""]; 3];
            labels[position][2] = guard;
            for merged in both(&[&labels[0], &labels[1], &labels[2]]) {
                assert!(merged.objects[object].pointer(option).is_some(), "{guard}");
                assert!(merged.conflicts.differing.contains_key(object));
                assert_eq!(merged.reached("shop"), "123", "{guard}");
            }
        }
    }
}

#[test]
fn a_replica_with_a_misspelled_middleware_is_named() {
    for merged in both(&[&[SHOP], &[SHOP, "http.routers.web.middlewares=mistyped"], &[SHOP]]) {
        assert_eq!(merged.reached("shop"), "13");
        assert_eq!(merged.conflicts.invalid.len(), 1);
    }
}

#[test]
fn a_container_gets_no_request_with_the_password_of_another_release() {
    let changed = "http.middlewares.auth.basicauth.users=ann:2";
    for chain in
        ["", "http.routers.web.middlewares=all@docker http.middlewares.all.chain.middlewares=auth"]
    {
        let (old, new): (&[&str], &[&str]) = (&[SHOP, AUTH, chain], &[SHOP, AUTH, chain, changed]);
        for (labels, user, reached) in
            [([old, old, new], "ann:1", "12"), ([old, new, new], "ann:2", "23")]
        {
            for merged in both(&labels) {
                let middlewares = merged.middlewares("shop");
                assert!(
                    middlewares.contains(user) && middlewares.matches("ann").count() == 1,
                    "{middlewares}"
                );
                assert_eq!(merged.reached("shop"), reached);
            }
        }
    }
}

#[test]
fn on_one_engine_all_allow_lists_apply_but_only_one_prefix() {
    let [old, new] = [1, 2].map(|it| {
        format!(
            "http.routers.web.middlewares=list,prefix http.middlewares.list.ipallowlist.sourcerange=::{it} \
             http.middlewares.prefix.addprefix.prefix=/v{it} http.services.web.loadbalancer.healthcheck.path=/{it}"
        )
    });
    let [_, merged] = both(&[&[SHOP, &old], &[SHOP, &new]]);
    let middlewares = merged.middlewares("shop");
    assert_eq!(
        ["::1", "::2", "/v1", "/v2"].map(|it| middlewares.contains(it)),
        [true, true, false, true]
    );
    assert_eq!(merged.reached("shop"), "12");
}

#[test]
fn a_release_with_a_broken_guard_gets_no_requests_and_takes_none_away() {
    for broken in [
        "http.routers.web.midlewares=auth",
        "http.routers.web.middlewares=missing",
        "http.routers.web.middlewares=m http.middlewares.m.basicauth.usrs=a",
    ] {
        for merged in both(&[&[SHOP], &[SHOP, broken], &[SHOP, broken]]) {
            assert_eq!(
                merged.router("shop").as_object().unwrap().len(),
                2,
                "only the rule and the service"
            );
            assert_eq!(merged.reached("shop"), "1", "{broken}");
        }
    }
}

#[test]
fn an_old_router_does_not_bypass_a_new_guard() {
    let renamed = format!("{SHOP} {AUTH}").replace("routers.web", "routers.new");
    for merged in both(&[&[SHOP], &[&renamed]]) {
        assert!(merged.middlewares("shop").contains("ann"));
        assert_eq!(merged.reached("shop"), "12");
    }
    let common = "http.routers.status.rule=Host(`status`)";
    for merged in both(&[&[SHOP, common], &[BLOG, AUTH, common]]) {
        assert_eq!(["shop", "blog", "status"].map(|it| merged.reached(it)), ["1", "12", "12"]);
    }
}

#[test]
fn unrelated_sites_keep_their_own_middlewares() {
    for merged in both(&[&[SHOP, AUTH], &[BLOG, &AUTH.replace("ann", "bob")]]) {
        assert!(
            merged.middlewares("shop").contains("ann")
                && merged.middlewares("blog").contains("bob")
        );
    }
}

#[test]
fn a_lost_host_loses_its_servers_first_and_its_guards_last() {
    let mut hosts = spread(&[&[SHOP], &[SHOP, AUTH]]);
    for (liveness, is_guarded) in [(Liveness::Lost, true), (Liveness::Expired, false)] {
        hosts[1].liveness = liveness;
        let merged = Merged::new(&hosts);
        assert_eq!(merged.reached("shop"), "1");
        assert_eq!(merged.middlewares("shop").contains("ann"), is_guarded);
        assert!(merged.objects.contains_key("http/middlewares/auth"), "others may use it");
    }
}

#[test]
fn the_routers_of_a_lost_host_yield_to_their_successors() {
    let mut hosts = spread(&[&[SHOP], &[BLOG], &[&SHOP.replace("web", "moved")]]);
    hosts[0].liveness = Liveness::Lost;
    assert_eq!(Merged::new(&hosts).reached("shop"), "3");
    let shorter = host("b", &[container(2, "web", &[&SHOP.replace("Host(`shop`)", "Path(`/`)")])]);
    let merged = Merged::new(&[hosts[0].clone(), shorter]);
    assert_eq!(merged.objects["http/routers/web"]["rule"], "(Host(`shop`)) && !(Path(`/`))");
    assert_eq!(Merged::new(&hosts[..1]).reached("shop"), "1");
    hosts[0].liveness = Liveness::Expired;
    assert_eq!(Merged::new(&hosts[..2]).routers("shop"), [] as [&serde_json::Value; 0]);
}

#[test]
fn a_name_does_not_pass_to_an_unrelated_service_while_its_holder_is_recreated() {
    let hosts = |id| {
        [
            host("a", &[container(id, "shop/web", &[SHOP])]),
            host("b", &[container(2, "blog/web", &[BLOG])]),
        ]
    };
    let holder = |merged: &Merged| merged.servers("http/services/web");
    let first = Merged::new(&hosts(1));
    let vacant = first.then(&hosts(1)[1..], 0);
    assert_eq!([holder(&first), holder(&vacant), vacant.reached("blog")], ["1", "", "2"]);
    assert_eq!(holder(&vacant.then(&hosts(3), 1)), "3");
    assert!(vacant.conflicts.has_expired_claim(names::RESERVED_SECONDS));
    let free = vacant.then(&hosts(1)[1..], names::RESERVED_SECONDS);
    assert_eq!((holder(&free).as_str(), &free.conflicts), ("2", &Conflicts::default()));
}

#[test]
fn a_name_passes_at_once_to_the_next_release() {
    let hosts = spread(&[&[SHOP], &[BLOG]]);
    assert_eq!(Merged::new(&hosts).then(&hosts[1..], 0).servers("http/services/web"), "2");
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn merging_only_the_affected_containers_equals_merging_all(
        changes in proptest::collection::vec((0..4_u64, 0..8_usize), 1..10),
    ) {
        let kinds = [
            SHOP.to_owned(),
            format!("{SHOP} {AUTH}"),
            format!("{SHOP} {AUTH}").replace("routers.web", "routers.new"),
            SHOP.replace("web", "moved"),
            BLOG.to_owned(),
            format!("{BLOG} http.routers.web.middlewares=auth").replace("web", "blog"),
        ];
        let (mut single, mut entries) = (SingleHost::new("docker"), crate::Entries::new());
        let (mut hosts, mut previous) = ([Host::default()], Conflicts::default());
        for (sequence, (id, kind)) in (0..).zip(changes) {
            let name = id.to_string();
            let replica = kinds.get(kind).map(|it| Replica { sequence, ..Arc::unwrap_or_clone(container(id, "web", &[it]).1) });
            single.put(&name, None);
            single.put(&name, replica.clone());
            single.write(&mut entries, 0);
            hosts[0].replicas.remove(name.as_str());
            hosts[0].replicas.extend(replica.map(|it| (Arc::<str>::from(name), Arc::new(it))));
            // A single host is its own only peer, and has no name.
            let peers = &BTreeSet::from([String::new()]);
            let super::Merged { entries: all, conflicts, .. } = merge(&hosts, Context { provider: "docker", peers, only_host: None, previous: &previous, now_seconds: 0, this_peer: None });
            previous = conflicts;
            assert_eq!(entries, crate::entries_after(&crate::Entries::new(), all));
        }
    }
}
