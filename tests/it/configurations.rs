//! Configurations that come over HTTP: polled (`providers.http`), and put to the API (`providers.rest`).

use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::support::h1::Reader;
use crate::support::recorder::Recorder;
use crate::support::running::{
    Answer, CERTIFICATE, Running, STARTUP, echo, eventually, everything_to, get, send,
};

fn startup(providers: &str) -> String {
    format!(
        "
entryPoints:
  web: {{address: '127.0.0.1:0'}}
  traefik: {{address: '127.0.0.1:0'}}
providers:
  providersThrottleDuration: 20ms
  {providers}
"
    )
}

async fn running(providers: &str) -> Running {
    Running::start_in(Running::prepare(&startup(providers), &[])).await
}

fn configuration(server: &str) -> String {
    json!({"http": {
        "routers": {"all": {"rule": "PathPrefix(`/`)", "service": "app"}},
        "services": {"app": {"loadBalancer": {"servers": [{"url": format!("http://{server}")}]}}},
    }})
    .to_string()
}

fn answer(status: &str, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

#[tokio::test]
async fn an_endpoint_is_polled_and_its_mistakes_change_nothing() {
    let (_backend, server) = echo("app", "http").await;
    let endpoint = Recorder::start(answer("200 OK", &configuration(&server))).await;
    let options = format!(
        "http: {{endpoint: 'http://{}/conf?a=b', pollInterval: 30ms, headers: {{X-Own: 'secret'}}}}",
        endpoint.address
    );
    // Otherwise the empty configuration at the end would be delayed, because it follows errors.
    let running = running(&format!("deletionGracePeriod: 0\n  {options}")).await;
    running.until("/", |answer| answer.status == 200).await;
    let asked = endpoint.take();
    assert!(asked.starts_with("GET /conf?a=b HTTP/1.1\r\n"), "{asked}");
    assert!(asked.to_lowercase().contains("\r\nx-own: secret\r\n"), "{asked}");
    let misspelt = configuration(&server).replacen("rule", "rul", 1);
    for (bad, told) in [
        (answer("500 Oh", ""), "it returned 500"),
        (answer("200 OK", &misspelt), "did you mean `rule`?"),
        // What a service answers while it starts.
        (answer("200 OK", r#"{"http": {"routers": {}}}"#), "cannot be a standalone element"),
    ] {
        endpoint.answer_with(bad);
        eventually(told, || async { running.output().contains(told).then_some(()) }).await;
        assert_eq!(get(running.address("web"), "/").await.unwrap().status, 200);
    }
    // The default interval of 5 s cannot deliver that many before the deadline.
    endpoint.take();
    eventually("ten polls", || async {
        (endpoint.bytes().concat().matches("GET /conf").count() >= 10).then_some(())
    })
    .await;
    endpoint.answer_with(answer("200 OK", "{}"));
    running.until("/", |answer| answer.status == 404).await;
    assert!(!running.output().contains("secret"));
}

/// `pollTimeout`, `maxResponseBodySize`, `tls`.
#[tokio::test]
async fn polls_have_limits() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let long = Recorder::start(answer("200 OK", "http: {}   ")).await;
    for (options, told) in [
        (
            format!("endpoint: 'http://{}', pollTimeout: 100ms", silent.local_addr().unwrap()),
            "no complete response within 100ms",
        ),
        (
            format!("endpoint: 'http://{}', maxResponseBodySize: 10", long.address),
            "the body has more than 10 bytes",
        ),
        ("endpoint: 'http://localhost', tls: {ca: /nowhere}".to_owned(), "cannot read `/nowhere`"),
    ] {
        let running = running(&format!("http: {{{options}}}")).await;
        eventually(told, || async { running.output().contains(told).then_some(()) }).await;
    }
}

/// `tls`: whom to believe, and who asks.
#[tokio::test]
async fn an_endpoint_may_want_to_know_who_polls_it() {
    let (_backend, server) = echo("app", "http").await;
    let source = Recorder::start(answer("200 OK", &configuration(&server))).await;
    let guarded = Running::start(
        STARTUP,
        &[
            ("app.yml", &(everything_to(&format!("http://{}", source.address)) + CERTIFICATE)),
            (
                "clients.yml",
                "tls: {options: {default: {clientAuth: {clientAuthType: RequireAnyClientCert}}}}",
            ),
        ],
    )
    .await;
    let endpoint = format!("endpoint: 'https://localhost:{}'", guarded.address("secure").port());
    let (cert, key) = (guarded.path("tls/cert.pem"), guarded.path("tls/key.pem"));
    let pair = format!("cert: '{}', key: '{}'", cert.display(), key.display());
    for (tls, told) in [
        (pair.clone(), "invalid peer certificate"),
        ("insecureSkipVerify: true".to_owned(), "fatal alert"),
    ] {
        let running = running(&format!("http: {{{endpoint}, tls: {{{tls}}}}}")).await;
        eventually(told, || async { running.output().contains(told).then_some(()) }).await;
    }
    let running =
        running(&format!("http: {{{endpoint}, tls: {{{pair}, insecureSkipVerify: true}}}}")).await;
    running.until("/", |answer| answer.status == 200).await;
}

async fn put(running: &Running, path: &str, body: &str) -> Answer {
    let stream = TcpStream::connect(running.address("traefik")).await.unwrap();
    let length = body.len();
    let request =
        format!("PUT {path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}");
    send(&mut Reader::new(stream), request.as_bytes()).await.unwrap()
}

#[tokio::test]
async fn a_configuration_that_is_put_replaces_the_one_before() {
    let (_backend, server) = echo("app", "http").await;
    let running = running("rest: {insecure: true}").await;
    let wanted = configuration(&server);
    let answer = put(&running, "/api/providers/rest", &wanted).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let echoed: Value = serde_json::from_slice(&answer.body).unwrap();
    assert_eq!(echoed["http"]["routers"]["all"]["service"], "app");
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 200, "in force at once");
    for (path, body, status) in [
        ("/api/providers/file", "{}", 400),
        ("/api/providers/rest", "{\"http\": {\"routers\": 1}}", 400),
        ("/api/providers/rest/x", "{}", 404),
    ] {
        assert_eq!(put(&running, path, body).await.status, status, "{path}");
    }
    // No body took everything away.
    assert_eq!(put(&running, "/api/providers/rest", "").await.status, 400);
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 200);
    assert_eq!(get(running.address("traefik"), "/api/providers/rest").await.unwrap().status, 405);
    assert_eq!(put(&running, "/api/providers/rest", "{}").await.status, 200);
    assert_eq!(get(running.address("web"), "/").await.unwrap().status, 404);
}

/// `providers.precedence`: unless told otherwise, files go before what is put.
#[tokio::test]
async fn of_equal_routers_that_of_the_first_provider_wins() {
    let ((_file, file), (_put, sent)) = (echo("file", "http").await, echo("put", "http").await);
    let providers =
        "precedence: [rest, file]\n  rest: {insecure: true}\n  file: {directory: dynamic}";
    let folder = Running::prepare(&startup(providers), &[("app.yml", &configuration(&file))]);
    let running = Running::start_in(folder).await;
    running.until("/", |answer| answer.status == 200).await;
    assert_eq!(put(&running, "/api/providers/rest", &configuration(&sent)).await.status, 200);
    let answer = get(running.address("web"), "/").await.unwrap();
    assert_eq!(answer.header("x-backend").as_deref(), Some("put"));
}
