//! Issues join tokens, and gives a machine that shows one the cluster's setup. The document `.joins` counts their uses.

mod callback;
mod dependencies;
mod requirements;

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::clock;
use pontoon_cluster::{
    Cluster, Command, Document, Expected, Invitation, JoinRequest, PatchDocument, Reply, Status,
    Terms, TlsError,
};
use pontoon_config::value::read_text;
use pontoon_startup::Current;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

pub use self::callback::Callback;
pub use self::dependencies::{Dependencies, Dependency};
pub use self::requirements::{Need, Requirement, Requirements, Server};
use crate::plan::follow::PlanView;

const DOCUMENT: &str = Invitation::USES_DOCUMENT;
/// Longest validity of a token.
pub const TTL_MAX: Duration = Duration::from_hours(7 * 24);
pub const TTL_DEFAULT: Duration = Duration::from_hours(1);
/// Most machines that join with one token.
pub const USES_MAX: u32 = 100;
/// Peers that a token names.
const ADDRESSES_MAX: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TRIES_MAX: usize = 8;
/// Most joins that can still be cancelled.
const ATTEMPTS_MAX: usize = 128;
/// A use is remembered this long after its token has expired, since the clocks of peers differ.
const MARGIN_SECONDS: u64 = 3600;

/// What a machine asks for.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Application {
    pub name: String,
    /// The name is only a proposal: a number may be added to it.
    pub may_rename: bool,
    /// The address at which it wants to be reached.
    pub advertise: String,
    /// Random, and known only to that machine: see [`Cancellation`].
    #[serde(default)]
    pub attempt: Option<u64>,
    /// It is absent if the operator has chosen `advertise`.
    #[serde(default)]
    pub callback: Option<Callback>,
}

/// Gives back the use of a token, after the machine has failed to set itself up.
#[derive(Debug, Serialize, Deserialize)]
pub struct Cancellation {
    /// [`Application::attempt`]
    pub cancel: u64,
}

/// What it gets.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Setup {
    pub name: String,
    pub advertise: String,
    /// The peer ports of all members.
    pub members: Vec<String>,
    /// That of the peer that has responded.
    pub advertised_there: String,
    pub secrets: Vec<String>,
    pub startup: SharedFile,
    pub tokens: Option<SharedFile>,
    #[serde(default)]
    pub dependencies: Dependencies,
    /// A peer of 0.4.0 sends none.
    #[serde(default)]
    pub requirements: Option<Requirements>,
    /// The machine takes the place of the unreachable member of its name.
    #[serde(default)]
    pub replaces: bool,
}

/// A file of the peer that has responded.
#[derive(Serialize, Deserialize)]
pub struct SharedFile {
    pub path: PathBuf,
    pub text: String,
}

/// The uses of one token.
#[derive(Default, Serialize, Deserialize)]
struct Uses {
    expires: u64,
    /// Of the machines that have joined with it.
    names: Vec<String>,
    /// Their peer ports, by name.
    #[serde(default)]
    addresses: BTreeMap<String, String>,
    /// The id of the cluster that each has joined, by name.
    #[serde(default)]
    clusters: BTreeMap<String, String>,
}

impl Uses {
    fn is_obsolete(&self, now_seconds: u64) -> bool {
        self.expires.saturating_add(MARGIN_SECONDS) < now_seconds
    }

    /// The names that were given to machines at other addresses, which may not have started yet. A backup also brings
    /// the names of a former cluster, which are free.
    fn reserved_names(mut self, address: &str, cluster_id: Option<&String>) -> Vec<String> {
        self.names.retain(|name| {
            self.addresses.get(name).is_none_or(|given| given != address)
                && self.clusters.get(name).is_none_or(|id| Some(id) == cluster_id)
        });
        self.names
    }
}

/// Lets machines join through this peer.
pub struct Admission {
    pub cluster: Cluster,
    pub secrets: Vec<String>,
    /// Absent where flags or variables configure this peer.
    pub startup_file: Option<PathBuf>,
    pub startup: Current,
    pub view: PlanView,
    /// Recent joins through this peer: [`Application::attempt`], and the name that was given.
    pub attempts: Mutex<VecDeque<(u64, String)>>,
}

/// A token for `uses` machines, which is valid for `ttl`.
pub fn invite(
    secrets: &[String],
    addresses: Vec<String>,
    ttl: Duration,
    uses: u32,
) -> Result<String, TlsError> {
    let terms = Terms { id: rand::random(), expires: (clock::now() + ttl).as_secs(), uses };
    Ok(Invitation::new(secrets, terms, addresses)?.to_token())
}

