//! Decodes a container from the engine's list or from an inspection, into the same form.
//!
//! A list may lag briefly behind the events; an inspection never does.

use std::collections::BTreeMap;

use pontoon_base::date;
use serde::Deserialize;

use super::client::null_is_default;
use crate::labels;

/// A container, or a task of a swarm.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Container {
    /// Without a slash.
    pub name: String,
    /// Name of its service where labels give none.
    pub service: String,
    /// The exact source of the name, before normalization.
    pub owner: String,
    /// Its creation time, in seconds. The oldest wins a name collision.
    pub age: u64,
    pub labels: BTreeMap<String, String>,
    /// The ID of its image, without `sha256:`.
    pub(crate) image: String,
    pub(crate) runs: bool,
    /// False for `starting` and `unhealthy`; true where nothing checks it.
    pub healthy: bool,
    pub mode: Mode,
    /// Its address in each network, by the network's name.
    pub(crate) networks: BTreeMap<String, String>,
    /// A network may be recreated under its name, with another driver.
    pub(crate) network_ids: BTreeMap<String, String>,
    pub ports: Vec<Port>,
}

/// Whose network a container uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Mode {
    #[default]
    Own,
    Host,
    /// The network of another container, given by ID or name.
    Container(String),
}

/// A port that is exposed or published.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Port {
    #[serde(rename = "PrivatePort")]
    pub inside: u16,
    /// 0: it is not published.
    #[serde(rename = "PublicPort")]
    pub outside: u16,
    #[serde(rename = "IP")]
    pub ip: String,
}

