//! Bodies, trailers, framing, and what a failed call leaves behind.

use std::time::Duration;

use http::{Method, StatusCode};
use pontoon_wasm::{Body, Failure};

use crate::support::*;

#[tokio::test]
async fn the_end_comes_with_the_last_bytes() {
    let code =
        "(call $are #0 #2 (call $read_body #0 #0 #2)) (call $are #1 #3 (call $read_body #0 #2 #3))
        (call $are #1 #0 (call $read_body #0 #5 #9)) (call $say #5)";
    assert_eq!(said(code).await, "hello");
}

#[tokio::test]
async fn a_body_that_was_read_in_part_or_in_whole_goes_on_whole() {
    let part = "(call $are #0 #3 (call $read_body #0 #0 #3))";
    for code in [part, &format!("{BUFFER} {part} (call $are #1 #2 (call $read_body #0 #0 #9))")] {
        let mut request = request().map(|_| stream(&["he", "", "ll", "o"]));
        session(&pool(code, ""), &mut request).await;
        assert_eq!(request.headers()["content-length"], "5");
        assert_eq!(text(request.body_mut()).await, "hello[sum=1]");
    }
}

#[tokio::test]
async fn bodies_that_nobody_asks_for_are_not_polled_and_have_no_limit() {
    let large = "a".repeat(5000);
    let ((up, upload), (down, download)) = (open_stream(&[&large]), open_stream(&[&large]));
    let (mut request, mut response) = (request().map(|_| upload), response().map(|_| download));
    let pool = pool(BUFFER, "(call $set_header_value #1 'a' 'b')");
    session(&pool, &mut request).await.handle_response(&mut response).await.unwrap();
    for (sender, body) in [(up, request.body_mut()), (down, response.body_mut())] {
        assert_eq!(sender.max_capacity() - sender.capacity(), 1);
        drop(sender);
        assert_eq!(text(body).await, large);
    }
}

#[tokio::test]
async fn the_first_write_replaces_and_later_ones_append() {
    for (code, wanted) in [
        ("(call $write_body #0 'a') (call $write_body #0 'bc')", "abc"),
        ("(call $write_body #0 '')", ""),
    ] {
        let mut request = request();
        session(&pool(code, ""), &mut request).await;
        assert_eq!(request.headers()["content-length"], wanted.len().to_string());
        assert_eq!(text(request.body_mut()).await, wanted);
    }
}

#[tokio::test]
async fn a_reader_keeps_the_body_of_its_first_read() {
    let copy = "(call $say (i32.wrap_i64 (call $read_body #1 #0 #3)))";
    let dash = "(call $write_body #1 '-')";
    let read_first = run(&pool(BUFFER, &format!("{copy} {dash} {copy}"))).await;
    assert_eq!(shown(read_first).await, "201|content-length=7 from=server|ser-ved");
    let written_first = run(&pool(BUFFER, &format!("{dash} {copy} {copy}"))).await;
    assert_eq!(shown(written_first).await, "201|content-length=2 from=server|--");
}

#[tokio::test]
async fn a_buffered_request_body_can_be_read_after_next() {
    let pool = pool(BUFFER, "(call $are #1 #5 (call $read_body #0 #0 #2000)) (call $say #5)");
    for body in [Body::Full("hello".into()), stream(&["hel", "lo"])] {
        let mut answer = exchange(&pool, request().map(|_| body), response()).await.unwrap();
        assert_eq!(text(answer.body_mut()).await, "hello");
    }
    let large = request().map(|_| stream(&[&"a".repeat(1001)]));
    assert!(matches!(exchange(&pool, large, response()).await, Err(Failure::RequestTooLarge)));
}

#[tokio::test]
async fn trailers_are_read_and_changed_on_both_sides() {
    let code = |kind| {
        format!(
            "{BUFFER} (call $are #1 #4 (call $get_header_names #{kind} #0 #9))
            (call $add_header_value #{kind} 'sum' '{kind}')"
        )
    };
    let mut request = request().map(|_| stream(&["hello"]));
    let mut response = response().map(|_| stream(&["served"]));
    session(&pool(&code(2), &code(3)), &mut request)
        .await
        .handle_response(&mut response)
        .await
        .unwrap();
    assert_eq!(http_body::Body::size_hint(request.body()).exact(), None);
    assert_eq!(text(request.body_mut()).await, "hello[sum=1 sum=2]");
    assert_eq!(shown(response).await, "201|from=server|served[sum=1 sum=3]");
}

#[tokio::test]
async fn a_trailer_set_before_next_joins_those_of_the_server() {
    for later in ["", "(call $are #2 #6 (call $get_header_names #3 #0 #9))"] {
        let pool = pool("(call $set_header_value #3 'a' 'b')", later);
        let answer = exchange(&pool, request(), response().map(|_| stream(&["served"]))).await;
        assert_eq!(shown(answer.unwrap()).await, "201|from=server|served[a=b sum=1]");
    }
}

#[tokio::test]
async fn framing_follows_method_and_status() {
    let write = "(call $write_body #1 'abc')";
    let answer = format!("{write} {ANSWER}");
    for (method, status, before, after, wanted) in [
        (Method::HEAD, 200, answer.as_str(), "", "200|content-length=3|"),
        (Method::HEAD, 200, "", "", "200|content-length=6 from=server|"),
        (Method::HEAD, 200, BUFFER, write, "200|from=server|"),
        (Method::GET, 200, "(call $set_method 'HEAD')", "", "200|content-length=0 from=server|"),
        (Method::GET, 200, BUFFER, "(call $set_status_code #204)", "204|from=server|"),
        (Method::GET, 304, BUFFER, write, "304|from=server|"),
        (
            Method::GET,
            304,
            BUFFER,
            "(call $set_status_code #200)",
            "200|content-length=0 from=server|",
        ),
    ] {
        let (mut request, mut response) = (request(), response().map(|_| Body::default()));
        *request.method_mut() = method;
        *response.status_mut() = StatusCode::from_u16(status).unwrap();
        let answer = exchange(&pool(before, after), request, response).await.unwrap();
        assert_eq!(shown(answer).await, wanted);
    }
}

#[tokio::test]
async fn an_upgrade_has_no_body_for_the_guest() {
    let code = "(call $are #1 #0 (call $read_body #1 #0 #9)) (call $write_body #1 'a')
        (call $set_status_code (call $get_status_code))";
    let upgrade = http::Response::builder().status(101).body(Body::Full("tunnel".into())).unwrap();
    let answer = exchange(&pool(BUFFER, code), request(), upgrade).await.unwrap();
    assert_eq!(shown(answer).await, "101||tunnel");
}

#[tokio::test]
async fn large_and_broken_bodies_are_no_traps() {
    let read = |kind| format!("{BUFFER} (drop (call $read_body #{kind} #0 #2000))");
    let pool = pool(&read(0), &read(1));
    let sized = |length| stream(&[&"a".repeat(length)]);
    let broken = || {
        let (sender, body) = open_stream(&["a"]);
        sender.try_send(Err("reset".into())).unwrap();
        body
    };
    let send = |up, down| exchange(&pool, request().map(|_| up), response().map(|_| down));
    send(sized(1000), sized(1000)).await.unwrap();
    assert!(matches!(send(sized(1001), sized(1)).await, Err(Failure::RequestTooLarge)));
    assert!(matches!(send(sized(1), sized(1001)).await, Err(Failure::ResponseTooLarge)));
    assert!(matches!(send(broken(), sized(1)).await, Err(Failure::RequestBody(_))));
    assert!(matches!(send(sized(1), broken()).await, Err(Failure::ResponseBody(_))));
    assert_eq!(pool.stats().traps, 0);
}

#[tokio::test]
async fn a_trap_leaves_the_request_as_it_was() {
    let code = "(call $set_method 'PUT') (call $set_uri '/x') (call $remove_header #0 'b')
        (drop (call $read_body #0 #0 #2)) (call $write_body #0 'x') (call $remove_header #2 'sum') unreachable";
    let mut sent = request().map(|_| stream(&["hel", "lo"]));
    assert!(matches!(offer(&pool(code, ""), &mut sent).await, Err(Failure::Trap(_))));
    assert_eq!(text(sent.body_mut()).await, "hello[sum=1]");
    assert_eq!(format!("{:?}", sent.map(drop)), format!("{:?}", request().map(drop)));
}

#[tokio::test]
async fn a_trap_leaves_the_response_as_it_was() {
    let code = "(call $set_status_code #500) (call $remove_header #1 'from')
        (drop (call $read_body #1 #0 #2)) (call $write_body #1 'x') unreachable";
    let early = "(call $set_header_value #1 'a' 'b') (call $write_body #1 'y')";
    for before in [BUFFER, early, &format!("{BUFFER} {early}")] {
        let mut response = response().map(|_| stream(&["ser", "ved"]));
        let session = session(&pool(before, code), &mut request()).await;
        assert!(matches!(session.handle_response(&mut response).await, Err(Failure::Trap(_))));
        assert_eq!(shown(response).await, "201|content-length=6 from=server|served[sum=1]");
    }
}

#[tokio::test]
async fn a_cancelled_call_gives_the_message_back() {
    let pool = pool(BUFFER, "(drop (call $read_body #1 #0 #99))");
    let (sender, body) = open_stream(&["served"]);
    let mut response = response().map(|_| body);
    let call = session(&pool, &mut request()).await.handle_response(&mut response);
    tokio::time::timeout(Duration::from_millis(5), call).await.unwrap_err();
    drop(sender);
    assert_eq!(shown(response).await, "201|content-length=6 from=server|served");
    assert_eq!(pool.stats().instances, 0);
}
