//! The dashboard of three peers in a browser.

mod accessibility;
mod causes;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::json;

use crate::cluster::peers::{ALL, Call, Peers, exchange};
use crate::support::browser::Page;
use crate::support::recorder::Recorder;
use crate::support::running::{Running, eventually};

const FILES: &str = "providers: {file: {directory: '{home}/dynamic'}}\n";

async fn open(peers: &Peers, peer: usize) -> Page {
    let mut page = Page::open(&format!("http://{}/dashboard/", peers.api(peer))).await;
    page.shows(".verdict", "3 peers in sync").await;
    page
}

/// Answers the question for a token, once it comes.
async fn sign_in(page: &mut Page, token: &str) {
    page.fill("dialog input", token).await;
    // The form's default button, which Enter presses.
    page.press("dialog button:default", "Sign in").await;
}

#[tokio::test]
async fn a_lost_peer_and_a_lost_quorum_are_told_at_once() {
    let mut peers = Peers::start("").await;
    let leader = peers.wait_leader(&ALL).await;
    let (here, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut page = open(&peers, here).await;
    for (gone, told) in [(other, "unreachable"), (leader, "No quorum")] {
        peers.kill(&[gone]).await;
        page.shows(".verdict", told).await;
        page.shows("main .notice", &format!("edge-{}", gone + 1)).await;
    }
    peers.spawn(&[leader, other]).await;
    page.shows(".verdict", "3 peers in sync").await;
    peers.kill(&[here]).await;
    page.shows(".verdict", "does not respond").await;
}

#[tokio::test]
async fn the_ai_page_shows_what_other_peers_have_served_and_names_stay_text() {
    let peers = Peers::start("").await;
    let provider = Recorder::serving(
        br#"{"choices":[],"usage":{"prompt_tokens":1234,"completion_tokens":566}}"#,
    )
    .await;
    let target =
        json!({"baseUrl": format!("http://{}", provider.address), "price": {"input": 1000}});
    for (path, object) in [
        ("services/models", json!({"ai": {"targets": [target]}})),
        (
            "middlewares/quota",
            json!({"plugin": {"ai-quota": {"totalTokenLimit": {"limit": 2000}}}}),
        ),
        (
            "routers/models",
            json!({"rule": "PathPrefix(`/v1`)", "service": "models", "middlewares": ["quota"]}),
        ),
    ] {
        assert_eq!(
            peers.put(0, &format!("http/{path}?wait=all"), &object.to_string()).await.status,
            201
        );
    }
    exchange(
        peers.web(1),
        "POST",
        "/v1/chat/completions",
        &[],
        br#"{"model":"<i>m</i>","messages":[]}"#,
    )
    .await
    .unwrap();
    let mut page = open(&peers, 0).await;
    page.go("ai").await;
    page.press("main button", "Sign in").await;
    sign_in(&mut page, &peers.read).await;
    for shown in
        ["<i>m</i>", "1,234", "1.23", "1,800 of 2,000 tokens", "models@cluster/compatible-1"]
    {
        page.shows("main", shown).await;
    }
    page.go("services/models%40cluster").await;
    page.shows("main", "baseUrl").await;
}

#[tokio::test]
async fn a_route_made_in_the_page_is_served_by_all_peers_and_can_be_taken_back() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    page.go("edit").await;
    page.fill("#name", "shop").await;
    page.fill("#rule", "PathPrefix(`/shop`)").await;
    page.fill("#service", &peers.origin).await;
    page.press("main button", "Apply").await;
    sign_in(&mut page, &peers.write).await;
    page.shows(".flow", "/shop").await;
    for peer in ALL {
        assert_eq!(peers.proxied(peer, "/shop").await, 200, "at peer {peer}");
    }
    // Somebody else changes it while it is being edited.
    page.press("main a", "Edit").await;
    page.fill("#rule", "PathPrefix(`/mine`)").await;
    page.shows("main ins", "/mine").await;
    let theirs = r#"{"rule":"PathPrefix(`/theirs`)","service":"shop"}"#;
    assert_eq!(peers.put(1, "http/routers/shop?wait=all", theirs).await.status, 200);
    page.press("main button", "Apply").await;
    page.shows("dialog ins", "/theirs").await;
    page.shows("dialog ins", "/mine").await;
    page.press("dialog button", "Apply mine").await;
    page.shows(".flow", "/mine").await;
    peers.wait_proxied(2, "/mine").await;
    // Back to what was made first.
    page.go("history").await;
    page.press(".revisions li:nth-child(3) .what bdi", "router shop created, service shop created")
        .await;
    page.press("main button", "Roll back to this").await;
    page.shows("dialog ins", "/shop").await;
    let button = page.until("document.querySelector('dialog button.main').textContent").await;
    assert!(button.as_str().unwrap().starts_with("Roll back to "), "{button}");
    page.press("dialog button", button.as_str().unwrap()).await;
    peers.wait_proxied(1, "/shop").await;
    peers.wait_proxied(0, "/shop").await;
    assert_eq!(peers.proxied(0, "/mine").await, 404);
}

