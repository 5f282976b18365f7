//! `providers.consul`, `consulCatalog`, `nomad` and `ecs` before servers of the tests' own, which answer as the interfaces
//! are documented and as Consul 1.8 was recorded.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::support::h1::{Head, Reader, Stream};
use crate::support::running::{Running, eventually};
use crate::support::shown::until_shown;
use crate::support::tls::{client_verifier, server_builder};

/// A server that has what it is told. Who asks for something newer than an index waits for it.
#[derive(Clone)]
struct Server {
    address: String,
    has: Arc<watch::Sender<Has>>,
    asked: Arc<Mutex<Vec<Asked>>>,
}

#[derive(Default)]
struct Has {
    index: u64,
    /// By path, or by the name of a call.
    answers: BTreeMap<String, Value>,
    /// How often a call is refused as one too many, by its name.
    throttled: BTreeMap<String, usize>,
    /// Consul says that its ACLs have left something out.
    filters: bool,
}

impl Has {
    /// Status and body for what is asked for at `path`.
    fn answer(&mut self, path: &str) -> (&'static str, String) {
        if let Some(left) = self.throttled.get_mut(path).filter(|left| **left > 0) {
            *left -= 1;
            let told = json!({"__type": "ThrottlingException", "message": "Rate exceeded"});
            return ("400 Bad Request", told.to_string());
        }
        match self.answers.get(path) {
            Some(Value::String(text)) => ("200 OK", text.clone()),
            Some(answer) => ("200 OK", answer.to_string()),
            None => ("404 Not Found", String::new()),
        }
    }
}

#[derive(Clone)]
struct Asked {
    /// Path and query, or the name of a call with its input.
    what: String,
    head: Head,
}

impl Server {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let has = Has { index: 7, ..Has::default() };
        let server =
            Self { address, has: Arc::new(watch::Sender::new(has)), asked: Arc::default() };
        let accepting = server.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        });
        server
    }

    /// Has this from now on, and tells who waits for a change.
    fn has(&self, what: &str, answer: Value) {
        self.has.send_modify(|has| {
            has.index += 1;
            has.answers.insert(what.to_owned(), answer);
        });
    }

    /// What was asked for and holds `part`.
    fn asked(&self, part: &str) -> Vec<Asked> {
        let asked = self.asked.lock().unwrap();
        asked.iter().filter(|one| one.what.contains(part)).cloned().collect()
    }

    async fn serve<S: Stream>(self, stream: S) {
        let mut reader = Reader::new(stream);
        while let Ok(Some(head)) = reader.head().await {
            let input = reader.body(&head, false).await.unwrap().bytes;
            let input = String::from_utf8_lossy(&input).into_owned();
            let target = head.start.split(' ').nth(1).unwrap_or_default().to_owned();
            let (mut path, query) = target.split_once('?').unwrap_or((&target, ""));
            let mut what = target.clone();
            // Calls of AWS have their names elsewhere.
            let call = head.get("x-amz-target").unwrap_or_default();
            if let Some((_, call)) = call.split_once('.') {
                path = call;
                what = format!("{call} {input}");
            } else if let Some(call) = input.strip_prefix("Action=") {
                path = call.split('&').next().unwrap_or_default();
                what.clone_from(&input);
            }
            self.asked.lock().unwrap().push(Asked { what, head: head.clone() });
            let index = query.split('&').find_map(|one| one.strip_prefix("index=")?.parse().ok());
            let mut has = self.has.subscribe();
            let newer = has.wait_for(|has| index.is_none_or(|index: u64| has.index > index));
            drop(timeout(Duration::from_secs(5), newer).await);
            let (mut index, mut filters, mut answer) = Default::default();
            self.has.send_if_modified(|has| {
                (index, filters, answer) = (has.index, has.filters, has.answer(path));
                false
            });
            let (status, body) = answer;
            let answer = format!(
                "HTTP/1.1 {status}\r\nX-Consul-Index: {index}\r\nX-Consul-Results-Filtered-By-ACLs: {filters}\r\n\
                 Content-Length: {}\r\n\r\n{body}",
                body.len()
            );
            if reader.stream.write_all(answer.as_bytes()).await.is_err() {
                return;
            }
        }
    }
}

