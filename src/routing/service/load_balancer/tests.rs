//! The decisions of an HTTP load balancer, from its options.

use std::collections::BTreeSet;

use ::http::HeaderValue;
use pontoon_http::Body;
use serde_json::{Value, json};

use super::super::testing::{request, transport};
use super::servers::is_invalid_url;
use super::*;

fn built(options: Value, previous: Option<&LoadBalancer>) -> LoadBalancer {
    let options: options::LoadBalancer = serde_json::from_value(options).unwrap();
    let built = LoadBalancer::new(&options, "x@p", &transport(), previous, &mut |below| below - 1);
    built.unwrap().with_sessions(&options, Sessions::default()).unwrap()
}

fn server(service: &LoadBalancer, url: &str) -> Endpoint {
    service
        .endpoints
        .current_without_lookup()
        .all()
        .iter()
        .find(|one| &**one.server() == url)
        .unwrap()
        .clone()
}

/// The endpoint of a request, and the cookie that its response sets.
fn pick(
    service: &LoadBalancer,
    path: &str,
    cookie: Option<&HeaderValue>,
) -> Option<(Endpoint, Option<HeaderValue>)> {
    let (endpoints, mut request) = (service.endpoints.current_without_lookup(), request(path).0);
    if let Some(cookie) = cookie {
        request.headers_mut().insert(header::COOKIE, cookie.clone());
    }
    let affinity = service.affinity(&endpoints, &request, &|_| false);
    let choice = endpoints.choose(affinity, &|_| false).ok()?;
    let endpoint = choice.attempt.endpoint.clone();
    let response =
        service.finish_response(&endpoints, choice, &request, Response::new(Body::Empty));
    Some((endpoint, response.headers().get(header::SET_COOKIE).cloned()))
}

fn picked(service: &LoadBalancer) -> Option<String> {
    Some(pick(service, "/", None)?.0.server().to_string())
}

#[test]
fn weights_of_zero_and_less_take_a_member_out_except_of_p2c() {
    let servers = json!([{"url": "http://127.0.0.1", "weight": 0}, {"url": "http://127.0.0.2", "weight": -3}]);
    for strategy in ["wrr", "p2c", "hrw", "leasttime"] {
        let service = built(json!({"servers": servers, "strategy": strategy}), None);
        assert_eq!(picked(&service).is_some(), strategy == "p2c", "{strategy}");
    }
}

#[test]
fn a_slow_connection_is_not_abandoned_early_for_another_release() {
    for is_other_release in [false, true] {
        let servers = json!([
            {"url": "http://127.0.0.1", "secondary": true},
            {"url": "http://127.0.0.2", "secondary": true, "standby": is_other_release},
        ]);
        let service = built(json!({"servers": servers}), None);
        let endpoints = service.endpoints.current_without_lookup();
        let choice = endpoints.choose(Default::default(), &|_| false).unwrap();
        let waits_long = choice.attempt.hedge_delay() == crate::cooldown::LONG_CONNECT_WAIT;
        assert_eq!(waits_long, is_other_release);
    }
}

#[tokio::test]
async fn a_request_under_way_is_small() {
    let service = built(json!({"servers": [{"url": "http://127.0.0.1"}]}), None);
    let future = service.handle(request("/").0);
    let size = size_of_val(&*future);
    assert!(size <= 1500, "each request has one of these: {size} bytes");
}

#[tokio::test]
async fn without_a_usable_server_it_is_503() {
    let service = built(json!({"servers": [{"url": "http://127.0.0.1", "weight": 0}]}), None);
    let (request, exchange) = request("/");
    let error = service.handle(request).await.unwrap_err();
    assert!(matches!(error, ProxyError::NoServer));
    assert_eq!(exchange.record().service.as_deref(), Some("x@p"), "the log names it anyway");
    assert!(!service.up());
}

#[test]
fn servers_are_shuffled_by_what_random_says() {
    let options: options::LoadBalancer = serde_json::from_value(
        json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}, {"url": "http://127.0.0.3"}]}),
    )
    .unwrap();
    let first = |random: usize| {
        let random = &mut |below: usize| random % below;
        let built = LoadBalancer::new(&options, "x@p", &transport(), None, random).unwrap();
        picked(&built).unwrap()
    };
    assert_ne!(first(0), first(5));
}

