//! The cached containers of an engine, by ID, and their merged configuration. Only changed containers are parsed again.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_base::clock;
use tracing::error;

use super::container::{Container, Mode};
use super::locality::{self, Network, Topology};
use super::rules::{AddressContext, Rules};
use crate::Entries;
use crate::file::inline;
use crate::file::named_files::NamedFiles;
use crate::labels::alike::{holders, other_name};
use crate::labels::extras::Extras;
use crate::labels::log_problems;
use crate::replicas::inventory::{self, Engine};
use crate::replicas::{Replica, SingleHost, Spanning};

/// Containers that are read before other tasks of the runtime have their turn.
const BATCH_SIZE: usize = 50;

/// Parses the labels that concern the container itself.
pub(crate) type ReadExtras = fn(&BTreeMap<String, String>) -> Result<Extras, String>;

/// The containers of an engine, or the tasks of a swarm.
pub(crate) struct Known<'a> {
    rules: &'a Rules,
    extras: ReadExtras,
    pub(super) containers: BTreeMap<String, Container>,
    networks: Vec<Network>,
    parsed: BTreeMap<String, Parsed>,
    output: Output,
    entries: Entries,
    /// The winner of each name collision between services.
    holders: BTreeMap<String, String>,
    /// The address of containers on the host network.
    pub host: String,
    /// HTTP servers name their containers even without a cluster.
    pub(super) checks_http_servers: bool,
}

/// The form of the published entries.
pub(crate) enum Output {
    /// The containers one by one, which are merged with those of other peers.
    Inventory(Engine),
    Configuration(Box<SingleHost>),
}

impl Output {
    pub(crate) fn configuration(provider: &'static str) -> Self {
        Self::Configuration(Box::new(SingleHost::new(provider)))
    }
}

/// The result of parsing a container.
struct Parsed {
    problems: Vec<String>,
    /// The files that its labels name.
    files: NamedFiles,
    /// Its address may be that of another container.
    follows_others: bool,
}

impl<'a> Known<'a> {
    pub(crate) fn new(rules: &'a Rules, extras: ReadExtras, output: Output) -> Self {
        let mut entries = Entries::new();
        if let Output::Inventory(engine) = &output {
            engine.write(&mut entries);
        }
        Self {
            rules,
            extras,
            containers: BTreeMap::new(),
            parsed: BTreeMap::new(),
            networks: Vec::new(),
            output,
            entries,
            holders: BTreeMap::new(),
            host: "127.0.0.1".to_owned(),
            checks_http_servers: false,
        }
    }

    pub(crate) fn entries(&self) -> &Entries {
        &self.entries
    }

    /// A container's errors.
    pub(crate) fn problems(&self, id: &str) -> &[String] {
        self.parsed.get(id).map_or_default(|parsed| parsed.problems.as_slice())
    }

    /// `None` in a cluster.
    pub(crate) fn merged(&self) -> Option<&SingleHost> {
        match &self.output {
            Output::Configuration(merged) => Some(merged),
            Output::Inventory(_) => None,
        }
    }

    pub(super) async fn set_networks(&mut self, networks: Vec<Network>) {
        locality::share_with_relay(&networks, self.rules.here.is_some());
        // Engines list them in any order.
        let is_same = networks.len() == self.networks.len()
            && networks.iter().all(|network| self.networks.contains(network));
        if !is_same {
            if let Output::Inventory(engine) = &mut self.output {
                engine.subnets = locality::subnets_by_id(&networks);
                engine.write(&mut self.entries);
            }
            self.networks = networks;
            let all = self.containers.keys().cloned().collect();
            self.update(Vec::new(), all).await;
        }
    }

