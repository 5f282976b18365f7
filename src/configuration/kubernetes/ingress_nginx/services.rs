//! The services of a path: its pods, error pages, and TLS passthrough.

use pontoon_config::quote::quoted;
use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::middlewares::Named;
use super::place::Place;
use super::translate::{Context, DEFAULT_BACKEND};
use super::transports;
use crate::backends::{Found, Selection};
use crate::core::PortRef;
use crate::draft::{Draft, SERVICES, TCP_ROUTERS, TCP_SERVICES, TRANSPORTS, object};
use crate::ingress::resources::Backend;
use crate::names::Bearer;

impl Context<'_> {
    /// The servers of the first port of a service.
    pub(super) fn first_port(&self, namespace: &str, name: &str) -> Result<Found, String> {
        let service = self.backends.service(namespace, name)?;
        let port = service.spec.ports.first().map_or(0, |port| port.port);
        self.backends.find(namespace, name, &PortRef::Number(port), Selection::default())
    }

    pub(super) fn servers(&self, place: &Place<'_>, backend: &Backend) -> Result<Found, String> {
        let wanted = backend.service.as_ref();
        let wanted = wanted.ok_or("names no service; other resources cannot be backends")?;
        let native = place.annotations.is_true("service-upstream").then_some(true);
        let selection = Selection { native, ..Selection::default() };
        let port = wanted.port.wanted();
        let mut found = self.backends.find(place.namespace, &wanted.name, &port, selection)?;
        // External names are dialed at the target port, as in nginx.
        if let (true, PortRef::Number(port @ 1..)) = (found.external, &found.port.target_port) {
            for address in &mut found.addresses {
                let host = address.rsplit_once(':').map_or("", |(host, _port)| host);
                *address = format!("{host}:{port}");
            }
        }
        Ok(found)
    }

    /// The servers of a path. Where there are none, those of the annotation `default-backend`.
    fn servers_or_default(&self, place: &Place<'_>, backend: &Backend) -> Result<Found, String> {
        let found = self.servers(place, backend)?;
        Ok(self.custom_default(place).filter(|_| found.addresses.is_empty()).unwrap_or(found))
    }

    /// The servers of the annotation `default-backend`.
    fn custom_default(&self, place: &Place<'_>) -> Option<Found> {
        let service = place.reference(place.annotations.text("default-backend")?);
        let found = service.and_then(|(namespace, name)| self.first_port(namespace, name));
        found.map_err(|error| place.warn("default-backend", format!("it is ignored: {error}"))).ok()
    }

    /// Adds a service, and returns its name.
    pub(super) fn service(
        &self,
        place: &Place<'_>,
        backend: &Backend,
        name: String,
        draft: &mut Draft,
    ) -> Result<String, String> {
        let scheme = place.annotations.scheme();
        // As in nginx, a path without its service responds with 503 instead of falling through to another path.
        let found = self.servers_or_default(place, backend).map(|found| found.servers(scheme));
        let servers = found.unwrap_or_else(|problem| {
            draft.problems.push(format!("`{name}` returns 503: {problem}"));
            json!([])
        });
        let transport = format!("{}-{}", place.namespace, place.name);
        let transport = draft.share(TRANSPORTS, transport, transports::transport(place, scheme)?);
        let mut balancer = transports::balancing(place);
        balancer["servers"] = servers;
        balancer["serversTransport"] = transport.into();
        Ok(draft.share(SERVICES, name, json!({"loadBalancer": balancer})))
    }

    /// TLS of a host goes to the servers of its path `/` as it comes. Requests without TLS have routers like others.
    pub(super) fn add_passthrough(&self, place: &Place<'_>, draft: &mut Draft) {
        if !place.annotations.is_true("ssl-passthrough") {
            return;
        }
        if place.annotations.may_restrict_access() {
            place.warn("ssl-passthrough", "as in nginx, guards apply only to requests without TLS");
        }
        if let Err(problem) = self.passthrough(place, draft) {
            draft.problem("Ingress", place.namespace, place.name, problem);
        }
    }

    fn passthrough(&self, place: &Place<'_>, draft: &mut Draft) -> Result<(), String> {
        let (ingress, name) = (place.ingress, place.site.server.host);
        if name.is_empty() {
            return Err("annotation `ssl-passthrough` needs a host".to_owned());
        }
        if place.path != "/" {
            let rules = ingress.spec.rules.iter().filter(|rule| rule.host == name);
            if rules.flat_map(|rule| &rule.http.paths).any(|it| matches!(&*it.path, "" | "/")) {
                return Ok(());
            }
            return Err("annotation `ssl-passthrough` needs the path `/`".to_owned());
        }
        let found = self.servers(place, place.backend)?;
        let servers = found.addresses.iter().map(|address| json!({"address": address}));
        let balancer = json!({"loadBalancer": {"servers": servers.collect::<Value>()}});
        let host = normalized(name);
        let bearer = Bearer::of("Ingress", &ingress.meta).part(name);
        let key = format!("{}-{}-{host}", place.namespace, place.name);
        let safe = format!("{}_{}_{host}", place.namespace, place.name);
        let key = self.names.of(TCP_ROUTERS, bearer, key, &safe);
        draft.put(TCP_SERVICES, key.clone(), balancer);
        let router = object([
            ("entryPoints", self.secure.clone().into()),
            ("rule", format!("HostSNI({})", quoted(name)).into()),
            ("service", key.as_str().into()),
            ("tls", json!({"passthrough": true})),
        ]);
        draft.put(TCP_ROUTERS, key, router);
        Ok(())
    }

    /// Pages of another service in the place of errors.
    pub(super) fn error_pages(
        &self,
        place: &Place<'_>,
        key: &str,
        draft: &mut Draft,
    ) -> Option<Named> {
        let own = place.annotations.list("custom-http-errors");
        let general = || self.options.custom_http_errors.iter().map(ToString::to_string).collect();
        let statuses: Vec<String> = own.unwrap_or_else(general);
        if statuses.is_empty() || place.annotations.is_true("disable-proxy-intercept-errors") {
            return None;
        }
        let service = match self.custom_default(place) {
            Some(found) => {
                let balancer = json!({"loadBalancer": {"servers": found.servers("http")}});
                draft.share(SERVICES, format!("default-backend-{key}"), balancer)
            }
            None if self.has_default => DEFAULT_BACKEND.to_owned(),
            None => {
                let problem = "it is ignored without `default-backend` or `defaultBackendService`";
                place.warn("custom-http-errors", problem);
                return None;
            }
        };
        let wanted = place.backend.service.as_ref();
        let headers = object([
            ("X-Namespace", place.namespace.into()),
            // Traefik's spelling.
            ("X-Namespaces", place.namespace.into()),
            ("X-Ingress-Name", place.name.into()),
            ("X-Service-Name", wanted.map(|one| one.name.as_str()).into()),
            ("X-Service-Port", wanted.map(|one| one.port.wanted().to_string()).into()),
        ]);
        let options = json!({"status": statuses, "service": service, "nginxHeaders": headers});
        Some(("custom-http-errors", json!({"errors": options})))
    }
}
