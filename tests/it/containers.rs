//! `providers.docker` and `providers.swarm` before an engine of the tests' own, which answers as real ones were recorded.
//! What a real engine does is in `real_peers/docker.rs`.

use std::path::Path;
use std::sync::{Arc, Mutex};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::broadcast;
use tokio_rustls::TlsAcceptor;

use crate::cluster::peers::{ALL, Peers};
use crate::support::h1::{Reader, Stream};
use crate::support::running::{Running, SOONER_THAN_DEFAULTS, echo, eventually, get, within};
use crate::support::shown::until_shown;
use crate::support::tls::{client_verifier, server_builder};

/// An engine that has what it is told, and keeps what it is asked.
#[derive(Clone)]
struct Engine {
    address: String,
    state: Arc<Mutex<State>>,
    events: broadcast::Sender<Option<Value>>,
}

#[derive(Default)]
struct State {
    /// Answers by path.
    answers: Vec<(&'static str, Value)>,
    /// Request lines, each with its `Authorization`.
    asked: Vec<(String, String)>,
    /// Nothing is answered.
    silent: bool,
}

impl Engine {
    fn new(address: String) -> Self {
        Self { address, state: Arc::default(), events: broadcast::channel(64).0 }
    }

    async fn tcp() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let engine = Self::new(listener.local_addr().unwrap().to_string());
        let accepting = engine.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        });
        engine
    }

    /// An engine at a socket.
    fn at(socket: &Path) -> Self {
        let listener = UnixListener::bind(socket).unwrap();
        let engine = Self::new(String::new());
        let accepting = engine.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        });
        engine
    }

    /// Lists these containers from now on.
    fn has(&self, path: &'static str, answer: Value) {
        let answers = &mut self.state.lock().unwrap().answers;
        answers.retain(|(known, _)| *known != path);
        answers.push((path, answer));
    }

    fn tell(&self, kind: &str, action: &str, id: &str) {
        let event = json!({"Type": kind, "Action": action, "Actor": {"ID": id, "Attributes": {}}});
        self.events.send(Some(event)).unwrap();
    }

    /// Ends the streams of events.
    fn interrupt(&self) {
        drop(self.events.send(None));
    }

    /// Lines that were asked and hold `part`.
    fn asked(&self, part: &str) -> Vec<String> {
        let state = self.state.lock().unwrap();
        let lines = state.asked.iter().map(|(line, _)| line.clone());
        lines.filter(|line| line.contains(part)).collect()
    }

    async fn serve<S: Stream>(self, stream: S) {
        let mut reader = Reader::new(stream);
        while let Ok(Some(head)) = reader.head().await {
            let authorization = head.get("authorization").unwrap_or_default();
            let path = head.start.split(' ').nth(1).unwrap_or_default().to_owned();
            let answer = {
                let mut state = self.state.lock().unwrap();
                state.asked.push((head.start.clone(), authorization));
                let known = state.answers.iter().find(|(known, _)| path.starts_with(known));
                known.map(|(_, answer)| answer.clone()).filter(|_| !state.silent)
            };
            if path.starts_with("/events") {
                return self.stream_events(reader.stream).await;
            }
            let one = path.strip_prefix("/containers/").and_then(|path| path.strip_suffix("/json"));
            let answer = match one {
                Some(id) if !self.state.lock().unwrap().silent => Some(self.inspected(id)),
                _ => answer,
            };
            let Some(answer) = answer else { std::future::pending().await };
            let body = answer.to_string();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            if reader.stream.write_all((head + &body).as_bytes()).await.is_err() {
                return;
            }
        }
    }

    /// What `GET /containers/ID/json` tells of a container that is listed.
    fn inspected(&self, id: &str) -> Value {
        let state = self.state.lock().unwrap();
        let all = state.answers.iter().find(|(path, _)| *path == "/containers/json").unwrap();
        let mut one = all.1.as_array().unwrap().iter().find(|one| one["Id"] == id).unwrap().clone();
        if let Some(inspected) = one.as_object_mut().unwrap().remove("Inspected") {
            return inspected;
        }
        let port = format!("{}/tcp", one["Ports"][0]["PrivatePort"]);
        one["Name"] = one["Names"][0].take();
        one["Config"] = json!({"Labels": one["Labels"]});
        one["State"] = json!({"Status": one["State"]});
        one["NetworkSettings"]["Ports"] = json!({ (port): null });
        one
    }

    async fn stream_events<S: Stream>(&self, mut stream: S) {
        let mut events = self.events.subscribe();
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        drop(stream.write_all(head.as_bytes()).await);
        while let Ok(Some(event)) = events.recv().await {
            let line = format!("{event}\n");
            let chunk = format!("{:x}\r\n{line}\r\n", line.len());
            if stream.write_all(chunk.as_bytes()).await.is_err() {
                return;
            }
        }
    }
}

