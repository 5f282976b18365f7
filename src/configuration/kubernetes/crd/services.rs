//! Services that routes, middlewares and `TraefikService`s refer to.

use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::Context;
use super::resources::{
    Backend, Failover, Mirroring, Reference, ServersTransport, Several, TraefikService,
};
use crate::backends::{Found, Selection};
use crate::core::Service;
use crate::draft::{Draft, SERVICES, TRANSPORTS, absent, object};
use crate::names::Bearer;
use crate::objects::Object;

/// The object that references services.
#[derive(Clone, Copy)]
pub(super) struct Parent<'a> {
    pub(super) namespace: &'a str,
    /// Our name of it.
    pub(super) name: &'a str,
    /// The kind of reference, as it appears in collision-free names.
    pub(super) kind: &'static str,
}

/// A referenced service.
pub(super) enum Target {
    /// It has this name, if it exists.
    Known(String),
    /// A service to generate: the Kubernetes service's namespace, and the definition.
    New(String, Value),
}

impl Context<'_> {
    /// The service that an object of the namespace `own` refers to.
    pub(super) fn backend(&self, own: &str, backend: &Backend) -> Result<Target, String> {
        let namespace = if backend.name.contains('@') {
            self.references.check_absolute(own, &backend.name)?;
            backend.namespace.as_str()
        } else {
            self.references.namespace(own, &backend.namespace)?
        };
        match backend.kind.as_str() {
            "" | "Service" => {
                Ok(Target::New(namespace.to_owned(), self.load_balancer(namespace, backend)?))
            }
            "TraefikService" => Ok(Target::Known(self.traefik_name(namespace, &backend.name))),
            "AIService" => self.ai_backend(own, backend).map(Target::Known),
            other => Err(format!(
                "`{other}` is not a kind of service: use Service, TraefikService or AIService"
            )),
        }
    }

    /// A balancer over the servers of a Kubernetes service.
    fn load_balancer(&self, namespace: &str, backend: &Backend) -> Result<Value, String> {
        let native = backend.native_lb.unwrap_or(self.backends.rules.native);
        // The service's own address goes first; for TCP and UDP it is the other way round.
        let node_ports = backend.node_port_lb && !native;
        let selection = Selection { native: Some(native), node_ports, ready: false };
        let found = self.backends.find(namespace, &backend.name, &backend.port, selection)?;
        if !found.external && !backend.health_check.is_null() {
            return Err(format!(
                "service `{namespace}/{}`: `healthCheck` is for services of the type `ExternalName` only",
                backend.name
            ));
        }
        let strategy = match backend.strategy.as_str() {
            // The strategy's former name.
            "RoundRobin" => "wrr",
            other => other,
        };
        let transport = match backend.servers_transport.as_str() {
            "" => String::new(),
            name => {
                let to = Reference { name: name.to_owned(), ..Reference::default() };
                self.refer::<ServersTransport>(TRANSPORTS, namespace, &to)?
            }
        };
        let mut forwarding = backend.response_forwarding.clone();
        if let Value::Object(members) = &mut forwarding {
            // An empty `flushInterval` is none.
            members.retain(|_, value| *value != "");
        }
        let balancer = object([
            ("servers", servers(&found, &backend.scheme)?),
            ("strategy", strategy.into()),
            ("sticky", backend.sticky.clone()),
            ("passHostHeader", backend.pass_host_header.into()),
            ("responseForwarding", forwarding),
            ("healthCheck", backend.health_check.clone()),
            ("concurrency", backend.concurrency.clone()),
            ("slowStart", backend.slow_start.clone()),
            ("passiveHealthCheck", backend.passive_health_check.clone()),
            ("serversTransport", transport.into()),
        ]);
        let middlewares = self.middlewares(namespace, &backend.middlewares)?;
        Ok(object([("loadBalancer", balancer), ("middlewares", middlewares.into())]))
    }

    /// Adds the service that the reference `number` of `parent` needs, and returns its name.
    ///
    /// Differs: references that want other options of one service get a service each, and not the last one's options.
    pub(super) fn add_backend(
        &self,
        parent: Parent<'_>,
        number: usize,
        backend: &Backend,
        draft: &mut Draft,
    ) -> Result<String, String> {
        let (namespace, made) = match self.backend(parent.namespace, backend)? {
            Target::Known(name) => return Ok(name),
            Target::New(namespace, made) => (namespace, made),
        };
        let place = format!("{}_{}", backend.name, backend.port);
        let (usual, safe, part);
        if self.names.is_safe() {
            safe = format!("{}_{}_{number}_{namespace}_{place}", parent.name, parent.kind);
            part = safe.clone();
            usual = String::new();
        } else {
            safe = format!("{namespace}_{place}");
            usual = normalized(&format!("{namespace}-{}-{}", backend.name, backend.port));
            // Pods come and go, and a name stays.
            let mut options = made.clone();
            if let Some(balancer) = options["loadBalancer"].as_object_mut() {
                balancer.remove("servers");
            }
            part = format!("port {} {options}", backend.port);
        }
        let bearer = Bearer::find::<Service>(self.objects, &namespace, &backend.name).part(part);
        let name = self.names.of(SERVICES, bearer, usual, &safe);
        draft.put(SERVICES, name.clone(), made);
        Ok(name)
    }

    /// Services with their weights.
    pub(super) fn weighted(
        &self,
        parent: Parent<'_>,
        services: &[Backend],
        draft: &mut Draft,
    ) -> Result<Value, String> {
        let children = services.iter().enumerate().map(|(number, backend)| {
            let name = self.add_backend(parent, number, backend, draft)?;
            Ok(json!({"name": name, "weight": backend.weight.unwrap_or(1)}))
        });
        children.collect()
    }

    pub(super) fn traefik_service(&self, service: &Object<TraefikService>, draft: &mut Draft) {
        let (namespace, name) = (&service.meta.namespace, &service.meta.name);
        let own = self.name::<TraefikService>(SERVICES, namespace, name);
        let parent = |kind| Parent { namespace, name: &own, kind };
        let spec = &service.spec;
        let made = if let Some(weighted) = &spec.weighted {
            let made = self.several(parent("wrr"), weighted, draft);
            made.map(|made| json!({"weighted": made}))
        } else if let Some(weighted) = &spec.highest_random_weight {
            let made = self.several(parent("hrw"), weighted, draft);
            made.map(|made| json!({"highestRandomWeight": made}))
        } else if let Some(mirroring) = &spec.mirroring {
            self.mirroring(parent("mirroring"), mirroring, draft)
        } else if let Some(failover) = &spec.failover {
            self.failover(parent("failover"), failover, draft)
        } else {
            Err("has none of `weighted`, `mirroring`, `highestRandomWeight` and `failover`"
                .to_owned())
        };
        match made {
            Ok(made) => draft.put(SERVICES, own, made),
            Err(problem) => {
                draft.problem("TraefikService", namespace, name, problem);
                // A middleware that does not exist counts as a guard, so the routers of this service keep their requests.
                if spec.backends().any(|backend| !backend.middlewares.is_empty()) {
                    draft.put(SERVICES, own, json!({"middlewares": [absent(namespace, name)]}));
                }
            }
        }
    }

    fn several(
        &self,
        parent: Parent<'_>,
        several: &Several,
        draft: &mut Draft,
    ) -> Result<Value, String> {
        let services = self.weighted(parent, &several.services, draft)?;
        Ok(object([("services", services), ("sticky", several.sticky.clone())]))
    }

    fn mirroring(
        &self,
        parent: Parent<'_>,
        mirroring: &Mirroring,
        draft: &mut Draft,
    ) -> Result<Value, String> {
        let main = self.add_backend(parent, 0, &mirroring.main, draft)?;
        let mirrors = mirroring.mirrors.iter().enumerate().map(|(number, mirror)| {
            let name = self.add_backend(parent, number + 1, mirror, draft)?;
            Ok(json!({"name": name, "percent": mirror.percent}))
        });
        let mirrors = mirrors.collect::<Result<Value, String>>()?;
        let made = object([
            ("service", main.into()),
            ("mirrors", mirrors),
            ("mirrorBody", mirroring.mirror_body.into()),
            ("maxBodySize", mirroring.max_body_size.into()),
        ]);
        Ok(json!({"mirroring": made}))
    }

    fn failover(
        &self,
        parent: Parent<'_>,
        failover: &Failover,
        draft: &mut Draft,
    ) -> Result<Value, String> {
        let made = object([
            ("service", self.add_backend(parent, 0, &failover.service, draft)?.into()),
            ("fallback", self.add_backend(parent, 1, &failover.fallback, draft)?.into()),
            ("errors", failover.errors.clone()),
        ]);
        Ok(json!({"failover": made}))
    }

    /// Our name of a `TraefikService`, or of a service of another provider.
    fn traefik_name(&self, namespace: &str, name: &str) -> String {
        match name.rsplit_once('@') {
            None => self.name::<TraefikService>(SERVICES, namespace, name),
            // Names with a `_` are the collision-free ones.
            Some((name, "kubernetescrd")) if name.contains('_') => name.to_owned(),
            Some((name, "kubernetescrd")) => normalized(&format!("{namespace}-{name}")),
            Some((name, provider)) => format!("{}@{provider}", normalized(name)),
        }
    }
}

/// Servers as a load balancer has them.
pub(crate) fn servers(found: &Found, scheme: &str) -> Result<Value, String> {
    let scheme = match scheme {
        "" => found.scheme(),
        "http" | "https" | "h2c" => scheme,
        other => return Err(format!("`{other}` is not a scheme: use http, https or h2c")),
    };
    Ok(found.servers(scheme))
}
