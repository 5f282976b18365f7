//! The loop of one webhook: observes the problems, exchanges the ledger with the other peers, and delivers events.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::backoff::Backoff;
use pontoon_base::{clock, log_throttle};
use pontoon_cluster::Cluster;
use pontoon_feature::problems::ReportedProblem;
use pontoon_feature::{Diagnostic, Severity, Subject};
use pontoon_peers::Topic;
use pontoon_settings::{Notifications, Webhook};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, info};

use crate::damping::{Damper, Observation};
use crate::ledger::Ledger;
use crate::message::{Event, Message};
use crate::receiver::{self, Error, Receiver};
use crate::sender::{ATTEMPTS_PER_TURN, Candidacy, Rivals, Standing};
use crate::{Peer, digest};

/// A peer without that webhook responds with `None`.
pub(crate) const EXCHANGE: Topic<Request, Option<Response>> =
    Topic::json("webhooks", Duration::from_secs(5));
const FAILING: &str = "webhook_failing";
const EVENTS_MAX: usize = 100;
/// How long a dropped event is a problem. Later deliveries do not make up for it.
const DROPPED_TTL: Duration = Duration::from_hours(1);
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1));
const INTERVAL_MIN: Duration = Duration::from_millis(250);
const INTERVAL_MAX: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) webhook: String,
    digest: String,
    /// Present if the caller has changed it.
    ledger: Option<Ledger>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Response {
    standing: Standing,
    /// Present if it differs from the caller's.
    ledger: Option<Ledger>,
}

pub(crate) struct Channel {
    name: String,
    /// Of the ledger, in the data directory.
    path: Option<PathBuf>,
    ledger: Mutex<Ledger>,
    standing: Mutex<Standing>,
    error: Mutex<Option<Error>>,
    /// When and why an event was last dropped.
    dropped: Mutex<Option<(Instant, Error)>>,
    pub(crate) removed: CancellationToken,
}

/// How much the next message may contain.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Size {
    Events(usize),
    /// One event without its details.
    Title,
}

impl Size {
    const FULL: Self = Self::Events(EVENTS_MAX);

    fn events(self) -> usize {
        if let Self::Events(count) = self { count } else { 1 }
    }
}

/// What only the loop needs.
struct Worker {
    channel: Arc<Channel>,
    peer: Peer,
    webhook: Option<Webhook>,
    damper: Damper,
    candidacy: Candidacy,
    observed: Instant,
    /// When the pending events are sent.
    due: Option<Instant>,
    size: Size,
    /// The digest of the ledger on disk.
    saved: String,
}

impl Channel {
    pub(crate) async fn open(name: String, peer: &Peer) -> Self {
        let path = peer
            .replica
            .cluster()
            .map(|it| it.data_dir().join(format!("webhook-{}.json", digest(&name))));
        let mut ledger = None;
        if let Some(path) = path.clone() {
            ledger = blocking(move || Ledger::load(&path)).await.inspect_err(|error| error!(webhook = name, %error, "cannot read past notifications; some may be repeated")).ok();
        }
        let ledger = Mutex::new(ledger.unwrap_or_else(|| Ledger::volatile(clock::now_ms())));
        Self {
            name,
            path,
            ledger,
            standing: Mutex::default(),
            error: Mutex::default(),
            dropped: Mutex::default(),
            removed: CancellationToken::new(),
        }
    }

    pub(crate) async fn run(self: Arc<Self>, peer: Peer) {
        let saved = self.ledger.lock().digest();
        let worker = Worker {
            channel: self.clone(),
            peer,
            webhook: None,
            damper: Damper::default(),
            candidacy: Candidacy::default(),
            observed: Instant::now(),
            due: None,
            size: Size::FULL,
            saved,
        };
        self.removed.run_until_cancelled(Box::pin(worker.run())).await;
    }

    pub(crate) fn respond(&self, request: Request) -> Response {
        let standing = *self.standing.lock();
        let mut ledger = self.ledger.lock();
        if let Some(theirs) = request.ledger {
            ledger.merge(theirs, clock::now().as_secs());
        }
        Response { standing, ledger: (ledger.digest() != request.digest).then(|| ledger.clone()) }
    }