async fn running_with(providers: &str, environment: &[(&str, &str)]) -> Running {
    let startup = format!(
        "
entryPoints:
  web: {{address: '127.0.0.1:0'}}
  traefik: {{address: '127.0.0.1:0'}}
api: {{insecure: true}}
log: {{level: INFO}}
providers:
  providersThrottleDuration: 20ms
  {providers}
"
    );
    Running::start_with(Running::prepare(&startup, &[]), environment).await
}

async fn running(providers: &str) -> Running {
    running_with(providers, &[]).await
}

fn keys(all: &[(&str, &str)]) -> Value {
    let one = |(key, value): &(&str, &str)| json!({"Key": key, "Value": STANDARD.encode(value)});
    all.iter().map(one).collect()
}

/// Keys of a router.
const ROUTER: [(&str, &str); 2] = [
    ("traefik/http/routers/r/rule", "Path(`/`)"),
    ("traefik/http/routers/r/service", "noop@internal"),
];

/// `endpoints`, `rootKey`, `token`, `namespaces`: a query that waits tells of changes.
#[tokio::test]
async fn keys_in_consul_are_watched() {
    let server = Server::start().await;
    let path = "/v1/kv/my/edge";
    let rule = |path: &str| {
        keys(&[
            ("my/edge/http/routers/r/rule", path),
            ("my/edge/http/routers/r/service", "noop@internal"),
        ])
    };
    server.has(path, rule("Path(`/first`)"));
    let options = format!("endpoints: ['{}'], rootKey: my/edge, token: top-secret", server.address);
    let running = running(&format!("consul: {{{options}, namespaces: [one, two]}}")).await;
    let both = |rule: &str| json!({"r@consul-one": rule, "r@consul-two": rule});
    until_shown(&running, &both("Path(`/first`)")).await;
    server.has(path, rule("Path(`/second`)"));
    until_shown(&running, &both("Path(`/second`)")).await;
    let asked = server.asked("ns=one");
    assert!(asked[0].what.starts_with("/v1/kv/my/edge?recurse&ns=one"), "{}", asked[0].what);
    assert!(asked.iter().skip(1).all(|one| one.what.contains("&index=")), "it never polls");
    assert_eq!(asked[0].head.get("x-consul-token").as_deref(), Some("top-secret"));
    assert!(!running.output().contains("top-secret"));
}

/// As Consul 1.8 lists an instance of `web` with these tags.
fn instance(id: &str, port: u16, tags: &[&str], status: &str) -> Value {
    json!({
        "Node": {"ID": "5d6b", "Node": "n1", "Address": "127.0.0.1", "Datacenter": "dc1"},
        "Service": {"ID": id, "Service": "web", "Tags": tags, "Address": "", "Port": port},
        "Checks": [{"Node": "n1", "CheckID": "serfHealth", "Status": "passing"},
                   {"Node": "n1", "CheckID": format!("service:{id}"), "Status": status}],
    })
}

async fn consul(tags: &[&str], status: &str) -> Server {
    let server = Server::start().await;
    server.has("/v1/health/state/any", json!([]));
    server.has("/v1/health/service/web", json!([instance("a", 81, tags, status)]));
    server.has("/v1/catalog/services", json!({"web": tags}));
    server
}

#[tokio::test]
async fn options_say_which_services_of_consul_are_used_and_how() {
    let server = consul(&["blue", "edge.http.routers.r.rule=Path(`/tag`)"], "warning").await;
    let service = |name: &str, rule: &str| json!({format!("{name}@consulcatalog"): rule, "service web@consulcatalog": ["http://127.0.0.1:81"]});
    for (options, expected) in [
        ("", service("web", "Host(`web`)")),
        ("prefix: edge", service("r", "Path(`/tag`)")),
        ("defaultRule: 'Path(`/{{ .Name }}`)'", service("web", "Path(`/web`)")),
        ("exposedByDefault: false", json!({})),
        ("constraints: '!Tag(`blue`)'", json!({})),
        ("strictChecks: [passing]", json!({})),
    ] {
        let endpoint = format!("endpoint: {{address: '{}'}}", server.address);
        let running = running(&format!("consulCatalog: {{{endpoint}, {options}}}")).await;
        eventually("a look", || async {
            running.output().contains("configuration published").then_some(())
        })
        .await;
        until_shown(&running, &expected).await;
    }
}