/// A running container at 127.0.0.1, as `GET /containers/json` lists it.
fn container(id: &str, address: &str, labels: Value) -> Value {
    let port: u16 = address.rsplit_once(':').unwrap().1.parse().unwrap();
    json!({
        "Id": id, "Names": [format!("/{id}")], "State": "running", "Status": "Up 2 minutes", "Labels": labels,
        "Ports": [{"PrivatePort": port, "Type": "tcp"}], "HostConfig": {"NetworkMode": "default"},
        "NetworkSettings": {"Networks": {
            "bridge": {"IPAddress": "127.0.0.1", "GlobalIPv6Address": ""},
            "other": {"IPAddress": "127.0.0.2", "GlobalIPv6Address": ""}}},
    })
}

fn startup(providers: &str) -> String {
    format!(
        "
entryPoints:
  web: {{address: '127.0.0.1:0'}}
  traefik: {{address: '127.0.0.1:0'}}
api: {{insecure: true}}
providers:
  providersThrottleDuration: 20ms
  {providers}
"
    )
}

async fn running(providers: &str) -> Running {
    Running::start_in(Running::prepare(&startup(providers), &[])).await
}

#[tokio::test]
async fn containers_are_followed_and_a_lost_engine_takes_no_route_away() {
    let (_backend, server) = echo("app", "http").await;
    let engine = Engine::tcp().await;
    let labels = json!({"traefik.http.routers.all.rule": "PathPrefix(`/`)"});
    let one = container("one", &server, labels.clone());
    let two = container("two", &server, json!({"traefik.http.routers.two.rule": "Path(`/two`)"}));
    engine.has("/containers/json", json!([one, two]));
    let running = running(&format!("docker: {{endpoint: 'tcp://{}'}}", engine.address)).await;
    running.until("/", |answer| answer.status == 200).await;

    let mut stopped = one.clone();
    stopped["State"] = "exited".into();
    engine.has("/containers/json", json!([stopped, two]));
    engine.tell("container", "die", "one");
    running.until("/", |answer| answer.status == 404).await;
    assert_eq!(engine.asked("/containers/one"), ["GET /containers/one/json HTTP/1.1"]);
    assert!(engine.asked("/containers/two").is_empty(), "only what changes is looked at");

    engine.has("/containers/json", json!([one, two]));
    engine.tell("container", "start", "one");
    running.until("/", |answer| answer.status == 200).await;

    engine.state.lock().unwrap().silent = true;
    engine.interrupt();
    eventually("a lost engine", || async {
        running.output().contains("cannot watch the source").then_some(())
    })
    .await;
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 200);
    engine.has("/containers/json", json!([one]));
    engine.state.lock().unwrap().silent = false;
    let gone = json!({"all@docker": "PathPrefix(`/`)", "service one@docker": [format!("http://{server}")]});
    until_shown(&running, &gone).await;
}

