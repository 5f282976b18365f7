//! A real Kubernetes API server, with the rights that `deploy/kubernetes/rbac.yaml` gives.
//!
//! No controllers run: the tests write what those would, such as endpoint slices. The built-in kind rejects loopback
//! addresses, which the test backends have, so it is disabled and served as a custom resource instead.

use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Child;

use super::{output, program};
use crate::support::running::{Running, echo, eventually, free_address, get, within};

const ADMIN: &str = "admin-token";
/// That of our service account.
const OURS: &str = "our-token";
/// Those of accounts with the roles that Traefik's documentation has for its providers.
const INGRESSES: &str = "ingress-token";
const KNATIVE: &str = "knative-token";

/// A custom resource whose definition says nothing of its contents.
const DEFINITION: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: PLURAL.GROUP
  annotations: {api-approved.kubernetes.io: 'https://github.com/kubernetes/enhancements/pull/2160'}
spec:
  group: GROUP
  scope: SCOPE
  names: {kind: KIND, plural: PLURAL, singular: SINGULAR, listKind: KINDList}
  versions:
  - name: VERSION
    served: true
    storage: true
    subresources: {status: {}}
    schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
";

/// API server and store; both end when this is dropped.
struct Api {
    folder: tempfile::TempDir,
    address: String,
    store: String,
    _etcd: Child,
    server: Child,
}