#[tokio::test]
async fn a_resolver_is_taken_out_in_the_change_that_names_servers() {
    let peers = Peers::serving("").await;
    let router = r#"{"rule":"Host(`a.test`)","service":"app","tls":{"certResolver":"gone"}}"#;
    assert_eq!(peers.put(0, "http/routers/shop?wait=all", router).await.status, 201);
    let mut page = open(&peers, 0).await;
    page.go("edit/shop%40cluster").await;
    page.press("main button", "Sign in").await;
    sign_in(&mut page, &peers.write).await;
    page.fill("#certResolver", "").await;
    page.fill("#service", &peers.origin).await;
    page.press("main button", "Apply").await;
    page.shows(".flow", "a.test").await;
    let stored = peers.call(0, "GET", "/api/config/http/routers/shop").await.text();
    assert!(stored.contains("\"tls\"") && !stored.contains("gone"), "{stored}");
}

#[tokio::test]
async fn a_server_is_drained_and_taken_back_by_buttons() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    page.go("services/app%40cluster").await;
    page.press(".server-table button", "Drain").await;
    sign_in(&mut page, &peers.write).await;
    // It is the only one: that is asked about first.
    page.press("dialog button", "Drain it").await;
    page.shows(".server-table", "drains").await;
    assert_eq!(peers.proxied(2, "/all").await, 503);
    page.press(".server-table button", "Put back").await;
    page.shows(".server-table", "ready").await;
    peers.wait_proxied(2, "/all").await;
}

#[tokio::test]
async fn a_url_is_explained_markup_stays_text_and_no_page_is_wider_than_a_phone() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    let markup = "<img src=x onerror=alert(1)>";
    let body = format!(r#"{{"rule":"Path(`/{markup}`)","service":"app"}}"#);
    let made = peers.put(1, "http/routers/%3Cb%3Ebold?wait=all", &body).await;
    assert_eq!(made.status, 201, "{}", made.text());
    page.fill("#bar input", "http://shop.example/all").await;
    page.look("document.querySelector('#bar form').requestSubmit()").await;
    page.shows(".answer h2", "all@cluster matches this URL").await;
    page.shows(".others", markup).await;
    page.resize(390, 844).await;
    for (place, shown) in [
        ("", "Busiest routers"),
        ("problems", "Problems"),
        ("routers", "<b>bold"),
        ("routers/%3Cb%3Ebold%40cluster", markup),
        ("tcp/routers", "TCP"),
        ("services", "app"),
        ("services/app%40cluster", "Used by"),
        ("middlewares?provider=internal", "dashboard_redirect"),
        ("certificates", "Certificates"),
        ("entrypoints", "traefik"),
        ("peers", "Add a peer"),
        ("history", "This needs a token"),
        ("explain?url=http://shop.example/all", "matches this URL"),
        ("edit", "Priority"),
        ("write/http/services", "Options"),
    ] {
        page.go(place).await;
        page.shows("main", shown).await;
        let wide = page.look("document.documentElement.scrollWidth > innerWidth").await;
        assert_eq!(wide, false, "{place} scrolls sideways");
        assert_eq!(page.look("document.querySelectorAll('main img, main b > b').length").await, 0);
    }
}