#[tokio::test]
async fn options_say_which_containers_are_used_and_how() {
    let engine = Engine::tcp().await;
    let plain = container("plain", "x:80", json!({"stage": "live"}));
    let mut sick = container("sick", "x:80", json!({"traefik.enable": "true"}));
    sick["Status"] = "Up 1 second (unhealthy)".into();
    let mut bound = container("bound", "x:80", json!({"traefik.enable": "true"}));
    bound["Ports"] =
        json!([{"PrivatePort": 80, "PublicPort": 8080, "IP": "127.0.0.9", "Type": "tcp"}]);
    engine.has("/containers/json", json!([plain, sick, bound]));
    let at = |url: &str| json!([format!("http://{url}")]);
    let all = json!({
        "plain@docker": "Host(`plain`)", "service plain@docker": at("127.0.0.1:80"),
        "bound@docker": "Host(`bound`)", "service bound@docker": at("127.0.0.1:80"),
    });
    let with = |change: &dyn Fn(&mut Value)| {
        let mut changed = all.clone();
        change(&mut changed);
        changed
    };
    for (options, expected) in [
        ("", all.clone()),
        (
            "exposedByDefault: false",
            with(&|all| {
                all.as_object_mut().unwrap().retain(|name, _| name.contains("bound"));
            }),
        ),
        (
            "constraints: 'Label(`stage`, `live`)'",
            with(&|all| {
                all.as_object_mut().unwrap().retain(|name, _| name.contains("plain"));
            }),
        ),
        (
            "allowEmptyServices: true",
            with(&|all| {
                all["sick@docker"] = "Host(`sick`)".into();
                all["service sick@docker"] = json!([]);
            }),
        ),
        (
            "network: other",
            with(&|all| {
                all["service plain@docker"] = at("127.0.0.2:80");
                all["service bound@docker"] = at("127.0.0.2:80");
            }),
        ),
        ("useBindPortIP: true", with(&|all| all["service bound@docker"] = at("127.0.0.9:8080"))),
        (
            "defaultRule: 'Path(`/{{ .ContainerName }}`)'",
            with(&|all| {
                all["plain@docker"] = "Path(`/plain`)".into();
                all["bound@docker"] = "Path(`/bound`)".into();
            }),
        ),
    ] {
        let options = format!("docker: {{endpoint: 'http://{}', {options}}}", engine.address);
        until_shown(&running(&options).await, &expected).await;
    }
}

/// Podman's lists leave out how the health of a container is and whose network it has: what it tells of each by itself
/// counts. The answers are those of Podman 5.8, in parts.
#[tokio::test]
async fn containers_of_podman_are_used_as_they_are() {
    let engine = Engine::tcp().await;
    let one = |id: &str, state: Value, mode: &str, labels: Value| {
        let networks = if mode == "bridge" {
            json!({"podman": {"IPAddress": "127.0.0.3", "GlobalIPv6Address": ""}})
        } else {
            json!({})
        };
        let inspected = json!({
            "Id": id, "Name": format!("/{id}"), "Created": "2026-01-01T00:00:00Z", "State": state, "Config": {"Labels": labels},
            "HostConfig": {"NetworkMode": mode},
            "NetworkSettings": {"Networks": networks, "Ports": {"80/tcp": null}},
        });
        json!({
            "Id": id, "Names": [format!("/{id}")], "Image": "web", "State": "running", "Status": "Up 2 minutes",
            "Labels": labels, "Ports": [], "NetworkSettings": {"Networks": networks}, "Inspected": inspected,
        })
    };
    let port = |name: &str| json!({(format!("traefik.http.services.{name}.loadbalancer.server.port")): "8080"});
    let state = |health: &str| json!({"Status": "running", "Health": {"Status": health}});
    let plain = json!({"Status": "running"});
    engine.has(
        "/containers/json",
        json!([
            one("well", state("healthy"), "bridge", json!({})),
            one("unchecked", plain.clone(), "bridge", json!({})),
            one("sick", state("unhealthy"), "bridge", json!({})),
            one("early", state("starting"), "bridge", json!({})),
            one("host", plain.clone(), "host", port("host")),
            one("guest", plain, "container:well", port("guest")),
        ]),
    );
    let running = running(&format!("docker: {{endpoint: 'tcp://{}'}}", engine.address)).await;
    let expected = json!({
        "well@docker": "Host(`well`)", "service well@docker": ["http://127.0.0.3:80"],
        "unchecked@docker": "Host(`unchecked`)", "service unchecked@docker": ["http://127.0.0.3:80"],
        "host@docker": "Host(`host`)", "service host@docker": ["http://127.0.0.1:8080"],
        "guest@docker": "Host(`guest`)", "service guest@docker": ["http://127.0.0.3:8080"],
    });
    until_shown(&running, &expected).await;
    engine.tell("container", "health_status", "sick");
    let looks = engine.asked("/containers/json").len();
    eventually("the next list", || async {
        (engine.asked("/containers/json").len() > looks).then_some(())
    })
    .await;
    until_shown(&running, &expected).await;
}

