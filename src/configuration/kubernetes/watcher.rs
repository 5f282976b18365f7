//! Lists the objects of one kind page by page, then watches them from the list's resource version.

use std::time::Duration;

use bytes::BytesMut;
use kube::client::Body;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep_until, timeout};
use tracing::debug;

use super::api::{Api, DynamicObject, watch_timeout};
use super::client::{self, ApiStatus, next_chunk};

/// Far more than the largest object that the API server accepts.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// Keeps a server that ends each watch at once from causing a busy loop.
const WATCH_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// After this many watches in a row that end at once and without an event, something else than the API server responds.
const EMPTY_WATCHES_MAX: u32 = 3;
const SHORT_WATCH: Duration = Duration::from_secs(1);
/// The server no longer has the changes since the requested resource version.
const GONE: u16 = 410;
/// "Too large resource version": the server was restored from older data.
const TOO_NEW: u16 = 504;

#[derive(Debug)]
pub(super) enum Event {
    /// A list begins.
    Init,
    /// An object of the list.
    InitApply(DynamicObject),
    /// The list is complete: objects that it lacks are deleted.
    InitDone,
    /// The server has accepted a watch.
    Watching,
    Apply(DynamicObject),
    Delete(DynamicObject),
}

/// None of these ends the watcher.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("failed to perform initial object list: {0}")]
    List(#[source] client::Error),
    #[error("watch stream failed: {0}")]
    Watch(#[source] client::Error),
    #[error("error returned by apiserver during watch: {0}")]
    Reported(#[source] ApiStatus),
    #[error("no metadata.resourceVersion in watch result (does resource support watch?)")]
    NoResourceVersion,
    #[error("watches end at once, without any event")]
    EmptyWatches,
}

pub(super) struct Watcher {
    api: Api,
    selector: String,
    state: State,
    /// Where the next watch resumes.
    resource_version: String,
    next_watch: Instant,
    empty_watches: u32,
}

enum State {
    Unlisted,
    /// The rest of a page, and the token of the next one (empty for the first) if there is any.
    Listing(std::vec::IntoIter<DynamicObject>, Option<String>),
    Listed,
    Watching(Lines),
}

#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
enum WatchEvent {
    Added(DynamicObject),
    Modified(DynamicObject),
    Deleted(DynamicObject),
    Bookmark(DynamicObject),
    Error(ApiStatus),
}

impl Watcher {
    /// An empty label `selector` selects all objects.
    pub(super) fn new(api: Api, selector: String) -> Self {
        let (state, resource_version) = (State::Unlisted, String::new());
        Self {
            api,
            selector,
            state,
            resource_version,
            next_watch: Instant::now(),
            empty_watches: 0,
        }
    }

    /// Waits for the next event. After an error the caller should back off.
    pub(super) async fn next(&mut self) -> Result<Event, Error> {
        loop {
            match &mut self.state {
                State::Unlisted => {
                    self.state = State::Listing(Vec::new().into_iter(), Some(String::new()));
                    return Ok(Event::Init);
                }
                State::Listing(objects, token) => {
                    if let Some(object) = objects.next() {
                        return Ok(Event::InitApply(object));
                    }
                    let Some(token) = token.take() else {
                        self.state = State::Listed;
                        return Ok(Event::InitDone);
                    };
                    self.list(&token).await?;
                }
                State::Listed => return self.watch().await.map(|()| Event::Watching),
                State::Watching(lines) => {
                    let Ok(line) = timeout(watch_timeout(), lines.next()).await else {
                        return Err(self.timed_out().await);
                    };
                    let Some(line) = line else {
                        self.end_watch()?;
                        continue;
                    };
                    self.empty_watches = 0;
                    // As in client-go: after any error in the stream, only a new list recovers the missed events.
                    let event = self.decode(&line).inspect_err(|_| self.state = State::Unlisted);
                    if let Some(event) = event? {
                        return Ok(event);
                    }
                }
            }
        }
    }

    /// After a failure the list starts over, since its token may have expired.
    async fn list(&mut self, token: &str) -> Result<(), Error> {
        self.state = State::Unlisted;
        let page = self.api.list(&self.selector, token).await.map_err(Error::List)?;
        let token = page.metadata["continue"].as_str().filter(|token| !token.is_empty());
        if token.is_none() {
            self.advance(&page.metadata)?;
        }
        let objects = page.items.unwrap_or_default().into_iter();
        self.state = State::Listing(objects, token.map(str::to_owned));
        Ok(())
    }

    async fn watch(&mut self) -> Result<(), Error> {
        sleep_until(self.next_watch).await;
        self.next_watch = Instant::now() + WATCH_INTERVAL_MIN;
        let opening = self.api.watch(&self.selector, &self.resource_version);
        let Ok(opened) = timeout(watch_timeout(), opening).await else {
            return Err(self.timed_out().await);
        };
        match opened {
            Ok(body) => {
                self.state = State::Watching(Lines { body, buffer: BytesMut::new() });
                Ok(())
            }
            Err(client::Error::Api(status)) if matches!(status.code, GONE | TOO_NEW) => {
                Err(self.reported(status))
            }
            Err(error) => Err(Error::Watch(error)),
        }
    }

    fn end_watch(&mut self) -> Result<(), Error> {
        let is_short = self.next_watch.elapsed() < SHORT_WATCH;
        self.empty_watches = if is_short { self.empty_watches.saturating_add(1) } else { 0 };
        if self.empty_watches >= EMPTY_WATCHES_MAX {
            self.state = State::Unlisted;
            return Err(Error::EmptyWatches);
        }
        self.state = State::Listed;
        Ok(())
    }

    async fn timed_out(&mut self) -> Error {
        self.state = State::Listed;
        self.api.discard_connections().await;
        Error::Watch(client::Error::transport(format!("no response within {:?}", watch_timeout())))
    }

    /// `None` for a line that changes no object.
    fn decode(&mut self, line: &[u8]) -> Result<Option<Event>, Error> {
        if line.trim_ascii().is_empty() {
            return Ok(None);
        }
        match serde_json::from_slice(line).map_err(|error| Error::Watch(error.into()))? {
            WatchEvent::Added(object) | WatchEvent::Modified(object) => {
                self.advance(&object.metadata).map(|()| Some(Event::Apply(object)))
            }
            WatchEvent::Deleted(object) => {
                self.advance(&object.metadata).map(|()| Some(Event::Delete(object)))
            }
            WatchEvent::Bookmark(object) => self.advance(&object.metadata).map(|()| None),
            WatchEvent::Error(status) => Err(self.reported(status)),
        }
    }

    fn advance(&mut self, metadata: &Value) -> Result<(), Error> {
        let version = metadata["resourceVersion"].as_str().unwrap_or_default();
        if version.is_empty() {
            self.state = State::Unlisted;
            return Err(Error::NoResourceVersion);
        }
        version.clone_into(&mut self.resource_version);
        Ok(())
    }

    fn reported(&mut self, status: ApiStatus) -> Error {
        self.state = State::Unlisted;
        Error::Reported(status)
    }
}

/// The lines of a watch response.
struct Lines {
    body: Body,
    buffer: BytesMut,
}

impl Lines {
    /// `None` when the response has ended, for whatever reason: the next watch resumes after the last complete
    /// event, and reports a server that is down.
    async fn next(&mut self) -> Option<BytesMut> {
        let mut searched = 0;
        loop {
            if let Some(end) = self.buffer.iter().skip(searched).position(|byte| *byte == b'\n') {
                return Some(self.buffer.split_to(searched + end + 1));
            }
            searched = self.buffer.len();
            if searched > EVENT_BYTES_MAX {
                // Fails to decode, so that the caller reports it.
                return Some(self.buffer.split());
            }
            let chunk = next_chunk(&mut self.body).await;
            let chunk = chunk.inspect_err(|error| debug!(%error, "watch interrupted")).ok()??;
            self.buffer.extend_from_slice(&chunk);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use serde_json::json;

    use super::*;
    use crate::client::Client;
    use crate::objects::Kind;

    /// Asserts the events that result from a script of expected query endings and their responses.
    async fn assert_events(script: Vec<(&'static str, u16, String)>, expected: &[&str]) {
        let step = AtomicUsize::new(0);
        let client = Client::mock(move |request| {
            let (ending, code, body) = script[step.fetch_add(1, Ordering::Relaxed)].clone();
            assert!(request.uri().query().unwrap().ends_with(ending), "{}", request.uri());
            (code, body)
        });
        let api = Api::new(client, Kind::of("", "v1", "Service", "services"), "");
        let mut watcher = Watcher::new(api, "a!=b".to_owned());
        for expected in expected {
            let name = |object: DynamicObject| object.metadata["name"].as_str().unwrap().to_owned();
            let mut event = watcher.next().await;
            while matches!(event, Ok(Event::Watching)) {
                event = watcher.next().await;
            }
            let event = match event {
                Ok(Event::Watching) => unreachable!("skipped above"),
                Ok(Event::Init) => "init".to_owned(),
                Ok(Event::InitApply(object)) => format!("list {}", name(object)),
                Ok(Event::InitDone) => "done".to_owned(),
                Ok(Event::Apply(object)) => format!("apply {}", name(object)),
                Ok(Event::Delete(object)) => format!("delete {}", name(object)),
                Err(_) => "error".to_owned(),
            };
            assert_eq!(event, *expected);
        }
    }

    fn page(name: &str, token: &str) -> String {
        let metadata = json!({"resourceVersion": "1", "continue": token});
        json!({"metadata": metadata, "items": [{"metadata": {"name": name}}]}).to_string()
    }

    fn event(kind: &str, name: &str, version: &str) -> String {
        let object = json!({"metadata": {"name": name, "resourceVersion": version}});
        format!("{}\n", json!({"type": kind, "object": object}))
    }

    #[tokio::test]
    async fn pages_are_followed_and_a_broken_watch_resumes_at_its_bookmark() {
        let broken = [event("ADDED", "c", "2"), event("BOOKMARK", "", "7"), "{\"ty".to_owned()];
        let script = vec![
            ("labelSelector=a%21%3Db&limit=500", 200, page("a", "next")),
            ("continue=next", 200, page("b", "")),
            ("resourceVersion=1", 200, broken.concat()),
            ("resourceVersion=7", 500, String::new()),
            ("resourceVersion=7", 200, event("DELETED", "a", "8")),
        ];
        let events = ["init", "list a", "list b", "done", "apply c", "error", "delete a"];
        assert_events(script, &events).await;
    }

    #[tokio::test]
    async fn an_expired_version_or_token_starts_a_new_list() {
        let expired = format!("{}\n", json!({"type": "ERROR", "object": {"code": 410}}));
        let too_new = expired.replace("410", "504");
        for (code, body) in [(200, expired), (200, too_new), (410, String::new())] {
            let script = vec![
                ("limit=500", 200, page("a", "")),
                ("resourceVersion=1", code, body),
                ("limit=500", 200, page("b", "next")),
                ("continue=next", 410, String::new()),
                ("limit=500", 200, page("c", "")),
            ];
            let events =
                ["init", "list a", "done", "error", "init", "list b", "error", "init", "list c"];
            assert_events(script, &events).await;
        }
    }
}
