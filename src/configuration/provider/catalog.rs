//! Translates the instances of a service catalog into objects, for Consul Catalog, Nomad and ECS.
//!
//! As in Traefik v3. Tags `PREFIX.key=value` are labels in another form. Only instances that have changed are
//! read again.

use std::collections::BTreeMap;
use std::hash::Hasher;

use pontoon_dynamic::Configuration;
use tracing::error;

use super::Entries;
use super::file::inline;
use super::file::named_files::NamedFiles;
use super::labels::alike::{holders, other_name};
use super::labels::constraints::{About, Constraint};
use super::labels::extras::flag;
use super::labels::merge::Merged;
use super::labels::{self, DefaultRule, Instance};

/// Instances that are read before other tasks of the runtime have their turn.
const BATCH_SIZE: usize = 50;

/// The provider options that apply to all instances.
pub(super) struct Rules {
    /// The prefix of tags, with a trailing dot. It does not apply to labels.
    pub(super) prefix: String,
    pub(super) exposed_by_default: bool,
    pub(super) constraint: Constraint,
    pub(super) default_rule: DefaultRule,
}

impl Rules {
    /// Reads the options that are expressions.
    pub(super) fn parse(
        prefix: &str,
        constraints: &str,
        default_rule: &str,
        about: About,
    ) -> Result<Self, String> {
        Ok(Self {
            prefix: format!("{prefix}."),
            exposed_by_default: true,
            constraint: Constraint::parse(constraints, about)
                .map_err(|error| format!("constraints: {error}"))?,
            default_rule: DefaultRule::parse(default_rule)
                .map_err(|error| format!("defaultRule: {error}"))?,
        })
    }

    /// Converts tags into labels.
    pub(super) fn labels(&self, tags: &[String]) -> BTreeMap<String, String> {
        let label = |tag: &String| {
            let (key, value) = tag.split_once('=')?;
            let rest = key.trim().strip_prefix(&self.prefix)?;
            Some((format!("traefik.{rest}"), value.trim().to_owned()))
        };
        tags.iter().filter_map(label).collect()
    }

    /// Whether these labels enable an instance. Constraints may still exclude it.
    pub(super) fn enables(&self, labels: &BTreeMap<String, String>) -> Result<bool, String> {
        Ok(flag(labels, "traefik.enable")?.unwrap_or(self.exposed_by_default))
    }
}

/// An instance of a service as a catalogue lists it.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Listed {
    /// `.Name` in the default rule.
    pub(super) name: String,
    /// Name of its service where labels give none.
    pub(super) service: String,
    /// The exact source of the name, before normalization.
    pub(super) owner: String,
    /// Its creation time, in any unit. The oldest wins a name collision.
    pub(super) age: u64,
    pub(super) labels: BTreeMap<String, String>,
    /// Host or address; empty: there is no server now, and its service stays without one.
    pub(super) address: String,
    /// Pairs of internal and reachable ports. The lowest reachable one is used unless a label selects another.
    pub(super) ports: Vec<(u16, u16)>,
    /// The TLS settings for its server, if any.
    pub(super) secured: Option<Secured>,
    /// Why it cannot be used.
    pub(super) problem: Option<String>,
}

/// The objects for an instance whose server requires a client certificate.
pub(super) type Secured = std::sync::Arc<super::consul_catalog::Secured>;

impl Listed {
    /// `HOST:PORT`, given the port that a label names.
    fn place(&self, port: Option<&str>) -> Result<String, String> {
        let port = match port.filter(|port| !port.is_empty()) {
            Some(named) => {
                let named: u16 =
                    named.parse().map_err(|_error| format!("`{named}` is not a port"))?;
                let known = self.ports.iter().find(|(inside, _)| *inside == named);
                known.map_or(named, |(_, outside)| *outside)
            }
            None => self
                .ports
                .iter()
                .map(|(_, outside)| *outside)
                .min()
                .ok_or("port is missing: name it by the label `…loadbalancer.server.port`")?,
        };
        let (address, is_long) = (&self.address, self.address.contains(':'));
        Ok(if is_long { format!("[{address}]:{port}") } else { format!("{address}:{port}") })
    }

    fn read(&self, rule: &DefaultRule) -> (Configuration, Vec<String>) {
        if let Some(problem) = &self.problem {
            return (Configuration::default(), vec![problem.clone()]);
        }
        let place = |port: Option<&str>| self.place(port);
        let instance = Instance {
            service: &self.service,
            called: &self.name,
            name: &self.name,
            labels: &self.labels,
            place: if self.address.is_empty() { None } else { Some(&place) },
        };
        let (mut configuration, problems) = labels::read(&instance, rule);
        if let Some(secured) = &self.secured {
            secured.apply(&mut configuration);
        }
        (configuration, problems)
    }
}

