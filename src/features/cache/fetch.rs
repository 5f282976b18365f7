//! One request to the upstream: what is sent, and what becomes of the response.
//!
//! A `Range` is sent as the client wrote it, so a response that cannot be stored costs no more than without the cache. If the range
//! turns out to be the whole body, it is stored; otherwise the whole is fetched in the background.

use std::sync::Arc;
use std::time::Duration;

use http::header::{
    ACCEPT_ENCODING, AUTHORIZATION, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, COOKIE, DATE,
    ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, LAST_MODIFIED,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use http_body::Body as _;
use pontoon_base::clock;
use pontoon_http::content::Content;
use pontoon_http::{Body, Failure, ProxyError, Request, Response, fields};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::entry::{self, Entry, Head, Label, Payload};
use crate::fill::{Fill, Storage, Unstored};
use crate::flights::{Progress, Registration};
use crate::key::{Digest, Key, Privacy};
use crate::origin::Origin;
use crate::policy::{Arrival, Freshness, Terms};
use crate::reader::{Reader, Source};
use crate::reason::{self, Reason};
use crate::resume::content_range;
use crate::status::Fetched;
use crate::store::Store;

/// The client whose request it is waits so long for more of a body with a length. A body without one may be a stream that pauses.
const OWN_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Without its client, a fetch waits so long for a response.
const ORPHANED_MAX: Duration = Duration::from_mins(1);

pub(crate) type Answer = (Result<Response, ProxyError>, Fetched);

pub(crate) struct Fetch {
    pub(crate) registration: Registration,
    pub(crate) key: Key,
    pub(crate) origin: Origin,
    /// What is stored, and may be confirmed or may replace an error.
    pub(crate) stored: Option<Arc<Entry>>,
}

/// A request with credentials that finds no entry probably gets a private response. So it fares as without a cache: it is not
/// edited, waits for no other, and ends with its client.
pub(crate) fn is_private(key: &Key, stored: Option<&Entry>) -> bool {
    key.has_credentials && stored.is_none()
}

impl Fetch {
    pub(crate) fn is_private(&self) -> bool {
        is_private(&self.key, self.stored.as_deref())
    }

    /// What is stored, if the present servers can confirm it.
    pub(crate) fn current(&self) -> Option<&Entry> {
        self.stored.as_deref().filter(|entry| !entry.head.label.is_superseded(&self.key))
    }

    pub(crate) async fn run(self) -> Answer {
        if let Some(entry) = self.ask_peers().await {
            return (Ok(self.adopt(&entry)), Fetched::FromPeer);
        }
        let ((request, revalidates), sent) = (self.request(), Instant::now());
        let result = self.origin.upstream.handle(request).await;
        let status = result.as_ref().map_or_else(ProxyError::status, Response::status).as_u16();
        let store = &self.registration.store;
        if let Some(response) = replace_error(store, self.stored.as_deref(), &self.origin, status) {
            self.publish(Progress::Failed(status));
            return (Ok(response), Fetched::Replaced(status));
        }
        let mut response = match result {
            Ok(response) if response.extensions().get::<Failure>().is_none() => response,
            failed => return (failed, self.fail(status)),
        };
        if !response.headers().contains_key(DATE)
            && let Ok(now) = HeaderValue::try_from(pontoon_http::date_text(clock::now().as_secs()))
        {
            response.headers_mut().insert(DATE, now);
        }
        if let Some(entry) = self.stored.as_ref().filter(|_| revalidates && status == 304) {
            return self.confirm(entry, response.into_parts().0.headers, sent);
        }
        let has_range = self.origin.has_range();
        if has_range && status == 206 {
            return self.receive_range(response, sent);
        }
        match self.terms(response.status(), response.headers(), sent) {
            // Any other status may be the response to the range, and not to the URL.
            Ok(terms) if !has_range || status == 200 => {
                let size = response.body().size_hint().exact();
                self.fill(response, size, &terms)
            }
            _ if is_error_status(status) => (Ok(response), self.fail(status)),
            Err(reason) if !has_range || status == 200 => self.pass(response, reason),
            Ok(_) | Err(_) => (Ok(response), Fetched::NotStored(reason::PARTIAL)),
        }
    }

    /// Runs it in a task, so that it goes on for those who wait when its own client leaves.
    pub(crate) fn detach(self) -> oneshot::Receiver<Answer> {
        let (mut sender, receiver) = oneshot::channel();
        #[expect(
            clippy::disallowed_methods,
            reason = "it stays on this core, and ends with its client or after `ORPHANED_MAX`"
        )]
        tokio::spawn(async move {
            let orphaned = async {
                sender.closed().await;
                tokio::time::sleep(ORPHANED_MAX).await;
            };
            let answer = tokio::select! {
                answer = Box::pin(self.run()) => answer,
                () = orphaned => return,
            };
            drop(sender.send(answer));
        });
        receiver
    }

    /// The request, and whether it carries the validators of the stored response.
    fn request(&self) -> (Request, bool) {
        let mut request = self.origin.request();
        let validators = [(ETAG, IF_NONE_MATCH), (LAST_MODIFIED, IF_MODIFIED_SINCE)]
            .map(|(own, condition)| Some((condition, self.current()?.head.field(&own)?.clone())));
        let revalidates = validators.iter().any(Option::is_some);
        // Where the response is not expected to be stored, the client's own conditions save the transfer.
        if revalidates || self.expects_to_store() {
            fields::remove(request.headers_mut(), |name| {
                [IF_MODIFIED_SINCE, IF_NONE_MATCH].contains(name)
            });
            request.headers_mut().extend(validators.into_iter().flatten());
        }
        (request, revalidates)
    }

    fn terms(
        &self,
        status: StatusCode,
        headers: &HeaderMap,
        sent: Instant,
    ) -> Result<Terms, Reason> {
        let (privacy, now) = (self.key.privacy, clock::now().as_secs());
        Arrival { status, headers, privacy, now, delay: sent.elapsed() }
            .terms(&self.registration.store.settings)
    }

    fn head(&self, status: StatusCode, headers: &HeaderMap, terms: &Terms) -> Arc<Head> {
        let request = self.origin.headers();
        let label = Label {
            url: self.key.url.clone(),
            id: self.key.id(&terms.vary, request),
            vary: terms.vary.clone().into(),
            audience: terms.audience,
            servers: self.key.servers.clone(),
            tags: entry::tags(headers),
            unpurged: self.registration.flight.purge.into(),
            is_personal: [COOKIE, AUTHORIZATION]
                .iter()
                .any(|name| terms.vary.contains(name) && request.contains_key(name)),
            is_reused: self.stored.is_some().into(),
        };
        let head = Arc::new(Head {
            label: Arc::new(label),
            status,
            fields: entry::stored_fields(headers, &terms.withheld),
            freshness: terms.freshness,
            arrived: Instant::now(),
            kept_before: Duration::ZERO,
        });
        self.announce(head.label.id);
        // Requests that each have to revalidate it would only queue behind one another.
        let is_stale = !head.is_within(terms.freshness.while_revalidating, head.arrived);
        self.registration.store.flights.lock().note(&self.key, is_stale.then_some(reason::EXPIRED));
        head
    }

    fn publish(&self, progress: Progress) {
        self.registration.flight.progress.send_replace(progress);
    }

    fn fail(&self, status: u16) -> Fetched {
        self.publish(Progress::Failed(status));
        Fetched::NotStored(reason::ERROR)
    }

    /// Passes on a response that is not stored. If the upstream has not seen the client's entity tag, it is compared here.
    fn pass(&self, response: Response, reason: Reason) -> Answer {
        let request = self.origin.headers();
        let is_unchanged = response.status() == StatusCode::OK
            && request.contains_key(IF_NONE_MATCH)
            && self.expects_to_store()
            && entry::is_unchanged(response.headers(), request);
        let response = if is_unchanged { entry::not_modified(response) } else { response };
        (Ok(response), self.unshare(reason))
    }

    fn expects_to_store(&self) -> bool {
        self.registration.flight.id.is_some() && !self.origin.has_range() && !self.is_private()
    }

    fn unshare(&self, reason: Reason) -> Fetched {
        let store = &self.registration.store;
        store.flights.lock().note(&self.key, Some(reason));
        // A response that is only for this user says nothing about the one for all.
        if let Some(stored) =
            self.stored.as_ref().filter(|_| self.key.privacy == Privacy::Anonymous)
        {
            store.discard(&stored.head.label);
        }
        Fetched::NotStored(reason)
    }

    fn adopt(&self, entry: &Arc<Entry>) -> Response {
        let store = &self.registration.store;
        store.keep(&self.registration.flight, entry);
        self.publish(Progress::Stored(entry.clone()));
        entry.respond(store, &self.origin, Instant::now())
    }

    /// Renews `stored` with the headers of a 304.
    fn confirm(&self, stored: &Entry, newer: HeaderMap, sent: Instant) -> Answer {
        let (store, old) = (&self.registration.store, &stored.head);
        let headers = old.updated(newer);
        let terms = match self.terms(old.status, &headers, sent).and_then(|new| old.restrict(new)) {
            Ok(terms) => terms,
            Err(reason) => {
                // Unlike a new response, a 304 speaks of the stored body, whoever has asked.
                if matches!(reason, reason::PRIVATE | reason::NO_STORE | reason::VARY) {
                    store.discard(&old.label);
                }
                return (Ok(self.respond_once(stored, &headers)), self.unshare(reason));
            }
        };
        let head = self.head(old.status, &headers, &terms);
        if head.label.id != old.label.id {
            store.discard(&old.label);
        }
        let mut response = self.adopt(&Arc::new(stored.renewed(head)));
        // These fields are only for this client.
        for (name, value) in headers.iter().filter(|(name, _)| terms.withheld.contains(name)) {
            response.headers_mut().append(name, value.clone());
        }
        (Ok(response), Fetched::Confirmed)
    }

    /// The stored body with headers that nobody else may get.
    fn respond_once(&self, stored: &Entry, headers: &HeaderMap) -> Response {
        let (old, now) = (&stored.head, Instant::now());
        let head = Head {
            label: old.label.clone(),
            status: old.status,
            fields: headers.iter().map(|(name, value)| (name.clone(), value.clone())).collect(),
            freshness: Freshness { age: 0, ..old.freshness },
            arrived: now,
            kept_before: Duration::ZERO,
        };
        Entry::new(Arc::new(head), stored.payload.clone()).respond(
            &self.registration.store,
            &self.origin,
            now,
        )
    }

    fn receive_range(self, response: Response, sent: Instant) -> Answer {
        let (store, partial) = (&self.registration.store, Fetched::NotStored(reason::PARTIAL));
        let Some((range, size)) = content_range(response.headers()) else {
            return (Ok(response), partial);
        };
        let terms = match self.terms(StatusCode::OK, response.headers(), sent) {
            Ok(_) if size > store.body_bytes_max() => {
                return (Ok(response), self.unshare(reason::TOO_LARGE));
            }
            Ok(terms) => terms,
            Err(reason) => return (Ok(response), self.unshare(reason)),
        };
        // With `If-Range`, a 206 may lack headers of the whole (RFC 9110, section 15.3.7).
        if range == (0..size) && !self.origin.headers().contains_key(IF_RANGE) {
            return self.fill(response, Some(size), &terms);
        }
        if terms.freshness.lifetime <= terms.freshness.age {
            store.flights.lock().note(&self.key, Some(reason::EXPIRED));
        } else if let Some(id) = self.registration.flight.id.filter(|_| !self.is_private()) {
            self.registration.flight.mark_partial();
            refresh(store, &self.key, id, &self.origin, self.stored.clone());
            self.publish(Progress::Superseded);
        }
        (Ok(response), partial)
    }

    fn is_compressible(&self, headers: &HeaderMap) -> bool {
        let media_type =
            headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let client = self
            .origin
            .exchange
            .original()
            .map_or(self.origin.headers(), |original| original.headers);
        ["text/", "javascript", "json", "xml", "wasm"].iter().any(|part| media_type.contains(part))
            && !headers.contains_key(CONTENT_ENCODING)
            && client.get(ACCEPT_ENCODING).is_some_and(|codings| codings != "identity")
    }

    /// `response` has the whole body, also if it is a 206.
    fn fill(self, response: Response, size: Option<u64>, terms: &Terms) -> Answer {
        let (store, fill) = (self.registration.store.clone(), Fill::new(size));
        let storage = match Storage::new(&store, &fill, self.is_compressible(response.headers())) {
            Ok(storage) => storage,
            Err(reason) => return self.pass(response, reason),
        };
        let (parts, body) = response.into_parts();
        let head = if parts.status == StatusCode::PARTIAL_CONTENT {
            let mut headers = parts.headers.clone();
            headers.remove(CONTENT_RANGE);
            self.head(StatusCode::OK, &headers, terms)
        } else {
            self.head(parts.status, &parts.headers, terms)
        };
        let conditional = head.respond(self.origin.headers(), head.arrived, size, Body::default);
        let own = if conditional.status() == StatusCode::NOT_MODIFIED && terms.withheld.is_empty() {
            conditional
        } else {
            let source =
                Source::Fill(fill.cursor(), size.map_or(Duration::MAX, |_| OWN_STALL_TIMEOUT));
            Response::from_parts(
                parts,
                Reader::new(&store, &self.origin, &head, size).whole_body(source),
            )
        };
        if size != Some(0) {
            self.publish(Progress::Arriving(head.clone(), fill.clone()));
        }
        let Self { registration, key, .. } = self;
        let keep = move |whole: Result<Payload, Unstored>| match whole {
            Ok(payload) => {
                let entry = Arc::new(Entry::new(head, payload));
                store.keep(&registration.flight, &entry);
                registration.flight.progress.send_replace(Progress::Stored(entry));
            }
            Err(Some(reason)) => store.flights.lock().note(&key, Some(reason)),
            Err(None) => {}
        };
        if size == Some(0) {
            keep(Ok(Payload::Memory(Content::Heap(Default::default()))));
            return (Ok(own.map(|_| Body::Empty)), Fetched::Stored);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "it stays on this core, and ends with the body, or when it stalls without clients"
        )]
        tokio::spawn(async move { fill.run(body, storage, keep).await });
        (Ok(own), Fetched::Stored)
    }
}

