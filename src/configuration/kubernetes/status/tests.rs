//! Tests of status writes, and that they preserve other controllers' entries.

use std::sync::Arc;

use ::http::Method;
use parking_lot::Mutex;

use super::*;
use crate::core::Service;
use crate::objects::Resource as _;

const LIST: List = List { name: "parents", place: "parentRef", controller: "ours", most: 3 };

fn entry(controller: &str, place: &str, reporting: &str) -> Value {
    let conditions = json!([{"reason": reporting, "lastTransitionTime": NOW}]);
    json!({"controllerName": controller, "parentRef": {"name": place}, "conditions": conditions})
}

fn object(status: &Value) -> DynamicObject {
    let data = json!({"spec": {"size": 1}, "status": status});
    DynamicObject { metadata: Value::Null, data }
}

#[test]
fn only_what_is_ours_changes_in_a_status() {
    let known = json!({"parents": [entry("ours", "a", "old"), entry("theirs", "a", "x")]});
    let desired = vec![entry("ours", "a", "new")];
    let subject = Subject { kind: Service::KIND, meta: &Meta::default(), status: &known };
    let status = Status::in_shared_list(subject, LIST, &desired, |_| true).unwrap();
    // Another controller has written in between.
    let mut newest = object(&json!({
        "parents": [entry("theirs", "a", "y"), entry("ours", "a", "old"), entry("ours", "b", "x")],
        "size": 1,
    }));
    assert!(status.apply_to(&mut newest, "noon"));
    let mut wanted = json!({
        "parents": [entry("theirs", "a", "y"), entry("ours", "a", "new"), entry("ours", "b", "x")],
        "size": 1,
    });
    stamp(&mut wanted, "noon");
    assert_eq!(newest.data, json!({"spec": {"size": 1}, "status": wanted}));
    assert!(!status.apply_to(&mut newest, "later"), "it says so already");
}

#[test]
fn a_status_that_is_not_there_yet_is_made() {
    let status = Status::of(Service::KIND, &Meta::default(), json!({"a": [1]}));
    let mut bare = object(&Value::Null);
    assert!(status.apply_to(&mut bare, "noon"));
    assert_eq!(bare.data["status"], json!({"a": [1]}));
}

/// A mock API with one object, which another controller modifies before our first write. It rejects `update` or `patch`.
fn api(object: &Arc<Mutex<Value>>, refused: &'static Method) -> Client {
    let object = object.clone();
    Client::mock(move |request| {
        let (parts, sent) = request.into_parts();
        let mut object = object.lock();
        let fails = |code: u16| (code, json!({"kind": "Status", "code": code, "message": "no"}));
        let (code, response) = if parts.method == Method::GET {
            (200, json!({"metadata": {}, "items": [object.clone()]}))
        } else if parts.method == refused {
            fails(403)
        } else {
            let sent: Value = serde_json::from_slice(&sent).unwrap();
            let theirs = object["status"]["parents"].as_array_mut().unwrap();
            if theirs.is_empty() {
                theirs.push(entry("theirs", "a", "x"));
                object["metadata"]["resourceVersion"] = "2".into();
            }
            if sent["metadata"]["resourceVersion"] == object["metadata"]["resourceVersion"] {
                object["status"] = sent["status"].clone();
                (200, object.clone())
            } else {
                fails(409)
            }
        };
        (code, response.to_string())
    })
}

/// A writer, and the object that its API has.
fn writer(refused: &'static Method) -> (Writer, Arc<Mutex<Value>>) {
    let metadata = json!({"name": "x", "uid": "1", "resourceVersion": "1"});
    let object = json!({"metadata": metadata, "status": {"parents": []}});
    let object = Arc::new(Mutex::new(object));
    (Writer::new(api(&object, refused), Pace::default()), object)
}

fn reporting(text: &str, uid: &str) -> Status {
    let meta = Meta { name: "x".to_owned(), uid: uid.to_owned(), ..Meta::default() };
    let desired = vec![entry("ours", "a", text)];
    let subject = Subject { kind: Service::KIND, meta: &meta, status: &Value::Null };
    Status::in_shared_list(subject, LIST, &desired, |_| true).unwrap()
}

#[tokio::test]
async fn what_others_write_meanwhile_stays() {
    for refused in [&Method::PATCH, &Method::PUT] {
        let (mut writer, object) = writer(refused);
        assert!(matches!(writer.put(&reporting("new", "1")).await, Ok(true)), "{refused}");
        let status = object.lock()["status"].clone();
        assert_eq!(status["parents"][0]["controllerName"], "theirs");
        assert_eq!(status["parents"][1]["controllerName"], "ours");
    }
}

/// A new status must not get the delay of a reverted one.
#[tokio::test]
async fn a_new_status_is_written_immediately() {
    let (mut writer, object) = writer(&Method::PATCH);
    let (_sender, wanted) = watch::channel(Vec::new());
    let current_reason =
        || object.lock()["status"]["parents"][1]["conditions"][0]["reason"].clone();
    writer.write(&[reporting("one", "1")], &wanted).await;
    writer.write(&[reporting("two", "1")], &wanted).await;
    assert_eq!(current_reason(), "two");
    // It is deleted, and recreated with the same name.
    let bare = json!({"parents": [entry("theirs", "a", "x")]});
    object.lock()["metadata"]["uid"] = "2".into();
    object.lock()["status"] = bare.clone();
    writer.write(&[reporting("two", "2")], &wanted).await;
    assert_eq!(current_reason(), "two");
    // Another controller removes it. The two alternate, but at a limited rate.
    object.lock()["status"] = bare;
    let again = writer.write(&[reporting("two", "2")], &wanted).await.unwrap();
    assert_eq!(current_reason(), Value::Null);
    assert!(again > Instant::now());
    writer.last_writes.values_mut().for_each(|last| last.until = Instant::now());
    writer.write(&[reporting("two", "2")], &wanted).await;
    assert_eq!(current_reason(), "two");
}
