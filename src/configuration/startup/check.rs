//! Validates the startup configuration: errors prevent a start, and warnings do not.

use std::collections::BTreeSet;
use std::path::Path;

use pontoon_config::decode::empty::may_be_empty;
use pontoon_config::decode::{self, Error, Root};
use pontoon_config::machine;
use pontoon_config::node::{Document, Entry, Node, Value};
use pontoon_dynamic::Configuration;
use pontoon_observe::options::OtlpGrpc;
use pontoon_provider::docker::RunsOn;
use serde::de::DeserializeOwned;

use super::{Cluster, PRECEDENCE, Providers, Startup};

/// Options that Traefik has removed. They prevent a start.
const REMOVED: [(&str, &str); 23] = [
    ("pilot", "Traefik Pilot no longer exists"),
    ("providers.marathon", "the provider no longer exists"),
    ("providers.rancher", "the provider no longer exists"),
    ("providers.docker.swarmMode", "use `providers.swarm`"),
    ("providers.docker.tls.caOptional", "TLS client authentication is a server-side option"),
    ("providers.swarm.tls.caOptional", "TLS client authentication is a server-side option"),
    ("providers.etcd.tls.caOptional", "TLS client authentication is a server-side option"),
    ("providers.redis.tls.caOptional", "TLS client authentication is a server-side option"),
    ("providers.consul.tls.caOptional", "TLS client authentication is a server-side option"),
    (
        "providers.consulCatalog.endpoint.tls.caOptional",
        "TLS client authentication is a server-side option",
    ),
    (
        "providers.nomad.endpoint.tls.caOptional",
        "TLS client authentication is a server-side option",
    ),
    ("providers.http.tls.caOptional", "TLS client authentication is a server-side option"),
    ("providers.consul.namespace", "use `namespaces`"),
    ("providers.consulCatalog.namespace", "use `namespaces`"),
    ("providers.nomad.namespace", "use `namespaces`"),
    ("experimental.http3", "HTTP/3 no longer needs to be enabled here"),
    ("tracing.spanNameLimit", "it has no replacement"),
    ("tracing.jaeger", "use `tracing.otlp`"),
    ("tracing.zipkin", "use `tracing.otlp`"),
    ("tracing.datadog", "use `tracing.otlp`"),
    ("tracing.instana", "use `tracing.otlp`"),
    ("tracing.haystack", "use `tracing.otlp`"),
    ("tracing.elastic", "use `tracing.otlp`"),
];

/// Deprecated options, which still work.
const DEPRECATED: [(&str, &str); 6] = [
    ("core.defaultRuleSyntax", "write rules in v3 syntax"),
    ("experimental.kubernetesGateway", "the provider no longer needs to be enabled here"),
    ("experimental.kubernetesIngressNGINX", "the provider no longer needs to be enabled here"),
    ("tracing.globalAttributes", "use `tracing.resourceAttributes`"),
    ("providers.kubernetesGateway.labelSelector", "use `gatewayClass`"),
    ("providers.kubernetesIngress.disableIngressClassLookup", "use `disableClusterScopeResources`"),
];

/// The values of `log.level`.
const LEVELS: [&str; 7] = ["TRACE", "DEBUG", "INFO", "WARN", "ERROR", "FATAL", "PANIC"];

/// The values of a certificate resolver's `keyType`, which is case-insensitive.
const KEY_TYPES: [&str; 8] =
    ["EC256", "EC384", "P256", "P384", "RSA2048", "RSA3072", "RSA4096", "RSA8192"];

/// Errors for the removed options that a document has.
pub(super) fn removed(document: &Document) -> Vec<Error> {
    let found = REMOVED.iter().filter_map(|(path, instead)| {
        let node = find(&document.root, path)?;
        let message = format!("the option has been removed: {instead}");
        let error = Error::of_source(&document.source, node.position, message);
        Some(Error { path: (*path).to_owned(), ..error })
    });
    found.collect()
}