impl Api {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (store, peers) = (free_address(), free_address());
        let etcd = program("etcd", "etcd-server")
            .args(["--name=one", "--unsafe-no-fsync"])
            .arg(format!("--data-dir={}", path("etcd")))
            .arg(format!("--listen-client-urls=http://{store}"))
            .arg(format!("--advertise-client-urls=http://{store}"))
            .arg(format!("--listen-peer-urls=http://{peers}"))
            .arg(format!("--initial-advertise-peer-urls=http://{peers}"))
            .arg(format!("--initial-cluster=one=http://{peers}"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        output(program("openssl", "openssl").args(["genrsa", "-out", &path("sa.key"), "2048"]))
            .await;
        let tokens = format!(
            "{ADMIN},admin,1,system:masters\n{OURS},system:serviceaccount:pontoon:pontoon,2,system:authenticated
{INGRESSES},ingresses,3,system:authenticated\n{KNATIVE},knative,4,system:authenticated\n"
        );
        std::fs::write(path("tokens"), tokens).unwrap();
        let address = free_address();
        let server = Self::server(&folder, &address, &store);
        let mut api = Self { folder, address, store, _etcd: etcd, server };
        api.ready().await;
        api.set_up().await;
        api
    }

    fn server(folder: &tempfile::TempDir, address: &str, store: &str) -> Child {
        let path = |name: &str| folder.path().join(name).display().to_string();
        let log = std::fs::File::create(path("server.out")).unwrap();
        let (host, port) = address.rsplit_once(':').unwrap();
        program("kube-apiserver", "kubernetes-server")
            .arg(format!("--etcd-servers=http://{store}"))
            .arg(format!("--bind-address={host}"))
            .arg(format!("--advertise-address={host}"))
            .arg(format!("--secure-port={port}"))
            .arg(format!("--cert-dir={}", path("certificates")))
            .arg(format!("--service-account-key-file={}", path("sa.key")))
            .arg(format!("--service-account-signing-key-file={}", path("sa.key")))
            .arg("--service-account-issuer=https://kubernetes.default.svc")
            .arg(format!("--token-auth-file={}", path("tokens")))
            .args(["--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24"])
            .args(["--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount"])
            .arg("--runtime-config=discovery.k8s.io/v1=false")
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    async fn ready(&mut self) {
        // The server's own informer of endpoint slices cannot sync before `set_up` has defined them.
        within(Duration::from_mins(2), "the API server", || async {
            self.ask("GET", "/readyz?exclude=informer-sync", "")
                .await
                .filter(|answer| answer == "ok")
        })
        .await;
    }

    /// The server is gone for a while.
    async fn stop(&mut self) {
        self.server.kill().await.unwrap();
    }

    async fn start_again(&mut self) {
        self.server = Self::server(&self.folder, &self.address, &self.store);
        self.ready().await;
    }

    /// The body of a good answer.
    async fn ask(&self, method: &str, path: &str, body: &str) -> Option<String> {
        let mut command = program("curl", "curl");
        command
            .args(["-sk", "--fail", "-X", method, "-H"])
            .arg(format!("Authorization: Bearer {ADMIN}"))
            .args(["-H", "Content-Type: application/apply-patch+yaml", "--data-binary", body])
            .arg(format!("https://{}{path}", self.address));
        let answer = command.output().await.unwrap();
        answer.status.success().then(|| String::from_utf8(answer.stdout).unwrap())
    }

    /// Creates or changes the objects of a file.
    async fn apply(&self, yaml: &str) {
        for document in yaml.split("\n---\n").filter(|document| !document.trim().is_empty()) {
            let object: Value = serde_saphyr::from_str(document).unwrap();
            let path = path(&object) + "?fieldManager=test&force=true";
            let what = format!("{document}\n{path}");
            eventually(&what, || self.ask("PATCH", &path, document)).await;
        }
    }

    async fn delete(&self, path: &str) {
        assert!(self.ask("DELETE", path, "").await.is_some(), "{path}");
    }

    async fn get(&self, path: &str) -> Value {
        serde_json::from_str(&self.ask("GET", path, "").await.unwrap()).unwrap()
    }

    /// Definitions, and what we may do.
    async fn set_up(&self) {
        let gateway = "gateway.networking.k8s.io";
        for (group, version, kind, scope) in [
            ("discovery.k8s.io", "v1", "EndpointSlice", "Namespaced"),
            (gateway, "v1", "GatewayClass", "Cluster"),
            (gateway, "v1", "Gateway", "Namespaced"),
            (gateway, "v1", "HTTPRoute", "Namespaced"),
            (gateway, "v1alpha2", "TCPRoute", "Namespaced"),
            (gateway, "v1beta1", "ReferenceGrant", "Namespaced"),
        ] {
            self.apply(&definition(group, version, kind, scope)).await;
        }
        self.apply(include_str!("../../../deploy/kubernetes/crds.yaml")).await;
        self.apply("{apiVersion: v1, kind: Namespace, metadata: {name: pontoon}}").await;
        self.apply(include_str!("../../../deploy/kubernetes/rbac.yaml")).await;
    }

    /// Options with which a provider finds the server.
    fn options(&self) -> String {
        self.options_with(OURS)
    }

    fn options_with(&self, token: &str) -> String {
        let authorities = self.folder.path().join("certificates/apiserver.crt");
        format!(
            "endpoint: 'https://{}', token: {token}, certAuthFilePath: '{}'",
            self.address,
            authorities.display()
        )
    }
}

/// The definition of a custom resource.
fn definition(group: &str, version: &str, kind: &str, scope: &str) -> String {
    DEFINITION
        .replace("PLURAL", &plural(kind))
        .replace("SINGULAR", &kind.to_lowercase())
        .replace("GROUP", group)
        .replace("VERSION", version)
        .replace("SCOPE", scope)
        .replace("KIND", kind)
}

fn plural(kind: &str) -> String {
    let kind = kind.to_lowercase();
    match kind.strip_suffix('y').filter(|start| !start.ends_with('a')) {
        Some(start) => format!("{start}ies"),
        None if kind.ends_with('s') => format!("{kind}es"),
        None => format!("{kind}s"),
    }
}

/// Where an object stands in the API.
fn path(object: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let (version, kind) = (text(&object["apiVersion"]), text(&object["kind"]));
    let root = if version.contains('/') { "apis" } else { "api" };
    let everywhere =
        ["Namespace", "CustomResourceDefinition", "IngressClass", "GatewayClass", "Node"];
    let namespace = match text(&object["metadata"]["namespace"]).as_str() {
        _ if everywhere.contains(&&*kind) || kind.starts_with("ClusterRole") => String::new(),
        "" => "/namespaces/default".to_owned(),
        namespace => format!("/namespaces/{namespace}"),
    };
    format!("/{root}/{version}{namespace}/{}/{}", plural(&kind), text(&object["metadata"]["name"]))
}

/// A service whose only pod is at an address.
fn service(name: &str, address: &str) -> String {
    let (host, port) = address.rsplit_once(':').unwrap();
    format!(
        "
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{ports: [{{name: http, port: 80, protocol: TCP}}]}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: {name}-1, labels: {{kubernetes.io/service-name: {name}}}}}
addressType: IPv4
ports: [{{name: http, port: {port}}}]
endpoints: [{{addresses: [{host}], conditions: {{ready: true}}}}]
"
    )
}

