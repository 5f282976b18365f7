//! Startup configuration from files, flags and the environment.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use pontoon_config::value::Duration;
use proptest::prelude::*;

use super::load::LoadError;
use super::load::Origin;
use super::*;

/// Loads from files, flags and variables that exist in memory only.
fn loaded(
    files: &[(&str, &str)],
    arguments: &[&str],
    variables: &[(&str, &str)],
) -> Result<Loaded, LoadError> {
    let files: BTreeMap<&Path, &str> =
        files.iter().map(|(path, t)| (Path::new(path), *t)).collect();
    let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
    let environment: Vec<(String, String)> =
        variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    let read = |path: &Path| match files.get(path) {
        Some(text) => Ok(text.to_string()),
        None => Err(io::Error::from(io::ErrorKind::NotFound)),
    };
    load(&Inputs { arguments: &arguments, environment: &environment, read: &read })
}

fn yaml(text: &str) -> Result<Loaded, LoadError> {
    loaded(&[("traefik.yml", text)], &["--configFile=traefik.yml"], &[])
}

fn refusal(text: &str) -> String {
    yaml(text).unwrap_err().to_string()
}

#[test]
fn a_file_wins_over_flags_and_flags_over_the_environment() {
    let file = ("./traefik.yml", "log: {level: INFO}");
    let variables = [("TRAEFIK_LOG_LEVEL", "TRACE")];
    let level = |loaded: &Loaded| loaded.startup.log.clone().unwrap().level;

    let all = loaded(&[file], &["--log.level=DEBUG"], &variables).unwrap();
    assert_eq!(
        (level(&all).as_str(), &all.origin),
        ("INFO", &Origin::File("./traefik.yml".into()))
    );
    assert_eq!(
        all.warning_lines(),
        ["flags are ignored: the configuration is that of ./traefik.yml"]
    );

    let without_file = loaded(&[], &["--log.level=DEBUG"], &variables).unwrap();
    assert_eq!((level(&without_file).as_str(), without_file.origin), ("DEBUG", Origin::Flags));

    let variables_only = loaded(&[], &[], &variables).unwrap();
    assert_eq!(level(&variables_only), "TRACE");
    assert_eq!(variables_only.origin, Origin::Environment);

    assert_eq!(loaded(&[], &[], &[("PATH", "/bin")]).unwrap().origin, Origin::Defaults);
}

/// A file that makes `/ping`, in the notation of its name.
fn ping(path: &str) -> &'static str {
    if path.ends_with("toml") { "[ping]\n" } else { "ping: {}\n" }
}

#[test]
fn traefiks_directories_are_searched() {
    let home = [("HOME", "/home/u"), ("XDG_CONFIG_HOME", "/xdg")];
    let all = [
        "/etc/traefik/traefik.toml",
        "/xdg/traefik.yaml",
        "/home/u/.config/traefik.yml",
        "./traefik.yml",
    ];
    for first in 0..all.len() {
        let files: Vec<(&str, &str)> =
            all[first..].iter().map(|path| (*path, ping(path))).collect();
        assert_eq!(loaded(&files, &[], &home).unwrap().origin, Origin::File(all[first].into()));
    }
    let both = [("./pontoon.yml", "ping: {}"), ("./traefik.yml", "ping: {}")];
    assert_eq!(loaded(&both, &[], &[]).unwrap().origin, Origin::File("./pontoon.yml".into()));
}

#[test]
fn a_named_file_must_be_there_and_does_not_count_as_a_flag() {
    let files = [("x.toml", "[ping]\n")];
    let named = loaded(&files, &["--configFile=x.toml"], &[]).unwrap();
    assert!(named.startup.ping.is_some() && named.warning_lines().is_empty());
    assert_eq!(loaded(&files, &["-c", "x.toml"], &[]).unwrap().startup, named.startup);
    let named = loaded(&files, &["-configfile", "x.toml"], &[]).unwrap();
    assert!(named.startup.ping.is_some());
    for text in ["", "# nothing\n", "http: {routers: {a: {rule: x}}}\n", "entryPoints:\n"] {
        assert!(refusal(text).contains("no startup configuration in it"), "{text}");
    }
    let missing = loaded(&[], &["--configFile=y.toml"], &[]).unwrap_err();
    assert!(missing.to_string().starts_with("cannot read the configuration file y.toml"));
    let odd = loaded(&[("x.conf", "")], &["--configFile=x.conf"], &[]).unwrap_err();
    assert!(matches!(odd, LoadError::Format(_)));
}

