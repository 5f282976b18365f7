//! Finds the process that owns a TCP connection, by matching the socket's inode against each peer's file descriptors.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;

use socket2::{Socket, Type};

/// Of `linux/sock_diag.h`.
const SOCK_DIAG_BY_FAMILY: u16 = 20;
/// The length of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// Where `idiag_inode` is in `nlmsghdr` and `inet_diag_msg`.
const INODE_OFFSET: usize = 84;

/// The peer whose process has connected from `client` to `server`.
pub(crate) fn find(
    client: SocketAddr,
    server: SocketAddr,
    processes: &[Option<u32>],
) -> Option<usize> {
    let socket = format!("socket:[{}]", inode(client, server)?);
    processes.iter().position(|process| {
        let Some(process) = process else { return false };
        let Ok(files) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
        let mut files = files.filter_map(Result::ok);
        files.any(|file| {
            std::fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == &*socket)
        })
    })
}

/// The number of the socket that connects `local` to `remote` (`sock_diag(7)`). Reading /proc/net/tcp instead takes so long,
/// with the ended connections of a run in it, that a relay falls behind peers that reconnect.
fn inode(local: SocketAddr, remote: SocketAddr) -> Option<u32> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let request = [
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &u16::try_from(libc::NLM_F_REQUEST).ok()?.to_ne_bytes(),
        // Sequence number and port id.
        &[0; 8],
        &[u8::try_from(libc::AF_INET).ok()?, u8::try_from(libc::IPPROTO_TCP).ok()?, 0, 0],
        // In any state.
        &[0xff; 4],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        // The rest of the address, and any interface.
        &[0; 16],
        // No cookie.
        &[0xff; 8],
    ];
    let protocol = Some(libc::NETLINK_SOCK_DIAG.into());
    let mut kernel = Socket::new(libc::AF_NETLINK.into(), Type::DGRAM, protocol).ok()?;
    kernel.write_all(&request.concat()).ok()?;
    let mut response = [0; 512];
    let length = kernel.read(&mut response).ok()?;
    let response = response.get(..length)?;
    let found = response.get(4..6)? == SOCK_DIAG_BY_FAMILY.to_ne_bytes();
    let inode = response.get(INODE_OFFSET..)?.first_chunk()?;
    found.then(|| u32::from_ne_bytes(*inode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_found_by_its_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, server) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(find(client, server, &[None, Some(std::process::id())]), Some(1));
        assert_eq!(find(client, server, &[Some(1), None]), None);
        drop(stream);
        assert_eq!(find(client, server, &[Some(std::process::id())]), None);
    }
}