    pub(crate) fn problem(&self) -> Option<Diagnostic> {
        let detail = if let Some(error) = &*self.error.lock() {
            format!("Notifications are not delivered: {error}.")
        } else {
            let dropped = self.dropped.lock();
            let (_, error) = dropped.as_ref().filter(|(at, _)| at.elapsed() < DROPPED_TTL)?;
            format!("A notification was dropped: {error}.")
        };
        Some(Diagnostic {
            severity: Severity::Warn,
            kind: FAILING,
            subject: Subject::Webhook(self.name.clone()),
            title: format!("The webhook {} fails", self.name),
            detail,
            hint: "Check its receiver, URL and headers, then run `pontoon webhook test`.",
            grace: Duration::ZERO,
        })
    }

    fn announces(&self, webhook: &Webhook, problem: &ReportedProblem) -> bool {
        let is_own_failure = problem.kind == FAILING && problem.object.name == self.name;
        let is_ignored = webhook.ignore_kinds.contains(&problem.kind)
            || (webhook.ignore_warnings && problem.severity == Severity::Warn);
        !is_own_failure && !is_ignored
    }

    fn set_error(&self, error: Option<Error>) {
        if let Some(error) = &error
            && log_throttle::due(&self.name, FAILING).is_some()
        {
            error!(webhook = self.name, %error, "a webhook fails");
        }
        *self.error.lock() = error;
    }
}

impl Worker {
    async fn run(mut self) {
        loop {
            let options = self.peer.settings.borrow().notifications.clone().unwrap_or_default();
            if let Some(webhook) = options.webhooks.get(&self.channel.name) {
                self.validate(webhook).await;
                self.round(&options, webhook).await;
            }
            tokio::time::sleep(
                (Duration::from(options.group_wait) / 2).clamp(INTERVAL_MIN, INTERVAL_MAX),
            )
            .await;
        }
    }

    /// Reports unusable options before a message is due, and gives changed ones a new start.
    async fn validate(&mut self, webhook: &Webhook) {
        let was_invalid = self.channel.error.lock().as_ref().is_some_and(Error::is_in_options);
        if self.webhook.as_ref() != Some(webhook) {
            (self.webhook, self.due, self.size) = (Some(webhook.clone()), None, Size::FULL);
            *self.channel.dropped.lock() = None;
            self.channel.standing.lock().failures = 0;
        } else if !was_invalid {
            return;
        }
        self.channel.set_error(Receiver::load(webhook).await.err());
    }

    async fn round(&mut self, options: &Notifications, webhook: &Webhook) {
        let Some(problems) = self.peer.source.problems().await else { return };
        let rivals = self.exchange(None).await;
        let (channel, now) = (self.channel.clone(), Instant::now());
        let standing = *channel.standing.lock();
        let is_sender = self.candidacy.decide(&self.peer.name, standing, &rivals, now);
        channel.standing.lock().is_sender = is_sender;
        let status = self.peer.replica.cluster().map(Cluster::status);
        let observation = Observation {
            problems: &problems,
            // Nothing is known about the time for which this process was paused.
            elapsed: (now - std::mem::replace(&mut self.observed, now)).min(2 * INTERVAL_MAX),
            has_majority: status.as_ref().is_none_or(pontoon_cluster::Status::reaches_majority),
        };
        let has_pending = {
            let mut ledger = channel.ledger.lock();
            ledger.prune(clock::now().as_secs());
            self.damper.observe(&observation, &ledger, options);
            if is_sender {
                let wanted = problems.listed.iter().filter(|it| channel.announces(webhook, it));
                self.damper.record(wanted, &mut ledger, options, clock::now().as_secs());
            }
            ledger.has_pending()
        };
        self.save().await;
        if !has_pending {
            self.settle();
        } else if now >= *self.due.get_or_insert(now + Duration::from(options.group_wait))
            && is_sender
        {
            let scope =
                status.map_or_else(|| self.peer.name.clone(), |it| it.id.unwrap_or_default());
            self.deliver(webhook, &scope).await;
        }
    }