#[test]
fn unknown_roots_are_ignored_in_files_and_variables_but_not_in_flags() {
    assert!(yaml("http: {routers: {a: {rule: x}}}\nfoo: 1\nping: {}\n").is_ok());
    assert!(loaded(&[], &[], &[("TRAEFIK_FOO_BAR", "1")]).is_ok());
    let provider = yaml("providers: {kubernetesCRD: {safeNaming: true}}").unwrap();
    assert!(provider.startup.providers.kubernetes_crd.is_some(), "it is still asked for");
    let flag = loaded(&[], &["--foo.bar=1"], &[]).unwrap_err();
    assert!(flag.to_string().contains("field not found, node: foo"), "{flag}");
    let nested = refusal("entryPoints:\n  web:\n    adress: ':80'\n");
    assert_eq!(
        nested,
        "traefik.yml:3:5: entryPoints.web: field not found, node: adress; did you mean `address`?\n     \
         3 |     adress: ':80'"
    );
    let variable = loaded(&[], &[], &[("TRAEFIK_PING_FOO", "1")]).unwrap_err();
    assert_eq!(
        variable.to_string(),
        "environment:1:1: ping: field not found, node: foo\n     1 | TRAEFIK_PING_FOO"
    );
}

/// Otherwise `entryPoint` instead of `entryPoints` would make a peer listen on port 80 without a warning.
#[test]
fn unknown_roots_are_named_with_what_was_meant() {
    let text = "entryPoint: {}\nhtpp: {}\nhttp: {}\nfrontends: {}\nx-common: {}\nping: {}\n";
    assert_eq!(
        yaml(text).unwrap().warning_lines(),
        [
            "traefik.yml:1:1: `entryPoint` is not an option, and is ignored; did you mean `entryPoints`?\n     \
             1 | entryPoint: {}",
            "traefik.yml:2:1: `htpp` is not an option, and is ignored; did you mean `http`?\n     2 | htpp: {}",
            "traefik.yml:4:1: `frontends` is not an option, and is ignored\n     4 | frontends: {}",
        ]
    );
    let variables = [("TRAEFIK_ENTRYPOINT_WEB_ADDRESS", ":1"), ("TRAEFIK_PORT_80_TCP", "tcp://x")];
    let warnings = loaded(&[], &[], &variables).unwrap().warning_lines();
    assert_eq!(warnings.len(), 1);
    assert!(warnings[0].contains("did you mean `entryPoints`?"), "{warnings:?}");
}

