//! Own rule files, and warnings as operators meet them.

use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::{Guarded, RULE, STARTUP, reported, routes, write};
use crate::commands::{run, text};
use crate::support::h1::Reader;
use crate::support::running::{Running, send};

#[tokio::test]
async fn own_files_are_loaded_followed_and_hidden_from_the_api() {
    let guarded = Guarded::start("", json!({"mode": "off"})).await;
    let proxy = &guarded.proxy;
    std::fs::create_dir(proxy.path("own")).unwrap();
    write(
        proxy,
        "own/a.conf",
        "SecRule ARGS \\\n  \"@pmFromFile words.txt\" id:1,phase:1,deny\n# Include none.conf",
    );
    write(proxy, "own/words.txt", "hush");
    write(proxy, "networks.txt", "# loopback\n127.0.0.0/8");
    let networks = format!(
        "SecRule REMOTE_ADDR \"@ipMatchFromFile {}\"",
        proxy.path("networks.txt").display()
    );
    guarded.configure(json!({"mode": "block", "crsEnabled": false, "directives": [
        format!("Include {}/*.conf", proxy.path("own").display()),
        "IncludeOptional ./none.conf",
        "SecRule REQUEST_URI \"@streq /inner\" id:2,phase:1,deny,status:410,chain",
        networks,
    ]}));
    proxy.until("/?q=hush", |answer| answer.status == 403).await;
    assert_eq!(guarded.get("/inner").await.status, 410);
    let shown = reported(proxy, "/api/http/middlewares/waf@file", "words.txt").await;
    assert!(!shown.contains("hush") && !shown.contains("\"error\""), "{shown}");

    write(proxy, "own/words.txt", "other");
    proxy.signal("HUP");
    proxy.until("/?q=other", |answer| answer.status == 403).await;
    assert_eq!(guarded.get("/?q=hush").await.status, 200);

    std::fs::remove_file(proxy.path("networks.txt")).unwrap();
    proxy.signal("HUP");
    proxy.logged("keeps its last valid version").await;
    assert_eq!(guarded.get("/inner").await.status, 410);
}

#[tokio::test]
async fn the_api_cannot_name_files() {
    let startup =
        STARTUP.replace("insecure: true", "insecure: true, writable: true, tokenFile: tokens");
    let folder = Running::prepare(&startup, &[]);
    let made = text(&run(folder.path(), &["token", "ci", "--role", "write"], &[]).await);
    let after =
        |label: &str| made.lines().find_map(|line| line.split_once(label)).unwrap().1.trim();
    let token = after("token: ");
    std::fs::write(folder.path().join("tokens"), after("api.tokenFile: ")).unwrap();
    std::fs::write(folder.path().join("own.conf"), RULE).unwrap();
    let proxy = Running::start_in(folder).await;
    let path = proxy.path("own.conf").display().to_string();
    for line in
        [format!("Include {path}"), format!("SecRule ARGS \"@pmFromFile {path}\" id:1,deny")]
    {
        let body =
            json!({"plugin": {"coraza": {"mode": "block", "directives": [line]}}}).to_string();
        let request = format!(
            "PUT /api/config/http/middlewares/waf HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\
            Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut client = Reader::new(TcpStream::connect(proxy.address("traefik")).await.unwrap());
        let answer = send(&mut client, request.as_bytes()).await.unwrap();
        assert!(
            answer.status / 100 == 4 && answer.text().contains("only the file provider"),
            "{}",
            answer.text()
        );
    }
}

/// What `pontoon check` says of a firewall with these options.
async fn checked(more: &str, coraza: Value) -> String {
    let routes = routes("127.0.0.1:1", coraza);
    let folder = Running::prepare(&format!("{STARTUP}{more}"), &[("app.yml", &routes)]);
    std::fs::create_dir_all(folder.path().join("set/rules")).unwrap();
    std::fs::write(folder.path().join("set/rules/a.conf"), RULE).unwrap();
    text(&run(folder.path(), &["check"], &[]).await)
}

#[tokio::test]
async fn own_rules_that_displace_the_rule_set_are_a_warning_everywhere() {
    const WARNING: &str = "not the Core Rule Set";
    const INSTALLED: &str = "waf: {rules: set}";
    let rule = r#"SecRule REQUEST_URI "@streq /admin" "id:1,phase:1,deny""#;
    for (more, options, warns) in [
        ("", json!({"mode": "block", "directives": [rule]}), true),
        (INSTALLED, json!({"directives": ["SecRuleEngine On", rule]}), true),
        ("", json!({"directives": ["SecRuleEngine On", rule]}), false),
        (INSTALLED, json!({"mode": "block", "crsEnabled": false, "directives": [rule]}), false),
        (INSTALLED, json!({"mode": "block", "crsEnabled": true, "directives": [rule]}), false),
    ] {
        let told = checked(more, options.clone()).await;
        assert!(told.contains("0 errors") && told.contains(WARNING) == warns, "{options}: {told}");
    }
    let guarded =
        Guarded::start("log: {level: WARN}", json!({"mode": "block", "directives": [rule]})).await;
    guarded.proxy.logged(WARNING).await;
    reported(&guarded.proxy, "/api/problems", WARNING).await;
}