/// Warnings about the deprecated options in a document.
pub(super) fn deprecated(document: &Document) -> Vec<String> {
    let found = DEPRECATED.iter().filter(|(path, _)| find(&document.root, path).is_some());
    found.map(|(path, instead)| format!("`{path}` is deprecated: {instead}")).collect()
}

/// Errors for top-level keys that belong to neither the startup nor the dynamic configuration, and for a second document. A file
/// may hold both configurations, so neither decoder rejects unknown top-level keys. Keys that begin with `x-` are for anchors, as
/// in Compose files.
pub fn unknown(document: &Document) -> Vec<Error> {
    let entries = document.root.entries().unwrap_or_default().iter();
    let found = entries.filter_map(|entry| unknown_key(document, entry));
    let second = document.second.map(|position| {
        let message = "a second document begins here: only the first one of a file is read";
        Error::of_source(&document.source, position, message)
    });
    found.chain(second).collect()
}

/// Those of [`unknown`] that a running proxy reports. Programs such as `JupyterHub` keep their own data in the file, so a key counts
/// only if it resembles an option, belongs one level lower, or the file has nothing else.
pub fn misplaced(document: &Document) -> Vec<Error> {
    const KINDS: [&str; 7] = [
        "routers",
        "services",
        "middlewares",
        "serversTransports",
        "certificates",
        "options",
        "stores",
    ];
    let entries = document.root.entries().unwrap_or_default();
    let has_options =
        entries.iter().any(|entry| foreign::<Configuration>(document, entry).is_none());
    let is_data = |error: &Error| {
        let mut here = entries.iter().filter(|entry| {
            (entry.position.line, entry.position.column) == (error.line, error.column)
        });
        error.hint.is_none() && here.any(|entry| decode::nearest(&entry.key, &KINDS).is_none())
    };
    unknown(document).into_iter().filter(|error| !(has_options && is_data(error))).collect()
}

/// The names of what the sections of [`unknown`] were probably meant to define: routers, entry points and providers.
/// Sections for anchors or for other programs contribute only their own name.
pub fn ignored_names(document: &Document) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for entry in document.root.entries().unwrap_or_default() {
        let Some(Error { hint, .. }) = unknown_key(document, entry) else { continue };
        let is_misspelled = hint.is_some() || decode::nearest(&entry.key, &["routers"]).is_some();
        let section = entry.node.get("routers").or(is_misspelled.then_some(&entry.node));
        let members = section.and_then(Node::entries).unwrap_or_default();
        names.extend(members.iter().chain([entry]).map(|it| it.key.clone()));
        names.extend(hint.map(String::from));
    }
    names
}

fn unknown_key(document: &Document, entry: &Entry) -> Option<Error> {
    if entry.key.starts_with("x-") {
        return None;
    }
    let dynamic = foreign::<Configuration>(document, entry)?;
    let startup = foreign::<Startup>(document, entry)?;
    let message = format!("`{}` is not an option, and is ignored", entry.key);
    let hint = startup.hint.or(dynamic.hint);
    Some(Error { hint, ..Error::of_source(&document.source, entry.position, message) })
}

/// Errors for dynamic configuration in a startup file, unless the file provider reads that, too.
pub(super) fn unserved(document: &Document, startup: &Startup, path: &Path) -> Vec<Error> {
    let plain = |path: &'_ Path| machine::absolute(path).unwrap_or_default();
    let read = startup.providers.file.as_ref().is_some_and(|file| {
        let (path, directory) = (plain(path), plain(Path::new(&file.directory)));
        plain(Path::new(&file.filename)) == path
            || !file.directory.is_empty() && path.starts_with(directory)
    });
    let entries = document.root.entries().unwrap_or_default().iter();
    let sections = entries.filter(|entry| {
        !read
            && entry.node.entries().is_some_and(|inner| !inner.is_empty())
            && ["http", "tcp", "udp", "tls"].iter().any(|it| it.eq_ignore_ascii_case(&entry.key))
    });
    let error = |entry: &Entry| {
        let message = format!(
            "`{}` is dynamic configuration, and nothing reads it here: put it into a file that `providers.file` names",
            entry.key
        );
        Error::of_source(&document.source, entry.position, message)
    };
    sections.map(error).collect()
}