#[test]
fn flags_and_variables_reach_every_kind_of_value() {
    let by_flags = loaded(
        &[],
        &[
            "--entrypoints.web.address=:80",
            "--entryPoints.web.transport.respondingTimeouts.readTimeout=42",
            "--entrypoints.web.http.tls.domains[0].main=a.test",
            "--entrypoints.web.http.tls.domains[0].sans=b.test,c.test",
            "--entrypoints.web.forwardedheaders.trustedips=10.0.0.0/8",
            "--entrypoints.web.forwardedheaders.trustedips=127.0.0.1",
            "--api",
            "--api.dashboard=false",
            "--metrics.prometheus.buckets=0.5,1",
            "--accesslog=true",
            "--ping=false",
        ],
        &[],
    )
    .unwrap()
    .startup;
    let by_variables = loaded(
        &[],
        &[],
        &[
            ("TRAEFIK_ENTRYPOINTS_WEB_ADDRESS", ":80"),
            ("TRAEFIK_ENTRYPOINTS_WEB_TRANSPORT_RESPONDINGTIMEOUTS_READTIMEOUT", "42s"),
            ("TRAEFIK_ENTRYPOINTS_WEB_HTTP_TLS_DOMAINS_0_MAIN", "a.test"),
            ("TRAEFIK_ENTRYPOINTS_WEB_HTTP_TLS_DOMAINS_0_SANS", "b.test,c.test"),
            ("TRAEFIK_ENTRYPOINTS_WEB_FORWARDEDHEADERS_TRUSTEDIPS", "10.0.0.0/8,127.0.0.1"),
            ("TRAEFIK_API", "true"),
            ("PONTOON_API_DASHBOARD", "false"),
            ("TRAEFIK_METRICS_PROMETHEUS_BUCKETS", "0.5,1"),
            ("TRAEFIK_ACCESSLOG", "true"),
            ("TRAEFIK_PING", "false"),
        ],
    )
    .unwrap()
    .startup;
    assert_eq!(by_flags, by_variables);
    let web = &by_flags.entry_points["web"];
    assert_eq!(web.transport.responding_timeouts.read_timeout, Some(Duration::from_secs(42)));
    assert_eq!(web.http.tls.as_ref().unwrap().domains[0].sans, ["b.test", "c.test"]);
    assert_eq!(web.forwarded_headers.trusted_ips, ["10.0.0.0/8", "127.0.0.1"]);
    assert!(!by_flags.api.as_ref().unwrap().dashboard && by_flags.ping.is_none());
    assert_eq!(by_flags.metrics.unwrap().prometheus.unwrap().buckets, [0.5, 1.0]);
    assert!(by_flags.access_log.is_some());
}

#[test]
fn entry_points_are_added_as_traefik_adds_them() {
    let names = |text: &str| {
        let startup = yaml(text).unwrap().startup;
        let all = startup.entry_points.iter().map(|(name, e)| format!("{name}={}", e.address));
        all.collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names("log: {}"), "http=:80");
    assert_eq!(names("entryPoints: {traefik: {address: ':9'}}"), "traefik=:9");
    assert_eq!(names("api: {insecure: true}"), "http=:80 traefik=:8080");
    assert_eq!(names("api: {}"), "http=:80");
    assert_eq!(names("ping: {}"), "http=:80 traefik=:8080");
    assert_eq!(names("ping: {manualRouting: true}"), "http=:80");
    assert_eq!(names("ping: {entryPoint: http}"), "http=:80");
    assert_eq!(names("metrics: {prometheus: {}}"), "http=:80 traefik=:8080");
    assert_eq!(names("providers: {rest: {insecure: true}}"), "http=:80 traefik=:8080");
    let own = "ping: {}\nentryPoints: {web: {address: ':1'}, traefik: {address: ':2'}}";
    assert_eq!(names(own), "traefik=:2 web=:1");
}

#[test]
fn removed_options_are_refused_and_deprecated_ones_warned_of() {
    for text in [
        "pilot: {token: x}",
        "experimental: {http3: false}",
        "providers: {marathon: {}}",
        "providers: {docker: {swarmMode: true}}",
        "providers: {consulCatalog: {endpoint: {tls: {caOptional: true}}}}",
        "providers: {nomad: {namespace: a}}",
        "tracing: {jaeger: {}}",
    ] {
        assert!(refusal(text).contains("the option has been removed"), "{text}");
    }
    assert!(loaded(&[], &["--pilot.token=x"], &[]).unwrap_err().to_string().contains("removed"));
    let warned =
        yaml("core: {defaultRuleSyntax: v2}\nexperimental: {kubernetesGateway: true}\n").unwrap();
    assert_eq!((warned.deprecated.len(), warned.warning_lines().len()), (2, 0));
}

