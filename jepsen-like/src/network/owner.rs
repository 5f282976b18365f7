//! Whose connection it is: Linux tells for each socket its number, and for each process the numbers of its sockets.

use std::net::{IpAddr, SocketAddr};

/// The system's table is told in pieces: a socket may be missing while others come and go.
const LOOKS: usize = 5;

/// The peer, of the processes of all, that has connected from `client` to `server`.
pub(super) fn of(
    client: SocketAddr,
    server: SocketAddr,
    processes: &[Option<u32>],
) -> Option<usize> {
    // One that is listed and has no owner was given up. Reading the table again for each of those lets the relay fall behind.
    let socket = (0..LOOKS).find_map(|_| {
        let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
        Some(format!("socket:[{}]", inode(&table, client, server)?))
    })?;
    processes.iter().position(|process| {
        let Some(process) = process else { return false };
        let Ok(files) = std::fs::read_dir(format!("/proc/{process}/fd")) else { return false };
        let mut files = files.filter_map(Result::ok);
        files.any(|file| {
            std::fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == &*socket)
        })
    })
}

/// The number of the socket that `local` is connected with to `remote`, in the system's table. A port alone does not
/// tell: the system gives it again for another `remote` while an ended connection still has it.
fn inode(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<&str> {
    let ends = [printed(local)?, printed(remote)?];
    table.lines().skip(1).find_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let same = ends.iter().all(|end| words.next() == Some(end));
        same.then(|| words.nth(6))?
    })
}

/// An address as the kernel prints it: as a number of this machine's order.
fn printed(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn this_process_is_found_by_its_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, server) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(of(client, server, &[None, Some(std::process::id())]), Some(1));
        assert_eq!(of(client, server, &[Some(1), None]), None);
        drop(stream);
    }

    #[test]
    fn a_port_that_an_ended_connection_still_has_is_told_apart() {
        let [client, ended, server] = [40000, 8001, 8002].map(|port| ([127, 0, 0, 1], port).into());
        let line = |remote, state, inode| {
            let [local, remote] = [client, remote].map(|end| printed(end).unwrap());
            format!(
                "   0: {local} {remote} {state} 00000000:00000000 00:00000000 00000000 0 0 {inode} 1\n"
            )
        };
        let table = ["  sl  local_address\n", &line(ended, "06", 0), &line(server, "01", 4711)];
        assert_eq!(inode(&table.concat(), client, server), Some("4711"));
    }
}
