//! Finds the routers and services of a plan that depend on Docker's containers, whose successors requests may wait for.

use std::sync::Arc;

use pontoon_async_methods::async_methods;
use pontoon_plan::successors::{Balancer, Containers, Router, Sites};
use pontoon_service::endpoints::Paths;

use super::compilation::Compiled;
use super::object_report::ServiceReport;
use super::routers::compiled::Kept;
use super::source::split;

impl Compiled {
    pub fn container_sites(&self) -> Sites {
        // A fixed response stands for a container that another host keeps to itself, and is no successor.
        let is_fixed = |name: &str| {
            let service = self.report.services.get(name);
            is_of_docker(name) && service.is_some_and(|it| it.object.options.respond.is_some())
        };
        let routers = self.memory.routers.iter().filter_map(|it| router(it));
        let services = self.report.services.iter().filter(|(name, service)| {
            is_of_docker(name) && service.built.is_some() && !is_fixed(name)
        });
        Sites {
            routers: routers.filter(|it| !is_fixed(&it.service)).collect(),
            services: services.map(|(name, service)| (name.clone(), balancer(service))).collect(),
        }
    }
}

/// Whether a qualified name belongs to the provider `docker` or `docker-PEER`.
fn is_of_docker(name: &str) -> bool {
    split(name).1.split('-').next() == Some("docker")
}

fn router(router: &Kept) -> Option<Router> {
    let entry = router.entry.as_ref().filter(|_| !router.withheld)?;
    let service = &entry.value.service;
    (is_of_docker(&router.name) || is_of_docker(service)).then(|| Router {
        name: router.name.clone(),
        rule: entry.rule.clone(),
        priority: entry.priority,
        service: service.clone(),
        entry_points: router.report.using.clone(),
        is_secure: router.tls().is_some(),
        has_tls_options: router.asks_other_tls(),
    })
}

struct ServersOfService(Arc<dyn Paths>);

#[async_methods]
impl Containers for ServersOfService {
    fn identity(&self) -> usize {
        Arc::as_ptr(&self.0).addr()
    }

    async fn accept_connection(&self) -> bool {
        self.0.accepts_connection().await
    }
}

fn balancer(service: &ServiceReport) -> Option<Balancer> {
    let options = service.object.options.load_balancer.as_ref()?;
    Some(Balancer {
        containers: Box::new(ServersOfService(service.built.as_ref()?.paths()?)),
        allows_repeat: options.automatic_retries.unwrap_or(true),
    })
}
