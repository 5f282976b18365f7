//! Pages, filters and order of lists.

use http_body_util::BodyExt as _;
use pontoon_compile::testing::compiled;
use serde_json::json;

use super::*;

/// Status, `X-Next-Page` and body of what a list call is answered.
async fn asked(
    call: impl Fn(Vec<Value>, &Query) -> Response,
    all: &Value,
    query: &str,
) -> (u16, String, Value) {
    let all = all.as_array().unwrap().clone();
    let response = call(all, &Query::parse(query));
    let status = response.status().as_u16();
    let next = response.headers().get("x-next-page");
    let next = next.map(|next| next.to_str().unwrap().to_owned()).unwrap_or_default();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, next, serde_json::from_slice(&body).unwrap())
}

fn numbers() -> Value {
    (0..5).map(|n| json!({"name": format!("r{n}@file")})).collect()
}

async fn names(kind: Kind, configuration: &Value, query: &str) -> Vec<String> {
    let report = compiled(configuration).report;
    let rates = Rates::from([("api@file".to_owned(), 3.0), ("Web@file".to_owned(), 2.0)]);
    let query = Query::parse(query);
    let rates = Some(&rates).filter(|_| query.get("sortBy") == Some("rate"));
    let response =
        page_of(objects(&report, kind, &Prepared::default(), &query, rates), &query, Item::to_json);
    assert_eq!(response.status(), 200);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let all: Vec<Value> = serde_json::from_slice(&body).unwrap();
    all.iter().map(|one| text(one, "name").to_owned()).collect()
}

#[tokio::test]
async fn pages_say_which_is_next_and_the_last_says_one() {
    for (query, next, count) in [
        ("", "1", 5),
        ("per_page=2", "2", 2),
        ("per_page=2&page=2", "3", 2),
        ("per_page=2&page=3", "1", 1),
        ("per_page=5", "1", 5),
    ] {
        let (status, shown, body) = asked(page, &numbers(), query).await;
        assert_eq!((status, shown.as_str(), body.as_array().unwrap().len()), (200, next, count));
    }
}

#[tokio::test]
async fn a_page_beyond_the_end_and_bad_numbers_are_refused() {
    for (query, message) in [
        ("page=3&per_page=3", "invalid request: page: 3, per_page: 3"),
        ("page=0", "invalid request: page: 0"),
        ("page=-1", "invalid request: page: -1"),
        ("page=x", "invalid request: page: 0"),
        ("per_page=0&page=x", "invalid request: per_page: 0"),
        ("page=99999999999999999999", "invalid request: page: 9223372036854775807"),
    ] {
        let (status, _, body) = asked(page, &numbers(), query).await;
        assert_eq!((status, body), (400, json!({ "message": message })), "{query}");
    }
    assert_eq!(asked(page, &json!([]), "").await, (200, "1".to_owned(), json!([])));
}

fn configuration() -> Value {
    json!({"http": {
        "routers": {
            "Web": {"rule": "Host(`a.test`)", "service": "app", "priority": 10, "entryPoints": ["web", "traefik"],
                "middlewares": ["auth"]},
            "api": {"rule": "Host(`b.test`)", "service": "other@file", "priority": 9, "entryPoints": ["web"]},
            "lost": {"rule": "Host(`c.test`)", "service": "none", "priority": -5, "entryPoints": ["traefik"]},
        },
        "services": {
            "app": {"weighted": {"services": [{"name": "other"}]}},
            "other": {"loadBalancer": {"servers": [{"url": "http://10.0.0.1"}, {"url": "http://10.0.0.2"}]}},
        },
        "middlewares": {"auth": {"addPrefix": {"prefix": "/x"}}, "zip": {"compress": {}}},
    }})
}