/// All enabled instances, and their merged configuration.
pub(super) struct Catalog<'a> {
    /// The word for an instance in messages.
    what: &'static str,
    rules: &'a Rules,
    known: BTreeMap<String, Known>,
    merged: Merged,
    /// The winner of each name collision between services.
    holders: BTreeMap<String, String>,
}

struct Known {
    listed: Listed,
    problems: Vec<String>,
    /// The files that its labels name.
    files: NamedFiles,
}

impl<'a> Catalog<'a> {
    pub(super) fn new(what: &'static str, rules: &'a Rules) -> Self {
        let (known, holders) = (BTreeMap::new(), BTreeMap::new());
        Self { what, rules, known, merged: Merged::default(), holders }
    }

    /// All objects.
    pub(super) fn entries(&self) -> &Entries {
        self.merged.entries()
    }

    /// Takes all instances. Their names decide about the order of servers.
    pub(super) async fn replace(&mut self, mut all: BTreeMap<String, Listed>) {
        let names = all.values().map(|one| (&*one.service, &*one.owner, one.age));
        let holders = holders(names);
        for listed in all.values_mut().filter(|_| !holders.is_empty()) {
            if let Some(other) = other_name(&holders, &listed.service, &listed.owner) {
                listed.service = other;
            }
        }
        if self.holders != holders {
            for (name, holder) in &holders {
                error!(
                    name,
                    holder, "several services normalize to the same name: the others are renamed"
                );
            }
            self.holders = holders;
        }
        let gone: Vec<String> =
            self.known.keys().filter(|name| !all.contains_key(*name)).cloned().collect();
        for name in gone {
            self.known.remove(&name);
            self.merged.remove(&name);
        }
        let mut read = 0;
        for (name, listed) in all {
            let same = |known: &mut Known| known.listed == listed && known.files.are_unchanged();
            if self.known.get_mut(&name).is_some_and(same) {
                continue;
            }
            self.read(name, listed);
            read += 1;
            if read % BATCH_SIZE == 0 {
                tokio::task::yield_now().await;
            }
        }
        self.merged.log_conflicts();
    }

    fn read(&mut self, name: String, listed: Listed) {
        let (mut configuration, mut problems) = listed.read(&self.rules.default_rule);
        let inlined = inline::contents(&mut configuration);
        problems.extend(inlined.problems);
        if self.known.get(&name).is_none_or(|known| known.problems != problems) {
            labels::log_problems(self.what, &name, &listed.labels, &problems);
        }
        self.merged.put(&name, configuration);
        self.known.insert(name, Known { listed, problems, files: inlined.files });
    }
}

/// The key of an instance: no others have the same parts together.
pub(super) fn key(parts: &[&str]) -> String {
    let escaped = parts.iter().map(|part| part.replace('%', "%25").replace('/', "%2F"));
    escaped.collect::<Vec<_>>().join("/")
}

/// The name of a service. A canary is a separate service, distinguished by its tags.
pub(super) fn service_name(name: &str, tags: &[String], is_canary: bool) -> String {
    if !is_canary {
        return labels::normalized(name);
    }
    let mut tags = tags.to_vec();
    tags.sort();
    let mut hasher = Fnv::default();
    hasher.write(tags.concat().as_bytes());
    labels::normalized(&format!("{name}-{}", hasher.finish()))
}

/// The identity behind a service's name. Canaries with different tags have different ones.
pub(super) fn owner(name: &str, tags: &[String], is_canary: bool) -> String {
    if is_canary { format!("{name}/{}", service_name(name, tags, true)) } else { name.to_owned() }
}

