//! How a GET or HEAD request is served: from a stored response, from a fetch that it joins, or by a fetch of its own.

use std::sync::Arc;

use http::{HeaderName, Method, StatusCode};
use pontoon_http::{ProxyError, Request, Response, SharedHandler};
use pontoon_middleware::{because, status_response};
use tokio::time::{Instant, timeout_at};

use crate::directives::Directives;
use crate::entry::{Entry, Head};
use crate::fetch::{self, Answer, Fetch};
use crate::fill::{Fill, STALL_TIMEOUT};
use crate::flights::{Flight, Progress, WAIT_MAX};
use crate::key::Key;
use crate::options::Settings;
use crate::origin::Origin;
use crate::reader::{Reader, Source};
use crate::reason;
use crate::status::{Fetched, Miss, Outcome};
use crate::store::Store;

/// Fetches that one request waits for: the first may only tell what the response varies by. A range doubles that.
const JOINS_MAX: usize = 2;

pub(crate) type Served = (Result<Response, ProxyError>, Outcome);

/// Serves a request that memory has no fresh response for.
pub(crate) async fn serve(
    store: &Arc<Store>,
    key: Key,
    directives: Directives,
    request: Request,
    upstream: SharedHandler,
) -> Served {
    Lookup { store, key, directives, origin: Origin::new(request, upstream) }.run().await
}

pub(crate) fn is_acceptable(
    head: &Head,
    key: &Key,
    directives: &Directives,
    settings: &Settings,
    now: Instant,
) -> bool {
    let staleness = directives.max_stale.filter(|_| head.freshness.may_be_stale).unwrap_or(0);
    head.is_within(staleness.min(settings.max_stale), now)
        && directives.accepts(head, now)
        && !head.label.is_superseded(key)
}

struct Lookup<'a> {
    store: &'a Arc<Store>,
    key: Key,
    directives: Directives,
    origin: Origin,
}

/// What came of waiting for another request's fetch.
enum Joined {
    Served(Response, Fetched),
    /// Its response was for other values of these headers.
    Varies(Box<[HeaderName]>),
    /// Another fetch has taken its place.
    Superseded,
    /// It is far from the range that this request needs.
    Behind,
    Alone,
}

