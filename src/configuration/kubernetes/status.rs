//! Writes the statuses of objects. Only the leader runs providers, so only one peer writes.
//!
//! Other controllers write there too, and their entries must survive. So each write reads the object, changes only our part, and
//! succeeds only if the object has not changed in between. This needs permission to `list` the kind and to `update` its status.

mod shared;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pontoon_base::date;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::{debug, error, warn};

use super::access::causes;
use super::api::{Api, DynamicObject};
use super::client::{self, Client};
use super::objects::{Kind, Meta, key};

pub(crate) use shared::List;

/// The timeout of one call.
const CALL_MAX: Duration = Duration::from_secs(10);
/// So often others may change an object while we do, until we give up for a while.
const TRIES: usize = 5;
/// The delay before rewriting a status that another controller has reverted.
const SAME_AGAIN: Duration = Duration::from_secs(5);
/// The delay after a write that failed or was unnecessary.
const IDLE_AGAIN: Duration = Duration::from_secs(30);
/// Until the next try, where the API cannot be reached.
const UNREACHED_AGAIN: Duration = Duration::from_secs(10);

/// The field manager that the API server records.
const MANAGER: &str = "pontoon";

/// The placeholder for the time of writing.
pub(crate) const NOW: &str = "@now";

/// The desired status of an object. It is created only if the current one differs.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Status {
    pub kind: Kind,
    pub(crate) namespace: String,
    pub name: String,
    /// Identifies the object, because another one may have its name by now.
    uid: String,
    /// The fields to replace; with [`Part::Whole`], an entire object that we own.
    pub value: Value,
    part: Part,
    /// The list that is shared with other controllers, and the subjects of our entries to remove from it.
    shared: Option<(List, Vec<Value>)>,
}

/// An object of any kind, with the status that it has now.
#[derive(Clone, Copy)]
pub(crate) struct Subject<'a> {
    pub kind: Kind,
    pub(crate) meta: &'a Meta,
    pub status: &'a Value,
}

/// The part of an object to write.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Part {
    Status,
    /// All fields that we manage. The object is created if it is missing.
    Whole,
    /// The object is deleted.
    Nothing,
}

impl Status {
    pub(crate) fn of(kind: Kind, meta: &Meta, value: Value) -> Self {
        let Meta { namespace, name, uid, .. } = meta.clone();
        Self { kind, namespace, name, uid, value, part: Part::Status, shared: None }
    }

    /// An object that we make: its labels, annotations, owners and `spec`, but not what it is called.
    pub(crate) fn whole(kind: Kind, namespace: &str, name: &str, mut value: Value) -> Self {
        value["apiVersion"] = kind.api_version().into();
        value["kind"] = kind.name.into();
        value["metadata"]["name"] = name.into();
        value["metadata"]["namespace"] = namespace.into();
        let meta =
            Meta { namespace: namespace.to_owned(), name: name.to_owned(), ..Meta::default() };
        Self { part: Part::Whole, ..Self::of(kind, &meta, value) }
    }

    /// Deletes an object of ours that is no longer needed.
    pub(crate) fn gone(kind: Kind, meta: &Meta) -> Self {
        Self { part: Part::Nothing, ..Self::of(kind, meta, Value::Null) }
    }

    /// Updates our entries in a shared list; `None` if the status of `subject` is up to date. An obsolete entry is removed only
    /// if it is ours, because another installation may use the same controller name.
    pub(crate) fn in_shared_list(
        subject: Subject<'_>,
        list: List,
        desired: &[Value],
        is_ours: impl Fn(&Value) -> bool,
    ) -> Option<Self> {
        let Subject { kind, meta, status: known } = subject;
        let known = known[list.name].as_array().cloned().unwrap_or_default();
        let ours = known.iter().filter(|one| list.has_our_name(one) && is_ours(one));
        let gone: Vec<Value> = ours.map(|one| one[list.place].clone()).collect();
        let merged = list.merged(&known, desired, &gone);
        (merged != known).then(|| Self {
            shared: Some((list, gone)),
            ..Self::of(kind, meta, json!({list.name: desired}))
        })
    }

    /// Kind and key of its object.
    fn id(&self) -> (Kind, String) {
        (self.kind, key(&self.namespace, &self.name))
    }