/// FNV-1 of 64 bits, so that canaries have the names that Traefik gives them.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Hasher for Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.wrapping_mul(0x0100_0000_01b3) ^ u64::from(*byte);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn rules() -> Rules {
        Rules::parse("edge", "", "Host(`{{ normalize .Name }}`)", About::Tags).unwrap()
    }

    fn tags(all: &[&str]) -> Vec<String> {
        all.iter().map(ToString::to_string).collect()
    }

    fn listed(address: &str, tags: &[&str]) -> Listed {
        Listed {
            name: "my shop".to_owned(),
            service: "my-shop".to_owned(),
            labels: rules().labels(&self::tags(tags)),
            address: address.to_owned(),
            ports: vec![(0, 9000)],
            ..Listed::default()
        }
    }

    fn object(catalog: &Catalog<'_>, key: &str) -> Value {
        serde_json::from_slice(catalog.entries().get(key).unwrap()).unwrap()
    }

    #[test]
    fn tags_with_the_prefix_are_labels() {
        let tags = tags(&[
            "edge.http.routers.a.rule = Path(`/=`)",
            "edge.enable=true",
            "Edge.http.routers.b.rule=Path(`/b`)",
            "edge",
            "blue",
            "edgy.x=1",
            "ü.=1",
        ]);
        let labels = rules().labels(&tags);
        assert_eq!(labels.len(), 2, "{labels:?}");
        assert_eq!(labels["traefik.http.routers.a.rule"], "Path(`/=`)");
        assert!(Rules { exposed_by_default: false, ..rules() }.enables(&labels).unwrap());
        assert!(rules().enables(&BTreeMap::new()).unwrap());
        assert!(rules().enables(&[("traefik.enable".to_owned(), "x".to_owned())].into()).is_err());
    }

    #[tokio::test]
    async fn instances_of_a_service_share_it() {
        let rules = rules();
        let mut catalog = Catalog::new("service", &rules);
        let port = "edge.http.services.my-shop.loadbalancer.server.port=81";
        let all = [
            ("a".to_owned(), listed("10.0.0.1", &[])),
            ("b".to_owned(), listed("fd00::2", &[port])),
        ];
        catalog.replace(all.clone().into()).await;
        let servers = &object(&catalog, "http/services/my-shop")["loadBalancer"]["servers"];
        assert_eq!(
            (&servers[0]["url"], &servers[1]["url"]),
            (&"http://10.0.0.1:9000".into(), &"http://[fd00::2]:81".into())
        );
        assert_eq!(object(&catalog, "http/routers/my-shop")["rule"], "Host(`my-shop`)");
        let before = catalog.entries().clone();
        catalog.replace(all.into()).await;
        assert!(catalog.entries().is_copy_of(&before));
        catalog.replace([("b".to_owned(), listed("", &[]))].into()).await;
        let service = object(&catalog, "http/services/my-shop");
        assert!(service["loadBalancer"].get("servers").is_none(), "{service}");
        let problem = Some("no".to_owned());
        catalog.replace([("b".to_owned(), Listed { problem, ..listed("h", &[]) })].into()).await;
        assert!(catalog.entries().is_empty());
    }

    /// They once were one service, whose requests went to either.
    #[tokio::test]
    async fn services_whose_names_read_the_same_stay_apart() {
        let rules = rules();
        let mut catalog = Catalog::new("service", &rules);
        let owned =
            |owner: &str, address| Listed { owner: owner.to_owned(), ..listed(address, &[]) };
        let all = [
            ("a".to_owned(), owned("my shop", "10.0.0.1")),
            ("b".to_owned(), owned("my.shop", "10.0.0.2")),
        ];
        catalog.replace(all.into()).await;
        for (name, address) in [("my-shop", "10.0.0.1"), ("my_2e_shop", "10.0.0.2")] {
            let service = object(&catalog, &format!("http/services/{name}"));
            let servers = service["loadBalancer"]["servers"].as_array().unwrap();
            assert_eq!(servers.len(), 1);
            assert_eq!(servers[0]["url"], format!("http://{address}:9000"));
        }
        assert_ne!(key(&["web", "n", "a-b"]), key(&["web", "n-a", "b"]));
        assert_ne!(key(&["a/b", "c"]), key(&["a", "b/c"]));
    }

    #[test]
    fn ports_of_labels_are_those_of_the_instance() {
        let ports = vec![(80, 32001), (443, 32000)];
        let one = Listed { ports, ..listed("h", &[]) };
        assert_eq!(one.place(None).unwrap(), "h:32000");
        assert_eq!(one.place(Some("80")).unwrap(), "h:32001");
        assert_eq!(one.place(Some("8080")).unwrap(), "h:8080");
        assert!(one.place(Some("http")).is_err());
        assert_eq!(Listed { ports: vec![(0, 0)], ..one.clone() }.place(None).unwrap(), "h:0");
        assert!(Listed { ports: Vec::new(), ..one }.place(None).is_err());
    }

    /// The number is Go's `fnv.New64` of `a` and `b`, concatenated.
    #[test]
    fn a_canary_is_a_service_of_its_own() {
        assert_eq!(service_name("my shop", &[], false), "my-shop");
        let name = service_name("shop", &tags(&["b", "a"]), true);
        assert_eq!(name, "shop-590647783936702392");
    }
}
