//! `tap` before real servers: those that take records, refuse them, and are late.

use serde_json::Value;
use tokio::net::TcpStream;

use crate::support::backend::{Backend, Record};
use crate::support::h1::{Reader, joined};
use crate::support::running::{Answer, Running, STARTUP, echo, eventually, send};

/// Routers for `PathPrefix(/NAME)`, each with its options of `tap`; `records` is the service that gets the records.
async fn tapped(routes: &[(&str, &str)]) -> (Running, Backend, Backend) {
    let (app, app_address) = echo("app", "http").await;
    let (records, records_address) = echo("records", "http").await;
    let (mut routers, mut middlewares) = (String::new(), String::new());
    for (name, options) in routes {
        routers.push_str(&format!(
            "    {name}: {{rule: 'PathPrefix(`/{name}`)', service: app, middlewares: [{name}]}}\n"
        ));
        middlewares.push_str(&format!("    {name}: {{tap: {{{options}}}}}\n"));
    }
    let dynamic = format!(
        "
http:
  routers:
    open: {{rule: 'Path(`/`)', service: app}}
{routers}  middlewares:
{middlewares}  services:
    app: {{loadBalancer: {{servers: [{{url: 'http://{app_address}'}}]}}}}
    records: {{loadBalancer: {{servers: [{{url: 'http://{records_address}'}}]}}}}
"
    );
    let running = Running::start(STARTUP, &[("app.yml", &dynamic)]).await;
    app.reset();
    (running, app, records)
}

async fn post(running: &Running, path: &str, body: &str) -> Answer {
    let length = body.len();
    let head = format!("POST {path} HTTP/1.1\r\nHost: shop.test\r\nContent-Length: {length}\r\n");
    let mut reader = Reader::new(TcpStream::connect(running.address("web")).await.unwrap());
    send(&mut reader, format!("{head}\r\n{body}").as_bytes()).await.unwrap()
}

/// The records, once there are so many.
async fn told(records: &Backend, count: usize) -> Vec<(Record, Value)> {
    let all =
        eventually("records", || async { Some(records.all(0)).filter(|it| it.len() >= count) });
    let parsed = |record: Record| {
        let json: Value = serde_json::from_slice(&record.body).unwrap();
        (record, json)
    };
    let mut all: Vec<_> = all.await.into_iter().map(parsed).collect();
    all.sort_by_key(|(_, json)| json["kind"].to_string());
    all
}

#[tokio::test]
async fn requests_and_responses_are_told_to_a_service() {
    let options = "request: {service: records, path: /in, recordBody: true, maxRecordBodySize: 4}, \
                   response: {service: records, path: /out, recordBody: true, maxRecordBodySize: -1}";
    let (running, app, records) = tapped(&[("a", options)]).await;
    let answer = post(&running, "/a/__bytes/5", "hello").await;
    assert_eq!((answer.status, answer.text().as_str()), (200, "aaaaa"));
    assert_eq!(app.all(0)[0].body, b"hello");
    let told = told(&records, 2).await;
    let [(first, request), (second, response)] = &told[..] else { panic!("{told:?}") };
    assert_eq!((first.target.as_str(), second.target.as_str()), ("/in", "/out"));
    assert_eq!((&request["kind"], &response["kind"]), (&"request".into(), &"response".into()));
    assert_eq!(request["id"], response["id"]);
    assert_eq!(joined(&first.headers, "x-tap-id").as_deref(), request["id"].as_str());
    assert_eq!(joined(&first.headers, "x-forwarded-for"), None);
    assert_eq!(request["request"]["body"], "aGVsbA==");
    assert_eq!(request["request"]["bodyTruncated"], true);
    assert_eq!(response["response"]["body"], "YWFhYWE=");
    assert_eq!(response["response"]["status"], 200);
}

#[tokio::test]
async fn servers_that_refuse_records_or_are_late_stop_only_what_must_be_recorded() {
    let refused = "service: records, path: /__status/503";
    let late = "service: records, path: /__delay/3000, timeout: 200ms";
    // A request that waited for this server would outlast the client's deadline.
    let silent = "service: records, path: /__delay/600000, timeout: 200ms";
    let rejects = "rejectOnRecordError: true";
    let routes = [
        ("refused", format!("request: {{{refused}}}, response: {{{refused}}}")),
        ("late", format!("request: {{{silent}}}")),
        ("in-refused", format!("request: {{{refused}, {rejects}}}")),
        ("in-late", format!("request: {{{late}, {rejects}}}")),
        ("out-refused", format!("response: {{{refused}, {rejects}}}")),
        ("out-late", format!("response: {{{late}, {rejects}}}")),
    ];
    let routes: Vec<_> = routes.iter().map(|(name, options)| (*name, options.as_str())).collect();
    let (running, app, _records) = tapped(&routes).await;
    for (name, status, reached) in [
        ("refused", 200, 1),
        ("late", 200, 1),
        ("in-refused", 500, 0),
        ("in-late", 500, 0),
        ("out-refused", 500, 1),
        ("out-late", 500, 1),
    ] {
        let before = app.count();
        let answer = post(&running, &format!("/{name}"), "x").await;
        assert_eq!((answer.status, app.count() - before), (status, reached), "{name}");
    }
    assert!(running.logged("a record was not accepted").await.contains("503"));
}