/// Why this peer cannot issue a join token.
#[derive(Debug, thiserror::Error)]
pub enum InviteError {
    #[error("this peer has no address for others: set `cluster.advertise`, and restart it")]
    NoAddress,
    #[error(
        "this peer is configured by flags or variables, so it has no file to hand on: use `cluster.join` instead"
    )]
    NoStartupFile,
    #[error(transparent)]
    Token(#[from] TlsError),
}

impl Admission {
    /// From now on this peer accepts join tokens.
    pub fn open(self) -> Arc<Self> {
        let admission = Arc::new(self);
        // The cluster keeps the closure, and must not keep itself alive through it.
        let weak = Arc::downgrade(&admission);
        admission.cluster.set_join_handler(Arc::new(move |visit| {
            let admission = weak.upgrade();
            Box::pin(
                async move { admission.ok_or("the peer is shutting down")?.admit(visit).await },
            )
        }));
        admission
    }

    /// A token that names this peer and some others.
    pub fn invite(&self, ttl: Duration, uses: u32) -> Result<String, InviteError> {
        let status = self.cluster.status();
        let mut peers: Vec<_> = status.peers.into_iter().filter(|peer| peer.reachable).collect();
        // A standby comes last, because it may lack options that the new peer needs.
        let is_standby = self.startup.borrow().cluster.as_ref().is_some_and(|it| it.standby);
        peers.sort_by_key(|peer| (peer.name == status.name) == is_standby);
        let addresses = peers.into_iter().map(|peer| peer.address).filter(|it| !it.ends_with(":0"));
        let addresses: Vec<_> = addresses.take(ADDRESSES_MAX).collect();
        if addresses.is_empty() {
            return Err(InviteError::NoAddress);
        }
        self.startup_file()?;
        Ok(invite(&self.secrets, addresses, ttl, uses)?)
    }

    fn startup_file(&self) -> Result<PathBuf, InviteError> {
        self.startup_file.clone().ok_or(InviteError::NoStartupFile)
    }