/// The error for a top-level key that is not a field of `T`.
fn foreign<T: DeserializeOwned>(document: &Document, entry: &Entry) -> Option<Error> {
    let Entry { key, position, .. } = entry;
    let alone = Entry { key: key.clone(), position: *position, node: Node::default() };
    let root = Node::new(Value::Map(vec![alone]), *position);
    decode::part::<T>(document, &root, "", Root::Strict).err()
}

/// Whether a document sets any startup option.
pub fn is_startup(document: &Document) -> bool {
    let mut entries = document.root.entries().unwrap_or_default().iter();
    entries.any(|entry| {
        !matches!(entry.node.value, Value::Null) && foreign::<Startup>(document, entry).is_none()
    })
}

/// Errors for sections with a null value. They count as absent, whereas `{}` would enable them.
pub(super) fn without_value(document: &Document) -> Vec<Error> {
    let mut found = Vec::new();
    add_without_value(document, &document.root, "", &mut found);
    found
}

fn add_without_value(document: &Document, node: &Node, keys: &str, found: &mut Vec<Error>) {
    let has_names =
        ["entryPoints", "certificatesResolvers"].iter().any(|it| it.eq_ignore_ascii_case(keys));
    for Entry { key, position, node } in node.entries().unwrap_or_default() {
        let inside = match keys {
            "" => key.clone(),
            _ if has_names => keys.to_owned(),
            _ => format!("{keys}.{key}"),
        };
        match &node.value {
            Value::Null if has_names || may_be_empty(&inside) => {
                let message = format!(
                    "`{key}` has no value, and no effect: write `{key}: {{}}` for its defaults"
                );
                found.push(Error::of_source(&document.source, *position, message));
            }
            Value::Map(_) => add_without_value(document, node, &inside, found),
            Value::Null | Value::Scalar(_) | Value::List(_) => {}
        }
    }
}

fn find<'a>(root: &'a Node, path: &str) -> Option<&'a Node> {
    path.split('.').try_fold(root, |node, key| node.get(key))
}

/// Warnings about options that have no effect, but do not prevent a start.
pub(super) fn ineffective(startup: &Startup) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(log) = &startup.log
        && !log.level.is_empty()
        && !LEVELS.contains(&log.level.to_ascii_uppercase().as_str())
    {
        warnings.push(format!(
            "log.level: `{}` is not one of {}: ERROR is used",
            log.level,
            LEVELS.join(", ")
        ));
    }
    for (name, resolver) in &startup.certificates_resolvers {
        if let Some(acme) = &resolver.acme
            && !acme.key_type.is_empty()
            && !KEY_TYPES.contains(&acme.key_type.to_ascii_uppercase().as_str())
        {
            warnings.push(format!(
                "certificatesResolvers.{name}.acme.keyType: `{}` is not one of {}: RSA4096 is used",
                acme.key_type,
                KEY_TYPES.join(", ")
            ));
        }
    }
    let docker = startup.providers.docker.as_ref().filter(|_| startup.cluster.is_some());
    if docker.is_some_and(|it| it.local_first && it.runs_on != RunsOn::EachPeer) {
        let what = "providers.docker.localFirst: has no effect without `runsOn: eachPeer`";
        warnings.push(what.to_owned());
    }
    let has_identity = startup.spiffe.is_some();
    if startup.servers_transport.spiffe.is_some() && !has_identity {
        let what = "serversTransport.spiffe: has no effect without `spiffe.workloadAPIAddr`";
        warnings.push(what.to_owned());
    }
    let tcp = startup.tcp_servers_transport.tls.as_ref();
    if tcp.is_some_and(|tls| tls.spiffe.is_some()) && !has_identity {
        warnings.push(
            "tcpServersTransport.tls.spiffe: without `spiffe.workloadAPIAddr` no server with TLS can be \
             reached"
                .to_owned(),
        );
    }
    for (name, entry_point) in &startup.entry_points {
        if entry_point.http3.is_some() && entry_point.is_udp() {
            warnings
                .push(format!("entryPoints.{name}.http3: has no effect on an entry point for UDP"));
        }
        let redirections = entry_point.http.redirections.as_ref();
        let Some(to) = redirections.and_then(|all| all.entry_point.as_ref()) else { continue };
        let port = to.to.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
        if !port && !startup.entry_points.contains_key(&to.to) {
            warnings.push(format!(
                "entryPoints.{name}.http.redirections.entryPoint: 'to' entry point field references a non-existing \
                 entry point: {}",
                to.to
            ));
        }
    }
    warnings
}

