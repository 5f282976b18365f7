//! Keeps the object cache up to date, with one watch per kind, and per namespace if namespaces are restricted.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use pontoon_base::backoff::Backoff;
use pontoon_provider::Updates;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::access::causes;
use super::api::{Api, DynamicObject};
use super::client::{self, Client};
use super::objects::{Meta, Objects, Watched, key};
use super::watcher::{self, Event, Watcher};

/// The backoff between attempts to resume a watch.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// A watch that has lasted this long counts as healthy.
const WORKS: Duration = Duration::from_mins(1);
/// Every cluster has these API groups, so a 404 for one of their kinds comes from something in front of the server.
const BUILT_IN_GROUPS: [&str; 3] = ["", "discovery.k8s.io", "networking.k8s.io"];

type Seen = (usize, Result<Event, watcher::Error>);

/// The watches of a provider.
pub(crate) struct Watches {
    client: Client,
    updates: Updates,
    streams: SelectAll<BoxStream<'static, Seen>>,
    kinds: Vec<Watch>,
    /// Why the API was last unreachable. It is reported once, not for each kind.
    outage: Option<String>,
}

struct Watch {
    watched: Watched,
    /// Empty: all.
    namespace: String,
    /// While all are listed: the keys that came so far.
    listed: BTreeSet<String>,
    /// All have been listed once, or it is known that there are none.
    complete: bool,
    /// The last logged error.
    last_logged: Option<String>,
    /// The cluster does not have this version of the kind.
    is_absent: bool,
    /// It may have another version, which is watched, too.
    is_elsewhere: bool,
    /// The server has accepted the watch, and nothing has failed since.
    is_open: bool,
    /// Once this kind is listed, all others have to be listed again.
    outdates_others: bool,
}

/// Longer each time, until a watch works again.
struct Pauses {
    backoff: Backoff,
    last: Option<Instant>,
}

impl Default for Pauses {
    fn default() -> Self {
        Self { backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE), last: None }
    }
}

impl Pauses {
    fn after(&mut self, now: Instant) -> Duration {
        if self.last.replace(now).is_some_and(|last| now - last > WORKS) {
            self.backoff.reset();
        }
        self.backoff.next_base_delay()
    }
}

/// The events of watch `number`, with a pause after each error.
fn events(number: usize, watcher: Watcher) -> BoxStream<'static, Seen> {
    let start = (watcher, Pauses::default(), None);
    let events = stream::unfold(start, move |(mut watcher, mut pauses, pause)| async move {
        if let Some(pause) = pause {
            sleep(pauses.backoff.jittered(pause)).await;
        }
        let event = watcher.next().await;
        let pause = event.is_err().then(|| pauses.after(Instant::now()));
        Some(((number, event), (watcher, pauses, pause)))
    });
    events.boxed()
}

impl Watches {
    pub(crate) fn new(
        client: &Client,
        watched: Vec<Watched>,
        namespaces: &[String],
        updates: Updates,
    ) -> Self {
        let mut watches = Vec::new();
        for watched in watched {
            let everywhere = watched.kind.cluster_wide || namespaces.is_empty();
            let places = if everywhere { vec![String::new()] } else { namespaces.to_vec() };
            watches
                .extend(places.into_iter().map(|namespace| Watch::new(watched.clone(), namespace)));
        }
        let mut watches = Self {
            client: client.clone(),
            updates,
            streams: SelectAll::new(),
            kinds: watches,
            outage: None,
        };
        watches.list_all();
        watches
    }

    /// Starts every watch with a new list. Nothing is complete until all have arrived.
    fn list_all(&mut self) {
        self.updates.begin_epoch();
        let streams = self.kinds.iter_mut().enumerate().map(|(number, watch)| {
            (watch.complete, watch.is_open, watch.outdates_others) = (false, false, false);
            let api = Api::new(self.client.clone(), watch.watched.kind, &watch.namespace);
            events(number, Watcher::new(api, watch.watched.selector.clone()))
        });
        self.streams = streams.collect();
    }