/// `refreshInterval`, `watch`, and what is sent with each query.
#[tokio::test]
async fn the_catalogue_of_consul_is_looked_at_again() {
    let endpoint = "scheme: http, datacenter: dc7, token: top-secret, endpointWaitTime: 3s, \
                    httpAuth: {username: ann, password: other-secret}";
    for (options, watches) in
        [("refreshInterval: 50ms", false), ("refreshInterval: 1h, watch: true", true)]
    {
        let server = consul(&[], "passing").await;
        let endpoint = format!("endpoint: {{address: '{}', {endpoint}}}", server.address);
        let flags = "stale: true, cache: true, requireConsistent: true";
        let running = running(&format!("consulCatalog: {{{endpoint}, {flags}, {options}}}")).await;
        let service = |urls: &[&str]| json!({"web@consulcatalog": "Host(`web`)", "service web@consulcatalog": urls});
        until_shown(&running, &service(&["http://127.0.0.1:81"])).await;
        let both = json!([instance("a", 81, &[], "passing"), instance("b", 82, &[], "passing")]);
        server.has("/v1/health/service/web", both);
        until_shown(&running, &service(&["http://127.0.0.1:81", "http://127.0.0.1:82"])).await;
        let sick = json!([instance("a", 81, &[], "critical"), instance("b", 82, &[], "passing")]);
        server.has("/v1/health/service/web", sick);
        until_shown(&running, &service(&["http://127.0.0.1:82"])).await;
        let asked = server.asked("/v1/health/service/web");
        for part in ["dc=dc7", "stale", "cached", "consistent"] {
            assert!(asked.iter().all(|one| one.what.contains(part)), "{}", asked[0].what);
        }
        let sent = |name: &str| asked[0].head.get(name).unwrap_or_default();
        assert_eq!(
            (&*sent("x-consul-token"), &*sent("authorization")),
            ("top-secret", "Basic YW5uOm90aGVyLXNlY3JldA==")
        );
        assert_eq!(!server.asked("&wait=3000ms").is_empty(), watches);
        assert!(!running.output().contains("secret"));
    }
}

/// Where no option says it, address, token and password are those of Consul's own clients. The agent is at a socket.
#[tokio::test]
async fn consul_is_reached_as_its_environment_says() {
    let server = consul(&[], "passing").await;
    let neighbour = ("traefik2/http/routers/x/rule", "x");
    server.has("/v1/kv/traefik", keys(&[ROUTER[0], ROUTER[1], neighbour]));
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("consul.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    let accepting = server.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(accepting.clone().serve(stream));
        }
    });
    let address = format!("unix://{}", socket.display());
    let environment = [
        ("CONSUL_HTTP_ADDR", &*address),
        ("CONSUL_HTTP_TOKEN", "top-secret"),
        ("CONSUL_HTTP_AUTH", "ann:secret"),
    ];
    let running = running_with("consul: {}\n  consulCatalog: {}", &environment).await;
    let expected = json!({"r@consul": "Path(`/`)", "web@consulcatalog": "Host(`web`)",
        "service web@consulcatalog": ["http://127.0.0.1:81"]});
    until_shown(&running, &expected).await;
    for asked in server.asked("/v1/") {
        let sent = |name: &str| asked.head.get(name).unwrap_or_default();
        let sent = (sent("x-consul-token"), sent("authorization"));
        assert_eq!(sent, ("top-secret".to_owned(), "Basic YW5uOnNlY3JldA==".to_owned()));
    }
}