#[tokio::test]
async fn without_watch_an_engine_is_asked_once() {
    let (_backend, server) = echo("app", "http").await;
    let engine = Engine::tcp().await;
    let labels = json!({"traefik.http.routers.all.rule": "PathPrefix(`/`)"});
    engine.has("/containers/json", json!([container("one", &server, labels)]));
    let options = format!(
        "docker: {{endpoint: 'tcp://{}', watch: false, username: ann, password: secret}}",
        engine.address
    );
    let running = running(&options).await;
    running.until("/", |answer| answer.status == 200).await;
    assert_eq!(engine.asked("/events"), [""; 0]);
    let asked = engine.state.lock().unwrap().asked.clone();
    assert_eq!(asked.len(), 1, "{asked:?}");
    assert_eq!(asked[0].1, "Basic YW5uOnNlY3JldA==", "`username` and `password`");
    assert!(!running.output().contains("secret"));
}

/// `endpoint`, `tls`, `httpClientTimeout`; and what cannot work is said, while the rest goes on.
#[tokio::test]
async fn an_engine_is_reached_by_socket_and_over_tls() {
    let folder = Running::prepare("", &[]);
    let socket = folder.path().join("engine.sock");
    let engine = Engine::at(&socket);
    let one = container("one", "x:80", json!({}));
    engine.has("/containers/json", json!([one]));
    let file = |name: &str| folder.path().join("tls").join(name);
    let (certificate, key) = (file("cert.pem"), file("key.pem"));
    let own = CertificateDer::from_pem_file(&certificate).unwrap();
    let mut clients = rustls::RootCertStore::empty();
    clients.add(own.clone()).unwrap();
    let clients = client_verifier(clients).build().unwrap();
    let config = server_builder()
        .with_client_cert_verifier(clients)
        .with_single_cert(vec![own], PrivateKeyDer::from_pem_file(&key).unwrap())
        .unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (accepting, acceptor) = (engine.clone(), TlsAcceptor::from(Arc::new(config)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                tokio::spawn(accepting.clone().serve(stream));
            }
        }
    });
    let pair = format!("cert: '{}', key: '{}'", certificate.display(), key.display());
    let ca = format!("ca: '{}'", certificate.display());
    engine.has("/services", swarm_service(json!({"traefik.swarm.network": "net"})));
    engine.has("/tasks", json!([task("t1", "running", "127.2.0.1", 8080)]));
    engine.has("/nodes", json!([{"ID": "n1", "Status": {"Addr": "127.0.0.9"}}]));
    let expected = json!({
        "one@docker": "Host(`one`)", "service one@docker": ["http://127.0.0.1:80"],
        "shop-web@swarm": "Host(`shop-web`)", "service shop-web@swarm": ["http://127.0.0.9:8080"],
    });
    for options in [
        format!("endpoint: 'unix://{}'", socket.display()),
        format!("endpoint: 'tcp://localhost:{port}', tls: {{{ca}, {pair}}}"),
        format!("endpoint: 'tcp://127.0.0.1:{port}', tls: {{insecureSkipVerify: true, {pair}}}"),
    ] {
        let both = format!("docker: {{{options}}}\n  swarm: {{useBindPortIP: true, {options}}}");
        until_shown(&running(&both).await, &expected).await;
    }
    for (options, told) in [
        (format!("endpoint: 'tcp://localhost:{port}', tls: {{{ca}}}"), "cannot watch the source"),
        ("endpoint: 'ssh://me@host'".to_owned(), "ssh is not supported"),
        ("constraints: 'Label(`a`)'".to_owned(), "wrong number of arguments"),
    ] {
        let running = running(&format!("docker: {{{options}}}")).await;
        eventually(told, || async { running.output().contains(told).then_some(()) }).await;
    }
    engine.state.lock().unwrap().silent = true;
    let options = format!("endpoint: 'unix://{}', httpClientTimeout: 200ms", socket.display());
    for provider in ["docker", "swarm"] {
        let running = running(&format!("{provider}: {{{options}}}")).await;
        let told = "no complete response within 200ms";
        eventually(told, || async { running.output().contains(told).then_some(()) }).await;
    }
}

/// `runsOn: eachPeer`: what each engine has is routed by all peers, and only through its own peer.
#[tokio::test]
async fn each_peer_may_watch_an_engine_of_its_own() {
    after_the_loss_of_a_macvlan_host("192.0.2.0/24", &[502, 503]).await;
}

