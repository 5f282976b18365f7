//! Merges the configurations of all instances. Equal objects become one, and services that differ only in their servers pool
//! them.
//!
//! As in Traefik v3, except that a router or service with middlewares is rejected instead of skipped if instances conflict, so
//! that no other router takes its requests. Only the objects of changed instances are merged again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_config::entry_key::entry_key;
use pontoon_dynamic::Configuration;
use pontoon_state::Value;
use serde_json::Value as Json;
use tracing::error;

use crate::Entries;

/// The objects of all instances.
#[derive(Default)]
pub(crate) struct Merged {
    /// The definitions, by object key and instance name.
    parts: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Part>>,
    keys: BTreeMap<Arc<str>, Vec<Arc<str>>>,
    entries: Entries,
    conflicts: BTreeSet<Arc<str>>,
    /// Conflicts that have been logged.
    reported: BTreeSet<String>,
}

/// An object as one instance has it.
#[derive(Debug, PartialEq)]
struct Part {
    /// Without its servers.
    shape: Value,
    servers: Vec<(String, Json)>,
    /// It could not be decoded.
    is_mistaken: bool,
}

impl Merged {
    /// Replaces an instance's configuration. Its name determines the order of servers.
    pub(crate) fn put(&mut self, instance: &str, configuration: Configuration) {
        let mut new = parts(configuration);
        let name =
            self.keys.get_key_value(instance).map_or_else(|| instance.into(), |(n, _)| n.clone());
        let mut touched = Vec::new();
        for key in self.keys.remove(instance).unwrap_or_default() {
            let Some(known) = self.parts.get_mut(&key) else { continue };
            if new.get(&*key).is_some_and(|part| known.get(instance) == Some(part)) {
                new.remove(&*key);
                self.keys.entry(name.clone()).or_default().push(key);
            } else {
                known.remove(instance);
                touched.push(key);
            }
        }
        for (key, part) in new {
            let key = self
                .parts
                .get_key_value(key.as_str())
                .map_or_else(|| key.as_str().into(), |(k, _)| k.clone());
            self.parts.entry(key.clone()).or_default().insert(name.clone(), part);
            self.keys.entry(name.clone()).or_default().push(key.clone());
            touched.push(key);
        }
        for key in touched {
            self.settle(&key);
        }
    }

    /// Forgets an instance.
    pub(crate) fn remove(&mut self, instance: &str) {
        self.put(instance, Configuration::default());
    }

    /// All objects that do not contradict each other.
    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Logs conflicts that are new.
    pub(crate) fn log_conflicts(&mut self) {
        let now: BTreeSet<String> = self.conflicts().collect();
        for problem in now.difference(&self.reported) {
            error!("{problem}");
        }
        self.reported = now;
    }

    /// A message for each object that is omitted because its definitions conflict.
    fn conflicts(&self) -> impl Iterator<Item = String> {
        self.conflicts.iter().filter_map(|key| {
            let instances: Vec<&str> = self.parts.get(key)?.keys().map(|name| &**name).collect();
            let kind = key.rsplit_once('/').map_or("", |(kind, _)| kind).trim_end_matches('s');
            let name = key.rsplit('/').next().unwrap_or_default();
            Some(format!(
                "{} `{name}` is defined multiple times with different configurations and skipped: {}",
                kind.replace('/', " "),
                instances.join(", ")
            ))
        })
    }

    /// Merges the definitions of one object again.
    fn settle(&mut self, key: &Arc<str>) {
        let Some(parts) = self.parts.get(key).filter(|parts| !parts.is_empty()) else {
            self.parts.remove(key);
            self.conflicts.remove(key);
            self.entries.remove(&**key);
            return;
        };
        // An error in one instance, such as the first of a rollout, does not affect the others.
        let is_sound = parts.values().any(|part| !part.is_mistaken);
        let mut all = parts.values().filter(|part| !(is_sound && part.is_mistaken));
        let Some(first) = all.next() else { return };
        if all.any(|part| part.shape != first.shape) {
            self.conflicts.insert(key.clone());
            match refused(key, parts.values()) {
                Some(value) => drop(self.entries.insert(key.clone(), value)),
                None => drop(self.entries.remove(&**key)),
            }
            return;
        }
        self.conflicts.remove(key);
        let value = together(first, parts.values());
        if self.entries.get(&**key) != Some(&value) {
            self.entries.insert(key.clone(), value);
        }
    }
}

