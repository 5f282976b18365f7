//! Resolves a Kubernetes service to its servers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::core::{EndpointSlice, Node, PortRef, SERVICE_NAME, Service, ServicePort};
use super::objects::{Object, Objects, key};

/// Services and their endpoints, and what the provider's options allow.
pub(crate) struct Backends<'a> {
    objects: &'a Objects,
    /// By namespace and service.
    slices: BTreeMap<String, Vec<&'a Object<EndpointSlice>>>,
    pub(crate) rules: Rules,
}

/// The provider options that affect servers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rules {
    /// Whether `ExternalName` services are allowed.
    pub(crate) external_names: bool,
    /// Whether Kubernetes does the load balancing by default.
    pub(crate) native: bool,
    /// Services without servers are served: with 503.
    pub empty: bool,
    /// Cluster-scoped objects are not watched.
    pub(crate) no_nodes: bool,
}

/// How a reference selects its servers.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Selection {
    /// Use the service's cluster IP instead of its pods' addresses; `None` for the provider's default.
    pub(crate) native: Option<bool>,
    /// The ports that nodes have open for it.
    pub(crate) node_ports: bool,
    /// Pods count by their condition `ready`, as Traefik does it for TCP, UDP and the Gateway API, and not by `serving`:
    /// under `publishNotReadyAddresses` all are ready.
    pub ready: bool,
}

/// The servers of one port of a service.
#[derive(Debug, PartialEq)]
pub(crate) struct Found {
    /// `HOST:PORT`, sorted.
    pub addresses: Vec<String>,
    /// Addresses of pods that are about to end: they keep their sessions and get no new ones.
    pub ending: Vec<String>,
    pub port: ServicePort,
    /// It is an `ExternalName` service.
    pub(crate) external: bool,
}

impl Found {
    /// The scheme that the port lets one guess.
    pub(crate) fn scheme(&self) -> &'static str {
        let secure = self.port.port == 443 || self.port.name.starts_with("https");
        if secure { "https" } else { "http" }
    }

    /// Servers as a load balancer of HTTP has them.
    pub(crate) fn servers(&self, scheme: &str) -> Value {
        let url = |address: &str| format!("{scheme}://{address}");
        let staying = self.addresses.iter().map(|address| json!({"url": url(address)}));
        let ending = self.ending.iter().map(|address| json!({"url": url(address), "fenced": true}));
        staying.chain(ending).collect()
    }
}

impl<'a> Backends<'a> {
    pub(crate) fn new(objects: &'a Objects, rules: Rules) -> Self {
        let mut slices = BTreeMap::<String, Vec<_>>::new();
        for slice in objects.all::<EndpointSlice>() {
            if let Some(service) = slice.meta.labels.get(SERVICE_NAME) {
                slices.entry(key(&slice.meta.namespace, service)).or_default().push(slice);
            }
        }
        Self { objects, slices, rules }
    }

    pub(crate) fn service(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<&'a Object<Service>, String> {
        let service = self.objects.get::<Service>(namespace, name);
        service.ok_or_else(|| format!("service `{namespace}/{name}` not found"))
    }

    /// Whether the service has an endpoint slice, even an empty one.
    pub(crate) fn has_slices(&self, namespace: &str, name: &str) -> bool {
        self.slices.contains_key(&key(namespace, name))
    }

    /// The servers of a port. The error is a sentence that names the service.
    pub(crate) fn find(
        &self,
        namespace: &str,
        name: &str,
        port: &PortRef,
        selection: Selection,
    ) -> Result<Found, String> {
        let service = self.service(namespace, name)?;
        let about = |problem: &str| format!("service `{namespace}/{name}`: {problem}");
        let external = service.spec.kind == "ExternalName";
        if external && !self.rules.external_names {
            return Err(about("is an `ExternalName`: set `allowExternalNameServices` to allow it"));
        }
        let port = service_port(service, port).map_err(|problem| about(&problem))?;
        let mut ending = Vec::new();
        let addresses = if external {
            vec![joined(&service.spec.external_name, port.port)]
        } else if selection.node_ports && service.spec.kind == "NodePort" {
            self.nodes(port.node_port).map_err(|problem| about(&problem))?
        } else if selection.native.unwrap_or(self.rules.native) {
            match service.spec.cluster_ip.as_str() {
                "" | "None" => return Err(about("has no address of its own: unset `nativeLB`")),
                address => vec![joined(address, port.port)],
            }
        } else {
            let (staying, leaving) = self.endpoints(&key(namespace, name), &port.name, selection);
            ending = leaving;
            staying
        };
        if addresses.is_empty() && !self.rules.empty {
            return Err(about("has no endpoints"));
        }
        Ok(Found { addresses, ending, port, external })
    }

