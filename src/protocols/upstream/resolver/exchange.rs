//! Sends one query to the name servers: over UDP, and over TCP if the response is truncated.
//!
//! A query gets its own socket, and so a random port (RFC 5452), while few are pending. Further ones share those sockets, so
//! that unanswered queries neither use up descriptors nor make others wait for one. All sockets belong to the resolver's
//! thread, so no query depends on the runtime of another caller.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Error;
use super::config::ResolvConf;
use super::entry::runtime;

const SOCKETS_PER_SERVER: usize = 8;
/// A quarter of the IDs, so that a free one is found quickly.
const QUERIES_PER_SOCKET: usize = 16_384;
const RETRANSMIT_INTERVAL: Duration = Duration::from_secs(1);
/// How long an unanswered query counts towards [`BURST`].
const BURST_INTERVAL: Duration = Duration::from_millis(10);
/// The size that queries offer (RFC 6891). Without EDNS, servers such as Consul silently send only some addresses.
const EDNS_BYTES: u16 = 1232;
/// Some firewalls drop queries with EDNS, so later retransmissions lack it.
const EDNS_TIMEOUT: Duration = Duration::from_millis(1500);
const DATAGRAM_BYTES_MAX: usize = 4096;
/// The TC flag, in the third byte of a message.
const TRUNCATED: u8 = 0b10;

/// Paces new queries, so that many names at once do not overflow a socket buffer.
static BURST: Semaphore = Semaphore::const_new(64);
static TCP_CONNECTIONS: Semaphore = Semaphore::const_new(16);
static CHANNELS: Mutex<BTreeMap<SocketAddr, Vec<Weak<Channel>>>> = Mutex::new(BTreeMap::new());

/// `None` if the response is truncated.
type Reply = Result<Option<Message>, Error>;
/// The pending queries of a socket by ID. The sender is taken by the reply.
type Pending = Mutex<HashMap<u16, (Message, Option<oneshot::Sender<Reply>>)>>;

/// Tries the name servers in order, until one responds without an error or reports that the name does not exist.
pub(super) async fn query(
    config: &ResolvConf,
    name: &str,
    kind: RecordType,
) -> Result<Message, Error> {
    let name = Name::from_ascii(format!("{name}.")).map_err(|_invalid| Error::NotFound)?;
    let request = recursive_query(name, kind);
    let mut failure = Error::Timeout;
    for attempt in 0..config.attempts {
        let edns_for = if attempt == 0 { EDNS_TIMEOUT } else { Duration::ZERO };
        for &server in &config.servers {
            let exchange = Box::pin(exchange(server, &request, config.uses_tcp, edns_for));
            let response = timeout(config.timeout, exchange).await.unwrap_or(Err(Error::Timeout));
            match response.and_then(check_status) {
                result @ (Ok(_) | Err(Error::NotFound)) => return result,
                Err(error) => failure = error,
            }
        }
    }
    Err(failure)
}

/// A query with the RD flag.
pub fn recursive_query(name: Name, kind: RecordType) -> Message {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    request.add_query(Query::query(name, kind));
    request
}

/// Whether the response is a success or NXDOMAIN, so that no other server needs to be queried.
pub fn is_conclusive(response: &Message) -> bool {
    matches!(response.metadata.response_code, ResponseCode::NoError | ResponseCode::NXDomain)
}

/// Sends a query or an idempotent, unsigned update to one server, without EDNS, and returns the response whatever its code.
/// It retransmits until it is dropped, so the caller must set a timeout.
pub async fn send(server: SocketAddr, request: Message) -> Result<Message, Error> {
    let task =
        runtime()?.spawn(async move { exchange(server, &request, false, Duration::ZERO).await });
    AbortOnDropHandle::new(task).await.map_err(io::Error::from)?
}

async fn exchange(
    server: SocketAddr,
    request: &Message,
    uses_tcp: bool,
    edns_for: Duration,
) -> Result<Message, Error> {
    let is_understood = |response: &Message| {
        edns_for.is_zero() || is_conclusive(response) || response.edns.is_some()
    };
    let mut response = if uses_tcp { None } else { over_udp(server, request, edns_for).await? };
    if response.as_ref().is_some_and(|it| !is_understood(it)) {
        response = over_udp(server, request, Duration::ZERO).await?;
    }
    match response {
        Some(response) => Ok(response),
        None => Ok(over_tcp(server, request).await?),
    }
}

fn check_status(response: Message) -> Result<Message, Error> {
    let metadata = &response.metadata;
    let is_referral =
        response.answers.is_empty() && !metadata.authoritative && !metadata.recursion_available;
    match metadata.response_code {
        ResponseCode::NoError if is_referral => Err(Error::Rejected("No Recursion")),
        ResponseCode::NoError => Ok(response),
        ResponseCode::NXDomain => Err(Error::NotFound),
        code => Err(Error::Rejected(code.to_str())),
    }
}

async fn over_udp(server: SocketAddr, request: &Message, edns_for: Duration) -> Reply {
    let permit = BURST.acquire().await;
    let (sender, mut receiver) = oneshot::channel();
    let slot = Slot::new(Channel::to(server)?, request, sender)?;
    let started = Instant::now();
    let bytes = || encode(slot.id, request, started.elapsed() < edns_for);
    slot.channel.socket.send(&bytes()?).await?;
    let mut waited = timeout(BURST_INTERVAL, &mut receiver).await;
    drop(permit);
    // The caller's timeout ends this.
    loop {
        if let Ok(reply) = waited {
            return reply.unwrap_or(Err(Error::Timeout));
        }
        waited = timeout(RETRANSMIT_INTERVAL, &mut receiver).await;
        if waited.is_err() {
            slot.channel.socket.send(&bytes()?).await?;
        }
    }
}