/// A token that was taken back, or that may read nothing, once took all routes away without a word.
#[tokio::test]
async fn what_consul_hides_is_not_gone() {
    let server = consul(&[], "passing").await;
    server.has("/v1/kv/traefik", keys(&ROUTER));
    let options = format!(
        "consul: {{endpoints: ['{0}']}}\n  consulCatalog: {{endpoint: {{address: '{0}'}}, refreshInterval: 50ms}}",
        server.address
    );
    let running = running(&format!("deletionGracePeriod: 1s\n  {options}")).await;
    let expected = json!({"r@consul": "Path(`/`)", "web@consulcatalog": "Host(`web`)",
        "service web@consulcatalog": ["http://127.0.0.1:81"]});
    until_shown(&running, &expected).await;
    server.has.send_modify(|has| has.filters = true);
    server.has("/v1/kv/traefik", json!([]));
    server.has("/v1/health/service/web", json!([]));
    for path in ["/v1/kv/traefik?recurse", "/v1/health/service"] {
        running.logged(&format!("{path}: the agent's ACLs hide all")).await;
    }
    server.has("/v1/catalog/services", json!({}));
    running.logged("/v1/catalog/services: the agent's ACLs hide all").await;
    until_shown(&running, &expected).await;
    server.has.send_modify(|has| has.filters = false);
    running.logged("the grace period has ended").await;
    until_shown(&running, &json!({})).await;
}

/// `connectAware`, `connectByDefault`, `serviceName`: servers are asked for in Connect, and reached with our certificate.
#[tokio::test]
async fn services_in_connect_are_reached_as_one_of_them() {
    let server = consul(&[], "passing").await;
    server.has("/v1/health/connect/web", json!([instance("proxy", 443, &[], "passing")]));
    let made = rcgen::generate_simple_self_signed(["web".to_owned()]).unwrap();
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let roots = json!({"TrustDomain": "1.consul", "Roots": [{"RootCert": certificate}]});
    server.has("/v1/agent/connect/ca/roots", roots);
    server.has(
        "/v1/agent/connect/ca/leaf/edge",
        json!({"CertPEM": certificate, "PrivateKeyPEM": key}),
    );
    let endpoint = format!("endpoint: {{address: '{}'}}", server.address);
    let aware = "connectAware: true, serviceName: edge";
    let service =
        |url: &str| json!({"web@consulcatalog": "Host(`web`)", "service web@consulcatalog": [url]});
    for (options, expected) in [
        (aware.to_owned(), service("http://127.0.0.1:81")),
        (format!("{aware}, connectByDefault: true"), service("https://127.0.0.1:443")),
        ("connectByDefault: true".to_owned(), json!({})),
    ] {
        let running = running(&format!("consulCatalog: {{{endpoint}, {options}}}")).await;
        eventually("a look", || async {
            running.output().contains("configuration published").then_some(())
        })
        .await;
        until_shown(&running, &expected).await;
        assert!(!running.output().contains("PRIVATE"));
    }
    assert!(!server.asked("/v1/agent/connect/ca/leaf/edge").is_empty(), "`serviceName`");
}

/// `namespaces`: each is a provider of its own.
#[tokio::test]
async fn namespaces_are_providers_of_their_own() {
    let server = consul(&[], "passing").await;
    let endpoint = format!("endpoint: {{address: '{}'}}", server.address);
    let catalog = running(&format!("consulCatalog: {{{endpoint}, namespaces: [one]}}")).await;
    let expected = json!({"web@consulcatalog-one": "Host(`web`)", "service web@consulcatalog-one": ["http://127.0.0.1:81"]});
    until_shown(&catalog, &expected).await;
    assert_eq!(server.asked("ns=one").len(), server.asked("").len());
    let server = nomad(&[]).await;
    let endpoint = format!("endpoint: {{address: 'http://{}'}}", server.address);
    let nomad = running(&format!("nomad: {{{endpoint}, namespaces: [one]}}")).await;
    let expected = json!({"web@nomad-one": "Host(`web`)", "service web@nomad-one": ["http://127.0.0.1:20081"]});
    until_shown(&nomad, &expected).await;
    assert_eq!(server.asked("namespace=one").len(), server.asked("").len());
}

