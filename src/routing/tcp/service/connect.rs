//! Connects to the first endpoint that accepts, trying each at most once.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use pontoon_http::Failure;
use pontoon_http::outcomes::Subject;
use pontoon_service::cooldown::RECONNECT_DELAY;
use pontoon_service::endpoints::{
    Affinity, Choice, ConnectionTest, Endpoint, EndpointAttempt, EndpointSet, EndpointSnapshot,
    Permit, QueueWait, Unavailable, Upstream,
};
use pontoon_upstream::gauge::Gauge;
use pontoon_upstream::hedged_connect::race_with_delay;
use pontoon_upstream::peer::Path;
use pontoon_upstream::resolver::{Name, Target};
use pontoon_upstream::{Dial, ServerStream, StreamServer, descriptors};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, sleep, timeout};

use crate::proxy_protocol::Version;
use crate::{Error, POSTGRES_ANSWER, POSTGRES_REQUEST};

/// How long a server may take to respond to the request for TLS.
const STARTTLS_TIMEOUT: Duration = Duration::from_secs(10);
/// A shortage on this machine may spare a second server, but hardly a third.
const LOCAL_ERRORS_MAX: u8 = 2;

#[derive(Clone)]
pub(super) struct TcpServer {
    pub(super) server: StreamServer,
    /// The PROXY header that it expects.
    pub(super) header: Option<Version>,
}

impl Upstream for TcpServer {
    const CONNECTION_TEST: Option<ConnectionTest<Self>> = Some(|Self { server, header }| {
        Box::pin(async move {
            let header = header.map_or_default(Version::header_of_our_own);
            let name =
                server.socket_address().map_or("the server".into(), |it| it.to_string().into());
            server
                .connect(&header)
                .await
                .map(drop)
                .map_err(|error| (&connect_error(&name, error)).into())
        })
    });

    fn name(&self) -> Option<&Name> {
        self.server.name()
    }

    fn bind(&self, target: &Target) -> Self {
        Self { server: self.server.bound_to(target.address), header: self.header }
    }

    fn path(&self) -> Option<&Path> {
        self.server.path()
    }

    fn socket_address(&self) -> Option<SocketAddr> {
        self.server.socket_address()
    }

    fn gauge(&self) -> Option<Gauge> {
        Some(self.server.gauge())
    }

    fn subject(service: Arc<str>, address: Arc<str>) -> Subject {
        Subject::TcpServer { service, address }
    }
}

/// What a server gets before the client's bytes.
#[derive(Clone, Copy)]
pub(super) struct Preamble<'a> {
    pub(super) proxy_header: &'a [u8],
    pub(super) starttls: bool,
}

pub(super) struct Connected {
    pub(super) stream: ServerStream,
    pub(super) server: Arc<str>,
    /// Its place under the endpoint's connection limit.
    _permit: Option<Permit>,
}

pub(super) async fn connect(
    set: &EndpointSet<TcpServer>,
    preamble: Preamble<'_>,
) -> Result<Connected, Error> {
    let mut may_reconnect = true;
    let mut wait = QueueWait::following_dns();
    loop {
        let endpoints = set.current_after_lookups().await;
        let Some(result) = fail_over(&endpoints, preamble, &mut wait).await.transpose() else {
            continue;
        };
        let is_refused = matches!(&result, Err(Error::Connect { source, .. })
            if source.kind() == io::ErrorKind::ConnectionRefused);
        // The only server may be restarting.
        if !(is_refused && endpoints.all().len() == 1 && std::mem::take(&mut may_reconnect)) {
            return result;
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// `None` if the addresses have changed during the wait in the queue.
async fn fail_over<'a>(
    endpoints: &'a EndpointSnapshot<TcpServer>,
    preamble: Preamble<'a>,
    wait: &mut QueueWait,
) -> Result<Option<Connected>, Error> {
    let mut tried: Vec<Arc<str>> = Vec::new();
    let mut failure = None;
    let local_errors = AtomicU8::new(0);
    let is_exhausted = || local_errors.load(Relaxed) >= LOCAL_ERRORS_MAX;
    while !is_exhausted() {
        let is_tried = |endpoint: &Endpoint<TcpServer>| tried.contains(endpoint.id());
        let chosen = match endpoints.choose(Affinity::default(), &is_tried) {
            Err(Unavailable::Busy) => {
                endpoints.wait_in_queue(Affinity::default(), &is_tried, wait).await
            }
            chosen => chosen,
        };
        let mut first = match chosen {
            Ok(choice) => Some(choice),
            Err(Unavailable::NoServer) => break,
            Err(Unavailable::Outdated) => return Ok(None),
            Err(why) => return Err(Error::Overloaded(why.reason())),
        };
        // This leaves the queue. Later waits keep these endpoints, which bounds the attempts.
        *wait = QueueWait::default();
        let next = || {
            let is_tried =
                |endpoint: &Endpoint<TcpServer>| is_exhausted() || tried.contains(endpoint.id());
            let choice =
                first.take().or_else(|| endpoints.choose(Affinity::default(), &is_tried).ok())?;
            tried.push(choice.attempt.endpoint.id().clone());
            Some((choice.attempt, dial(endpoints, choice, preamble)))
        };
        let lost = |attempt: EndpointAttempt<'a, TcpServer>, error: Option<Error>| match error {
            None => endpoints.record_slow_connect(attempt),
            Some(error) => {
                endpoints.record_failure(attempt, &Failure::from(&error));
                if matches!(error, Error::Local(_)) {
                    local_errors.fetch_add(1, Relaxed);
                }
                failure = Some(error);
            }
        };
        let delay = |attempt: EndpointAttempt<'a, TcpServer>| attempt.hedge_delay();
        if let Some((_, connected)) = race_with_delay(next, delay, lost).await {
            return Ok(Some(connected));
        }
    }
    Err(failure.unwrap_or(Error::NoServer))
}

fn dial<'a>(
    endpoints: &'a EndpointSnapshot<TcpServer>,
    choice: Choice<'a, TcpServer>,
    preamble: Preamble<'a>,
) -> Dial<'a, Connected, Error> {
    let Choice { attempt, permit } = choice;
    Box::pin(async move {
        let (server, started) = (attempt.endpoint.id().clone(), Instant::now());
        let failed = |source| connect_error(&server, source);
        let mut stream = attempt
            .endpoint
            .upstream
            .server
            .connect(preamble.proxy_header)
            .await
            .map_err(failed)?;
        if preamble.starttls {
            let response = timeout(STARTTLS_TIMEOUT, request_tls(&mut stream)).await;
            let response =
                response.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(failed)?;
            if response != POSTGRES_ANSWER {
                return Err(Error::StartTls { server });
            }
        }
        endpoints.record_connected(attempt, started.elapsed());
        endpoints.record_success(attempt);
        Ok(Connected { stream, server, _permit: permit })
    })
}

fn connect_error(server: &Arc<str>, source: io::Error) -> Error {
    if descriptors::is_local(&source) {
        return Error::Local(source);
    }
    Error::Connect { server: server.clone(), source }
}

async fn request_tls(stream: &mut ServerStream) -> io::Result<u8> {
    stream.write_all(POSTGRES_REQUEST).await?;
    stream.flush().await?;
    stream.read_u8().await
}
