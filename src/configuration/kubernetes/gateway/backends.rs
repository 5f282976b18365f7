//! Backends of routes: Kubernetes services, Pontoon's services, and fixed responses for unresolved references.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

use pontoon_config::quote::quoted;
use pontoon_provider::labels::extras::flag;
use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::conditions::Condition;
use super::filters::{Owner, filtered};
use super::grants::is_granted;
use super::listeners::Open;
use super::order::Order;
use super::policies;
use super::resources::{BackendRef, BackendTlsPolicy, ObjectRef, RouteRule};
use super::sites::ClientCertificate;
use crate::backends::{Backends, Found, Selection};
use crate::core::{PortRef, Service, ServicePort};
use crate::crd::resources::{AiService, TraefikService};
use crate::draft::{Draft, MIDDLEWARES, Place, SERVICES, TCP_SERVICES, UDP_SERVICES, object};
use crate::names::Names;
use crate::objects::{Objects, Resource, key};
use crate::references::References;

/// The prefix of the service annotations that apply here.
const OPTIONS: &str = "traefik.io/service.";
/// The one that lets Kubernetes balance.
const NATIVE: &str = "traefik.io/service.nativelb";

/// The context for resolving backends.
pub(super) struct Finder<'a> {
    pub(super) objects: &'a Objects,
    pub(super) backends: Backends<'a>,
    pub(super) references: References,
    /// The generated names of `kubernetesCRD`'s objects; `None` if there are none.
    pub(super) custom: Option<&'a Names>,
    pub(super) order: RefCell<Order>,
}

/// The route that references backends.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    /// Such as `HTTPRoute`.
    pub(super) kind: &'static str,
    pub(super) namespace: &'a str,
    /// The client certificate for backends that have a TLS policy.
    pub(super) client_certificate: &'a ClientCertificate,
    /// TLS of connections ends here: then backends may be spoken to over TLS again.
    pub(super) ends_tls: bool,
}

impl Route<'_> {
    /// Whether it routes connections or datagrams instead of requests.
    pub(super) fn streams(self) -> bool {
        matches!(self.kind, "TLSRoute" | "TCPRoute" | "UDPRoute")
    }

    /// The section of the document for its services.
    pub(super) fn services(self) -> Place {
        match self.kind {
            "UDPRoute" => UDP_SERVICES,
            "TLSRoute" | "TCPRoute" => TCP_SERVICES,
            _ => SERVICES,
        }
    }

    /// The protocol that a service's port must have.
    fn transport(self) -> &'static str {
        if self.kind == "UDPRoute" { "UDP" } else { "TCP" }
    }
}

/// A reference to a backend.
#[derive(Clone, Copy)]
struct Backend<'a> {
    route: Route<'a>,
    /// Router that it is for, and its place there.
    router: &'a str,
    number: usize,
    to: &'a BackendRef,
    /// The backend's namespace.
    namespace: &'a str,
}

impl<'a> Backend<'a> {
    fn new(route: Route<'a>, router: &'a str, number: usize, to: &'a BackendRef) -> Self {
        let namespace = if to.namespace.is_empty() { route.namespace } else { &to.namespace };
        Self { route, router, number, to, namespace }
    }

    /// The group and kind, with the API's defaults.
    fn kind(&self) -> (&'a str, &'a str) {
        let group = if self.to.group.is_empty() { "core" } else { &self.to.group };
        (group, if self.to.kind.is_empty() { "Service" } else { &self.to.kind })
    }

    /// Traefik's name of the service.
    fn service_name(&self) -> String {
        let name = normalized(&format!("{}-{}", self.namespace, self.to.name));
        format!("{}-svc-{name}-{}", self.router, self.number)
    }

