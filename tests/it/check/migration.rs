//! `pontoon check` on what Traefik's users have: flags, variables, default rules and Compose projects.

use std::fs;
use std::process::Command;

use serde_json::Value;
use walkdir::WalkDir;

use crate::support::binary;
use crate::support::running::{Running, STARTUP};

struct Report(Value);

impl Report {
    /// Runs in a directory named `shop`, which must stay as it is.
    fn of(files: &[(&str, &str)], arguments: &[&str], environment: &[(&str, &str)]) -> Self {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("shop");
        for (name, text) in files {
            let path = directory.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let count = || WalkDir::new(&directory).into_iter().count();
        let before = count();
        let mut command = Command::new(binary::path());
        command
            .arg("check")
            .args(arguments)
            .arg("--json")
            .env_clear()
            .envs(environment.iter().copied());
        let output = command.current_dir(&directory).output().unwrap();
        let report: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
        assert_eq!(
            (output.status.success(), count()),
            (report["errors"] == 0, before),
            "{report:#}"
        );
        Self(report)
    }

    fn rows(&self, list: &str, members: &[&str]) -> Vec<String> {
        let row = |it: &Value| {
            let cells: Vec<_> = members.iter().map(|name| it[name].as_str().unwrap()).collect();
            format!(
                "{}:{} {}",
                it["file"].as_str().unwrap_or_default(),
                it["line"],
                cells.join(" ")
            )
        };
        self.0[list].as_array().into_iter().flatten().map(row).collect()
    }

    fn routers(&self) -> Vec<String> {
        self.rows("routers", &["name", "status", "rule"])
    }

    #[track_caller]
    fn assert_finding(&self, start: &str, part: &str) {
        let all = self.rows("findings", &["severity", "message"]);
        assert!(
            all.iter().any(|it| it.starts_with(start) && it.contains(part)),
            "{start} {part}: {all:#?}"
        );
    }

    #[track_caller]
    fn assert_clean(&self) {
        assert!(self.0["errors"] == 0 && self.0["warnings"] == 0, "{:#}", self.0);
    }
}

/// Five lines.
const PROXY: &str = "services:
  proxy:
    image: docker.io/library/traefik:v3
    command: --entryPoints.web.address=:80 --providers.docker
    volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro']
";
const ROUTE: &str =
    "http: {routers: {a: {rule: 'Host(`a.test`)', entryPoints: [web], service: noop@internal}}}";
const USER: &str = "ann:{SHA}qUqP5cyxm6YcTAhz05Hph5gvu9M=";

#[test]
fn a_startup_file_is_a_template_only_where_the_file_provider_reads_it() {
    let startup = "providers:\n  docker: {defaultRule: 'Host(`{{ normalize .Name }}.test`)'}\n";
    for arguments in [&["traefik.yml"][..], &["."], &[], &["--configFile", "traefik.yml"]] {
        let check = |text: &str| Report::of(&[("traefik.yml", text)], arguments, &[]);
        check(startup).assert_clean();
        check(&format!("{startup}  file: {{filename: traefik.yml}}"))
            .assert_finding("traefik.yml:2 error", "Name");
        assert_eq!(check("log:\n  level: {{ \"INFO\" }}").0["errors"], 1);
    }
}

#[test]
fn flags_and_variables_are_startup_configuration() {
    let files = [("a.yml", ROUTE)];
    Report::of(
        &files,
        &["--entrypoints.web.address=:80", "--providers.file.filename", "a.yml"],
        &[],
    )
    .assert_clean();
    Report::of(&files, &["--entrypoints.other.address=:80", "--accesslog", "a.yml"], &[])
        .assert_finding("a.yml:1 error", "web");
    Report::of(&files, &["a.yml"], &[("TRAEFIK_ENTRYPOINTS_OTHER_ADDRESS", ":80")])
        .assert_finding("a.yml:1 error", "web");
    Report::of(&files, &["--", "--ping", "--log.levl=INFO"], &[])
        .assert_finding("command line:2 error", "levl");
}

#[test]
fn labels_are_merged_and_interpolated_as_by_compose() {
    let compose = format!(
        "{PROXY}  app:
    extends: {{file: lib/base.yml, service: base}}
    labels:
      - traefik.http.routers.app.rule=Host(`${{SUB}}.${{DOMAIN:?}}`)
      - traefik.http.routers.app.middlewares=wrong
  gone: {{image: a, labels: [traefik.http.routers.gone.rul=x]}}
  plain: {{image: a, ports: ['127.0.0.1:81:80/tcp']}}
include: [db/compose.yml]
"
    );
    let files = [
        ("compose.yml", compose.as_str()),
        (".env", "\u{feff}DOMAIN='example.test'\r\nSUB=file\r\n"),
        (
            "compose.override.yml",
            "services:\n  app: {labels: {traefik.http.routers.app.middlewares: lan}}\n  gone:\n    labels: !reset null\n",
        ),
        (
            "lib/base.yml",
            "x-a: &a\n  traefik.http.middlewares.lan.ipallowlist.sourcerange: 10.0.0.0/8\nservices: {base: {image: a, labels: {<<: *a}}}",
        ),
        (
            "db/compose.yml",
            "services: {db: {image: a, expose: [5432], labels: ['traefik.tcp.routers.db.rule=HostSNI(`$SNI`)']}}",
        ),
        ("db/.env", "SNI=*"),
    ];
    for arguments in [&["compose.yml"][..], &[], &["compose.yml", "compose.override.yml"]] {
        let report = Report::of(&files, arguments, &[("SUB", "www")]);
        report.assert_clean();
        assert_eq!(
            report.routers(),
            [
                "compose.yml:9 app@docker enabled Host(`www.example.test`)",
                "compose.yml:12 plain-shop@docker enabled Host(`plain-shop`)",
                "db/compose.yml:1 db@docker enabled HostSNI(`*`)",
            ]
        );
        assert_eq!(report.rows("guards", &["name"]), ["lib/base.yml:2 lan@docker"]);
    }
}

#[test]
fn mistakes_in_labels_have_their_lines() {
    let compose = format!(
        "{PROXY}  app:
    labels:
      traefik.http.routers.a.rule: Host(`a.test`)
      traefik.http.routers.a.priorty: 1
      traefik.http.routers.b.rule: Host(`b.test`)
      traefik.http.routers.b.middlewares: nobody
      traefik.http.routers.c.rule: Host(`c.test$DOMAIN`)
      traefik.http.middlewares.m.basicauth.usersfile: /etc/passwd
  task: {{deploy: {{labels: [traefik.enable=true]}}}}
  cycle: {{extends: cycle}}
include: [compose.yml]
"
    );
    let report = Report::of(&[("compose.yml", &compose)], &["compose.yml"], &[]);
    report.assert_finding("compose.yml:9 error", "priorty");
    report.assert_finding("compose.yml:11 error", "nobody@docker");
    report.assert_finding("compose.yml:12 warning", "`DOMAIN` is not set");
    report.assert_finding("compose.yml:13 error", "no `volumes`, `configs` or `secrets`");
    report.assert_finding("compose.yml:14 warning", "without `providers.swarm`");
    report.assert_finding("compose.yml:15 error", "cycle");
    report.assert_finding("compose.yml:16 error", "cycle");
}

#[test]
fn a_swarm_reads_deploy_labels_and_needs_a_port() {
    let compose = PROXY.replace("providers.docker", "providers.swarm")
        + "  a: {deploy: {labels: [traefik.http.services.a.loadbalancer.server.port=80]}}\n  b: {deploy: {labels: [traefik.enable=true]}}";
    let report = Report::of(&[("stack.yml", &compose)], &["stack.yml"], &[]);
    assert_eq!(report.routers(), ["stack.yml:6 shop-a@swarm enabled Host(`shop-a`)"]);
    report.assert_finding("stack.yml:7 error", "port is missing");
}

#[test]
fn mistakes_in_the_startup_configuration_have_their_lines() {
    for (attribute, expected) in [
        ("command:\n    - --ping\n    - --log.levl=INFO", "compose.yml:6"),
        ("command: >\n      traefik --ping\n      --log.levl=INFO", "compose.yml:6"),
        ("entrypoint: [sh, -c, 'sleep 1 && exec traefik --log.levl=INFO']", "compose.yml:4"),
        ("environment:\n      TRAEFIK_LOG_LEVL: INFO", "compose.yml:5"),
        ("env_file: [proxy.env, {path: absent, required: false}]", "proxy.env:2"),
        ("volumes: ['./conf:/etc/traefik']", "conf/traefik.yml:2"),
        (
            "volumes: [{type: bind, source: conf/traefik.yml, target: /traefik.yaml}]",
            "conf/traefik.yml:2",
        ),
        (
            "configs: [traefik.yml]\nconfigs:\n  traefik.yml:\n    content: |\n      log:\n        levl: INFO",
            "compose.yml:9",
        ),
    ] {
        let compose = format!("services:\n  edge:\n    image: traefik\n    {attribute}\n");
        let files = [
            ("compose.yml", compose.as_str()),
            ("proxy.env", "A=b\nTRAEFIK_LOG_LEVL=INFO"),
            ("conf/traefik.yml", "log:\n  levl: INFO"),
        ];
        let report = Report::of(&files, &["compose.yml"], &[]);
        report.assert_finding(&format!("{expected} error"), "levl");
        assert_eq!(report.0["errors"], 1, "{attribute}");
    }
}

#[test]
fn files_and_variables_are_those_of_the_container() {
    let compose = "services:
  edge:
    image: traefik
    command: [--entryPoints.web.address=:80, --providers.file.directory=routes]
    environment: [HOST=inner.test]
    volumes: ['./dynamic:/routes', './a.yml:/routes/more/a.yml']
    secrets: [users]
secrets: {users: {environment: USERS}}
";
    let guarded = "http:
  routers: {b: {rule: 'Host(`{{ env \"HOST\" }}{{ env \"USERS\" }}`)', middlewares: [auth], service: noop@internal}}
  middlewares: {auth: {basicAuth: {usersFile: /run/secrets/users}}}";
    let check = |compose: &str| {
        let files = [("p/compose.yml", compose), ("p/a.yml", ROUTE), ("p/dynamic/b.yml", guarded)];
        Report::of(&files, &["p/compose.yml"], &[("HOST", "outer.test"), ("USERS", USER)])
    };
    let report = check(compose);
    report.assert_clean();
    assert_eq!(
        report.routers(),
        [
            "p/a.yml:1 a@file enabled Host(`a.test`)",
            "p/dynamic/b.yml:2 b@file enabled Host(`inner.test`)"
        ]
    );
    check(&compose.replace("[users]", "[]")).assert_finding("p/dynamic/b.yml:3", "no `volumes`");
    check(&compose.replace("./a.yml", "./typo.yml"))
        .assert_finding("p/compose.yml:6 error", "empty directory");
    check(&compose.replace("traefik", "pontoon"))
        .assert_finding("p/compose.yml:6 warning", "working_dir: /");
    check(&compose.replace("traefik", "pontoon:drop-in")).assert_clean();
    check(&compose.replace("./dynamic", "volume").replace("/routes/more", ""))
        .assert_finding("p/compose.yml:4 warning", "cannot read");
}

#[test]
fn a_broken_middleware_fails_a_project_only_if_it_is_used() {
    for (router, severity) in [("priority=1", "warning"), ("middlewares=m", "error")] {
        let compose = format!(
            "{PROXY}    labels:
      - traefik.http.middlewares.m.ipallowlist.sourcerange=office
      - traefik.http.routers.a.{router}
"
        );
        Report::of(&[("compose.yml", &compose)], &["compose.yml"], &[])
            .assert_finding(&format!("compose.yml:7 {severity}"), "office");
    }
}

#[test]
fn an_old_badger_has_notes_without_any_middleware() {
    for (version, count) in [("v1.0.0-beta.3", 2), ("v1.3.1", 1), ("v1.4.0", 0)] {
        let plugin = format!("{{moduleName: github.com/fosrl/badger, version: {version}}}");
        let startup = format!("experimental: {{plugins: {{p: {plugin}}}}}");
        let notes = Report::of(&[("a.yml", &startup)], &["a.yml"], &[]).rows("notes", &["message"]);
        assert_eq!(notes.len(), count, "{notes:?}");
    }
}

#[test]
fn a_missing_certificate_has_its_line() {
    let files = [("a.yml", "tls:\n  certificates:\n    - {certFile: a.crt, keyFile: a.key}")];
    Report::of(&files, &["a.yml"], &[]).assert_finding("a.yml:3 error", "a.crt");
}

#[test]
fn what_a_start_logs_about_an_option_is_a_finding() {
    let cases = [
        (
            "accessLog: {filePath: new/access.log, filters: {statusCodes: [five], minDuration: 1s}}",
            "statusCodes",
        ),
        (
            "log: {filePath: ., otlp: {http: {endpoint: 'https://127.0.0.1:9', tls: {ca: missing.pem}}}}",
            "log.otlp",
        ),
        ("metrics: {prometheus: {headerLabels: {a: 'b c'}}}", "invalid header name"),
        ("tracing: {capturedRequestHeaders: ['b c']}", "invalid header name"),
        ("hostResolver: {cnameFlattening: true, resolvConfig: missing}", "`missing`"),
        (
            "entryPoints: {web: {address: ':80', http2: {maxEncoderHeaderTableSize: 1}}}",
            "cannot be changed",
        ),
    ];
    let check = |text: &str| Report::of(&[("a.yml", text)], &["a.yml"], &[]);
    let report =
        check(&(cases.map(|(text, _)| text).join("\n") + "\nexperimental: {otlpLogs: true}"));
    for ((_, expected), line) in cases.into_iter().zip(1..) {
        report.assert_finding(&format!("a.yml:{line} warning"), expected);
    }
    report.assert_finding("a.yml:2 warning", "log.filePath");
    check("metrics: {prometheus: {headerLabels: {code: A}}}")
        .assert_finding("a.yml:1 error", "name of a label");
    check("accessLog: {filePath: a.log, fields: {headers: {names: {A: keep}}}}\ntracing: {}")
        .assert_clean();
}

#[test]
fn a_plugins_file_in_a_label_needs_its_grant() {
    let compose = "services:
  traefik:
    labels:
      - traefik.http.routers.a.middlewares=m
      - traefik.http.middlewares.m.plugin.p.enabled=true
      - traefik.http.middlewares.m.plugin.p.crowdseclapikey=key
      - traefik.http.middlewares.m.plugin.p.banfilepath=/pages/ban.html
    volumes: ['./ban.html:/pages/ban.html', '/var/run/docker.sock:/var/run/docker.sock']
    command:
      - --providers.docker
      - --experimental.plugins.p.modulename=github.com/maxlerebourg/crowdsec-bouncer-traefik-plugin
      - --experimental.plugins.p.version=v1.7.1
";
    let check = |more: &str| {
        Report::of(
            &[("compose.yml", &format!("{compose}{more}")), ("ban.html", "no")],
            &["compose.yml"],
            &[],
        )
    };
    check("").assert_finding("compose.yml:7 warning", "experimental.plugins.p.settings.mounts");
    check("      - --experimental.plugins.p.settings.mounts=/pages").assert_clean();
    check("      - --experimental.plugins.q.modulename=example.test/q\n      - --experimental.plugins.q.version=v1")
        .assert_finding("compose.yml:13 warning", "no middleware here uses it");
}

#[tokio::test]
async fn an_unknown_key_without_a_value_disables_nothing() {
    let routes = format!(
        "http:
  stray:
  routers:
    a: {{rule: 'Path(`/`)', middlewares: [auth], service: noop@internal, stray: null}}
  middlewares:
    auth:
      stray:
      basicAuth:
        users: ['{USER}']
        stray:
"
    );
    let running = Running::start_in(Running::prepare(STARTUP, &[("a.yml", &routes)])).await;
    running.until("/", |response| response.status == 401).await;
    let checked = running.checked().await;
    assert!(checked.contains("0 errors, 4 warnings"), "{checked}");
    let check = |text: &str| Report::of(&[("a.yml", text)], &["a.yml"], &[]);
    check(&routes.replace("[auth]", "auth, second")).assert_finding("a.yml:4 error", "second");
    check("log:\n  level: INFO\n  stray:").assert_finding("a.yml:3 warning", "stray");
}

#[test]
fn a_misspelled_compose_attribute_is_an_error() {
    let check = |key: &str| {
        let compose = format!("{PROXY}    {key}: []\n");
        Report::of(&[("compose.yml", compose.as_str())], &["compose.yml"], &[])
    };
    check("lables").assert_finding("compose.yml:6 error", "did you mean `labels`?");
    for key in ["labels", "x-labels", "label_file", "volumes_from", "models"] {
        check(key).assert_clean();
    }
}

#[test]
fn typing_mistakes_in_a_project_get_the_right_advice() {
    let check = |compose: &str| {
        let files = [("compose.yml", compose), ("routes/more/m.yml.txt", ROUTE)];
        Report::of(&files, &["compose.yml"], &[])
    };
    check(&PROXY.replace("services:", "service:"))
        .assert_finding("compose.yml:1 error", "did you mean `services`?");
    check(&format!("{PROXY}    labels:\n      - traefik.enable: true\n"))
        .assert_finding("compose.yml:7 error", "`traefik.enable=VALUE`");
    let broken = check(&PROXY.replace("    image", "\timage"));
    assert!(broken.0["errors"] != 0 && broken.0["notes"].is_null(), "{:#}", broken.0);
    let mounted = PROXY
        .replace("providers.docker", "providers.file.directory=/routes")
        .replace("/var/run/docker.sock:/var/run/docker.sock", "./routes:/routes");
    check(&mounted).assert_finding("routes/more/m.yml.txt:null warning", "remove `.txt`");
}

#[test]
fn volumes_may_have_windows_paths() {
    let check = |source: &str| {
        let compose = PROXY
            .replace("providers.docker", "providers.file.directory=/routes")
            .replace("/var/run/docker.sock:/var/run/docker.sock", &format!("{source}:/routes"));
        let files = [("compose.yml", compose.as_str()), ("proxy/routes/a.yml", ROUTE)];
        Report::of(&files, &["compose.yml"], &[])
    };
    assert_eq!(check(r".\proxy\routes").routers().len(), 1);
    for source in [r"C:\routes", "C:/routes"] {
        assert_eq!(check(source).0["errors"], 0, "{source}");
    }
}