#[tokio::test]
async fn members_are_changed_by_buttons() {
    let peers = Peers::serving("").await;
    let mut page = open(&peers, 0).await;
    page.go("peers").await;
    page.fill("#name", "edge-4").await;
    page.shows("main pre", "name: edge-4").await;
    page.shows("main pre", &peers.all[2].address).await;
    page.press("#rail button", "Sign in to change").await;
    sign_in(&mut page, &peers.admin).await;
    page.shows("#toast", "Signed in as ann").await;
    let next = if peers.wait_leader(&ALL).await == 1 { "edge-3" } else { "edge-2" };
    for (name, button, confirmation, told) in [
        (next, "Transfer leadership", "Transfer", "leads"),
        ("edge-1", "Demote to learner", "Demote to learner", "is now a learner"),
        ("edge-1", "Promote to voter", "Promote to voter", "votes"),
        ("edge-1", "Remove", "Remove it", "was removed"),
    ] {
        page.press("main button", &format!("{button}: {name}")).await;
        page.press("dialog button", confirmation).await;
        page.shows("#toast", &format!("{name} {told}")).await;
        if name == next {
            page.shows(".verdict", &format!("{next} leads")).await;
        }
    }
    peers.wait_voters(1, &["edge-2", "edge-3"]).await;
    page.shows(".verdict", "edge-1 is not in the cluster").await;
    page.press("main button", "Join").await;
    peers.wait_voters(1, &["edge-1", "edge-2", "edge-3"]).await;
    page.shows(".verdict", "3 peers in sync").await;
}

#[tokio::test]
async fn a_backup_is_restored_and_certificates_are_imported() {
    let peers = Peers::serving("").await;
    let (path, token) = ("/api/cluster/backup", Some(peers.admin.as_str()));
    let backup = peers.send(0, &Call { method: "GET", path, token, ..Call::default() }).await;
    let file = peers.folder.path().join("backup");
    std::fs::write(&file, backup.body).unwrap();
    peers.keep(0, "later").await;
    let mut page = open(&peers, 0).await;
    page.go("peers").await;
    page.press("main button", "Restore a backup").await;
    sign_in(&mut page, &peers.admin).await;
    page.choose(&file).await;
    page.press("dialog button", "Restore").await;
    page.shows("dialog", "Replace all").await;
    assert_eq!(peers.proxied(0, "/later").await, 200, "nothing is replaced unasked");
    page.press("dialog button", "Replace all").await;
    eventually("the backup", || async { (peers.proxied(2, "/later").await == 404).then_some(()) })
        .await;
    assert_eq!(peers.proxied(2, "/all").await, 200);

    let made = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
    let stored = json!({"old": {"Certificates": [{
        "domain": {"main": "shop.example"},
        "certificate": BASE64_STANDARD.encode(made.cert.pem()),
        "key": BASE64_STANDARD.encode(made.signing_key.serialize_pem()),
        "Store": "default",
    }]}});
    let file = peers.folder.path().join("acme.json");
    std::fs::write(&file, stored.to_string()).unwrap();
    page.go("certificates").await;
    page.press("main button", "Import").await;
    page.choose(&file).await;
    page.press("dialog button", "Import").await;
    page.shows("dialog", "1 certificate imported").await;
    page.shows(".rows", "shop.example").await;
}

#[tokio::test]
async fn the_second_of_two_tabs_sees_both_changes_and_can_take_the_first() {
    let peers = Peers::serving("").await;
    let (mut first, mut second) = (open(&peers, 0).await, open(&peers, 1).await);
    for (page, path) in [(&mut first, "/first"), (&mut second, "/second")] {
        page.go("write/http/routers/all").await;
        page.press("main button", "Sign in").await;
        sign_in(page, &peers.write).await;
        page.fill("#text", &format!("rule: Path(`{path}`)\nservice: app\n")).await;
        page.shows("main ins", path).await;
    }
    first.press("main button", "Apply").await;
    peers.wait_proxied(2, "/first").await;
    second.press("main button", "Apply").await;
    second.shows("dialog ins", "/first").await;
    second.shows("dialog ins", "/second").await;
    second.press("dialog button", "Start over with theirs").await;
    second.until("document.querySelector('#text').value.includes('/first')").await;
    assert_eq!(peers.proxied(1, "/second").await, 404);
}

#[tokio::test]
async fn what_other_peers_see_is_shown() {
    let peers = Peers::serving(FILES).await;
    // It has the rule of another router, which is a problem.
    assert_eq!(peers.call(0, "DELETE", "/api/config/http/routers/next").await.status, 204);
    let mut page = open(&peers, 0).await;
    let write = |peer| {
        let options = "tls:\n  options:\n    strict: {minVersion: VersionTLS13}\n";
        std::fs::write(peers.home(peer).join("dynamic/tls.yml"), options).unwrap();
    };
    write(1);
    page.shows(".problems", "differ from the active configuration").await;
    write(0);
    write(2);
    page.shows("main", "Nothing is wrong").await;
    page.go("tls").await;
    for text in ["strict@file", "minVersion: VersionTLS13", "tls.yml:3"] {
        page.shows("main", text).await;
    }
    peers.backend.set_health(500);
    let check = json!({"path": "/__health", "interval": "200ms"});
    let service =
        json!({"loadBalancer": {"servers": [{"url": peers.origin}], "healthCheck": check}});
    assert_eq!(peers.put(0, "http/services/app", &service.to_string()).await.status, 200);
    page.go("services/app%40cluster").await;
    page.shows(".server-table", "fails at edge-1, edge-2, edge-3").await;
    peers.signal("STOP", &[2]);
    page.shows(".verdict", "edge-3 is unreachable").await;
    page.shows(".server-table", "fails at edge-1, edge-2:").await;
}

