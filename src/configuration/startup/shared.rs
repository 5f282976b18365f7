//! The startup options that all peers of a cluster are expected to share: every one that the schema does not mark.
//!
//! `#[schemars(extend("x-machine-specific" = MARK))]` on a field exempts:
//! - `true`: the option, and everything below it;
//! - `"value"`: its value, but not whether it is set;
//! - `"host"`: the host of a listen address, but not its port and protocol.
//!
//! An option that takes a certificate or its path is treated like `"value"` while it holds a path.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::secret::{self, Mark};
use pontoon_config::value::FileOrContent;
use serde::Deserialize as _;
use serde_json::Value;

use crate::Startup;
use crate::flags::reference;

/// The schema keyword of the marks.
pub const KEYWORD: &str = "x-machine-specific";
/// The placeholder for a section, or for a value that is not compared.
const PRESENT: &str = "set";

/// By path, such as `entryPoints.web.http3`. An option that has its default may be absent.
#[derive(Default, PartialEq, Eq)]
pub struct SharedOptions {
    /// They include secrets.
    pub values: BTreeMap<String, String>,
    /// Apart from the values, because peers on one machine cannot share them.
    pub ports: BTreeMap<String, u16>,
    /// This peer does without these options, and may do so although other peers have them.
    pub waived: BTreeSet<String>,
}

impl Startup {
    /// A copy for showing and comparing.
    #[must_use]
    pub fn with_defaults(&self) -> Self {
        let mut copy = self.clone();
        for entry_point in copy.entry_points.values_mut() {
            entry_point.transport.responding_timeouts.fill_in_default();
        }
        if let Some(api) = &mut copy.api {
            // What ports do, and what peers of earlier releases report.
            api.writable.get_or_insert(false);
        }
        copy
    }
}

impl SharedOptions {
    pub fn of(startup: &Startup) -> Self {
        let (root, mut shared) = (schemars::schema_for!(Startup).to_value(), Self::default());
        // These sections enable nothing, so that leaving one out equals its defaults.
        let mut startup = startup.with_defaults();
        startup.log.get_or_insert_default();
        startup.plan.get_or_insert_default();
        startup.upgrade.get_or_insert_default();
        if let Some(cluster) = &startup.cluster {
            if cluster.floating_addresses.is_empty() {
                shared.waived.insert("cluster.floatingAddresses".to_owned());
            }
            if cluster.standby && cluster.dns.is_none() {
                shared.waived.insert("cluster.dns".to_owned());
            }
        }
        shared.collect(&root, &root, "", &serde_json::to_value(startup).unwrap_or_default());
        shared
    }

    fn collect(&mut self, root: &Value, field: &Value, path: &str, value: &Value) {
        let mark = &field[KEYWORD];
        if value.is_null() || mark.as_bool() == Some(true) {
            return;
        }
        let schema = reference(field).and_then(|name| root["$defs"].get(name)).unwrap_or(field);
        let text = match value {
            _ if mark == "value" => PRESENT.to_owned(),
            Value::String(address) if mark == "host" => {
                let (socket, protocol) = address.split_once('/').unwrap_or((address, "tcp"));
                let port = socket.rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
                self.ports.extend(port.map(|port| (path.to_owned(), port)));
                protocol.to_ascii_lowercase()
            }
            Value::String(text) if is_path(schema, text) => PRESENT.to_owned(),
            Value::Object(members) => {
                for (key, member) in members {
                    let field =
                        schema["properties"].get(key).unwrap_or(&schema["additionalProperties"]);
                    self.collect(
                        root,
                        field,
                        format!("{path}.{key}").trim_start_matches('.'),
                        member,
                    );
                }
                PRESENT.to_owned()
            }
            // Only items of a named type can have marks.
            Value::Array(items) if reference(&schema["items"]).is_some() => {
                for (index, item) in items.iter().enumerate() {
                    self.collect(root, &schema["items"], &format!("{path}[{index}]"), item);
                }
                items.len().to_string()
            }
            _ => value.to_string(),
        };
        self.values.insert(path.to_owned(), text);
    }
}

fn is_path(schema: &Value, text: &str) -> bool {
    matches!(Mark::deserialize(&schema[secret::KEYWORD]), Ok(Mark::File | Mark::PrivateFile))
        && FileOrContent(text.to_owned()).is_path()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn shared(options: Value) -> SharedOptions {
        SharedOptions::of(&serde_json::from_value(options).unwrap())
    }

    #[test]
    fn addresses_paths_and_names_may_differ() {
        let machine = |name: &str| {
            shared(json!({
                "entryPoints": {"web": {"address": format!("{name}:80")}},
                "accessLog": {"filePath": name},
                "api": {"tokenFile": name},
                "serversTransport": {"rootCAs": [name]},
                "providers": {"docker": {"endpoint": name}, "file": {"directory": name}},
                "cluster": {"name": name, "join": [name], "floatingAddresses": [{"interface": name}]},
            }))
        };
        assert_eq!(machine("one").values, machine("other").values);
        assert_eq!(machine("one").ports, [("entryPoints.web.address".to_owned(), 80)].into());
        assert_eq!(shared(json!({"log": {"filePath": "x"}})).values, shared(json!({})).values);
    }

    #[test]
    fn sections_lists_secrets_and_protocols_are_compared() {
        let web = |options: Value| json!({"entryPoints": {"web": options}});
        let token = |token: &str| json!({"providers": {"consul": {"token": token}}});
        let floating = |ip: &str| json!({"cluster": {"floatingAddresses": [{"address": ip}]}});
        let pairs = [
            (json!({}), json!({"accessLog": {"filePath": "x"}})),
            (json!({"api": {}}), json!({"api": {"tokenFile": "x"}})),
            (web(json!({})), web(json!({"http3": {}}))),
            (web(json!({})), web(json!({"forwardedHeaders": {"trustedIPs": ["10.0.0.1"]}}))),
            (web(json!({"address": ":53"})), web(json!({"address": ":53/udp"}))),
            (token("one"), token("other")),
            (floating("192.0.2.1"), floating("192.0.2.2")),
        ];
        for (one, other) in pairs {
            assert_ne!(shared(one).values, shared(other).values);
        }
    }
}
