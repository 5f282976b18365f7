//! The DNS responder's sockets: UDP with response rate limiting, and TCP (RFC 7766) with bounded connections.

pub(crate) mod answers;
mod limits;
mod members;
mod records;
mod tcp;
pub(crate) mod zone;

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::log_throttle;
use pontoon_base::task::Group;
use pontoon_entrypoint::datagrams::Datagrams;
use pontoon_settings::Dns;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use crate::{Error, Shared};
use answers::Answers;
use limits::RateLimit;
use members::Members;
pub(crate) use zone::Outcome;
use zone::{Transport, Zone};

/// Returns the TXT values of a name in the zone, given in lower case and without the trailing dot. It must not block.
pub type TxtSource = Arc<dyn Fn(&str) -> Vec<String> + Send + Sync>;

/// Longest query that is read.
const QUERY_BYTES_MAX: usize = 4096;
/// Answers are reused for this long, so that a flood of queries does not compete with heartbeats for their lock.
const ANSWERS_AGE_MAX: Duration = Duration::from_millis(20);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// Queries wait this long after the start, so that the first answers already name the other peers.
const WARM_UP: Duration = Duration::from_millis(300);
/// Pause after a socket error, such as a lack of file descriptors.
const ERROR_PAUSE: Duration = Duration::from_millis(100);

/// What the status and the metrics show.
#[derive(Clone)]
pub(crate) struct Summary {
    pub(crate) zone: String,
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) ttl_seconds: u32,
    pub(crate) counts: Arc<Counts>,
}

/// Queries by outcome.
#[derive(Default)]
pub(crate) struct Counts([AtomicU64; Outcome::ALL.len()]);

impl Counts {
    fn add(&self, outcome: Outcome) {
        if let Some(count) = self.0.get(outcome as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self, outcome: Outcome) -> u64 {
        self.0.get(outcome as usize).map_or(0, |count| count.load(Ordering::Relaxed))
    }
}

pub(crate) struct Responder {
    zone: Zone,
    summary: Summary,
    members: Members,
    rate_limit: u32,
    udp: Vec<Datagrams>,
    tcp: Vec<TcpListener>,
}

struct Answerer {
    zone: Zone,
    counts: Arc<Counts>,
    shared: Arc<Shared>,
    limit: Mutex<RateLimit>,
    /// With the time at which they expire.
    answers: Mutex<(Arc<Answers>, Instant)>,
}

impl Responder {
    pub(crate) fn bind(options: &Dns, data_dir: &Path, txt: TxtSource) -> Result<Self, Error> {
        let zone = Zone::new(options, txt)?;
        let (mut tcp, mut udp, mut addresses) = (Vec::new(), Vec::new(), Vec::new());
        for address in options.listen_addresses() {
            let failed = |source| Error::Listen { address: address.clone(), source };
            let (listener, socket) =
                pontoon_entrypoint::bind_tcp_and_udp(&address).map_err(failed)?;
            addresses.push(listener.local_addr().map_err(failed)?);
            tcp.push(listener);
            udp.push(socket);
        }
        let summary = Summary {
            zone: options.zone.trim_end_matches('.').to_ascii_lowercase(),
            addresses,
            ttl_seconds: zone.ttl_seconds,
            counts: Arc::default(),
        };
        let members = Members::load(data_dir);
        Ok(Self { zone, summary, members, rate_limit: options.rate_limit, udp, tcp })
    }

    pub(crate) fn summary(&self) -> Summary {
        self.summary.clone()
    }

    pub(crate) async fn run(self, shared: Arc<Shared>, tasks: Group) {
        for address in &self.summary.addresses {
            info!(zone = self.summary.zone, %address, "serving DNS");
        }
        let is_alone = shared.state.lock().peers.alive(Instant::now()).count() == 1;
        if is_alone {
            sleep(WARM_UP).await;
        }
        let now = Instant::now();
        self.members.recall(&mut shared.state.lock().peers, now);
        tasks.spawn_until_stopped(self.members.run(shared.clone()));
        let answerer = Arc::new(Answerer {
            zone: self.zone,
            counts: self.summary.counts,
            shared,
            limit: Mutex::new(RateLimit::new(self.rate_limit, now)),
            answers: Mutex::new((Arc::default(), now)),
        });
        for socket in self.udp {
            tasks.spawn_until_stopped(receive(socket, answerer.clone()));
        }
        tasks.spawn_until_stopped(tcp::serve(self.tcp, answerer, tasks.clone()));
    }
}

impl Answerer {
    fn respond(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let (outcome, response) = self.zone.respond(query, transport, &self.answers());
        self.counts.add(outcome);
        response
    }

    fn answers(&self) -> Arc<Answers> {
        let (answers, expiry) = &mut *self.answers.lock();
        let now = Instant::now();
        if now >= *expiry {
            *answers = Arc::new(Answers::new(&self.shared.state.lock().peers, now));
            *expiry = now + ANSWERS_AGE_MAX;
        }
        answers.clone()
    }
}

async fn receive(socket: Datagrams, answerer: Arc<Answerer>) {
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    let mut next_warning = Instant::now();
    loop {
        // Under a flood the socket is always ready, and heartbeats share these threads.
        tokio::task::coop::consume_budget().await;
        let (length, client) = match socket.receive(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                pause_after(&error).await;
                continue;
            }
        };
        let (source, now) = (client.address.ip().to_canonical(), Instant::now());
        let is_admitted = answerer.limit.lock().admit(source, now);
        if !is_admitted && now >= next_warning {
            next_warning = now + WARNING_INTERVAL;
            warn!(%source, "DNS queries exceed `cluster.dns.rateLimit` and are sent to TCP");
        }
        let transport = if is_admitted { Transport::Udp } else { Transport::UdpLimited };
        let query = buffer.get(..length).unwrap_or_default();
        if let Some(response) = answerer.respond(query, transport) {
            // The resolver repeats a query whose response is lost.
            drop(socket.send(&response, client).await);
        }
    }
}

async fn pause_after(error: &io::Error) {
    if log_throttle::due("cluster.dns", &error.to_string()).is_some() {
        warn!(%error, "cannot receive DNS queries; retrying");
    }
    sleep(ERROR_PAUSE).await;
}
