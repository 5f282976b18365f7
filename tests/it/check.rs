//! `pontoon check`: exit codes, and messages that say where and what to do.

mod migration;

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::binary;
use crate::support::process::run_in;
use crate::support::running::{CERTIFICATE, Running, STARTUP, everything_to};

/// Exit code and output for the files `dynamic`, with `arguments`.
fn check(dynamic: &[(&str, &str)], arguments: &[&str]) -> (Option<i32>, String) {
    let folder = Running::prepare(STARTUP, dynamic);
    let output = run_in(folder.path(), &[&["check"], arguments, &["pontoon.yml"]].concat());
    let text = String::from_utf8_lossy(&output.stdout).into_owned()
        + &String::from_utf8_lossy(&output.stderr);
    (output.status.code(), text)
}

#[test]
fn a_good_installation_passes() {
    let app = everything_to("http://127.0.0.1:9") + CERTIFICATE;
    let (code, text) = check(&[("app.yml", &app)], &[]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("2 files, 0 errors"), "{text}");
}

#[test]
fn a_file_with_both_configurations_may_name_itself_by_its_whole_path() {
    let folder = Running::prepare(STARTUP, &[]);
    let path = folder.path().canonicalize().unwrap().join("both.yml");
    let startup = format!(
        "entryPoints: {{web: {{address: '127.0.0.1:0'}}}}\nproviders: {{file: {{filename: '{}'}}}}\n",
        path.display()
    );
    std::fs::write(&path, startup + "http: {middlewares: {m: {compress: {}}}}\n").unwrap();
    let output = run_in(folder.path(), &["check", "both.yml"]);
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn a_dns_provider_on_a_system_without_authorities_is_an_error() {
    let (folder, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let startup = "certificatesResolvers: {le: {acme: {dnsChallenge: {provider: hetzner}}}}\n";
    std::fs::write(folder.path().join("pontoon.yml"), startup).unwrap();
    let output = Command::new(binary::path())
        .args(["check", "pontoon.yml"])
        .env("SSL_CERT_FILE", "/dev/null")
        .env("SSL_CERT_DIR", empty.path())
        .current_dir(folder.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(text.contains("this system has no CA certificates"), "{text}");
}

#[test]
fn an_unknown_key_is_named_with_file_line_and_what_was_meant() {
    let bad = "http:\n  routers:\n    shop:\n      rul: 'Host(`a`)'\n      service: app\n";
    let (code, text) = check(&[("app.yml", bad)], &[]);
    assert_eq!(code, Some(1), "{text}");
    for part in ["app.yml:4", "rul", "rule"] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

/// Only the first mistake was named, and a wrong key at the root of a file not at all.
#[test]
fn all_mistakes_and_unknown_keys_at_the_root_are_named() {
    let bad = "http:\n  routers:\n    a: {rul: x}\n    b: {servce: x}\n  servicez:\n    c: {}\n";
    let (code, text) = check(&[("app.yml", bad), ("b.yml", "htpp: {}\n")], &[]);
    assert_eq!(code, Some(1), "{text}");
    for part in ["app.yml:3", "app.yml:4", "app.yml:5", "b.yml:1", "`http`", "3 errors"] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

#[test]
fn a_file_that_does_not_parse_is_named_with_its_line() {
    let (code, text) = check(&[("a.toml", "[http]\n[http.routers\n")], &[]);
    assert_eq!(code, Some(1), "{text}");
    assert!(text.contains("a.toml:2"), "{text}");
}

#[test]
fn unknown_services_and_wrong_rules_are_named_with_their_router() {
    let bad = "
http:
  routers:
    lost: {rule: 'Host(`a`)', service: nowhere}
    wrong: {rule: 'Hots(`a`)', service: app}
  services:
    app: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9'}]}}
";
    let (code, text) = check(&[("app.yml", bad)], &[]);
    assert_eq!(code, Some(1), "{text}");
    for part in ["lost@file", "nowhere", "wrong@file", "Hots"] {
        assert!(text.contains(part), "{part} is missing in: {text}");
    }
}

#[test]
fn warnings_fail_only_when_asked() {
    let doubled = everything_to("http://127.0.0.1:9");
    let files = [("a.yml", doubled.as_str()), ("b.yml", doubled.as_str())];
    let (code, text) = check(&files, &[]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("warning: ") && text.contains("b.yml"), "{text}");
    let (code, text) = check(&files, &["--strict"]);
    assert_eq!(code, Some(2), "{text}");
}

#[test]
fn a_wrong_flag_in_the_startup_file_is_an_error() {
    let folder = Running::prepare("entryPoints:\n  web:\n    adress: ':80'\n", &[]);
    let run = |arguments: &[&str]| {
        let output = run_in(folder.path(), arguments);
        (
            output.status.code(),
            String::from_utf8_lossy(&output.stdout).into_owned()
                + &String::from_utf8_lossy(&output.stderr),
        )
    };
    // Starting says the same as checking.
    for arguments in [&["check", "pontoon.yml"][..], &["--configFile=pontoon.yml"]] {
        let (code, text) = run(arguments);
        assert_eq!(code, Some(1), "{text}");
        for part in ["pontoon.yml:3", "adress", "address"] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }
}

/// How `check` ends for a startup configuration, and what it says.
fn checked(startup: &str) -> (Option<i32>, String) {
    let folder = Running::prepare(startup, &[]);
    let output = run_in(folder.path(), &["check", "pontoon.yml"]);
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

/// `check` found nothing wrong with these, and the start was refused, or went on without a word.
#[test]
fn what_a_start_needs_is_looked_at() {
    for (startup, expected) in [
        ("entryPoints: {web: {address: '::1:80'}}", "`::1:80` is not an address"),
        ("entryPoints: {web: {address: ':80', proxyProtocol: {trustedIPs: [x]}}}", "trustedIPs"),
        ("api: {tokenFile: missing}", "api.tokenFile: reading missing"),
        ("cluster: {dataDir: d, advertise: 'a:1', secretFile: missing}", "cluster.secretFile"),
        ("providers: {file: {directory: missing}}", "providers.file: missing"),
        ("providers: {docker: }", "`docker` has no value: write `docker: {}`"),
    ] {
        let (code, text) = checked(startup);
        assert_eq!(code, Some(1), "{startup}: {text}");
        assert!(text.contains(expected), "{startup}: {text}");
    }
}

/// A start was refused for these, where Traefik says what is wrong and goes on.
#[test]
fn what_a_start_goes_on_without_is_named() {
    for (startup, expected) in [
        ("serversTransport: {rootCAs: [missing.pem]}", "serversTransport.rootCAs: cannot read"),
        ("serversTransport: {spiffe: {}}", "has no effect without `spiffe.workloadAPIAddr`"),
        ("tcpServersTransport: {tls: {spiffe: {}}}", "tcpServersTransport.tls.spiffe"),
        ("entryPoints: {web: {}}", "entryPoints.web.address: has no port"),
    ] {
        let (code, text) = checked(startup);
        assert_eq!(code, Some(0), "{startup}: {text}");
        assert!(text.contains("warning: ") && text.contains(expected), "{startup}: {text}");
    }
}

/// No file was looked at where a folder below could not be read (`lost+found`), though a start uses all others.
#[test]
fn a_folder_that_cannot_be_read_hides_no_mistake() {
    let folder = Running::prepare(STARTUP, &[("app.yml", "http: {routerz: {}}")]);
    let below = folder.path().join("dynamic/below");
    std::fs::create_dir(&below).unwrap();
    let allow = |mode| std::fs::set_permissions(&below, Permissions::from_mode(mode)).unwrap();
    allow(0);
    let output = run_in(folder.path(), &["check", "pontoon.yml"]);
    allow(0o700);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("routerz"), "{text}");
}

/// Exit code and output for these files, in a folder of their own.
fn check_alone(files: &[(&str, &str)], arguments: &[&str]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in files {
        std::fs::write(folder.path().join(name), text).unwrap();
    }
    let output = Command::new(binary::path())
        .arg("check")
        .args(arguments)
        .args(files.iter().map(|(name, _)| name))
        .current_dir(folder.path())
        .output()
        .unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

const SHOP: &str = "http:
  routers:
    shop: {rule: 'Host(`shop.test`)', service: shop, entryPoints: [web], tls: {certResolver: le}}
    api: {rule: 'Host(`api.test`)', service: api@internal, middlewares: [auth@docker]}
  services:
    shop: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9'}]}}
udp:
  routers: {dns: {service: dns}}
  services: {dns: {loadBalancer: {servers: [{address: '127.0.0.1:9'}]}}}
";

/// A right file was refused where no startup file stood beside it, and what was wrong with others was not said.
#[test]
fn a_dynamic_file_is_judged_alone() {
    let right = SHOP.replace(", middlewares: [auth@docker]", "");
    let (code, text) = check_alone(&[("shop.yml", &right)], &["--strict"]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("routers were not checked against entry points"), "{text}");
    assert!(text.contains("1 file, 0 errors, 0 warnings"), "{text}");
    // What another provider has cannot be known here.
    let (code, text) = check_alone(&[("shop.yml", SHOP)], &[]);
    assert_eq!(code, Some(0), "{text}");
    assert!(text.contains("warning: shop.yml:4") && text.contains("auth@docker"), "{text}");
}

/// Mistakes of meaning had neither a place nor a hint.
#[test]
fn a_name_that_leads_nowhere_is_told_with_its_place_and_the_nearest_one() {
    let wrong = "http:
  routers:
    one:
      rule: 'Host(`a.test`)'
      service: wbe
    two:
      rule: 'Hots(`b.test`)'
      service: web
    three:
      rule: 'Host(`c.test`)'
      middlewares: [auht]
      service: web
    four:
      rule: 'Host(`d.test`)'
      service: web
      tls: {options: mutal}
    five:
      rule: 'Host(`e.test`)'
      service: web
      middlewares: [plug]
  services:
    web: {loadBalancer: {servers: [{url: 'http://127.0.0.1:9'}]}}
  middlewares:
    auth: {basicAuth: {users: ['a:$apr1$x$y']}}
    plug: {plugin: {x: {}}}
tls: {options: {mutual: {}}}
";
    let (code, text) = check_alone(&[("app.yml", wrong)], &[]);
    assert_eq!(code, Some(1), "{text}");
    for (place, hint) in [
        ("app.yml:5:", "did you mean `web@file`?"),
        ("app.yml:7:", "did you mean `Host`?"),
        ("app.yml:11:", "did you mean `auth@file`?"),
        ("app.yml:16:", "did you mean `mutual@file`?"),
        ("app.yml:25:", "middleware plug@file: plugin: unknown plugin type: x"),
    ] {
        let line = text.lines().find(|line| line.contains(place));
        assert!(line.is_some_and(|line| line.contains(hint)), "{place} {hint}: {text}");
    }
}

#[test]
fn values_that_are_ignored_are_warnings_that_name_the_known_ones() {
    let app = "http:
  services:
    a: {loadBalancer: {sticky: {cookie: {sameSite: loose}}, servers: [{url: 'http://127.0.0.1:9'}]}}
    b: {weighted: {sticky: {cookie: {sameSite: tight}}, services: [{name: a}]}}
    c: {weighted: {sticky: {cookie: {sameSite: lax}}, services: [{name: a}]}}
tls:
  options:
    default: {minVersion: TLS13}
    old: {minVersion: VersionTLS12, maxVersion: TLS12}
";
    let (code, text) = check(&[("app.yml", app)], &[]);
    assert_eq!((code, text.matches("is not one of").count()), (Some(0), 4), "{text}");
    for (place, expected) in [
        ("app.yml:3:", "sameSite: `loose` is not one of none, lax, strict"),
        ("app.yml:4:", "sameSite: `tight`"),
        ("app.yml:8:", "minVersion: `TLS13` is not one of VersionTLS10, VersionTLS11"),
        ("app.yml:9:", "maxVersion: `TLS12`"),
    ] {
        let is_told = text.lines().any(|line| line.contains(place) && line.contains(expected));
        assert!(is_told, "{place} {expected}: {text}");
    }
}

/// The start refused these, or served them wrongly, and `check` had found nothing.
#[test]
fn what_cannot_work_is_an_error_and_what_is_odd_a_warning() {
    let router = |rule: &str, more: &str| format!("{{rule: '{rule}', service: s{more}}}");
    let file = |routers: &[String], more: &str| {
        let routers = routers.iter().enumerate();
        let routers = routers.map(|(place, router)| format!("    r{place}: {router}\n"));
        let routers = routers.collect::<String>();
        format!(
            "http:\n  routers:\n{routers}  services:\n    s: {{loadBalancer: {{servers: [{{url: 'http://127.0.0.1:9'}}]}}}}\n{more}"
        )
    };
    let good = router("Host(`a.test`)", "");
    for (text, code, expected) in [
        (
            file(&[router("Host(`http://g.test`)", "")], ""),
            1,
            "write the name alone, `Host(`g.test`)`",
        ),
        (file(&[router("Host(`g.test/path`)", "")], ""), 1, "never matches"),
        (
            file(
                std::slice::from_ref(&good),
                "    t: {loadBalancer: {servers: [{url: 'http://127.0.0.1:808080'}]}}\n",
            ),
            1,
            "808080 is not a port",
        ),
        (
            file(
                std::slice::from_ref(&good),
                "    t: {loadBalancer: {strategy: leastconn, servers: [{url: 'http://a'}]}}\n",
            ),
            1,
            "leastconn",
        ),
        (
            file(
                std::slice::from_ref(&good),
                "  middlewares:\n    m: {redirectRegex: {regex: '(', replacement: x}}\n",
            ),
            1,
            "app.yml:7:",
        ),
        (
            file(std::slice::from_ref(&good), "    t: {loadBalancer: {passHostHeader: true}}\n"),
            0,
            "has no servers",
        ),
        (
            file(&[router("PathPrefix(`/`)", ", priority: 1000"), good.clone()], ""),
            0,
            "receives all requests",
        ),
        (file(&[good.clone(), good.clone()], ""), 0, "has the same rule and priority as r0@file"),
    ] {
        let (ended, output) = check_alone(&[("app.yml", &text)], &[]);
        assert_eq!(ended, Some(code), "{text}{output}");
        assert!(output.contains(expected), "{expected}: {text}{output}");
    }
}

#[test]
fn what_a_start_stumbles_over_is_found_before_it() {
    let web = "entryPoints: {web: {address: ':8000'}}\n";
    for (startup, expected) in [
        (
            "entryPoints: {web: {address: ':8000'}, other: {address: '127.0.0.1:8000'}}".to_owned(),
            "is already used by",
        ),
        (
            format!(
                "{web}certificatesResolvers: {{le: {{acme: {{storage: a.json, dnsChallenge: {{provider: cloudfare}}}}}}}}"
            ),
            "unknown provider `cloudfare`",
        ),
        (
            format!("{web}certificatesResolvers: {{le: {{acme: {{storage: a.json}}}}}}"),
            "it gets no certificates",
        ),
        (
            format!(
                "{web}http:\n  routers: {{a: {{rule: 'Path(`/`)', service: noop@internal}}}}\n"
            ),
            "pontoon.yml:2:1: `http` is dynamic configuration, and nothing reads it here",
        ),
    ] {
        let (code, text) = checked(&startup);
        assert_eq!(code, Some(1), "{startup}: {text}");
        assert!(text.contains(expected), "{startup}: {text}");
    }
}

/// The order of the files made a difference.
#[test]
fn files_may_stand_in_any_order() {
    let startup = "entryPoints: {web: {address: ':8000'}}\ncertificatesResolvers: {le: {acme: {storage: a, tlsChallenge: {}}}}\n";
    let dynamic = SHOP.replace("certResolver: le", "certResolver: el");
    for files in
        [[("a.yml", startup), ("b.yml", &*dynamic)], [("a.yml", &*dynamic), ("b.yml", startup)]]
    {
        let (code, text) = check_alone(&files, &[]);
        assert_eq!(code, Some(1), "{text}");
        assert!(text.contains("there is no `el`; did you mean `le`?"), "{text}");
        assert!(!text.contains("were not checked"), "{text}");
    }
}

/// The dashboard, which takes any host, made `explain` answer 0 for hosts that nobody serves.
#[test]
fn explain_tells_of_no_internal_router_unless_asked() {
    let startup = "entryPoints: {web: {address: ':8000'}}\napi: {insecure: true}\nproviders: {file: {filename: app.yml}}\n";
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("pontoon.yml"), startup).unwrap();
    std::fs::write(folder.path().join("app.yml"), SHOP.replace(", tls: {certResolver: le}", ""))
        .unwrap();
    let explain = |arguments: &[&str]| {
        let mut command = Command::new(binary::path());
        command.args(["explain", "--config", "pontoon.yml"]).args(arguments);
        let output = command.current_dir(folder.path()).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let (code, text) = explain(&["http://shop.test/"]);
    assert!(code == Some(0) && text.contains("shop@file") && !text.contains("@internal"), "{text}");
    let (code, text) = explain(&["http://nobody.test/"]);
    assert!(code == Some(1) && !text.contains("@internal"), "{text}");
    let (code, text) = explain(&["http://nobody.test/", "--entry-point", "traefik"]);
    assert!(code == Some(0) && text.contains("@internal"), "{text}");
}

/// Exit code and output of `explain` for a file with `text`.
fn explain_file(text: &str, arguments: &[&str]) -> (Option<i32>, String) {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("pontoon.yml"), text).unwrap();
    let mut command = Command::new(binary::path());
    command.args(["explain", "--config", "pontoon.yml"]).args(arguments);
    let output = command.current_dir(folder.path()).output().unwrap();
    (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[test]
fn explain_tells_of_the_redirection_of_an_entry_point() {
    let file =
        "entryPoints: {web: {address: ':8000', http: {redirections: {entryPoint: {to: ':443'}}}}}";
    let (code, text) = explain_file(file, &["http://shop.test/"]);
    assert!(code == Some(0) && text.contains("router web-to-443@internal"), "{text}");
}

#[test]
fn explain_matches_the_model_that_it_is_given() {
    let file = "http: {routers: {chat: {rule: 'Model(`large-*`)', service: noop@internal}}}";
    let (code, text) = explain_file(file, &["/", "--model", "large-2"]);
    assert!(code == Some(0) && text.contains("router chat@file"), "{text}");
    let (code, text) = explain_file(file, &["/", "--model", "small"]);
    assert!(code == Some(1) && text.contains("Model(`large-*`) does not match"), "{text}");
}

/// Exit code and report for `text` on standard input.
fn check_piped(text: &str) -> (Option<i32>, Value) {
    let line = r#"printf %s "$1" | "$0" check --json -"#;
    let output = Command::new("sh").args(["-c", line, binary::path(), text]).output().unwrap();
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

#[test]
fn standard_input_is_read_in_any_format_and_told_as_json() {
    for text in [
        "# a = b\nlog:\n  levl: INFO",
        "# a: b\n[log]\n  levl = 'INFO'",
        "{\n\"log\": {\n  \"levl\": \"INFO\"}}",
    ] {
        let (code, report) = check_piped(text);
        let finding = json!({
            "severity": "error", "file": "<stdin>", "line": 3, "column": report["findings"][0]["column"].as_u64().unwrap(),
            "message": "log: field not found, node: levl", "hint": "did you mean `level`?",
        });
        assert_eq!(report, json!({"files": 1, "errors": 1, "warnings": 0, "findings": [finding]}));
        assert_eq!(code, Some(1));
        assert_eq!(check_piped(&text.replace("levl", "level")).0, Some(0), "{text}");
    }
}

#[test]
fn mistakes_in_meaning_have_a_line_and_name_a_rule_once() {
    for (text, severity) in [
        ("ping: {}\nlog:\n  level: VERBOSE", "warning"),
        ("ping: {}\nlog:\n  format: jsno", "warning"),
        ("ping: {}\naccessLog:\n  format: jsno", "warning"),
        ("entryPoints:\n  a:\n    address: ':80800'", "error"),
        ("entryPoints:\n  a: {address: ':81'}\n  b: {address: ':81'}", "error"),
        ("tls:\n  options:\n    a: {clientAuth: {clientAuthType: x}}", "error"),
        ("http:\n  routers:\n    a: {rule: 'Hots(`a`)', service: noop@internal}", "error"),
    ] {
        let found = &check_piped(text).1["findings"][0];
        assert!(found["line"] == 3 && found["severity"] == severity, "{text}: {found}");
        assert_eq!(
            found.to_string().matches("(`a`)").count(),
            text.matches("(`a`)").count(),
            "{found}"
        );
    }
}

#[test]
fn folders_are_read_and_each_file_is_told_once() {
    let (code, text) = check(&[("app.yml", &everything_to("http://127.0.0.1:9"))], &["./dynamic"]);
    assert!(code == Some(0) && text.contains("2 files, 0 errors, 0 warnings"), "{text}");
    let (code, text) = check_alone(&[], &["missing.yml"]);
    assert!(code == Some(1) && text.matches("missing.yml").count() == 1, "{text}");
}

#[test]
fn a_unix_socket_is_a_warning_until_it_exists() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("app.sock");
    let routes = everything_to(&format!("unix:{}", socket.display()));
    let (code, text) = check(&[("app.yml", &routes)], &["./dynamic"]);
    assert!(code == Some(0) && text.contains("app.sock` does not exist"), "{text}");
    let _server = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let (_, text) = check(&[("app.yml", &routes)], &["./dynamic"]);
    assert!(text.contains("0 errors, 0 warnings"), "{text}");
}
