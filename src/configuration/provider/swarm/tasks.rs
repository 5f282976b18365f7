//! Converts the services and tasks that a manager lists into containers.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::docker::client::null_is_default;
use crate::docker::container::{Container, Mode, Port, seconds};
use crate::labels;
use crate::labels::extras::Extras;

/// Everything fetched in one refresh.
pub(super) struct View {
    pub(super) services: Vec<Service>,
    pub(super) tasks: Vec<Task>,
    /// For services with the swarm's own load balancing.
    pub(super) networks: Vec<Network>,
    /// For published ports.
    pub(super) nodes: Vec<Node>,
}

/// An entry of `GET /services`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Service {
    #[serde(rename = "ID")]
    id: String,
    /// In RFC 3339.
    created_at: String,
    spec: Spec,
    #[serde(deserialize_with = "null_is_default")]
    endpoint: Endpoint,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Spec {
    name: String,
    #[serde(deserialize_with = "null_is_default")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Endpoint {
    #[serde(rename = "VirtualIPs", deserialize_with = "null_is_default")]
    virtual_ips: Vec<VirtualIp>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct VirtualIp {
    #[serde(rename = "NetworkID")]
    network: String,
    addr: String,
}

/// An entry of `GET /networks`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Network {
    id: String,
    name: String,
    /// It is the network for published ports.
    ingress: bool,
}

/// An entry of `GET /nodes`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Node {
    #[serde(rename = "ID")]
    id: String,
    #[serde(deserialize_with = "null_is_default")]
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NodeStatus {
    addr: String,
}

