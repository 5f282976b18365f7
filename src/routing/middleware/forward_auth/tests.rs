//! Tests of the request to the authenticator, and of the handling of its response.

use ::http::{HeaderMap, HeaderValue};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http_body_util::BodyExt as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::testing::{header, refused, request, response, secure, text, warnings};

fn fixed_address(json: &str) -> FixedAddress {
    let mut options: ForwardAuth = serde_json::from_str(json).unwrap();
    if options.address.is_empty() {
        options.address = "http://auth.test:8000/check?x=1".to_owned();
    }
    let transport = Transport::of_client(&Default::default(), IDLE_CONNECTIONS_MAX).unwrap();
    let authenticator = Authenticator::new(&options.address, transport, None);
    FixedAddress { gate: options.gate("auth@file").unwrap(), authenticator: authenticator.unwrap() }
}

fn gate(json: &str) -> Gate {
    fixed_address(json).gate
}

fn auth_request(json: &str, request: &Request) -> ::http::Request<Bytes> {
    let FixedAddress { gate, authenticator } = fixed_address(json);
    gate.auth_request(&authenticator, request, Bytes::new())
}

/// The response that a rejected client gets.
fn refusal(
    json: &str,
    auth_response: ::http::Response<Bytes>,
    request: &Request,
) -> Result<Response, ProxyError> {
    let FixedAddress { gate, authenticator } = fixed_address(json);
    gate.refusal.response(auth_response, request, &authenticator.base)
}

/// The headers that the authenticator receives for a request from 192.0.2.1.
fn auth_headers(json: &str, request: &Request) -> HeaderMap {
    auth_request(json, request).headers().clone()
}

const FORGED: [(&str, &str); 9] = [
    ("host", "shop.test"),
    ("x-forwarded-for", "10.0.0.1"),
    ("x-forwarded-proto", "https"),
    ("x-forwarded-method", "PUT"),
    ("x-forwarded-host", "forged.test"),
    ("x-forwarded-uri", "/forged"),
    ("x-forwarded-prefix", "/p"),
    ("x_forwarded_port", "1"),
    ("x-real-ip", "10.0.0.1"),
];

fn all(headers: &HeaderMap, names: [&str; 8]) -> [String; 8] {
    names.map(|name| header(headers, name).to_owned())
}

