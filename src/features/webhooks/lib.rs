//! Webhooks that announce when a problem begins and ends.
//!
//! This does not use Raft, because a lost quorum is among the problems to announce. For each webhook, peers merge their
//! copies of a `ledger` of events, and agree on one `sender` among those that reach each other. Events are numbered for each
//! problem, so both sides of a partition give an event the same id.

pub mod api;
mod channel;
mod damping;
mod ledger;
mod message;
mod receiver;
mod sender;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pontoon_async_methods::async_methods;
use pontoon_base::task::Group;
use pontoon_cluster::Replica;
use pontoon_feature::api::Route;
use pontoon_feature::problems::ProblemSource;
use pontoon_feature::{Context, Diagnostic, Feature, StartError};
use pontoon_settings::{Current, Settings};
use sha2::{Digest as _, Sha256};

use channel::{Channel, EXCHANGE};
use receiver::Receiver;

pub struct Webhooks {
    source: Arc<dyn ProblemSource>,
    channels: Mutex<BTreeMap<String, Arc<Channel>>>,
}

/// What a channel needs of its peer.
#[derive(Clone)]
struct Peer {
    name: String,
    replica: Replica,
    settings: Current,
    source: Arc<dyn ProblemSource>,
}

impl Webhooks {
    pub fn new(source: Arc<dyn ProblemSource>) -> Self {
        Self { source, channels: Mutex::default() }
    }

    /// Keeps one channel running for each configured webhook.
    async fn follow(self: Arc<Self>, mut peer: Peer, tasks: Group) {
        loop {
            let configured = peer
                .settings
                .borrow_and_update()
                .notifications
                .clone()
                .unwrap_or_default()
                .webhooks;
            self.channels.lock().retain(|name, channel| {
                if !configured.contains_key(name) {
                    channel.removed.cancel();
                }
                configured.contains_key(name)
            });
            for name in configured.into_keys() {
                if self.channels.lock().contains_key(&name) {
                    continue;
                }
                let channel = Arc::new(Channel::open(name.clone(), &peer).await);
                self.channels.lock().insert(name, channel.clone());
                tasks.spawn_until_stopped(
                    peer.replica.until_released(Box::pin(channel.run(peer.clone()))),
                );
            }
            if peer.settings.changed().await.is_err() {
                return;
            }
        }
    }
}

#[async_methods]
impl Feature for Webhooks {
    fn check(&self, settings: &Settings) -> Vec<String> {
        let all = settings.notifications.iter().flat_map(|it| &it.webhooks);
        all.filter_map(|(name, options)| {
            Some(format!("notifications.webhooks.{name}: {}", Receiver::new(options).err()?))
        })
        .collect()
    }

    fn check_reload(&self, settings: &Settings) -> Vec<String> {
        self.check(settings)
    }

    async fn start(self: Arc<Self>, _: &Settings, context: &Context) -> Result<(), StartError> {
        if let Some(cluster) = context.replica.cluster() {
            EXCHANGE.serve_with(cluster, &self, |webhooks, _, request| {
                let channel = webhooks.channels.lock().get(&request.webhook).cloned()?;
                Some(channel.respond(request))
            });
        }
        let peer = Peer {
            name: context.name.clone(),
            replica: context.replica.clone(),
            settings: context.settings.clone(),
            source: self.source.clone(),
        };
        context.tasks.spawn_until_stopped(self.follow(peer, context.tasks.clone()));
        Ok(())
    }

    fn routes(self: Arc<Self>) -> Vec<Route> {
        api::routes(&self)
    }

    fn problems(&self) -> Vec<Diagnostic> {
        self.channels.lock().values().filter_map(|channel| channel.problem()).collect()
    }
}

/// 16 hexadecimal digits.
fn digest(bytes: impl AsRef<[u8]>) -> String {
    let mut digest = pontoon_base::hex::lower(&Sha256::digest(bytes));
    digest.truncate(16);
    digest
}