    /// All is delivered, possibly by another peer. That one stays preferred for one turn.
    fn settle(&mut self) {
        (self.due, self.size) = (None, Size::FULL);
        self.channel.error.lock().take_if(|error| !error.is_in_options());
        let mut standing = self.channel.standing.lock();
        standing.failures = standing.failures.min(ATTEMPTS_PER_TURN);
    }

    async fn deliver(&mut self, webhook: &Webhook, scope: &str) {
        let channel = self.channel.clone();
        // A successor must know the events before the receiver does, to repeat them with their ids.
        self.publish().await;
        let mut events = channel.ledger.lock().pending(scope, self.size.events());
        if events.is_empty() {
            return;
        }
        if self.size == Size::Title {
            events.iter_mut().for_each(Event::shorten);
        }
        let message = Message::new(&self.peer.name, events);
        match receiver::send(webhook, &message).await {
            Ok(()) => {
                self.acknowledge(&message).await;
                info!(webhook = channel.name, id = message.id, "notification delivered");
            }
            Err(error) if !error.is_in_message() => {
                let mut standing = channel.standing.lock();
                self.due = Some(
                    Instant::now() + BACKOFF.delay(standing.failures).max(error.retry_after()),
                );
                standing.failures = standing.failures.saturating_add(1);
                channel.set_error(Some(error));
            }
            Err(error) if self.size == Size::Title => {
                let problem = message.events.first().map(|event| event.problem.title.as_str());
                error!(webhook = channel.name, problem, %error, "a notification was dropped");
                *channel.dropped.lock() = Some((Instant::now(), error));
                self.acknowledge(&message).await;
            }
            Err(error) => {
                let half = message.events.len() / 2;
                self.size = if half == 0 { Size::Title } else { Size::Events(half) };
                channel.set_error(Some(error));
            }
        }
    }

    /// No peer sends the events of `message` again.
    async fn acknowledge(&mut self, message: &Message) {
        self.channel.ledger.lock().acknowledge(&message.events);
        self.channel.standing.lock().failures = 0;
        self.channel.set_error(None);
        // A backlog has waited already.
        self.due = self.due.filter(|_| message.events.len() == self.size.events());
        if self.size == Size::Title {
            self.size = Size::FULL;
        }
        self.publish().await;
        self.save().await;
    }

    async fn publish(&self) {
        let ledger = self.channel.ledger.lock().clone();
        self.exchange(Some(ledger)).await;
    }

    /// Merges the ledgers of the other peers into this one's.
    async fn exchange(&self, ledger: Option<Ledger>) -> Rivals {
        let request = Request {
            webhook: self.channel.name.clone(),
            digest: self.channel.ledger.lock().digest(),
            ledger,
        };
        let responses = EXCHANGE.gather(self.peer.replica.cluster(), &request).await;
        let mut rivals =
            Rivals { some_are_missing: !responses.missing.is_empty(), ..Rivals::default() };
        for (peer, response) in responses.value {
            let Some(Response { standing, ledger }) = response else { continue };
            rivals.standings.push((peer, standing));
            if let Some(theirs) = ledger {
                self.channel.ledger.lock().merge(theirs, clock::now().as_secs());
            }
        }
        rivals
    }

    /// A full disk must not stop notifications, so an error is only logged.
    async fn save(&mut self) {
        let (name, digest) = (&self.channel.name, self.channel.ledger.lock().digest());
        let Some(path) = self.channel.path.clone().filter(|_| digest != self.saved) else { return };
        let ledger = self.channel.ledger.lock().clone();
        match blocking(move || ledger.save(&path)).await {
            Ok(()) => self.saved = digest,
            Err(error) if log_throttle::due(name, "webhook ledger").is_some() => {
                error!(webhook = name, %error, "cannot store notifications: check `cluster.dataDir`");
            }
            Err(_) => {}
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await?
}
