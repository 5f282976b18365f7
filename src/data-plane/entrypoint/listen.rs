//! Binds the sockets of entry points, one per core on the same port (`SO_REUSEPORT`). A connection stays on the core that
//! accepts it, and a client's datagrams reach the core that has its session.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::OnceLock;
use std::time::Duration;

use socket2::{Domain, Socket, TcpKeepalive, Type};

use super::EPHEMERAL_PORT_ATTEMPTS;
use super::address::Address;
use super::datagrams::Datagrams;
use super::registry::{self, Kind, Request};
use super::socket_option::set_option;

/// Connections that the kernel holds until they are accepted; it caps this at `net.core.somaxconn`.
const BACKLOG: i32 = 4096;
/// Traefik's.
const KEEPALIVE: Duration = Duration::from_mins(3);
/// Between the probes that find a dead client (Go's value).
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The highest time to live of a packet. Clients usually start with 64 or 128, and each router subtracts one.
const TIME_TO_LIVE_MAX: libc::c_int = 255;

static FREEBIND_ADDRESSES: OnceLock<Vec<IpAddr>> = OnceLock::new();

/// Lets sockets bind to these floating addresses while another machine has them. Only the first call counts.
pub fn allow_absent_addresses(addresses: Vec<IpAddr>) {
    FREEBIND_ADDRESSES.get_or_init(|| addresses);
}

pub(super) fn floating_addresses() -> &'static [IpAddr] {
    FREEBIND_ADDRESSES.get().map_or_default(Vec::as_slice)
}

/// Binds one port for both protocols on the current runtime, for a server that is not an entry point.
pub fn bind_tcp_and_udp(address: &str) -> io::Result<(tokio::net::TcpListener, Datagrams)> {
    let request = |kind| Request { owner: "", address, kind, may_be_activated: false };
    let address: Address = address.parse().map_err(io::Error::other)?;
    let mut tries = if address.port == 0 { EPHEMERAL_PORT_ATTEMPTS } else { 1 };
    loop {
        tries -= 1;
        let tcp = registry::open(request(Kind::Stream), || listen(&address, false, 1))?;
        let same_port = Address { port: tcp.local_addr()?.port(), ..address.clone() };
        let udp = match registry::open(request(Kind::Datagram), || receive(&same_port, false, 1)) {
            Err(_) if tries > 0 => continue,
            sockets => sockets?,
        };
        let (listener, socket) = (tcp.duplicate::<TcpListener>()?, udp.duplicate::<UdpSocket>()?);
        registry::retain([tcp, udp]);
        super::socket_buffers::enlarge_listeners("cluster.dns", std::slice::from_ref(&socket));
        return Ok((listener.try_into()?, Datagrams::new(socket.try_into()?)?));
    }
}

/// Listens `cores` times. Unless `shared`, the port must be free of other processes.
pub(super) fn listen(
    address: &Address,
    shared: bool,
    cores: usize,
) -> io::Result<Vec<TcpListener>> {
    let sockets = reserve(address, shared, cores)?;
    sockets.iter().try_for_each(start)?;
    Ok(sockets.into_iter().map(Into::into).collect())
}

/// As [`listen`], but connections are refused until [`start`].
pub(super) fn reserve(address: &Address, shared: bool, cores: usize) -> io::Result<Vec<Socket>> {
    open(address, Type::STREAM, shared, cores)
}

pub(super) fn start(socket: &Socket) -> io::Result<()> {
    socket.listen(BACKLOG)
}

/// Listens beside reserved sockets, and drops the packets of clients by demanding the highest time to live. A neighbor
/// that sends that value connects, and is reset when the sink closes. A socket filter would drop its packets too, but
/// recent kernels demand `CAP_NET_ADMIN` for a filter on a TCP socket.
pub(super) fn sink(address: SocketAddr) -> io::Result<Socket> {
    let socket = bound(address, Type::STREAM, true)?;
    // An IPv6 socket needs both options, because it also accepts IPv4.
    set_option(&socket, libc::IPPROTO_IP, libc::IP_MINTTL, TIME_TO_LIVE_MAX)?;
    if address.is_ipv6() {
        set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT, TIME_TO_LIVE_MAX)?;
    }
    start(&socket)?;
    Ok(socket)
}

/// As [`listen`], for datagrams.
pub(super) fn receive(address: &Address, shared: bool, cores: usize) -> io::Result<Vec<UdpSocket>> {
    let sockets = open(address, Type::DGRAM, shared, cores)?;
    Ok(sockets.into_iter().map(Into::into).collect())
}

/// As [`receive`], for an address that is resolved already.
pub(super) fn receive_at(
    address: SocketAddr,
    shared: bool,
    cores: usize,
) -> io::Result<Vec<UdpSocket>> {
    Ok(open_at(address, Type::DGRAM, shared, cores)?.into_iter().map(Into::into).collect())
}