/// Errors for invalid values and combinations.
pub(super) fn refused(startup: &Startup) -> Vec<String> {
    let mut problems = Vec::new();
    entry_points(startup, &mut problems);
    resolvers(startup, &mut problems);
    super::certificate_exports::check(&startup.certificate_exports, &mut problems);
    providers(startup, &mut problems);
    observability(startup, &mut problems);
    api(startup, &mut problems);
    cluster(startup, &mut problems);
    if let Some(core) = &startup.core
        && !matches!(core.default_rule_syntax.to_ascii_lowercase().as_str(), "" | "v2" | "v3")
    {
        let syntax = &core.default_rule_syntax;
        problems.push(format!("core.defaultRuleSyntax: `{syntax}` is neither `v2` nor `v3`"));
    }
    problems
}

fn entry_points(startup: &Startup, problems: &mut Vec<String>) {
    for (name, entry_point) in &startup.entry_points {
        let address = &entry_point.address;
        let (socket, protocol) = address.split_once('/').unwrap_or((address, "tcp"));
        if !matches!(protocol.to_ascii_lowercase().as_str(), "tcp" | "udp") {
            problems.push(format!(
                "entryPoints.{name}.address: invalid protocol: {protocol}: write `/tcp` or `/udp`"
            ));
        }
        if protocol.eq_ignore_ascii_case("udp") && entry_point.udp.timeout.positive().is_none() {
            problems.push(format!("entryPoints.{name}.udp.timeout: should be greater than zero"));
        }
        let from = entry_point.proxy_protocol.as_ref();
        if protocol.eq_ignore_ascii_case("tcp")
            && from.is_some_and(|from| !from.insecure && from.trusted_ips.is_empty())
        {
            problems.push(format!(
                "entryPoints.{name}.proxyProtocol: no trusted IPs provided: set `trustedIPs`"
            ));
        }
        let port = socket.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        if port.is_none() {
            problems.push(format!(
                "entryPoints.{name}.address: `{address}` has no port up to 65535: write `[host]:port`"
            ));
        }
    }
}

fn resolvers(startup: &Startup, problems: &mut Vec<String>) {
    for (name, resolver) in &startup.certificates_resolvers {
        let path = format!("certificatesResolvers.{name}");
        if resolver.acme.is_some() && resolver.tailscale.is_some() {
            problems.push(format!("{path}: `acme` and `tailscale` are mutually exclusive"));
        }
        if resolver.acme.as_ref().is_some_and(|acme| acme.storage.is_empty()) {
            problems.push(format!("{path}.acme.storage: cannot be empty"));
        }
        if let Some(local) = &resolver.local_ca {
            let others = [resolver.acme.is_some(), resolver.distributed_acme.is_some()];
            if others.contains(&true) || resolver.tailscale.is_some() {
                problems.push(format!("{path}: `localCA` needs a resolver of its own"));
            }
            problems.extend(local.check().err().map(|error| format!("{path}.localCA: {error}")));
            on_demand(startup, &format!("{path}.localCA"), local.on_demand.as_ref(), problems);
        }
        let Some(acme) = &resolver.acme else { continue };
        if resolver.distributed_acme.is_some() {
            problems.push(format!("{path}: `acme` and `distributedAcme` are mutually exclusive"));
        }
        if acme.uses_own_dns() && startup.cluster.as_ref().is_none_or(|it| it.dns.is_none()) {
            problems.push(format!(
                "{path}.acme.dnsChallenge: the provider `pontoon` needs `cluster.dns`"
            ));
        }
        if acme.has_empty_fallback() {
            problems.push(format!("{path}.acme.fallbacks: each entry needs `caServer`"));
        }
        on_demand(startup, &format!("{path}.acme"), acme.on_demand.as_ref(), problems);
    }
}