/// The placeholder for a conflicting router or service, if one of its versions may have a guard. A router takes the requests of
/// all such versions.
fn refused<'a>(key: &str, all: impl Iterator<Item = &'a Part>) -> Option<Value> {
    if !matches!(key.split('/').nth(1), Some("routers" | "services")) {
        return None;
    }
    let may_have_guard = |object: &Json| {
        ["/middlewares", "/tls/options", "/mistake"].iter().any(|at| object.pointer(at).is_some())
    };
    let objects = all.filter_map(|part| serde_json::from_slice::<Json>(&part.shape).ok());
    let guarded: Vec<Json> = objects.filter(may_have_guard).collect();
    let mut members = guarded.first()?.as_object()?.clone();
    let rules: BTreeSet<&str> = guarded.iter().filter_map(|it| it.get("rule")?.as_str()).collect();
    if rules.len() > 1 {
        let priority = |object: &Json| {
            let given = object.get("priority").and_then(Json::as_i64);
            given.or_else(|| i64::try_from(object.get("rule")?.as_str()?.len()).ok())
        };
        let rules: Vec<String> = rules.iter().map(|rule| format!("({rule})")).collect();
        members.insert("rule".to_owned(), rules.join(" || ").into());
        members.insert("priority".to_owned(), guarded.iter().filter_map(priority).max().into());
    }
    members.insert(
        "mistake".to_owned(),
        "it is defined multiple times with different configurations".into(),
    );
    Some(Json::Object(members).to_string().into_bytes().into())
}

/// One object with the servers of all parts, each server once.
fn together<'a>(first: &Part, all: impl Iterator<Item = &'a Part>) -> Value {
    let mut seen = BTreeSet::new();
    let servers = all.flat_map(|part| &part.servers);
    let servers: Vec<Json> = servers
        .filter(|(address, _)| seen.insert(address.as_str()))
        .map(|(_, server)| server.clone())
        .collect();
    if servers.is_empty() {
        return first.shape.clone();
    }
    let mut service: Json = serde_json::from_slice(&first.shape).unwrap_or_default();
    if let Some(balancer) = service.get_mut("loadBalancer").and_then(Json::as_object_mut) {
        balancer.insert("servers".to_owned(), servers.into());
    }
    service.to_string().into_bytes().into()
}