    /// Takes a list of all containers.
    pub(crate) async fn replace(&mut self, all: BTreeMap<String, Container>) {
        let gone = self.containers.keys().filter(|id| !all.contains_key(*id));
        let gone: Vec<_> = gone.map(|id| (id.clone(), None)).collect();
        let all = all.into_iter().map(|(id, container)| (id, Some(container)));
        let parsed = self.parsed.iter_mut();
        let files = parsed.filter_map(|(id, it)| (!it.files.are_unchanged()).then(|| id.clone()));
        let files: Vec<String> = files.collect();
        self.update(gone.into_iter().chain(all), files).await;
    }

    /// Updates containers that may have changed; `None` removes one. Those in `again` are parsed even if unchanged.
    pub(crate) async fn update(
        &mut self,
        changes: impl IntoIterator<Item = (String, Option<Container>)>,
        again: Vec<String>,
    ) {
        let mut changed: BTreeSet<String> = again.into_iter().collect();
        for (id, new) in changes {
            if self.containers.get(&id) == new.as_ref() {
                continue;
            }
            match new {
                Some(new) => drop(self.containers.insert(id.clone(), new)),
                None => drop(self.containers.remove(&id)),
            }
            changed.insert(id);
        }
        if !changed.is_empty() {
            let followers = self.parsed.iter().filter(|(_, parsed)| parsed.follows_others);
            changed.extend(followers.map(|(id, _)| id.clone()));
            changed.extend(self.settle_names());
        }
        for (number, id) in changed.iter().enumerate() {
            self.read(id);
            if number % BATCH_SIZE == BATCH_SIZE - 1 {
                tokio::task::yield_now().await;
            }
        }
        if let Output::Configuration(merged) = &mut self.output {
            merged.write(&mut self.entries, clock::now().as_secs());
        }
    }

    /// Takes it that these containers do not run any more, until more is known of them.
    pub(crate) async fn ended(&mut self, ids: &BTreeSet<String>) {
        let known =
            ids.iter().filter_map(|id| Some((id.clone(), self.containers.get(id)?.clone())));
        let ended = known.map(|(id, container)| (id, Some(Container { runs: false, ..container })));
        let ended: Vec<_> = ended.collect();
        self.update(ended, Vec::new()).await;
    }

    /// Resolves name collisions between services, and returns the renamed containers.
    fn settle_names(&mut self) -> Vec<String> {
        let names = self.containers.values().map(|one| (&*one.service, &*one.owner, one.age));
        let holders = holders(names);
        if holders == self.holders {
            return Vec::new();
        }
        for (name, holder) in &holders {
            error!(
                name,
                holder, "several services normalize to the same name: the others are renamed"
            );
        }
        let before = std::mem::replace(&mut self.holders, holders);
        let is_other = |container: &Container| {
            before.get(&container.service) != self.holders.get(&container.service)
        };
        let moved = self.containers.iter().filter(|(_, container)| is_other(container));
        moved.map(|(id, _)| id.clone()).collect()
    }