fn on_demand(
    startup: &Startup,
    path: &str,
    options: Option<&pontoon_acme::options::OnDemand>,
    problems: &mut Vec<String>,
) {
    let Some(options) = options else { return };
    if let Err(error) = pontoon_acme::on_demand::check(options) {
        problems.push(format!("{path}: {error}"));
    }
    if options.allow_list && startup.cluster.is_none() {
        problems.push(format!(
            "{path}.onDemand.allowList: needs `cluster.dataDir`, where the list is stored"
        ));
    }
}

fn providers(startup: &Startup, problems: &mut Vec<String>) {
    let providers = &startup.providers;
    let gate = startup.experimental.as_ref().is_some_and(|experimental| experimental.knative);
    if providers.knative.is_some() && !gate {
        problems.push("providers.knative: needs `experimental.knative`".to_owned());
    }
    for name in &providers.precedence {
        let base = name.split_once('-').map_or(name.as_str(), |(base, _)| base);
        let plugin = base == "plugin" || name.starts_with("plugin-");
        if !PRECEDENCE.contains(&base) && !plugin {
            problems.push(format!("providers.precedence: unknown provider `{name}`"));
        }
    }
    kubernetes(providers, problems);
    if let Some(file) = &providers.file
        && file.filename.is_empty()
        && file.directory.is_empty()
    {
        problems.push("providers.file: one of `filename` and `directory` is required".to_owned());
    }
}

/// Options of the providers for Kubernetes that exclude each other.
fn kubernetes(providers: &Providers, problems: &mut Vec<String>) {
    let mut exclude = |both: bool, provider: &str, one: &str, other: &str| {
        if both {
            let problem = format!("`{one}` and `{other}` are mutually exclusive");
            problems.push(format!("providers.{provider}: {problem}"));
        }
    };
    if let Some(nginx) = &providers.kubernetes_ingress_nginx {
        let name = "kubernetesIngressNGINX";
        let both = !nginx.watch_namespace.is_empty() && !nginx.watch_namespace_selector.is_empty();
        exclude(both, name, "watchNamespace", "watchNamespaceSelector");
        let both = nginx.disable_non_tls_routers && !nginx.http_entry_point.is_empty();
        exclude(both, name, "disableNonTLSRouters", "httpEntryPoint");
    }
    if let Some(ingress) = &providers.kubernetes_ingress
        && ingress.report_node_internal_ips
    {
        let (name, option) = ("kubernetesIngress", "reportNodeInternalIPs");
        exclude(ingress.ingress_endpoint.is_some(), name, option, "ingressEndpoint");
        let blind = ingress.disable_cluster_scope_resources;
        exclude(blind, name, option, "disableClusterScopeResources");
    }
    if let Some(gateway) = &providers.kubernetes_gateway {
        let both = !gateway.gateway_class.is_empty() && !gateway.label_selector.is_empty();
        exclude(both, "kubernetesGateway", "gatewayClass", "labelSelector");
        if gateway.gateways.iter().any(|one| one.name.is_empty() || one.namespace.is_empty()) {
            let problem = "each needs `name` and `namespace`";
            problems.push(format!("providers.kubernetesGateway.gateways: {problem}"));
        }
    }
}