    /// Applies the status to the current object. Returns false if nothing but timestamps would change.
    fn apply_to(&self, object: &mut DynamicObject, now: &str) -> bool {
        let old = object.data["status"].take();
        let mut new = if old.is_object() { old.clone() } else { json!({}) };
        for (name, value) in self.value.as_object().into_iter().flatten() {
            new[name] = match &self.shared {
                Some((list, gone)) if list.name == name => {
                    let entries = |value: &Value| value.as_array().cloned().unwrap_or_default();
                    list.merged(&entries(&old[name]), &entries(value), gone).into()
                }
                _ => value.clone(),
            };
        }
        let changes = without_times(&new) != without_times(&old);
        stamp(&mut new, now);
        object.data["status"] = new;
        changes
    }
}

/// The rate limit for API calls: the average per second, and the burst.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) per_second: f64,
    pub(crate) burst: u32,
}

impl Default for Pace {
    fn default() -> Self {
        Self { per_second: 100.0, burst: 200 }
    }
}

impl Pace {
    /// Time that each call uses up, and how far ahead of it one may be.
    fn step(self) -> (Duration, Duration) {
        let step = Duration::try_from_secs_f64(1.0 / self.per_second).unwrap_or_default();
        (step, step.saturating_mul(self.burst.max(1)))
    }
}

/// The last write to an object.
struct LastWrite {
    uid: String,
    value: Value,
    /// An identical status is not rewritten before this time.
    until: Instant,
    problem: Option<String>,
}

/// Why a status has not been written.
enum Failure {
    /// The error is specific to this object.
    Refused(String),
    /// Others would not fare better.
    Unreached(String),
}

impl From<client::Error> for Failure {
    fn from(error: client::Error) -> Self {
        (if error.has_response() { Self::Refused } else { Self::Unreached })(causes(&error))
    }
}

/// Writes the latest value of `wanted`, until the channel closes.
pub(crate) async fn write(client: Client, mut wanted: watch::Receiver<Vec<Status>>, pace: Pace) {
    let mut writer = Writer::new(client, pace);
    let mut again = None;
    loop {
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            () = sleep_until(again.unwrap_or_else(Instant::now)), if again.is_some() => {}
        }
        let all = wanted.borrow_and_update().clone();
        again = writer.write(&all, &wanted).await;
    }
}

struct Writer {
    client: Client,
    pace: Pace,
    /// When the calls so far would have ended at the pace that is wanted.
    ends: Instant,
    last_writes: BTreeMap<(Kind, String), LastWrite>,
    /// The API could not be reached last.
    is_unreachable: bool,
}

impl Writer {
    fn new(client: Client, pace: Pace) -> Self {
        Self {
            client,
            pace,
            ends: Instant::now(),
            last_writes: BTreeMap::new(),
            is_unreachable: false,
        }
    }

    /// Writes the due statuses until the desired ones change. Returns the time at which the others are due.
    async fn write(
        &mut self,
        all: &[Status],
        wanted: &watch::Receiver<Vec<Status>>,
    ) -> Option<Instant> {
        let (now, ids) = (Instant::now(), all.iter().map(Status::id).collect::<BTreeSet<_>>());
        self.last_writes.retain(|id, last| last.until > now || ids.contains(id));
        let mut again: Option<Instant> = None;
        for status in all {
            let (id, value) = (status.id(), without_times(&status.value));
            let last = self.last_writes.get(&id);
            let same = last.filter(|last| last.uid == status.uid && last.value == value);
            let until = same.map(|last| last.until).filter(|until| *until > Instant::now());
            let until = match until {
                None => self.put_and_note(status, value).await,
                until => until,
            };
            let Some(until) = until else { return Some(Instant::now() + UNREACHED_AGAIN) };
            again = Some(again.map_or(until, |again| again.min(until)));
            if wanted.has_changed().unwrap_or(true) {
                break;
            }
        }
        again
    }

    /// Returns the earliest time for repeating this write; `None` if the API is unreachable.
    async fn put_and_note(&mut self, status: &Status, value: Value) -> Option<Instant> {
        let id = status.id();
        let (pause, problem) = match self.put(status).await {
            Ok(true) => {
                debug!(kind = %id.0, object = id.1, "status written");
                (SAME_AGAIN, None)
            }
            Ok(false) => (IDLE_AGAIN, None),
            Err(Failure::Refused(problem)) => (IDLE_AGAIN, Some(problem)),
            Err(Failure::Unreached(why)) => {
                if !std::mem::replace(&mut self.is_unreachable, true) {
                    warn!(kind = %id.0, object = id.1, error = why, "cannot write statuses");
                }
                return None;
            }
        };
        self.is_unreachable = false;
        let known = self.last_writes.get(&id).and_then(|last| last.problem.as_ref());
        if problem.is_some() && problem.as_ref() != known {
            error!(kind = %id.0, object = id.1, error = problem, "status not written");
        }
        let until = Instant::now() + pause;
        self.last_writes.insert(id, LastWrite { uid: status.uid.clone(), value, until, problem });
        Some(until)
    }