/// The statuses that `stale-if-error` applies to (RFC 5861, section 4).
pub(crate) fn is_error_status(status: u16) -> bool {
    matches!(status, 500 | 502..=504)
}

/// `stored` in the place of an error with `status`, if it allows that and was not purged during the fetch.
pub(crate) fn replace_error(
    store: &Arc<Store>,
    stored: Option<&Entry>,
    origin: &Origin,
    status: u16,
) -> Option<Response> {
    let (entry, now) = (stored.filter(|_| is_error_status(status))?, Instant::now());
    let is_usable = entry.head.is_within(entry.head.freshness.if_error, now)
        && !store.purges().cover(&entry.head.label);
    is_usable.then(|| entry.respond(store, origin, now))
}

/// Fetches the whole variant `id` in the background, unless that is in flight or `stored` was replaced since the lookup.
pub(crate) fn refresh(
    store: &Arc<Store>,
    key: &Key,
    id: Digest,
    origin: &Origin,
    stored: Option<Arc<Entry>>,
) {
    let mut flights = store.flights.lock();
    let is_replaced =
        store.find_anywhere(key, origin.headers(), Instant::now()).is_ok_and(|current| {
            stored.as_ref().is_none_or(|old| !Arc::ptr_eq(&old.head, &current.head))
        });
    if is_replaced || flights.joinable(key, &id, &store.purges(), false).is_some() {
        return;
    }
    let registration = flights.begin(store, key, Some(id), false);
    drop(flights);
    drop(Fetch { registration, key: key.clone(), origin: origin.background(), stored }.detach());
}
