//! YAML objects in, a dynamic configuration and statuses out.

use super::{Knative, KnativeService};
use crate::follow::{Translate as _, Translation};
use crate::objects::of_yaml;
use crate::testing::{SOURCE, assert_configuration, assert_source, options};

const INGRESS: &str = r"
apiVersion: networking.internal.knative.dev/v1alpha1
kind: Ingress
metadata:
  name: hello
  generation: 3
  annotations: {networking.knative.dev/ingress.class: traefik.ingress.networking.knative.dev}
spec:
  rules:
  - hosts: [hello.test]
    visibility: ExternalIP
    http:
      paths:
      - appendHeaders: {K-A: '1'}
        headers: {K-X: {exact: b}, K-Tag: {exact: a}}
        splits:
        - {serviceNamespace: default, serviceName: one, servicePort: 80, percent: 90, appendHeaders: {K-Revision: one}}
        - {serviceNamespace: default, serviceName: two, servicePort: 80, percent: 10}
  - hosts: [hello.default.svc]
    visibility: ClusterLocal
    http: {paths: [{splits: [{serviceNamespace: default, serviceName: one, servicePort: 80}]}]}
";

fn translated(options: &Knative, yaml: &str) -> Translation {
    let service = |name: &str| {
        let spec = "{clusterIP: 10.96.0.1, ports: [{name: http, port: 80}]}";
        format!("apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {spec}\n---\n")
    };
    let cluster = service("one") + &service("two") + yaml;
    options.translate(&of_yaml(&options.watched(), &cluster))
}

#[test]
fn revisions_share_requests_as_their_split_says() {
    let options = Knative { public_entrypoints: vec!["web".to_owned()], ..Knative::default() };
    let made = translated(&options, INGRESS);
    assert_eq!(made.problems, [] as [&str; 0]);
    assert_configuration(
        &made.configuration,
        r#"
http:
  routers:
    default-hello-rule-0-path-0:
      entryPoints: [web]
      rule: (Host("hello.test")) && (Header("K-Tag","a") && Header("K-X","b"))
      middlewares: [default-hello-rule-0-path-0-append-headers]
      service: default-hello-rule-0-path-0-wrr
  middlewares:
    default-hello-rule-0-path-0-append-headers: {headers: {customRequestHeaders: {K-A: '1'}}}
    default-hello-rule-0-path-0-split-0-append-headers: {headers: {customRequestHeaders: {K-Revision: one}}}
  services:
    default-hello-rule-0-path-0-wrr:
      weighted:
        services:
        - {name: default-hello-rule-0-path-0-split-0, weight: 90}
        - {name: default-hello-rule-0-path-0-split-1, weight: 10}
    default-hello-rule-0-path-0-split-0:
      loadBalancer: {servers: [{url: 'http://10.96.0.1:80'}]}
      middlewares: [default-hello-rule-0-path-0-split-0-append-headers]
    default-hello-rule-0-path-0-split-1: {loadBalancer: {servers: [{url: 'http://10.96.0.1:80'}]}}
"#,
    );
}

#[test]
fn local_services_have_entry_points_of_their_own() {
    let options = Knative { private_entrypoints: vec!["inside".to_owned()], ..Knative::default() };
    let made = translated(&options, INGRESS);
    let routers = made.configuration.http.unwrap().routers;
    assert_eq!(&*routers["default-hello-rule-1-path-0"].entry_points[0], "inside");
}

#[test]
fn the_status_is_written_once_per_generation() {
    let service = KnativeService { name: "edge".to_owned(), namespace: "pontoon".to_owned() };
    let private_service = Some(KnativeService { name: "inner".to_owned(), ..service.clone() });
    let options = Knative { public_service: Some(service), private_service, ..Knative::default() };
    let made = translated(&options, INGRESS);
    let status = &made.statuses[0].value;
    assert_eq!(
        status["publicLoadBalancer"]["ingress"][0]["domainInternal"],
        "edge.pontoon.svc.cluster.local"
    );
    assert_eq!(
        status["privateLoadBalancer"]["ingress"][0]["domainInternal"],
        "inner.pontoon.svc.cluster.local"
    );
    assert_eq!(status["conditions"].as_array().unwrap().len(), 3);
    let reported = INGRESS.replace("spec:\n", "status: {observedGeneration: 3}\nspec:\n");
    assert_eq!(translated(&options, &reported).statuses, []);
}

#[test]
fn options_select_what_is_watched() {
    let json = format!(r#"{{{SOURCE}, "namespaces": ["n"], "labelSelector": "a=b"}}"#);
    assert_source(&options::<Knative>(&json), &["n"], "a=b");
}
