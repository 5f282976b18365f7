//! Ports that are opened at run time, in addition to the entry points of the startup configuration.

use std::collections::BTreeSet;
use std::io;

use parking_lot::{Mutex, MutexGuard};

use super::address::Address;
use super::{Options, Protocol, listen, registry};

/// By their names, which are their addresses: `:9300`, `:5300/udp`.
static OPEN: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

fn open() -> MutexGuard<'static, BTreeSet<String>> {
    OPEN.lock()
}

/// The name of an entry point that is defined only by its port.
fn entry_point_name(port: u16, udp: bool) -> String {
    format!(":{port}{}", if udp { "/udp" } else { "" })
}

/// The options of the entry point of such a name; `None` for all other names.
pub fn options_for(name: &str) -> Option<Options> {
    let address: Address = name.parse().ok()?;
    let is_port = *name == entry_point_name(address.port, address.protocol == Protocol::Udp);
    let options = Options { address: name.to_owned(), ..Options::default() };
    (is_port && address.port > 0).then_some(options)
}

/// The entry point name of a port that this process has open or could open.
pub fn check_available(port: u16, udp: bool) -> io::Result<String> {
    let name = entry_point_name(port, udp);
    if open().contains(&name) || registry::is_unclaimed(&name) {
        return Ok(name);
    }
    let address: Address = name.parse().map_err(io::Error::other)?;
    let tried = match address.protocol {
        Protocol::Tcp => listen::listen(&address, false, 1).map(drop),
        Protocol::Udp => listen::receive(&address, false, 1).map(drop),
    };
    tried.map(|()| name)
}

pub fn set_open(name: &str, is_open: bool) {
    if is_open {
        open().insert(name.to_owned());
    } else {
        open().remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_point_may_be_called_by_its_port() {
        for (name, udp) in [(":9300", false), (":53/udp", true)] {
            assert_eq!(options_for(name).unwrap().is_udp(), udp, "{name}");
        }
        for other in
            ["web", "", ":0", ":", ":70000", "127.0.0.1:80", ":80/tcp", ":080", "web@127.0.0.1"]
        {
            assert!(options_for(other).is_none(), "{other}");
        }
    }

    #[test]
    fn a_port_of_somebody_else_cannot_be_had() {
        let other = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
        let port = other.local_addr().unwrap().port();
        let name = entry_point_name(port, false);
        assert!(check_available(port, false).is_err());
        set_open(&name, true);
        assert_eq!(check_available(port, false).unwrap(), name, "it is ours");
        set_open(&name, false);
        drop(other);
        assert_eq!(check_available(port, false).unwrap(), name);
    }
}