/// An entry of `GET /tasks`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Task {
    #[serde(rename = "ID")]
    id: String,
    #[serde(rename = "ServiceID")]
    service: String,
    #[serde(rename = "NodeID")]
    node: String,
    slot: u64,
    status: TaskStatus,
    #[serde(deserialize_with = "null_is_default")]
    networks_attachments: Vec<Attachment>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct TaskStatus {
    state: String,
    #[serde(deserialize_with = "null_is_default")]
    port_status: PortStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PortStatus {
    #[serde(deserialize_with = "null_is_default")]
    ports: Vec<PublishedPort>,
}

/// A port that a task publishes on its own node.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct PublishedPort {
    target_port: u16,
    published_port: u16,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Attachment {
    network: Attached,
    #[serde(deserialize_with = "null_is_default")]
    addresses: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Attached {
    spec: AttachedSpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct AttachedSpec {
    name: String,
    ingress: bool,
}

impl Service {
    /// True where the swarm spreads requests itself, as far as its labels can be read.
    pub(super) fn balances(&self) -> bool {
        Extras::of_swarm(&self.spec.labels).is_ok_and(|extras| extras.lb_swarm)
            // A service in the mode `dnsrr` has no address of its own.
            && !self.endpoint.virtual_ips.is_empty()
    }

    fn container(&self, name: String) -> Container {
        Container {
            service: labels::normalized(&self.spec.name),
            owner: self.spec.name.clone(),
            age: seconds(&self.created_at),
            name,
            labels: self.spec.labels.clone(),
            runs: true,
            healthy: true,
            mode: Mode::Own,
            ..Container::default()
        }
    }
}

impl Task {
    /// False while it starts.
    pub(super) fn is_settled(&self) -> bool {
        matches!(
            self.status.state.as_str(),
            "running" | "complete" | "failed" | "shutdown" | "rejected" | "orphaned" | "remove"
        )
    }
}

impl View {
    /// The containers of all services, by ID: their tasks, or the service itself if Swarm balances it. A service without a
    /// running task appears as an unhealthy container.
    pub(super) fn containers(&self) -> BTreeMap<String, Container> {
        let mut running: BTreeMap<&str, Vec<&Task>> = BTreeMap::new();
        for task in self.tasks.iter().filter(|task| task.status.state == "running") {
            running.entry(&task.service).or_default().push(task);
        }
        let mut found = BTreeMap::new();
        for service in &self.services {
            let tasks = running.get(service.id.as_str()).map_or(&[][..], Vec::as_slice);
            let whole = service.container(service.spec.name.clone());
            if service.balances() {
                let networks = self.virtual_addresses(service);
                found.insert(service.id.clone(), Container { networks, ..whole });
            } else if tasks.is_empty() {
                found.insert(service.id.clone(), Container { healthy: false, ..whole });
            }
            let tasks = tasks.iter().filter(|_| !service.balances());
            found.extend(tasks.map(|task| (task.id.clone(), self.container_of(task, service))));
        }
        found
    }

    fn container_of(&self, task: &Task, service: &Service) -> Container {
        // A global service has one task a node, and no slots.
        let number = if task.slot > 0 { task.slot.to_string() } else { task.id.clone() };
        let node = self.nodes.iter().find(|node| node.id == task.node);
        let ports = node.into_iter().flat_map(|node| {
            task.status.port_status.ports.iter().map(|port| Port {
                inside: port.target_port,
                outside: port.published_port,
                ip: node.status.addr.clone(),
            })
        });
        Container {
            networks: addresses(&task.networks_attachments),
            ports: ports.collect(),
            ..service.container(format!("{}.{number}", service.spec.name))
        }
    }

    /// Addresses by network; that for published ports counts only if alone, as it does for tasks.
    fn virtual_addresses(&self, service: &Service) -> BTreeMap<String, String> {
        let of = |ingress: bool| {
            let addresses = service.endpoint.virtual_ips.iter().filter_map(move |one| {
                let mut networks = self.networks.iter().filter(|one| one.ingress == ingress);
                let network = networks.find(|network| network.id == one.network)?;
                let address = host(&one.addr);
                (!address.is_empty()).then(|| (network.name.clone(), address))
            });
            addresses.collect::<BTreeMap<_, _>>()
        };
        Some(of(false)).filter(|found| !found.is_empty()).unwrap_or_else(|| of(true))
    }
}

/// Addresses by network. That for published ports leads nowhere from a container, so it counts only if alone.
fn addresses(attachments: &[Attachment]) -> BTreeMap<String, String> {
    let of = |ingress: bool| {
        let wanted = attachments.iter().filter(move |one| one.network.spec.ingress == ingress);
        let address =
            |one: &Attachment| Some((one.network.spec.name.clone(), host(one.addresses.first()?)));
        wanted.filter_map(address).collect::<BTreeMap<_, _>>()
    };
    Some(of(false)).filter(|found| !found.is_empty()).unwrap_or_else(|| of(true))
}

/// An address without the size of its network.
fn host(address: &str) -> String {
    address.split('/').next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The responses of a manager with engine 20.10.
    fn view(labels: &serde_json::Value) -> View {
        let attachment = |name: &str, ingress: bool, address: &str| json!({"Network": {"ID": name, "Spec": {"Name": name, "Ingress": ingress}}, "Addresses": [address]});
        let task = |id: &str, slot: u64, state: &str, address: &str| {
            json!({"ID": id, "ServiceID": "s1", "NodeID": "n1", "Slot": slot, "DesiredState": "running",
                "Status": {"State": state, "PortStatus":
                    {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host"}]}},
                "NetworksAttachments": [attachment("ingress", true, "10.0.0.9/24"), attachment("net", false, address)]})
        };
        View {
            services: serde_json::from_value(json!([{
                "ID": "s1",
                "Spec": {"Name": "shop_web", "Labels": labels, "Mode": {"Replicated": {"Replicas": 2}}},
                "Endpoint": {"VirtualIPs":
                    [{"NetworkID": "i", "Addr": "10.0.0.8/24"}, {"NetworkID": "x", "Addr": "10.0.1.2/24"}]},
            }]))
            .unwrap(),
            tasks: serde_json::from_value(json!([
                task("t1", 1, "running", "10.0.1.3/24"),
                task("t2", 2, "preparing", "10.0.1.4/24"),
                task("t3", 0, "running", "10.0.1.5/24"),
            ]))
            .unwrap(),
            networks: serde_json::from_value(
                json!([{"Id": "i", "Name": "ingress", "Ingress": true}, {"Id": "x", "Name": "net"}]),
            )
            .unwrap(),
            nodes: serde_json::from_value(json!([{"ID": "n1", "Status": {"Addr": "192.0.2.1"}}])).unwrap(),
        }
    }

    #[test]
    fn each_running_task_is_a_server() {
        let view = view(&json!({}));
        let found = view.containers();
        assert_eq!(found.keys().collect::<Vec<_>>(), ["t1", "t3"]);
        let first = &found["t1"];
        assert_eq!((&*first.service, &*first.name), ("shop-web", "shop_web.1"));
        assert_eq!(found["t3"].name, "shop_web.t3", "a global service has no slots");
        assert_eq!(first.networks, [("net".to_owned(), "10.0.1.3".to_owned())].into());
        assert_eq!((first.ports[0].outside, &*first.ports[0].ip), (8080, "192.0.2.1"));
        assert!(!view.tasks.iter().all(Task::is_settled));
    }

    #[test]
    fn with_lbswarm_the_service_is_the_server() {
        let found = view(&json!({"traefik.swarm.lbswarm": "true"})).containers();
        assert_eq!(found.keys().collect::<Vec<_>>(), ["s1"]);
        // `ingress` comes first by its name, and leads nowhere from a container.
        assert_eq!(found["s1"].networks, [("net".to_owned(), "10.0.1.2".to_owned())].into());
    }

    /// A service in the mode `dnsrr` has no virtual IP, so its tasks are used regardless of the label.
    #[test]
    fn without_a_virtual_address_tasks_are_used() {
        let mut view = view(&json!({"traefik.swarm.lbswarm": "true"}));
        view.services[0].endpoint.virtual_ips.clear();
        assert_eq!(view.containers().len(), 2);
        view.tasks.clear();
        assert!(!view.containers()["s1"].healthy, "it is there, without a server");
    }
}