impl Lookup<'_> {
    async fn run(self) -> Served {
        let (store, headers) = (self.store, self.origin.headers());
        if let Some(disk) = &store.caches.disk
            && store.find(&self.key, headers, Instant::now()).is_err()
        {
            disk.load(store, &self.key, headers).await;
        }
        let now = Instant::now();
        let (miss, stored) = match store.find_anywhere(&self.key, headers, now) {
            Ok(entry)
                if is_acceptable(
                    &entry.head,
                    &self.key,
                    &self.directives,
                    &store.settings,
                    now,
                ) =>
            {
                return self.hit(&entry, now);
            }
            Ok(entry) if self.accepts_while_revalidating(&entry.head, now) => {
                let id = self.key.id(&self.known_vary(), headers);
                fetch::refresh(store, &self.key, id, &self.origin, Some(entry.clone()));
                return self.hit(&entry, now);
            }
            Ok(entry) => {
                let is_fresh =
                    entry.head.ttl(now) > 0 && !entry.head.label.is_superseded(&self.key);
                (if is_fresh { Miss::Request } else { Miss::Stale }, Some(entry))
            }
            Err(miss) => (miss, None),
        };
        if self.directives.only_if_cached {
            let response = status_response(StatusCode::GATEWAY_TIMEOUT);
            return (Ok(because("the response is not in the cache", response)), Outcome::Absent);
        }
        let (result, fetched) = if self.origin.head.method == Method::HEAD {
            self.forward(stored.as_deref()).await
        } else {
            self.fetch(stored).await
        };
        (result, Outcome::Miss(miss, fetched))
    }

    fn hit(&self, entry: &Entry, now: Instant) -> Served {
        (Ok(entry.respond(self.store, &self.origin, now)), Outcome::Hit(entry.head.ttl(now)))
    }

    fn accepts_while_revalidating(&self, head: &Head, now: Instant) -> bool {
        head.is_within(head.freshness.while_revalidating, now)
            && self.directives.accepts(head, now)
            && !head.label.is_superseded(&self.key)
    }

    /// What the stored responses for the URL vary by.
    fn known_vary(&self) -> Box<[HeaderName]> {
        let known = self.store.heads(&self.key.url).first().map(|head| head.label.vary.clone());
        known.unwrap_or_else(|| self.store.settings.vary.clone().into())
    }

    async fn fetch(self, stored: Option<Arc<Entry>>) -> Answer {
        let (store, key, is_partial) = (self.store, &self.key, self.origin.is_partial());
        let is_reload = self.directives.no_cache || self.directives.max_age == Some(0);
        let is_private = fetch::is_private(key, stored.as_deref());
        let (mut vary, deadline) = (self.known_vary(), Instant::now() + WAIT_MAX);
        let mut joins_left = if is_partial { 2 * JOINS_MAX } else { JOINS_MAX };
        let registration = loop {
            let id = key.id(&vary, self.origin.headers());
            let flight = {
                let mut flights = store.flights.lock();
                if joins_left == 0 || flights.unshared(&key.url, key.privacy).is_some() {
                    break flights.begin(store, key, None, is_partial);
                }
                // A fetch may have ended since the lookup.
                let now = Instant::now();
                if let Ok(entry) = store.find_anywhere(key, self.origin.headers(), now)
                    && is_acceptable(&entry.head, &self.key, &self.directives, &store.settings, now)
                {
                    drop(flights);
                    return (Ok(entry.respond(store, &self.origin, now)), Fetched::Collapsed);
                }
                match flights.joinable(key, &id, &store.purges(), is_partial) {
                    Some(flight) if !(is_reload || is_private && flight.is_pending()) => flight,
                    Some(_) => break flights.begin(store, key, None, is_partial),
                    None => break flights.begin(store, key, Some(id), is_partial),
                }
            };
            joins_left -= 1;
            match self.join(&flight, stored.as_deref(), deadline).await {
                Joined::Served(response, fetched) => return (Ok(response), fetched),
                Joined::Varies(names) => vary = names,
                Joined::Superseded => {}
                Joined::Behind => return self.forward(stored.as_deref()).await,
                Joined::Alone => joins_left = 0,
            }
        };
        let is_shared = registration.flight.id.is_some() && !is_private;
        let fetch = Fetch { registration, key: self.key, origin: self.origin, stored };
        if !is_shared {
            return Box::pin(fetch.run()).await;
        }
        fetch.detach().await.unwrap_or_else(|_closed| {
            let error = ProxyError::Internal("the cache's fetch has ended".to_owned());
            (Err(error), Fetched::NotStored(reason::ERROR))
        })
    }

    /// Takes another request's response only if this request could have had it from the store.
    async fn join(&self, flight: &Flight, stored: Option<&Entry>, deadline: Instant) -> Joined {
        let mut receiver = flight.progress.subscribe();
        let settled = receiver.wait_for(|progress| !matches!(progress, Progress::Pending));
        drop(timeout_at(deadline, settled).await);
        let progress = flight.progress.borrow().clone();
        match progress {
            Progress::Arriving(head, fill) => match self.refusal(flight, &head) {
                Some(refusal) => refusal,
                None => self.follow(&head, &fill).await,
            },
            Progress::Stored(entry) => self.refusal(flight, &entry.head).unwrap_or_else(|| {
                Joined::Served(
                    entry.respond(self.store, &self.origin, Instant::now()),
                    Fetched::Collapsed,
                )
            }),
            Progress::Failed(status) => {
                fetch::replace_error(self.store, stored, &self.origin, status)
                    .map_or(Joined::Alone, |response| {
                        Joined::Served(response, Fetched::Replaced(status))
                    })
            }
            Progress::Superseded => Joined::Superseded,
            Progress::Pending | Progress::Unshared => Joined::Alone,
        }
    }

    /// `None` if this request may get the response of `flight`.
    fn refusal(&self, flight: &Flight, head: &Head) -> Option<Joined> {
        if !self.accepts_while_revalidating(head, Instant::now()) {
            return Some(Joined::Alone);
        }
        let is_usable = head.label.fits(&self.key, self.origin.headers())
            && !flight.is_spoiled()
            && !self.store.purges().cover(&head.label);
        (!is_usable).then(|| Joined::Varies(head.label.vary.clone()))
    }

    async fn follow(&self, head: &Arc<Head>, fill: &Arc<Fill>) -> Joined {
        let cursor = fill.cursor();
        // Ranges need the size. Until it is known, only `bytes=0-` is as well served by a 200.
        let needs_size = fill.size.is_none() && self.origin.is_partial();
        if needs_size && !fill.reaches(u64::MAX).await {
            return Joined::Behind;
        }
        let size = if needs_size { fill.known_size() } else { fill.size };
        let reader = Reader::new(self.store, &self.origin, head, size);
        let farthest = reader.ranges().into_iter().flatten().map(|range| range.start).max();
        if !fill.reaches(farthest.unwrap_or(0)).await {
            return Joined::Behind;
        }
        if !fill.is_open() {
            return Joined::Alone;
        }
        Joined::Served(
            reader.respond(Source::Fill(cursor, STALL_TIMEOUT), Instant::now()),
            Fetched::Collapsed,
        )
    }

    /// Sends the request as it is, and stores nothing.
    async fn forward(&self, stored: Option<&Entry>) -> Answer {
        let result = self.origin.send().await;
        let status = result.as_ref().map_or_else(ProxyError::status, Response::status).as_u16();
        match fetch::replace_error(self.store, stored, &self.origin, status) {
            Some(response) => (Ok(response), Fetched::Replaced(status)),
            None => (result, Fetched::NotStored(reason::PARTIAL)),
        }
    }
}