/// A service as Nomad's reference shows one.
async fn nomad(tags: &[&str]) -> Server {
    let server = Server::start().await;
    server.has("/v1/service/web", json!([registration(20081, tags)]));
    server.has("/v1/jobs", json!([{"ID": "shop", "Name": "shop", "Status": "running"}]));
    let group = json!({"Name": "g", "Count": 0, "Scaling": {"Enabled": true, "Min": 0, "Max": 3},
        "Services": [{"Name": "asleep", "Provider": "nomad", "Tags": []}], "Tasks": [{"Name": "t", "Services": null}]});
    server.has("/v1/job/shop", json!({"ID": "shop", "Name": "shop", "TaskGroups": [group]}));
    server.has(
        "/v1/services",
        json!([{"Namespace": "default", "Services": [{"ServiceName": "web", "Tags": tags}]}]),
    );
    server
}

fn registration(port: u16, tags: &[&str]) -> Value {
    json!({
        "ID": format!("_nomad-task-{port}-group-g-web-http"), "ServiceName": "web", "Namespace": "default",
        "NodeID": "e262ecb6", "Datacenter": "dc1", "JobID": "shop", "AllocID": "03c7270c", "Tags": tags,
        "Address": "127.0.0.1", "Port": port, "CreateIndex": 5, "ModifyIndex": 9,
    })
}

#[tokio::test]
async fn options_say_which_services_of_nomad_are_used_and_how() {
    let server = nomad(&["blue", "edge.http.routers.r.rule=Path(`/tag`)"]).await;
    let service = |name: &str, rule: &str| json!({format!("{name}@nomad"): rule, "service web@nomad": ["http://127.0.0.1:20081"]});
    let mut with_empty = service("web", "Host(`web`)");
    with_empty["asleep@nomad"] = "Host(`asleep`)".into();
    with_empty["service asleep@nomad"] = json!([]);
    for (options, expected) in [
        ("", service("web", "Host(`web`)")),
        ("prefix: edge", service("r", "Path(`/tag`)")),
        ("defaultRule: 'Path(`/{{ .Name }}`)'", service("web", "Path(`/web`)")),
        ("exposedByDefault: false", json!({})),
        ("constraints: '!Tag(`blue`)'", json!({})),
        ("allowEmptyServices: true", with_empty),
    ] {
        let endpoint = format!("endpoint: {{address: 'http://{}'}}", server.address);
        let running = running(&format!("nomad: {{{endpoint}, {options}}}")).await;
        eventually("a look", || async {
            running.output().contains("configuration published").then_some(())
        })
        .await;
        until_shown(&running, &expected).await;
    }
}

/// `refreshInterval`, `watch`, `throttleDuration`, and what is sent with each query.
#[tokio::test]
async fn services_of_nomad_are_looked_at_again() {
    for (options, watches) in [
        ("refreshInterval: 50ms", false),
        ("refreshInterval: 1h, watch: true, throttleDuration: 300ms", true),
    ] {
        let server = nomad(&[]).await;
        let endpoint = format!(
            "endpoint: {{address: 'http://{}', region: far, token: top-secret, endpointWaitTime: 3s}}",
            server.address
        );
        let running = running(&format!("nomad: {{{endpoint}, stale: true, {options}}}")).await;
        let service =
            |urls: &[&str]| json!({"web@nomad": "Host(`web`)", "service web@nomad": urls});
        until_shown(&running, &service(&["http://127.0.0.1:20081"])).await;
        let started = tokio::time::Instant::now();
        for port in [20082, 20083] {
            let looks = server.asked("/v1/service/web").len();
            server.has("/v1/service/web", json!([registration(port, &[])]));
            eventually("a look", || async {
                (server.asked("/v1/service/web").len() > looks).then_some(())
            })
            .await;
        }
        until_shown(&running, &service(&["http://127.0.0.1:20083"])).await;
        if watches {
            assert!(started.elapsed() >= Duration::from_millis(300), "{:?}", started.elapsed());
        }
        let asked = server.asked("/v1/service/web");
        assert!(asked.iter().all(|one| one.what.contains("region=far&stale")), "{}", asked[0].what);
        assert_eq!(asked[0].head.get("x-nomad-token").as_deref(), Some("top-secret"));
        assert_eq!(!server.asked("&wait=3000ms").is_empty(), watches);
        assert!(!running.output().contains("top-secret"));
    }
}