fn observability(startup: &Startup, problems: &mut Vec<String>) {
    let log = startup.log.as_ref().and_then(|log| log.otlp.as_ref());
    let access_log = startup.access_log.as_ref().and_then(|log| log.otlp.as_ref());
    let tracing = startup.tracing.as_ref().and_then(|tracing| tracing.otlp.as_ref());
    let gate = startup.experimental.as_ref().is_some_and(|experimental| experimental.otlp_logs);
    for (path, otlp) in [("log.otlp", log), ("accessLog.otlp", access_log)] {
        if otlp.is_some() && !gate {
            problems.push(format!("{path}: needs `experimental.otlpLogs`"));
        }
    }
    let metrics = startup.metrics.as_ref().and_then(|metrics| metrics.otlp.as_ref());
    for (path, grpc) in [
        ("log.otlp.grpc", log.and_then(|otlp| otlp.grpc.as_ref())),
        ("accessLog.otlp.grpc", access_log.and_then(|otlp| otlp.grpc.as_ref())),
        ("tracing.otlp.grpc", tracing.and_then(|otlp| otlp.grpc.as_ref())),
        ("metrics.otlp.grpc", metrics.and_then(|otlp| otlp.grpc.as_ref())),
    ] {
        if grpc.is_some_and(|grpc: &OtlpGrpc| grpc.insecure && grpc.tls.is_some()) {
            problems.push(format!("{path}: `tls` and `insecure` are mutually exclusive"));
        }
    }
}

fn api(startup: &Startup, problems: &mut Vec<String>) {
    let Some(api) = &startup.api else { return };
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"/_.:~-".contains(&byte);
    if !api.base_path.starts_with('/') || !api.base_path.bytes().all(allowed) {
        problems.push(format!(
            "api.basePath: `{}` must begin with `/` and hold only letters, digits and `/_.:~-`",
            api.base_path
        ));
    }
    // A cluster can keep tokens itself.
    if api.writable == Some(true)
        && api.token_file.is_empty()
        && api.login.is_none()
        && startup.cluster.is_none()
    {
        problems.push("api.writable: needs `api.tokenFile`".to_owned());
    }
}

fn cluster(startup: &Startup, problems: &mut Vec<String>) {
    let Some(cluster) = &startup.cluster else { return };
    if cluster.data_dir.is_empty() {
        problems.push("cluster.dataDir: is required".to_owned());
    }
    cluster.check_features(problems);
    let is_alone = cluster.is_alone();
    let has_own = is_alone || machine::path(cluster.own_secret()).is_file();
    let none = cluster.secret.is_empty() && cluster.secret_file.is_empty();
    if if none { !has_own } else { cluster.secret.is_empty() == cluster.secret_file.is_empty() } {
        problems.push("cluster: exactly one of `secret` and `secretFile` is required".to_owned());
    }
    if !cluster.initial_peers.is_empty() && !cluster.join.is_empty() {
        problems.push("cluster: `initialPeers` and `join` are mutually exclusive".to_owned());
    }
    let set = &cluster.stateful_set;
    if !set.is_empty() && set.split('/').filter(|part| !part.is_empty()).count() != 2 {
        problems.push(format!("cluster.statefulSet: `{set}` is not of the form NAMESPACE/NAME"));
    }
    let address = cluster.advertised(&cluster.name);
    // Without a name it is the machine's, which `initialPeers` may have.
    let is_named = !cluster.name.is_empty() || cluster.initial_peers.is_empty();
    if !is_alone && !Cluster::is_reachable(address) && (is_named || !cluster.advertise.is_empty()) {
        let subject =
            if address.is_empty() { "this peer".to_owned() } else { format!("`{address}`") };
        problems.push(format!(
            "cluster.advertise: {subject} is not reachable by other peers: set it to \
             `host:port`, or name this peer in `initialPeers`"
        ));
    }
    for (key, value) in [
        ("heartbeatInterval", Some(cluster.heartbeat_interval)),
        ("electionTimeout", cluster.election_timeout),
        ("requestTimeout", Some(cluster.request_timeout)),
        ("syncInterval", Some(cluster.sync_interval)),
    ] {
        if value.is_some_and(|value| value.positive().is_none()) {
            problems.push(format!("cluster.{key}: must be longer than 0"));
        }
    }
    if cluster.election_timeout.is_some_and(|timeout| timeout <= cluster.heartbeat_interval) {
        problems
            .push("cluster.electionTimeout: must be longer than `heartbeatInterval`".to_owned());
    }
    if cluster.snapshot_threshold == 0 {
        problems.push("cluster.snapshotThreshold: must be more than 0".to_owned());
    }
}
