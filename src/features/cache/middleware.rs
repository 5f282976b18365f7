//! The path of a request through the cache: bypass, hit, a fetch that it joins, or a fetch of its own.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http::header::{
    CONTENT_LOCATION, CONTENT_RANGE, IF_MATCH, IF_UNMODIFIED_SINCE, LOCATION, RANGE, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, StatusCode, Uri};
use http_body::Body as _;
use pontoon_base::clock;
use pontoon_http::{Body, Exchange, ProxyError, Request, Response, SuppressInterim};
use pontoon_middleware::{Middleware, Next, because, status_response};
use pontoon_peers::lag::Lag;
use tokio::time::{Instant, timeout};

use crate::directives::Directives;
use crate::entry::{Entry, Head};
use crate::fetch::{self, Answer, Asked, Fetch};
use crate::flights::{Flight, Progress, WAIT_MAX};
use crate::key::{self, Key};
use crate::options::Settings;
use crate::policy::Arrival;
use crate::reason::{self, Reason};
use crate::status::{Fetched, Miss, Outcome};
use crate::store::Store;

/// Fetches that one request waits for: the first may only tell what the response varies by.
const JOINS_MAX: usize = 2;
/// After a restart, a short wait saves the upstream all the requests that the disk can serve.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct Cache(pub(crate) Arc<Store>);

type Served = (Result<Response, ProxyError>, Outcome);

#[async_trait]
impl Middleware for Cache {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let (store, mut now) = (&self.0, Instant::now());
        if let Some(node) = store
            .node()
            .filter(|node| store.caches.disk.is_some() && node.lag(now) == Lag::CatchingUp)
        {
            Box::pin(node.is_current(CATCH_UP_WAIT)).await;
            now = Instant::now();
        }
        let said = if store.settings.obeys_clients {
            Directives::of_request(request.headers())
        } else {
            Directives::default()
        };
        let (result, outcome) = if let Some(reason) =
            self.reason_to_bypass(&mut request, &said, next, now)
        {
            (Box::pin(self.bypass(request, next)).await, Outcome::Bypass(reason))
        } else {
            let key = Key::of(&request, &store.settings.digest);
            match store.find(&key, request.headers(), now) {
                Ok(entry) if is_acceptable(&entry.head, &said, &store.settings, now) => {
                    hit(&entry, request.parts_mut().0, now)
                }
                _ => {
                    Box::pin(Lookup { store, key, said, request: Asked::of(request), next }.run())
                        .await
                }
            }
        };
        if let Some(count) = store.counts.local().get_mut(outcome.result()) {
            *count += 1;
        }
        result.map(|mut response| {
            if store.settings.shows_status {
                outcome.show(&mut response);
            }
            response
        })
    }
}

impl Cache {
    fn reason_to_bypass(
        &self,
        request: &mut Request,
        said: &Directives,
        next: Next<'_>,
        now: Instant,
    ) -> Option<Reason> {
        let (store, (parts, body, _)) = (&self.0, request.parts_mut());
        let target = parts.uri.path_and_query().map_or("/", |target| target.as_str());
        if next.has_guard() {
            *store.misplaced.lock() = Some(now);
            return Some(reason::GUARD);
        }
        bypasses(&parts.method, target, &parts.headers, &store.settings)
            .or_else(|| (!body.is_end_stream()).then_some(reason::REQUEST_BODY))
            .or_else(|| said.no_store.then_some(reason::REQUEST_NO_STORE))
            .or_else(|| {
                store
                    .node()
                    .is_some_and(|node| node.lag(now) != Lag::None)
                    .then_some(reason::BEHIND)
            })
    }

