//! Tests of the contents of records, and of requests whose records are rejected.

use parking_lot::Mutex;
use pontoon_http::SharedHandler;
use serde_json::{Value, json};

use super::*;
use crate::testing::{built, built_with, ending_in, header, refused, request, service, text};

/// The requests that the destination received.
type Got = Arc<Mutex<Vec<Request>>>;

/// A service that responds to every record with `status`.
fn taker(status: u16) -> (SharedHandler, Got) {
    let got = Got::default();
    let notes = got.clone();
    let taker = service(move |request| {
        notes.lock().push(request);
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = status.try_into().unwrap();
        Ok(response)
    });
    (taker, got)
}

fn options(json: &str) -> Tap {
    serde_json::from_str(json).unwrap()
}

fn post(body: Body) -> Request {
    let headers = [("host", "shop.test"), ("x-id", "7"), ("x-two", "1"), ("x-two", "2")];
    let mut request = request("POST", "/cart?id=7", &headers);
    request.replace_body(body);
    request
}

/// The response of a service that returns `made`, and the request body that it received.
async fn send(options: &str, taker: SharedHandler, body: Body) -> (Response, String) {
    let seen = Arc::new(Mutex::new(None));
    let keep = seen.clone();
    let last = service(move |mut request: Request| {
        *keep.lock() = Some(request.take_body());
        let mut response = Response::new(ending_in(&["x-sum"]));
        *response.status_mut() = StatusCode::CREATED;
        response.headers_mut().insert("x-made", "1".parse().unwrap());
        Ok(response)
    });
    let middleware = built_with(&self::options(options), taker).unwrap();
    let response = middleware.handle(post(body), Next::directly(&last)).await.unwrap();
    let seen = seen.lock().take();
    (response, text(seen.unwrap_or_default()).await)
}

/// Waits for `count` records.
async fn records(got: &Got, count: usize) -> Vec<(Request, Value)> {
    while got.lock().len() < count {
        tokio::task::yield_now().await;
    }
    let mut all = Vec::new();
    let got = std::mem::take(&mut *got.lock());
    for mut record in got {
        let json = serde_json::from_str(&text(record.take_body()).await).unwrap();
        all.push((record, json));
    }
    all
}

#[tokio::test]
async fn both_records_have_one_id_and_the_bodies_up_to_their_limit() {
    let (taker, got) = taker(204);
    let json = r#"{"request": {"service": "pages", "path": "in", "recordBody": true, "maxRecordBodySize": 3},
        "response": {"service": "pages", "path": "/out", "recordBody": true, "maxRecordBodySize": 2,
            "requestHeaders": ["X-Id"]}}"#;
    let (response, sent) = send(json, taker, Body::from("abcd")).await;
    assert_eq!((response.status().as_u16(), sent.as_str()), (201, "abcd"));
    assert_eq!(text(response.into_body()).await, "ab");
    let [(first, request), (second, response)] = &records(&got, 2).await[..] else { panic!() };
    assert_eq!((first.uri().path(), second.uri().path()), ("/in", "/out"));
    assert_eq!(first.method(), "POST");
    assert_eq!(first.host(), Some("shop.test"));
    assert_eq!(header(first.headers(), "content-type"), "application/json");
    let kinds = [first, second].map(|record| header(record.headers(), "x-tap-record").to_owned());
    assert_eq!(kinds, ["request", "response"]);
    let id = request["id"].as_str().unwrap();
    assert_eq!((id.len(), &response["id"], &response["time"]), (32, &json!(id), &request["time"]));
    assert_eq!(header(second.headers(), "x-tap-id"), id);
    let line = json!({"method": "POST", "url": "/cart?id=7", "host": "shop.test", "proto": "HTTP/1.1",
        "remoteAddr": "192.0.2.1:4711"});
    let mut wanted = line.clone();
    wanted["headers"] = json!({"X-Id": ["7"], "X-Two": ["1", "2"]});
    wanted["body"] = json!("YWJj");
    wanted["bodyTruncated"] = json!(true);
    assert_eq!(request["request"], wanted);
    let mut wanted = line;
    wanted["headers"] = json!({"X-Id": ["7"]});
    assert_eq!(response["request"], wanted);
    let duration = response["response"]["duration"].as_u64().unwrap();
    assert_eq!(
        response["response"],
        json!({"status": 201, "headers": {"X-Made": ["1"]}, "body": "YWI=", "duration": duration})
    );
}

#[tokio::test]
async fn a_record_that_is_not_taken_is_logged_or_rejects() {
    for side in ["request", "response"] {
        for (rejects, status) in [(false, 201), (true, 500)] {
            let (taker, got) = taker(400);
            let json = json!({side: {"service": "pages", "rejectOnRecordError": rejects}});
            let (response, sent) = send(&json.to_string(), taker, Body::from("abcd")).await;
            assert_eq!(response.status(), status, "{json}");
            // No request reaches the service unrecorded, and no unrecorded response is returned.
            assert_eq!(sent.is_empty(), rejects && side == "request", "{json}");
            let body = text(response.into_body()).await;
            assert_eq!(body, if rejects { "Internal Server Error\n" } else { "ab" });
            assert_eq!(records(&got, 1).await.len(), 1);
        }
    }
}

#[tokio::test]
async fn a_response_that_is_held_back_arrives_whole() {
    for (max, cut) in [(0, None), (1, Some("YQ==")), (-1, Some("YWI="))] {
        let (taker, got) = taker(200);
        let json = json!({"response": {"service": "pages", "rejectOnRecordError": true, "recordBody": true,
            "maxRecordBodySize": max}});
        let (response, _) = send(&json.to_string(), taker, Body::Empty).await;
        let (_, record) = records(&got, 1).await.pop().unwrap();
        assert_eq!(record["response"]["body"].as_str(), cut);
        assert_eq!(
            record["response"]["bodyTruncated"],
            if max == 1 { json!(true) } else { json!(null) }
        );
        let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap();
        assert!(body.trailers().unwrap().contains_key("x-sum"));
        assert_eq!(body.to_bytes(), "ab");
    }
}

#[test]
fn refuses_what_cannot_work() {
    let (taker, _) = taker(200);
    for (json, problem) in [
        ("{}", "at least one of `request` and `response` must be given"),
        (r#"{"request": {}}"#, "option `service`: must be given"),
        (
            r#"{"response": {"service": "pages", "recordBody": true}}"#,
            "option `maxRecordBodySize`: must be given with `recordBody`",
        ),
    ] {
        let error = built_with(&options(json), taker.clone()).err().unwrap();
        assert_eq!(error.to_string(), problem);
    }
    let unknown = refused(&options(r#"{"request": {"service": "pages"}}"#));
    assert_eq!(unknown, "the service \"pages\" does not exist");
    assert!(built(&options("{}")).is_err());
}