    async fn admit(
        &self,
        JoinRequest { terms, from, request }: JoinRequest,
    ) -> Result<Vec<u8>, String> {
        if let Ok(Cancellation { cancel }) = serde_json::from_slice(&request) {
            return self.cancel(&terms, cancel).await.map(|()| Vec::new());
        }
        let mut application: Application =
            serde_json::from_slice(&request).map_err(|error| error.to_string())?;
        self.correct_for_nat(&mut application, &terms, from.to_canonical()).await?;
        let startup = self.startup_file().map_err(|error| error.to_string())?;
        let options = self.startup.borrow().clone();
        let tokens = options
            .api
            .as_ref()
            .map(|api| &api.token_file)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from);
        let read = move || {
            let dependencies = Dependencies::read(&options, &startup);
            Ok::<_, String>((shared(startup)?, tokens.map(shared).transpose()?, dependencies))
        };
        let (startup, tokens, dependencies) =
            tokio::task::spawn_blocking(read).await.map_err(|error| error.to_string())??;
        self.await_fresh_status(&application).await;
        let name = self.use_token(&terms, &application).await?;
        info!(name, %from, "a machine has received the setup for a join token");
        let requirements = self.requirements(&name).await;
        let status = self.cluster.status();
        let own = status.peers.iter().find(|peer| peer.name == status.name);
        let setup = Setup {
            replaces: status.peers.iter().any(|peer| peer.name == name),
            dependencies,
            requirements,
            name,
            advertise: application.advertise,
            advertised_there: own.map_or_default(|peer| peer.address.clone()),
            members: status.peers.iter().map(|peer| peer.address.clone()).collect(),
            secrets: self.secrets.clone(),
            startup,
            tokens,
        };
        serde_json::to_vec(&setup).map_err(|error| error.to_string())
    }

    /// What the sites that this peer serves need of the machine `newcomer`.
    async fn requirements(&self, newcomer: &str) -> Option<Requirements> {
        let compiled = self.view.load().compiled.clone();
        let peer = self.cluster.status().name;
        let newcomer = newcomer.to_owned();
        let collect = move || Requirements::of(&compiled, &peer, &newcomer);
        Some(tokio::task::spawn_blocking(collect).await.ok()?.keep_host_local().await)
    }

    /// Replaces a guessed address if the request has come from another one, at which the machine can be reached.
    async fn correct_for_nat(
        &self,
        application: &mut Application,
        terms: &Terms,
        source: IpAddr,
    ) -> Result<(), String> {
        let Some(callback) = application.callback else { return Ok(()) };
        let Ok(guess) = application.advertise.parse::<SocketAddr>() else { return Ok(()) };
        if guess.ip().to_canonical() == source {
            return Ok(());
        }
        // A token that is no longer valid must not make this peer open connections.
        let (_, uses) = self.read_uses(terms).await?;
        check(terms, &uses, clock::now().as_secs())?;
        application.advertise = callback.find_address(guess, source).await?.to_string();
        Ok(())
    }

    /// Returns the current document, and the uses of one token in it.
    async fn read_uses(&self, terms: &Terms) -> Result<(Arc<Document>, Uses), String> {
        self.cluster
            .linearizable()
            .await
            .map_err(|error| format!("{error}; the token was not used"))?;
        let document = self.cluster.replica().document(DOCUMENT).unwrap_or_default();
        let key = key_of(terms);
        let uses = all_uses(&document).find(|(id, _)| *id == key).map(|(_, uses)| uses);
        Ok((document, uses.unwrap_or_default()))
    }

    /// Waits until each member with the machine's name or address has reported again, or counts as unreachable, which
    /// takes a few seconds. One that has only just died must be replaced too, or the machine becomes a further voter
    /// beside it.
    async fn await_fresh_status(&self, application: &Application) {
        let started = Instant::now();
        loop {
            let (waited, status) = (started.elapsed(), self.cluster.status());
            let is_uncertain = status.peers.iter().any(|peer| {
                (peer.name == application.name || peer.address == application.advertise)
                    && peer.name != status.name
                    && peer.reachable
                    && peer.last_contact_ms.is_some_and(|age| Duration::from_millis(age) > waited)
            });
            if !is_uncertain {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Counts one use, and returns the name that the machine gets.
    async fn use_token(&self, terms: &Terms, application: &Application) -> Result<String, String> {
        let count = |uses: &mut Uses, document: &Document| {
            check(terms, uses, clock::now().as_secs())?;
            let name = self.free_name(application, document)?;
            uses.names.push(name.clone());
            uses.addresses.insert(name.clone(), application.advertise.clone());
            uses.clusters.extend(self.cluster.status().id.map(|id| (name.clone(), id)));
            Ok(name)
        };
        let name = self.change_uses(terms, count).await?;
        if let Some(attempt) = application.attempt {
            let mut attempts = self.attempts.lock();
            attempts.push_front((attempt, name.clone()));
            attempts.truncate(ATTEMPTS_MAX);
        }
        if self.cluster.was_removed(&name) {
            self.cluster.readmit(name.clone()).await.map_err(|error| error.to_string())?;
        }
        Ok(name)
    }

    async fn cancel(&self, terms: &Terms, attempt: u64) -> Result<(), String> {
        let found = {
            let mut attempts = self.attempts.lock();
            attempts
                .iter()
                .position(|(known, _)| *known == attempt)
                .and_then(|index| attempts.remove(index))
        };
        let (_, name) = found.ok_or("this peer knows of no such join")?;
        let give_back = |uses: &mut Uses, _: &Document| {
            let index =
                uses.names.iter().position(|used| *used == name).ok_or("the token was not used")?;
            uses.addresses.remove(&name);
            uses.clusters.remove(&name);
            Ok(uses.names.remove(index))
        };
        self.change_uses(terms, give_back).await?;
        warn!(
            name,
            "a machine has received the secret but failed to join; its token is valid again"
        );
        Ok(())
    }

    /// Stores what `change` makes of the uses of a token. It returns the name of the machine.
    async fn change_uses(
        &self,
        terms: &Terms,
        change: impl Fn(&mut Uses, &Document) -> Result<String, String>,
    ) -> Result<String, String> {
        for _ in 0..TRIES_MAX {
            let (document, mut uses) = self.read_uses(terms).await?;
            let now = clock::now().as_secs();
            let name = change(&mut uses, &document)?;
            uses.expires = terms.expires;
            let over = all_uses(&document).filter(|(_, uses)| uses.is_obsolete(now));
            let patch = PatchDocument {
                provider: DOCUMENT.to_owned(),
                set: vec![(
                    key_of(terms),
                    serde_json::to_vec(&uses).unwrap_or_default().into(),
                    Expected::Any,
                )],
                delete: over.map(|(id, _)| (id.to_owned(), Expected::Any)).collect(),
                expected_document: Expected::unchanged_since(document.revision),
                fence: None,
            };
            match self
                .cluster
                .propose(Command::patch(patch, "join"))
                .await
                .map_err(|error| error.to_string())?
                .reply
            {
                Reply::Stored { .. } => return Ok(name),
                Reply::Refused { reason, .. } => return Err(reason),
                Reply::Conflict { .. } | Reply::Unchanged => {}
            }
        }
        Err("too many machines are joining at once: try again".to_owned())
    }

    fn free_name(&self, application: &Application, document: &Document) -> Result<String, String> {
        let Application { name, may_rename, advertise, .. } = application;
        let Status { peers, id, .. } = self.cluster.status();
        if let Some(peer) = peers.iter().find(|peer| peer.reachable && peer.address == *advertise) {
            return Err(format!(
                "the peer {} has the address {advertise}: choose another with --advertise",
                peer.name
            ));
        }
        // The name of a lost peer makes the newcomer its replacement.
        if let Some(lost) =
            peers.iter().find(|peer| peer.address == *advertise).map(|peer| &peer.name)
        {
            return if *may_rename || lost == name {
                Ok(lost.clone())
            } else {
                Err(format!(
                    "the unreachable peer {lost} has the address {advertise}: replace it with `--name {lost}`, or run `pontoon cluster remove {lost}` first"
                ))
            };
        }
        let namesake_runs =
            peers.iter().filter(|peer| peer.name == *name).map(|peer| peer.reachable).max();
        match (namesake_runs, may_rename) {
            (Some(true), false) => {
                return Err(format!("a running peer is called {name}: choose another --name"));
            }
            (Some(false), _) | (None, false) => return Ok(name.clone()),
            (Some(true) | None, true) => {}
        }
        let mut taken: Vec<String> = peers.into_iter().map(|peer| peer.name).collect();
        let given = all_uses(document)
            .filter(|(_, uses)| !uses.is_obsolete(clock::now().as_secs()))
            .flat_map(|(_, uses)| uses.reserved_names(advertise, id.as_ref()));
        taken.extend(given.filter(|name| !self.cluster.was_removed(name)));
        let numbered = (2..=taken.len() + 1).map(|number| format!("{name}-{number}"));
        let free = std::iter::once(name.clone()).chain(numbered).find(|name| !taken.contains(name));
        free.ok_or_else(|| "choose a --name".to_owned())
    }
}

fn check(terms: &Terms, uses: &Uses, now: u64) -> Result<(), String> {
    const REMEDY: &str = "`pontoon cluster token` on a peer prints a new one";
    if uses.names.len() as u64 >= u64::from(terms.uses) {
        return Err(format!(
            "the token has already been used, by {}: {REMEDY}",
            uses.names.join(", ")
        ));
    }
    if now >= terms.expires {
        return Err(format!("the token has expired ({} s ago): {REMEDY}", now - terms.expires));
    }
    Ok(())
}

fn key_of(terms: &Terms) -> String {
    format!("{:016x}", terms.id)
}

/// By the id of the token.
fn all_uses(document: &Document) -> impl Iterator<Item = (&str, Uses)> {
    document
        .entries
        .iter()
        .filter_map(|(id, entry)| Some((&**id, serde_json::from_slice(&entry.bytes).ok()?)))
}

fn shared(path: PathBuf) -> Result<SharedFile, String> {
    let text = read_text(&path)
        .map_err(|error| format!("the peer cannot read {}: {error}", path.display()))?;
    Ok(SharedFile { path, text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_until_it_expires_or_is_used_up() {
        let terms = Terms { id: 1, expires: 100, uses: 2 };
        let after = |names: &[&str], now| {
            let names = names.iter().map(|name| (*name).to_owned()).collect();
            check(&terms, &Uses { expires: 100, names, ..Uses::default() }, now)
        };
        assert_eq!(after(&["a"], 99), Ok(()));
        assert!(after(&["a"], 100).unwrap_err().contains("has expired"));
        assert!(after(&["a", "b"], 99).unwrap_err().contains("used, by a, b"));
    }

    #[test]
    fn a_name_is_reserved_only_in_its_cluster_and_against_other_addresses() {
        let stored = r#"{"expires": 1, "names": ["a"], "addresses": {"a": "x:1"}, "clusters": {"a": "old"}}"#;
        for (address, id, count) in [("y:1", "old", 1), ("x:1", "old", 0), ("y:1", "new", 0)] {
            let uses: Uses = serde_json::from_str(stored).unwrap();
            assert_eq!(
                uses.reserved_names(address, Some(&id.to_owned())).len(),
                count,
                "{address} {id}"
            );
        }
    }
}
