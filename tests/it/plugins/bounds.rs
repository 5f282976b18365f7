//! A guest that loops, allocates or traps costs its own requests and no others.

use serde_json::{Value, json};

use super::guests::install;
use super::{TELLS_OPTIONS, answering, api, prepare, rewrite, routes, start};
use crate::support::running::{Running, eventually, get};

const LOOPS: &str = "(loop $again (br $again))";

/// One core, with a plugin `p` that runs `code`.
async fn running(code: &str, settings: Value) -> Running {
    let folder =
        prepare(&json!({"localPlugins": {"p": {"moduleName": "p", "settings": settings}}}));
    install(folder.path(), "p", &answering(code));
    start(folder, &[("PONTOON_CORES", "1")]).await
}

#[tokio::test]
async fn while_a_guest_loops_its_core_serves_others_and_a_full_queue_is_503() {
    let proxy = running(LOOPS, json!({"timeout": "1h", "maxInstances": 1, "maxQueue": 0})).await;
    let stuck = tokio::spawn(get(proxy.address("web"), "/p"));
    eventually("an instance", || async {
        (api(&proxy, "/api/plugins").await[0]["instances"] == 1).then_some(())
    })
    .await;
    for _ in 0..20 {
        assert_eq!(get(proxy.address("traefik"), "/ping").await.unwrap().status, 200);
    }
    assert_eq!(get(proxy.address("web"), "/p").await.unwrap().status, 503);
    assert!(!stuck.is_finished());
}

#[tokio::test]
async fn a_failure_is_a_plain_500_whose_id_stands_in_the_log() {
    let grows = "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))) (if (i32.le_u (memory.size) (i32.const 16)) (then unreachable))";
    for (code, timeout) in [("unreachable", "1h"), (LOOPS, "50ms"), (grows, "1h")] {
        let proxy = running(code, json!({"timeout": timeout, "maxMemoryBytes": 1 << 20})).await;
        let answer = get(proxy.address("web"), "/p").await.unwrap();
        let id = answer.header("pontoon-id").unwrap();
        assert_eq!(
            (answer.status, answer.text()),
            (500, format!("Internal Server Error\nid: {id}\n"))
        );
        assert!(proxy.logged(&id).await.contains("p@file"));
        assert_eq!(api(&proxy, "/api/plugins").await[0]["traps"], 1);
    }
}

#[tokio::test]
async fn on_failure_open_lets_the_request_pass() {
    let proxy = running("unreachable", json!({"onFailure": "open"})).await;
    assert_eq!(get(proxy.address("web"), "/p").await.unwrap().status, 418);
}

/// `PONTOON_TEST_ROUNDS=1400` for the long run.
#[tokio::test]
async fn changes_of_options_leave_no_instances_behind() {
    let rounds = std::env::var("PONTOON_TEST_ROUNDS").map_or(20, |text| text.parse().unwrap());
    let proxy = running(TELLS_OPTIONS, json!({"maxInstances": 4})).await;
    for round in 1..=rounds {
        let mut routes = routes(&["p"], &json!({"round": round}));
        for number in 1..80 {
            let mut router = routes["http"]["routers"]["p"].clone();
            router["rule"] = format!("Path(`/{number}`)").into();
            routes["http"]["routers"][format!("r{number}")] = router;
        }
        rewrite(&proxy, &routes);
        proxy.until("/79", |answer| answer.text() == format!(r#"{{"round":"{round}"}}"#)).await;
        if round == 10 || round == rounds {
            eventually("one instance", || async {
                (api(&proxy, "/api/plugins").await[0]["instances"] == 1).then_some(())
            })
            .await;
            println!("after {round} changes: {} bytes", proxy.memory());
        }
    }
}