    /// Waits for an event, and returns whether the cache has changed. It is cancel safe.
    pub(crate) async fn next(&mut self, objects: &mut Objects) -> bool {
        let Some((number, seen)) = self.streams.next().await else {
            return std::future::pending().await;
        };
        let (has_failed, is_listed) = (seen.is_err(), matches!(seen, Ok(Event::InitDone)));
        let changed = self.take(number, seen, objects);
        let Some(watch) = self.kinds.get_mut(number) else { return changed };
        watch.is_open &= !has_failed;
        if has_failed && !watch.works() {
            self.updates.report_failure();
        } else if is_listed && watch.outdates_others {
            self.list_all();
        }
        changed
    }

    fn take(
        &mut self,
        number: usize,
        seen: Result<Event, watcher::Error>,
        objects: &mut Objects,
    ) -> bool {
        let Some(kind) = self.kinds.get(number).map(|watch| watch.watched.kind) else {
            return false;
        };
        match seen.as_ref().map_err(unreached) {
            Err(Some(why)) => {
                if self.outage.as_ref() != Some(&why) {
                    error!(
                        error = why,
                        "cannot reach the Kubernetes API; keeping the last known state"
                    );
                    self.outage = Some(why);
                }
                return false;
            }
            Ok(Event::Init) | Err(None) => {}
            Ok(_) => {
                if self.outage.take().is_some() {
                    info!("the Kubernetes API is reachable again");
                }
            }
        }
        let is_elsewhere = self.kinds.iter().any(|other| {
            let other_kind = other.watched.kind;
            let same = (other_kind.group, other_kind.name) == (kind.group, kind.name);
            same && other_kind.version != kind.version && !other.is_absent
        });
        self.kinds.get_mut(number).is_some_and(|watch| {
            watch.is_elsewhere = is_elsewhere;
            watch.take(seen, objects)
        })
    }

    /// The errors of failing watches, except for kinds that need not exist.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        let wanted = self.kinds.iter().filter(|watch| !watch.is_absent && !watch.watched.optional);
        let kinds = wanted.filter_map(|watch| {
            let why = watch.last_logged.as_ref()?;
            Some(format!("{} cannot be watched: {why}", watch.watched.kind))
        });
        let outage = self.outage.iter().map(|why| format!("the API cannot be reached: {why}"));
        outage.chain(kinds)
    }

    /// Changes of all required kinds arrive.
    pub(crate) fn work(&self) -> bool {
        self.kinds.iter().all(Watch::works)
    }

    /// Whether all kinds have been listed. Until then, referenced objects may be missing from the cache.
    pub(crate) fn are_complete(&self) -> bool {
        self.kinds.iter().all(|watch| watch.complete)
    }
}

impl Watch {
    fn new(watched: Watched, namespace: String) -> Self {
        Self {
            watched,
            namespace,
            listed: BTreeSet::new(),
            complete: false,
            last_logged: None,
            is_absent: false,
            is_elsewhere: false,
            is_open: false,
            outdates_others: false,
        }
    }

    fn works(&self) -> bool {
        self.complete && (self.is_open || self.is_absent || self.watched.optional)
    }

    fn take(&mut self, seen: Result<Event, watcher::Error>, objects: &mut Objects) -> bool {
        let event = match seen {
            Ok(event) => event,
            Err(error) => return self.failed(&error),
        };
        if !matches!(event, Event::Init) {
            self.is_absent = false;
            if self.last_logged.take().is_some() {
                info!(kind = %self.watched.kind, "the kind can be watched again");
            }
        }
        match event {
            Event::Init => {
                self.listed.clear();
                false
            }
            Event::InitApply(object) => {
                let (meta, data) = parts(object);
                self.listed.insert(key(&meta.namespace, &meta.name));
                objects.put(&self.watched, meta, data)
            }
            Event::InitDone => {
                let listed = std::mem::take(&mut self.listed);
                let removed = objects.keep(self.watched.kind, &self.namespace, &listed);
                // The server may have lost its data. Then stale routes must not be published without their Services and Secrets.
                self.outdates_others |= removed && self.complete;
                !std::mem::replace(&mut self.complete, true) || removed
            }
            Event::Watching => {
                self.is_open = true;
                false
            }
            Event::Apply(object) => {
                let (meta, data) = parts(object);
                objects.put(&self.watched, meta, data)
            }
            Event::Delete(object) => {
                let (meta, _) = parts(object);
                objects.remove(self.watched.kind, &key(&meta.namespace, &meta.name))
            }
        }
    }