/// One URL that was empty took the whole service away.
#[test]
fn servers_that_cannot_be_asked_are_left_out_with_a_warning() {
    let servers = json!([{"url": "http://127.0.0.1"}, {"url": ""}, {"url": "http://b:99999"}]);
    let service = built(json!({"servers": servers, "healthCheck": {"mode": "gprc"}}), None);
    assert!((0..4).all(|_| picked(&service).unwrap() == "http://127.0.0.1"));
    let [empty, port, mode] = service.warnings() else { panic!("{:?}", service.warnings()) };
    assert!(empty.starts_with("error parsing server URL : "), "{empty}");
    assert!(port.contains("http://b:99999") && mode.contains("`gprc`"), "{port} {mode}");
    assert_eq!(built(json!({"servers": [{"url": "http://127.0.0.1"}]}), None).warnings(), [""; 0]);
}

/// Its routers have to stay: a wider one would take their requests past their middlewares.
#[test]
fn a_service_is_refused_only_for_what_is_no_url() {
    for url in
        ["whoami:8000", "//h:1", "ws://h", "http://", "", "/x", "localhost", "http://a:99999"]
    {
        assert!(!is_invalid_url(url), "{url}");
        let service = built(json!({"servers": [{"url": url}]}), None);
        assert_eq!((picked(&service), service.warnings().len()), (None, 1), "{url}");
    }
    for url in ["10.0.0.1:80", ":80", "http://[::1", "http://a b", "http://a:b", "1x://a"] {
        assert!(is_invalid_url(url), "{url}");
    }
}

#[test]
fn clients_may_be_told_apart_by_what_they_ask_for() {
    let servers =
        ["http://127.0.0.1", "http://127.0.0.2", "http://127.0.0.3"].map(|url| json!({"url": url}));
    let options =
        json!({"servers": servers, "strategy": "hrw", "nginxUpstreamHashBy": "$request_uri"});
    let service = built(options, None);
    let chosen = |path: &str| {
        let (server, _) = pick(&service, path, None).unwrap();
        server.upstream.url().to_string()
    };
    let all: BTreeSet<String> = (0..20).map(|number| chosen(&format!("/{number}"))).collect();
    assert_eq!(all.len(), 3);
    assert!((0..4).all(|_| chosen("/1") == chosen("/1")));
}

#[test]
fn servers_that_are_down_are_left_out_and_shown() {
    let service = built(
        json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}], "healthCheck": {"path": "/"}}),
        None,
    );
    assert_eq!(service.reports_health(), Ok(()));
    assert!(service.server_statuses().iter().all(ServerStatus::up), "all start up");
    server(&service, "http://127.0.0.1").health.set_up(false);
    assert!((0..4).all(|_| picked(&service).unwrap() == "http://127.0.0.2"));
    assert_eq!(service.server_statuses().iter().filter(|one| one.up()).count(), 1);
    server(&service, "http://127.0.0.2").health.set_up(false);
    assert!(picked(&service).is_none() && !service.up());
}

#[test]
fn a_sticky_server_is_kept_while_it_is_up() {
    let service = built(
        json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}], "sticky": {"cookie": {"name": "s"}}}),
        None,
    );
    let (first, cookie) = pick(&service, "/", None).unwrap();
    let session = cookie.unwrap();
    for _ in 0..3 {
        let (again, cookie) = pick(&service, "/", Some(&session)).unwrap();
        assert_eq!((again.upstream.url(), cookie), (first.upstream.url(), None));
    }
    first.health.set_up(false);
    let (other, cookie) = pick(&service, "/", Some(&session)).unwrap();
    assert!(other.upstream.url() != first.upstream.url() && cookie.is_some());
}

#[test]
fn a_drained_server_keeps_its_sessions_and_gets_no_new_ones() {
    let service = built(
        json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}], "sticky": {"cookie": {"name": "s"}}}),
        None,
    );
    let (first, cookie) = pick(&service, "/", None).unwrap();
    let first = first.upstream.url().to_string();
    let session = cookie.unwrap();
    let of_session = || pick(&service, "/", Some(&session)).unwrap().0.upstream.url().to_string();
    service.set_server_state(&first, State::Drain);
    assert!((0..4).all(|_| of_session() == first && picked(&service).unwrap() != first));
    service.set_server_state(&first, State::Down);
    assert_ne!(of_session(), first);
    let other = of_session();
    service.set_server_state(&other, State::Drain);
    assert!(picked(&service).is_none() && !service.up(), "nobody takes new sessions");
    service.set_server_state(&first, State::Ready);
    assert_eq!(picked(&service), Some(first));
}

