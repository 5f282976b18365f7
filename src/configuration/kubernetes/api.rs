//! The REST operations on the objects of one kind.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/>.

use std::time::Duration;

use ::http::Method;
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_base::waits::capped;
use pontoon_http::Body;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::client::{Client, Error, JSON};
use super::objects::Kind;

/// The page size of client-go.
const PAGE_SIZE: &str = "500";
/// The server ends a watch after this time, which proves that the connection works.
const WATCH_DURATION: Duration = Duration::from_secs(20);
const WATCH_MARGIN: Duration = Duration::from_secs(5);

/// A watch that is silent for this long is broken.
pub(super) fn watch_timeout() -> Duration {
    capped(WATCH_DURATION) + capped(WATCH_MARGIN)
}

/// The objects of one kind, in one namespace or in all.
pub(super) struct Api {
    client: Client,
    kind: Kind,
    path: String,
}

/// An object of any kind. Unknown fields are kept, so that an update loses none.
#[derive(Debug, Deserialize)]
#[serde(from = "Map<String, Value>")]
pub(super) struct DynamicObject {
    pub(super) metadata: Value,
    /// All fields but `apiVersion`, `kind` and `metadata`.
    pub(super) data: Value,
}

/// One page of a list.
#[derive(Deserialize)]
pub(super) struct Page {
    #[serde(default)]
    pub(super) metadata: Value,
    pub(super) items: Option<Vec<DynamicObject>>,
}

impl From<Map<String, Value>> for DynamicObject {
    fn from(mut fields: Map<String, Value>) -> Self {
        let metadata = fields.get_mut("metadata").map(Value::take).unwrap_or_default();
        fields.retain(|name, _| !matches!(name.as_str(), "apiVersion" | "kind" | "metadata"));
        Self { metadata, data: fields.into() }
    }
}

impl Api {
    /// An empty `namespace` stands for all namespaces.
    pub(super) fn new(client: Client, kind: Kind, namespace: &str) -> Self {
        let root = if kind.group.is_empty() { "api" } else { "apis" };
        let scope = if kind.cluster_wide || namespace.is_empty() {
            String::new()
        } else {
            format!("/namespaces/{}", utf8_percent_encode(namespace, NOT_IN_QUERY_VALUE))
        };
        Self {
            client,
            kind,
            path: format!("/{root}/{}{scope}/{}", kind.api_version(), kind.plural),
        }
    }

    /// The page that the `continue` token names, or the first one if that is empty.
    pub(super) async fn list(&self, selector: &str, token: &str) -> Result<Page, Error> {
        let query = [("labelSelector", selector), ("limit", PAGE_SIZE), ("continue", token)];
        self.client.get(&with_query(&self.path, &query)).await
    }

    /// The changes after `resource_version`, one JSON event per line.
    pub(super) async fn watch(
        &self,
        selector: &str,
        resource_version: &str,
    ) -> Result<Body, Error> {
        let seconds = capped(WATCH_DURATION).as_secs().to_string();
        let query = [
            ("watch", "true"),
            ("timeoutSeconds", seconds.as_str()),
            ("labelSelector", selector),
            ("allowWatchBookmarks", "true"),
            ("resourceVersion", resource_version),
        ];
        self.client.stream(&with_query(&self.path, &query)).await
    }

    pub(super) async fn discard_connections(&self) {
        self.client.discard_connections().await;
    }

    /// Reads one object with the permission `list`, which providers need anyway.
    pub(super) async fn find(&self, name: &str) -> Result<Option<DynamicObject>, Error> {
        let target = with_query(&self.path, &[("fieldSelector", &format!("metadata.name={name}"))]);
        let page: Page = self.client.get(&target).await?;
        Ok(page.items.into_iter().flatten().next())
    }

    /// Server-side apply, which takes over fields that other managers own.
    pub(super) async fn apply(
        &self,
        name: &str,
        manager: &str,
        object: &Value,
    ) -> Result<(), Error> {
        let query = [("force", "true"), ("fieldManager", manager)];
        let target = with_query(&self.object_path(name), &query);
        self.client.write(Method::PATCH, &target, "application/apply-patch+yaml", object).await
    }

    /// Fails if another object than the one with `uid` has the name by now.
    pub(super) async fn delete(&self, name: &str, uid: &str) -> Result<(), Error> {
        let options = json!({"preconditions": {"uid": uid}});
        self.client.write(Method::DELETE, &self.object_path(name), JSON, &options).await
    }

    /// Fails with 409 if the object has changed since it was read.
    pub(super) async fn replace_status(
        &self,
        name: &str,
        object: &DynamicObject,
    ) -> Result<(), Error> {
        let mut body = object.data.clone();
        body["apiVersion"] = self.kind.api_version().into();
        body["kind"] = self.kind.name.into();
        body["metadata"] = object.metadata.clone();
        let target = format!("{}/status", self.object_path(name));
        self.client.write(Method::PUT, &target, JSON, &body).await
    }

    /// Applies a JSON merge patch (RFC 7386).
    pub(super) async fn patch_status(&self, name: &str, patch: &Value) -> Result<(), Error> {
        let target = format!("{}/status", self.object_path(name));
        self.client.write(Method::PATCH, &target, "application/merge-patch+json", patch).await
    }

    fn object_path(&self, name: &str) -> String {
        format!("{}/{}", self.path, utf8_percent_encode(name, NOT_IN_QUERY_VALUE))
    }
}

/// Leaves out parameters that are empty.
fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let present = parameters.iter().filter(|(_, value)| !value.is_empty());
    let pairs = present
        .map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, NOT_IN_QUERY_VALUE)));
    format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THING: Kind = Kind::of("x.test", "v1", "Thing", "things");

    #[test]
    fn paths_follow_group_and_scope() {
        let client = Client::mock(|_| (404, String::new()));
        for (kind, namespace, path) in [
            (Kind::of("", "v1", "Service", "services"), "a", "/api/v1/namespaces/a/services"),
            (THING, "", "/apis/x.test/v1/things"),
            (THING.cluster_wide(), "a", "/apis/x.test/v1/things"),
        ] {
            assert_eq!(Api::new(client.clone(), kind, namespace).path, path);
        }
    }

    #[tokio::test]
    async fn an_update_keeps_unknown_fields_and_names_its_kind() {
        let stored = json!({"metadata": {"finalizers": ["f"]}, "spec": {"size": 1}});
        let mut expected = stored.clone();
        expected["apiVersion"] = "x.test/v1".into();
        expected["kind"] = "Thing".into();
        let client = Client::mock(move |request| {
            assert_eq!(request.uri(), "/apis/x.test/v1/namespaces/a/things/x/status");
            assert_eq!(serde_json::from_slice::<Value>(request.body()).unwrap(), expected);
            (200, String::new())
        });
        let object = serde_json::from_value(stored).unwrap();
        Api::new(client, THING, "a").replace_status("x", &object).await.unwrap();
    }
}
