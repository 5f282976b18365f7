//! UDP entry points: each client address has a session with one upstream, which ends after an idle timeout.
//!
//! Traefik v3: UDP. Each core has its own socket on the port, and the kernel sends all datagrams of a client to the same
//! one. Every datagram that is not forwarded is counted in [`Drops`].

mod link;
mod queue;
mod session;
mod silence;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use pontoon_base::task::Group;
use pontoon_udp::Route;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use self::queue::{Queue, Usage};
use self::session::Session;
use super::Slot;
use super::datagrams::{Client, Datagrams};
use super::drops::{Drops, Reason};
use super::socket_buffers::Overflows;

/// Longest datagram.
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// Sessions that a core has on one entry point, at most; fewer where the process may open few files.
pub(super) const SESSIONS_MAX: usize = 8192;
/// Datagrams that are received before the sessions get to send them. So many of the longest fit into one session's queue.
const RECEIVE_BATCH: usize = 32;
/// The delay after repeated socket errors.
const ERROR_BACKOFF: Duration = Duration::from_millis(5);

/// One core's part of a UDP entry point.
pub(super) struct Core {
    pub(super) slot: Arc<Slot>,
    pub(super) drops: Arc<Drops>,
    pub(super) sessions_max: usize,
    /// A session has a socket, and takes a place as a connection does.
    pub(super) limit: Arc<Semaphore>,
    /// The sessions, and who receives for them.
    pub(super) sessions: Group,
}

/// What the receiver and the sessions of one core share.
pub(super) struct Listener {
    core: Core,
    socket: Datagrams,
    queues: Mutex<HashMap<Client, Arc<Queue>>>,
    usage: Usage,
    session_ended: Notify,
    /// Another process reads the socket.
    is_released: AtomicBool,
}

/// Receives datagrams. After `stop` it starts no new session, and ends with the last one.
pub(super) fn start(socket: Datagrams, core: Core, stop: CancellationToken) -> Weak<Listener> {
    let listener = Arc::new(Listener {
        core,
        socket,
        queues: Mutex::default(),
        usage: Usage::default(),
        session_ended: Notify::new(),
        is_released: AtomicBool::new(false),
    });
    listener.core.sessions.spawn(receive(listener.clone(), stop));
    Arc::downgrade(&listener)
}

async fn receive(listener: Arc<Listener>, stop: CancellationToken) {
    let (overflows, drops) = (Overflows::new(&listener.socket), &listener.core.drops);
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    let mut stopped = std::pin::pin!(stop.cancelled());
    let (mut stopping, mut batched) = (false, 0);
    while !stopping || (listener.has_sessions() && !listener.is_released.load(Relaxed)) {
        let received = tokio::select! {
            biased;
            () = &mut stopped, if !stopping => {
                stopping = true;
                continue;
            }
            () = listener.session_ended.notified(), if stopping => continue,
            received = listener.socket.receive(&mut buffer) => received,
        };
        let (bytes, client) = match received {
            Ok((count, client)) => (buffer.get(..count).unwrap_or_default(), client),
            Err(error) => {
                debug!(%error, entry_point = %listener.core.slot.load().name, "receiving failed");
                tokio::time::sleep(ERROR_BACKOFF).await;
                continue;
            }
        };
        drops.add(Reason::SocketBuffer, overflows.after_read(bytes.len()));
        if let Err(reason) = listener.dispatch(client, bytes, stopping) {
            drops.add(reason, 1);
        }
        batched = (batched + 1) % RECEIVE_BATCH;
        if batched == 0 {
            tokio::task::yield_now().await;
        }
    }
}

impl Listener {
    pub(super) fn has_sessions(&self) -> bool {
        !self.queues.lock().is_empty()
    }

    /// Once it is stopped, the receiver does not wait for the sessions.
    pub(super) fn release(&self) {
        self.is_released.store(true, Relaxed);
        self.session_ended.notify_one();
    }

