//! Translates Knative ingresses into a document and statuses.

use std::collections::BTreeMap;

use pontoon_config::quote::quoted;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Knative, KnativeService};
use crate::NOT_OF_HELM;
use crate::backends::{Backends, Rules, Selection};
use crate::core::{PortRef, Secret, Service};
use crate::draft::{Draft, MIDDLEWARES, ROUTERS, SERVICES, object};
use crate::follow::{Source, Translate, Translation};
use crate::names::{Bearer, Names};
use crate::objects::{Kind, Object, Objects, Resource, Watched};
use crate::status::{NOW, Status};

const CLASS: &str = "networking.knative.dev/ingress.class";
const OURS: &str = "traefik.ingress.networking.knative.dev";

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
pub(super) struct Ingress {
    spec: Spec,
    status: Value,
}

impl Resource for Ingress {
    const KIND: Kind =
        Kind::of("networking.internal.knative.dev", "v1alpha1", "Ingress", "ingresses");
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
struct Spec {
    rules: Vec<Rule>,
    tls: Vec<Tls>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Tls {
    secret_name: String,
    secret_namespace: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
struct Rule {
    hosts: Vec<String>,
    visibility: String,
    http: Http,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
struct Http {
    paths: Vec<Path>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Path {
    #[serde(rename = "path")]
    prefix: String,
    headers: BTreeMap<String, Exact>,
    append_headers: BTreeMap<String, String>,
    splits: Vec<Split>,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(default)]
struct Exact {
    exact: String,
}

#[derive(Debug, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Split {
    service_namespace: String,
    service_name: String,
    service_port: PortRef,
    percent: i64,
    append_headers: BTreeMap<String, String>,
}

impl Translate for Knative {
    fn name(&self) -> &'static str {
        "knative"
    }

    fn source(&self) -> Source {
        Source::new(self.common(), self.namespaces.clone())
    }

    fn watched(&self) -> Vec<Watched> {
        vec![
            Watched::all::<Ingress>().selected(&self.label_selector),
            Watched::all::<Service>(),
            Watched::all::<Secret>().selected(NOT_OF_HELM),
        ]
    }

    fn translate(&self, objects: &Objects) -> Translation {
        Translation::settled(|names| draft(self, objects, names))
    }
}

fn draft(options: &Knative, objects: &Objects, names: &Names) -> (Draft, Vec<Status>) {
    // Knative's own services balance, and hold requests while scaled to zero, so their endpoints are not needed.
    let backends = Backends::new(objects, Rules { native: true, ..Rules::default() });
    let mut draft = Draft::default();
    let mut statuses = Vec::new();
    let ours =
        |one: &&Object<Ingress>| one.meta.annotations.get(CLASS).is_some_and(|class| class == OURS);
    for ingress in objects.all::<Ingress>().filter(ours) {
        let (namespace, name) = (&ingress.meta.namespace, &ingress.meta.name);
        let (usual, safe) = (format!("{namespace}-{name}"), format!("{namespace}_{name}"));
        let bearer = Bearer::of("Knative ingress", &ingress.meta);
        let start = names.of(ROUTERS, bearer, usual, &safe);
        for tls in ingress.spec.tls.iter().filter(|tls| tls.secret_namespace == *namespace) {
            if let Err(problem) = draft.certificate_of(objects, namespace, &tls.secret_name, &[]) {
                draft.problem("Knative ingress", namespace, name, problem);
            }
        }
        for (number, rule) in ingress.spec.rules.iter().enumerate() {
            let entry_points = match rule.visibility.as_str() {
                // Without private entry points, it would be public.
                "ClusterLocal" if options.private_entrypoints.is_empty() => continue,
                "ClusterLocal" => &options.private_entrypoints,
                _ => &options.public_entrypoints,
            };
            for (at, path) in rule.http.paths.iter().enumerate() {
                let key = format!("{start}-rule-{number}-path-{at}");
                let tls = !ingress.spec.tls.is_empty();
                let route = Route { key: &key, entry_points, tls, hosts: &rule.hosts, path };
                if let Err(problem) = add_route(&backends, route, &mut draft) {
                    draft.problem("Knative ingress", namespace, name, problem);
                }
            }
        }
        statuses.extend(status(options, ingress));
    }
    (draft, statuses)
}

/// A path of a rule, and where it is served.
#[derive(Clone, Copy)]
struct Route<'a> {
    /// The name of its router.
    key: &'a str,
    entry_points: &'a [String],
    tls: bool,
    hosts: &'a [String],
    path: &'a Path,
}

/// Adds the router of a path, and its services.
fn add_route(backends: &Backends<'_>, route: Route<'_>, draft: &mut Draft) -> Result<(), String> {
    let Route { key, entry_points, tls, hosts, path } = route;
    let mut children = Vec::new();
    for (number, split) in path.splits.iter().enumerate() {
        let name = format!("{key}-split-{number}");
        let (namespace, service) = (split.service_namespace.as_str(), split.service_name.as_str());
        let found = backends.find(namespace, service, &split.service_port, Selection::default())?;
        let scheme = if found.port.app_protocol == "kubernetes.io/h2c" { "h2c" } else { "http" };
        let servers =
            found.addresses.iter().map(|place| json!({"url": format!("{scheme}://{place}")}));
        let middlewares = headers(&name, &split.append_headers, draft);
        let balancer = json!({"servers": servers.collect::<Value>()});
        draft.put(
            SERVICES,
            name.clone(),
            json!({"loadBalancer": balancer, "middlewares": middlewares}),
        );
        let percent = if path.splits.len() == 1 { 100 } else { split.percent };
        children.push(json!({"name": name, "weight": percent}));
    }
    let service = format!("{key}-wrr");
    draft.put(SERVICES, service.clone(), json!({"weighted": {"services": children}}));
    let hosts: Vec<String> = hosts.iter().map(|host| format!("Host({})", quoted(host))).collect();
    let wanted = path.headers.iter();
    let wanted =
        wanted.map(|(name, value)| format!("Header({},{})", quoted(name), quoted(&value.exact)));
    let wanted: Vec<String> = wanted.collect();
    let mut rules = Vec::new();
    if !hosts.is_empty() {
        rules.push(format!("({})", hosts.join(" || ")));
    }
    if !wanted.is_empty() {
        rules.push(format!("({})", wanted.join(" && ")));
    }
    if !path.prefix.is_empty() || rules.is_empty() {
        let prefix = if path.prefix.is_empty() { "/" } else { &path.prefix };
        rules.push(format!("PathPrefix({})", quoted(prefix)));
    }
    let middlewares = headers(key, &path.append_headers, draft);
    let router = |tls: Value| {
        object([
            ("entryPoints", entry_points.into()),
            ("rule", rules.join(" && ").into()),
            ("middlewares", middlewares.clone().into()),
            ("service", service.as_str().into()),
            ("tls", tls),
        ])
    };
    draft.put(ROUTERS, key, router(Value::Null));
    if tls {
        draft.put(ROUTERS, format!("{key}-tls"), router(json!({})));
    }
    Ok(())
}

/// The middleware that gives requests these headers, if there are any.
fn headers(key: &str, headers: &BTreeMap<String, String>, draft: &mut Draft) -> Vec<String> {
    if headers.is_empty() {
        return Vec::new();
    }
    let name = format!("{key}-append-headers");
    draft.put(MIDDLEWARES, name.clone(), json!({"headers": {"customRequestHeaders": headers}}));
    vec![name]
}

/// Reports to Knative that the ingress is served, once per generation.
fn status(options: &Knative, ingress: &Object<Ingress>) -> Option<Status> {
    let generation = ingress.meta.generation;
    if ingress.status["observedGeneration"] == generation {
        return None;
    }
    let condition = |kind: &str| json!({"type": kind, "status": "True", "lastTransitionTime": NOW});
    let place = |service: &Option<KnativeService>| {
        let inside = service.iter().filter(|one| !one.name.is_empty() && !one.namespace.is_empty());
        let inside = inside.map(|one| {
                json!({"domainInternal": format!("{}.{}.svc.cluster.local", one.name, one.namespace)})
            });
        json!({"ingress": inside.collect::<Value>()})
    };
    let kinds = ["LoadBalancerReady", "NetworkConfigured", "Ready"];
    let value = json!({
        "observedGeneration": generation,
        "conditions": kinds.map(condition),
        "publicLoadBalancer": place(&options.public_service),
        "privateLoadBalancer": place(&options.private_service),
    });
    Some(Status::of(Ingress::KIND, &ingress.meta, value))
}