/// The peers reach each other in this subnet, so they need no relay to its containers.
#[tokio::test]
async fn a_container_in_the_lan_of_the_peers_outlives_its_peer() {
    after_the_loss_of_a_macvlan_host("127.0.0.0/8", &[200]).await;
}

/// Kills the peer of a container in a macvlan network with this subnet, and expects one of `statuses` from another peer.
async fn after_the_loss_of_a_macvlan_host(subnet: &str, statuses: &[u16]) {
    let (_backend, server) = echo("app", "http").await;
    let options = "providers: {docker: {endpoint: 'unix://{home}/engine.sock', runsOn: eachPeer}}";
    let mut peers = Peers::start(options).await;
    let engines = ALL.map(|peer| {
        let engine = Engine::at(&peers.home(peer).join("engine.sock"));
        let ipam = json!({"Config": [{"Subnet": subnet}]});
        engine.has("/networks", json!([{"Name": "bridge", "Driver": "macvlan", "IPAM": ipam}]));
        engine.has("/_ping", "OK".into());
        let rule = format!("Path(`/of-{peer}`)");
        // Containers of one name would be replicas, and the others would stand in for the lost one.
        let name = format!("app{peer}");
        let labels = json!({(format!("traefik.http.routers.{name}.rule")): rule});
        engine.has("/containers/json", json!([container(&name, &server, labels)]));
        engine
    });
    for peer in ALL {
        for engine in ALL {
            peers.wait_proxied(peer, &format!("/of-{engine}")).await;
        }
    }
    peers.kill(&[0]).await;
    eventually("another peer responds for the lost one's container", || async {
        statuses.contains(&peers.proxied(1, "/of-0").await).then_some(())
    })
    .await;
    drop(engines);
}

/// Two thousand containers are one list, and a change of one is a list of one.
#[tokio::test]
async fn a_large_engine_is_read_at_once() {
    let (_backend, server) = echo("app", "http").await;
    let engine = Engine::tcp().await;
    let labelled = |number: usize, path: &str| {
        let labels = json!({
            (format!("traefik.http.routers.r{number}.rule")): format!("Path(`/{path}{number}`)"),
            (format!("traefik.http.routers.r{number}.middlewares")): format!("m{number}"),
            (format!("traefik.http.middlewares.m{number}.headers.customrequestheaders.X-Number")): number.to_string(),
        });
        container(&format!("c{number}"), &server, labels)
    };
    let mut all: Vec<Value> = (0..2000).map(|number| labelled(number, "old")).collect();
    engine.has("/containers/json", all.clone().into());
    let started = tokio::time::Instant::now();
    let running = running(&format!("docker: {{endpoint: 'tcp://{}'}}", engine.address)).await;
    running.until("/old1999", |answer| answer.status == 200).await;
    eprintln!("2000 containers: {:?} from the start of the program", started.elapsed());
    all[7] = labelled(7, "new");
    engine.has("/containers/json", all.into());
    let started = tokio::time::Instant::now();
    engine.tell("container", "start", "c7");
    running.until("/new7", |answer| answer.status == 200).await;
    eprintln!("one of them: {:?}", started.elapsed());
    assert_eq!(engine.asked("/containers/c").len(), 1);
}