    /// What a reference is called in Traefik's messages.
    fn role(&self) -> &'static str {
        match self.route.kind {
            "HTTPRoute" => "HTTPBackendRef",
            "GRPCRoute" => "GRPCBackendRef",
            "TLSRoute" => "TLSRoute BackendRef",
            "UDPRoute" => "UDPRoute BackendRef",
            _ => "TCPRoute BackendRef",
        }
    }

    /// The service cannot be used.
    fn fails(&self, reason: &'static str, why: impl Display) -> Condition {
        let message =
            format!("Cannot load {} {}/{}: {why}", self.role(), self.namespace, self.to.name);
        Condition::fails("ResolvedRefs", reason, message)
    }

    /// The reference is none that can be followed.
    fn refused(&self, reason: &'static str, why: impl Display) -> Condition {
        let ((group, kind), name) = (self.kind(), key(self.namespace, &self.to.name));
        let message = format!("Cannot load {} {group}/{kind}/{name}: {why}", self.role());
        Condition::fails("ResolvedRefs", reason, message)
    }
}

impl Finder<'_> {
    /// Adds a rule's weighted service. Returns its name and any backend's error. An invalid backend's share of requests gets
    /// 500, and its connections are closed.
    pub(super) fn service(
        &self,
        owner: Owner<'_>,
        backends: &[BackendRef],
        draft: &mut Draft,
    ) -> (String, Option<Condition>) {
        let Owner { route, name: router, .. } = owner;
        if let [one] = backends
            && one.name.ends_with("@internal")
            && one.kind == "TraefikService"
            && self.references.check_absolute(route.namespace, &one.name).is_ok()
        {
            return (one.name.clone(), None);
        }
        // No backend receives traffic.
        if backends.iter().all(|to| to.weight == Some(0)) {
            return (refusing(route, format!("{router}-nobody"), draft), None);
        }
        let mut problem = None;
        let mut children = Vec::new();
        for (number, to) in backends.iter().enumerate() {
            let found = self.backend(owner, number, to, draft);
            let (name, wrong) = found.unwrap_or_else(|wrong| {
                let backend = Backend::new(route, router, number, to);
                (refusing(route, backend.service_name(), draft), Some(wrong))
            });
            problem = wrong.or(problem);
            children.push(json!({"name": name, "weight": to.weight.unwrap_or(1)}));
        }
        let name = format!("{router}-wrr");
        let weighted = json!({"weighted": {"services": children}});
        draft.put(route.services(), name.clone(), weighted);
        (name, problem)
    }

    /// Returns the name of a backend's service, and any non-fatal error. Adds the service if it is a Kubernetes one.
    pub(super) fn backend(
        &self,
        owner: Owner<'_>,
        number: usize,
        to: &BackendRef,
        draft: &mut Draft,
    ) -> Result<(String, Option<Condition>), Condition> {
        let Owner { route, name: router, prefix, .. } = owner;
        let backend = Backend::new(route, router, number, to);
        self.check_grant(backend)?;
        let (group, kind) = backend.kind();
        if (group, kind) != ("core", "Service") {
            return Ok((self.own(backend)?, None));
        }
        let found = self.found(backend)?;
        if route.streams() {
            return Ok((self.of_connections(backend, &found, draft)?, None));
        }
        self.of_requests(backend, prefix, &found, draft)
    }

    /// The service of a backend that gets connections, or datagrams.
    fn of_connections(
        &self,
        backend: Backend<'_>,
        found: &Found,
        draft: &mut Draft,
    ) -> Result<String, Condition> {
        let name = backend.service_name();
        let transport = if backend.route.ends_tls {
            self.transport(backend, found, &name, draft)?
        } else {
            None
        };
        let server = |place: &String| match transport {
            Some(_) => json!({"address": place, "tls": true}),
            None => json!({"address": place}),
        };
        let servers: Value = found.addresses.iter().map(server).collect();
        let balancer = match &transport {
            Some(transport) => json!({"servers": servers, "serversTransport": transport}),
            None => json!({"servers": servers}),
        };
        Ok(draft.share(backend.route.services(), name, json!({"loadBalancer": balancer})))
    }

    /// The TLS transport for a backend, if a policy requires one.
    fn transport(
        &self,
        backend: Backend<'_>,
        found: &Found,
        name: &str,
        draft: &mut Draft,
    ) -> Result<Option<String>, Condition> {
        let policy =
            policies::chosen(self.objects, backend.namespace, &backend.to.name, &found.port.name);
        let Some(policy) = policy else { return Ok(None) };
        policies::transport(self.objects, policy, backend.route, name, draft).map(Some).map_err(
            |why| {
                let service = key(backend.namespace, &backend.to.name);
                let message = format!("Cannot apply BackendTLSPolicy for Service {service}: {why}");
                Condition::fails("ResolvedRefs", "RefNotPermitted", message)
            },
        )
    }

    /// A service of ours.
    fn own(&self, backend: Backend<'_>) -> Result<String, Condition> {
        let (group, kind) = backend.kind();
        let name = &backend.to.name;
        let is_custom = self.custom.is_some() && !backend.route.streams();
        if (group, kind) == ("traefik.io", "AIService")
            && is_custom
            && let Some(found) = self.custom::<AiService>(SERVICES, backend.namespace, name)
        {
            return Ok(found);
        }
        if (group, kind) == ("traefik.io", "TraefikService") && (is_custom || name.contains('@')) {
            if !name.contains('@')
                && let Some(found) =
                    self.custom::<TraefikService>(SERVICES, backend.namespace, name)
            {
                return Ok(found);
            }
            let checked = self.references.check_absolute(backend.route.namespace, name);
            return checked
                .map(|()| name.clone())
                .map_err(|why| backend.refused("InvalidKind", why));
        }
        let why = format!("unsupported {} {group}/{kind}/{name}", backend.role());
        Err(backend.refused("InvalidKind", why))
    }

    fn of_requests(
        &self,
        backend: Backend<'_>,
        prefix: &str,
        found: &Found,
        draft: &mut Draft,
    ) -> Result<(String, Option<Condition>), Condition> {
        let Some(scheme) = scheme(backend.route.kind, found) else {
            let why = format!("unsupported application protocol {}", found.port.app_protocol);
            return Err(backend.fails("UnsupportedProtocol", why));
        };
        let name = backend.service_name();
        let transport = self.transport(backend, found, &name, draft)?;
        let scheme = if transport.is_some() { "https" } else { scheme };
        let owner = Owner { route: backend.route, name: &name, prefix, finder: self };
        let mut filtered = filtered(&backend.to.filters, owner, draft)
            .map_err(|why| backend.refused("InvalidKind", why))?;
        let servers =
            found.addresses.iter().map(|place| json!({"url": format!("{scheme}://{place}")}));
        let balancer =
            object([("servers", servers.collect()), ("serversTransport", transport.into())]);
        let (middlewares, problem) =
            (std::mem::take(&mut filtered.middlewares), filtered.problem.take());
        let service = json!({"loadBalancer": balancer, "middlewares": middlewares});
        let service = draft.share(SERVICES, name.clone(), service);
        Ok((filtered.mirrored(service, &name, draft), problem))
    }

    /// The name of an object of `kubernetesCRD`, if that provider runs.
    pub(super) fn custom<T: Resource>(
        &self,
        place: Place,
        namespace: &str,
        name: &str,
    ) -> Option<String> {
        let name = self.custom?.object::<T>(self.objects, place, namespace, name);
        Some(format!("{name}@kubernetescrd"))
    }

    fn check_grant(&self, backend: Backend<'_>) -> Result<(), Condition> {
        let to = ObjectRef {
            group: backend.to.group.clone(),
            kind: backend.kind().1.to_owned(),
            name: backend.to.name.clone(),
            namespace: String::new(),
        };
        if is_granted(
            self.objects,
            backend.route.kind,
            backend.route.namespace,
            &to,
            backend.namespace,
        ) {
            return Ok(());
        }
        Err(backend.refused("RefNotPermitted", "missing ReferenceGrant"))
    }

    fn found(&self, backend: Backend<'_>) -> Result<Found, Condition> {
        let (namespace, name, port) = (backend.namespace, &backend.to.name, backend.to.port);
        if port == 0 {
            return Err(backend.refused("UnsupportedProtocol", "port is required"));
        }
        let not_found = |why: String| backend.fails("BackendNotFound", why);
        let Some(service) = self.objects.get::<Service>(namespace, name) else {
            let name = quoted(name);
            return Err(not_found(format!("getting service: service {name} not found")));
        };
        if service.spec.kind == "ExternalName" {
            let why = "type ExternalName is not supported for Kubernetes Service reference";
            return Err(not_found(why.to_owned()));
        }
        // TCP and UDP ports may share a number, and then each has a name.
        let transport = backend.route.transport();
        let speaks = |one: &&ServicePort| match one.protocol.as_str() {
            "" => transport == "TCP",
            protocol => protocol == transport,
        };
        let numbered = || service.spec.ports.iter().filter(move |one| one.port == port);
        let wanted = match numbered().find(speaks) {
            Some(one) if !one.name.is_empty() => PortRef::Name(one.name.clone()),
            Some(_) => PortRef::Number(port),
            None if numbered().next().is_none() => {
                return Err(not_found(format!("service port {port} not found")));
            }
            None => {
                let why = format!("only {transport} protocol is supported");
                return Err(backend.fails("UnsupportedProtocol", why));
            }
        };
        let native = native(&service.meta.annotations)
            .map_err(|why| not_found(format!("parsing service annotations config: {why}")))?;
        let selection = Selection { native, ready: true, ..Selection::default() };
        let found = self.backends.find(namespace, name, &wanted, selection).map_err(not_found)?;
        if found.addresses.is_empty() && !self.backends.has_slices(namespace, name) {
            return Err(not_found("endpointslices not found".to_owned()));
        }
        Ok(found)
    }

    /// Notes the services that rules send requests to, for the statuses of policies.
    pub(super) fn note(&self, route: Route<'_>, rules: &[RouteRule], open: &mut Open<'_>) {
        let counts = !route.streams() || route.ends_tls;
        if !counts || self.objects.all::<BackendTlsPolicy>().next().is_none() {
            return;
        }
        for to in rules.iter().flat_map(|rule| &rule.backend_refs) {
            let backend = Backend::new(route, "", 0, to);
            let service = self.objects.get::<Service>(backend.namespace, &to.name);
            let ports = service.into_iter().flat_map(|service| &service.spec.ports);
            if let Some(port) = ports.into_iter().find(|port| port.port == to.port)
                && backend.kind() == ("core", "Service")
                && self.check_grant(backend).is_ok()
            {
                let ports = open.backends.entry(key(backend.namespace, &to.name)).or_default();
                ports.insert(port.name.clone());
            }
        }
    }
}

