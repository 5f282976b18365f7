//! Takes a request and its response through the phases of the firewall.

use std::sync::{Arc, LazyLock};

use ::http::header::{HOST, LOCATION};
use ::http::{HeaderValue, Method, StatusCode, Uri};
use async_trait::async_trait;
use percent_encoding::percent_decode_str;
use pontoon_base::{clock, cores};
use pontoon_http::{Exchange, ProxyError, Request, Response};
use pontoon_middleware::plugin::{answer_with_id, new_id};
use pontoon_middleware::{Middleware, Next, because, broken_off, status_response};
use pontoon_observe::Protocol;
use pontoon_waf::{Mode, Refusal, Report, Rules, Transaction};
use tokio::sync::Semaphore;

use super::incidents::{Finding, Incident, Incidents, clipped};
use super::sample::{self, Sample};

/// More input than this is looked at off the core, where its other connections need not wait for it.
const INLINE_BYTES_MAX: usize = 4096;
/// Such work at once: more threads would only take the processors from the cores.
static WORKERS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(2 * cores::count()));

pub(super) struct Guard {
    pub(super) name: String,
    pub(super) rules: Rules,
    pub(super) incidents: Arc<Incidents>,
}

/// Why the client does not get what the server says.
enum Stop {
    Refused(Refusal),
    /// There is no room to look at a body.
    Busy,
    Failed(ProxyError),
}

/// One request under the firewall's eyes. It is reported when it is dropped, so also where its client leaves.
struct Inspection<'a> {
    guard: &'a Guard,
    /// Away while another thread has it.
    transaction: Option<Transaction>,
    id: String,
    exchange: Arc<Exchange>,
    method: Method,
    host: Option<HeaderValue>,
    uri: Uri,
    is_refused: bool,
}

#[async_trait]
impl Middleware for Guard {
    async fn handle(&self, mut request: Request, next: Next<'_>) -> Result<Response, ProxyError> {
        let (id, (parts, _, exchange)) = (new_id(), request.parts_mut());
        let mut inspection = Inspection {
            guard: self,
            transaction: Some(self.rules.begin(parts, exchange.client_socket(), &id)),
            id,
            exchange: exchange.clone(),
            method: parts.method.clone(),
            host: parts.headers.get(HOST).cloned(),
            uri: parts.uri.clone(),
            is_refused: false,
        };
        let outcome = match inspection.check_request(&mut request).await {
            Ok(()) => inspection.check_response(next.run(request).await?).await,
            Err(stop) => Err(stop),
        };
        match outcome {
            Ok(response) => Ok(response),
            Err(Stop::Refused(refusal)) => Ok(inspection.refuse(&refusal)),
            Err(Stop::Busy) => Ok(status_response(StatusCode::SERVICE_UNAVAILABLE)),
            Err(Stop::Failed(error)) => Err(error),
        }
    }
}

