//! Finds the peers of the operator's cluster, and connects to their machines.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::{join_all, try_join_all};
use tokio::net::lookup_host;
use tokio::time::Instant;

use super::machine::{Machine, Template, Word};
use super::options::Options;
use super::status::{Member, Status};
use super::web::{Target, Web};

/// For a command of `pontoon` that only reads.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const API_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct Cluster {
    pub(super) peers: Vec<Peer>,
    /// When the run began.
    pub(super) status: Status,
}

pub(super) struct Peer {
    pub(super) name: Word,
    pub(super) machine: Machine,
    /// Where its sites are visited.
    pub(super) address: IpAddr,
    /// Every address that is known to be its machine's.
    addresses: Vec<IpAddr>,
}

impl Cluster {
    pub(super) async fn connect(options: &Options, web: &Web) -> anyhow::Result<Self> {
        let template = Template::parse(&options.exec)?;
        let status = if let Some(host) = &options.host {
            let machine = Machine::connect(&template, host, host, &options.service).await;
            let machine = machine.with_context(|| host.to_string())?;
            status_of(&machine).await.with_context(|| host.to_string())?
        } else {
            status_from_api(options, web).await.context("--api")?
        };
        let names: Vec<&str> = status.peers.iter().map(|it| it.name.as_str()).collect();
        for name in options.only.iter().chain(options.addresses.iter().map(|(name, _)| name)) {
            let peers = names.join(", ");
            ensure!(names.contains(&name.as_str()), "there is no peer {name}, only {peers}");
        }
        let connecting = status.peers.iter().map(async |member| {
            let peer = Peer::connect(member, &status, &template, options).await;
            peer.with_context(|| member.name.to_string())
        });
        let peers = try_join_all(connecting).await.map_err(|error| {
            let objections = status.objections();
            if objections.is_empty() { error } else { error.context(objections.join("; ")) }
        })?;
        Ok(Self { peers, status })
    }

    /// The leader if the cluster is healthy as every peer sees it, and otherwise what is wrong.
    pub(super) async fn health(&self) -> Result<Word, Vec<String>> {
        let (mut found, mut leaders) = (Vec::new(), Vec::new());
        let views = join_all(self.peers.iter().map(Peer::status)).await;
        for (peer, view) in self.peers.iter().zip(views) {
            match view {
                Ok(status) => {
                    found.extend(status.objections());
                    let is_known = |it: &Member| self.peers.iter().any(|peer| peer.name == it.name);
                    if status.peers.len() != self.peers.len() || !status.peers.iter().all(is_known)
                    {
                        found.push("the members of the cluster have changed".to_owned());
                    }
                    leaders.extend(status.leader);
                }
                Err(error) => found.push(format!("{}: {error:#}", peer.name)),
            }
        }
        leaders.dedup();
        if leaders.len() > 1 {
            found.push("the peers name different leaders".to_owned());
        }
        found.sort();
        found.dedup();
        leaders.pop().filter(|_| found.is_empty()).ok_or(found)
    }

    /// The peer that alone has this address. Floating and anycast addresses have none.
    pub(super) fn owner(&self, address: IpAddr) -> Option<&Word> {
        let mut owners = self.peers.iter().filter(|peer| peer.addresses.contains(&address));
        let is_floating = self.status.floating().contains(&address);
        owners.next().filter(|_| owners.next().is_none() && !is_floating).map(|peer| &peer.name)
    }
}

impl Peer {
    async fn connect(
        member: &Member,
        cluster: &Status,
        template: &Template,
        options: &Options,
    ) -> anyhow::Result<Self> {
        let name = member.name.clone();
        let given = options.addresses.iter().find(|(peer, _)| *peer == name).map(|(_, it)| it);
        let advertised = member.host().map_err(anyhow::Error::msg)?;
        let host = given.unwrap_or(&advertised);
        let machine = Machine::connect(template, &name, host, &options.service).await?;
        let own = status_of(&machine).await?;
        ensure!(
            own.name == name && own.id == cluster.id,
            "--exec reaches the peer {} of {} cluster instead",
            own.name,
            if own.id == cluster.id { "this" } else { "another" }
        );
        let mut addresses = cluster.public_addresses(&name);
        let resolved = lookup_host((host.as_str(), 0)).await.into_iter().flatten();
        // The first one is visited.
        let place = if given.is_some() { 0 } else { addresses.len() };
        addresses.splice(place..place, resolved.map(|it| it.ip()));
        let address = *addresses.first().with_context(|| {
            format!("{host} does not resolve here: pass --address {name}=ADDRESS")
        })?;
        addresses.extend(advertised.as_str().parse::<IpAddr>());
        addresses.extend(&machine.addresses);
        Ok(Self { name, machine, address, addresses })
    }

    pub(super) async fn status(&self) -> anyhow::Result<Status> {
        status_of(&self.machine).await
    }
}

/// Reads the first JSON value of a command's output, in which warnings may come before and after it.
pub(super) fn json<T: serde::de::DeserializeOwned>(output: &str) -> anyhow::Result<T> {
    let start = if output.starts_with('{') { Some(0) } else { output.find("\n{") };
    let text = start.and_then(|start| output.get(start..)).unwrap_or(output);
    let value = serde_json::Deserializer::from_str(text).into_iter().next();
    Ok(value.context("the output is empty")??)
}

async fn status_of(machine: &Machine) -> anyhow::Result<Status> {
    let output = machine.proxy(&["cluster", "status", "--json"], "", QUERY_TIMEOUT).await;
    // The command also exits with 1 after it has printed the status of an unhealthy cluster.
    match output {
        Ok(output) => json(&output).context("reading the output of `pontoon cluster status`"),
        Err(error) => json(&error.to_string()).or(Err(error)),
    }
}

async fn status_from_api(options: &Options, web: &Web) -> anyhow::Result<Status> {
    let base = options.api.as_deref().unwrap_or_default().trim_end_matches('/');
    let target = Target::parse(&format!("{base}/api/cluster"))?;
    let text = match &options.token_file {
        Some(path) => std::fs::read_to_string(path)
            .with_context(|| format!("reading the token from {}", path.display()))?,
        None => std::env::var("PONTOON_TOKEN").unwrap_or_default(),
    };
    let token = text.trim_start_matches('\u{feff}').lines().next().unwrap_or_default().trim();
    ensure!(token.chars().all(|it| it.is_ascii_graphic()), "the token has invalid characters");
    let authorization = (!token.is_empty()).then(|| ("Authorization", format!("Bearer {token}")));
    let deadline = Instant::now() + API_TIMEOUT;
    let addresses = target.resolve(deadline).await?;
    let (_, response) = web.get(&target, &addresses, authorization.as_slice(), deadline).await;
    let response = response.context("if the API listens only on loopback, use --host instead")?;
    // The body is not shown: a server that is not Pontoon might repeat the token.
    let code = response.status;
    ensure!(code != 401 && code != 403, "status {code}: pass a valid token with --token-file");
    ensure!(code == 200, "status {code}: this is not the API of a peer");
    serde_json::from_slice(&response.body).ok().context("the response is not a cluster's status")
}