    /// Reads a container again.
    fn read(&mut self, id: &str) {
        let before = self.parsed.remove(id);
        let Some(container) = self.containers.get(id) else {
            self.put(id, None);
            return;
        };
        let other = other_name(&self.holders, &container.service, &container.owner);
        let renamed = other.map(|service| Container { service, ..container.clone() });
        let container = renamed.as_ref().unwrap_or(container);
        let find = |name: &str| {
            let by_name = || self.containers.values().find(|container| container.name == name);
            self.containers.get(name).or_else(by_name)
        };
        let around = AddressContext { find: &find, host: &self.host };
        let (extras, is_each_peer) = ((self.extras)(&container.labels), self.rules.here.is_some());
        let is_local = extras.as_ref().ok().and_then(|it| it.is_local).filter(|_| is_each_peer);
        let release = extras.as_ref().ok().and_then(|it| it.release.clone());
        let mut is_dormant = false;
        let (mut configuration, mut problems) = match extras {
            Ok(extras) => self.rules.read(container, &extras, &around).unwrap_or_else(|| {
                is_dormant = true;
                let extras = Extras { allow_non_running: is_each_peer, ..extras };
                self.rules.read(container, &extras, &around).unwrap_or_default()
            }),
            Err(problem) => (Default::default(), vec![problem]),
        };
        let inlined = inline::contents(&mut configuration);
        problems.extend(inlined.problems);
        problems.retain(|_| !is_dormant);
        let is_logged = before.as_ref().is_some_and(|before| before.problems == problems);
        if !is_logged {
            log_problems("container", &container.name, &container.labels, &problems);
        }
        let mut replica = Replica {
            name: format!("{}-{id}", container.service),
            application: container.owner.clone(),
            created: container.age,
            is_healthy: container.runs && container.healthy,
            is_local_only: is_local == Some(true),
            is_shared: is_local == Some(false),
            release: release.unwrap_or_else(|| container.image.clone()),
            ..Replica::new(&configuration)
        };
        if is_dormant {
            replica.make_dormant();
        }
        let follows_others = matches!(container.mode, Mode::Container(_))
            || container
                .labels
                .keys()
                .map(|it| it.to_ascii_lowercase())
                .any(|it| it.ends_with(".server.url") || it.ends_with(".forwardauth.address"));
        if matches!(self.output, Output::Inventory(_)) {
            self.mark_local_servers(id, &mut replica);
        } else if self.checks_http_servers {
            self.mark_local_servers(id, &mut replica);
            let others =
                replica.objects.iter_mut().filter(|it| !it.0.starts_with("http/services/"));
            others.flat_map(|(_, object)| &mut object.servers).for_each(|it| it.container = None);
        }
        self.put(id, Some(replica).filter(|it| !it.objects.is_empty()));
        self.parsed
            .insert(id.to_owned(), Parsed { problems, files: inlined.files, follows_others });
    }

    fn mark_local_servers(&self, id: &str, replica: &mut Replica) {
        let strict = Topology {
            networks: &self.networks,
            containers: &self.containers,
            host: &self.host,
            advertised: self.rules.here.as_deref(),
            trusts_drivers: false,
        };
        let trusting = Topology { trusts_drivers: true, ..strict };
        for server in replica.objects.values_mut().flat_map(|object| &mut object.servers) {
            let Some(claim) = strict.claim(id, server.address()) else { continue };
            let is_direct =
                self.rules.here.is_none() && trusting.claim(id, server.address()).is_none();
            if is_direct {
                let container = claim.to_string();
                server.spanning =
                    locality::ip_of(server.address()).map(|ip| Spanning { ip, container });
            } else {
                server.container = Some(claim.to_string());
            }
        }
    }

