//! One request under inspection: where its phases run, and the incident that it leaves.

use std::net::SocketAddr;
use std::sync::Arc;

use ::http::header::{HOST, LOCATION, RETRY_AFTER};
use ::http::{HeaderValue, Method, StatusCode, Uri};
use percent_encoding::percent_decode_str;
use pontoon_base::clock;
use pontoon_http::held::{BUDGET, Lease, Purpose};
use pontoon_http::{ProxyError, Request, Response};
use pontoon_middleware::because;
use pontoon_middleware::plugin::{answer_with_id, new_id};
use pontoon_waf::{Refusal, Report, Rules, Transaction};

use super::client;
use super::incidents::{Finding, Incident, Incidents, RULE_UNINSPECTED, clipped};
use super::overload::Overload;
use super::queue::QUEUE;

/// More input than this is inspected off the core, where its other connections need not wait for it.
pub(super) const INLINE_BYTES_MAX: usize = 4096;
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("5");

/// Where the incidents of one middleware go.
pub(super) struct Reporter {
    pub(super) middleware: Arc<str>,
    pub(super) incidents: Arc<Incidents>,
}

/// Why the client does not get the server's response.
pub(super) enum Stop {
    Refused(Refusal),
    Overloaded(Overload),
    Failed(ProxyError),
}

/// It is reported when it is dropped, so also if its client disconnects.
pub(super) struct Inspection {
    reporter: Arc<Reporter>,
    /// `None` while another thread has it.
    transaction: Option<Transaction>,
    /// The last phase that has begun.
    pub(super) phase: u8,
    /// What the request's head adds to the cost of phases 1 and 2.
    pub(super) head_bytes: usize,
    id: String,
    client: SocketAddr,
    router: Arc<str>,
    method: Method,
    host: Option<HeaderValue>,
    uri: Uri,
    is_refused: bool,
    /// Why the rules have not seen all that they should.
    omission: Option<String>,
}

impl Inspection {
    pub(super) fn new(reporter: Arc<Reporter>, request: &Request) -> Self {
        let fields =
            request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        Self {
            reporter,
            transaction: None,
            phase: 0,
            head_bytes: request.written_target().len() + fields.sum::<usize>(),
            id: new_id(),
            client: client::address(request),
            router: request.exchange().record().router.clone().unwrap_or_default(),
            method: request.method().clone(),
            host: request.headers().get(HOST).cloned(),
            uri: request.uri().clone(),
            is_refused: false,
            omission: None,
        }
    }

    pub(super) fn begin(&mut self, rules: &Rules, request: &mut Request) {
        self.transaction = Some(rules.begin(request.parts_mut().0, self.client, &self.id));
    }

    /// Fills `GEO`.
    pub(super) fn locate(&mut self) {
        let (Some(transaction), client) = (&mut self.transaction, self.client.ip()) else { return };
        if let Some(country) = pontoon_http::geo::COUNTRIES.get(client) {
            transaction.add_geo("COUNTRY_CODE", country.as_str());
        }
        if let Some(asn) = pontoon_http::geo::NETWORKS.get(client) {
            transaction.add_geo("ASN", &asn.to_string());
        }
    }

    pub(super) fn transaction(&mut self) -> Result<&mut Transaction, Stop> {
        self.transaction.as_mut().ok_or_else(lost)
    }

    pub(super) fn lease(&self, purpose: Purpose) -> Lease {
        BUDGET.lease(purpose).owned_by(self.client.ip(), Some(self.router.clone()))
    }

    /// Runs rules that read so many bytes.
    pub(super) async fn run(
        &mut self,
        bytes: usize,
        rules: impl FnOnce(&mut Transaction) -> Option<Refusal> + Send + 'static,
    ) -> Result<(), Stop> {
        if bytes <= INLINE_BYTES_MAX {
            return verdict(rules(self.transaction()?));
        }
        let worker = QUEUE.enter(self.client.ip().into(), bytes).await.map_err(Stop::Overloaded)?;
        let mut transaction = self.transaction.take().ok_or_else(lost)?;
        let work = tokio::task::spawn_blocking(move || {
            let _worker = worker;
            (rules(&mut transaction), transaction)
        });
        let (refusal, transaction) = work.await.map_err(|_panic| lost())?;
        self.transaction = Some(transaction);
        verdict(refusal)
    }

    /// The response for a request that has been stopped.
    pub(super) fn stop(mut self, stop: Stop) -> Result<Response, ProxyError> {
        let refusal = match stop {
            Stop::Refused(refusal) => refusal,
            Stop::Overloaded(overload) => return Ok(self.unavailable(&overload.to_string())),
            Stop::Failed(error) => return Err(error),
        };
        self.is_refused = true;
        let status = StatusCode::from_u16(refusal.status).ok().filter(|it| !it.is_informational());
        let mut response = answer_with_id(status.unwrap_or(StatusCode::FORBIDDEN), &self.id);
        if let Some(location) = refusal.location.and_then(|text| text.parse().ok()) {
            response.headers_mut().insert(LOCATION, location);
        }
        Ok(because("Rejected by the firewall", response))
    }

    /// The response for a request that must be inspected, and cannot be.
    pub(super) fn unavailable(mut self, reason: &str) -> Response {
        self.is_refused = true;
        self.omit(reason);
        let mut response = answer_with_id(StatusCode::SERVICE_UNAVAILABLE, &self.id);
        response.headers_mut().insert(RETRY_AFTER, RETRY_AFTER_SECONDS);
        because("The firewall cannot inspect the request", response)
    }

    pub(super) fn omit(&mut self, reason: &str) {
        self.omission = Some(reason.to_owned());
    }

    fn incident(&self, report: Report) -> Incident {
        let path = percent_decode_str(self.uri.path()).decode_utf8_lossy();
        let host = self.host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default();
        let omission = self.omission.as_deref().map(Finding::uninspected);
        let verdict = if self.is_refused && omission.is_some() {
            Some((StatusCode::SERVICE_UNAVAILABLE.as_u16(), RULE_UNINSPECTED))
        } else {
            report.refusal.map(|refusal| (refusal.status, refusal.rule))
        };
        let matches = report.matches.into_iter().map(|found| Finding::new(found, &path));
        Incident {
            id: self.id.clone(),
            time_ms: clock::now_ms(),
            middleware: self.reporter.middleware.to_string(),
            router: self.router.to_string(),
            client: self.client.ip(),
            method: clipped(self.method.as_str()),
            host: clipped(host),
            path: clipped(&path),
            refused: self.is_refused,
            status: verdict.map(|(status, _)| status),
            rule: verdict.map(|(_, rule)| rule),
            score: report.score,
            findings: omission.into_iter().chain(matches).collect(),
        }
    }
}

impl Drop for Inspection {
    fn drop(&mut self) {
        // Rules that have panicked once would do it again, which ends the process.
        if std::thread::panicking() {
            return;
        }
        let report = self.transaction.take().map_or_default(Transaction::finish);
        if report.refusal.is_some() || !report.matches.is_empty() || self.omission.is_some() {
            self.reporter.incidents.note(self.incident(report));
        }
    }
}

pub(super) fn verdict(refusal: Option<Refusal>) -> Result<(), Stop> {
    refusal.map_or(Ok(()), |refusal| Err(Stop::Refused(refusal)))
}

fn lost() -> Stop {
    Stop::Failed(ProxyError::Internal("the firewall panicked".to_owned()))
}