    /// The ready pods and the terminating ones. The latter get requests only if there are no others.
    fn endpoints(
        &self,
        service: &str,
        port: &str,
        selection: Selection,
    ) -> (Vec<String>, Vec<String>) {
        let (mut staying, mut leaving) = (BTreeSet::new(), BTreeSet::new());
        for slice in self.slices.get(service).into_iter().flatten() {
            let Some(port) = slice.ports.iter().find(|one| one.name == port && one.port != 0)
            else {
                continue;
            };
            for endpoint in &slice.endpoints {
                let is = &endpoint.conditions;
                let leaves = is.terminating.unwrap_or(false);
                // `serving` defaults to `ready`, which defaults to true.
                let ready = is.ready.unwrap_or(true);
                let serves = is.serving.unwrap_or(ready);
                // Pods that are about to end are not ready, and may serve.
                let counts = if selection.ready { ready || (leaves && serves) } else { serves };
                if !counts {
                    continue;
                }
                let group = if leaves { &mut leaving } else { &mut staying };
                group.extend(endpoint.addresses.iter().map(|host| joined(host, port.port)));
            }
        }
        if staying.is_empty() {
            return (leaving.into_iter().collect(), Vec::new());
        }
        let leaving = leaving.difference(&staying).cloned().collect();
        (staying.into_iter().collect(), leaving)
    }

    fn nodes(&self, port: u16) -> Result<Vec<String>, String> {
        if self.rules.no_nodes {
            return Err("`nodePortLB` needs nodes: unset `disableClusterScopeResources`".to_owned());
        }
        let addresses = self.objects.all::<Node>().flat_map(|node| &node.status.addresses);
        let inside = addresses.filter(|address| address.kind == "InternalIP");
        let found: BTreeSet<String> = inside.map(|one| joined(&one.address, port)).collect();
        if found.is_empty() {
            return Err(
                "no node with an address is known: check the permission to list nodes".to_owned()
            );
        }
        Ok(found.into_iter().collect())
    }
}

/// Finds the referenced port of a service. An `ExternalName` service accepts any port.
fn service_port(service: &Service, wanted: &PortRef) -> Result<ServicePort, String> {
    if wanted.is_none() {
        return Err("the reference names no port".to_owned());
    }
    let found = service.spec.ports.iter().find(|port| match wanted {
        PortRef::Number(number) => port.port == *number,
        PortRef::Name(name) => port.name == *name,
    });
    match (found, wanted) {
        (Some(port), _) => Ok(port.clone()),
        (None, PortRef::Number(port)) if service.spec.kind == "ExternalName" => {
            Ok(ServicePort { port: *port, ..ServicePort::default() })
        }
        _ => {
            let ports = service.spec.ports.iter().map(|port| match port.name.as_str() {
                "" => port.port.to_string(),
                name => format!("{} ({name})", port.port),
            });
            let ports = ports.collect::<Vec<_>>().join(", ");
            Err(format!("has no port `{wanted}`; it has: {ports}"))
        }
    }
}

