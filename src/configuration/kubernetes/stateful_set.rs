//! The `StatefulSet` that a peer is a pod of: whether it still has a place for that pod.

use std::time::Duration;

use serde_json::Value;
use tokio::time::timeout;

use super::access::Access;

/// Longest wait for the API: the pod is about to end.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Whether `set` (`NAMESPACE/NAME`) has been scaled down, so that `pod` will not return.
pub async fn has_dropped(set: &str, pod: &str) -> Result<bool, String> {
    let (namespace, name) = set.split_once('/').ok_or("it is not of the form NAMESPACE/NAME")?;
    let fetch = async {
        let client = Access::default().client().await?;
        let path = format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{name}");
        let request =
            ::http::Request::get(path).body(Vec::new()).map_err(|error| error.to_string())?;
        client.get::<Value>(request).await.map_err(|error| error.to_string())
    };
    let response = timeout(REQUEST_TIMEOUT, Box::pin(fetch)).await;
    let found = response.map_err(|_elapsed| "the API does not respond".to_owned())??;
    Ok(is_dropped(&found, name, pod))
}

/// A set that is deleted, or that has no pods for a while, comes back with the disks of its pods: none has left then.
fn is_dropped(set: &Value, name: &str, pod: &str) -> bool {
    let number =
        pod.strip_prefix(name).and_then(|rest| rest.strip_prefix('-')?.parse::<u64>().ok());
    let replicas = set["spec"]["replicas"].as_u64().filter(|replicas| *replicas > 0);
    let first = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    let goes_on = set["metadata"]["deletionTimestamp"].is_null();
    goes_on && number.zip(replicas).is_some_and(|(number, replicas)| number >= first + replicas)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_pods_beyond_the_size_of_the_set_have_no_place() {
        let set = json!({"metadata": {"name": "edge"}, "spec": {"replicas": 3}});
        let dropped = |set: &Value, pod: &str| is_dropped(set, "edge", pod);
        assert!(!dropped(&set, "edge-2"));
        assert!(dropped(&set, "edge-3"));
        for other in ["edge", "edge-x", "other-7", "edge-old-7"] {
            assert!(!dropped(&set, other), "{other}");
        }
        let mut paused = set.clone();
        paused["spec"]["replicas"] = json!(0);
        assert!(!dropped(&paused, "edge-3"), "a set without pods is not one that shrinks");
        let mut deleted = set.clone();
        deleted["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        assert!(!dropped(&deleted, "edge-3"));
        let mut later = set;
        later["spec"]["ordinals"] = json!({"start": 5});
        assert!(!dropped(&later, "edge-7") && dropped(&later, "edge-8"));
    }
}
