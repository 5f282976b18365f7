//! Sockets that systemd opened for us: `LISTEN_FDS` and `LISTEN_FDNAMES`, as `sd_listen_fds(3)` says.
//!
//! Traefik v3: socket activation. A socket belongs to the entry point of its name (`FileDescriptorName=` in the unit)
//! and stands in the place of that entry point's `address`.
//!
//! For HTTP/3 an entry point takes a datagram socket of its name, too.
//!
//! Differs: datagram sockets are taken for UDP entry points, too; a socket that no entry point uses is said at start.

use std::collections::HashMap;
use std::env;
use std::io;
use std::os::fd::{FromRawFd as _, RawFd};
use std::sync::OnceLock;

use parking_lot::Mutex;
use socket2::{Socket, Type};
use tracing::warn;

/// The first inherited descriptor (`SD_LISTEN_FDS_START`).
const LISTEN_FDS_START: RawFd = 3;
/// More descriptors than this are not looked at.
const COUNT_MAX: usize = 1024;

type Sockets = HashMap<String, Vec<Socket>>;

/// Takes the socket of this kind for `name`; `None` where systemd passed none. It is an error if there are several, or
/// only one that is neither a stream's nor for datagrams.
pub(super) fn take(name: &str, kind: Type) -> io::Result<Option<Socket>> {
    let mut sockets = all().lock();
    take_one(sockets.entry(name.to_owned()).or_default(), kind)
}

/// Logs the inherited sockets that no entry point uses.
pub fn warn_unused() {
    let sockets = all().lock();
    for (name, _) in sockets.iter().filter(|(_, unused)| !unused.is_empty()) {
        warn!(
            name,
            "systemd passed a socket that no entry point uses: it needs the name of one, and the same protocol"
        );
    }
}

fn all() -> &'static Mutex<Sockets> {
    static ALL: OnceLock<Mutex<Sockets>> = OnceLock::new();
    ALL.get_or_init(|| {
        let variable = |name: &str| env::var(name).ok();
        let names = passed(
            std::process::id(),
            variable("LISTEN_PID").as_deref(),
            variable("LISTEN_FDS").as_deref(),
            variable("LISTEN_FDNAMES").as_deref(),
        );
        let mut sockets = Sockets::new();
        for (descriptor, name) in (LISTEN_FDS_START..).zip(names) {
            match adopt(descriptor) {
                Ok(socket) => sockets.entry(name).or_default().push(socket),
                Err(error) => {
                    warn!(%error, name, "systemd passed a descriptor that is not a socket");
                }
            }
        }
        Mutex::new(sockets)
    })
}

/// The names of the descriptors that were passed to this process, and not to one that started it.
fn passed(me: u32, pid: Option<&str>, count: Option<&str>, names: Option<&str>) -> Vec<String> {
    if pid.and_then(|pid| pid.parse().ok()) != Some(me) {
        return Vec::new();
    }
    let count: usize = count.and_then(|count| count.parse().ok()).unwrap_or(0);
    let names = names.unwrap_or_default().split(':');
    // What has no name is `unknown`, as sd_listen_fds_with_names(3) says.
    let named = names.map(|name| if name.is_empty() { "unknown" } else { name });
    let all = named.chain(std::iter::repeat("unknown"));
    all.take(count.min(COUNT_MAX)).map(str::to_owned).collect()
}

/// Removes the only socket of this kind.
fn take_one(sockets: &mut Vec<Socket>, kind: Type) -> io::Result<Option<Socket>> {
    let is_meant = |socket: &mut Socket| socket.r#type().is_ok_and(|it| it == kind);
    let mut found = sockets.extract_if(.., is_meant);
    let Some(socket) = found.next() else { return Ok(None) };
    if found.next().is_some() {
        return Err(io::Error::other(
            "systemd passed several sockets of this name and kind: an entry point takes one of each",
        ));
    }
    if kind == Type::STREAM && !socket.is_listener()? {
        return Err(io::Error::other("the socket that systemd passed is not listening"));
    }
    Ok(Some(socket))
}

#[expect(unsafe_code, reason = "the standard library cannot take over descriptors by number")]
fn adopt(descriptor: RawFd) -> io::Result<Socket> {
    // SAFETY: the call only looks at a number; what is not open is an error.
    if unsafe { libc::fcntl(descriptor, libc::F_GETFD) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is open, LISTEN_PID says that it was passed to this process for its use, and `all` runs
    // once, so that nothing else in it owns the number.
    let socket = unsafe { Socket::from_raw_fd(descriptor) };
    socket.set_cloexec(true)?;
    socket.set_nonblocking(true)?;
    // Fails for what is no socket.
    socket.r#type()?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use socket2::Domain;

    use super::*;

    /// "listener picked by FD name = EP name".
    #[test]
    fn descriptors_have_their_names_in_order() {
        let names = |pid, count, names| passed(7, pid, count, names);
        assert_eq!(names(Some("7"), Some("2"), Some("web:secure")), ["web", "secure"]);
        assert_eq!(names(Some("7"), Some("3"), Some("web:")), ["web", "unknown", "unknown"]);
        assert_eq!(names(Some("7"), Some("1"), None), ["unknown"]);
        assert_eq!(names(Some("7"), Some("99999"), None).len(), COUNT_MAX);
        for (pid, count) in [(Some("8"), Some("1")), (None, Some("1")), (Some("7"), None)] {
            assert!(names(pid, count, Some("web")).is_empty(), "{pid:?} {count:?}");
        }
    }

    #[test]
    fn a_socket_must_be_the_only_one_of_its_kind() {
        let socket = |kind| Socket::new(Domain::IPV4, kind, None).unwrap();
        let (stream, datagram) = (Type::STREAM, Type::DGRAM);
        assert!(take_one(&mut Vec::new(), stream).unwrap().is_none());
        assert!(take_one(&mut vec![socket(datagram)], stream).unwrap().is_none());
        assert!(take_one(&mut vec![socket(stream)], stream).is_err(), "it does not listen");
        assert!(take_one(&mut vec![socket(datagram), socket(datagram)], datagram).is_err());
        // `ListenStream=443` and `ListenDatagram=443` in one unit.
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut both = vec![listener.into(), socket(datagram)];
        assert!(take_one(&mut both, stream).unwrap().is_some());
        assert!(take_one(&mut both, datagram).unwrap().is_some());
        assert!(both.is_empty());
    }
}
