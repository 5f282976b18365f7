//! The 35 checks of http-wasm's conformance kit, each with a guest of its own, through Pontoon and through Traefik.

use std::net::SocketAddr;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::guests::{expand, guest, install};
use crate::support::backend::Backend;
use crate::support::h1::Reader;
use crate::support::running::{Running, echo, eventually, get};

struct Check {
    id: String,
    /// What the guest does before it goes on.
    code: String,
    method: &'static str,
    target: &'static str,
    headers: &'static str,
    body: String,
    wanted: Wanted,
}

enum Wanted {
    /// The guest reports this.
    Seen(String),
    /// The guest reports a list that begins so.
    SeenFirst(&'static str),
    /// The guest reports the client's address.
    SeenSource,
    /// The server gets this method and target.
    Line(String),
    /// The server gets these headers whose names end in `-header`.
    Headers(&'static [&'static str]),
    /// The client gets this body.
    Body(&'static str),
}

/// `$report` sends the first bytes of the memory in the response header `seen`, with commas for NULs.
const HELPERS: &str = r#"
    (func (export "_start") (drop (call $enable_features #7)))
    (func (export "handle_response") (param i32 i32) (call $set_header_value #1 'handled' '1'))
    (func $report (param $length i32) (local $at i32)
      (loop $next
        (if (i32.eqz (i32.load8_u (local.get $at))) (then (i32.store8 (local.get $at) #44)))
        (br_if $next (i32.lt_u (local.tee $at (i32.add (local.get $at) #1)) (local.get $length))))
      (call $set_header_value #1 'seen' #0 (local.get $length)))"#;

/// Reads in pieces of 2,048 bytes, as the kit's guest does.
const READ_BODY: &str = "(local $read i64) (local $length i32)
    (loop $more
      (local.set $read (call $read_body #0 (local.get $length) #2048))
      (local.set $length (i32.add (local.get $length) (i32.wrap_i64 (local.get $read))))
      (br_if $more (i64.eqz (i64.shr_u (local.get $read) (i64.const 32)))))
    (call $report (local.get $length))";

fn check(id: &str, code: &str, wanted: Wanted) -> Check {
    let (id, code) = (id.to_owned(), code.to_owned());
    Check { id, code, method: "GET", target: "/", headers: "", body: String::new(), wanted }
}

fn checks() -> Vec<Check> {
    let version = "(call $write_body #1 #0 (call $get_protocol_version #0 #99))";
    let mut all = vec![
        Check {
            target: "/__bytes/0",
            ..check("get_protocol_version", version, Wanted::Body("HTTP/1.1"))
        },
        check("set_method", "(call $set_method 'POST')", Wanted::Line("POST /".into())),
        check(
            "get_source_addr",
            "(call $report (call $get_source_addr #0 #99))",
            Wanted::SeenSource,
        ),
    ];
    for method in ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS", "TRACE", "PATCH"] {
        let (id, code) =
            (format!("get_method/{method}"), "(call $report (call $get_method #0 #99))");
        all.push(Check { method, ..check(&id, code, Wanted::Seen(method.into())) });
    }
    for (name, target) in [
        ("simple", "/simple"),
        ("simple/escaping", "/simple%26clean"),
        ("query", "/animal?name=panda"),
        ("query/escaping", "/disney?name=chip%26dale"),
    ] {
        let (id, code) = (format!("get_uri/{name}"), "(call $report (call $get_uri #0 #99))");
        all.push(Check { target, ..check(&id, code, Wanted::Seen(target.into())) });
        let (id, code) = (format!("set_uri/{name}"), format!("(call $set_uri '{target}')"));
        all.push(check(&id, &code, Wanted::Line(format!("GET {target}"))));
    }
    for (name, size) in
        [("empty", 0), ("small", 5), ("medium", 2048), ("large", 4096), ("xlarge", 5000)]
    {
        let body = "a".repeat(size);
        let read =
            check(&format!("read_body/request/{name}"), READ_BODY, Wanted::Seen(body.clone()));
        all.push(Check { method: "POST", body, ..read });
    }
    all.extend(header_checks());
    assert_eq!(all.len(), 35);
    all
}

fn header_checks() -> Vec<Check> {
    let names = "(call $report (i32.wrap_i64 (call $get_header_names #0 #0 #999)))";
    let names = check("get_header_names/request", names, Wanted::SeenFirst("a-header,b-header,"));
    let mut all = vec![Check { headers: "b-header: 2\r\na-header: value1\r\n", ..names }];
    for (id, name, headers, seen) in [
        ("lowercase-key", "single-header", "single-header: value\r\n", "value,"),
        ("mixedcase-key", "Single-Header", "Single-Header: value\r\n", "value,"),
        ("not-exists", "not-header", "", ""),
        (
            "multiple-values",
            "multi-header",
            "multi-header: value1\r\nmulti-header: value2\r\n",
            "value1,value2,",
        ),
    ] {
        let id = format!("get_header_values/request/{id}");
        let code =
            format!("(call $report (i32.wrap_i64 (call $get_header_values #0 '{name}' #0 #99)))");
        all.push(Check { headers, ..check(&id, &code, Wanted::Seen(seen.into())) });
    }
    let changes: [(_, _, _, &[&str]); 6] = [
        ("set_header_value", "new", "'value'", &["existing=bear", "new=value"]),
        ("set_header_value", "existing", "'value'", &["existing=value"]),
        ("add_header_value", "new", "'value'", &["existing=bear", "new=value"]),
        ("add_header_value", "existing", "'value'", &["existing=bear", "existing=value"]),
        ("remove_header", "new", "", &["existing=bear"]),
        ("remove_header", "existing", "", &[]),
    ];
    for (function, name, value, arrive) in changes {
        let code = format!("(call ${function} #0 '{name}-header' {value})");
        let change = check(&format!("{function}/request/{name}"), &code, Wanted::Headers(arrive));
        all.push(Check { headers: "existing-header: bear\r\n", ..change });
    }
    all
}

/// An installation in which the host `checkN.test` leads through the guest of check N to `server`.
fn prepare(address: &str, server: &str, more_startup: &str) -> tempfile::TempDir {
    let checks = checks();
    let for_each = |line: &str| -> String {
        (0..checks.len()).map(|number| line.replace('*', &format!("check{number}"))).collect()
    };
    let plugins = for_each("\n    *: {moduleName: *}");
    let routers = for_each("\n    *: {rule: 'Host(`*.test`)', service: app, middlewares: [*]}");
    let middlewares = for_each("\n    *: {plugin: {*: {a: b}}}");
    let all = for_each("*, ");
    let startup = format!(
        "{more_startup}
entryPoints:
  web: {{address: '{address}'}}
providers:
  file: {{directory: dynamic}}
experimental:
  localPlugins:{plugins}
"
    );
    let dynamic = format!(
        "
http:
  routers:{routers}
    ready: {{rule: 'Host(`localhost`)', service: app, middlewares: [away, {all}]}}
  middlewares:{middlewares}
    away: {{redirectScheme: {{scheme: https}}}}
  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{server}'}}]}}}}
"
    );
    let folder = Running::prepare(&startup, &[("app.yml", &dynamic)]);
    for (number, Check { code, .. }) in checks.iter().enumerate() {
        let body = format!(
            r#"{HELPERS} (func (export "handle_request") (result i64) {code} (i64.const 1))"#
        );
        install(folder.path(), &format!("check{number}"), &guest(&expand(&body)));
    }
    folder
}

/// The checks that fail, each with what was seen.
async fn failures(proxy: SocketAddr, server: &Backend) -> Vec<(String, String)> {
    // The router `ready` names every plugin, so it redirects once all are loaded.
    let ready = || async { get(proxy, "/").await.ok().filter(|answer| answer.status == 302) };
    eventually("all plugins", ready).await;
    let mut failures = Vec::new();
    for (number, check) in checks().into_iter().enumerate() {
        if let Err(error) = run(&check, number, proxy, server).await {
            failures.push((check.id, error.to_string()));
        }
    }
    failures
}

async fn run(
    check: &Check,
    number: usize,
    proxy: SocketAddr,
    server: &Backend,
) -> anyhow::Result<()> {
    let Check { method, target, headers, body, .. } = check;
    let length = if *method == "POST" {
        format!("Content-Length: {}\r\n", body.len())
    } else {
        String::new()
    };
    let request = format!(
        "{method} {target} HTTP/1.1\r\nHost: check{number}.test\r\n{headers}{length}\r\n{body}"
    );
    let earlier = server.count();
    let mut client = Reader::new(TcpStream::connect(proxy).await?);
    client.stream.write_all(request.as_bytes()).await?;
    let head = client.head().await?.unwrap_or_default();
    anyhow::ensure!(head.start.contains(" 200") && head.get("handled").is_some(), "{head:?}");
    let answer = if *method == "HEAD" { Vec::new() } else { client.body(&head, true).await?.bytes };
    let seen = head.get("seen").unwrap_or_default();
    let arrived = server.hits(earlier).pop().unwrap_or_default();
    let holds = match &check.wanted {
        Wanted::Seen(text) => seen == *text,
        Wanted::SeenFirst(text) => seen.starts_with(text),
        Wanted::SeenSource => seen == client.stream.local_addr()?.to_string(),
        Wanted::Line(line) => format!("{} {}", arrived.method, arrived.target) == *line,
        Wanted::Headers(wanted) => marked_headers(&arrived.headers) == *wanted,
        Wanted::Body(text) => answer == text.as_bytes(),
    };
    anyhow::ensure!(holds && arrived.body == body.as_bytes(), "{head:?} after {arrived:?}");
    Ok(())
}

/// Each `NAME-header` as `NAME=value`, by name.
fn marked_headers(headers: &[(String, String)]) -> Vec<String> {
    let mut headers: Vec<_> =
        headers.iter().map(|(name, value)| (name.to_lowercase(), value)).collect();
    headers.sort_by(|left, right| left.0.cmp(&right.0));
    headers
        .iter()
        .filter_map(|(name, value)| Some(format!("{}={value}", name.strip_suffix("-header")?)))
        .collect()
}

#[tokio::test]
async fn all_checks_of_the_conformance_kit_pass() {
    let (server, address) = echo("app", "http").await;
    let running = Running::start_in(prepare("127.0.0.1:0", &address, "")).await;
    let failures = failures(running.address("web"), &server).await;
    assert!(failures.is_empty(), "{failures:#?}");
}

mod real_peers {
    use super::{failures, prepare};
    use crate::real_peers::program;
    use crate::support::process::Process;
    use crate::support::running::{echo, free_address};

    /// Traefik keeps the server's `Content-Length` for a changed body, and only the last piece of a body that was read.
    const MISTAKES: [&str; 3] =
        ["get_protocol_version", "read_body/request/large", "read_body/request/xlarge"];

    #[tokio::test]
    async fn traefik_gives_the_same_answers_but_for_its_mistakes() {
        let (server, server_address) = echo("app", "http").await;
        let addresses = [free_address()];
        let quiet = "global: {checkNewVersion: false, sendAnonymousUsage: false}";
        let folder = prepare(&addresses[0], &server_address, quiet);
        let command = program("traefik", "traefik");
        let path = command.as_std().get_program().as_ref();
        let arguments = ["--configFile=pontoon.yml".to_owned()];
        let traefik =
            Process::start(path, folder.path(), &arguments, &[], &addresses).await.unwrap();
        let failures = failures(addresses[0].parse().unwrap(), &server).await;
        let failed: Vec<_> = failures.iter().map(|(id, _)| id.as_str()).collect();
        assert_eq!(failed, MISTAKES, "{failures:#?}\n{}", traefik.output());
    }
}
