//! One request to the upstream: what is sent, and what becomes of the response.

use std::sync::Arc;
use std::time::Duration;

use http::header::{
    CONTENT_LENGTH, DATE, ETAG, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, LAST_MODIFIED, RANGE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};
use http_body::Body as _;
use pontoon_base::clock;
use pontoon_http::content::Content;
use pontoon_http::{Body, EditedHeaders, Exchange, Failure, ProxyError, Request, Response};
use pontoon_middleware::Next;
use tokio::time::Instant;

use crate::entry::{self, Entry, Head, Label};
use crate::fill::{Fill, Unstored};
use crate::flights::{Progress, Registration};
use crate::key::Key;
use crate::policy::{Arrival, Terms};
use crate::reason::{self, Reason};
use crate::status::Fetched;
use crate::store::Store;

pub(crate) type Answer = (Result<Response, ProxyError>, Fetched);

/// A request without a body, which can be sent more than once.
pub(crate) struct Asked {
    pub(crate) head: Box<Parts>,
    pub(crate) exchange: Arc<Exchange>,
}

impl Asked {
    pub(crate) fn of(request: Request) -> Self {
        let (head, _, exchange) = request.into_parts();
        Self { head, exchange }
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    pub(crate) fn request(&self) -> Request {
        Request::new(self.head.clone(), Body::Empty, self.exchange.clone())
    }
}

pub(crate) struct Fetch {
    pub(crate) registration: Registration,
    pub(crate) key: Key,
    /// As the client sent it.
    pub(crate) asked: Asked,
    /// What is stored, and may be confirmed or may replace an error.
    pub(crate) stored: Option<Arc<Entry>>,
}

/// What a request has passed before the cache.
struct Before {
    router: Option<Arc<str>>,
    edited: EditedHeaders,
    sent: Instant,
}

impl Fetch {
    /// `send` runs what is behind the cache.
    pub(crate) async fn run<F: Future<Output = Result<Response, ProxyError>>>(
        self,
        send: impl FnOnce(Request) -> F,
    ) -> Answer {
        if let Some(entry) = self.ask_peers().await {
            return self.adopt(&entry, Fetched::FromPeer);
        }
        let (mut request, revalidates) = self.request();
        let exchange = &self.asked.exchange;
        let before = Before {
            router: exchange.record().router.clone(),
            edited: request.extensions_mut().get_or_insert_default::<EditedHeaders>().clone(),
            sent: Instant::now(),
        };
        let result = send(request).await;
        let status = result.as_ref().map_or_else(ProxyError::status, Response::status);
        let is_error = is_error_status(status.as_u16());
        let passed = self.check_route(&before);
        if is_error
            && passed.is_ok()
            && let Some(response) = self
                .stored
                .as_ref()
                .and_then(|entry| replace_error(&self.registration.store, entry, &self.asked.head))
        {
            self.publish(Progress::Failed(status.as_u16()));
            return (Ok(response), Fetched::Replaced(status.as_u16()));
        }
        let mut response = match result {
            Ok(response) => response,
            Err(error) => return (Err(error), self.fail(status)),
        };
        let is_own = response.extensions().get::<Failure>().is_some();
        if !response.headers().contains_key(DATE)
            && let Ok(now) = HeaderValue::try_from(pontoon_http::date_text(clock::now().as_secs()))
        {
            response.headers_mut().insert(DATE, now);
        }
        let confirmed =
            self.stored.clone().filter(|_| revalidates && status == StatusCode::NOT_MODIFIED);
        if let Some(entry) = &confirmed {
            *response.headers_mut() = entry.head.updated(std::mem::take(response.headers_mut()));
            response.headers_mut().insert(CONTENT_LENGTH, entry.size().into());
            (*response.status_mut(), *response.body_mut()) = (entry.head.status, entry.body());
        }
        match (
            passed.and_then(|()| {
                if is_own { Err(reason::ERROR) } else { self.terms(&response, &before) }
            }),
            confirmed,
        ) {
            (Err(_), _) if is_error || is_own => (Ok(response), self.fail(status)),
            (Err(reason), _) => (Ok(response), self.unshare(reason)),
            (Ok(terms), Some(entry)) => {
                let head = self.head(&response, &terms);
                self.confirm(
                    &Arc::new(Entry { head, content: entry.content.clone() }),
                    &response,
                    &terms,
                )
            }
            (Ok(terms), None) => self.fill(response, &terms),
        }
    }

    /// The request for the whole response, and whether it carries the validators of the stored one.
    fn request(&self) -> (Request, bool) {
        let mut request = self.asked.request();
        let validators =
            [(ETAG, IF_NONE_MATCH), (LAST_MODIFIED, IF_MODIFIED_SINCE)].map(|(own, condition)| {
                Some((condition, self.stored.as_ref()?.head.field(&own)?.clone()))
            });
        let revalidates = validators.iter().any(Option::is_some);
        // Where the response is not expected to be stored, the client's own conditions save the transfer.
        if revalidates || self.registration.flight.id.is_some() {
            pontoon_http::fields::remove(request.headers_mut(), |name| {
                [IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE, RANGE].contains(name)
            });
            request.headers_mut().extend(validators.into_iter().flatten());
            request.set_method(Method::GET);
        }
        (request, revalidates)
    }

    /// A child router may have been chosen by anything, such as the client's address.
    fn check_route(&self, before: &Before) -> Result<(), Reason> {
        let exchange = &self.asked.exchange;
        if exchange.record().router != before.router { Err(reason::CHILD_ROUTER) } else { Ok(()) }
    }

