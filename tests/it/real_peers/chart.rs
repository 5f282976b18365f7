//! The Helm chart: values as users of Traefik's chart have them, installed by Helm into a real Kubernetes API.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::{output, output_within, program};
use crate::support::binary;
use crate::support::running::{free_address, within};

const TOKEN: &str = "admin-token";
const CHART: &str = "deploy/kubernetes/chart";
/// Helm waits for the API to know new kinds.
const HELM_MAX: Duration = Duration::from_mins(2);

/// What others define, as far as the chart needs it: group, version, kind, plural, scope.
const DEFINITIONS: [[&str; 5]; 4] = [
    ["gateway.networking.k8s.io", "v1", "GatewayClass", "gatewayclasses", "Cluster"],
    ["gateway.networking.k8s.io", "v1", "Gateway", "gateways", "Namespaced"],
    ["monitoring.coreos.com", "v1", "ServiceMonitor", "servicemonitors", "Namespaced"],
    ["monitoring.coreos.com", "v1", "PrometheusRule", "prometheusrules", "Namespaced"],
];

/// API server and store, of a release that people run today; both end when this is dropped. No controllers run.
pub(crate) struct Kubernetes {
    folder: tempfile::TempDir,
    address: String,
    _store: Child,
    _server: Child,
}

impl Kubernetes {
    pub(crate) async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name).display().to_string();
        let (store, peers, address) = (free_address(), free_address(), free_address());
        let log = || Stdio::from(std::fs::File::create(path("log")).unwrap());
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
        output(program("openssl", "openssl").args(["genrsa", "-out", &path("key"), "2048"])).await;
        std::fs::write(path("tokens"), format!("{TOKEN},admin,1,system:masters\n")).unwrap();
        let (host, port) = address.rsplit_once(':').unwrap();
        let server = program("kube-apiserver", "kubernetes-server")
            .arg(format!("--etcd-servers=http://{store}"))
            .arg(format!("--bind-address={host}"))
            .arg(format!("--advertise-address={host}"))
            .arg(format!("--secure-port={port}"))
            .arg(format!("--cert-dir={}", path("certificates")))
            .arg(format!("--token-auth-file={}", path("tokens")))
            .arg(format!("--service-account-key-file={}", path("key")))
            .arg(format!("--service-account-signing-key-file={}", path("key")))
            .arg("--service-account-issuer=https://kubernetes.default.svc")
            .args(["--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24"])
            .args(["--endpoint-reconciler-type=none", "--disable-admission-plugins=ServiceAccount"])
            .stdout(Stdio::null())
            .stderr(log())
            .spawn()
            .unwrap();
        let access = format!(
            "
apiVersion: v1
kind: Config
clusters: [{{name: here, cluster: {{server: 'https://{address}', certificate-authority: '{}'}}}}]
users: [{{name: admin, user: {{token: {TOKEN}}}}}]
contexts: [{{name: here, context: {{cluster: here, user: admin}}}}]
current-context: here
",
            path("certificates/apiserver.crt")
        );
        std::fs::write(path("config"), access).unwrap();
        let cluster = Self { folder, address, _store: etcd, _server: server };
        within(Duration::from_mins(2), "the API server", || async {
            cluster.ask("GET", "/readyz", "").await.filter(|answer| answer == "ok")
        })
        .await;
        cluster
    }

    /// What `KUBECONFIG` names.
    pub(crate) fn access(&self) -> PathBuf {
        self.folder.path().join("config")
    }

    /// The body of a good answer. What is sent is an object in YAML, or a patch.
    pub(crate) async fn ask(&self, method: &str, path: &str, body: &str) -> Option<String> {
        let kind = if method == "PATCH" { "merge-patch+json" } else { "yaml" };
        let mut command = program("curl", "curl");
        command
            .args(["-sk", "--fail", "-X", method, "-H"])
            .arg(format!("Authorization: Bearer {TOKEN}"))
            .args(["-H", &format!("Content-Type: application/{kind}"), "--data-binary", body])
            .arg(format!("https://{}{path}", self.address));
        let answer = command.output().await.unwrap();
        answer.status.success().then(|| String::from_utf8(answer.stdout).unwrap())
    }

    async fn namespace(&self, name: &str) {
        let object = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}");
        assert!(self.ask("POST", "/api/v1/namespaces", &object).await.is_some(), "{name}");
    }

    async fn helm(&self, arguments: &[&str]) -> String {
        let mut helm = helm(arguments);
        output_within(HELM_MAX, helm.env("KUBECONFIG", self.access())).await
    }
}

/// Helm, with folders of its own, and a cluster that is not there.
fn helm(arguments: &[&str]) -> Command {
    let mut helm = program("helm", "helm");
    helm.args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).env("KUBECONFIG", "/dev/null");
    helm
}

/// What the chart makes of values, without notes.
async fn rendered(arguments: &[&str]) -> String {
    let mut helm = helm(&["template"]);
    let made = helm.args(arguments).output().await.unwrap();
    let told = String::from_utf8_lossy(&made.stderr);
    assert!(made.status.success(), "{arguments:?}: {told}");
    String::from_utf8(made.stdout).unwrap()
}