impl Inspection<'_> {
    fn blocks(&self) -> bool {
        self.guard.rules.mode() == Mode::Block
    }

    async fn check_request(&mut self, request: &mut Request) -> Result<(), Stop> {
        let fields =
            request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
        let head_bytes = request.written_target().len() + fields.sum::<usize>();
        self.run(head_bytes, Transaction::request_head).await?;
        // A stream of gRPC ends only after its answers, and detecting must break nothing.
        let streams = !self.blocks() && Protocol::of(request.headers()) == Protocol::Grpc;
        let limit = self.transaction.as_ref().ok_or_else(lost)?.request_body_limit();
        let sample = match limit.filter(|_| !streams) {
            Some(limit) => sample::take(request.parts_mut().1, limit.bytes).await,
            None => Ok(Sample::default()),
        };
        let sample = sample.map_err(|error| Stop::Failed(ProxyError::client_body(&error)))?;
        self.run_on_body(head_bytes, sample, Transaction::request_body).await
    }

    async fn check_response(&mut self, response: Response) -> Result<Response, Stop> {
        let (parts, mut body) = response.into_parts();
        let transaction = self.transaction.as_mut().ok_or_else(lost)?;
        verdict(transaction.response_head(&parts))?;
        let sample = match transaction.response_body_limit() {
            Some(limit) => sample::take(&mut body, limit.bytes).await,
            None => Ok(Sample::default()),
        };
        let sample = sample.map_err(|error| Stop::Failed(broken_off(&self.exchange, &error)))?;
        self.run_on_body(0, sample, Transaction::response_body).await?;
        Ok(Response::from_parts(parts, body))
    }

    async fn run_on_body(
        &mut self,
        head_bytes: usize,
        sample: Sample,
        phase: fn(&mut Transaction, &[u8], bool) -> Option<Refusal>,
    ) -> Result<(), Stop> {
        if sample.lacks_room && self.blocks() {
            return Err(Stop::Busy);
        }
        let bytes = head_bytes + sample.bytes.len();
        self.run(bytes, move |transaction| phase(transaction, &sample.bytes, !sample.is_cut)).await
    }

    /// Runs a phase that looks at so many bytes.
    async fn run(
        &mut self,
        bytes: usize,
        phase: impl FnOnce(&mut Transaction) -> Option<Refusal> + Send + 'static,
    ) -> Result<(), Stop> {
        if bytes <= INLINE_BYTES_MAX {
            return verdict(phase(self.transaction.as_mut().ok_or_else(lost)?));
        }
        let worker = WORKERS.acquire().await;
        let mut transaction = self.transaction.take().ok_or_else(lost)?;
        let work = tokio::task::spawn_blocking(move || {
            let _worker = worker;
            (phase(&mut transaction), transaction)
        });
        let (refusal, transaction) = work.await.map_err(|_panic| lost())?;
        self.transaction = Some(transaction);
        verdict(refusal)
    }

    fn refuse(&mut self, refusal: &Refusal) -> Response {
        self.is_refused = true;
        let status =
            StatusCode::from_u16(refusal.status).ok().filter(|status| !status.is_informational());
        let mut response = answer_with_id(status.unwrap_or(StatusCode::FORBIDDEN), &self.id);
        if let Some(location) = refusal.location.as_ref().and_then(|text| text.parse().ok()) {
            response.headers_mut().insert(LOCATION, location);
        }
        because("Rejected by the firewall", response)
    }

    fn incident(&self, report: Report) -> Incident {
        let path = percent_decode_str(self.uri.path()).decode_utf8_lossy();
        let host = self.host.as_ref().and_then(|host| host.to_str().ok()).unwrap_or_default();
        Incident {
            id: self.id.clone(),
            time_ms: u64::try_from(clock::now().as_millis()).unwrap_or(0),
            middleware: self.guard.name.clone(),
            router: self.exchange.record().router.as_deref().unwrap_or_default().to_owned(),
            client: self.exchange.client(),
            method: clipped(self.method.as_str()),
            host: clipped(host),
            path: clipped(&path),
            refused: self.is_refused,
            status: report.refusal.as_ref().map(|refusal| refusal.status),
            rule: report.refusal.map(|refusal| refusal.rule),
            score: report.score,
            findings: report.matches.into_iter().map(|found| Finding::new(found, &path)).collect(),
        }
    }
}

impl Drop for Inspection<'_> {
    fn drop(&mut self) {
        // Rules that have panicked once would do it again, which ends the process.
        let Some(transaction) = self.transaction.take().filter(|_| !std::thread::panicking())
        else {
            return;
        };
        let report = transaction.finish();
        if report.refusal.is_some() || !report.matches.is_empty() {
            self.guard.incidents.note(self.incident(report));
        }
    }
}

fn verdict(refusal: Option<Refusal>) -> Result<(), Stop> {
    refusal.map_or(Ok(()), |refusal| Err(Stop::Refused(refusal)))
}

fn lost() -> Stop {
    Stop::Failed(ProxyError::Internal("the firewall panicked".to_owned()))
}