    /// Queues a datagram for the session of `client`, which it starts if necessary.
    fn dispatch(
        self: &Arc<Self>,
        client: Client,
        bytes: &[u8],
        stopping: bool,
    ) -> Result<(), Reason> {
        let push =
            |queue: &Queue| queue.push(bytes, &self.usage).then_some(()).ok_or(Reason::QueueFull);
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&client) {
            return push(queue);
        }
        if stopping || self.core.slot.is_removed() {
            return Err(Reason::Shutdown);
        }
        let route = self.route(client).ok_or(Reason::NoRouter)?;
        if queues.len() >= self.core.sessions_max {
            return Err(Reason::SessionLimit);
        }
        let slot =
            self.core.limit.clone().try_acquire_owned().map_err(|_full| Reason::SessionLimit)?;
        let queue = Arc::new(Queue::default());
        push(&queue)?;
        queues.insert(client, queue.clone());
        drop(queues);
        self.core.sessions.spawn(Session::new(self.clone(), client, queue, route, slot).run());
        Ok(())
    }

    /// The router for `client` in the current plan.
    fn route(&self, client: Client) -> Option<Arc<Route>> {
        let entry = self.core.slot.load();
        let (plan, name) = (entry.plan.load(), &entry.name);
        let near = client.local.and_then(|local| plan.near(name, local.to_canonical()));
        let near = near.and_then(|entry| entry.datagrams.clone());
        near.or_else(|| plan.entry_points.get(name)?.datagrams.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use pontoon_plan::{EntryPoint, Plan};
    use pontoon_udp::{BuildError, Lookup, Service};
    use tokio::net::UdpSocket;

    use super::*;

    struct NoServices;

    impl Lookup for NoServices {
        fn service(&self, name: &str) -> Result<Arc<dyn Service>, BuildError> {
            Err(BuildError::NoType(name.to_owned()))
        }
    }

    /// A core whose only route leads to `server`, and its address.
    async fn receiving(
        server: SocketAddr,
        idle: Duration,
        sessions_max: usize,
    ) -> (SocketAddr, Group, Arc<Semaphore>, CancellationToken) {
        let options = serde_json::json!({"loadBalancer": {"servers": [{"address": server}]}});
        let options = serde_json::from_value(options).unwrap();
        let service = pontoon_udp::build(&options, "s@test", &NoServices, None).unwrap();
        let route = Route { name: "r@test".into(), service };
        let datagrams = Some(Arc::new(route));
        let entry = EntryPoint { datagrams, ..EntryPoint::default() };
        let plan = pontoon_plan::Handle::default();
        let entry_points = std::collections::BTreeMap::from([("dns".into(), Arc::new(entry))]);
        plan.store(Arc::new(Plan { generation: 1, entry_points, ..Plan::default() }));
        let (sessions, stop) =
            (Group::new(tokio::runtime::Handle::current()), CancellationToken::new());
        let limit = Arc::new(Semaphore::new(100));
        let options = serde_json::json!({"udp": {"timeout": format!("{}ms", idle.as_millis())}});
        let options = serde_json::from_value(options).unwrap();
        let core = Core {
            slot: Slot::new(
                crate::Entry::new("dns", &options, &crate::Shared::new(plan)).unwrap(),
                None,
            ),
            drops: Drops::of("dns"),
            sessions_max,
            limit: limit.clone(),
            sessions: sessions.clone(),
        };
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        let socket = Datagrams::new(socket).unwrap();
        start(socket, core, stop.clone());
        (address, sessions, limit, stop)
    }

    async fn client(address: SocketAddr) -> UdpSocket {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.connect(address).await.unwrap();
        socket
    }

    #[tokio::test]
    async fn a_session_ends_when_it_is_silent_and_a_drain_waits_for_it() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let idle = Duration::from_millis(200);
        let (address, sessions, limit, stop) =
            receiving(server.local_addr().unwrap(), idle, 10).await;
        let one = client(address).await;
        one.send(b"first").await.unwrap();
        let mut buffer = [0; 16];
        let (_, session) = server.recv_from(&mut buffer).await.unwrap();
        one.send(b"second").await.unwrap();
        assert_eq!(server.recv_from(&mut buffer).await.unwrap(), (6, session), "the same session");
        server.send_to(b"answer", session).await.unwrap();
        assert_eq!(one.recv(&mut buffer).await.unwrap(), 6);
        assert_eq!(limit.available_permits(), 99);
        stop.cancel();
        assert!(sessions.end(Duration::from_secs(10)).await, "it ends with the last session");
        assert_eq!(limit.available_permits(), 100);
    }

    #[tokio::test]
    async fn a_session_ends_when_its_server_refuses_a_datagram() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let idle = Duration::from_hours(1);
        let (address, sessions, _, stop) = receiving(server.local_addr().unwrap(), idle, 10).await;
        let one = client(address).await;
        one.send(b"taken").await.unwrap();
        server.recv_from(&mut [0; 16]).await.unwrap();
        drop(server);
        one.send(b"refused").await.unwrap();
        stop.cancel();
        assert!(sessions.end(Duration::from_secs(10)).await, "it would go on for an hour");
    }

    #[tokio::test]
    async fn one_client_too_many_is_not_heard() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let idle = Duration::from_hours(1);
        let (address, ..) = receiving(server.local_addr().unwrap(), idle, 1).await;
        let (one, two) = (client(address).await, client(address).await);
        let mut buffer = [0; 16];
        one.send(b"one").await.unwrap();
        assert_eq!(server.recv_from(&mut buffer).await.unwrap().0, 3);
        two.send(b"second").await.unwrap();
        one.send(b"more").await.unwrap();
        assert_eq!(server.recv_from(&mut buffer).await.unwrap().0, 4, "that of the first");
        assert_eq!(Drops::of("dns").count(Reason::SessionLimit), 1);
    }
}