fn objects(text: &str) -> BTreeMap<String, Value> {
    let all = text.split("\n---\n").map(|one| serde_saphyr::from_str::<Value>(one).unwrap());
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    all.filter(Value::is_object)
        .map(|it| (format!("{}/{}", word(&it["kind"]), word(&it["metadata"]["name"])), it))
        .collect()
}

/// The flags of the program.
fn flags(objects: &BTreeMap<String, Value>) -> Vec<String> {
    let mut pods =
        objects.values().filter(|it| it["kind"] == "StatefulSet" || it["kind"] == "DaemonSet");
    let container = &pods.next().unwrap()["spec"]["template"]["spec"]["containers"][0];
    let flags = container["args"].as_array().unwrap();
    flags.iter().map(|flag| flag.as_str().unwrap().to_owned()).collect()
}

/// What a file of values says behind `#=` (that is there) and `#!` (that is not): a flag, an object, or a value of one.
fn check(values: &str, objects: &BTreeMap<String, Value>) -> Vec<String> {
    let flags = flags(objects);
    let mut wrong = Vec::new();
    for line in values.lines() {
        let is_as_said = if let Some(said) = line.strip_prefix("#! ") {
            let there = flags.iter().any(|flag| flag.starts_with(said));
            !there && !objects.contains_key(said)
        } else if let Some(said) = line.strip_prefix("#= ") {
            let mut words = said.splitn(3, ' ');
            match (words.next(), words.next(), words.next()) {
                (Some(name), Some(pointer), Some(value)) if pointer.starts_with('/') => {
                    let wanted: Value = serde_json::from_str(value).unwrap();
                    let found = objects.get(name).map(|it| it.pointer(pointer));
                    found.is_some_and(|found| *found.unwrap_or(&Value::Null) == wanted)
                }
                _ => flags.iter().any(|flag| flag == said),
            }
        } else {
            true
        };
        if !is_as_said {
            wrong.push(line.to_owned());
        }
    }
    wrong
}

fn files() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/kubernetes/values");
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 10, "{files:?}");
    files
}

/// Each file has settings as they are published for Traefik's chart.
#[tokio::test]
async fn values_of_traefiks_chart_do_what_they_say_and_a_real_api_takes_the_objects() {
    let cluster = Kubernetes::start().await;
    for [group, version, kind, plural, scope] in DEFINITIONS {
        let definition = format!(
            "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {plural}.{group}
  annotations: {{api-approved.kubernetes.io: 'https://github.com/kubernetes/enhancements/pull/2160'}}
spec:
  group: {group}
  scope: {scope}
  names: {{kind: {kind}, plural: {plural}, singular: {0}, listKind: {kind}List}}
  versions:
    - name: {version}
      served: true
      storage: true
      schema: {{openAPIV3Schema: {{type: object, x-kubernetes-preserve-unknown-fields: true}}}}
",
            kind.to_lowercase()
        );
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
        assert!(cluster.ask("POST", path, &definition).await.is_some(), "{kind}");
    }
    for namespace in ["web", "shop"] {
        cluster.namespace(namespace).await;
    }
    for file in files() {
        let values = std::fs::read_to_string(&file).unwrap();
        let file = file.display().to_string();
        let release = ["edge", CHART, "--namespace", "web", "--values", &file];
        let made = objects(&rendered(&release).await);
        assert_eq!(check(&values, &made), Vec::<String>::new(), "{file}");
        cluster.helm(&[&["install"][..], &release].concat()).await;
        // An upgrade with unchanged values touches no immutable field.
        cluster.helm(&[&["upgrade"][..], &release].concat()).await;
        cluster.helm(&["uninstall", "edge", "--namespace", "web"]).await;
    }
    a_daemon_set_keeps_a_claim_but_gets_none_by_default(&cluster).await;
    an_upgrade_keeps_the_dashboard_unless_the_nodes_would_expose_it(&cluster).await;
}

async fn an_upgrade_keeps_the_dashboard_unless_the_nodes_would_expose_it(cluster: &Kubernetes) {
    for (values, has_route) in [
        ("hostNetwork=false", false),
        ("ingressRoute.dashboard.enabled=true", true),
        ("hostNetwork=false", true),
        ("hostNetwork=true", false),
        ("hostNetwork=true,ingressRoute.dashboard.middlewares[0].name=login", true),
    ] {
        let values = format!("--set=ingressClass.enabled=false,{values}");
        cluster.helm(&["upgrade", "--install", "routes", CHART, "--namespace=shop", &values]).await;
        let path = "/apis/traefik.io/v1alpha1/namespaces/shop/ingressroutes";
        let routes = cluster.ask("GET", path, "").await.unwrap();
        assert_eq!(routes.contains("routes-pontoon-dashboard"), has_route, "{values}: {routes}");
    }
}