fn joined(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::{Watched, of_yaml};

    const CLUSTER: &str = r"
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: NodePort, clusterIP: 10.96.0.5, ports: [{name: http, port: 80, nodePort: 30080}, {name: https-x, port: 8443}]}
---
apiVersion: v1
kind: Service
metadata: {name: outer}
spec: {type: ExternalName, externalName: a.test}
---
apiVersion: v1
kind: Service
metadata: {name: old}
spec: {ports: [{name: http, port: 80}]}
---
apiVersion: v1
kind: Node
metadata: {name: node}
status: {addresses: [{type: InternalIP, address: 10.1.0.1}, {type: Hostname, address: node}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
ports: [{name: http, port: 8080}]
endpoints:
- {addresses: [10.0.0.2], conditions: {ready: true}}
- {addresses: [10.0.0.1], conditions: {}}
- {addresses: [10.0.0.3], conditions: {ready: false, serving: false}}
- {addresses: [10.0.0.4], conditions: {ready: false, serving: true, terminating: true}}
- {addresses: [10.0.0.5], conditions: {ready: true, serving: false}}
- {addresses: [10.0.0.6], conditions: {ready: false}}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-2, labels: {kubernetes.io/service-name: web}}
ports: [{name: http, port: 8080}]
endpoints: [{addresses: ['fd00::1'], conditions: {ready: true}}, {addresses: [10.0.0.2]}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: old-1, labels: {kubernetes.io/service-name: old}}
ports: [{name: http, port: 8080}]
endpoints: [{addresses: [10.0.0.9], conditions: {ready: false, serving: true, terminating: true}}]
";

    fn objects() -> Objects {
        let watched =
            [Watched::all::<Service>(), Watched::all::<EndpointSlice>(), Watched::all::<Node>()];
        of_yaml(&watched, CLUSTER)
    }

    fn find(
        rules: Rules,
        name: &str,
        port: u16,
        selection: Selection,
    ) -> Result<Vec<String>, String> {
        let objects = objects();
        let backends = Backends::new(&objects, rules);
        backends
            .find("default", name, &PortRef::Number(port), selection)
            .map(|found| found.addresses)
    }

    #[test]
    fn servers_are_the_pods_that_serve_and_stay() {
        let found = find(Rules::default(), "web", 80, Selection::default()).unwrap();
        assert_eq!(found, ["10.0.0.1:8080", "10.0.0.2:8080", "[fd00::1]:8080"]);
    }

    #[test]
    fn pods_count_by_ready_where_asked() {
        let ready = Selection { ready: true, ..Selection::default() };
        let found = find(Rules::default(), "web", 80, ready).unwrap();
        assert_eq!(found, ["10.0.0.1:8080", "10.0.0.2:8080", "10.0.0.5:8080", "[fd00::1]:8080"]);
    }

    #[test]
    fn pods_that_end_keep_their_sessions_and_take_all_where_they_are_alone() {
        let objects = objects();
        let backends = Backends::new(&objects, Rules::default());
        let found = backends.find("default", "web", &PortRef::Number(80), Selection::default());
        let servers = found.unwrap().servers("http");
        assert_eq!(servers[0], json!({"url": "http://10.0.0.1:8080"}));
        assert_eq!(servers[3], json!({"url": "http://10.0.0.4:8080", "fenced": true}));
        for ready in [false, true] {
            let selection = Selection { ready, ..Selection::default() };
            let found = backends.find("default", "old", &PortRef::Number(80), selection).unwrap();
            assert_eq!(found.servers("http"), json!([{"url": "http://10.0.0.9:8080"}]));
        }
    }

    #[test]
    fn kubernetes_or_nodes_balance_where_asked() {
        let native = Selection { native: Some(true), ..Selection::default() };
        assert_eq!(find(Rules::default(), "web", 80, native).unwrap(), ["10.96.0.5:80"]);
        let nodes = Selection { node_ports: true, ..Selection::default() };
        assert_eq!(find(Rules::default(), "web", 80, nodes).unwrap(), ["10.1.0.1:30080"]);
        let blind = Rules { no_nodes: true, ..Rules::default() };
        assert!(find(blind, "web", 80, nodes).unwrap_err().contains("disableClusterScope"));
    }

    #[test]
    fn outer_names_must_be_allowed() {
        let error = find(Rules::default(), "outer", 80, Selection::default()).unwrap_err();
        assert!(error.contains("allowExternalNameServices"), "{error}");
        let rules = Rules { external_names: true, ..Rules::default() };
        assert_eq!(find(rules, "outer", 81, Selection::default()).unwrap(), ["a.test:81"]);
    }

    #[test]
    fn errors_name_the_service_and_what_it_has() {
        let error = find(Rules::default(), "web", 81, Selection::default()).unwrap_err();
        assert_eq!(
            error,
            "service `default/web`: has no port `81`; it has: 80 (http), 8443 (https-x)"
        );
        let error = find(Rules::default(), "web", 8443, Selection::default()).unwrap_err();
        assert_eq!(error, "service `default/web`: has no endpoints");
        let rules = Rules { empty: true, ..Rules::default() };
        assert_eq!(find(rules, "web", 8443, Selection::default()).unwrap(), [""; 0]);
        let error = find(Rules::default(), "no", 80, Selection::default()).unwrap_err();
        assert_eq!(error, "service `default/no` not found");
    }
}
