//! The three rtnetlink(7) requests that floating addresses need: look up a link, add an address, remove it.

use std::io::{self, Read as _};
use std::net::IpAddr;
use std::time::Duration;

use socket2::{Domain, Socket, Type};

const HEADER_BYTES: usize = 16;
/// `struct ifinfomsg`
const LINK_HEADER_BYTES: usize = 16;
const REPLY_BYTES_MAX: usize = 32 << 10;
const REPLY_MAX: Duration = Duration::from_millis(500);

// From linux/netlink.h and linux/if.h; `libc` has these with other integer types than the messages.
const NLMSG_ERROR: u16 = 2;
const REQUEST: u16 = 0x1;
const ACK: u16 = 0x4;
const CREATE_OR_REPLACE: u16 = 0x400 | 0x100;
const UP_AND_RUNNING: u32 = 0x1 | 0x40;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) index: u32,
    pub(super) is_up: bool,
    pub(super) mac: [u8; 6],
}

pub(super) struct Netlink {
    socket: Socket,
    sequence: u32,
    buffer: Vec<u8>,
}

impl Netlink {
    pub(super) fn open() -> io::Result<Self> {
        let socket = Socket::new(
            Domain::from(libc::AF_NETLINK),
            Type::RAW,
            Some(libc::NETLINK_ROUTE.into()),
        )?;
        socket.set_read_timeout(Some(REPLY_MAX))?;
        Ok(Self { socket, sequence: 0, buffer: vec![0; REPLY_BYTES_MAX] })
    }

    pub(super) fn link(&mut self, name: &str) -> io::Result<Link> {
        let mut body = vec![0; LINK_HEADER_BYTES];
        push_attribute(&mut body, libc::IFLA_IFNAME, &[name.as_bytes(), &[0]].concat());
        let reply = self.call(libc::RTM_GETLINK, 0, &body)?;
        parse_link(reply).ok_or_else(|| io::Error::other("it has no Ethernet address"))
    }

    /// Adds the address, or renews its lifetime.
    ///
    /// With a host prefix, and deprecated for IPv6, it is not chosen as the source of this machine's own connections.
    /// Duplicate address detection would keep an IPv6 address unusable for longer than it lives.
    pub(super) fn add(&mut self, index: u32, ip: IpAddr, lifetime: Duration) -> io::Result<()> {
        let valid = u32::try_from(lifetime.as_secs()).unwrap_or(1);
        let (preferred, flags) = if ip.is_ipv4() {
            (valid, 0)
        } else {
            (0, libc::IFA_F_NODAD | libc::IFA_F_NOPREFIXROUTE)
        };
        let mut body = address_message(index, ip);
        let lifetimes = [preferred, valid, 0, 0].map(u32::to_ne_bytes);
        push_attribute(&mut body, libc::IFA_CACHEINFO, lifetimes.as_flattened());
        push_attribute(&mut body, libc::IFA_FLAGS, &flags.to_ne_bytes());
        self.call(libc::RTM_NEWADDR, ACK | CREATE_OR_REPLACE, &body).map(drop)
    }

    /// Also succeeds if the address or its interface is already gone.
    pub(super) fn remove(&mut self, index: u32, ip: IpAddr) -> io::Result<()> {
        match self.call(libc::RTM_DELADDR, ACK, &address_message(index, ip)) {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EADDRNOTAVAIL | libc::ENODEV)) =>
            {
                Ok(())
            }
            result => result.map(drop),
        }
    }

    /// Sends a request and returns the body of its reply.
    fn call(&mut self, kind: u16, flags: u16, body: &[u8]) -> io::Result<&[u8]> {
        self.sequence = self.sequence.wrapping_add(1);
        let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
        let sequence = self.sequence.to_ne_bytes();
        let (kind, flags) = (kind.to_ne_bytes(), (REQUEST | flags).to_ne_bytes());
        self.socket
            .send(&[&length.to_ne_bytes()[..], &kind, &flags, &sequence, &[0; 4], body].concat())?;
        // Replies to requests that timed out may come first.
        let length = loop {
            let length = self.socket.read(&mut self.buffer)?;
            if field(&self.buffer, 8) == Some(sequence) {
                break length;
            }
        };
        let body = self.buffer.get(HEADER_BYTES..length).ok_or(io::ErrorKind::InvalidData)?;
        if field(&self.buffer, 4).map(u16::from_ne_bytes) != Some(NLMSG_ERROR) {
            return Ok(body);
        }
        match field(body, 0).map(i32::from_ne_bytes).ok_or(io::ErrorKind::InvalidData)? {
            0 => Ok(body),
            code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
        }
    }
}

/// `N` bytes at `offset`.
pub(super) fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn push_attribute(message: &mut Vec<u8>, kind: u16, value: &[u8]) {
    message.extend(u16::try_from(4 + value.len()).unwrap_or(u16::MAX).to_ne_bytes());
    message.extend(kind.to_ne_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
}

/// `struct ifaddrmsg` and the address.
fn address_message(index: u32, ip: IpAddr) -> Vec<u8> {
    let (family, prefix_length, octets) = match ip {
        IpAddr::V4(ip) => (AF_INET, 32, ip.octets().to_vec()),
        IpAddr::V6(ip) => (AF_INET6, 128, ip.octets().to_vec()),
    };
    let mut message = vec![family, prefix_length, 0, libc::RT_SCOPE_UNIVERSE];
    message.extend(index.to_ne_bytes());
    push_attribute(&mut message, libc::IFA_LOCAL, &octets);
    // With this, a removal also compares the prefix length, and so spares an address that an operator has added.
    push_attribute(&mut message, libc::IFA_ADDRESS, &octets);
    message
}

fn parse_link(body: &[u8]) -> Option<Link> {
    let index = u32::from_ne_bytes(field(body, 4)?);
    let is_up = u32::from_ne_bytes(field(body, 8)?) & UP_AND_RUNNING == UP_AND_RUNNING;
    let mut rest = body.get(LINK_HEADER_BYTES..)?;
    loop {
        let length = usize::from(u16::from_ne_bytes(field(rest, 0)?));
        let value = rest.get(4..length)?;
        if u16::from_ne_bytes(field(rest, 2)?) == libc::IFLA_ADDRESS {
            return Some(Link { index, is_up, mac: value.try_into().ok()? });
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_describes_a_link_or_says_why_not() {
        let mut netlink = Netlink::open().unwrap();
        assert_eq!(netlink.link("no-such-link").unwrap_err().raw_os_error(), Some(libc::ENODEV));
        assert_eq!(netlink.link("lo").unwrap(), Link { index: 1, is_up: true, mac: [0; 6] });
        assert_eq!(parse_link(&[0; 64]), None);
    }
}
