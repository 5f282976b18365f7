//! Pages, filters and order of lists.

use http_body_util::BodyExt as _;
use pontoon_compile::testing::compiled;
use serde_json::{Value, json};

use super::*;

fn text<'a>(element: &'a Value, field: &str) -> &'a str {
    element[field].as_str().unwrap_or_default()
}

/// A certificate for `name` and `other` from `issuer` of the organization "Org", that expires in `year`.
fn pair(name: &str, other: &str, issuer: &str, year: i32) -> Arc<Pair> {
    let params = |name: &str| {
        let mut params = rcgen::CertificateParams::new([other.to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.distinguished_name.push(rcgen::DnType::OrganizationName, "Org");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params
    };
    let key = rcgen::KeyPair::generate().unwrap();
    let issuer = rcgen::Issuer::new(params(issuer), rcgen::KeyPair::generate().unwrap());
    let chain = params(name).signed_by(&key, &issuer).unwrap().pem();
    Arc::new(Pair::from_pem(&chain, &key.serialize_pem()).unwrap())
}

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
    let next = next.map_or_default(|next| next.to_str().unwrap().to_owned());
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
    let rates = (query.get("sortBy") == Some("rate")).then_some(&rates);
    let response = page_of(
        objects(&report, kind, &KindIndex::default(), &query, rates),
        &query,
        Item::to_json,
    );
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
    let configured =
        [pair("one.test", "alt.test", "Root", 2927), pair("two.test", "two.test", "Other", 2020)];
    let mut batch = pontoon_acme::acme_store::Batch::default();
    let record = pontoon_acme::state::OrderRecord {
        names: vec!["new.test".to_owned()],
        ..Default::default()
    };
    batch.put_order_record("le", "new.test", Some(record));
    let inventory = certificates::tests::inventory(batch, Vec::new()).await;
    let by_fingerprint =
        format!("search={}", certificates::fingerprint(&configured[0]).unwrap().to_uppercase());
    for (query, found) in [
        (&*by_fingerprint, &["one.test"][..]),
        ("search=two", &["two.test"]),
        ("search=root", &["one.test"]),
        ("search=ALT", &["one.test"]),
        ("search=org", &["one.test", "two.test"]),
        ("search=org+ROOT+alt", &["one.test"]),
        ("status=expired", &["two.test"]),
        ("sortBy=validUntil", &["new.test", "two.test", "one.test"]),
        ("sortBy=issuer", &["new.test", "two.test", "one.test"]),
        ("sortBy=name&direction=desc", &["two.test", "one.test", "new.test"]),
        ("sortBy=urgency", &["new.test", "two.test", "one.test"]),
        ("sortBy=urgency&direction=desc", &["one.test", "two.test", "new.test"]),
    ] {
        let (_, _, body) =
            asked(|_, query| certificates(&inventory, &configured, query), &json!([]), query).await;
        let names: Vec<&str> =
            body.as_array().unwrap().iter().map(|one| text(one, "commonName")).collect();
        assert_eq!(names, found, "{query}");
    }
}