/// `tls` towards Consul and Nomad: without the authority of the server, nothing is asked.
#[tokio::test]
async fn agents_are_reached_over_tls() {
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    let folder = tempfile::tempdir().unwrap();
    crate::support::running::write_certificate(folder.path());
    let file = |name: &str| folder.path().join("tls").join(name).display().to_string();
    let (cert, key) = (file("cert.pem"), file("key.pem"));
    let certificate = CertificateDer::from_pem_file(&cert).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let verifier = client_verifier(roots).build().unwrap();
    let config = server_builder()
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![certificate], PrivateKeyDer::from_pem_file(&key).unwrap())
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let server = consul(&[], "passing").await;
    server.has("/v1/kv/traefik", json!([]));
    server.has("/v1/services", json!([]));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(server.clone().serve(stream));
            }
        }
    });
    let own = format!("cert: '{cert}', key: '{key}'");
    for (host, tls, works) in [
        ("localhost", format!("ca: '{cert}', {own}"), true),
        ("127.0.0.1", format!("insecureSkipVerify: true, {own}"), true),
        ("127.0.0.1", format!("ca: '{cert}', {own}"), false),
        ("localhost", format!("ca: '{cert}'"), false),
        ("localhost", own.clone(), false),
    ] {
        let address = format!("{host}:{port}");
        let providers = [
            format!("consul: {{endpoints: ['{address}'], tls: {{{tls}}}}}"),
            format!("consulCatalog: {{endpoint: {{address: '{address}', tls: {{{tls}}}}}}}"),
            format!("nomad: {{endpoint: {{address: 'https://{address}', tls: {{{tls}}}}}}}"),
        ];
        // Side by side, since a start waits two seconds for a source that fails.
        futures_util::future::join_all(providers.map(|provider| async move {
            let running = running(&provider).await;
            let told = if works { "configuration published" } else { "cannot watch the source" };
            eventually(&provider, || async { running.output().contains(told).then_some(()) }).await;
        }))
        .await;
    }
    let provider =
        format!("consulCatalog: {{endpoint: {{address: 'localhost:{port}', scheme: https}}}}");
    let running = running(&provider).await;
    running.logged("invalid peer certificate").await;
}

/// A cluster with one task on a machine of EC2, and one on a machine elsewhere.
async fn ecs(health: &str) -> Server {
    let server = Server::start().await;
    let task = |name: &str, port: u16| {
        json!({
            "taskArn": format!("arn:aws:ecs:eu-west-1:1:task/main/{name}0123456789abcdef"),
            "taskDefinitionArn": "arn:aws:ecs:eu-west-1:1:task-definition/web:7",
            "containerInstanceArn": format!("arn:{name}"), "group": format!("service:{name}"),
            "lastStatus": "RUNNING", "healthStatus": health,
            "containers": [{"name": "app", "networkBindings": [{"containerPort": 80, "hostPort": port}]}],
        })
    };
    server.has("ListClusters", json!({"clusterArns": ["found"]}));
    server.has("ListTasks", json!({"taskArns": ["a", "b"]}));
    server.has("DescribeTasks", json!({"tasks": [task("cloud", 32000), task("cellar", 32001)]}));
    let definition = json!({"networkMode": "bridge", "containerDefinitions":
        [{"name": "app", "dockerLabels": {"stage": "live"}, "portMappings": [{"containerPort": 80, "hostPort": 0}]}]});
    server.has("DescribeTaskDefinition", json!({"taskDefinition": definition}));
    let machine = |name: &str, id: &str| json!({"containerInstanceArn": format!("arn:{name}"), "ec2InstanceId": id});
    let machines =
        json!({"containerInstances": [machine("cloud", "i-1"), machine("cellar", "mi-1")]});
    server.has("DescribeContainerInstances", machines);
    let xml = "<DescribeInstancesResponse><reservationSet><item><instancesSet><item><instanceId>i-1</instanceId>\
               <instanceState><name>running</name></instanceState><privateIpAddress>127.0.0.1</privateIpAddress></item>\
               </instancesSet></item></reservationSet></DescribeInstancesResponse>";
    server.has("DescribeInstances", xml.into());
    let managed =
        json!({"InstanceInformationList": [{"InstanceId": "mi-1", "IPAddress": "127.0.0.9"}]});
    server.has("DescribeInstanceInformation", managed);
    server
}