    /// The watch retries by itself. Cached objects are kept, unless the cluster lacks the kind.
    fn failed(&mut self, error: &watcher::Error) -> bool {
        let kind = self.watched.kind;
        let status = status(error);
        // Old resource versions expire routinely, and the watcher lists again.
        if status == Some(410) && matches!(error, watcher::Error::Reported(_)) {
            return false;
        }
        let is_built_in = BUILT_IN_GROUPS.contains(&kind.group);
        let absent = match status {
            Some(404) => !is_built_in || self.watched.optional,
            Some(403) => self.watched.optional,
            _ => false,
        };
        // A server that starts, or a proxy, gives this response for all kinds, and others may have been taken for absent.
        self.outdates_others |= !absent && !self.complete && matches!(status, Some(403 | 404));
        let text = match status {
            Some(404) if is_built_in => "404 for a built-in kind: check `endpoint`, and any proxy in front of the API server".to_owned(),
            Some(404) => {
                "the cluster has no such kind: install its definition to use it".to_owned()
            }
            Some(403) => {
                format!("no permission to list and watch it: add it to the role ({error})")
            }
            _ => error.to_string(),
        };
        self.is_absent = absent && status == Some(404);
        if self.is_absent && self.is_elsewhere {
            return !std::mem::replace(&mut self.complete, true);
        }
        if self.last_logged.as_ref() != Some(&text) {
            if absent {
                warn!(%kind, problem = text, "objects are not watched");
            } else {
                error!(%kind, error = text, "cannot watch objects; keeping the last known state");
            }
            self.last_logged = Some(text);
        }
        absent && !std::mem::replace(&mut self.complete, true)
    }
}

/// Why the API did not respond; `None` if it did, even with a rejection.
fn unreached(error: &watcher::Error) -> Option<String> {
    let (watcher::Error::List(error) | watcher::Error::Watch(error)) = error else { return None };
    (!error.has_response()).then(|| causes(error))
}

fn status(error: &watcher::Error) -> Option<u16> {
    match error {
        watcher::Error::List(client::Error::Api(status))
        | watcher::Error::Watch(client::Error::Api(status))
        | watcher::Error::Reported(status) => Some(status.code),
        _ => None,
    }
}