    fn terms(&self, response: &Response, before: &Before) -> Result<Terms, Reason> {
        let arrival = Arrival {
            status: response.status(),
            headers: response.headers(),
            privacy: self.key.privacy,
            now: clock::now().as_secs(),
            delay: before.sent.elapsed(),
        };
        let terms = arrival.terms(&self.registration.store.settings)?;
        let is_edited = |edited: HeaderMap| {
            terms.vary.iter().any(|name| edited.get_all(name) != self.asked.headers().get_all(name))
        };
        if before.edited.latest().is_some_and(is_edited) { Err(reason::VARY) } else { Ok(terms) }
    }

    fn head(&self, response: &Response, terms: &Terms) -> Arc<Head> {
        let label = Label {
            url: self.key.url.clone(),
            id: self.key.id(&terms.vary, self.asked.headers()),
            vary: terms.vary.clone().into(),
            audience: terms.audience,
            tags: entry::tags(response.headers()),
            unpurged: self.registration.flight.purge.into(),
        };
        let head = Arc::new(Head {
            label: Arc::new(label),
            status: response.status(),
            fields: entry::stored_fields(response.headers(), &terms.withheld),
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

    fn fail(&self, status: StatusCode) -> Fetched {
        self.publish(Progress::Failed(status.as_u16()));
        Fetched::NotStored(reason::ERROR)
    }

    fn unshare(&self, reason: Reason) -> Fetched {
        let store = &self.registration.store;
        store.flights.lock().note(&self.key, Some(reason));
        // A response that is only for this user says nothing about the one for all.
        if let Some(stored) =
            self.stored.as_ref().filter(|_| self.key.privacy == crate::key::Privacy::Anonymous)
        {
            store.discard(&stored.head.label);
        }
        Fetched::NotStored(reason)
    }

    fn adopt(&self, entry: &Arc<Entry>, fetched: Fetched) -> Answer {
        self.registration.store.keep(&self.registration.flight, entry);
        self.publish(Progress::Stored(entry.clone()));
        (Ok(entry.respond(&self.asked.head, Instant::now())), fetched)
    }

    /// `response` has the fields that are only for this client.
    fn confirm(&self, entry: &Arc<Entry>, response: &Response, terms: &Terms) -> Answer {
        let (mut result, fetched) = self.adopt(entry, Fetched::Confirmed);
        if let Ok(own) = &mut result {
            for name in &terms.withheld {
                own.headers_mut().extend(
                    response
                        .headers()
                        .get_all(name)
                        .iter()
                        .map(|value| (name.clone(), value.clone())),
                );
            }
        }
        (result, fetched)
    }

    fn fill(self, response: Response, terms: &Terms) -> Answer {
        let (store, size) = (self.registration.store.clone(), response.body().size_hint().exact());
        let bytes_max = store.settings.body_bytes_max;
        let Some(lease) = store
            .budget
            .lease(size.unwrap_or(0).min(bytes_max))
            .filter(|_| size.is_none_or(|size| size <= bytes_max))
        else {
            let reason = if size.is_some_and(|size| size > bytes_max) {
                reason::TOO_LARGE
            } else {
                reason::NO_ROOM
            };
            return (Ok(response), self.unshare(reason));
        };
        let (head, fill) = (self.head(&response, terms), Fill::new(size));
        let reader = fill.reader().unwrap_or_default();
        self.publish(Progress::Arriving(head.clone(), fill.clone()));
        let (parts, body) = response.into_parts();
        let conditional = head.respond(self.asked.headers(), head.arrived, size, Body::default);
        let is_unchanged =
            conditional.status() == StatusCode::NOT_MODIFIED && terms.withheld.is_empty();
        let own = if is_unchanged { conditional } else { Response::from_parts(parts, reader) };
        let Self { registration, key, .. } = self;
        let keep = move |whole: Result<Content, Unstored>| match whole {
            Ok(content) => {
                let entry = Arc::new(Entry { head, content });
                store.keep(&registration.flight, &entry);
                registration.flight.progress.send_replace(Progress::Stored(entry));
            }
            Err(Some(reason)) => store.flights.lock().note(&key, Some(reason)),
            Err(None) => {}
        };
        if size == Some(0) {
            keep(Ok(lease.hold(&[])));
            return (Ok(own.map(|_| Body::Empty)), Fetched::Stored);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "it stays on this core, and ends with the body or after `IDLE_MAX`"
        )]
        tokio::spawn(async move { fill.run(body, lease, bytes_max, keep).await });
        (Ok(own), Fetched::Stored)
    }
}

/// The statuses that `stale-if-error` applies to (RFC 5861, section 4).
pub(crate) fn is_error_status(status: u16) -> bool {
    matches!(status, 500 | 502..=504)
}

/// A stale response in the place of an error, if it allows that (RFC 5861, section 4) and was not purged during the fetch.
pub(crate) fn replace_error(store: &Store, entry: &Entry, request: &Parts) -> Option<Response> {
    let now = Instant::now();
    let is_usable = entry.head.is_within(entry.head.freshness.if_error, now)
        && !store.purges().cover(&entry.head.label);
    is_usable.then(|| entry.respond(request, now))
}

/// Runs `fetch` in a task, so that it goes on for those who wait when its own client leaves.
pub(crate) fn detach(fetch: Fetch, next: Next<'_>) -> tokio::sync::oneshot::Receiver<Answer> {
    /// Without its client, a fetch waits so long for a response.
    const ORPHANED_MAX: Duration = Duration::from_mins(1);
    let (chain, (mut sender, receiver)) = (next.detached(), tokio::sync::oneshot::channel());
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
            answer = Box::pin(fetch.run(|request| pontoon_http::Handler::handle(&chain, request))) => answer,
            () = orphaned => return,
        };
        drop(sender.send(answer));
    });
    receiver
}