/// A file of a newer Traefik did not start.
#[test]
fn options_that_only_traefik_has_are_named_and_stop_nothing() {
    let text = "experimental: {defaultRuntimeVersion: v2, plugins: {a: {moduleName: m, settings: {fileMapping: true}}}}";
    let warned = yaml(text).unwrap();
    assert!(warned.startup.experimental.as_ref().unwrap().plugins.contains_key("a"));
    assert_eq!(warned.warning_lines().len(), 2, "{:?}", warned.warning_lines());
    assert!(
        warned.warning_lines()[0].starts_with("`experimental."),
        "{:?}",
        warned.warning_lines()
    );
    assert!(refusal("experimental: {defaultRuntime: v2}").contains("field not found"));
    let flag = loaded(&[], &["--experimental.defaultRuntimeVersion=v2"], &[]).unwrap();
    assert_eq!(flag.warning_lines().len(), 1);
}

#[test]
fn values_that_cannot_work_are_refused() {
    for (text, reason) in [
        (
            "certificatesResolvers: {a: {acme: {email: a@b.test}, tailscale: {}}}",
            "are mutually exclusive",
        ),
        ("certificatesResolvers: {a: {acme: {storage: ''}}}", "acme.storage: cannot be empty"),
        ("certificatesResolvers: {a: {acme: {onDemand: {}}}}", "needs `ask` or `allowList: true`"),
        ("certificatesResolvers: {a: {acme: {onDemand: {allowList: true}}}}", "`cluster.dataDir`"),
        ("certificatesResolvers: {a: {acme: {fallbacks: [{profile: p}]}}}", "needs `caServer`"),
        (
            "certificatesResolvers: {a: {acme: {email: a}, distributedAcme: {email: a}}}",
            "are mutually exclusive",
        ),
        (
            "certificatesResolvers: {a: {acme: {dnsChallenge: {provider: pontoon}}}}",
            "`cluster.dns`",
        ),
        ("providers: {knative: {}}", "needs `experimental.knative`"),
        ("log: {otlp: {}}", "log.otlp: needs `experimental.otlpLogs`"),
        ("accessLog: {otlp: {}}", "accessLog.otlp: needs `experimental.otlpLogs`"),
        (
            "tracing: {otlp: {grpc: {insecure: true, tls: {insecureSkipVerify: true}}}}",
            "`tls` and `insecure`",
        ),
        (
            "metrics: {otlp: {grpc: {insecure: true, tls: {insecureSkipVerify: true}}}}",
            "`tls` and `insecure`",
        ),
        ("api: {basePath: 'a'}", "api.basePath"),
        ("api: {basePath: '/a b'}", "api.basePath"),
        ("api: {writable: true}", "needs `api.tokenFile`"),
        ("providers: {precedence: [file, nope]}", "unknown provider `nope`"),
        ("core: {defaultRuleSyntax: v4}", "neither `v2` nor `v3`"),
        (
            "providers: {kubernetesIngressNGINX: {watchNamespace: a, watchNamespaceSelector: b}}",
            "mutually exclusive",
        ),
        ("providers: {file: {watch: true}}", "one of `filename` and `directory`"),
        (
            "entryPoints: {a: {address: ':1', http: {underscoreHeadersStrategy: x}}}",
            "is not one of keep",
        ),
        ("entryPoints: {a: {address: ':1/sctp'}}", "invalid protocol: sctp"),
        ("entryPoints: {a: {address: localhost}}", "has no port"),
        ("entryPoints: {a: {address: ':nope'}}", "has no port"),
        ("entryPoints: {a: {address: ':1', proxyProtocol: {}}}", "no trusted IPs provided"),
    ] {
        let message = refusal(text);
        assert!(message.contains(reason), "{text}: {message}");
    }
}