#[tokio::test]
async fn thirty_thousand_routers_are_searched_and_scrolled_with_few_rows_in_the_page() {
    let startup = "
entryPoints: {traefik: {address: '127.0.0.1:0'}}
api: {insecure: true}
providers: {providersThrottleDuration: 10ms, file: {directory: dynamic}}
";
    let running = Running::start_in(Running::prepare(startup, &[])).await;
    let url = format!("http://{}/dashboard/#/routers", running.address("traefik"));
    let mut page = Page::open(&url).await;
    // An unoptimized binary takes seconds for each part. The open list follows.
    page.patience *= 4;
    for part in 0..6 {
        let router =
            |n| format!("    r{n:05}: {{rule: Host(`h{n:05}.example`), service: noop@internal}}\n");
        let routers: String = (part * 5000..(part + 1) * 5000).map(router).collect();
        let file = running.path(&format!("dynamic/{part}.yml"));
        std::fs::write(file, format!("http:\n  routers:\n{routers}")).unwrap();
        page.shows("#total", &format!("{},000", (part + 1) * 5)).await;
    }
    for (share, name) in [(0.0, "r00000"), (0.5, "r15005"), (1.0, "r29999")] {
        let scroll = format!("grid => grid.scrollTop = grid.scrollHeight * {share}");
        page.look(&format!("({scroll})(document.querySelector('.grid'))")).await;
        page.shows(".rows", name).await;
        let rows = page.look("document.querySelectorAll('.rows .row').length").await;
        assert!(rows.as_u64().unwrap() < 60, "{rows} rows");
    }
    // The rows that are seen go away.
    std::fs::remove_file(running.path("dynamic/5.yml")).unwrap();
    page.shows(".rows", "r24999").await;
    page.fill("main input", "h1234").await;
    page.shows(".rows", "r12349").await;
    assert_eq!(page.look("document.querySelectorAll('.rows .row').length").await, 10);
}

#[tokio::test]
async fn a_model_is_asked_for_where_a_rule_names_one() {
    let peers = Peers::start("").await;
    let router = r#"{"rule":"Model(`large-*`)","service":"noop@internal"}"#;
    assert_eq!(peers.put(0, "http/routers/chat?wait=all", router).await.status, 201);
    let mut page = open(&peers, 0).await;
    page.go("explain?url=http://ai.example/").await;
    page.fill("input[name=model]", "large-2").await;
    page.press("main button", "Show the route").await;
    page.shows(".answer h2", "chat@cluster matches this URL").await;
}

#[tokio::test]
async fn a_toast_leaves_the_navigation_of_a_phone_free() {
    let peers = Peers::start("").await;
    let mut page = open(&peers, 0).await;
    page.resize(390, 844).await;
    let is_above = "['', 'opened'].map(state => {
        document.body.className = state;
        const [toast, rail] = ['toast', 'rail'].map(id => document.getElementById(id));
        toast.textContent = 'Revision 7 is in force, at every peer.';
        return toast.getBoundingClientRect().bottom <= rail.getBoundingClientRect().top;
    })";
    assert_eq!(page.look(is_above).await, json!([true, true]));
}

#[tokio::test]
async fn a_warning_and_an_unknown_outcome_are_not_told_as_failures() {
    let peers = Peers::start("").await;
    let mut page = open(&peers, 0).await;
    let notices = "import('./js/objects.js').then(({faults}) =>
        ['warning', 'disabled'].map(status => faults({status, error: ['odd']}, ': 404')[0].textContent))";
    assert_eq!(page.look(notices).await, json!(["odd", "odd: 404"]));
    let timed_out =
        "Promise.all([import('./js/api.js'), import('./js/token.js')]).then(([api, token]) => {
        api.setToken('any');
        token.withToken(() => { throw new api.Refusal({status: 504, outcome: 'unknown'}); });
    })";
    page.look(timed_out).await;
    page.shows("dialog h2", "The outcome is unknown").await;
}