/// An entry of `GET /containers/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct Listed {
    pub(super) id: String,
    #[serde(deserialize_with = "null_is_default")]
    names: Vec<String>,
    #[serde(deserialize_with = "null_is_default")]
    labels: BTreeMap<String, String>,
    created: u64,
    #[serde(rename = "ImageID")]
    image_id: String,
    /// `running`, `paused`, `exited` …
    state: String,
    /// Human-readable, such as `Up 2 minutes (healthy)`.
    status: String,
    /// Only newer engines report this field.
    #[serde(deserialize_with = "null_is_default")]
    health: Health,
    #[serde(deserialize_with = "null_is_default")]
    ports: Vec<Port>,
    #[serde(deserialize_with = "null_is_default")]
    host_config: HostConfig,
    #[serde(deserialize_with = "null_is_default")]
    network_settings: NetworkSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Health {
    status: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct HostConfig {
    network_mode: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct NetworkSettings {
    #[serde(deserialize_with = "null_is_default")]
    networks: BTreeMap<String, Option<Endpoint>>,
    /// By port and protocol; only in an inspection.
    #[serde(deserialize_with = "null_is_default")]
    ports: BTreeMap<String, Option<Vec<Binding>>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Endpoint {
    #[serde(rename = "IPAddress")]
    four: String,
    #[serde(rename = "GlobalIPv6Address")]
    six: String,
    #[serde(rename = "NetworkID")]
    network_id: String,
}

/// The response of `GET /containers/ID/json`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Inspected {
    #[serde(default)]
    name: String,
    /// In RFC 3339.
    #[serde(default)]
    created: String,
    /// The ID of the image.
    #[serde(default)]
    image: String,
    /// Required, so that an error page is not taken for a stopped container.
    state: State,
    #[serde(default, deserialize_with = "null_is_default")]
    config: Config,
    #[serde(default, deserialize_with = "null_is_default")]
    host_config: HostConfig,
    #[serde(default, deserialize_with = "null_is_default")]
    network_settings: NetworkSettings,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct State {
    status: String,
    #[serde(deserialize_with = "null_is_default")]
    health: Health,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Config {
    #[serde(deserialize_with = "null_is_default")]
    labels: BTreeMap<String, String>,
}

/// Where a port is published.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Binding {
    host_ip: String,
    host_port: String,
}

impl Listed {
    /// Whether the list entry has all required fields. Podman omits the network mode and the health.
    pub(super) fn is_whole(&self) -> bool {
        self.state != "running" || !self.host_config.network_mode.is_empty()
    }
}

impl From<Listed> for Container {
    fn from(listed: Listed) -> Self {
        // A link to a container adds names of the form `/other/name`.
        let names = listed.names.iter().map(|name| name.trim_start_matches('/'));
        let name = names.clone().find(|name| !name.contains('/')).or(names.clone().next());
        let health = match listed.health.status.as_str() {
            "" => listed.status.as_str(),
            reported => reported,
        };
        Self {
            runs: listed.state == "running",
            healthy: healthy(health),
            ports: sorted(listed.ports),
            age: listed.created,
            image: without_algorithm(&listed.image_id),
            ..named(name.unwrap_or(&listed.id), listed.labels)
        }
        .inside(&listed.host_config, listed.network_settings)
    }
}

impl From<Inspected> for Container {
    fn from(inspected: Inspected) -> Self {
        let mut settings = inspected.network_settings;
        let ports = std::mem::take(&mut settings.ports).into_iter().flat_map(|(port, bindings)| {
            let inside = port.split('/').next().and_then(|port| port.parse().ok()).unwrap_or(0);
            let bound = bindings.unwrap_or_default().into_iter().map(move |binding| Port {
                inside,
                outside: binding.host_port.parse().unwrap_or(0),
                ip: binding.host_ip,
            });
            let bound: Vec<Port> = bound.collect();
            if bound.is_empty() { vec![Port { inside, ..Port::default() }] } else { bound }
        });
        Self {
            runs: inspected.state.status == "running",
            healthy: healthy(&inspected.state.health.status),
            ports: sorted(ports.collect()),
            age: seconds(&inspected.created),
            image: without_algorithm(&inspected.image),
            ..named(inspected.name.trim_start_matches('/'), inspected.config.labels)
        }
        .inside(&inspected.host_config, settings)
    }
}

impl Container {
    /// Adds its addresses in its networks.
    fn inside(self, host: &HostConfig, settings: NetworkSettings) -> Self {
        let attached = settings.networks.iter();
        let network_ids = attached
            .filter_map(|(name, end)| Some((name.clone(), end.as_ref()?.network_id.clone())))
            .collect();
        let addresses = settings.networks.into_iter().filter_map(|(name, end)| {
            let Endpoint { four, six, .. } = end?;
            Some((name, if four.is_empty() { six } else { four }))
        });
        let mode = match host.network_mode.as_str() {
            "host" => Mode::Host,
            other => match other.strip_prefix("container:") {
                Some(other) => Mode::Container(other.to_owned()),
                None => Mode::Own,
            },
        };
        Self { networks: addresses.collect(), network_ids, mode, ..self }
    }
}

/// A container with a name, and with that of its service.
pub(crate) fn named(name: &str, labels: BTreeMap<String, String>) -> Container {
    let compose = |key: &str| labels.get(&format!("com.docker.compose.{key}"));
    let (service, owner) = match (compose("service"), compose("project")) {
        (Some(service), Some(project)) => {
            (labels::normalized(&format!("{service}_{project}")), format!("{project}/{service}"))
        }
        _ => (labels::normalized(name), name.to_owned()),
    };
    Container { name: name.to_owned(), service, owner, labels, ..Container::default() }
}

/// The seconds of a time in RFC 3339; 0 where it is none.
pub(crate) fn seconds(time: &str) -> u64 {
    date::parse_rfc3339(time).unwrap_or(0)
}

/// Podman has the prefix in a list, but not always in an inspection.
fn without_algorithm(image_id: &str) -> String {
    image_id.trim_start_matches("sha256:").to_owned()
}

/// From a state of health, or a status that holds one.
fn healthy(status: &str) -> bool {
    !status.contains("unhealthy") && !status.contains("starting")
}

/// Lists and inspections have other orders.
fn sorted(mut ports: Vec<Port>) -> Vec<Port> {
    ports.sort();
    ports.dedup();
    ports
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(listed: Value) -> Container {
        serde_json::from_value::<Listed>(listed).unwrap().into()
    }

    /// As engine 20.10 lists a container of compose.
    #[test]
    fn a_listed_container_says_all_that_matters() {
        let container = read(json!({
            "Id": "4f1c", "Names": ["/other/link", "/shop_web_1"], "Image": "web", "State": "running",
            "Status": "Up 2 minutes (healthy)",
            "Labels": {"com.docker.compose.project": "shop", "com.docker.compose.service": "web"},
            "Ports": [{"PrivatePort": 80, "Type": "tcp"},
                      {"IP": "127.0.0.1", "PrivatePort": 443, "PublicPort": 8443, "Type": "tcp"}],
            "HostConfig": {"NetworkMode": "shop_default"},
            "NetworkSettings": {"Networks": {
                "shop_default": {"IPAddress": "172.31.0.2", "GlobalIPv6Address": ""},
                "six": {"IPAddress": "", "GlobalIPv6Address": "fd00::2"}}},
        }));
        assert_eq!((&*container.name, &*container.service), ("shop_web_1", "web-shop"));
        assert!(container.runs && container.healthy);
        assert_eq!(container.networks["shop_default"], "172.31.0.2");
        assert_eq!(container.networks["six"], "fd00::2");
        assert_eq!((container.ports[1].outside, &*container.ports[1].ip), (8443, "127.0.0.1"));
    }

    /// One container, in engine 20.10's list and in its inspection.
    #[test]
    fn an_inspection_says_the_same_as_the_list() {
        let labels = json!({"a": "b"});
        let networks = json!({"net": {"IPAddress": "172.31.0.2", "GlobalIPv6Address": ""}});
        let listed = read(json!({
            "Id": "1", "Names": ["/web"], "State": "running", "Status": "Up 1 second (unhealthy)", "Labels": labels,
            "Created": 1_767_225_600, "Image": "web:1", "ImageID": "sha256:4f",
            "Ports": [{"PrivatePort": 443, "PublicPort": 8443, "IP": "127.0.0.1", "Type": "tcp"},
                      {"PrivatePort": 80, "Type": "tcp"}],
            "HostConfig": {"NetworkMode": "container:2"}, "NetworkSettings": {"Networks": networks},
        }));
        let inspected: Inspected = serde_json::from_value(json!({
            "Id": "1", "Name": "/web", "Image": "sha256:4f", "Created": "2026-01-01T00:00:00.7Z", "State": {"Status": "running", "Health": {"Status": "unhealthy"}},
            "Config": {"Labels": labels}, "HostConfig": {"NetworkMode": "container:2"},
            "NetworkSettings": {"Networks": networks, "Ports":
                {"443/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8443"}], "80/tcp": null}},
        }))
        .unwrap();
        assert_eq!(Container::from(inspected), listed);
        assert!(!listed.healthy);
        assert_eq!(listed.image, "4f");
    }

    /// As Podman 5.8 lists a container that is not healthy and has the network of its host.
    #[test]
    fn an_incomplete_list_is_detected() {
        let listed = |state: &str, more: Value| -> Listed {
            let mut one = json!({
                "Id": "1", "Names": ["/web"], "State": state, "Status": "Up 2 minutes", "Ports": [],
                "NetworkSettings": {"Networks": {}},
            });
            one.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            serde_json::from_value(one).unwrap()
        };
        let docker = json!({"HostConfig": {"NetworkMode": "host"}});
        assert!(listed("running", docker).is_whole());
        assert!(!listed("running", json!({})).is_whole());
        assert!(listed("exited", json!({})).is_whole(), "it has no server in any case");
    }

    #[test]
    fn health_stands_in_the_status_or_by_itself() {
        for (listed, healthy) in [
            (json!({"Status": "Up 1 second"}), true),
            (json!({"Status": "Up 1 second (health: starting)"}), false),
            (json!({"Status": "Up 1 second (unhealthy)"}), false),
            (json!({"Status": "Up 1 second", "Health": {"Status": "unhealthy"}}), false),
            (json!({"Status": "Up 1 second", "Health": {"Status": "none"}}), true),
            (json!({"Status": "Up 1 second", "Health": null, "Labels": null, "Ports": null}), true),
        ] {
            assert_eq!(read(listed.clone()).healthy, healthy, "{listed}");
        }
    }

    #[test]
    fn the_network_may_be_that_of_another_container() {
        let mode = |text| read(json!({"HostConfig": {"NetworkMode": text}})).mode;
        assert_eq!(mode("host"), Mode::Host);
        assert_eq!(mode("container:ab"), Mode::Container("ab".to_owned()));
        assert_eq!(mode("bridge"), Mode::Own);
    }
}