async fn over_tcp(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let _permit = TCP_CONNECTIONS.acquire().await;
    let bytes = encode(rand::random(), request, false)?;
    let length = u16::try_from(bytes.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[length.to_be_bytes().as_slice(), bytes.as_slice()].concat()).await?;
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    decode(&bytes, request).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn encode(id: u16, request: &Message, has_edns: bool) -> io::Result<Vec<u8>> {
    let mut message = request.clone();
    message.metadata.id = id;
    if has_edns {
        message.edns.insert(Edns::new()).set_max_payload(EDNS_BYTES);
    }
    message.to_vec().map_err(io::Error::other)
}

/// `None` unless this is a response to `request`. A rejection need not repeat the question, nor the response to an update its
/// zone (RFC 2136 §3.8).
fn decode(bytes: &[u8], request: &Message) -> Option<Message> {
    let message = Message::from_vec(bytes).ok()?;
    let is_match = request.metadata.op_code == OpCode::Update
        || match message.queries.first() {
            None => !is_conclusive(&message),
            first => first == request.queries.first(),
        };
    (is_match && message.metadata.message_type == MessageType::Response).then_some(message)
}

/// A UDP socket to one name server. It closes with its last query.
struct Channel {
    socket: Arc<UdpSocket>,
    pending: Arc<Pending>,
    _receiver: AbortOnDropHandle<()>,
}

impl Channel {
    fn to(server: SocketAddr) -> io::Result<Arc<Self>> {
        let mut all = CHANNELS.lock();
        all.retain(|_, channels| {
            channels.retain(|channel| channel.strong_count() > 0);
            !channels.is_empty()
        });
        let channels = all.entry(server).or_default();
        // The oldest gets no more queries, so that it closes and the ports keep changing.
        if channels.len() >= SOCKETS_PER_SERVER
            && let Some(channel) =
                channels.get(rand::random_range(1..SOCKETS_PER_SERVER)).and_then(Weak::upgrade)
        {
            return Ok(channel);
        }
        let channel = Arc::new(Self::open(server)?);
        channels.push(Arc::downgrade(&channel));
        Ok(channel)
    }

    fn open(server: SocketAddr) -> io::Result<Self> {
        let local: IpAddr = if server.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = std::net::UdpSocket::bind((local, 0))?;
        socket.connect(server)?;
        socket.set_nonblocking(true)?;
        let (socket, pending) = (Arc::new(UdpSocket::from_std(socket)?), Arc::default());
        let receiver = Handle::current().spawn(receive(Arc::clone(&socket), Arc::clone(&pending)));
        Ok(Self { socket, pending, _receiver: AbortOnDropHandle::new(receiver) })
    }
}

async fn receive(socket: Arc<UdpSocket>, pending: Arc<Pending>) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        match socket.recv(&mut buffer).await {
            Ok(length) => deliver(&pending, buffer.get(..length).unwrap_or_default()),
            Err(error) => {
                let error = Error::from(error);
                for sender in pending.lock().values_mut().filter_map(|(_, sender)| sender.take()) {
                    drop(sender.send(Err(error.clone())));
                }
            }
        }
    }
}

fn deliver(pending: &Pending, datagram: &[u8]) {
    let &[high, low, flags, ..] = datagram else { return };
    let mut pending = pending.lock();
    let Some((request, sender)) = pending.get_mut(&u16::from_be_bytes([high, low])) else {
        return;
    };
    // A truncated response may end within a record.
    let is_truncated = flags & TRUNCATED != 0 || datagram.len() == DATAGRAM_BYTES_MAX;
    let response = if is_truncated { None } else { decode(datagram, request) };
    if let Some(sender) = sender.take_if(|_| is_truncated || response.is_some()) {
        drop(sender.send(Ok(response)));
    }
}

/// Reserves an ID on a channel.
struct Slot {
    channel: Arc<Channel>,
    id: u16,
}

impl Slot {
    fn new(
        channel: Arc<Channel>,
        request: &Message,
        sender: oneshot::Sender<Reply>,
    ) -> Result<Self, Error> {
        let mut pending = channel.pending.lock();
        if pending.len() >= QUERIES_PER_SOCKET {
            return Err(Error::Local(libc::ENOBUFS));
        }
        let mut id: u16 = rand::random();
        while pending.contains_key(&id) {
            id = id.wrapping_add(1);
        }
        pending.insert(id, (request.clone(), Some(sender)));
        drop(pending);
        Ok(Self { channel, id })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.channel.pending.lock().remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(name: &str) -> Message {
        recursive_query(Name::from_ascii(name).unwrap(), RecordType::A)
    }

    /// What the query with ID 7 for `app.test` gets from a datagram.
    fn reply_to(id: u16, name: &str, flags: u8) -> Option<Reply> {
        let (sender, mut receiver) = oneshot::channel();
        let pending = Mutex::new(HashMap::from([(7, (request("app.test."), Some(sender)))]));
        let mut datagram = encode(id, &request(name), true).unwrap();
        datagram[2] |= flags;
        deliver(&pending, &datagram);
        receiver.try_recv().ok()
    }

    #[test]
    fn only_the_response_to_a_query_ends_it() {
        const RESPONSE: u8 = 0x80;
        assert!(matches!(reply_to(7, "APP.test.", RESPONSE), Some(Ok(Some(_)))));
        assert!(matches!(reply_to(7, "app.test.", RESPONSE | TRUNCATED), Some(Ok(None))));
        assert!(reply_to(8, "app.test.", RESPONSE).is_none());
        assert!(reply_to(7, "other.test.", RESPONSE).is_none());
        assert!(reply_to(7, "app.test.", 0).is_none());
    }
}
