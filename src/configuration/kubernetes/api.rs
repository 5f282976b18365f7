//! The REST operations on the objects of one kind.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/>.

use std::time::Duration;

use kube::api::{
    DeleteParams, ListParams, Patch, PatchParams, PostParams, Preconditions, WatchParams,
};
use kube::client::Body;
use kube::core::Request;
use percent_encoding::utf8_percent_encode;
use pontoon_base::percent::NOT_IN_QUERY_VALUE;
use pontoon_base::waits::capped;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::client::{Client, Error};
use super::objects::Kind;

/// The page size of client-go.
const PAGE_SIZE: u32 = 500;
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
    requests: Request,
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
        let metadata = fields.get_mut("metadata").map_or_default(Value::take);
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
        let path = format!("/{root}/{}{scope}/{}", kind.api_version(), kind.plural);
        Self { client, kind, requests: Request::new(path) }
    }

    /// The page that the `continue` token names, or the first one if that is empty.
    pub(super) async fn list(&self, selector: &str, token: &str) -> Result<Page, Error> {
        let mut parameters = ListParams::default().limit(PAGE_SIZE).continue_token(token);
        parameters.label_selector = (!selector.is_empty()).then(|| selector.to_owned());
        self.client.get(self.requests.list(&parameters)?).await
    }

    /// The changes after `resource_version`, one JSON event per line.
    pub(super) async fn watch(
        &self,
        selector: &str,
        resource_version: &str,
    ) -> Result<Body, Error> {
        let parameters = WatchParams {
            label_selector: (!selector.is_empty()).then(|| selector.to_owned()),
            timeout: capped(WATCH_DURATION).as_secs().try_into().ok(),
            ..WatchParams::default()
        };
        self.client.send(self.requests.watch(&parameters, resource_version)?).await
    }

    pub(super) async fn discard_connections(&self) {
        self.client.discard_connections().await;
    }

    /// Reads one object with the permission `list`, which providers need anyway.
    pub(super) async fn find(&self, name: &str) -> Result<Option<DynamicObject>, Error> {
        let parameters = ListParams::default().fields(&format!("metadata.name={name}"));
        let page: Page = self.client.get(self.requests.list(&parameters)?).await?;
        Ok(page.items.into_iter().flatten().next())
    }

    /// Server-side apply, which takes over fields that other managers own.
    pub(super) async fn apply(
        &self,
        name: &str,
        manager: &str,
        object: &Value,
    ) -> Result<(), Error> {
        let parameters = PatchParams::apply(manager).force();
        self.client.write(self.requests.patch(name, &parameters, &Patch::Apply(object))?).await
    }

    /// Fails if another object than the one with `uid` has the name by now.
    pub(super) async fn delete(&self, name: &str, uid: &str) -> Result<(), Error> {
        let only = Preconditions { uid: Some(uid.to_owned()), resource_version: None };
        let parameters = DeleteParams::default().preconditions(only);
        self.client.write(self.requests.delete(name, &parameters)?).await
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
        let (parameters, body) = (PostParams::default(), body.to_string().into_bytes());
        self.client
            .write(self.requests.replace_subresource("status", name, &parameters, body)?)
            .await
    }

    /// Applies a JSON merge patch (RFC 7386).
    pub(super) async fn patch_status(&self, name: &str, patch: &Value) -> Result<(), Error> {
        let (parameters, patch) = (PatchParams::default(), Patch::Merge(patch));
        self.client
            .write(self.requests.patch_subresource("status", name, &parameters, &patch)?)
            .await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const THING: Kind = Kind::of("x.test", "v1", "Thing", "things");

    #[tokio::test]
    async fn paths_follow_group_and_scope() {
        let client = Client::mock(|_| (404, String::new()));
        for (kind, namespace, path) in [
            (Kind::of("", "v1", "Service", "services"), "a", "/api/v1/namespaces/a/services"),
            (THING, "", "/apis/x.test/v1/things"),
            (THING.cluster_wide(), "a", "/apis/x.test/v1/things"),
        ] {
            assert_eq!(Api::new(client.clone(), kind, namespace).requests.url_path, path);
        }
    }

    #[tokio::test]
    async fn an_update_keeps_unknown_fields_and_names_its_kind() {
        let stored = json!({"metadata": {"finalizers": ["f"]}, "spec": {"size": 1}});
        let mut expected = stored.clone();
        expected["apiVersion"] = "x.test/v1".into();
        expected["kind"] = "Thing".into();
        let client = Client::mock(move |request| {
            assert_eq!(request.uri().path(), "/apis/x.test/v1/namespaces/a/things/x/status");
            assert_eq!(serde_json::from_slice::<Value>(request.body()).unwrap(), expected);
            (200, String::new())
        });
        let object = serde_json::from_value(stored).unwrap();
        Api::new(client, THING, "a").replace_status("x", &object).await.unwrap();
    }
}