fn open(address: &Address, kind: Type, shared: bool, cores: usize) -> io::Result<Vec<Socket>> {
    let mut last = io::Error::from(io::ErrorKind::AddrNotAvailable);
    for candidate in address.candidates()? {
        match open_at(candidate, kind, shared, cores) {
            Err(error) if is_missing_family(&error) => last = error,
            result => return result,
        }
    }
    Err(last)
}

/// True where the machine has no IPv6.
fn is_missing_family(error: &io::Error) -> bool {
    let missing = [libc::EAFNOSUPPORT, libc::EADDRNOTAVAIL];
    error.raw_os_error().is_some_and(|code| missing.contains(&code))
}

fn open_at(address: SocketAddr, kind: Type, shared: bool, cores: usize) -> io::Result<Vec<Socket>> {
    if !shared && address.port() != 0 {
        // A socket that does not share fails where another process listens, even one that would share.
        drop(bound(address, kind, false)?);
    }
    let first = bound(address, kind, true)?;
    let address = first.local_addr()?.as_socket().unwrap_or(address);
    let mut sockets = vec![first];
    while sockets.len() < cores.max(1) {
        sockets.push(bound(address, kind, true)?);
    }
    Ok(sockets)
}

/// Accepted sockets inherit what is set here: no system calls for each connection.
fn bound(address: SocketAddr, kind: Type, share_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), kind, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if floating_addresses().contains(&address.ip()) {
        // Linux applies this option to IPv6 sockets too.
        socket.set_freebind_v4(true)?;
    }
    socket.set_reuse_port(share_port)?;
    socket.set_nonblocking(true)?;
    if kind == Type::STREAM {
        socket.set_reuse_address(true)?;
        configure(&socket)?;
    }
    socket.bind(&address.into())?;
    Ok(socket)
}

pub(super) fn configure(listener: &Socket) -> io::Result<()> {
    listener.set_tcp_nodelay(true)?;
    listener.set_tcp_keepalive(
        &TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE_INTERVAL),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn free(text: &str) -> Address {
        text.parse().unwrap()
    }

    #[test]
    fn cores_share_a_port_that_others_cannot_have() {
        let listeners = listen(&free("127.0.0.1:0"), false, 3).unwrap();
        let port = listeners[0].local_addr().unwrap().port();
        assert!(listeners.iter().all(|listener| listener.local_addr().unwrap().port() == port));
        let again = free(&format!("127.0.0.1:{port}"));
        assert_eq!(listen(&again, false, 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(listen(&again, true, 1).unwrap().len(), 1);
    }

    #[test]
    fn a_sink_neither_accepts_nor_refuses_a_client() {
        let mut cases = vec![("127.0.0.1:0", "127.0.0.1"), (":0", "127.0.0.1")];
        if TcpListener::bind("[::1]:0").is_ok() {
            cases.push((":0", "::1"));
        }
        for (address, client_target) in cases {
            let reserved = reserve(&free(address), false, 1).unwrap().remove(0);
            let local = reserved.local_addr().unwrap().as_socket().unwrap();
            let target = SocketAddr::new(client_target.parse().unwrap(), local.port());
            let connect = |timeout| {
                let connection = std::net::TcpStream::connect_timeout(&target, timeout);
                connection.map(drop).map_err(|error| error.kind())
            };
            let patience = Duration::from_secs(30);

            let sink = sink(local).unwrap();
            let while_dropping = connect(Duration::from_millis(100));
            assert_eq!(while_dropping, Err(io::ErrorKind::TimedOut), "{target} on {local}");
            drop(sink);
            assert_eq!(connect(patience), Err(io::ErrorKind::ConnectionRefused));
            start(&reserved).unwrap();
            assert_eq!(connect(patience), Ok(()));
        }
    }

    #[test]
    fn datagrams_share_a_port_in_the_same_way() {
        let sockets = receive(&free("127.0.0.1:0/udp"), false, 2).unwrap();
        let port = sockets[0].local_addr().unwrap().port();
        assert_eq!(sockets[1].local_addr().unwrap().port(), port);
        let again = free(&format!("127.0.0.1:{port}/udp"));
        assert_eq!(receive(&again, false, 1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(receive(&again, true, 1).unwrap().len(), 1);
    }

    #[test]
    fn accepted_sockets_inherit_their_options() {
        let listener = listen(&free("127.0.0.1:0"), false, 1).unwrap().remove(0);
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let accepted = Socket::from(listener.accept().unwrap().0);
        assert!(accepted.tcp_nodelay().unwrap() && accepted.keepalive().unwrap());
        assert_eq!(accepted.tcp_keepalive_time().unwrap(), KEEPALIVE);
    }
}