const ROUTES: &str = "
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: one}
spec: {routes: [{match: Path(`/crd`), kind: Rule, services: [{name: web, port: 80}]}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: ours}
spec: {controller: traefik.io/ingress-controller}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: two}
spec:
  ingressClassName: ours
  rules: [{http: {paths: [{path: /ingress, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}}]
";

#[tokio::test]
async fn routes_of_a_cluster_are_followed_and_outlive_its_api() {
    let mut api = Api::start().await;
    let ((first, one), (second, two)) = (echo("one", "http").await, echo("two", "http").await);
    api.apply(&service("web", &one)).await;
    api.apply(ROUTES).await;
    let startup = format!(
        "
entryPoints: {{web: {{address: '127.0.0.1:0'}}}}
providers:
  providersThrottleDuration: 20ms
  # The only IngressRoute is deleted before the watches have reconnected.
  deletionGracePeriod: 0
  kubernetesCRD: {{{0}}}
  kubernetesIngress: {{{0}, ingressEndpoint: {{ip: 192.0.2.7}}}}
",
        api.options()
    );
    let running = Running::start_in(Running::prepare(&startup, &[])).await;
    for path in ["/crd", "/ingress"] {
        running.until(path, |answer| answer.status == 200).await;
    }
    assert_eq!((first.count() > 0, second.count()), (true, 0));

    // A pod is replaced.
    api.apply(&service("web", &two)).await;
    eventually("the new pod", || async {
        running.until("/crd", |answer| answer.status == 200).await;
        (second.count() > 0).then_some(())
    })
    .await;

    let ingress = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/two";
    eventually("the status", || async {
        let places = &api.get(ingress).await["status"]["loadBalancer"]["ingress"];
        (places[0]["ip"] == "192.0.2.7").then_some(())
    })
    .await;

    // A server that starts again refuses everybody for a moment.
    assert!(
        !running.output().contains("no permission to"),
        "rights are missing: {}",
        running.output()
    );
    api.stop().await;
    running.until("/crd", |answer| answer.status == 200).await;
    eventually("a complaint", || async {
        running.output().contains("keeping the last known state").then_some(())
    })
    .await;
    running.until("/ingress", |answer| answer.status == 200).await;
    api.start_again().await;
    api.delete("/apis/traefik.io/v1alpha1/namespaces/default/ingressroutes/one").await;
    running.until("/crd", |answer| answer.status == 404).await;
    running.until("/ingress", |answer| answer.status == 200).await;
}

/// The names of `a-b/c` and `a/b-c` read the same when they are joined.
#[tokio::test]
async fn namespaces_keep_what_is_theirs_and_nodes_are_told() {
    let api = Api::start().await;
    let ((first, one), (second, two)) = (echo("one", "http").await, echo("two", "http").await);
    for (namespace, name, address) in [("a-b", "c", &one), ("a", "b-c", &two)] {
        api.apply(&format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {namespace}}}}}"))
            .await;
        let own = format!("{{namespace: {namespace}, name: web");
        api.apply(&service("web", address).replace("{name: web", &own)).await;
        api.apply(&format!(
            "
apiVersion: traefik.io/v1alpha1
kind: Middleware
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{addPrefix: {{prefix: /{name}}}}}
---
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {{name: {name}, namespace: {namespace}}}
spec: {{routes: [{{match: Path(`/{name}`), kind: Rule, middlewares: [{{name: {name}}}], services: [{{name: web, port: 80}}]}}]}}
"
        ))
        .await;
    }
    api.apply("{apiVersion: v1, kind: Node, metadata: {name: one}}").await;
    let addresses = "{apiVersion: v1, kind: Node, metadata: {name: one}, status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}}";
    let status = "/api/v1/nodes/one/status?fieldManager=test&force=true";
    eventually("a node", || api.ask("PATCH", status, addresses)).await;
    api.apply(&service("web", &one)).await;
    api.apply(ROUTES).await;

    let startup = format!(
        "
log: {{level: WARN}}
entryPoints: {{web: {{address: '127.0.0.1:0'}}}}
providers:
  providersThrottleDuration: 20ms
  kubernetesCRD: {{{0}}}
  kubernetesIngress: {{{0}, reportNodeInternalIPs: true}}
",
        api.options()
    );
    let running = Running::start_in(Running::prepare(&startup, &[])).await;
    for (path, backend) in [("/c", &first), ("/b-c", &second)] {
        running.until(path, |answer| answer.status == 200).await;
        assert_eq!(backend.hits(0)[0].target, format!("{path}{path}"));
    }
    eventually("the other name", || async {
        running.output().contains("its name `a-b-c` is already used by Middleware").then_some(())
    })
    .await;
    let ingress = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/two";
    eventually("the status", || async {
        let places = &api.get(ingress).await["status"]["loadBalancer"]["ingress"];
        (places[0]["ip"] == "10.1.0.1").then_some(())
    })
    .await;
}

