//! Affinity outranks trying another server: every form of it, with every cause of a repeat.

use futures_util::future::join_all;
use serde_json::{Value, json};

use super::Proxy;
use super::farm::Action::{Close, Freeze, GoAway, Refuse, Respond};
use super::farm::Protocol::{H2c, Http1};
use super::farm::{Action, Farm, Protocol};
use crate::support::running::send;

const FORMS: [&str; 13] = [
    "cookie",
    "learned",
    "hrw",
    "mcp",
    "ntlm",
    "sticky parent",
    "hashing parent",
    "mcp below weighted",
    "ntlm below weighted",
    "cookie below weighted",
    "sticky parent below weighted",
    "cookie below mirroring",
    "cookie below failover",
];

/// The middleware in the path, and what happens to the attempts before the last. The last two need HTTP/2.
const CAUSES: [(&str, &[Action]); 7] = [
    ("", &[Close]),
    ("/three", &[Close, Close]),
    ("/three", &[Respond(503), Respond(503)]),
    ("/buffer", &[Respond(503)]),
    ("/three", &[Freeze]),
    ("", &[GoAway]),
    ("", &[Refuse]),
];

/// The service `app` has the affinity.
fn services(farm: &Farm, protocol: Protocol, form: &str) -> Value {
    let balancer = |count, options| {
        let mut service = farm.service(protocol, count, options);
        service["loadBalancer"]["serversTransport"] = json!("hasty");
        service["loadBalancer"]["passiveHealthCheck"] = json!({"maxFailedAttempts": 1});
        service
    };
    let (children, cookie) = (json!([{"name": "a"}, {"name": "b"}]), json!({"cookie": {}}));
    let (own, parent) = form.split_once(" below ").unwrap_or((form, ""));
    let inner = match own {
        "cookie" => balancer(2, json!({"sticky": cookie})),
        "learned" => balancer(2, json!({"sticky": {"learn": {"clientIP": true}}})),
        "hrw" => balancer(2, json!({"strategy": "hrw"})),
        "sticky parent" => json!({"weighted": {"services": children, "sticky": cookie}}),
        "hashing parent" => json!({"highestRandomWeight": {"services": children}}),
        _ => balancer(2, json!({})),
    };
    // As in Traefik, a parent without a cookie of its own does not follow those of its children.
    let weight = if matches!(own, "mcp" | "ntlm") { 1 } else { 10_000 };
    let mut app = match parent {
        "weighted" => {
            json!({"weighted": {"services": [{"name": "inner", "weight": weight}, {"name": "c"}]}})
        }
        "mirroring" => json!({"mirroring": {"service": "inner"}}),
        "failover" => {
            json!({"failover": {"service": "inner", "fallback": "c", "errors": {"status": ["500"]}}})
        }
        _ => inner.clone(),
    };
    if own == "mcp" {
        app["middlewares"] = json!(["mcp"]);
    }
    let [a, b, c] = [1; 3].map(|count| balancer(count, json!({})));
    json!({"app": app, "inner": inner, "a": a, "b": b, "c": c})
}

async fn check(protocol: Protocol, form: &str) {
    let farm = Farm::default();
    let proxy = Proxy::start(&farm, services(&farm, protocol, form)).await;
    let mut client = proxy.connect().await;
    let mut get = async |middleware: &str, session: &str, script: &[Action]| {
        farm.play(script);
        let request = format!("GET /app{middleware} HTTP/1.1\r\nHost: a\r\n{session}\r\n");
        send(&mut client, request.as_bytes()).await.unwrap()
    };
    let login = if form.starts_with("ntlm") { "Authorization: NTLM one\r\n" } else { "" };
    let first = get("", login, &[]).await;
    let (home, cookie) =
        (proxy.servers().remove(0), first.header("set-cookie").unwrap_or_default());
    let (cookie, id) = (cookie.split(';').next().unwrap(), first.header("mcp-session-id").unwrap());
    let session = format!("Cookie: {cookie}\r\nMcp-Session-Id: {id}\r\n");
    for (middleware, script) in &CAUSES[..if protocol == H2c { 7 } else { 5 }] {
        let response = get(middleware, &session, script).await;
        let context = format!("{protocol:?} {form} {middleware} {script:?}: {:?}", proxy.servers());
        assert_eq!((response.status, response.header("set-cookie")), (200, None), "{context}");
        assert!(proxy.servers().len() > script.len(), "{context}");
        assert!(proxy.servers().iter().all(|server| *server == home), "{context}");
    }
    if form.ends_with("failover") {
        assert_eq!(get("", &session, &[Respond(500)]).await.status, 200);
        assert_ne!(proxy.servers()[1], home, "a configured failover applies to sessions too");
    }
    farm.stop_accepting(&home).await;
    assert_eq!(get("/three", &session, &[Close]).await.status, 200, "{protocol:?} {form}");
    assert_ne!(proxy.servers().last(), Some(&home), "{protocol:?} {form}");
}

#[tokio::test]
async fn a_repeat_stays_on_its_server_unless_that_accepts_no_connection() {
    for protocol in [Http1, H2c] {
        let forms: Vec<_> =
            FORMS.into_iter().filter(|it| protocol == Http1 || !it.starts_with("ntlm")).collect();
        for some in forms.chunks(4) {
            join_all(some.iter().map(|form| Box::pin(check(protocol, form)))).await;
        }
    }
}
