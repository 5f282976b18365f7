//! Tests of the headers that clients and servers receive.

use http_body_util::BodyExt as _;
use pontoon_config::decode;
use pontoon_http::{Body, Handler as _, KeepForwardedFor};

use super::*;
use crate::Chain;
use crate::testing::{
    built, ending_in, header, passed, refused, request, response, run_with, secure, service, text,
    warnings,
};

fn headers(json: &str) -> Headers {
    serde_json::from_str(json).unwrap()
}

#[tokio::test]
async fn custom_request_headers_are_set_and_deleted() {
    let options =
        headers(r#"{"customRequestHeaders": {"X-A": "new", "X-B": "", "Host": "inner.test"}}"#);
    let incoming = request("GET", "/", &[("x-a", "old"), ("x-b", "b"), ("host", "outer.test")]);
    let seen = passed(&options, incoming).await;
    assert_eq!(header(seen.headers(), "x-a"), "new");
    assert_eq!(header(seen.headers(), "x-b"), "");
    assert_eq!(seen.host(), Some("inner.test"));
}

#[tokio::test]
async fn an_empty_forwarded_for_also_keeps_the_address_out() {
    let options = headers(r#"{"customRequestHeaders": {"X-Forwarded-For": ""}}"#);
    let mut seen = passed(&options, request("GET", "/", &[("x-forwarded-for", "::1")])).await;
    assert!(seen.headers().get("x-forwarded-for").is_none());
    assert!(seen.extensions_mut().get::<KeepForwardedFor>().is_some());
}

#[tokio::test]
async fn custom_response_headers_win_over_the_server_and_security() {
    let options = headers(
        r#"{"frameDeny": true, "customResponseHeaders": {"X-Frame-Options": "SAMEORIGIN", "X-Powered-By": ""}}"#,
    );
    let reply = run_with(&options, request("GET", "/", &[]), |_| {
        Ok(::http::Response::builder().header("x-powered-by", "php").body(Body::Empty).unwrap())
    });
    let reply = reply.await.unwrap();
    assert_eq!(header(reply.headers(), "x-frame-options"), "SAMEORIGIN");
    assert_eq!(header(reply.headers(), "x-powered-by"), "");
}

/// YAML's `|` and `>` end a text with a line end, which once disabled all routers of the middleware.
#[tokio::test]
async fn values_of_several_lines_become_one_line() {
    let options = headers(
        r#"{"contentSecurityPolicy": "default-src 'self';\nscript-src 'self'\n", "customResponseHeaders": {"X-A": "a\r\n"}}"#,
    );
    let reply = response(&options, request("GET", "/", &[])).await;
    assert_eq!(
        header(reply.headers(), "content-security-policy"),
        "default-src 'self'; script-src 'self'"
    );
    assert_eq!(header(reply.headers(), "x-a"), "a");
}

#[tokio::test]
async fn errors_get_the_headers_and_stay_safe_to_retry() {
    let options = headers(r#"{"frameDeny": true}"#);
    let reply = run_with(&options, request("GET", "/", &[]), |_| {
        Err(ProxyError::ConnectTimeout { server: "a".to_owned() })
    });
    let reply = reply.await.unwrap();
    assert_eq!(reply.status(), 504);
    assert_eq!(header(reply.headers(), "x-frame-options"), "DENY");
    assert!(reply.extensions().get::<pontoon_http::NothingSent>().is_some());
}

/// A chain runs them without a future of their own, and nothing may show it.
#[tokio::test]
async fn in_a_chain_the_first_one_sees_the_request_first_and_the_response_last() {
    let edits = |name: &str| {
        let json = format!(
            r#"{{"customRequestHeaders": {{"X-Way": "{name}"}}, "customResponseHeaders": {{"X-Way": "{name}"}}}}"#
        );
        built(&headers(&json)).unwrap()
    };
    let guard = built(&headers(r#"{"allowedHosts": ["inner.test"]}"#)).unwrap();
    assert!(edits("a").as_inline().is_some() && guard.as_inline().is_none());
    let last = service(|request| match header(request.headers(), "x-way") {
        "second" => Err(ProxyError::NoServer),
        other => panic!("{other}"),
    });
    let host = built(&headers(r#"{"customRequestHeaders": {"Host": "inner.test"}}"#)).unwrap();
    let chain = Chain::new(vec![edits("first"), host, guard, edits("second")], last);
    let reply = chain.handle(request("GET", "/", &[])).await.unwrap();
    assert_eq!((reply.status().as_u16(), header(reply.headers(), "x-way")), (503, "first"));
}

fn preflight(origin: &str) -> Request {
    let headers = [
        ("origin", origin),
        ("access-control-request-method", "PUT"),
        ("access-control-request-headers", "X-One"),
    ];
    request("OPTIONS", "/", &headers)
}

#[tokio::test]
async fn preflights_are_answered_here() {
    let options = headers(
        r#"{"accessControlAllowOriginList": ["https://a.test"], "accessControlAllowMethods": ["GET", "PUT"],
            "accessControlAllowHeaders": ["X-One", "X-Two"], "accessControlMaxAge": 100}"#,
    );
    let reply = response(&options, preflight("https://a.test")).await;
    assert_eq!(reply.status(), 200);
    assert_eq!(header(reply.headers(), "content-length"), "0");
    assert_eq!(header(reply.headers(), "access-control-allow-origin"), "https://a.test");
    assert_eq!(header(reply.headers(), "access-control-allow-methods"), "GET,PUT");
    assert_eq!(header(reply.headers(), "access-control-allow-headers"), "X-One,X-Two");
    assert_eq!(header(reply.headers(), "access-control-max-age"), "100");
    let other = response(&options, preflight("https://b.test")).await;
    assert_eq!(header(other.headers(), "access-control-allow-origin"), "");
}

#[tokio::test]
async fn preflights_list_the_exposed_headers() {
    let plain = r#"{"accessControlExposeHeaders": ["X-A", "X-B"]}"#;
    let any = r#"{"accessControlExposeHeaders": ["*"], "accessControlAllowCredentials": true}"#;
    for (options, wanted) in [(plain, "X-A,X-B"), (any, "")] {
        let reply = response(&headers(options), preflight("https://a.test")).await;
        assert_eq!(header(reply.headers(), "access-control-expose-headers"), wanted);
    }
}

/// To CGI, WSGI and PHP they are the same headers; many servers add trailers to the headers.
#[tokio::test]
async fn what_is_set_or_deleted_is_so_under_its_aliases_and_in_trailers() {
    let options = headers(
        r#"{"customRequestHeaders": {"X-A": "new", "X-B": ""}, "customResponseHeaders": {"X-C": "", "X-D": "d"}}"#,
    );
    let mut incoming = request("POST", "/", &[("x_a", "old"), ("x.b", "old"), ("x-ab", "stays")]);
    incoming.replace_body(ending_in(&["x-a", "x_b", "x-sum"]));
    let mut seen = passed(&options, incoming).await;
    let names: Vec<_> = seen.headers().keys().map(ToString::to_string).collect();
    assert_eq!((names.len(), header(seen.headers(), "x-a")), (2, "new"), "{names:?}");
    let body = seen.take_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap().keys().collect::<Vec<_>>(), ["x-sum"]);
    let reply = run_with(&options, request("GET", "/", &[]), |_| {
        Ok(Response::new(ending_in(&["x-c", "x-sum"])))
    });
    let body = reply.await.unwrap().into_body().collect().await.unwrap();
    assert_eq!(body.trailers().unwrap().keys().collect::<Vec<_>>(), ["x-sum"]);
}

#[tokio::test]
async fn a_preflight_without_cors_options_goes_on() {
    let seen = passed(&headers(r#"{"frameDeny": true}"#), preflight("https://a.test")).await;
    assert_eq!(seen.method(), "OPTIONS");
}

#[tokio::test]
async fn wildcards_with_credentials_echo_what_was_asked() {
    let options = headers(
        r#"{"accessControlAllowOriginList": ["*"], "accessControlAllowMethods": ["*"],
            "accessControlAllowHeaders": ["*"], "accessControlAllowCredentials": true}"#,
    );
    let reply = response(&options, preflight("https://a.test")).await;
    assert_eq!(header(reply.headers(), "access-control-allow-origin"), "https://a.test");
    assert_eq!(header(reply.headers(), "access-control-allow-methods"), "PUT");
    assert_eq!(header(reply.headers(), "access-control-allow-headers"), "X-One");
    assert_eq!(header(reply.headers(), "access-control-allow-credentials"), "true");
    let plain = headers(r#"{"accessControlAllowOriginList": ["*"]}"#);
    let reply = response(&plain, preflight("https://a.test")).await;
    assert_eq!(header(reply.headers(), "access-control-allow-origin"), "*");
}

#[tokio::test]
async fn responses_have_origin_exposed_headers_and_vary() {
    let options = headers(
        r#"{"accessControlAllowOriginListRegex": ["^https://[a-z]+\\.test$"], "addVaryHeader": true,
            "accessControlExposeHeaders": ["X-A", "X-B"]}"#,
    );
    let incoming = request("GET", "/", &[("origin", "https://abc.test")]);
    let reply = run_with(&options, incoming, |_| {
        Ok(::http::Response::builder().header("vary", "Accept").body(Body::Empty).unwrap())
    });
    let reply = reply.await.unwrap();
    assert_eq!(header(reply.headers(), "access-control-allow-origin"), "https://abc.test");
    assert_eq!(header(reply.headers(), "access-control-expose-headers"), "X-A,X-B");
    assert_eq!(header(reply.headers(), "vary"), "Accept,Origin");
    let incoming = request("GET", "/", &[("origin", "https://1.test")]);
    let reply = response(&options, incoming).await;
    assert_eq!(header(reply.headers(), "access-control-allow-origin"), "");
    assert_eq!(header(reply.headers(), "vary"), "Origin");
}

#[tokio::test]
async fn security_headers_are_traefik_s() {
    let options = headers(
        r#"{"stsSeconds": 31536000, "stsIncludeSubdomains": true, "stsPreload": true, "frameDeny": true,
            "contentTypeNosniff": true, "browserXssFilter": true, "referrerPolicy": "same-origin",
            "contentSecurityPolicy": "default-src 'self'", "contentSecurityPolicyReportOnly": "x",
            "permissionsPolicy": "camera=()", "publicKey": "pin"}"#,
    );
    let reply = response(&options, secure("GET", "/", &[])).await;
    for (name, value) in [
        ("strict-transport-security", "max-age=31536000; includeSubDomains; preload"),
        ("x-frame-options", "DENY"),
        ("x-content-type-options", "nosniff"),
        ("x-xss-protection", "1; mode=block"),
        ("referrer-policy", "same-origin"),
        ("content-security-policy", "default-src 'self'"),
        ("content-security-policy-report-only", "x"),
        ("permissions-policy", "camera=()"),
        ("public-key-pins", "pin"),
    ] {
        assert_eq!(header(reply.headers(), name), value, "{name}");
    }
}

/// `headers`: `sslRedirect`, `sslTemporaryRedirect`, `sslHost`, `sslForceHost` and `featurePolicy` are taken
/// and change nothing.
#[tokio::test]
async fn deprecated_options_change_nothing() {
    let deprecated = decode::json::<Headers>(
        br#"{"frameDeny": true, "sslRedirect": true, "sslTemporaryRedirect": true, "sslHost": "secure.test",
            "sslForceHost": true, "featurePolicy": "camera 'none'"}"#,
    )
    .unwrap();
    let seen = passed(&deprecated, request("GET", "/", &[("host", "plain.test")])).await;
    assert_eq!(seen.host(), Some("plain.test"));
    let with = response(&deprecated, request("GET", "/", &[("host", "plain.test")])).await;
    let plain = headers(r#"{"frameDeny": true}"#);
    let without = response(&plain, request("GET", "/", &[("host", "plain.test")])).await;
    assert_eq!((with.status(), with.headers()), (without.status(), without.headers()));
}

#[tokio::test]
async fn strict_transport_needs_tls_or_force() {
    let sts = |options: &str, incoming| {
        let options = headers(options);
        async move {
            let reply = response(&options, incoming).await;
            header(reply.headers(), "strict-transport-security").to_owned()
        }
    };
    let proxied = || request("GET", "/", &[("x-forwarded-proto", "https")]);
    assert_eq!(sts(r#"{"stsSeconds": 1}"#, proxied()).await, "");
    assert_eq!(sts(r#"{"stsSeconds": 1, "forceSTSHeader": true}"#, proxied()).await, "max-age=1");
    let by_header = r#"{"stsSeconds": 1, "sslProxyHeaders": {"X-Forwarded-Proto": "https"}}"#;
    assert_eq!(sts(by_header, proxied()).await, "max-age=1");
    let developing = r#"{"stsSeconds": 1, "forceSTSHeader": true, "isDevelopment": true}"#;
    assert_eq!(sts(developing, proxied()).await, "");
}

#[tokio::test]
async fn custom_values_win_over_switches() {
    let options = headers(
        r#"{"frameDeny": true, "customFrameOptionsValue": "SAMEORIGIN", "browserXssFilter": true,
            "customBrowserXSSValue": "0"}"#,
    );
    let reply = response(&options, request("GET", "/", &[])).await;
    assert_eq!(header(reply.headers(), "x-frame-options"), "SAMEORIGIN");
    assert_eq!(header(reply.headers(), "x-xss-protection"), "0");
}

#[tokio::test]
async fn hosts_that_are_not_listed_are_refused() {
    let options =
        headers(r#"{"allowedHosts": ["a.test"], "hostsProxyHeaders": ["X-Forwarded-Host"]}"#);
    assert_eq!(response(&options, request("GET", "/", &[("host", "A.test")])).await.status(), 200);
    let reply = response(&options, request("GET", "/", &[("host", "b.test")])).await;
    assert_eq!(reply.status(), 500);
    assert_eq!(text(reply.into_body()).await, "Bad Host\n");
    let reported = request("GET", "/", &[("host", "b.test"), ("x-forwarded-host", "a.test")]);
    assert_eq!(response(&options, reported).await.status(), 200);
}

#[test]
fn refuses_empty_and_broken_options() {
    assert_eq!(refused(&headers("{}")), "headers configuration not valid");
    let broken = headers(r#"{"sslProxyHeaders": {"not a name": "x"}}"#);
    assert!(refused(&broken).starts_with("option `sslProxyHeaders`: `not a name`: "));
    let broken = headers(r#"{"accessControlAllowOriginListRegex": ["("]}"#);
    assert!(refused(&broken).starts_with("option `accessControlAllowOriginListRegex`: "));
}

#[test]
fn headers_with_impossible_names_are_left_out_with_a_warning() {
    let options = headers(r#"{"customRequestHeaders": {"not a name": "x", "X-A": "1"}}"#);
    let reported = warnings(&options);
    assert!(reported.len() == 1 && reported[0].contains("`not a name`"), "{reported:?}");
}

#[tokio::test]
async fn preflights_say_for_how_long_they_hold() {
    let incoming = [("origin", "https://a.test"), ("access-control-request-method", "GET")];
    for (options, wanted) in [
        (r#"{"addVaryHeader": true}"#, "none"),
        (r#"{"addVaryHeader": true, "accessControlMaxAge": 0}"#, "0"),
        (r#"{"addVaryHeader": true, "accessControlMaxAge": 5}"#, "5"),
        (r#"{"frameDeny": true, "accessControlMaxAge": 0}"#, "none"),
    ] {
        let reply = response(&headers(options), request("OPTIONS", "/", &incoming)).await;
        let age = reply.headers().get("access-control-max-age");
        assert_eq!(age.map_or("none", |age| age.to_str().unwrap()), wanted, "{options}");
    }
}

/// Traefik serves with them, too.
#[tokio::test]
async fn values_without_sense_disable_nothing() {
    let options = headers(
        r#"{"stsSeconds": -1, "forceSTSHeader": true, "customResponseHeaders": {"a b": "c", "X-A": "a"}}"#,
    );
    let reply = response(&options, request("GET", "/", &[])).await;
    assert_eq!(header(reply.headers(), "strict-transport-security"), "max-age=-1");
    assert_eq!(header(reply.headers(), "x-a"), "a");
}
