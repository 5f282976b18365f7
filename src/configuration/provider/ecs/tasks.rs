//! Converts ECS tasks and their definitions into containers.
//!
//! As in Traefik v3. A container has an address of its own (`awsvpc`), or that of the machine it is on.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use super::client::Machine;

/// `Task` of `DescribeTasks`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Task {
    #[serde(rename = "taskArn")]
    pub(super) arn: String,
    #[serde(rename = "taskDefinitionArn")]
    pub(super) definition_arn: String,
    /// Empty where the task has no machine that we know of.
    pub(super) container_instance_arn: String,
    /// Seconds since 1970, with a fraction.
    created_at: f64,
    group: String,
    last_status: String,
    health_status: String,
    attachments: Vec<Attachment>,
    containers: Vec<Container>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Attachment {
    details: Vec<Detail>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
struct Detail {
    name: String,
    value: String,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    name: String,
    network_bindings: Vec<Mapping>,
    network_interfaces: Vec<Interface>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Interface {
    private_ipv4_address: String,
    ipv6_address: String,
}

/// Ports inside and outside of a container.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Mapping {
    container_port: u16,
    host_port: u16,
}

/// `TaskDefinition` of `DescribeTaskDefinition`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Definition {
    network_mode: String,
    container_definitions: Vec<ContainerDefinition>,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ContainerDefinition {
    name: String,
    docker_labels: BTreeMap<String, String>,
    port_mappings: Vec<Mapping>,
}

/// A container that runs, and where.
#[derive(Debug, PartialEq)]
pub(super) struct Running {
    pub(super) name: String,
    /// The end of its task's name.
    pub(super) id: String,
    /// The source of the name, before normalization.
    pub(super) owner: String,
    /// Its task's creation time, in seconds.
    pub(super) age: u64,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) address: String,
    /// Pairs of container ports and reachable ports.
    pub(super) ports: Vec<(u16, u16)>,
}

impl Task {
    /// The containers of a task that runs. `machine`: the one that it is on, as far as it is known.
    pub(super) fn running(
        &self,
        definition: &Definition,
        machine: Option<&Machine>,
        only_healthy: bool,
    ) -> Vec<Running> {
        let health = self.health_status.as_str();
        if self.last_status != "RUNNING"
            || health == "UNHEALTHY"
            || only_healthy && health != "HEALTHY"
        {
            return Vec::new();
        }
        let running = |container: &Container| {
            let definitions = &definition.container_definitions;
            let own = definitions.iter().find(|one| one.name == container.name)?;
            let (address, ports) = if definition.network_mode == "awsvpc" {
                (self.own_address(container)?, &own.port_mappings)
            } else {
                let machine = machine.filter(|machine| machine.runs)?;
                (machine.address.clone(), &container.network_bindings)
            };
            let arn = &self.arn;
            Some(Running {
                name: format!("{}-{}", self.group.replacen(':', "-", 1), container.name),
                owner: format!("{}/{}", self.group, container.name),
                age: Duration::try_from_secs_f64(self.created_at).map_or(0, |time| time.as_secs()),
                id: arn.get(arn.len().saturating_sub(12)..).unwrap_or(arn).to_owned(),
                labels: own.docker_labels.clone(),
                address,
                ports: ports.iter().map(Mapping::ports).collect(),
            })
        };
        let running = self.containers.iter().filter_map(running);
        running.filter(|one| !one.address.is_empty()).collect()
    }

    /// The address that the containers of this task share.
    fn own_address(&self, container: &Container) -> Option<String> {
        let interface = container.network_interfaces.first();
        let address = |read: fn(&Interface) -> &String| {
            interface.map(read).filter(|address| !address.is_empty()).cloned()
        };
        let mut details = self.attachments.iter().flat_map(|one| &one.details);
        address(|one| &one.private_ipv4_address)
            .or_else(|| {
                details.find(|one| one.name == "privateIPv4Address").map(|one| one.value.clone())
            })
            .or_else(|| address(|one| &one.ipv6_address))
    }
}

impl Mapping {
    fn ports(&self) -> (u16, u16) {
        let outside = if self.host_port == 0 { self.container_port } else { self.host_port };
        (self.container_port, outside)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Follows the ECS API reference.
    fn task(status: &str, health: &str) -> Task {
        serde_json::from_value(json!({
            "taskArn": "arn:aws:ecs:us-east-1:1:task/default/0123456789abcdef0123456789abcdef",
            "taskDefinitionArn": "arn:aws:ecs:us-east-1:1:task-definition/web:7",
            "group": "service:web", "lastStatus": status, "healthStatus": health, "desiredStatus": "RUNNING",
            "containerInstanceArn": "arn:aws:ecs:us-east-1:1:container-instance/default/9",
            "attachments": [{"type": "ElasticNetworkInterface", "details": [{"name": "privateIPv4Address", "value": "10.0.0.9"}]}],
            "containers": [
                {"name": "app", "networkBindings": [{"bindIP": "0.0.0.0", "containerPort": 80, "hostPort": 32768, "protocol": "tcp"}],
                 "networkInterfaces": [{"attachmentId": "1", "privateIpv4Address": "10.0.0.8"}]},
                {"name": "unknown"},
            ],
        }))
        .unwrap()
    }

    fn definition(mode: &str) -> Definition {
        let value: Value = json!({"networkMode": mode, "containerDefinitions": [{
            "name": "app", "image": "web", "dockerLabels": {"traefik.enable": "true"},
            "portMappings": [{"containerPort": 80, "hostPort": 80, "protocol": "tcp"}]}]});
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn a_container_has_an_address_of_its_own_or_that_of_its_machine() {
        let task = task("RUNNING", "UNKNOWN");
        let own = task.running(&definition("awsvpc"), None, false).remove(0);
        assert_eq!((&*own.name, &*own.id), ("service-web-app", "456789abcdef"));
        assert_eq!((&*own.address, own.ports), ("10.0.0.8", vec![(80, 80)]));
        assert_eq!(own.labels["traefik.enable"], "true");
        let mut newer = task.clone();
        newer.attachments.clear();
        let interfaces = json!([{"attachmentId": "1", "ipv6Address": "fd00::8"}]);
        newer.containers[0].network_interfaces = serde_json::from_value(interfaces).unwrap();
        assert_eq!(newer.running(&definition("awsvpc"), None, false)[0].address, "fd00::8");
        let mut machine = Machine { id: "i-1".into(), address: "10.0.1.1".into(), runs: true };
        let shared = task.running(&definition("bridge"), Some(&machine), false).remove(0);
        assert_eq!((&*shared.address, shared.ports), ("10.0.1.1", vec![(80, 32768)]));
        machine.runs = false;
        assert_eq!(task.running(&definition("bridge"), Some(&machine), false), []);
        assert_eq!(task.running(&definition("bridge"), None, false), []);
    }

    #[test]
    fn only_tasks_that_run_and_are_not_sick_are_used() {
        for (status, health, used, used_if_healthy) in [
            ("RUNNING", "UNKNOWN", 1, 0),
            ("RUNNING", "HEALTHY", 1, 1),
            ("RUNNING", "UNHEALTHY", 0, 0),
            ("PENDING", "UNKNOWN", 0, 0),
        ] {
            let count =
                |only| task(status, health).running(&definition("awsvpc"), None, only).len();
            assert_eq!((count(false), count(true)), (used, used_if_healthy), "{status} {health}");
        }
    }
}
