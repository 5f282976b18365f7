//! Goes through all annotations. `providers/ingress_annotations.py` sends requests for the same list.

use std::collections::BTreeSet;

use super::{ingress, translated};
use crate::follow::Translation;
use crate::ingress_nginx::catalog;
use crate::testing::{options, urls};

const SAMPLES: &str =
    include_str!("../../../../../tests/it/python/providers/ingress_annotations.txt");

const OBJECTS: &str = "
{apiVersion: v1, kind: Secret, metadata: {name: users}, data: {auth: YTp4Cg==}}
---
{apiVersion: v1, kind: Secret, metadata: {name: ca}, data: {ca.crt: QQo=, ca.crl: Qgo=}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: headers}, data: {X-Own: a}}
";

fn with(annotations: &[(&str, &str)]) -> Translation {
    let mut cluster = ingress("i", "web", "/", annotations)
        .replace("spec:\n", "spec:\n  tls: [{hosts: [a.test]}]\n");
    if annotations.contains(&("canary", "true")) {
        cluster += &ingress("main", "new", "/", &[]);
    }
    let provider = r#"{"allowSnippetAnnotations": true, "globalAuthURL": "http://auth.test",
        "globalAllowedResponseHeaders": ["X-Own"]}"#;
    translated(options(provider), &(cluster + OBJECTS))
}

#[test]
fn every_annotation_works_or_is_reported() {
    let mut sampled = BTreeSet::new();
    for line in SAMPLES.lines().filter(|line| !line.starts_with('#')) {
        let (kind, rest) = line.split_once(' ').unwrap();
        let annotations: Vec<_> = rest.split(" | ").map(|it| it.split_once('=').unwrap()).collect();
        let (made, without) = (with(&annotations), with(&annotations[1..]));
        let name = annotations[0].0;
        let names_it = |message: &String| message.contains(&format!("`{name}`"));
        let has_effect = made.configuration.entries() != without.configuration.entries();
        assert_eq!(has_effect, kind != "reported", "{line}");
        assert_eq!(made.warnings.iter().any(names_it), kind == "reported", "{line}");
        assert_eq!(made.problems.iter().any(names_it), kind == "closed", "{line}");
        assert_eq!(made.problems.is_empty(), kind != "closed", "{line}: {:?}", made.problems);
        assert_eq!(urls(&made.configuration).is_empty(), kind == "closed", "{line}");
        sampled.insert(name);
    }
    assert_eq!(catalog::names().collect::<BTreeSet<_>>(), sampled);
    assert_eq!(catalog::names().count(), sampled.len(), "one is listed twice");
}

#[test]
fn client_certificates_and_their_revocations_apply_to_the_whole_host() {
    let cluster = ingress("a", "web", "/a", &[("auth-tls-secret", "ca")])
        + &ingress("b", "web", "/b", &[])
        + OBJECTS;
    let made = serde_json::to_value(translated(options("{}"), &cluster).configuration).unwrap();
    let name = "default-ca-RequireAndVerifyClientCert";
    assert_eq!(made["http"]["routers"]["default-b-rule-0-path-0-tls"]["tls"]["options"], name);
    assert!(made["tls"]["options"][name]["clientAuth"]["crlFiles"].is_array());
}
