//! Every page as axe-core judges it (WCAG 2.2 AA, best practice): light and dark, on a desktop and on a phone.

use serde_json::{Value, json};

use super::{open, sign_in};
use crate::cluster::peers::{Call, Peers};
use crate::real_peers::kept;
use crate::support::browser::Page;

const ALL_RULES: &str = "['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa', 'best-practice']";
/// Dark differs from light by its colours only.
const COLOUR_RULES: &str = "['color-contrast', 'link-in-text-block']";

/// Each page, and a text that it has once it is whole and the one before it has not.
const PAGES: [(&str, &str); 24] = [
    ("problems", "Stops requests"),
    ("routers", "shop.example"),
    ("routers/shop%40cluster", "Source"),
    ("tcp/routers", "db.example"),
    ("services", "split"),
    ("services/app%40cluster", "Sessions"),
    ("services/split%40cluster", "weighted"),
    ("middlewares", "mark@cluster"),
    ("middlewares/mark%40cluster", "Used by"),
    ("certificates", "shop.example"),
    ("certificates/shop.example", "*.shop.example"),
    ("entrypoints", "Routers, services and middlewares"),
    ("tls", "VersionTLS13"),
    ("firewall", "No firewall is configured"),
    ("ai", "No model is served"),
    ("peers", "Add a peer"),
    ("history", "created"),
    ("requests", "no router matches"),
    ("edit", "Domain"),
    ("explain?url=http://shop.example/", "matches this URL"),
    ("edit/shop%40cluster", "Apply"),
    ("write/http/middlewares/mark", "YAML"),
    ("nowhere", "no such page"),
    ("", "Busiest routers"),
];

/// Something for every page, with markup where any text may stand.
fn document(origin: &str) -> Value {
    let markup = "<img src=x onerror=alert(1)>";
    let names = ["shop.example", "*.shop.example"].map(str::to_owned);
    let made = rcgen::generate_simple_self_signed(names).unwrap();
    let rule = format!("Host(`shop.example`) || Path(`/{markup}`)");
    json!({
        "http": {
            "routers": {"shop": {"rule": rule, "service": "split", "middlewares": ["mark"]}},
            "middlewares": {"mark": {"headers": {"customResponseHeaders": {"Server": markup}}}},
            "services": {
                "split": {"weighted": {"services": [{"name": "app", "weight": 3}, {"name": "sick"}]}},
                "app": {"loadBalancer": {"servers": [{"url": origin}]}},
                "sick": {"loadBalancer": {"servers": [{"url": origin}], "healthCheck": {"path": "/__health", "interval": "1s"}}},
            },
        },
        "tcp": {
            "routers": {"db": {"rule": "HostSNI(`db.example`)", "service": "db", "tls": {}, "entryPoints": ["web"]}},
            "services": {"db": {"loadBalancer": {"servers": [{"address": origin.trim_start_matches("http://")}]}}},
        },
        "tls": {
            "options": {markup: {"minVersion": "VersionTLS13"}},
            "certificates": [{"certFile": made.cert.pem(), "keyFile": made.signing_key.serialize_pem()}],
        },
    })
}

/// What is wrong with what the page shows now.
async fn judge(page: &mut Page, what: &str) -> Vec<String> {
    let mut found = Vec::new();
    // A hidden tab asks nothing: the page stands still while it is judged.
    page.look("void Object.defineProperty(document, 'hidden', {value: true, configurable: true})")
        .await;
    for width in [390, 1440] {
        page.resize(width, 900).await;
        for (scheme, rules) in [("light", ALL_RULES), ("dark", COLOUR_RULES)] {
            page.prefer(scheme).await;
            let run = format!(
                "new Promise(drawn => requestAnimationFrame(() => setTimeout(drawn)))
                 .then(() => axe.run({{runOnly: {rules}, preload: false, resultTypes: ['violations']}}))
                 .then(all => all.violations.map(one => [one.id, one.nodes[0].html, one.nodes[0].failureSummary]))"
            );
            let violations = page.look(&run).await;
            let violations = violations.as_array().unwrap().iter();
            found.extend(violations.map(|one| format!("{what}, {width}, {scheme}: {one}")));
        }
        if page.look("document.documentElement.scrollWidth > innerWidth").await == true {
            found.push(format!("{what}, {width}: scrolls sideways"));
        }
    }
    assert_eq!(page.look("document.images.length").await, 0, "{what}: text became markup");
    page.look("delete document.hidden; document.dispatchEvent(new Event('visibilitychange'))")
        .await;
    found
}

#[tokio::test]
async fn axe_finds_nothing_on_any_page() {
    let axe = std::fs::read_to_string(kept().join("axe/node_modules/axe-core/axe.min.js"));
    let axe = axe.expect("tests/peers has fetched axe-core");
    let mut peers = Peers::start("").await;
    let mut page = open(&peers, 0).await;
    page.look(&format!("{axe};0")).await;
    page.shows(".welcome", "").await;
    let mut found = judge(&mut page, "nothing configured").await;
    peers.backend.set_health(500);
    let (path, body) = ("/api/config?wait=all", &document(&peers.origin).to_string());
    let written = peers.send(0, &Call { method: "PUT", path, body, ..Call::default() }).await;
    assert_eq!(written.status / 100, 2, "{}", written.text());
    page.press("#rail button", "Sign in to change").await;
    page.shows("dialog", "Token").await;
    found.extend(judge(&mut page, "signing in").await);
    sign_in(&mut page, &peers.admin).await;
    page.shows("#rail", "Sign out").await;
    assert_eq!(peers.proxied(1, "/nowhere").await, 404);
    for (place, text) in PAGES {
        page.go(place).await;
        page.shows("main", text).await;
        found.extend(judge(&mut page, &format!("#/{place}")).await);
    }
    for (gone, told) in [(2, "unreachable"), (1, "No quorum"), (0, "does not respond")] {
        peers.kill(&[gone]).await;
        page.shows(".verdict", told).await;
        found.extend(judge(&mut page, told).await);
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}