    fn put(&mut self, id: &str, replica: Option<Replica>) {
        if let Output::Configuration(merged) = &mut self.output {
            merged.put(id, replica);
            return;
        }
        match replica.as_ref().map(inventory::encode) {
            same if self.entries.get(id) == same.as_ref() => {}
            Some(entry) => drop(self.entries.insert(id.into(), entry)),
            None => drop(self.entries.remove(id)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::docker::container::Port;

    fn container(name: &str, address: &str, labels: &[(&str, &str)]) -> Container {
        Container {
            name: name.to_owned(),
            service: name.to_owned(),
            labels: labels.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect(),
            runs: true,
            healthy: true,
            networks: [("net".to_owned(), address.to_owned())].into(),
            ports: vec![Port { inside: 80, ..Port::default() }],
            ..Container::default()
        }
    }

    fn all(list: &[(&str, &Container)]) -> BTreeMap<String, Container> {
        list.iter().map(|(id, container)| ((*id).to_owned(), (*container).clone())).collect()
    }

    fn text(known: &Known<'_>, key: &str) -> String {
        let value = known.entries().get(key).map_or_default(|value| value.to_vec());
        String::from_utf8(value).unwrap()
    }

    #[tokio::test]
    async fn a_list_replaces_what_was_known_and_leaves_what_is_the_same() {
        let rules = Rules::parse("", "Host(`{{ .Name }}`)").unwrap();
        let mut known = Known::new(&rules, Extras::of_docker, Output::configuration("docker"));
        let (a, b) = (container("a", "10.0.0.1", &[]), container("b", "10.0.0.2", &[]));
        known.replace(all(&[("1", &a), ("2", &b)])).await;
        assert_eq!(known.entries().len(), 4);
        let before = known.entries().clone();
        known.replace(all(&[("1", &a), ("2", &b)])).await;
        assert!(known.entries().is_copy_of(&before), "nothing was read again");
        known.replace(all(&[("2", &b)])).await;
        assert!(known.entries().keys().all(|key| key.ends_with("/b")));
        let renamed = Container { name: "c".to_owned(), service: "c".to_owned(), ..b };
        known.update([("2".to_owned(), Some(renamed))], Vec::new()).await;
        assert!(known.entries().keys().all(|key| key.ends_with("/c")));
        known.update([("2".to_owned(), None)], Vec::new()).await;
        assert!(known.entries().is_empty());
    }

    /// They once were one service, whose requests went to either.
    #[tokio::test]
    async fn services_whose_names_read_the_same_stay_apart() {
        let rules = Rules::parse("", "Host(`{{ .Name }}`)").unwrap();
        let mut known = Known::new(&rules, Extras::of_docker, Output::configuration("docker"));
        let owned = |owner: &str, address: &str| Container {
            owner: owner.to_owned(),
            age: address.len() as u64,
            ..container("web-shop-dev", address, &[])
        };
        let (a, b) = (owned("shop-dev/web", "10.0.0.1"), owned("dev/web-shop", "10.0.0.20"));
        known.replace(all(&[("1", &a)])).await;
        assert!(text(&known, "http/services/web-shop-dev").contains("10.0.0.1"));
        known.update([("2".to_owned(), Some(b))], Vec::new()).await;
        let kept = text(&known, "http/services/web-shop-dev");
        assert!(kept.contains("10.0.0.1:") && !kept.contains("10.0.0.20"), "{kept}");
        assert!(text(&known, "http/services/dev_2f_web_2d_shop").contains("10.0.0.20"));
        known.update([("1".to_owned(), None)], Vec::new()).await;
        assert!(text(&known, "http/services/web-shop-dev").contains("10.0.0.20"));
        assert_eq!(known.entries().len(), 2);
    }

    #[tokio::test]
    async fn who_uses_the_network_of_another_follows_it() {
        let rules = Rules::parse("", "Host(`{{ .Name }}`)").unwrap();
        let mut known = Known::new(&rules, Extras::of_docker, Output::configuration("docker"));
        let lender = container("lender", "10.0.0.1", &[]);
        let mode = Mode::Container("1".to_owned());
        let networks = BTreeMap::new();
        let guest = Container { mode, networks, ..container("guest", "", &[]) };
        known.replace(all(&[("1", &lender), ("2", &guest)])).await;
        assert!(text(&known, "http/services/guest").contains("http://10.0.0.1:80"));
        let moved = container("lender", "10.0.0.9", &[]);
        known.update([("1".to_owned(), Some(moved))], Vec::new()).await;
        assert!(text(&known, "http/services/guest").contains("http://10.0.0.9:80"));
    }

    #[tokio::test]
    async fn files_that_labels_name_are_read_for_all_peers() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "ann:hash-1\n").unwrap();
        let path = file.path().display().to_string();
        let label = "traefik.http.middlewares.m.basicauth.usersfile";
        let rules = Rules::parse("", "Host(`{{ .Name }}`)").unwrap();
        let mut known = Known::new(&rules, Extras::of_docker, Output::configuration("docker"));
        let one = container("a", "10.0.0.1", &[(label, &path)]);
        known.replace(all(&[("1", &one)])).await;
        assert!(text(&known, "http/middlewares/m").contains("hash-1"));
        std::fs::write(file.path(), "ann:hash-2\n").unwrap();
        known.replace(all(&[("1", &one)])).await;
        assert!(text(&known, "http/middlewares/m").contains("hash-2"));
    }
}