#[tokio::test]
async fn options_say_which_containers_of_ecs_are_used_and_how() {
    let keys = "accessKeyID: AKIDEXAMPLE, secretAccessKey: top-secret, region: eu-west-1";
    let healthy = ecs("HEALTHY").await;
    let unknown = ecs("UNKNOWN").await;
    let one = |rule: &str| json!({"service-cloud-app@ecs": rule, "service service-cloud-app@ecs": ["http://127.0.0.1:32000"]});
    let usual = one("Host(`service-cloud-app`)");
    let mut both = usual.clone();
    both["service-cellar-app@ecs"] = "Host(`service-cellar-app`)".into();
    both["service service-cellar-app@ecs"] = json!(["http://127.0.0.9:32001"]);
    for (server, options, expected) in [
        (&unknown, "", usual.clone()),
        (&unknown, "ecsAnywhere: true", both),
        (&unknown, "healthyTasksOnly: true", json!({})),
        (&healthy, "healthyTasksOnly: true", usual),
        (&healthy, "exposedByDefault: false", json!({})),
        (&healthy, "constraints: 'Label(`stage`, `test`)'", json!({})),
        (&healthy, "defaultRule: 'Path(`/{{ .Name }}`)'", one("Path(`/service-cloud-app`)")),
    ] {
        let url = format!("http://{}", server.address);
        let provider = format!("ecs: {{{keys}, {options}}}");
        let running = running_with(&provider, &[("AWS_ENDPOINT_URL", &url)]).await;
        eventually("a look", || async {
            running.output().contains("configuration published").then_some(())
        })
        .await;
        until_shown(&running, &expected).await;
        assert!(!running.output().contains("top-secret"));
    }
    let sent = healthy.asked("ListTasks")[0].head.get("authorization").unwrap();
    assert!(sent.starts_with("AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/"), "{sent}");
    assert!(sent.contains(
        "/eu-west-1/ecs/aws4_request, SignedHeaders=content-type;host;x-amz-date;x-amz-target,"
    ));
}

/// `clusters`, `autoDiscoverClusters`, `refreshSeconds`; keys and region from what the machine says.
#[tokio::test]
async fn clusters_of_ecs_are_looked_at_again() {
    let server = ecs("HEALTHY").await;
    server.has("/latest/api/token", "t".into());
    server.has("/latest/meta-data/placement/region", "us-east-2".into());
    server.has("/latest/meta-data/iam/security-credentials/", "role".into());
    let lent = json!({"AccessKeyId": "LENT", "SecretAccessKey": "s", "Token": "session", "Expiration": "2999-01-01T00:00:00Z"});
    server.has("/latest/meta-data/iam/security-credentials/role", lent);
    let url = format!("http://{}", server.address);
    let environment = [("AWS_ENDPOINT_URL", &*url), ("AWS_EC2_METADATA_SERVICE_ENDPOINT", &*url)];
    for (options, clusters) in
        [("clusters: [one, two]", &["one", "two"][..]), ("autoDiscoverClusters: true", &["found"])]
    {
        let running =
            running_with(&format!("ecs: {{refreshSeconds: 1, {options}}}"), &environment).await;
        for cluster in clusters {
            let wanted = format!("ListTasks {{\"cluster\":\"{cluster}\"");
            // The default interval of 15 s cannot deliver that many before the deadline.
            eventually("four polls", || async { (server.asked(&wanted).len() > 3).then_some(()) })
                .await;
        }
        drop(running);
    }
    let head = &server.asked("ListTasks")[0].head;
    assert_eq!(head.get("x-amz-security-token").as_deref(), Some("session"));
    assert!(head.get("authorization").unwrap().contains("Credential=LENT/"));
    assert!(head.get("authorization").unwrap().contains("/us-east-2/ecs/"));
    assert_eq!(server.asked("DescribeTaskDefinition").len(), 2, "definitions do not change");
}