/// The objects of an instance, servers apart.
fn parts(mut configuration: Configuration) -> BTreeMap<String, Part> {
    let mut servers: BTreeMap<String, Vec<(String, Json)>> = BTreeMap::new();
    macro_rules! take_servers {
        ($section:ident, $kind:literal, $address:ident) => {
            for (name, service) in
                configuration.$section.iter_mut().flat_map(|all| &mut all.services)
            {
                let Some(balancer) = &mut service.load_balancer else { continue };
                let taken = balancer.servers.drain(..).map(|server| {
                    let json = serde_json::to_value(&server).unwrap_or_default();
                    (server.$address, json)
                });
                servers.insert(entry_key($kind, name), taken.collect());
            }
        };
    }
    take_servers!(http, "http/services", url);
    take_servers!(tcp, "tcp/services", address);
    take_servers!(udp, "udp/services", address);
    let mistaken = configuration.mistaken();
    let part = |(key, shape): (String, Vec<u8>)| {
        let servers = servers.remove(&key).unwrap_or_default();
        let is_mistaken = mistaken.contains(&key);
        (key, Part { shape: shape.into(), servers, is_mistaken })
    };
    configuration.entries().into_iter().map(part).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configured(server: &str, sticky: bool) -> Configuration {
        let mut configuration = Configuration::default();
        let http = configuration.http.get_or_insert_default();
        let balancer = http
            .services
            .entry("web".to_owned())
            .or_default()
            .load_balancer
            .get_or_insert_default();
        balancer.servers.push(Default::default());
        balancer.servers[0].url = server.to_owned();
        if sticky {
            balancer.sticky.get_or_insert_default();
        }
        http.routers.entry("web".to_owned()).or_default().rule = "Path(`/`)".into();
        configuration
    }

    fn urls(merged: &Merged) -> Vec<String> {
        let Some(value) = merged.entries().get("http/services/web") else { return Vec::new() };
        let service: Json = serde_json::from_slice(value).unwrap();
        let servers = service["loadBalancer"]["servers"].as_array().cloned().unwrap_or_default();
        servers.iter().map(|server| server["url"].as_str().unwrap().to_owned()).collect()
    }

    /// The first container of a new release had a misspelt label, and the others lost their router.
    #[test]
    fn a_mistake_of_one_instance_takes_nothing_from_the_others() {
        let mut merged = Merged::default();
        merged.put("b", configured("http://2", false));
        let good = merged.entries()["http/routers/web"].clone();
        let mut bad = configured("http://1", false);
        let router = bad.http.as_mut().unwrap().routers.get_mut("web").unwrap();
        router.mistake = Some("misspelt".into());
        merged.put("a", bad);
        assert_eq!(merged.entries()["http/routers/web"], good);
        assert_eq!(urls(&merged), ["http://1", "http://2"]);
        merged.remove("b");
        assert_ne!(merged.entries()["http/routers/web"], good);
    }

    #[test]
    fn equal_services_share_their_servers_each_once() {
        let mut merged = Merged::default();
        merged.put("b", configured("http://2", false));
        merged.put("a", configured("http://1", false));
        merged.put("c", configured("http://1", false));
        assert_eq!(urls(&merged), ["http://1", "http://2"]);
        assert_eq!(merged.entries().len(), 2);
        merged.remove("a");
        assert_eq!(urls(&merged), ["http://2", "http://1"]);
        merged.remove("b");
        merged.remove("c");
        assert!(merged.entries().is_empty() && merged.parts.is_empty() && merged.keys.is_empty());
    }

    #[test]
    fn services_that_contradict_each_other_are_left_out_until_they_agree() {
        let mut merged = Merged::default();
        merged.put("a", configured("http://1", false));
        merged.put("b", configured("http://2", true));
        assert_eq!(urls(&merged), [""; 0]);
        assert!(merged.entries().contains_key("http/routers/web"));
        let reported: Vec<String> = merged.conflicts().collect();
        assert!(
            reported[0].starts_with("http service `web` is defined multiple times")
                && reported[0].ends_with(": a, b"),
            "{reported:?}"
        );
        merged.put("b", configured("http://2", false));
        assert_eq!(urls(&merged), ["http://1", "http://2"]);
        assert_eq!(merged.conflicts().count(), 0);
    }

    #[test]
    fn what_has_not_changed_stays_the_same_memory() {
        let mut merged = Merged::default();
        merged.put("a", configured("http://1", false));
        let before = merged.entries().clone();
        merged.put("a", configured("http://1", false));
        assert!(merged.entries().is_copy_of(&before));
    }

    #[test]
    fn a_guarded_router_in_conflict_keeps_the_requests_of_its_guarded_versions() {
        let guarded = |rule: &str| {
            let mut configuration = configured("http://1", false);
            let router = configuration.http.as_mut().unwrap().routers.get_mut("web").unwrap();
            (router.rule, router.middlewares) = (rule.into(), vec!["auth"].into());
            configuration
        };
        let router = |merged: &Merged| -> Json {
            serde_json::from_slice(&merged.entries()["http/routers/web"]).unwrap()
        };
        let mut merged = Merged::default();
        merged.put("a", configured("http://1", false));
        merged.put("b", guarded("Path(`/b`)"));
        assert!(router(&merged)["mistake"].is_string());
        assert_eq!(router(&merged)["rule"], "Path(`/b`)");
        merged.put("c", guarded("Path(`/cc`)"));
        assert_eq!(router(&merged)["rule"], "(Path(`/b`)) || (Path(`/cc`))");
        assert_eq!(router(&merged)["priority"], 11);
    }
}