/// What Traefik's documentation lets its providers do: less than ours may, and `update` of statuses only.
const ROLES: &str = "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ingresses}
rules:
- {apiGroups: [''], resources: [services, secrets, nodes, configmaps], verbs: [get, list, watch]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses, ingressclasses], verbs: [get, list, watch]}
- {apiGroups: [networking.k8s.io], resources: [ingresses/status], verbs: [update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: knative}
rules:
- {apiGroups: [''], resources: [services, secrets], verbs: [get, list, watch]}
- {apiGroups: [networking.internal.knative.dev], resources: [ingresses], verbs: [get, list, watch]}
- {apiGroups: [networking.internal.knative.dev], resources: [ingresses/status], verbs: [update]}
";

const KNATIVE_INGRESS: &str = "
apiVersion: networking.internal.knative.dev/v1alpha1
kind: Ingress
metadata:
  name: hello
  annotations: {networking.knative.dev/ingress.class: traefik.ingress.networking.knative.dev}
spec: {rules: [{hosts: [hello.test], http: {paths: [{splits: [{serviceNamespace: default, serviceName: web, servicePort: 80}]}]}}]}
";

#[tokio::test]
async fn the_roles_of_traefik_are_enough() {
    let api = Api::start().await;
    api.apply(ROLES).await;
    for name in ["ingresses", "knative"] {
        api.apply(&format!(
            "
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{name: {name}}}
roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {name}}}
subjects: [{{kind: User, name: {name}}}]
"
        ))
        .await;
    }
    let group = "networking.internal.knative.dev";
    api.apply(&definition(group, "v1alpha1", "Ingress", "Namespaced")).await;
    let (_backend, address) = echo("one", "http").await;
    api.apply(&service("web", &address)).await;
    api.apply(ROUTES).await;
    api.apply(KNATIVE_INGRESS).await;
    let startup = format!(
        "
api: {{insecure: true}}
experimental: {{knative: true}}
entryPoints: {{web: {{address: '127.0.0.1:0'}}, traefik: {{address: '127.0.0.1:0'}}}}
providers:
  providersThrottleDuration: 20ms
  kubernetesIngress: {{{}, ingressEndpoint: {{ip: 192.0.2.7}}}}
  knative: {{{}}}
",
        api.options_with(INGRESSES),
        api.options_with(KNATIVE)
    );
    let running = Running::start_in(Running::prepare(&startup, &[])).await;
    running.until("/ingress", |answer| answer.status == 200).await;
    eventually("the status of the ingress", || async {
        let ingress = "/apis/networking.k8s.io/v1/namespaces/default/ingresses/two";
        let ingress = api.get(ingress).await;
        let is_told = ingress["status"]["loadBalancer"]["ingress"][0]["ip"] == "192.0.2.7";
        // It is written as a whole, and nothing else of it changes.
        assert_eq!(ingress["spec"]["ingressClassName"], "ours");
        is_told.then_some(())
    })
    .await;
    eventually("the status of Knative's ingress", || async {
        let path = format!("/apis/{group}/v1alpha1/namespaces/default/ingresses/hello");
        let ingress = api.get(&path).await;
        (ingress["status"]["conditions"][2]["status"] == "True").then_some(())
    })
    .await;
    let router = "/api/http/routers/default-hello-rule-0-path-0@knative";
    eventually("Knative's router", || async {
        let answer = get(running.address("traefik"), router).await.ok()?;
        answer.text().contains(r#""status":"enabled""#).then_some(())
    })
    .await;
    let output = running.output();
    assert!(!output.contains("no permission to") && !output.contains("not written"), "{output}");
}

/// Such objects were taken, and not served.
#[tokio::test]
async fn the_api_refuses_what_cannot_be_read() {
    let api = Api::start().await;
    let object = |kind: &str, spec: &str| {
        format!(
            "{{apiVersion: traefik.io/v1alpha1, kind: {kind}, metadata: {{name: x}}, spec: {spec}}}"
        )
    };
    for (kind, good, bad) in [
        (
            "IngressRoute",
            "{routes: [{match: Path(`/`), priority: 10, services: [{name: web, port: http}]}]}",
            "{routes: [{match: Path(`/`), priority: '10', services: [{name: web, port: 80}]}]}",
        ),
        ("Middleware", "{stripPrefix: {prefixes: [/x]}}", "{stripPrefix: {prefixes: /x}}"),
        ("Middleware", "{rateLimit: {average: 1, period: 1m}}", "{rateLimit: {average: many}}"),
        ("Middleware", "{plugin: {a: {b: [1, {c: d}]}}}", "{plugin: a}"),
        ("TLSOption", "{clientAuth: {secretNames: [a]}}", "{clientAuth: {secretNames: a}}"),
        ("ServersTransport", "{rootCAs: [{secret: a}]}", "{rootCAs: [a]}"),
        ("TraefikService", "{weighted: {services: [{name: a, port: 80}]}}", "{weighted: []}"),
    ] {
        api.apply(&object(kind, good)).await;
        let bad = object(kind, bad);
        let path = path(&serde_saphyr::from_str(&bad).unwrap()) + "?fieldManager=test&force=true";
        assert_eq!(api.ask("PATCH", &path, &bad).await, None, "{bad}");
    }
}