/// As a manager of engine 20.10 answers.
fn task(id: &str, state: &str, address: &str, published: u16) -> Value {
    json!({
        "ID": id, "ServiceID": "s1", "NodeID": "n1", "Slot": 1, "DesiredState": "running",
        "Status": {"State": state, "PortStatus": {"Ports":
            [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": published, "PublishMode": "host"}]}},
        "NetworksAttachments": [
            {"Network": {"ID": "i", "Spec": {"Name": "ingress", "Ingress": true}}, "Addresses": ["10.0.0.9/24"]},
            {"Network": {"ID": "a", "Spec": {"Name": "aside"}}, "Addresses": ["127.1.0.1/24"]},
            {"Network": {"ID": "x", "Spec": {"Name": "net"}}, "Addresses": [format!("{address}/24")]}],
    })
}

fn swarm_service(labels: Value) -> Value {
    json!([{
        "ID": "s1", "Spec": {"Name": "shop_web", "Labels": labels},
        "Endpoint": {"VirtualIPs": [{"NetworkID": "x", "Addr": "127.3.0.1/24"}]},
    }])
}

#[tokio::test]
async fn options_say_which_services_of_a_swarm_are_used_and_how() {
    let engine = Engine::tcp().await;
    let port = "traefik.http.services.web.loadbalancer.server.port";
    engine.has("/services", swarm_service(json!({(port): "80", "stage": "live"})));
    engine.has("/tasks", json!([task("t1", "running", "127.2.0.1", 8080)]));
    engine.has("/networks", json!([{"Id": "x", "Name": "net"}]));
    engine.has("/nodes", json!([{"ID": "n1", "Status": {"Addr": "127.0.0.9"}}]));
    let service = |url: &str| json!({"shop-web@swarm": "Host(`shop-web`)", "service web@swarm": [format!("http://{url}")]});
    for (options, expected) in [
        ("network: net", service("127.2.0.1:80")),
        ("", service("127.1.0.1:80")),
        ("useBindPortIP: true", service("127.0.0.9:8080")),
        ("exposedByDefault: false", json!({})),
        ("constraints: 'Label(`stage`, `test`)'", json!({})),
        (
            "defaultRule: 'Path(`/{{ .Name }}`)', watch: false",
            json!({"shop-web@swarm": "Path(`/shop-web`)", "service web@swarm": ["http://127.1.0.1:80"]}),
        ),
    ] {
        let watched = engine.asked("/events").len();
        let once = options.contains("watch: false");
        let options = format!("swarm: {{endpoint: 'tcp://{}', {options}}}", engine.address);
        let running = running(&options).await;
        eventually("a look at the tasks", || async { engine.asked("/tasks").pop() }).await;
        until_shown(&running, &expected).await;
        assert_eq!(engine.asked("/events").len() == watched, once, "{options}");
    }
    engine.has("/tasks", json!([]));
    let empty = json!({"shop-web@swarm": "Host(`shop-web`)", "service web@swarm": []});
    for (options, expected) in [("", json!({})), ("allowEmptyServices: true", empty)] {
        let options = format!("swarm: {{endpoint: 'tcp://{}', {options}}}", engine.address);
        until_shown(&running(&options).await, &expected).await;
    }
    engine.has("/services", swarm_service(json!({(port): "80", "traefik.swarm.lbswarm": "true"})));
    let options = format!("swarm: {{endpoint: 'tcp://{}'}}", engine.address);
    until_shown(&running(&options).await, &service("127.3.0.1:80")).await;
}

/// `refreshSeconds`, `username`, `password`: tasks are looked at again without an event, sooner while one starts.
#[tokio::test]
async fn tasks_of_a_swarm_are_looked_at_again() {
    let engine = Engine::tcp().await;
    let port = "traefik.http.services.web.loadbalancer.server.port";
    engine.has("/services", swarm_service(json!({(port): "80"})));
    engine.has("/tasks", json!([task("t1", "running", "127.2.0.1", 0)]));
    let options = format!(
        "swarm: {{endpoint: 'tcp://{}', refreshSeconds: 1, network: net, username: ann, password: secret}}",
        engine.address
    );
    let running = running(&options).await;
    let service =
        |urls: &[&str]| json!({"shop-web@swarm": "Host(`shop-web`)", "service web@swarm": urls});
    until_shown(&running, &service(&["http://127.2.0.1:80"])).await;
    let both =
        |state| json!([task("t1", "running", "127.2.0.1", 0), task("t2", state, "127.2.0.2", 0)]);
    engine.has("/tasks", both("starting"));
    let looks = engine.asked("/tasks").len();
    // The default interval of 15 s cannot deliver that many before the deadline.
    within(SOONER_THAN_DEFAULTS, "three polls", || async {
        (engine.asked("/tasks").len() > looks + 2).then_some(())
    })
    .await;
    engine.has("/tasks", both("running"));
    until_shown(&running, &service(&["http://127.2.0.1:80", "http://127.2.0.2:80"])).await;
    let asked = engine.state.lock().unwrap().asked.clone();
    assert!(asked.iter().all(|(_, sent)| sent == "Basic YW5uOnNlY3JldA=="), "{asked:?}");
}