    /// A successful unsafe request invalidates its URL, and those of its origin that the response names (RFC 9111, section 4.4).
    async fn bypass(&self, request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        if request.method().is_safe() {
            return next.run(request).await;
        }
        let (host, prefix) =
            (request.host().unwrap_or_default().to_owned(), request.stripped_prefix().into_owned());
        let own = key::url(
            &host,
            &prefix,
            request.uri().path_and_query().map_or("/", |target| target.as_str()),
        );
        let response = next.run(request).await?;
        if response.status().is_success() || response.status().is_redirection() {
            let named = [LOCATION, CONTENT_LOCATION].into_iter().filter_map(|name| {
                let uri = Uri::try_from(response.headers().get(name)?.as_bytes()).ok()?;
                let is_ours = uri
                    .authority()
                    .is_none_or(|authority| authority.as_str().eq_ignore_ascii_case(&host));
                Some(key::url(&host, "", uri.path_and_query().filter(|_| is_ours)?.as_str()))
            });
            for url in named.chain([own]).map(Arc::from) {
                self.0.invalidate(&url);
                self.0.caches.tell_peers(&self.0.name, url);
            }
        }
        Ok(response)
    }
}

/// What the head of a request rules out.
pub(crate) fn bypasses(
    method: &Method,
    target: &str,
    headers: &HeaderMap,
    settings: &Settings,
) -> Option<Reason> {
    if method != Method::GET && method != Method::HEAD {
        Some(reason::METHOD)
    } else if headers.contains_key(UPGRADE) {
        Some(reason::STREAM)
    } else if headers.contains_key(IF_MATCH) || headers.contains_key(IF_UNMODIFIED_SINCE) {
        Some(reason::PRECONDITION)
    } else {
        settings
            .excluded_paths
            .iter()
            .any(|pattern| pattern.is_match(target))
            .then_some(reason::EXCLUDED)
    }
}

/// Whether the client's directives allow this response at all.
fn is_wanted(head: &Head, said: &Directives, now: Instant) -> bool {
    !said.no_cache
        && said.max_age.is_none_or(|max| max > 0 && head.age(now) <= max)
        && said.min_fresh.is_none_or(|min| head.ttl(now) >= min.cast_signed())
}

fn is_acceptable(head: &Head, said: &Directives, settings: &Settings, now: Instant) -> bool {
    let staleness =
        said.max_stale.filter(|_| head.freshness.may_be_stale).unwrap_or(0).min(settings.max_stale);
    head.is_within(staleness, now) && is_wanted(head, said, now)
}

fn hit(entry: &Entry, request: &Parts, now: Instant) -> Served {
    (Ok(entry.respond(request, now)), Outcome::Hit(entry.head.ttl(now)))
}

/// A request that memory has no fresh response for.
struct Lookup<'a> {
    store: &'a Arc<Store>,
    key: Key,
    said: Directives,
    request: Asked,
    next: Next<'a>,
}

/// What came of waiting for another request's fetch.
enum Joined {
    Served(Response, Fetched),
    /// Its response was for other values of these headers.
    Varies(Box<[HeaderName]>),
    Alone,
}