#[test]
fn a_fenced_server_keeps_its_sessions_and_gets_no_new_ones() {
    let with = |fenced: bool| {
        json!({"servers": [{"url": "http://127.0.0.1", "fenced": fenced}, {"url": "http://127.0.0.2", "fenced": !fenced}],
            "sticky": {"cookie": {"name": "s"}}})
    };
    let service = built(with(false), None);
    let (first, cookie) = pick(&service, "/", None).unwrap();
    assert_eq!(&**first.upstream.url(), "http://127.0.0.1");
    let session = cookie.unwrap();
    let service = built(with(true), Some(&service));
    let (kept, cookie) = pick(&service, "/", Some(&session)).unwrap();
    assert_eq!((&**kept.upstream.url(), cookie), ("http://127.0.0.1", None));
    assert!((0..4).all(|_| picked(&service).unwrap() == "http://127.0.0.2"));
}

#[test]
fn what_is_known_of_a_server_survives_a_new_configuration() {
    let with = |servers: Value| json!({"servers": servers, "healthCheck": {"path": "/"}, "strategy": "p2c"});
    let old = built(with(json!([{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}])), None);
    server(&old, "http://127.0.0.1").health.set_up(false);
    server(&old, "http://127.0.0.2").load.try_add_in_flight(1);
    let new = built(
        with(
            json!([{"url": "http://127.0.0.3"}, {"url": "http://127.0.0.2"}, {"url": "http://127.0.0.1"}]),
        ),
        Some(&old),
    );
    assert!(!server(&new, "http://127.0.0.1").health.is_up(), "down until a probe succeeds");
    assert_eq!(server(&new, "http://127.0.0.2").load.in_flight(), 1);
    assert!(server(&new, "http://127.0.0.3").health.is_up());
    let unchecked = built(json!({"servers": [{"url": "http://127.0.0.1"}]}), Some(&new));
    assert!(unchecked.up(), "nobody would bring it back");
}

#[test]
fn turns_go_on_after_a_new_configuration() {
    let options = json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}, {"url": "http://127.0.0.3"}]});
    let old = built(options.clone(), None);
    let first = picked(&old).unwrap();
    let new = built(options, Some(&old));
    let next = [picked(&new).unwrap(), picked(&new).unwrap()];
    assert!(!next.contains(&first), "{first} {next:?}");
}

#[test]
fn failed_requests_take_a_server_out() {
    let service = built(
        json!({"servers": [{"url": "http://127.0.0.1"}, {"url": "http://127.0.0.2"}], "passiveHealthCheck": {"maxFailedAttempts": 2}}),
        None,
    );
    let a = server(&service, "http://127.0.0.1");
    let refused = || Err(ProxyError::Connect { server: "a".into(), reason: "refused".into() });
    let answered = |status: u16| {
        let mut response = Response::new(Body::Empty);
        *response.status_mut() = status.try_into().unwrap();
        Ok(response)
    };
    let record = |result| {
        LoadBalancer::record_outcome(
            &service.endpoints.current_without_lookup(),
            a.standalone_attempt(),
            &result,
        );
    };
    record(refused());
    record(answered(404));
    record(answered(500));
    record(Err(ProxyError::ClientBody(String::new())));
    assert!(a.health.is_up(), "a success clears the count, and the client's error is not counted");
    record(refused());
    assert!(!a.health.is_up());
}

#[test]
fn a_request_counts_until_its_response_ends() {
    let service = built(json!({"servers": [{"url": "http://127.0.0.1"}], "strategy": "p2c"}), None);
    let (endpoints, load) =
        (service.endpoints.current_without_lookup(), server(&service, "http://127.0.0.1").load);
    for (body, in_flight) in [(Body::from("x"), 1), (Body::Empty, 0)] {
        let choice = endpoints.choose(Default::default(), &|_| false).unwrap();
        let _response =
            service.finish_response(&endpoints, choice, &request("/").0, Response::new(body));
        assert_eq!(load.in_flight(), in_flight);
    }
}

#[test]
fn ineffective_limits_cause_a_warning() {
    for (mut options, count) in [
        (json!({"concurrency": {"queueSize": 5}}), 1),
        (json!({"concurrency": {"maxPerServer": 1, "queueTimeout": "-1s"}}), 1),
        (json!({"slowStart": "-5s"}), 1),
        (json!({"slowStart": "5s", "strategy": "hrw"}), 1),
        (json!({"slowStart": "5s", "concurrency": {"maxPerServer": 1}}), 0),
    ] {
        options["servers"] = json!([{"url": "http://127.0.0.1"}]);
        assert_eq!(built(options.clone(), None).warnings().len(), count, "{options}");
    }
}