/// Parses the annotation for native load balancing. As in Traefik, a service with unknown options is not served.
fn native(annotations: &BTreeMap<String, String>) -> Result<Option<bool>, String> {
    let unknown = annotations
        .keys()
        .find(|key| key.starts_with(OPTIONS) && !key.eq_ignore_ascii_case(NATIVE));
    match unknown {
        Some(unknown) => Err(format!("unknown annotation `{unknown}`")),
        None => flag(annotations, NATIVE),
    }
}

/// The scheme of a service's servers; `None` if the port's protocol is unsupported.
fn scheme(kind: &str, found: &Found) -> Option<&'static str> {
    match (found.port.app_protocol.to_ascii_lowercase().as_str(), kind) {
        ("", "GRPCRoute") | ("kubernetes.io/h2c", _) => Some("h2c"),
        // Whatever its number and its name are.
        ("", _) => Some("http"),
        ("https", _) => Some("https"),
        // Neither has HTTP/2, which gRPC needs.
        (_, "GRPCRoute") => None,
        ("http" | "kubernetes.io/ws", _) => Some("http"),
        ("kubernetes.io/wss", _) => Some("https"),
        _ => None,
    }
}

/// Adds a service that rejects all: connections are closed, requests get 500, and clients of gRPC 503, which is
/// `UNAVAILABLE` to them.
pub(super) fn refusing(route: Route<'_>, name: String, draft: &mut Draft) -> String {
    if route.streams() {
        return draft.share(route.services(), name, json!({"loadBalancer": {"servers": []}}));
    }
    fixed_response(if route.kind == "GRPCRoute" { 503 } else { 500 }, name, draft)
}

/// Adds a service that responds to every request with `status`.
pub(super) fn fixed_response(status: u16, name: String, draft: &mut Draft) -> String {
    let responder = format!("answers-{status}");
    draft.put(MIDDLEWARES, responder.clone(), json!({"fixedStatus": {"status": status}}));
    draft.share(SERVICES, name, json!({"loadBalancer": {}, "middlewares": [responder]}))
}