impl Lookup<'_> {
    async fn run(self) -> Served {
        let (store, headers) = (self.store, self.request.headers());
        if let Some(disk) = store
            .caches
            .disk
            .as_ref()
            .filter(|_| store.find(&self.key, headers, Instant::now()).is_err())
        {
            disk.load(store, &self.key, headers).await;
        }
        let now = Instant::now();
        let found = store.find(&self.key, headers, now);
        let (miss, stored) = match found {
            Ok(entry) if is_acceptable(&entry.head, &self.said, &store.settings, now) => {
                return hit(&entry, &self.request.head, now);
            }
            Ok(entry)
                if entry.head.is_within(entry.head.freshness.while_revalidating, now)
                    && is_wanted(&entry.head, &self.said, now) =>
            {
                self.refresh(Some(entry.clone()));
                return hit(&entry, &self.request.head, now);
            }
            Ok(entry) => {
                (if entry.head.ttl(now) > 0 { Miss::Request } else { Miss::Stale }, Some(entry))
            }
            Err(miss) => (miss, None),
        };
        if self.said.only_if_cached {
            return (
                Ok(because(
                    "the response is not in the cache",
                    status_response(StatusCode::GATEWAY_TIMEOUT),
                )),
                Outcome::Absent,
            );
        }
        let is_partial = self.request.head.method == Method::HEAD || headers.contains_key(RANGE);
        let (result, fetched) =
            if is_partial { self.forward_partial(stored).await } else { self.fetch(stored).await };
        (result, Outcome::Miss(miss, fetched))
    }

    /// What the stored responses for the URL vary by.
    fn known_vary(&self) -> Box<[HeaderName]> {
        let variants = self.store.entries.variants(&self.key.url);
        let known = variants.and_then(|all| Some(all.first()?.head.label.vary.clone()));
        known.unwrap_or_else(|| self.store.settings.vary.clone().into())
    }

    fn is_purged(&self, flight: &Flight) -> bool {
        let purges = self.store.purges();
        match &*flight.progress.borrow() {
            Progress::Arriving(head, _) => purges.cover(&head.label),
            Progress::Stored(entry) => purges.cover(&entry.head.label),
            // Its tags are not known yet: a waiting request checks again.
            Progress::Pending | Progress::Failed(_) | Progress::Unshared => false,
        }
    }

    async fn fetch(self, stored: Option<Arc<Entry>>) -> Answer {
        let (store, mut vary, mut joins) = (self.store, self.known_vary(), 0);
        let registration = loop {
            let id = self.key.id(&vary, self.request.headers());
            let flight = {
                let mut flights = store.flights.lock();
                if joins == JOINS_MAX || flights.unshared(&self.key.url, self.key.privacy).is_some()
                {
                    break flights.begin(store, &self.key, None);
                }
                // A fetch may have ended since the lookup.
                let now = Instant::now();
                if let Ok(entry) = store.find(&self.key, self.request.headers(), now)
                    && is_acceptable(&entry.head, &self.said, &store.settings, now)
                {
                    return (Ok(entry.respond(&self.request.head, now)), Fetched::Collapsed);
                }
                let insists = self.said.no_cache || self.said.max_age == Some(0);
                match flights.joinable(&self.key, &id, |flight| self.is_purged(flight)) {
                    Some(flight) if !insists => flight,
                    Some(_) => break flights.begin(store, &self.key, None),
                    None => break flights.begin(store, &self.key, Some(id)),
                }
            };
            joins += 1;
            match self.join(&flight, stored.as_deref()).await {
                Joined::Served(response, fetched) => return (Ok(response), fetched),
                Joined::Varies(names) => vary = names,
                Joined::Alone => joins = JOINS_MAX,
            }
        };
        let (is_shared, next) = (registration.flight.id.is_some(), self.next);
        let fetch = Fetch { registration, key: self.key, asked: self.request, stored };
        if !is_shared {
            return Box::pin(fetch.run(|request| next.run(request))).await;
        }
        let lost = |_closed| {
            (
                Err(ProxyError::Internal("the cache's fetch has ended".to_owned())),
                Fetched::NotStored(reason::ERROR),
            )
        };
        fetch::detach(fetch, next).await.unwrap_or_else(lost)
    }

    /// Takes another request's response only if this request could have had it from the store.
    async fn join(&self, flight: &Flight, stored: Option<&Entry>) -> Joined {
        let mut progress = flight.progress.subscribe();
        let settled =
            timeout(WAIT_MAX, progress.wait_for(|progress| !matches!(progress, Progress::Pending)))
                .await;
        let Some(progress) = settled.ok().and_then(|settled| Some(settled.ok()?.clone())) else {
            return Joined::Alone;
        };
        let (headers, now) = (self.request.headers(), Instant::now());
        let head = match &progress {
            Progress::Arriving(head, _) => head,
            Progress::Stored(entry) => &entry.head,
            Progress::Failed(status) => {
                let response = self.stale_for_error(stored, *status);
                return response.map_or(Joined::Alone, |response| {
                    Joined::Served(response, Fetched::Replaced(*status))
                });
            }
            Progress::Pending | Progress::Unshared => return Joined::Alone,
        };
        if !head.is_within(head.freshness.while_revalidating, now)
            || !is_wanted(head, &self.said, now)
        {
            return Joined::Alone;
        }
        if !head.label.fits(&self.key, headers)
            || flight.is_spoiled()
            || self.store.purges().cover(&head.label)
        {
            return Joined::Varies(head.label.vary.clone());
        }
        let response = match &progress {
            Progress::Arriving(_, fill) => {
                fill.reader().map(|body| head.respond(headers, now, fill.size, || body))
            }
            Progress::Stored(entry) => Some(entry.respond(&self.request.head, now)),
            Progress::Pending | Progress::Failed(_) | Progress::Unshared => None,
        };
        response.map_or(Joined::Alone, |response| Joined::Served(response, Fetched::Collapsed))
    }

    /// The stored response, if it may replace an error with `status`.
    fn stale_for_error(&self, stored: Option<&Entry>, status: u16) -> Option<Response> {
        let entry = stored.filter(|_| fetch::is_error_status(status))?;
        fetch::replace_error(self.store, entry, &self.request.head)
    }

    /// Fetches the whole response in the background, unless that is in flight or `stored` was replaced since the lookup.
    fn refresh(&self, stored: Option<Arc<Entry>>) {
        let id = self.key.id(&self.known_vary(), self.request.headers());
        let mut flights = self.store.flights.lock();
        let current = self.store.find(&self.key, self.request.headers(), Instant::now());
        let is_replaced = current
            .is_ok_and(|current| stored.as_ref().is_none_or(|old| !Arc::ptr_eq(old, &current)));
        if is_replaced
            || flights.joinable(&self.key, &id, |flight| self.is_purged(flight)).is_some()
        {
            return;
        }
        let registration = flights.begin(self.store, &self.key, Some(id));
        drop(flights);
        // With an exchange of its own, it does not show in the client's log line.
        let (parts, _, client) = self.request.request().with_body(Body::Empty).into_parts();
        let exchange = Exchange::new(client.connection.clone(), Instant::now());
        exchange.name_client(client.client());
        exchange.record().router.clone_from(&client.record().router);
        let mut asked = Asked { head: parts, exchange: Arc::new(exchange) };
        asked.head.extensions.insert(SuppressInterim);
        drop(fetch::detach(
            Fetch { registration, key: self.key.clone(), asked, stored },
            self.next,
        ));
    }

    /// HEAD and ranges go to the upstream as they are. If the whole response could be stored, it is fetched as well.
    async fn forward_partial(self, stored: Option<Arc<Entry>>) -> Answer {
        let result = self.next.run(self.request.request()).await;
        let status = result.as_ref().map_or_else(ProxyError::status, Response::status).as_u16();
        if let Some(response) = self.stale_for_error(stored.as_deref(), status) {
            return (Ok(response), Fetched::Replaced(status));
        }
        if let Ok(response) = &result
            && self.request.head.method == Method::GET
            && self.is_worth_fetching(response)
        {
            self.refresh(stored);
        }
        (result, Fetched::NotStored(reason::PARTIAL))
    }

    fn is_worth_fetching(&self, part: &Response) -> bool {
        let total = || {
            part.headers()
                .get(CONTENT_RANGE)?
                .to_str()
                .ok()?
                .rsplit('/')
                .next()?
                .parse::<u64>()
                .ok()
        };
        let size = match part.status() {
            StatusCode::PARTIAL_CONTENT => total(),
            StatusCode::OK => part.body().size_hint().exact(),
            _ => None,
        };
        let (settings, privacy) = (&self.store.settings, self.key.privacy);
        let arrival = Arrival {
            status: StatusCode::OK,
            headers: part.headers(),
            privacy,
            now: clock::now().as_secs(),
            delay: Duration::ZERO,
        };
        size.is_some_and(|size| size <= settings.body_bytes_max)
            && arrival
                .terms(settings)
                .is_ok_and(|terms| terms.freshness.lifetime > terms.freshness.age)
            && self.store.flights.lock().unshared(&self.key.url, privacy).is_none()
    }
}