#[test]
fn options_of_a_cluster_that_cannot_work_are_refused() {
    for (text, reason) in [
        ("cluster: {secret: x, advertise: 'h:1'}", "cluster.dataDir: is required"),
        ("cluster: {dataDir: d, advertise: 'h:1'}", "exactly one of `secret` and `secretFile`"),
        ("cluster: {dataDir: d, secret: x}", "cluster.advertise: this peer is not reachable"),
        ("cluster: {dataDir: d, secret: x, secretFile: y, advertise: 'h:1'}", "exactly one of"),
        ("cluster: {dataDir: d, secret: x, advertise: '[::]:1'}", "cluster.advertise"),
        ("cluster: {dataDir: d, secret: x, address: ':7300'}", "cluster.advertise: `:7300`"),
        ("cluster: {dataDir: d, secret: x, name: a, initialPeers: {b: 'h:1'}}", "name this peer"),
        (
            "cluster: {dataDir: d, secret: x, advertise: 'h:1', initialPeers: {a: b}, join: [c]}",
            "mutually exclusive",
        ),
        (
            "cluster: {dataDir: d, secret: x, advertise: 'h:1', electionTimeout: 1ms}",
            "electionTimeout",
        ),
    ] {
        let message = refusal(text);
        assert!(message.contains(reason), "{text}: {message}");
    }
    assert!(yaml("cluster: {dataDir: d, secret: x, advertise: 'h:1', join: [c]}").is_ok());
    let grace = |text: &str| {
        let entry_point = yaml(text).unwrap().startup.entry_points.remove("http").unwrap();
        entry_point.transport.life_cycle.request_accept_grace_timeout
    };
    assert_eq!(
        grace("cluster: {dataDir: d}"),
        None,
        "a peer alone needs nothing else, and has nobody to wait for"
    );
    assert!(grace("cluster: {dataDir: d, secret: x, advertise: 'h:1', join: [c]}").is_some());
}

#[test]
fn options_of_kubernetes_that_exclude_each_other_are_refused() {
    for (text, reason) in [
        (
            "providers: {kubernetesIngressNGINX: {disableNonTLSRouters: true, httpEntryPoint: web}}",
            "`disableNonTLSRouters` and `httpEntryPoint`",
        ),
        (
            "providers: {kubernetesIngress: {reportNodeInternalIPs: true, ingressEndpoint: {ip: 192.0.2.1}}}",
            "`reportNodeInternalIPs` and `ingressEndpoint`",
        ),
        (
            "providers: {kubernetesIngress: {reportNodeInternalIPs: true, disableClusterScopeResources: true}}",
            "`reportNodeInternalIPs` and `disableClusterScopeResources`",
        ),
        (
            "providers: {kubernetesGateway: {gatewayClass: a, labelSelector: b=c}}",
            "`gatewayClass` and `labelSelector`",
        ),
        (
            "providers: {kubernetesGateway: {gateways: [{name: a}]}}",
            "each needs `name` and `namespace`",
        ),
    ] {
        let message = refusal(text);
        assert!(message.contains(reason), "{text}: {message}");
    }
}

#[test]
fn what_is_not_built_is_listed_by_key() {
    let text = "entryPoints: {web: {address: ':1', http3: {}, allowACMEByPass: true}, dns: {address: ':53/udp'}}\n\
                global: {sendAnonymousUsage: true}\ntracing: {}\nmetrics: {prometheus: {}}\n\
                log: {maxSize: 5}\ncertificatesResolvers: {le: {acme: {email: a@b.test}}, ts: {tailscale: {}}}\n";
    let keys = not_built(&yaml(text).unwrap().startup);
    let expected = ["global.sendAnonymousUsage", "certificatesResolvers.NAME.tailscale"];
    assert_eq!(keys, expected);
    assert_eq!(not_built(&yaml("ping: {}").unwrap().startup), [""; 0]);
}

/// `api.debug` and `experimental.fastProxy`.
#[test]
fn what_is_without_effect_is_named() {
    let keys = |text: &str| not_built(&yaml(text).unwrap().startup);
    assert_eq!(keys("api: {}"), [""; 0]);
    assert_eq!(keys("api: {debug: true}"), ["api.debug"]);
    assert_eq!(keys("experimental: {fastProxy: {debug: true}}"), ["experimental.fastProxy"]);
}

