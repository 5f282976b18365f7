//! The firewall before a server: modes, ids, exclusions, bodies. The package `pontoon-waf` has the tests of the rules themselves.

mod capacity;
mod configuration;
mod streams;

use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::commands::{run, text};
use crate::support::backend::Backend;
use crate::support::h1::Reader;
use crate::support::running::{Answer, Running, echo, eventually, get, input, send};

const STARTUP: &str = "
entryPoints:
  web: {address: '127.0.0.1:0'}
  traefik: {address: '127.0.0.1:0'}
api: {insecure: true}
providers:
  providersThrottleDuration: 1ms
  file: {directory: dynamic}
";

pub(crate) const RULE: &str = r#"SecRule ARGS "@contains forbidden" "id:7,phase:2,deny,status:403,log,msg:'A forbidden word'""#;

struct Guarded {
    proxy: Running,
    backend: Backend,
    address: String,
}

impl Guarded {
    async fn start(more: &str, coraza: Value) -> Self {
        Self::start_with(more, coraza, &[]).await
    }

    async fn start_with(more: &str, coraza: Value, environment: &[(&str, &str)]) -> Self {
        let (backend, address) = echo("app", "http").await;
        let folder = Running::prepare(&format!("{STARTUP}{more}"), &[]);
        let proxy = Running::start_with(folder, environment).await;
        let guarded = Self { proxy, backend, address };
        guarded.configure(coraza);
        guarded.proxy.until("/", |answer| answer.status != 404).await;
        guarded
    }

    fn configure(&self, coraza: Value) {
        write(&self.proxy, "dynamic/app.yml", &routes(&self.address, coraza));
    }

    async fn get(&self, path: &str) -> Answer {
        get(self.proxy.address("web"), path).await.unwrap()
    }

    /// Posts a form in chunks.
    async fn post(&self, form: &str) -> u16 {
        let head = "POST /form HTTP/1.1\r\nHost: a.test\r\nContent-Type: application/x-www-form-urlencoded\r\nTransfer-Encoding: chunked";
        let request = format!("{head}\r\n\r\n{:x}\r\n{form}\r\n0\r\n\r\n", form.len());
        let mut client = Reader::new(TcpStream::connect(self.proxy.address("web")).await.unwrap());
        send(&mut client, request.as_bytes()).await.unwrap().status
    }

    /// What `pontoon waf …` prints.
    async fn command(&self, arguments: &[&str]) -> String {
        let api = format!("--api=http://{}", self.proxy.address("traefik"));
        text(&run(self.proxy.folder.path(), &[&["waf"], arguments, &[&api]].concat(), &[]).await)
    }
}

fn routes(server: &str, coraza: Value) -> String {
    let routes = json!({"http": {
        "routers": {"shop": {"rule": "PathPrefix(`/`)", "service": "app", "middlewares": ["waf"], "entryPoints": ["web"]}},
        "middlewares": {"waf": {"plugin": {"coraza": coraza}}},
        "services": {"app": {"loadBalancer": {"servers": [{"url": format!("http://{server}")}]}}},
    }});
    format!("{routes:#}")
}

fn write(proxy: &Running, name: &str, text: &str) {
    std::fs::write(proxy.path("next"), text).unwrap();
    std::fs::rename(proxy.path("next"), proxy.path(name)).unwrap();
}

/// What the API returns for `path`, once it has `text`.
async fn reported(proxy: &Running, path: &str, text: &str) -> String {
    eventually(format!("`{text}` in {path}"), || async {
        let answer = get(proxy.address("traefik"), path).await.ok()?;
        Some(answer.text()).filter(|all| answer.status == 200 && all.contains(text))
    })
    .await
}

/// Checks that a 503 has an id, an incident, a line in the log and `Retry-After`.
async fn assert_explained(guarded: &Guarded, answer: &Answer, reason: &str) {
    let id = answer.header("pontoon-id").unwrap();
    assert_eq!((answer.status, answer.text()), (503, format!("Service Unavailable\nid: {id}\n")));
    assert_eq!(answer.header("retry-after").unwrap(), "5");
    assert!(guarded.proxy.logged(&id).await.contains(reason));
    let told = guarded.command(&["explain", &id]).await;
    assert!(told.contains("blocked with 503") && told.contains(reason), "{told}");
    assert!(!told.contains("exclusions"), "{told}");
}

