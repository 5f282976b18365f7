//! Accepts QUIC connections, completes their handshakes, and passes them to the HTTP/3 server.
//!
//! Traefik v3: `entryPoints.NAME.http3`. Each core has its own endpoint on the port, and a connection stays on the core that
//! accepted it ([`steer`]). 0-RTT is disabled, because early data can be replayed.

mod bind;
mod congestion;
pub mod forward;
pub mod fuzzing;
mod ids;
mod listener;
mod secret_file;
mod steer;

use std::net::{IpAddr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_http::{Drain, h3};
use pontoon_tls as tls;
use quinn::{Connecting, Endpoint, EndpointConfig, Incoming, ServerConfig, TokioRuntime};
use quinn::{Runtime as _, crypto};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::debug;

pub(super) use self::bind::{Sockets, bind, is_wildcard_for};
pub use self::ids::{Issuer, ResetPolicy};
pub(super) use self::listener::Listener;

use self::forward::{Forwarder, MovedClients};
use self::ids::{ConnectionIds, Generator};
use self::secret_file::SecretFile;
use self::steer::{Mailbox, SteeringSocket};
use super::Slot;
use super::connection_handler::ConnectionHandler;
use super::connection_limit::{Batcher, ConnectionLimit};
use super::drops::{Drops, Reason};
use super::exchange::{ConnectionAddresses, RequestHandler};
use super::socket_buffers::Overflows;
use super::stream::ConnectionGuard;
use super::tcp::unmap_ipv4;

/// The one version (RFC 9000).
const VERSION: u32 = 1;
/// Handshakes under way on a core from which on clients have to show that their address is their own. It costs them
/// a round trip.
const HANDSHAKES_MAX: usize = 64;
/// The longest that a handshake may take; `readTimeout` may be shorter.
const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(10);
/// First packets that wait to be looked at on a core, and their bytes.
const INCOMING_MAX: usize = 256;
const INCOMING_BYTES_MAX: u64 = 4 * 1024 * 1024;
const INCOMING_BYTES_EACH: u64 = 64 * 1024;

/// What the cores' endpoints share.
struct Shared {
    ids: Arc<ConnectionIds>,
    drops: Arc<Drops>,
    mailboxes: Arc<[Mailbox]>,
    /// By core.
    moved: Vec<Arc<MovedClients>>,
    endpoint: EndpointConfig,
    base: ServerConfig,
    common: tls::quic::SharedCrypto,
    address: SocketAddr,
    /// Another process will read the sockets.
    has_successor: AtomicBool,
    /// Stays locked while there may be connections.
    _secret_file: Option<Arc<SecretFile>>,
}

impl Shared {
    fn new(sockets: &Sockets) -> Self {
        let mut endpoint = EndpointConfig::new(sockets.ids.reset_key.clone());
        // After a crash, all clients need a reset at once. It amplifies nothing, being smaller than the packet that causes it.
        endpoint.min_reset_interval(Duration::ZERO);
        endpoint.supported_versions(vec![VERSION]);
        let mut transport = h3::transport();
        transport.congestion_controller_factory(Arc::new(congestion::Factory::default()));
        let mut base = ServerConfig::with_crypto(sockets.common.crypto());
        base.transport_config(Arc::new(transport))
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size(INCOMING_BYTES_EACH)
            .incoming_buffer_size_total(INCOMING_BYTES_MAX);
        Self {
            ids: sockets.ids.clone(),
            drops: sockets.drops.clone(),
            mailboxes: sockets.by_core.iter().map(|_| Mailbox::default()).collect(),
            moved: sockets.by_core.iter().map(|_| Arc::default()).collect(),
            endpoint,
            base,
            common: sockets.common.clone(),
            address: sockets.address,
            has_successor: sockets.registered.is_activated().into(),
            _secret_file: sockets.secret_file.clone(),
        }
    }

    /// The endpoint of a core. Its runtime must have been entered.
    fn endpoint(&self, core: usize, socket: UdpSocket) -> std::io::Result<Endpoint> {
        let core = u8::try_from(core).map_err(std::io::Error::other)?;
        let runtime = Arc::new(TokioRuntime);
        let forwarding = self.ids.policy.forwarding.clone();
        let steered = SteeringSocket {
            overflows: Overflows::new(&socket),
            socket: runtime.wrap_udp_socket(socket)?,
            core,
            ids: self.ids.clone(),
            mailboxes: self.mailboxes.clone(),
            drops: self.drops.clone(),
            forwarder: forwarding.map(|forwarding| Forwarder::new(forwarding, self.address)),
        };
        let mut config = self.endpoint.clone();
        let generator = Generator { ids: self.ids.clone(), core, drops: self.drops.clone() };
        config.cid_generator(move || Box::new(generator.clone()));
        let server = Some(self.base.clone());
        Endpoint::new_with_abstract_socket(config, server, Arc::new(steered), runtime)
    }
}

/// One core's part.
struct Core {
    entry: Arc<Slot>,
    shared: Arc<Shared>,
    /// Bounds the core's connections over all entry points.
    slots: Arc<ConnectionLimit>,
    /// The connections, and who accepts them; its stop token tells them to drain.
    connections: Group,
    batcher: Mutex<Batcher>,
    /// Held by each handshake under way.
    handshakes: Arc<()>,
    moved: Arc<MovedClients>,
}

/// Accepts connections until `acceptors` are told to end, and ends with the last of them. From then on others are refused until
/// the core ends: the kernel gives this core a part of those who come, also while only other cores have requests under way. Where
/// the socket outlives us they hear nothing, and ask again when the next process is there.
async fn accept(endpoint: Endpoint, core: Arc<Core>, acceptors: Group) {
    let (stop, accepting) = (acceptors.stop_token(), acceptors.hold());
    while let Some(Some(incoming)) = stop.run_until_cancelled(endpoint.accept()).await {
        start(&core, incoming);
    }
    drop(accepting);
    let (refusing, shared) = (endpoint.clone(), core.shared.clone());
    #[expect(clippy::disallowed_methods, reason = "there is nothing to wait for")]
    tokio::spawn(async move {
        while let Some(incoming) = refusing.accept().await {
            shared.drops.add(Reason::Shutdown, 1);
            if shared.has_successor.load(Relaxed) { incoming.ignore() } else { incoming.refuse() }
        }
    });
    endpoint.wait_idle().await;
}

fn start(core: &Arc<Core>, incoming: Incoming) {
    let entry = core.entry.load();
    if entry.h3.is_none() || core.entry.is_removed() {
        core.shared.drops.add(Reason::Shutdown, 1);
        incoming.refuse();
        return;
    }
    if core.entry.is_closed() {
        core.shared.drops.add(Reason::Shutdown, 1);
        // A client that gets no reply sends its first packet again, and by then this peer has usually joined.
        if entry.gate.drops_syns() {
            incoming.ignore();
        } else {
            incoming.refuse();
        }
        return;
    }
    let under_way = Arc::strong_count(&core.handshakes) - 1;
    if under_way >= HANDSHAKES_MAX && !incoming.remote_address_validated() {
        // Who may not be told to retry is refused.
        drop(incoming.retry());
        return;
    }
    let Ok(permit) = core.slots.free().clone().try_acquire_owned() else {
        debug!(entry_point = %entry.name, "QUIC connection rejected: connection limit reached");
        core.shared.drops.add(Reason::SessionLimit, 1);
        incoming.refuse();
        return;
    };
    let open = ConnectionGuard::new(&entry, permit, core.batcher.lock().next(), &core.connections);
    let local = incoming.local_ip().unwrap_or(IpAddr::V6(Ipv6Addr::UNSPECIFIED));
    let addresses = ConnectionAddresses {
        remote: unmap_ipv4(incoming.remote_address()),
        local: unmap_ipv4(SocketAddr::new(local, core.shared.address.port())),
    };
    core.moved.expect_at(addresses.local.ip());
    let mut config = core.shared.base.clone();
    config.crypto = crypto_config(core, addresses.local.ip());
    match incoming.accept_with(Arc::new(config)) {
        Ok(connecting) => {
            let handshake = core.handshakes.clone();
            let conversation = connection(core.clone(), handshake, connecting, addresses, open);
            core.connections.spawn(conversation);
        }
        Err(error) => debug!(%error, peer = %addresses.remote, "QUIC connection rejected"),
    }
}

/// The TLS configuration for a connection to `local`, taken from the plan that is current when the `ClientHello` arrives.
fn crypto_config(core: &Core, local: IpAddr) -> Arc<dyn crypto::ServerConfig> {
    let entry = core.entry.clone();
    let common = core.shared.common.clone();
    let tables = move || entry.load().tls(local);
    Arc::new(tls::quic::Handshake { common, tables, local, protocol: h3::PROTOCOL })
}

/// A connection, from its handshake to its last request.
async fn connection(
    core: Arc<Core>,
    handshake: Arc<()>,
    connecting: Connecting,
    addresses: ConnectionAddresses,
    open: ConnectionGuard,
) {
    let is_on_demand = open.entry().tls(addresses.local.ip()).is_on_demand();
    let ordering = if is_on_demand { tls::issued::WAIT_MAX } else { Duration::ZERO };
    let limit = open.entry().read_timeout.min(HANDSHAKE_TIMEOUT_MAX + ordering);
    let drain = open.drain();
    let connected = timeout_at(Instant::now() + limit, connecting);
    let connected = tokio::select! {
        connected = connected => connected,
        () = drain.first_request_expired() => return,
    };
    let connection = match connected {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) => return debug!(%error, peer = %addresses.remote, "connection rejected"),
        Err(_elapsed) => return debug!(peer = %addresses.remote, "handshake timed out"),
    };
    drop(handshake);
    let session =
        tls::quic::negotiated_session(connection.handshake_data(), connection.peer_identity());
    let Some(session) = session else {
        return debug!(peer = %addresses.remote, "the handshake negotiated no parameters");
    };
    let requests = RequestHandler::over_quic(open.entry().clone(), addresses, session);
    let requests = ConnectionHandler::new(requests, addresses);
    let Some(settings) = open.entry().h3.clone() else { return };
    // A connection that has moved drains alone, so that its client's later requests go to the peer that the router has chosen.
    let stop = CancellationToken::new();
    let own_drain = Drain::with(&stop, &core.entry.closing);
    let (moved, client, stop_alone) = (core.moved.clone(), connection.clone(), stop.clone());
    drop(core);
    let service = move |parts, body, interim| {
        if moved.take(&client) {
            stop_alone.cancel();
        }
        requests.exchange(parts, body, interim)
    };
    let follow_batch = async {
        drain.begun().await;
        if open.is_evicted() {
            own_drain.begin_urgent();
        } else {
            stop.cancel();
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = follow_batch => {}
        () = h3::serve(connection, settings, service, own_drain.clone()) => {}
    }
    drop(open);
}