async fn a_daemon_set_keeps_a_claim_but_gets_none_by_default(cluster: &Kubernetes) {
    let default = "--set=deployment.kind=DaemonSet";
    let persistent = "--set=deployment.kind=DaemonSet,persistence.enabled=true";
    for (values, has_claim) in [(default, false), (persistent, true), (default, true)] {
        cluster.helm(&["upgrade", "--install", "nodes", CHART, "--namespace=web", values]).await;
        let path = "/apis/apps/v1/namespaces/web/daemonsets/nodes-pontoon";
        let object = cluster.ask("GET", path, "").await.unwrap();
        assert_eq!(object.contains("\"claimName\""), has_claim, "{values}: {object}");
    }
}

#[tokio::test]
async fn a_value_that_is_unknown_or_not_supported_is_named() {
    for (value, told) in [
        ("deployment.replica=2", "additional properties 'replica' not allowed"),
        ("ports.web.redirect=x", "additional properties 'redirect' not allowed"),
        ("providers.kubernetesCRD.allowCrossNamespaces=true", "'allowCrossNamespaces' not allowed"),
        ("experimental.plugins.geo.moduleName=x", "experimental.plugins: plugins are not"),
        ("hub.token=x", "hub.token"),
        ("image.repository=traefik", "image.repository: this chart runs Pontoon"),
        ("image.tag=v3.6.7", "image.tag: `v3.6.7` is a release of Traefik"),
        ("rbac.secretResourceNames={a}", "rbac.secretResourceNames"),
        ("persistence.existingClaim=mine", "persistence.existingClaim"),
        ("metrics.prometheus.entryPoint=none", "there is no `none` among `ports`"),
        ("metrics.prometheus.serviceMonitor.enabled=true", "install the Prometheus Operator"),
    ] {
        let made = helm(&["template", "edge", CHART, "--set", value]).output().await.unwrap();
        let error = String::from_utf8_lossy(&made.stderr).into_owned();
        assert!(!made.status.success() && error.contains(told), "{value}: {error}");
    }
}

/// A unit test of `pontoon-adapters` keeps the chart's list equal to the binary's. This one compares how both apply it.
#[tokio::test]
async fn the_chart_and_the_binary_accept_the_same_plugins_without_a_hash() {
    let listed = include_str!("../../../deploy/kubernetes/chart/files/built-in-plugins.txt");
    let plugin = |module: &str| json!({"moduleName": module, "version": "v1.0.0"});
    let spellings = listed.lines().flat_map(|module| {
        let versioned = format!("GitHub.com/{}/v2", module.to_uppercase());
        [plugin(module), plugin(&format!("github.com/{module}")), plugin(&versioned)]
    });
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("values.yml");
    for (plugins, is_accepted) in [
        (spellings.collect(), true),
        (vec![plugin("github.com/other/badger")], false),
        (vec![plugin("github.com/fosrl/badger/vendor")], false),
        (vec![json!({"moduleName": "github.com/fosrl/badger", "source": "own.wasm"})], false),
        (vec![json!({"source": "own.wasm"})], false),
    ] {
        let named = plugins.iter().enumerate().map(|(index, it)| (format!("p{index}"), it));
        let values = json!({"experimental": {"plugins": named.collect::<BTreeMap<_, _>>()}});
        std::fs::write(&path, values.to_string()).unwrap();
        let mut pontoon = Command::new(binary::path());
        pontoon.arg("check");
        for mut command in [pontoon, helm(&["template", "edge", CHART, "--values"])] {
            let result = command.arg(&path).output().await.unwrap();
            let text = String::from_utf8([result.stdout, result.stderr].concat()).unwrap();
            assert_eq!(result.status.success(), is_accepted, "{command:?}: {values}: {text}");
            assert!(is_accepted || text.contains("`hash`"), "{command:?}: {values}: {text}");
        }
    }
}

/// Before the objects of the plain manifest.
const HEAD: &str = "\
# Three peers behind one address, for those who do without Helm. It is made from the chart: change that, and run the test
# `the_plain_manifest_is_what_the_chart_makes` with UPDATE=1. Before: the namespace `pontoon`, crds.yaml and rbac.yaml, and the
# secret of the cluster:
#
#   pontoon cluster secret | kubectl -n pontoon create secret generic pontoon-cluster --from-file=secret=/dev/stdin
";

#[tokio::test]
async fn the_plain_manifest_is_what_the_chart_makes() {
    let made = rendered(&[
        "pontoon",
        CHART,
        "--namespace=pontoon",
        "--set=cluster.existingSecret=pontoon-cluster,rbac.enabled=false,serviceAccount.name=pontoon",
        "--set=ingressClass.isDefaultClass=false",
    ])
    .await;
    let of_helm = ["# Source: ", "helm.sh/chart: ", "app.kubernetes.io/managed-by: "];
    let kept = made.lines().filter(|line| {
        !line.is_empty() && !of_helm.iter().any(|mark| line.trim_start().starts_with(mark))
    });
    let text = kept
        .skip_while(|line| *line == "---")
        .fold(HEAD.to_owned(), |text, line| text + line + "\n");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy/kubernetes/pontoon.yaml");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    let stored = std::fs::read_to_string(&path).unwrap();
    assert!(stored == text, "{} is old: run this test with UPDATE=1", path.display());
}