/// The lines of a command's output that an operator pastes.
fn exclusions(told: &str) -> Value {
    let lines: Vec<&str> = told.lines().filter(|line| line.starts_with("- ")).collect();
    serde_saphyr::from_str(&lines.join("\n")).unwrap()
}

#[tokio::test]
async fn what_detect_proposes_passes_in_block_and_nothing_else() {
    let guarded = Guarded::start("", json!({"mode": "detect", "directives": [RULE]})).await;
    for path in ["/wiki/a?text=forbidden", "/wiki/b?text=forbidden"] {
        assert_eq!(guarded.get(path).await.status, 200);
    }
    let told = guarded.command(&["proposals"]).await;
    assert_eq!(
        exclusions(&told),
        json!([{"rule": 7, "path": "/wiki", "parameter": "ARGS:text"}]),
        "{told}"
    );
    guarded
        .configure(json!({"mode": "block", "directives": [RULE], "exclusions": exclusions(&told)}));
    guarded.proxy.until("/shop?text=forbidden", |answer| answer.status == 403).await;
    assert_eq!(guarded.get("/wiki/c?text=forbidden").await.status, 200);
    assert_eq!(guarded.get("/wiki/c?title=forbidden").await.status, 403);
    assert!(guarded.command(&["status"]).await.contains("waf@file: block, 1 rule\n"));
    guarded.configure(json!({"mode": "off", "directives": [RULE]}));
    guarded.proxy.until("/shop?text=forbidden", |answer| answer.status == 200).await;
}

#[tokio::test]
async fn a_proposal_for_the_front_page_says_that_it_covers_the_whole_site() {
    let guarded = Guarded::start("", json!({"mode": "detect", "directives": [RULE]})).await;
    for path in ["/?text=forbidden", "/wiki?text=forbidden"] {
        assert_eq!(guarded.get(path).await.status, 200);
    }
    let told = guarded.command(&["proposals"]).await;
    let wide: Vec<&str> = told.lines().filter(|line| line.contains("the whole site")).collect();
    let expected = json!([{"rule": 7, "path": "/", "parameter": "ARGS:text"}]);
    assert_eq!(exclusions(&wide.join("\n")), expected, "{told}");
}

#[tokio::test]
async fn a_request_counts_once_for_a_proposal_however_many_of_its_values_match() {
    let guarded = Guarded::start("", json!({"mode": "detect", "directives": [RULE]})).await;
    assert_eq!(guarded.get("/wiki?text=forbidden&text=forbidden2").await.status, 200);
    let told = guarded.command(&["proposals"]).await;
    assert!(told.contains(": 1 request of 1 client"), "{told}");
}

