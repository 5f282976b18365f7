//! The ABI's rules for values, headers, targets and statuses, and for what is allowed when.

use pontoon_wasm::Pool;

use crate::support::*;

#[tokio::test]
async fn an_answer_without_any_call_is_an_empty_200() {
    assert_eq!(shown(run(&pool(ANSWER, "")).await).await, "200|content-length=0|");
}

#[tokio::test]
async fn any_next_but_zero_goes_on_and_the_context_comes_back() {
    let check = "(call $is #-2 (local.get 0)) (call $is #0 (local.get 1)) (call $is #201 (call $get_status_code))";
    let response = run(&pool("(return (i64.const 0xfffffffe00000002))", check)).await;
    assert_eq!(response.extensions().get(), Some(&8_u8));
    assert_eq!(shown(response).await, "201|content-length=6 from=server|served");
    assert_eq!(run(&pool("(return (i64.const 0x100000000))", "unreachable")).await.status(), 200);
}

#[tokio::test]
async fn the_head_can_be_read_before_and_after_next() {
    let code = "(call $say (call $get_config #0 #99)) (call $say (call $get_method #0 #99))
        (call $say (call $get_uri #0 #99)) (call $say (call $get_protocol_version #0 #99))
        (call $say (call $get_source_addr #0 #99))
        (call $are #3 #22 (call $get_header_names #0 #0 #22)) (call $say #22)
        (call $are #2 #4 (call $get_header_values #0 'B' #0 #4)) (call $say #4)
        (call $are #0 #0 (call $get_header_values #0 'none' #0 #99))
        (call $are #0 #0 (call $get_header_values #0 'no name' #0 #99))";
    let wanted = "{\"a\":\"1\"}POST/a%20b?c=dHTTP/1.1[::1]:4321b\0content-length\0host\x001\x002\0";
    assert_eq!(said(code).await, wanted);
    assert_eq!(text(run(&pool(BUFFER, code)).await.body_mut()).await, wanted);
}

#[tokio::test]
async fn what_does_not_fit_is_not_written_but_measured() {
    let code = "(call $is #4 (call $get_method #0 #3)) (call $is #4 (call $get_method #0 #0))
        (call $is #4 (call $get_method #-1 #9))
        (call $are #2 #4 (call $get_header_values #0 'b' #0 #3)) (call $say #4)";
    assert_eq!(said(code).await, "\0\0\0\0");
}

#[tokio::test]
async fn the_head_is_changed_but_not_host_and_framing() {
    let code = "(call $set_method 'PUT') (call $set_header_value #0 'B' ' 3 ') (call $add_header_value #0 'b' '4')
        (call $add_header_value #0 'c' '') (call $remove_header #0 'C') (call $remove_header #0 'none')
        (call $set_header_value #0 'Host' 'other.test') (call $set_header_value #0 'Content-Length' '1')
        (call $add_header_value #0 'Transfer-Encoding' 'chunked')";
    let mut request = request();
    session(&pool(code, ""), &mut request).await;
    assert_eq!(request.method(), "PUT");
    assert_eq!(request.extensions().get(), Some(&7_u8));
    assert_eq!(fields(request.headers()), "b=3 b=4 content-length=5 host=example.test");
}

#[tokio::test]
async fn a_uri_replaces_path_and_query() {
    for (set, wanted) in [
        ("", "/"),
        ("/x", "/x"),
        ("/é x?a=%26#", "/%C3%A9%20x?a=%26%23"),
        ("http://other.test?q", "/?q"),
    ] {
        let mut request = request();
        session(&pool(&format!("(call $set_uri '{set}')"), ""), &mut request).await;
        assert_eq!(request.uri().to_string(), wanted);
    }
}

#[tokio::test]
async fn invalid_arguments_trap() {
    for (code, wanted) in [
        ("$set_method ''", "HTTP method cannot be empty"),
        ("$set_method 'A B'", "invalid HTTP method"),
        ("$set_method 'CONNECT'", "invalid HTTP method"),
        ("$set_uri 'relative'", "invalid URI"),
        ("$set_uri '/a\r\n'", "invalid URI"),
        ("$set_uri '/%zz'", "invalid URI"),
        ("$set_uri #65535 #2", "out of memory reading uri"),
        ("$set_status_code #101", "invalid status code 101"),
        ("$set_status_code #65736", "invalid status code 65736"),
        ("$set_header_value #0 '' 'a'", "HTTP header name cannot be empty"),
        ("$set_header_value #0 'a b' 'a'", "invalid HTTP header name"),
        ("$add_header_value #1 'a' 'b\r\nc: d'", "invalid value for the HTTP header a"),
        ("$remove_header #4 'a'", "unsupported header kind: 4"),
        ("$get_header_names #0 #65530 #99", "out of memory writing a list"),
        ("$write_body #2 'a'", "unsupported body kind: 2"),
        ("$read_body #0 #0 #0", "buf_limit==0 reading body"),
        ("$read_body #0 #-1 #-1", "out of memory reading body"),
    ] {
        assert_traps(&pool(&format!("(call {code}) {ANSWER}"), ""), wanted).await;
    }
}

#[tokio::test]
async fn the_request_cannot_be_changed_after_next() {
    for (code, what) in [
        ("$set_method 'PUT'", "set method"),
        ("$set_uri '/'", "set uri"),
        ("$add_header_value #0 'a' 'b'", "add request header"),
        ("$remove_header #2 'a'", "remove request trailer"),
        ("$write_body #0 'a'", "write request body"),
    ] {
        let wanted = format!("can't {what} after next handler,");
        assert_traps(&pool(BUFFER, &format!("(call {code})")), &wanted).await;
    }
}

#[tokio::test]
async fn after_next_messages_need_their_buffer() {
    for (code, what, side) in [
        ("$set_status_code #200", "set status code", "response"),
        ("$set_header_value #1 'a' 'b'", "set response header", "response"),
        ("$write_body #1 'a'", "write response body", "response"),
        ("$read_body #1 #0 #1", "read response body", "response"),
        ("$read_body #0 #0 #1", "read request body", "request"),
    ] {
        let wanted = format!("can't {what} after next handler unless buffer_{side} is enabled");
        assert_traps(&pool("", &format!("(call {code}) return")), &wanted).await;
    }
}

#[tokio::test]
async fn globals_and_features_of_the_start_last_and_nothing_of_a_request_does() {
    let start = r#"(func (export "_start") (drop (call $enable_features #4)))"#;
    let code = format!(
        "(call $is #4 (call $enable_features #0)) (call $is #5 (call $enable_features #9))
        (call $add_header_value #1 'a' 'b') (call $write_body #1 'c')
        (call $set_status_code (i32.add (call $get_status_code) (call $count))) {ANSWER}"
    );
    let pool = Pool::new(&module(&code, "", start), settings());
    assert_eq!(shown(run(&pool).await).await, "201|a=b content-length=1|c");
    assert_eq!(shown(run(&pool).await).await, "202|a=b content-length=1|c");
}

#[tokio::test]
async fn what_is_set_before_next_is_joined_with_the_response() {
    let header = "(call $set_header_value #1 'from' 'guest')";
    let all = format!("{header} (call $set_status_code #418) (call $write_body #1 'my ')");
    for (code, wanted) in [
        (header, "201|content-length=6 from=guest from=server|served"),
        (&all, "418|content-length=9 from=guest|my served"),
        (&format!("{BUFFER} {all}"), "201|content-length=9 from=guest from=server|my served"),
    ] {
        assert_eq!(shown(run(&pool(code, "")).await).await, wanted);
    }
}