#[tokio::test]
async fn routers_are_searched_and_filtered() {
    for (query, found) in [
        ("search=WEB", &["Web@file"][..]),
        ("search=B.test", &["api@file"]),
        ("search=test", &["Web@file", "api@file", "lost@file"]),
        ("search=auth%40file", &["Web@file"]),
        ("search=other", &["api@file"]),
        ("search=+host+A.TEST++web", &["Web@file"]),
        ("search=a.test+other", &[]),
        ("status=DISABLED", &["lost@file"]),
        ("status=dis", &[]),
        ("serviceName=other%40file", &["api@file"]),
        ("serviceName=app@docker", &["Web@file"]),
        ("serviceName=app", &["Web@file"]),
        ("middlewareName=auth@file", &["Web@file"]),
        ("middlewareName=auth", &[]),
        ("provider=file&status=enabled", &["Web@file", "api@file"]),
        ("provider=fil", &[]),
        ("entryPoint=traefik", &["Web@file", "lost@file"]),
        ("entryPoint=traefik&search=a.test", &["Web@file"]),
    ] {
        assert_eq!(names(Kind::HttpRouter, &configuration(), query).await, found, "{query}");
    }
    let servers = names(Kind::HttpService, &configuration(), "search=0.0.2&entryPoint=x").await;
    assert_eq!(servers, ["other@file"]);
}

#[tokio::test]
async fn lists_are_sorted_by_name_unless_asked_otherwise() {
    for (query, order) in [
        ("", ["Web@file", "api@file", "lost@file"]),
        ("direction=desc", ["lost@file", "api@file", "Web@file"]),
        ("direction=DESC", ["lost@file", "api@file", "Web@file"]),
        ("direction=asc", ["Web@file", "api@file", "lost@file"]),
        ("sortBy=priority", ["lost@file", "api@file", "Web@file"]),
        ("sortBy=priority&direction=desc", ["Web@file", "api@file", "lost@file"]),
        ("sortBy=provider", ["Web@file", "api@file", "lost@file"]),
        ("sortBy=status", ["lost@file", "Web@file", "api@file"]),
        ("sortBy=rule&direction=desc", ["lost@file", "api@file", "Web@file"]),
        ("sortBy=service", ["Web@file", "lost@file", "api@file"]),
        ("sortBy=entryPoints", ["api@file", "lost@file", "Web@file"]),
        ("sortBy=rate", ["lost@file", "Web@file", "api@file"]),
    ] {
        assert_eq!(names(Kind::HttpRouter, &configuration(), query).await, order, "{query}");
    }
    let services = |query| async move { names(Kind::HttpService, &configuration(), query).await };
    assert_eq!(services("sortBy=servers").await, ["app@file", "other@file"]);
    assert_eq!(services("sortBy=servers&direction=desc").await, ["other@file", "app@file"]);
    assert_eq!(services("sortBy=type").await, ["other@file", "app@file"]);
    let query = "sortBy=type&direction=desc";
    let middlewares = names(Kind::HttpMiddleware, &configuration(), query).await;
    assert_eq!(middlewares, ["zip@file", "auth@file"]);
}

#[tokio::test]
async fn certificates_are_searched_by_their_names_and_issuers() {
    let all = json!([
        {"name": "aa01", "commonName": "one.test", "issuerCN": "Root", "issuerOrg": "Org", "sans": ["alt.test"],
            "status": "enabled", "notBefore": "2026-01-01T00:00:00Z", "notAfter": "2927-01-01T00:00:00Z"},
        {"name": "bb02", "commonName": "two.test", "issuerCN": "Other", "issuerOrg": "Org", "sans": [],
            "status": "expired", "notBefore": "2025-01-01T00:00:00Z", "notAfter": "2926-01-01T00:00:00Z"},
        {"name": "cc03", "commonName": "new.test", "sans": ["new.test"], "status": "warning"},
    ]);
    for (query, found) in [
        ("search=AA0", &["aa01"][..]),
        ("search=two", &["bb02"]),
        ("search=root", &["aa01"]),
        ("search=ALT", &["aa01"]),
        ("search=org", &["aa01", "bb02"]),
        ("search=org+ROOT+alt", &["aa01"]),
        ("status=expired", &["bb02"]),
        ("sortBy=validUntil", &["cc03", "bb02", "aa01"]),
        ("sortBy=issuer", &["cc03", "bb02", "aa01"]),
        ("sortBy=name&direction=desc", &["bb02", "aa01", "cc03"]),
        ("sortBy=urgency", &["cc03", "bb02", "aa01"]),
        ("sortBy=urgency&direction=desc", &["aa01", "bb02", "cc03"]),
    ] {
        let (_, _, body) = asked(certificates, &all, query).await;
        let names: Vec<&str> =
            body.as_array().unwrap().iter().map(|one| text(one, "name")).collect();
        assert_eq!(names, found, "{query}");
    }
}