#[tokio::test]
async fn the_members_of_a_json_list_make_one_proposal() {
    let options = |mode: &str, exclusions: Value| json!({"mode": mode, "directives": ["SecRequestBodyAccess On", RULE], "exclusions": exclusions});
    let guarded = Guarded::start("", options("detect", json!([]))).await;
    let post = async |body: &str| {
        let head = "POST /pages HTTP/1.1\r\nHost: a.test\r\nContent-Type: application/json";
        let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        let mut client =
            Reader::new(TcpStream::connect(guarded.proxy.address("web")).await.unwrap());
        send(&mut client, request.as_bytes()).await.unwrap().status
    };
    assert_eq!(post(r#"{"items":[{"html":"forbidden"},{"html":"forbidden"}]}"#).await, 200);
    reported(&guarded.proxy, "/api/waf", "/pages").await;
    let proposed = exclusions(&guarded.command(&["proposals"]).await);
    assert_eq!(
        proposed,
        json!([{"rule": 7, "path": "/pages", "parameter": "ARGS:json.items.*.html"}])
    );
    guarded.configure(options("block", proposed));
    guarded.proxy.until("/?text=forbidden", |answer| answer.status == 403).await;
    assert_eq!(post(r#"{"items":[1,2,{"html":"forbidden"}]}"#).await, 200);
    assert_eq!(post(r#"{"items":[{"title":"forbidden"}]}"#).await, 403);
}

#[tokio::test]
async fn bodies_are_looked_at_up_to_the_limit_and_arrive_whole() {
    let directives = ["SecRuleEngine On", "SecRequestBodyAccess On", RULE];
    let options = |over: &str, mark: &str| {
        let mark =
            format!(r#"SecRule REQUEST_URI "@streq /{mark}" "id:8,phase:1,deny,status:410""#);
        json!({"directives": ([&directives[..], &[mark.as_str()]].concat()), "maxBodyBytes": 100_000, "overLimit": over})
    };
    let guarded = Guarded::start("", options("refuse", "first")).await;
    let (within, beyond) =
        (format!("a={}", "x".repeat(90_000)), format!("a={}", "x".repeat(200_000)));
    assert_eq!(guarded.post(&format!("{within}&b=forbidden")).await, 403);
    assert_eq!(guarded.post(&beyond).await, 413);
    assert_eq!(guarded.post(&within).await, 200);
    guarded.configure(options("pass", "second"));
    guarded.proxy.until("/second", |answer| answer.status == 410).await;
    assert_eq!(guarded.post(&format!("b=forbidden&{beyond}")).await, 403);
    assert_eq!(guarded.post(&beyond).await, 200);
    let posts = guarded.backend.hits(0).into_iter().filter(|hit| hit.method == "POST");
    assert!(posts.map(|hit| hit.body).eq([within.into_bytes(), beyond.into_bytes()]));
}

#[tokio::test]
async fn responses_are_looked_at_on_request() {
    let rule = r#"SecRule RESPONSE_STATUS "@eq 200" "id:9,phase:4,deny,status:502""#;
    let guarded = Guarded::start("", json!({"mode": "block", "directives": [rule]})).await;
    assert_eq!(guarded.get("/").await.status, 200);
    guarded.configure(json!({"mode": "block", "directives": [rule], "responseCheck": true}));
    guarded.proxy.until("/", |answer| answer.status == 502).await;
}

#[tokio::test]
async fn without_its_rules_a_firewall_that_blocks_lets_nothing_pass() {
    let guarded = Guarded::start("waf: {rules: nowhere}", json!({"mode": "block"})).await;
    assert_explained(&guarded, &guarded.get("/").await, "there is no rule set").await;
    assert!(guarded.proxy.logged("the firewall has no rule set").await.contains("nowhere"));
    guarded.configure(json!({"mode": "detect"}));
    guarded.proxy.until("/", |answer| answer.status == 200).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_CRS"]
async fn a_refusal_by_the_core_rule_set_is_explained_and_its_line_lets_it_pass() {
    let rules = input("PONTOON_TEST_CRS");
    let guarded =
        Guarded::start(&format!("waf: {{rules: '{}'}}", rules.display()), json!({"mode": "block"}))
            .await;
    assert_eq!(guarded.get("/search?q=red+shoes").await.status, 200);
    let attack = "/search?q=1%27%20OR%20%271%27=%271";
    let refusal = guarded.get(attack).await;
    let id = refusal.header("pontoon-id").unwrap();
    assert_eq!((refusal.status, refusal.text()), (403, format!("Forbidden\nid: {id}\n")));
    let told = guarded.command(&["explain", &id]).await;
    assert!(
        ["rule 942100 (+5)", "in ARGS:q", "router shop@file"]
            .iter()
            .all(|part| told.contains(part)),
        "{told}"
    );
    guarded.configure(json!({"mode": "block", "exclusions": exclusions(&told)}));
    guarded.proxy.until(attack, |answer| answer.status == 200).await;
    assert_eq!(guarded.get(&attack.replace("search", "login")).await.status, 403);
}