#[test]
fn trust_forward_header_has_three_states() {
    let names = [
        "x-forwarded-for",
        "x-forwarded-proto",
        "x-forwarded-method",
        "x-forwarded-host",
        "x-forwarded-uri",
        "x-forwarded-prefix",
        "x_forwarded_port",
        "x-real-ip",
    ];
    let incoming = request("POST", "/cart?id=7", &FORGED);
    let own = ["192.0.2.1", "http", "POST", "shop.test", "/cart?id=7"];
    let with = |first: [&'static str; 5], rest: [&'static str; 3]| {
        let mut both = first.to_vec();
        both.extend(rest);
        both
    };
    let trusting = auth_headers(r#"{"trustForwardHeader": true}"#, &incoming);
    let believed = ["10.0.0.1, 192.0.2.1", "https", "PUT", "forged.test", "/forged"];
    assert_eq!(all(&trusting, names).to_vec(), with(believed, ["/p", "", "10.0.0.1"]));
    let strict = auth_headers(r#"{"trustForwardHeader": false}"#, &incoming);
    assert_eq!(all(&strict, names).to_vec(), with(own, ["", "", "192.0.2.1"]));
    let unsaid = auth_headers("{}", &incoming);
    assert_eq!(all(&unsaid, names).to_vec(), with(own, ["/p", "", "10.0.0.1"]));
    assert_eq!(header(&auth_headers("{}", &secure("GET", "/", &[])), "x-forwarded-proto"), "https");
}

#[test]
fn the_port_is_sent_if_trust_is_configured() {
    let strict = |request: &Request| {
        let headers = auth_headers(r#"{"trustForwardHeader": false}"#, request);
        header(&headers, "x-forwarded-port").to_owned()
    };
    let forged = ("x-forwarded-proto", "https");
    assert_eq!(strict(&request("GET", "/", &[("host", "a.test"), forged])), "80");
    assert_eq!(strict(&request("GET", "/", &[("host", "a.test:81")])), "81");
    assert_eq!(strict(&secure("GET", "/", &[("host", "a.test")])), "443");
}

#[test]
fn auth_request_headers_choose_what_is_sent_along() {
    let sent = [
        ("host", "shop.test"),
        ("authorization", "Bearer x"),
        ("cookie", "a=b"),
        ("x-forwarded-port", "8443"),
        ("x-forwarded-prefix", "/p"),
    ];
    let incoming = request("GET", "/", &sent);
    let some = auth_headers(r#"{"authRequestHeaders": ["Authorization", "Host"]}"#, &incoming);
    assert_eq!(header(&some, "authorization"), "Bearer x");
    assert_eq!(header(&some, "x-forwarded-host"), "shop.test");
    for name in ["cookie", "host", "x-forwarded-port"] {
        assert!(!some.contains_key(name), "{name}");
    }
    let trusting = auth_headers(
        r#"{"authRequestHeaders": ["Authorization"], "trustForwardHeader": true}"#,
        &incoming,
    );
    assert_eq!(header(&trusting, "x-forwarded-port"), "8443");
    assert_eq!(header(&trusting, "x-forwarded-prefix"), "/p");
}

#[test]
fn hop_by_hop_headers_stay_here() {
    let sent = [
        ("connection", "keep-alive, X-Secret, Upgrade"),
        ("upgrade", "websocket"),
        ("x-secret", "1"),
        ("te", "trailers"),
        ("content-length", "3"),
        ("transfer-encoding", "chunked"),
        ("expect", "100-continue"),
        ("proxy-authorization", "Basic x"),
        ("accept", "*/*"),
    ];
    let headers = auth_headers("{}", &request("POST", "/", &sent));
    let mut names: Vec<_> = headers.keys().map(HeaderName::as_str).collect();
    names.retain(|name| !name.starts_with("x-forwarded-"));
    names.sort_unstable();
    assert_eq!(names, ["accept", "proxy-authorization", "user-agent"]);
}

/// As in Traefik, Go's `User-Agent` replaces a missing one, unless `trustForwardHeader` is set.
#[test]
fn a_client_without_a_name_is_given_one_if_trust_is_unset() {
    let name = |json: &str, sent: &[(&str, &str)]| {
        header(&auth_headers(json, &request("GET", "/", sent)), "user-agent").to_owned()
    };
    let trusting = r#"{"trustForwardHeader": true}"#;
    let strict = r#"{"trustForwardHeader": false}"#;
    let listed = r#"{"trustForwardHeader": true, "authRequestHeaders": ["X-A"]}"#;
    for (json, without, with) in
        [("{}", "Go-http-client/1.1", "x"), (trusting, "", "x"), (strict, "", "x")]
    {
        assert_eq!(name(json, &[]), without, "{json}");
        assert_eq!(name(json, &[("user-agent", "x")]), with, "{json}");
        assert!(
            !auth_headers(json, &request("GET", "/", &[("user-agent", "")]))
                .contains_key("user-agent")
        );
    }
    assert_eq!(name(listed, &[("user-agent", "x")]), "Go-http-client/1.1");
}

#[test]
fn preserve_request_method_asks_with_the_clients_method() {
    let auth_request = |json: &str, method: &str| {
        auth_request(json, &request(method, "/x", &[])).method().to_string()
    };
    assert_eq!(auth_request("{}", "DELETE"), "GET");
    assert_eq!(auth_request(r#"{"preserveRequestMethod": true}"#, "DELETE"), "DELETE");
}

#[test]
fn a_name_and_a_password_of_the_address_are_sent_where_the_client_sends_none() {
    let json = r#"{"address": "http://ann:se%20cret@auth.test/"}"#;
    let value = format!("Basic {}", STANDARD.encode("ann:se cret"));
    assert_eq!(header(&auth_headers(json, &request("GET", "/", &[])), "authorization"), value);
    let own = request("GET", "/", &[("authorization", "Bearer x")]);
    assert_eq!(header(&auth_headers(json, &own), "authorization"), "Bearer x");
    assert_eq!(auth_request(json, &own).uri(), "/");
}

fn map(lines: &[(&'static str, &'static str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers.append(*name, HeaderValue::from_static(value));
    }
    headers
}

/// The request's headers after successful authentication.
fn copied(json: &str, sent: HeaderMap, auth_response: &HeaderMap) -> HeaderMap {
    let mut request = request("GET", "/", &[]);
    *request.headers_mut() = sent;
    gate(json).copied.apply(&mut request, auth_response).unwrap();
    std::mem::take(request.headers_mut())
}

#[test]
fn auth_response_headers_are_copied_and_never_the_clients() {
    let json = r#"{"authResponseHeaders": ["X-User", "X-Group", "Host", "Content-Length"]}"#;
    let sent = map(&[
        ("host", "shop.test"),
        ("content-length", "3"),
        ("x-user", "root"),
        ("x_user", "root"),
        ("x.user", "root"),
        ("x-group", "wheel"),
        ("x~group", "wheel"),
        ("x-other", "1"),
    ]);
    let auth_response = map(&[
        ("x-user", "ann"),
        ("x-user", "bob"),
        ("x-more", "1"),
        ("host", "other.test"),
        ("content-length", "99"),
    ]);
    let wanted = map(&[
        ("host", "shop.test"),
        ("content-length", "3"),
        ("x-other", "1"),
        ("x-user", "ann"),
        ("x-user", "bob"),
    ]);
    assert_eq!(copied(json, sent, &auth_response), wanted);
}

#[test]
fn auth_response_headers_regex_matches_canonical_names() {
    let json = r#"{"authResponseHeadersRegex": "^X-Auth-"}"#;
    let sent = map(&[
        ("host", "shop.test"),
        ("x-auth-role", "admin"),
        ("x_auth_role", "admin"),
        ("x.auth!role", "admin"),
        ("x-au", "stays"),
    ]);
    let auth_response = map(&[("x-auth-user", "ann"), ("server", "x")]);
    let wanted = map(&[("host", "shop.test"), ("x-au", "stays"), ("x-auth-user", "ann")]);
    assert_eq!(copied(json, sent, &auth_response), wanted);
    let everything =
        copied(r#"{"authResponseHeadersRegex": "."}"#, map(&FORGED[..1]), &auth_response);
    assert_eq!(header(&everything, "host"), "shop.test");
}

#[test]
fn add_auth_cookies_to_response_replaces_the_servers() {
    let gate = gate(r#"{"addAuthCookiesToResponse": ["session", "gone"]}"#);
    let auth_response = map(&[("set-cookie", "session=new; Path=/"), ("set-cookie", "other=1")]);
    let mut response = map(&[
        ("set-cookie", "cart=7"),
        ("set-cookie", "session=old"),
        ("set-cookie", "gone=1; Secure"),
    ]);
    let cookies = gate.cookies.of(&auth_response).unwrap();
    gate.cookies.put(&mut response, cookies);
    assert_eq!(response, map(&[("set-cookie", "cart=7"), ("set-cookie", "session=new; Path=/")]));
    assert_eq!(gate.cookies.of(&map(&[])), None);
}

fn auth_response(status: u16, lines: &[(&'static str, &'static str)]) -> ::http::Response<Bytes> {
    let mut auth_response = ::http::Response::new(Bytes::from_static(b"denied"));
    *auth_response.status_mut() = StatusCode::from_u16(status).unwrap();
    *auth_response.headers_mut() = map(lines);
    auth_response
}

#[tokio::test]
async fn a_refusal_is_the_authenticators_answer() {
    let lines = [("location", "/login?a=b"), ("x-why", "no"), ("content-length", "6")];
    let response = refusal("{}", auth_response(303, &lines), &request("POST", "/", &[])).unwrap();
    assert_eq!(response.status(), 303);
    assert_eq!(header(response.headers(), "location"), "http://auth.test:8000/login?a=b");
    assert_eq!(header(response.headers(), "x-why"), "no");
    assert_eq!(text(response.into_body()).await, "denied");
    let kept = r#"{"preserveLocationHeader": true}"#;
    let response = refusal(kept, auth_response(303, &lines), &request("GET", "/", &[])).unwrap();
    assert_eq!(header(response.headers(), "location"), "/login?a=b");
    let broken =
        refusal("{}", auth_response(303, &[("location", "1:")]), &request("GET", "/", &[]));
    assert_eq!(broken.unwrap_err().status(), 500);
}

#[tokio::test]
async fn auth_signin_url_takes_the_place_of_a_401_alone() {
    let sign_in = r#"{"authSigninURL": "https://login.test/?a&b"}"#;
    let response = refusal(sign_in, auth_response(401, &[]), &request("GET", "/", &[])).unwrap();
    assert_eq!(response.status(), 302);
    assert_eq!(header(response.headers(), "location"), "https://login.test/?a&b");
    assert_eq!(text(response.into_body()).await, "");
    assert_eq!(
        refusal(sign_in, auth_response(403, &[]), &request("GET", "/", &[])).unwrap().status(),
        403
    );
}

#[tokio::test]
async fn variables_say_whom_to_ask_and_where_to_sign_in() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let options = ForwardAuth {
        address: format!("http://$host:{port}/check?to=$escaped_request_uri"),
        auth_signin_url: "https://$host/start?rd=$request_uri".to_owned(),
        method: "POST".to_owned(),
        variables: true,
        ..ForwardAuth::default()
    };
    let serve = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut read = vec![0; 4096];
        let length = stream.read(&mut read).await.unwrap();
        read.truncate(length);
        let auth_response = b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(auth_response).await.unwrap();
        String::from_utf8(read).unwrap()
    };
    let incoming = request("GET", "/a?b", &[("host", "127.0.0.1")]);
    let (auth_request, auth_response) = tokio::join!(serve, response(&options, incoming));
    assert!(auth_request.starts_with("POST /check?to=%2Fa%3Fb HTTP/1.1"), "{auth_request}");
    assert_eq!(auth_response.status(), 302);
    assert_eq!(header(auth_response.headers(), "location"), "https://127.0.0.1/start?rd=/a?b");
    // Without them, a dollar sign is one.
    let sign_in = r#"{"authSigninURL": "https://$host/"}"#;
    let response =
        refusal(sign_in, self::auth_response(401, &[]), &request("GET", "/", &[])).unwrap();
    assert_eq!(header(response.headers(), "location"), "https://$host/");
}

#[tokio::test]
async fn a_body_that_is_sent_along_reaches_the_server_too() {
    let mut incoming = request("POST", "/", &[]);
    incoming.replace_body(Body::from("12345"));
    assert_eq!(buffer_body(&mut incoming, 5).await.unwrap().unwrap(), "12345");
    assert_eq!(text(incoming.take_body()).await, "12345");
    incoming
        .replace_body(Body::Empty.behind(Bytes::from_static(b"12"), Some(map(&[("x-sum", "3")]))));
    assert_eq!(buffer_body(&mut incoming, 5).await.unwrap().unwrap(), "12");
    let whole = incoming.take_body().collect().await.unwrap();
    assert_eq!(whole.trailers(), Some(&map(&[("x-sum", "3")])));
    incoming.replace_body(Body::from("123456"));
    assert_eq!(buffer_body(&mut incoming, 5).await.unwrap(), None);
}

#[test]
fn limits_are_held_to_what_we_hold() {
    for (option, bytes) in [(None, BYTES_MAX), (Some(-1), BYTES_MAX), (Some(0), 0), (Some(7), 7)] {
        assert_eq!(limit(option), bytes);
    }
    assert_eq!(limit(Some(i64::MAX)), BYTES_MAX);
}

#[test]
fn refuses_what_cannot_work() {
    let refused = |json: &str| refused(&serde_json::from_str::<ForwardAuth>(json).unwrap());
    for (json, begin) in [
        (
            r#"{"address": "http://a", "authResponseHeadersRegex": "(["}"#,
            "option `authResponseHeadersRegex`: `([`",
        ),
        (
            r#"{"address": "http://a", "tls": {"cert": "x"}}"#,
            "option `tls`: `cert` and `key` must be set together",
        ),
        (r#"{"address": "http://a", "tls": {"ca": "x"}}"#, "option `tls`: option `rootCAs`: "),
    ] {
        let text = refused(json);
        assert!(text.starts_with(begin), "{text}");
    }
}

/// If the router were skipped, its requests could reach one without authentication.
#[tokio::test]
async fn without_a_usable_address_nobody_may_pass() {
    for address in ["", "nohost", "ftp://a/", "http://[::1"] {
        let options = ForwardAuth { address: address.to_owned(), ..ForwardAuth::default() };
        assert_eq!(response(&options, request("GET", "/", &[])).await.status(), 500, "{address}");
        let warnings = warnings(&options);
        assert!(
            warnings[0].starts_with("all requests are rejected: option `address`: "),
            "{warnings:?}"
        );
    }
}

#[test]
fn invalid_header_names_are_ignored() {
    let sent = request("GET", "/", &[("cookie", "a=b")]);
    assert!(!auth_headers(r#"{"authRequestHeaders": ["a b"]}"#, &sent).contains_key("cookie"));
    assert_eq!(
        gate(r#"{"authResponseHeaders": ["a b", "X"]}"#).copied.names.iter().collect::<Vec<_>>(),
        ["x"]
    );
}

/// NTLM authenticates connections, so reusing one would admit the next client as the previous user.
#[tokio::test]
async fn a_sign_in_by_connection_lets_nobody_else_in() {
    async fn auth_response(stream: &mut TcpStream) {
        assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
        stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
    }
    for header in ["authorization", "proxy-authorization"] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let FixedAddress { gate, authenticator } = fixed_address(&format!(
            r#"{{"address": "http://{}"}}"#,
            listener.local_addr().unwrap()
        ));
        let serve = async {
            let (mut first, _) = listener.accept().await.unwrap();
            auth_response(&mut first).await;
            tokio::select! {
                () = auth_response(&mut first) => false,
                second = listener.accept() => {
                    auth_response(&mut second.unwrap().0).await;
                    true
                }
            }
        };
        let ann = request("GET", "/", &[(header, "NTLM TlRM")]);
        let bob = request("GET", "/", &[]);
        let authenticate = async {
            for client in [&ann, &bob] {
                let auth_request = gate.auth_request(&authenticator, client, Bytes::new());
                authenticator.client.fetch(auth_request, TIMEOUT, 0).await.unwrap();
            }
        };
        let (has_own_connection, ()) = tokio::join!(serve, authenticate);
        assert!(has_own_connection, "{header}");
    }
}