/// Traefik runs with these; a peer did not start.
#[test]
fn what_traefik_starts_with_is_named_and_starts() {
    let messages = |text: &str| {
        let loaded = yaml(text).unwrap();
        let address = loaded.startup.entry_points.values().next().unwrap().address.clone();
        (address, loaded.warning_lines())
    };
    for (text, address, warning) in [
        ("entryPoints: {a: {}}", ":0", "entryPoints.a.address: has no port"),
        ("entryPoints: {a: {address: '/udp'}}", ":0/udp", "has no port"),
        ("entryPoints: {a: {address: 'b.test:'}}", "b.test:0", "has no port"),
        ("ping: {}\n---\nping: {}\n", ":80", "traefik.yml:2:1: a second document begins here"),
        (
            "certificatesResolvers: {a: {acme: {certificatesDuration: 0}}}",
            ":80",
            "must be 1 hour or more: this resolver is not used",
        ),
        ("serversTransport: {spiffe: {}}", ":80", "serversTransport.spiffe: has no effect"),
        ("tcpServersTransport: {tls: {spiffe: {}}}", ":80", "without `spiffe.workloadAPIAddr`"),
    ] {
        let (found, warnings) = messages(text);
        assert_eq!((found.as_str(), warnings.len()), (address, 1), "{text}: {warnings:?}");
        assert!(warnings[0].contains(warning), "{text}: {warnings:?}");
    }
    let resolvers = yaml("certificatesResolvers: {a: {acme: {certificatesDuration: 0}}}").unwrap();
    assert!(resolvers.startup.certificates_resolvers.is_empty());
}

#[test]
fn ports_may_be_names() {
    let services = ("/etc/services", "# ports\nwww2 8081/udp\nwebalt 8080/tcp www2 # other\n");
    let address = |address: &str| {
        let flag = format!("--entryPoints.a.address={address}");
        let loaded = loaded(&[services], &[&flag], &[]).unwrap();
        assert_eq!(loaded.warning_lines(), [""; 0]);
        loaded.startup.entry_points["a"].address.clone()
    };
    assert_eq!(address(":http"), ":80");
    assert_eq!(address("127.0.0.1:HTTPS/tcp"), "127.0.0.1:443/tcp");
    assert_eq!((address(":www2"), address(":www2/udp")), (":8080".into(), ":8081/udp".into()));
}

/// `providers: {docker: }` started without the provider, and without a word.
#[test]
fn objects_without_anything_are_refused_or_named() {
    for (text, reason) in [
        (
            "providers:\n  docker:\n",
            "providers: cannot be a standalone element: `docker` has no value: write `docker: {}`",
        ),
        ("metrics:\n  prometheus:\n", "write `prometheus: {}`"),
        ("entryPoints: {web: }", "entryPoints: cannot be a standalone element: `web` has no value"),
        ("entryPoints: {web: {address: ':1', http: {tls: }}}", "entryPoints.web.http: cannot be"),
        ("global: {}", "global: cannot be a standalone element"),
    ] {
        assert!(refusal(text).contains(reason), "{text}: {}", refusal(text));
    }
    for flag in ["--metrics", "--providers.file", "--entryPoints.a.http=true"] {
        let error = loaded(&[], &[flag], &[]).unwrap_err().to_string();
        assert!(error.contains("cannot be a standalone element"), "{flag}: {error}");
    }
    assert!(loaded(&[], &["--providers.docker", "--api", "--accessLog"], &[]).is_ok());
    let beside = yaml("providers: {docker: , rest: {}}\nentryPoints: {a: {address: ':1'}, b: }");
    let warnings = beside.unwrap().warning_lines();
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("`docker` has no value, and no effect: write `docker: {}`"));
    assert!(warnings[1].contains("`b` has no value"));
}