fn parts(object: DynamicObject) -> (Meta, Value) {
    let DynamicObject { metadata, data } = object;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let texts = |value: &Value| {
        let members = value.as_object().into_iter().flatten();
        members.map(|(name, value)| (name.clone(), text(value))).collect()
    };
    let meta = Meta {
        namespace: text(&metadata["namespace"]),
        name: text(&metadata["name"]),
        uid: text(&metadata["uid"]),
        labels: texts(&metadata["labels"]),
        annotations: texts(&metadata["annotations"]),
        generation: metadata["generation"].as_i64().unwrap_or_default(),
        created: text(&metadata["creationTimestamp"]),
    };
    (meta, data)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::client::ApiStatus;
    use crate::core::Service;

    #[test]
    fn pauses_grow_until_a_watch_works() {
        let (mut pauses, now) = (Pauses::default(), Instant::now());
        let first: Vec<_> = (0..7).map(|_| pauses.after(now).as_millis()).collect();
        assert_eq!(first, [250, 500, 1000, 2000, 4000, 8000, 15000]);
        assert_eq!(pauses.after(now), LONGEST_PAUSE);
        assert_eq!(pauses.after(now + WORKS * 2), FIRST_PAUSE);
    }

    fn watch(watched: Watched) -> Watch {
        Watch::new(watched, String::new())
    }

    fn custom() -> Watched {
        let mut watched = Watched::all::<Service>();
        watched.kind.group = "example.test";
        watched
    }

    fn service(name: &str) -> DynamicObject {
        DynamicObject { metadata: json!({"name": name, "namespace": "a"}), data: json!({}) }
    }

    /// A closed port and a wrong certificate must give different messages.
    #[test]
    fn the_cause_of_a_failure_is_reported() {
        let refused = std::io::Error::other("connection refused");
        let connecting = std::io::Error::other(refused);
        let error = watcher::Error::List(client::Error::transport(connecting));
        assert_eq!(unreached(&error).unwrap(), "connection refused");
        assert_eq!(unreached(&self::refused(503)), None);
    }

    fn refused(code: u16) -> watcher::Error {
        let status = ApiStatus { code, ..ApiStatus::default() };
        watcher::Error::List(client::Error::Api(status))
    }

    fn names(objects: &Objects) -> Vec<&str> {
        objects.all::<Service>().map(|service| &*service.meta.name).collect()
    }

    #[test]
    fn a_list_counts_when_it_is_whole_and_replaces_what_was_there() {
        let (mut watch, mut objects) = (watch(Watched::all::<Service>()), Objects::default());
        for event in [Event::Init, Event::InitApply(service("x")), Event::InitApply(service("y"))] {
            watch.take(Ok(event), &mut objects);
            assert!(!watch.complete);
        }
        assert!(watch.take(Ok(Event::InitDone), &mut objects) && watch.complete);
        assert!(!watch.take(Ok(Event::Apply(service("x"))), &mut objects), "it is the same");
        assert!(watch.take(Ok(Event::Delete(service("x"))), &mut objects));
        // The API has been away: `y` has gone meanwhile, and stays until that is known.
        watch.take(Err(refused(503)), &mut objects);
        watch.take(Ok(Event::Init), &mut objects);
        watch.take(Ok(Event::InitApply(service("z"))), &mut objects);
        assert_eq!(names(&objects), ["y", "z"]);
        assert!(watch.take(Ok(Event::InitDone), &mut objects));
        assert_eq!(names(&objects), ["z"]);
    }

    #[test]
    fn an_old_version_of_a_kind_is_not_missed() {
        let mut objects = Objects::default();
        let mut watch = Watch { is_elsewhere: true, ..watch(custom()) };
        assert!(watch.take(Err(refused(404)), &mut objects) && watch.complete);
        assert!(watch.is_absent && watch.last_logged.is_none());
        watch.is_elsewhere = false;
        watch.take(Err(refused(404)), &mut objects);
        assert!(watch.last_logged.is_some());
    }

    #[test]
    fn a_custom_kind_may_be_missing_but_a_right_must_not() {
        let mut objects = Objects::default();
        let mut complete = |watched: Watched, code| {
            let mut watch = watch(watched);
            watch.take(Err(refused(code)), &mut objects);
            watch.complete
        };
        assert!(complete(custom(), 404));
        assert!(!complete(Watched::all::<Service>(), 404));
        assert!(!complete(Watched::all::<Service>(), 403));
        assert!(complete(Watched::all::<Service>().optional(), 403));
        assert!(!complete(Watched::all::<Service>().optional(), 500));
    }

    #[test]
    fn a_watch_that_has_expired_is_no_problem() {
        let mut watch = watch(Watched::all::<Service>());
        let status = ApiStatus { code: 410, ..ApiStatus::default() };
        watch.take(Err(watcher::Error::Reported(status)), &mut Objects::default());
        assert_eq!(watch.last_logged, None);
    }
}
