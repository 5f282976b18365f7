//! Keeps what is known of a cluster's objects up to date: one watch for each kind, and for each namespace where not all are
//! looked at.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::{self, BoxStream, SelectAll};
use pontoon_base::backoff::Backoff;
use serde_json::Value;
use tokio::time::{Instant, sleep};
use tracing::{error, info, warn};

use super::access::causes;
use super::api::{Api, DynamicObject};
use super::client::{self, Client};
use super::objects::{Meta, Objects, Watched, key};
use super::watcher::{self, Event, Watcher};

/// Waits between tries to go on with a watch.
const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(15);
/// A watch that has gone on for so long works.
const WORKS: Duration = Duration::from_mins(1);

type Seen = (usize, Result<Event, watcher::Error>);

/// The watches of a provider.
pub(crate) struct Watches {
    streams: SelectAll<BoxStream<'static, Seen>>,
    kinds: Vec<Watch>,
    /// Why the API could not be reached last: that is told once, and not for each kind.
    away: Option<String>,
}

struct Watch {
    watched: Watched,
    /// Empty: all.
    namespace: String,
    /// While all are listed: the keys that came so far.
    listed: BTreeSet<String>,
    /// All have been listed once, or it is known that there are none.
    complete: bool,
    /// What was logged last.
    told: Option<String>,
    /// The cluster does not have this version of the kind.
    is_absent: bool,
    /// It may have another version, which is watched, too.
    is_elsewhere: bool,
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
    pub(crate) fn new(client: &Client, watched: Vec<Watched>, namespaces: &[String]) -> Self {
        let mut watches = Vec::new();
        for watched in watched {
            let everywhere = watched.kind.cluster_wide || namespaces.is_empty();
            let places = if everywhere { vec![String::new()] } else { namespaces.to_vec() };
            watches.extend(places.into_iter().map(|namespace| Watch {
                watched: watched.clone(),
                namespace,
                listed: BTreeSet::new(),
                complete: false,
                told: None,
                is_absent: false,
                is_elsewhere: false,
            }));
        }
        let streams = watches.iter().enumerate().map(|(number, watch)| {
            let api = Api::new(client.clone(), watch.watched.kind, &watch.namespace);
            events(number, Watcher::new(api, watch.watched.selector.clone()))
        });
        Self { streams: streams.collect(), kinds: watches, away: None }
    }

    /// Waits for something to happen. True: what is known has changed. Nothing is lost where this is dropped.
    pub(crate) async fn next(&mut self, objects: &mut Objects) -> bool {
        let Some((number, seen)) = self.streams.next().await else {
            return std::future::pending().await;
        };
        let Some(kind) = self.kinds.get(number).map(|watch| watch.watched.kind) else {
            return false;
        };
        match seen.as_ref().map_err(unreached) {
            Err(Some(why)) => {
                if self.away.as_ref() != Some(&why) {
                    error!(
                        error = why,
                        "cannot reach the Kubernetes API; keeping the last known state"
                    );
                    self.away = Some(why);
                }
                return false;
            }
            Ok(Event::Init) | Err(None) => {}
            Ok(_) => {
                if self.away.take().is_some() {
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

    /// What cannot be watched now, but for kinds that need not be there.
    pub(crate) fn problems(&self) -> impl Iterator<Item = String> {
        let wanted = self.kinds.iter().filter(|watch| !watch.is_absent && !watch.watched.optional);
        let kinds = wanted.filter_map(|watch| {
            let why = watch.told.as_ref()?;
            Some(format!("{} cannot be watched: {why}", watch.watched.kind))
        });
        let away = self.away.iter().map(|why| format!("the API cannot be reached: {why}"));
        away.chain(kinds)
    }

    /// All kinds have been listed: before, what is known may lack what others refer to.
    pub(crate) fn are_complete(&self) -> bool {
        self.kinds.iter().all(|watch| watch.complete)
    }
}

impl Watch {
    fn take(&mut self, seen: Result<Event, watcher::Error>, objects: &mut Objects) -> bool {
        let event = match seen {
            Ok(event) => event,
            Err(error) => return self.failed(&error),
        };
        if !matches!(event, Event::Init) {
            self.is_absent = false;
            if self.told.take().is_some() {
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
                !std::mem::replace(&mut self.complete, true) || removed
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

    /// The watch goes on by itself. What is known stays; of a kind that the cluster does not have, nothing is.
    fn failed(&mut self, error: &watcher::Error) -> bool {
        let kind = self.watched.kind;
        let status = status(error);
        // The API forgets old versions as a matter of course, and the watcher lists anew.
        if status == Some(410) && matches!(error, watcher::Error::Reported(_)) {
            return false;
        }
        let absent = match status {
            Some(404) => true,
            Some(403) => self.watched.optional,
            _ => false,
        };
        let text = match status {
            Some(404) => {
                "the cluster has no such kind: install its definition to use it".to_owned()
            }
            Some(403) => {
                format!("no permission to list and watch it: add it to the role ({error})")
            }
            _ => error.to_string(),
        };
        self.is_absent = status == Some(404);
        if self.is_absent && self.is_elsewhere {
            return !std::mem::replace(&mut self.complete, true);
        }
        if self.told.as_ref() != Some(&text) {
            if absent {
                warn!(%kind, problem = text, "objects are not watched");
            } else {
                error!(%kind, error = text, "cannot watch objects; keeping the last known state");
            }
            self.told = Some(text);
        }
        absent && !std::mem::replace(&mut self.complete, true)
    }
}

/// Why the API has not answered; `None` where it has, if only to refuse.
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
        let (namespace, listed) = (String::new(), BTreeSet::new());
        let (complete, is_absent, is_elsewhere) = (false, false, false);
        Watch { watched, namespace, listed, complete, told: None, is_absent, is_elsewhere }
    }

    fn service(name: &str) -> DynamicObject {
        DynamicObject { metadata: json!({"name": name, "namespace": "a"}), data: json!({}) }
    }

    /// A closed port and a certificate of somebody else read the same.
    #[test]
    fn the_cause_of_a_failure_is_told() {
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
        let mut watch = Watch { is_elsewhere: true, ..watch(Watched::all::<Service>()) };
        assert!(watch.take(Err(refused(404)), &mut objects) && watch.complete);
        assert!(watch.is_absent && watch.told.is_none());
        watch.is_elsewhere = false;
        watch.take(Err(refused(404)), &mut objects);
        assert!(watch.told.is_some());
    }

    #[test]
    fn a_kind_may_be_missing_but_a_right_must_not() {
        let mut objects = Objects::default();
        let mut complete = |watched: Watched, code| {
            let mut watch = watch(watched);
            watch.take(Err(refused(code)), &mut objects);
            watch.complete
        };
        assert!(complete(Watched::all::<Service>(), 404));
        assert!(!complete(Watched::all::<Service>(), 403));
        assert!(complete(Watched::all::<Service>().optional(), 403));
        assert!(!complete(Watched::all::<Service>().optional(), 500));
    }

    #[test]
    fn a_watch_that_has_expired_is_no_problem() {
        let mut watch = watch(Watched::all::<Service>());
        let status = ApiStatus { code: 410, ..ApiStatus::default() };
        watch.take(Err(watcher::Error::Reported(status)), &mut Objects::default());
        assert_eq!(watch.told, None);
    }
}