/// Each throttled call once began the whole look anew, so that a large account never came to its end.
#[tokio::test]
async fn only_a_throttled_call_is_made_again() {
    let server = ecs("HEALTHY").await;
    server.has.send_modify(|has| {
        has.throttled = [("DescribeTasks".to_owned(), 2), ("ListTasks".to_owned(), 1)].into();
    });
    let url = format!("http://{}", server.address);
    let keys = "accessKeyID: AKIDEXAMPLE, secretAccessKey: s, region: eu-west-1";
    let environment = [("AWS_ENDPOINT_URL", &*url)];
    let running = running_with(&format!("ecs: {{{keys}}}"), &environment).await;
    let expected = json!({"service-cloud-app@ecs": "Host(`service-cloud-app`)",
        "service service-cloud-app@ecs": ["http://127.0.0.1:32000"]});
    until_shown(&running, &expected).await;
    let asked = |call: &str| server.asked(call).len();
    assert_eq!((asked("ListTasks"), asked("DescribeTasks")), (2, 3));
    assert!(!running.output().contains("cannot watch"), "{}", running.output());
}

/// Keys of `~/.aws/config`, of a program, of a service account, and for roles that are taken with them.
#[tokio::test]
async fn keys_for_ecs_come_from_where_clients_of_aws_look() {
    let server = ecs("HEALTHY").await;
    for call in ["AssumeRole", "AssumeRoleWithWebIdentity"] {
        let answer = format!(
            "<{call}Response><{call}Result><Credentials><AccessKeyId>{call}</AccessKeyId><SecretAccessKey>s</SecretAccessKey>\
             <SessionToken>session</SessionToken><Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></{call}Result>\
             </{call}Response>"
        );
        server.has(if call == "AssumeRole" { call } else { "/" }, answer.into());
    }
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    let token = home.path().join("token");
    std::fs::write(&token, "of-the-pod").unwrap();
    let config = "
[default]
aws_access_key_id = OWN
aws_secret_access_key = s
[profile role]
role_arn = arn:aws:iam::1:role/reader
source_profile = default
external_id = 42
[profile program]
credential_process = echo '{\"Version\": 1, \"AccessKeyId\": \"PRINTED\", \"SecretAccessKey\": \"s\"}'
";
    std::fs::write(home.path().join(".aws/config"), config).unwrap();
    let (home, token) = (home.path().display().to_string(), token.display().to_string());
    let url = format!("http://{}", server.address);
    let base = [
        ("HOME", &*home),
        ("AWS_ENDPOINT_URL", &*url),
        ("AWS_REGION", "eu-west-1"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
    ];
    let pod = [("AWS_ROLE_ARN", "arn:pod"), ("AWS_WEB_IDENTITY_TOKEN_FILE", &*token)];
    for (more, key) in [
        (&[][..], "OWN"),
        (&[("AWS_PROFILE", "role")], "AssumeRole"),
        (&[("AWS_PROFILE", "program")], "PRINTED"),
        (&pod, "AssumeRoleWithWebIdentity"),
    ] {
        let _running = running_with("ecs: {}", &[&base[..], more].concat()).await;
        let signed = format!("Credential={key}/");
        eventually(key, || async {
            let asked = server.asked("ListTasks").pop()?;
            asked.head.get("authorization")?.contains(&signed).then_some(())
        })
        .await;
    }
    let assumed = &server.asked("Action=AssumeRole&")[0];
    assert!(assumed.what.contains("ExternalId=42"), "{}", assumed.what);
    assert!(assumed.head.get("authorization").unwrap().contains("Credential=OWN/"));
    assert_eq!(server.asked("WebIdentityToken=of%2Dthe%2Dpod").len(), 1);
}
