//! Helpers for the tests of all providers.

use pontoon_config::decode;
use pontoon_config::node::{Document, Format};
use pontoon_dynamic::Configuration;
use serde::de::DeserializeOwned;

use super::follow::Translate;

/// A service and its pods, as YAML documents.
pub(crate) fn pods(name: &str, port: u16, addresses: &[&str]) -> String {
    let endpoints = addresses.iter().map(|address| format!("{{addresses: [{address}]}}"));
    let endpoints = endpoints.collect::<Vec<_>>().join(", ");
    format!(
        "
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{clusterIP: 10.96.0.1, ports: [{{name: http, port: {port}}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}-x, labels: {{kubernetes.io/service-name: {name}}}}}
ports: [{{name: http, port: {port}}}]
endpoints: [{endpoints}]
---
"
    )
}

/// Fails with the first object that differs.
#[track_caller]
pub(crate) fn assert_configuration(made: &Configuration, expected: &str) {
    let document = Document::parse("expected", expected, Format::Yaml).unwrap();
    let expected = Configuration::decode(&document).unwrap().entries();
    let made = made.entries();
    let text = |value: &Vec<u8>| String::from_utf8(value.clone()).unwrap();
    for (key, value) in &expected {
        assert_eq!(
            made.get(key).map(text),
            Some(text(value)),
            "{key}; there is: {:?}",
            made.keys()
        );
    }
    let more: Vec<&String> = made.keys().filter(|key| !expected.contains_key(*key)).collect();
    assert!(more.is_empty(), "not expected: {more:?}");
}

/// Decodes options as a startup file would.
#[track_caller]
pub(crate) fn options<T: DeserializeOwned>(json: &str) -> T {
    decode::json(json.as_bytes()).unwrap()
}

/// The source options that all providers accept.
pub(crate) const SOURCE: &str = r#""endpoint": "https://a.test", "token": "t", "certAuthFilePath": "/ca", "throttleDuration": "2s""#;

/// Asserts that a provider uses the options in [`SOURCE`].
#[track_caller]
pub(crate) fn assert_source(provider: &impl Translate, namespaces: &[&str], selector: &str) {
    let source = provider.source();
    assert_eq!(source.access.endpoint, "https://a.test");
    assert_eq!(source.access.token.as_str(), "t");
    assert_eq!(source.access.authorities, "/ca");
    assert_eq!(source.throttle.as_secs(), 2);
    assert_eq!(source.namespaces, namespaces);
    assert_eq!(provider.watched()[0].selector, selector);
}

/// Services that only some options let be used: `outer`, which is a name elsewhere, and `empty`, without pods.
pub(crate) const STRANGE: &str = "
apiVersion: v1
kind: Service
metadata: {name: outer}
spec: {type: ExternalName, externalName: b.test, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: empty}
spec: {clusterIP: 10.96.0.9, ports: [{port: 80}]}
---
";

/// The URLs of all servers.
pub(crate) fn urls(configuration: &Configuration) -> Vec<String> {
    let services = configuration.http.iter().flat_map(|http| http.services.values());
    let balancers = services.filter_map(|service| service.load_balancer.as_ref());
    let urls = balancers.flat_map(|balancer| &balancer.servers).map(|server| server.url.clone());
    let mut urls: Vec<String> = urls.collect();
    urls.sort();
    urls
}
