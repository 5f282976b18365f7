//! Limits of both bodies, and when a request is tried again.

use bytes::Bytes;
use futures_util::stream;
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;

use super::*;
use crate::testing::{built, fine, passed, refused, request, run_with, service, text};

fn options(json: &str) -> Buffering {
    serde_json::from_str(json).unwrap()
}

/// A body of unknown length.
fn streamed(parts: &'static [&'static str]) -> Body {
    let frames = parts.iter().map(|part| Ok(Frame::data(Bytes::from_static(part.as_bytes()))));
    Body::stream(StreamBody::new(stream::iter(frames)))
}

fn post(body: Body) -> Request {
    let mut request = request("POST", "/", &[("host", "example.com")]);
    request.replace_body(body);
    request
}

#[tokio::test]
async fn the_service_gets_a_body_whose_length_is_known() {
    let mut request = passed(&options("{}"), post(streamed(&["abc", "def"]))).await;
    let body = request.take_body();
    assert_eq!(body.size_hint().exact(), Some(6));
    assert_eq!(text(body).await, "abcdef");
}

#[tokio::test]
async fn a_larger_request_is_413_and_not_forwarded() {
    let limited = options(r#"{"maxRequestBodyBytes": 5}"#);
    for body in [streamed(&["abc", "def"]), Body::from("abcdef")] {
        let response =
            run_with(&limited, post(body), |_| panic!("the service is asked")).await.unwrap();
        assert_eq!(response.status(), 413);
        assert_eq!(text(response.into_body()).await, "Request Entity Too Large");
    }
    let response = run_with(&limited, post(Body::from("abcde")), fine).await.unwrap();
    assert_eq!(response.status(), 200);
}

#[tokio::test]
async fn a_side_whose_buffer_is_off_streams_whatever_its_limit() {
    let request_only = options(r#"{"disableRequestBuffer": true, "maxRequestBodyBytes": 5}"#);
    let mut seen = passed(&request_only, post(streamed(&["abc", "def"]))).await;
    let body = seen.take_body();
    assert_eq!((body.size_hint().exact(), text(body).await.as_str()), (None, "abcdef"));
    let both = options(
        r#"{"disableRequestBuffer": true, "disableResponseBuffer": true, "maxResponseBodyBytes": 5}"#,
    );
    let response_only = options(r#"{"disableResponseBuffer": true, "maxResponseBodyBytes": 5}"#);
    for streaming in [both, response_only] {
        let reply = run_with(&streaming, post(Body::Empty), |_| {
            Ok(Response::new(streamed(&["abc", "def"])))
        });
        let body = reply.await.unwrap().into_body();
        assert_eq!((body.size_hint().exact(), text(body).await.as_str()), (None, "abcdef"));
    }
    for option in ["disableRequestBuffer", "disableResponseBuffer"] {
        let json = format!(r#"{{"{option}": true, "retryExpression": "Attempts() < 2"}}"#);
        assert!(refused(&options(&json)).starts_with("option `retryExpression`: cannot be used"));
    }
}

/// The service's byte counter must not get the length of the proxy's own response.
#[tokio::test]
async fn the_upstream_response_is_recorded_if_the_client_does_not_get_it() {
    for (body, bytes) in [(Body::from("0123456789"), 10), (streamed(&["abc", "def", "g"]), 6)] {
        let limited = options(r#"{"maxResponseBodyBytes": 5}"#);
        let incoming = post(Body::Empty);
        let exchange = incoming.exchange().clone();
        let body = Mutex::new(Some(body));
        let reply =
            run_with(&limited, incoming, move |_| Ok(Response::new(body.lock().take().unwrap())));
        assert_eq!(reply.await.unwrap().status(), 500);
        assert_eq!(exchange.record().origin_bytes, Some(bytes));
    }
}

#[tokio::test]
async fn a_larger_response_is_500_and_is_not_tried_again() {
    let limited = options(r#"{"maxResponseBodyBytes": 5, "retryExpression": "Attempts() < 9"}"#);
    let calls = Arc::new(Mutex::new(0));
    let count = calls.clone();
    let response = run_with(&limited, post(Body::Empty), move |_| {
        *count.lock() += 1;
        Ok(Response::new(streamed(&["abc", "def"])))
    });
    let response = response.await.unwrap();
    assert_eq!(response.status(), 500);
    assert_eq!(text(response.into_body()).await, "Internal Server Error");
    assert_eq!(*calls.lock(), 1);
}

#[tokio::test]
async fn the_client_gets_the_response_once_it_is_whole() {
    let spilled = options(r#"{"memResponseBodyBytes": 2}"#);
    let response =
        run_with(&spilled, post(Body::Empty), |_| Ok(Response::new(streamed(&["abc", "def"]))));
    let body = response.await.unwrap().into_body();
    assert_eq!(body.size_hint().exact(), Some(6));
    assert_eq!(text(body).await, "abcdef");
}

#[tokio::test]
async fn a_response_that_breaks_is_502_and_counts_as_a_network_error() {
    let options = options(r#"{"retryExpression": "IsNetworkError() && Attempts() < 2"}"#);
    let calls = Arc::new(Mutex::new(0));
    let count = calls.clone();
    let outcome = run_with(&options, post(Body::Empty), move |_| {
        *count.lock() += 1;
        let frames = [Ok(Frame::data(Bytes::from_static(b"abc"))), Err("gone".into())];
        Ok(Response::new(Body::stream(StreamBody::new(stream::iter(frames)))))
    });
    assert_eq!(outcome.await.unwrap_err().status(), 502);
    assert_eq!(*calls.lock(), 2);
}

#[tokio::test]
async fn a_client_that_breaks_off_is_not_asked_for_again() {
    let options = options(r#"{"retryExpression": "Attempts() < 9"}"#);
    let frames = [Ok(Frame::data(Bytes::from_static(b"abc"))), Err("gone".into())];
    let body = Body::stream(StreamBody::new(stream::iter(frames)));
    let outcome = run_with(&options, post(body), fine).await;
    assert_eq!(outcome.unwrap_err().side(), Side::Client);
}

/// The bodies that the service received, and the final status, if the service responds with `status`.
async fn tried(expression: &str, request: Request, status: u16) -> (Vec<String>, u16) {
    let bodies = Arc::new(Mutex::new(Vec::new()));
    let kept = bodies.clone();
    let last = service(move |mut request: Request| {
        kept.lock().push(request.take_body());
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = status.try_into().unwrap();
        Ok(response)
    });
    let json = serde_json::json!({"retryExpression": expression, "memRequestBodyBytes": 2});
    let middleware = built(&serde_json::from_value::<Buffering>(json).unwrap()).unwrap();
    let response = middleware.handle(request, Next::directly(&last)).await.unwrap();
    let bodies = std::mem::take(&mut *bodies.lock());
    let mut texts = Vec::new();
    for body in bodies {
        texts.push(text(body).await);
    }
    (texts, response.status().as_u16())
}

#[tokio::test]
async fn the_expression_decides_about_another_try_with_the_same_body() {
    let retry = "ResponseCode() == 503 && Attempts() <= 2";
    let (bodies, status) = tried(retry, post(streamed(&["or", "der"])), 503).await;
    assert_eq!((bodies, status), (vec!["order".to_owned(); 3], 503));
    assert_eq!(tried(retry, post(Body::from("order")), 200).await.0.len(), 1);
    assert_eq!(tried(retry, request("GET", "/", &[]), 503).await.0, ["", "", ""]);
}

#[tokio::test]
async fn there_are_at_most_ten_more_tries() {
    let (bodies, _) = tried("Attempts() > 0", request("GET", "/", &[]), 200).await;
    assert_eq!(bodies.len(), 11);
}

#[tokio::test]
async fn a_switch_of_protocols_passes() {
    let options = options(r#"{"retryExpression": "Attempts() < 9"}"#);
    let response = run_with(&options, request("GET", "/", &[]), |_| {
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        Ok(response)
    });
    assert_eq!(response.await.unwrap().status(), 101);
}

#[test]
fn mistakes_are_refused() {
    for option in [
        "maxRequestBodyBytes",
        "memRequestBodyBytes",
        "maxResponseBodyBytes",
        "memResponseBodyBytes",
    ] {
        let text = refused(&options(&format!(r#"{{"{option}": -1}}"#)));
        assert_eq!(text, format!("option `{option}`: cannot be negative"));
    }
    assert_eq!(
        refused(&options(r#"{"retryExpression": "Foo() > 1"}"#)),
        "option `retryExpression`: unsupported function: Foo"
    );
}

#[test]
fn each_side_has_its_own_memory() {
    let memory = |json: &str| options(json).limits().unwrap().map(|limits| limits.memory);
    assert_eq!(memory(r#"{"memRequestBodyBytes": 5, "memResponseBodyBytes": 7}"#), [5, 7]);
    assert_eq!(memory("{}"), [MEMORY, MEMORY]);
}