    /// False: there was nothing to write.
    async fn put(&mut self, status: &Status) -> Result<bool, Failure> {
        let api = Api::new(self.client.clone(), status.kind, &status.namespace);
        if status.part != Part::Status {
            return self.put_object(&api, status).await;
        }
        for _ in 0..TRIES {
            let Some(mut object) = self.newest(&api, status).await? else { return Ok(false) };
            let is_another = object.metadata["uid"].as_str().is_some_and(|uid| uid != status.uid);
            if is_another || !status.apply_to(&mut object, &now()) {
                return Ok(false);
            }
            match self.replace(&api, &status.name, &object).await {
                Ok(()) => return Ok(true),
                Err(client::Error::Api(response)) if response.code == 409 => {}
                // It is gone, or it was never meant to have a status.
                Err(client::Error::Api(response)) if response.code == 404 => return Ok(false),
                Err(error) => return Err(error.into()),
            }
        }
        Err(Failure::Refused(format!("it was modified concurrently {TRIES} times")))
    }

    /// Makes, changes or removes an object of ours.
    async fn put_object(&mut self, api: &Api, status: &Status) -> Result<bool, Failure> {
        self.turn().await;
        let done = if status.part == Part::Whole {
            in_time(api.apply(&status.name, MANAGER, &status.value)).await
        } else {
            in_time(api.delete(&status.name, &status.uid)).await
        };
        match done {
            Ok(()) => Ok(true),
            Err(client::Error::Api(response)) if response.code == 404 => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// The object as it is now.
    async fn newest(
        &mut self,
        api: &Api,
        status: &Status,
    ) -> Result<Option<DynamicObject>, client::Error> {
        self.turn().await;
        in_time(api.find(&status.name)).await
    }

    /// Fails where the object has changed since it was read.
    async fn replace(
        &mut self,
        api: &Api,
        name: &str,
        object: &DynamicObject,
    ) -> Result<(), client::Error> {
        self.turn().await;
        let refused = match in_time(api.replace_status(name, object)).await {
            Err(client::Error::Api(response)) if response.code == 403 => {
                client::Error::Api(response)
            }
            other => return other,
        };
        // There are roles that allow `patch` in the place of `update`.
        self.turn().await;
        let version = &object.metadata["resourceVersion"];
        let patch =
            json!({"metadata": {"resourceVersion": version}, "status": object.data["status"]});
        match in_time(api.patch_status(name, &patch)).await {
            Err(client::Error::Api(response)) if response.code == 403 => Err(refused),
            other => other,
        }
    }

    /// Waits until the API may be called.
    async fn turn(&mut self) {
        let (step, ahead) = self.pace.step();
        if let Some(free) = self.ends.checked_sub(ahead) {
            sleep_until(free).await;
        }
        self.ends = self.ends.max(Instant::now()) + step;
    }
}

async fn in_time<T>(
    call: impl Future<Output = Result<T, client::Error>>,
) -> Result<T, client::Error> {
    let late = || client::Error::transport(format!("no response within {CALL_MAX:?}"));
    timeout(CALL_MAX, call).await.unwrap_or_else(|_elapsed| Err(late()))
}

/// The time, in RFC 3339.
fn now() -> String {
    date::rfc3339(pontoon_base::clock::now().as_secs())
}

/// Puts the time where it belongs.
fn stamp(value: &mut Value, now: &str) {
    match value {
        Value::String(text) if text == NOW => now.clone_into(text),
        Value::Array(items) => items.iter_mut().for_each(|item| stamp(item, now)),
        Value::Object(members) => members.values_mut().for_each(|item| stamp(item, now)),
        _ => {}
    }
}

/// A status without its timestamps.
fn without_times(value: &Value) -> Value {
    match value {
        Value::Array(items) => items.iter().map(without_times).collect(),
        Value::Object(members) => {
            let members = members.iter().filter(|(name, _)| *name != "lastTransitionTime");
            members.map(|(name, value)| (name.clone(), without_times(value))).collect()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests;