#[test]
fn a_value_may_be_the_next_argument_where_one_is_wanted() {
    let level = |loaded: &Loaded| loaded.startup.log.clone().unwrap().level;
    let next = loaded(&[], &["--log.level", "INFO", "--ping"], &[]).unwrap();
    assert_eq!((level(&next).as_str(), next.startup.ping.is_some()), ("INFO", true));
    for ended in [
        &["--log.level=INFO", "--api.insecure", "true", "--ping"][..],
        &["--log.level=INFO", "--", "--ping"],
    ] {
        let ended = loaded(&[], ended, &[]).unwrap();
        assert_eq!((level(&ended).as_str(), ended.startup.ping.as_ref()), ("INFO", None));
        assert!(
            ended.warning_lines()[0]
                .contains("is not a flag: it and all following arguments are ignored")
        );
    }
    for (arguments, reason) in [
        (&["--entryPoints.web.address", ":8000"][..], "write `--entryPoints.web.address=VALUE`"),
        (&["--log.level"], "`--log.level` needs a value"),
        (&["--logs.level"], "did you mean `log`?"),
    ] {
        let error = loaded(&[], arguments, &[]).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

/// `http.redirections.entryPoint.to`.
#[test]
fn a_redirection_to_nowhere_is_named() {
    let warnings = |to: &str| {
        let redirections = format!("{{redirections: {{entryPoint: {{to: '{to}'}}}}}}");
        let text = format!("entryPoints: {{web: {{address: ':80', http: {redirections}}}}}");
        yaml(&text).unwrap().warning_lines()
    };
    assert_eq!((warnings(":443"), warnings("web")), (Vec::new(), Vec::new()));
    for unknown in ["websecure", ":x", "443"] {
        assert_eq!(
            warnings(unknown),
            [format!(
                "entryPoints.web.http.redirections.entryPoint: 'to' entry point field references a non-existing \
                 entry point: {unknown}"
            )]
        );
    }
}

/// `log.level`: an unknown level means ERROR, with a warning.
#[test]
fn an_unknown_level_is_named() {
    let warnings = |level: &str| yaml(&format!("log: {{level: {level}}}")).unwrap().warning_lines();
    assert_eq!((warnings("info"), warnings("WARN")), (Vec::new(), Vec::new()));
    assert!(warnings("WARNING")[0].starts_with("log.level: `WARNING` is not one of TRACE, DEBUG"));
}

#[test]
fn an_unknown_key_type_is_named() {
    let warnings = |kind: &str| {
        let text = format!("certificatesResolvers: {{le: {{acme: {{keyType: {kind}}}}}}}");
        yaml(&text).unwrap().warning_lines()
    };
    assert_eq!((warnings("ec256"), warnings("RSA4096")), (Vec::new(), Vec::new()));
    let expected = "certificatesResolvers.le.acme.keyType: `ECDSA` is not one of EC256, EC384";
    assert!(warnings("ECDSA")[0].starts_with(expected));
}

/// `http3`.
#[test]
fn http3_beside_udp_is_named() {
    let warnings = |address: &str| {
        let text = format!("entryPoints: {{a: {{address: '{address}', http3: {{}}}}}}");
        yaml(&text).unwrap().warning_lines()
    };
    assert_eq!(warnings(":443"), [""; 0]);
    let udp = warnings(":443/udp");
    assert_eq!(udp, ["entryPoints.a.http3: has no effect on an entry point for UDP"]);
}

#[test]
fn old_addresses_of_lets_encrypt_are_replaced() {
    let text = "certificatesResolvers: {a: {acme: {caServer: 'https://acme-v01.api.letsencrypt.org/directory'}}}";
    let startup = yaml(text).unwrap().startup;
    let acme = startup.certificates_resolvers["a"].acme.as_ref().unwrap();
    assert_eq!(acme.ca_server, "https://acme-v02.api.letsencrypt.org/directory");
}

#[test]
fn distributed_acme_means_the_same_as_acme() {
    let all = "email: a@b.test, caServer: 'https://ca.test/', preferredChain: c, profile: p, keyType: EC256,
      certificatesDuration: 9, caCertificates: [ca.pem], caSystemCertPool: true, caServerName: n,
      eab: {kid: k, hmacEncoded: a2V5}, httpChallenge: {entryPoint: http, delay: 1s}, tlsChallenge: {delay: 2s},
      dnsChallenge: {provider: exec, resolvers: [r], delayBeforeCheck: 3s, disablePropagationCheck: true,
        propagation: {disableChecks: true, disableANSChecks: true, requireAllRNS: true, delayBeforeChecks: 4s}}";
    let resolvers = |text: String| {
        yaml(&format!("certificatesResolvers: {{a: {{{text}}}}}"))
            .unwrap()
            .startup
            .certificates_resolvers
    };
    for options in [all, "tlsChallenge: {}"] {
        let hub =
            resolvers(format!("distributedAcme: {{{options}, storage: {{vault: {{url: u}}}}}}"));
        assert_eq!(hub, resolvers(format!("acme: {{{options}}}")));
    }
}

#[test]
fn secrets_are_not_shown() {
    let text = "cluster: {dataDir: d, secret: hush, advertise: 'h:1'}\nproviders: {redis: {password: hush}}";
    let startup = yaml(text).unwrap().startup;
    assert!(!format!("{startup:?}").contains("hush"));
}

proptest! {
    #[test]
    fn no_flags_panic(arguments in prop::collection::vec("--?[a-z.\\[\\]0-9=]{0,24}|\\PC{0,12}", 0..4)) {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let _outcome = loaded(&[], &arguments, &[]);
    }

    #[test]
    fn a_configuration_written_as_json_comes_back(level in "[A-Z]{1,5}", seconds in 0_i64..100_000, web in "[a-z]{1,6}") {
        let text = format!(
            "log: {{level: {level}}}\nproviders: {{providersThrottleDuration: {seconds}}}\n\
             entryPoints: {{'{web}': {{address: ':80', http: {{tls: {{}}}}}}}}\nmetrics: {{influxDB2: {{}}, statsD: {{}}}}\n"
        );
        let startup = yaml(&text).unwrap().startup;
        let json = serde_json::to_vec(&startup).unwrap();
        prop_assert_eq!(pontoon_config::decode::json::<Startup>(&json).unwrap(), startup);
    }
}

#[test]
fn the_flags_of_the_kubernetes_manifest_are_understood() {
    let manifest = include_str!("../../../deploy/kubernetes/pontoon.yaml");
    let flags = manifest.lines().filter_map(|line| line.trim().strip_prefix("- --"));
    let flags: Vec<String> =
        flags.map(|flag| format!("--{}", flag.replace("$(POD_NAME)", "pontoon-1"))).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let loaded = loaded(&[], &flags, &[]).unwrap();
    assert!(loaded.warning_lines().is_empty(), "{:?}", loaded.warning_lines());
    let cluster = loaded.startup.cluster.unwrap();
    assert_eq!(cluster.initial_peers[&cluster.name], cluster.advertise);
    assert_eq!(cluster.initial_peers.len(), 3);
    assert!(loaded.startup.providers.kubernetes_crd.is_some());
}

/// The providers are in Traefik's order.
#[cfg(feature = "kubernetes")]
#[test]
fn the_overview_names_the_providers_of_kubernetes() {
    let text = "providers: {http: {endpoint: 'http://a'}, docker: {}, kubernetesGateway: {}, kubernetesCRD: {}, \
                kubernetesIngressNGINX: {}, kubernetesIngress: {}}";
    assert_eq!(
        yaml(text).unwrap().startup.providers.names(),
        [
            "Docker",
            "KubernetesIngress",
            "KubernetesIngressNGINX",
            "KubernetesCRD",
            "KubernetesGateway",
            "HTTP",
        ]
    );
}

#[test]
fn options_for_nginx_itself_are_named() {
    let text = "providers: {kubernetesIngressNGINX: {proxySendTimeout: 5}}";
    let keys = not_built(&yaml(text).unwrap().startup);
    let key = "providers.kubernetesIngressNGINX.proxySendTimeout".to_owned();
    assert!(keys.contains(&key), "{keys:?}");
}