#[tokio::test]
async fn gateways_tell_what_has_become_of_their_routes() {
    let api = Api::start().await;
    let (backend, address) = echo("one", "http").await;
    let web = free_address();
    let port = web.rsplit_once(':').unwrap().1;
    api.apply(&service("web", &address)).await;
    api.apply(&format!(
        "
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {{name: ours}}
spec: {{controllerName: traefik.io/gateway-controller}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {{name: edge}}
spec: {{gatewayClassName: ours, listeners: [{{name: web, protocol: HTTP, port: {port}}}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {{name: r}}
spec:
  parentRefs: [{{name: edge}}]
  rules:
  - matches: [{{path: {{type: PathPrefix, value: /gateway}}}}]
    filters: [{{type: URLRewrite, urlRewrite: {{path: {{type: ReplacePrefixMatch, replacePrefixMatch: /new}}}}}}]
    backendRefs: [{{name: web, port: 80}}]
"
    ))
    .await;
    let startup = format!(
        "
entryPoints: {{web: {{address: '{web}'}}}}
providers:
  providersThrottleDuration: 20ms
  kubernetesGateway: {{{}, statusAddress: {{ip: 192.0.2.7}}}}
",
        api.options()
    );
    let running = Running::start_in(Running::prepare(&startup, &[])).await;
    running.until("/gateway/x", |answer| answer.status == 200).await;
    assert_eq!(backend.hits(0)[0].target, "/new/x");
    let objects = "/apis/gateway.networking.k8s.io/v1";
    let holds = |status: &Value, kind: &str| {
        let conditions = status["conditions"].as_array().into_iter().flatten();
        conditions.into_iter().any(|one| one["type"] == kind && one["status"] == "True")
    };
    eventually("the statuses", || async {
        let class = api.get(&format!("{objects}/gatewayclasses/ours")).await;
        let gateway = api.get(&format!("{objects}/namespaces/default/gateways/edge")).await;
        let route = api.get(&format!("{objects}/namespaces/default/httproutes/r")).await;
        let told = holds(&class["status"], "Accepted")
            && holds(&gateway["status"], "Programmed")
            && gateway["status"]["addresses"][0]["value"] == "192.0.2.7"
            && gateway["status"]["listeners"][0]["attachedRoutes"] == 1
            && holds(&route["status"]["parents"][0], "ResolvedRefs");
        told.then_some(())
    })
    .await;
    assert!(
        !running.output().contains("no permission to"),
        "rights are missing: {}",
        running.output()
    );
    assert!(!running.output().contains("TCPRoute"), "it has one version: {}", running.output());
    a_newer_route_takes_nothing(&api, &running).await;
}

/// It wants the same as the route `r`, and comes first by its name.
async fn a_newer_route_takes_nothing(api: &Api, running: &Running) {
    let routes = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes";
    let (other, address) = echo("two", "http").await;
    api.apply(&service("other", &address)).await;
    let old = api.get(&format!("{routes}/r")).await["metadata"]["creationTimestamp"].clone();
    eventually("a newer route", || async {
        api.apply(
            "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: a}
spec:
  parentRefs: [{name: edge}]
  rules: [{matches: [{path: {type: PathPrefix, value: /gateway}}], backendRefs: [{name: other, port: 80}]}]
",
        )
        .await;
        let new = api.get(&format!("{routes}/a")).await["metadata"]["creationTimestamp"].clone();
        if new.as_str() > old.as_str() {
            return Some(());
        }
        api.delete(&format!("{routes}/a")).await;
        None
    })
    .await;
    eventually("its status", || async {
        let route = api.get(&format!("{routes}/a")).await;
        let accepted = &route["status"]["parents"][0]["conditions"][0];
        accepted["message"].as_str()?.contains("HTTPRoute `default/r`").then_some(())
    })
    .await;
    running.until("/gateway/x", |answer| answer.status == 200).await;
    assert_eq!(other.count(), 0);
}
