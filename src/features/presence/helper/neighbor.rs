//! Announces an address and probes for another holder: ARP for IPv4 (RFC 5227), neighbor discovery for IPv6 (RFC 4861).

use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};

use socket2::{Domain, Protocol, SockAddr, SockAddrStorage, Socket, Type};

use super::netlink::{Link, field};

const ETHERTYPE_ARP: u16 = 0x0806;
/// Ethernet, IPv4, and the lengths of their addresses.
const ARP_HEADER: [u8; 6] = [0, 1, 8, 0, 6, 4];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOLICITED: u8 = 0x40;
const OVERRIDE: u8 = 0x20;
const SOURCE_LINK_ADDRESS: u8 = 1;
const TARGET_LINK_ADDRESS: u8 = 2;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
/// Packets read in one turn, so that a flood cannot delay renewals.
const PACKETS_MAX: usize = 512;

pub(super) struct Neighbors {
    pub(super) link: Link,
    ip: IpAddr,
    socket: Socket,
}

/// A packet in which another host uses the address as its own.
#[derive(Clone, Copy)]
pub(super) struct Sighting {
    pub(super) mac: Option<[u8; 6]>,
    pub(super) is_reply: bool,
}

impl Sighting {
    fn new(packet: &[u8], ip: IpAddr) -> Self {
        if ip.is_ipv4() {
            return Self { mac: field(packet, 8), is_reply: packet.get(7) == Some(&ARP_REPLY) };
        }
        let is_reply = packet.get(4).is_some_and(|flags| flags & SOLICITED != 0);
        Self { mac: field(packet, 26), is_reply }
    }
}

impl Neighbors {
    pub(super) fn open(ip: IpAddr, link: Link) -> io::Result<Self> {
        let socket = if ip.is_ipv4() {
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
            socket.bind(&broadcast(link.index)?)?;
            socket
        } else {
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            socket.bind_device_by_index_v6(std::num::NonZeroU32::new(link.index))?;
            socket.set_multicast_hops_v6(255)?;
            // This machine must not answer its own probes.
            socket.set_multicast_loop_v6(false)?;
            socket
        };
        socket.set_nonblocking(true)?;
        Ok(Self { link, ip, socket })
    }

    /// Makes the neighbors send the address's packets to this machine.
    pub(super) fn announce(&self) -> io::Result<()> {
        match self.ip {
            // Some routers only learn from requests, others only from replies.
            IpAddr::V4(ip) => {
                self.send_arp(ARP_REQUEST, ip, ip).and_then(|()| self.send_arp(ARP_REPLY, ip, ip))
            }
            IpAddr::V6(ip) => self.send_icmp(
                [ADVERTISEMENT, 0, 0, 0, OVERRIDE],
                ip,
                TARGET_LINK_ADDRESS,
                ALL_NODES,
            ),
        }
    }

    /// Asks who has the address, without changing any neighbor's entry for it.
    pub(super) fn probe(&self) -> io::Result<()> {
        match self.ip {
            IpAddr::V4(ip) => self.send_arp(ARP_REQUEST, Ipv4Addr::UNSPECIFIED, ip),
            IpAddr::V6(ip) => {
                let group = SOLICITED_NODES.to_bits() | (ip.to_bits() & 0xff_ffff);
                self.send_icmp([SOLICITATION, 0, 0, 0, 0], ip, SOURCE_LINK_ADDRESS, group.into())
            }
        }
    }

    /// A sighting since the last call; if possible, one that is not a reply.
    pub(super) fn other_holder(&self) -> Option<Sighting> {
        let (mut buffer, mut found) = ([0; 64], None::<Sighting>);
        for _ in 0..PACKETS_MAX {
            let Ok(length) = (&self.socket).read(&mut buffer) else { break };
            let packet = buffer.get(..length).unwrap_or_default();
            if is_from_holder(packet, self.ip, self.link.mac) && found.is_none_or(|it| it.is_reply)
            {
                found = Some(Sighting::new(packet, self.ip));
            }
        }
        found
    }

    fn send_arp(&self, operation: u8, sender: Ipv4Addr, target: Ipv4Addr) -> io::Result<()> {
        let mac = self.link.mac;
        let target_mac = if operation == ARP_REPLY { mac } else { [0; 6] };
        let (sender, target) = (sender.octets(), target.octets());
        let packet =
            [&ARP_HEADER[..], &[0, operation], &mac, &sender, &target_mac, &target].concat();
        self.socket.send_to(&packet, &broadcast(self.link.index)?).map(drop)
    }

    /// The kernel fills in the checksum.
    fn send_icmp(
        &self,
        head: [u8; 5],
        target: Ipv6Addr,
        option: u8,
        to: Ipv6Addr,
    ) -> io::Result<()> {
        let packet = [&head[..], &[0; 3], &target.octets(), &[option, 1], &self.link.mac].concat();
        self.socket.send_to(&packet, &SocketAddrV6::new(to, 0, 0, self.link.index).into()).map(drop)
    }
}

pub(crate) fn is_from_holder(packet: &[u8], ip: IpAddr, own_mac: [u8; 6]) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            packet.starts_with(&ARP_HEADER)
                && field(packet, 14) == Some(ip.octets())
                && field(packet, 8) != Some(own_mac)
        }
        IpAddr::V6(ip) => {
            packet.first() == Some(&ADVERTISEMENT)
                && field(packet, 8) == Some(ip.octets())
                && field(packet, 26) != Some(own_mac)
        }
    }
}

/// The Ethernet broadcast address of an interface, for ARP.
#[expect(unsafe_code, reason = "socket2 has no constructor for link-layer addresses")]
fn broadcast(index: u32) -> io::Result<SockAddr> {
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET.try_into().map_err(io::Error::other)?,
        sll_protocol: ETHERTYPE_ARP.to_be(),
        sll_ifindex: index.try_into().map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0, 0],
    };
    let length = size_of_val(&address).try_into().map_err(io::Error::other)?;
    let mut storage = SockAddrStorage::zeroed();
    // SAFETY: `sockaddr_ll` is one of the platform's socket address types, all of which fit into the storage.
    *unsafe { storage.view_as::<libc::sockaddr_ll>() } = address;
    // SAFETY: the storage holds an initialized `sockaddr_ll` with the matching family and length.
    Ok(unsafe { SockAddr::new(storage, length) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_another_host_that_uses_the_address_counts_as_its_holder() {
        let (ip, own) = ([192, 0, 2, 10], [2; 6]);
        let arp = |mac: [u8; 6], sender: [u8; 4]| {
            [&ARP_HEADER[..], &[0, ARP_REQUEST], &mac, &sender, &[0; 6], &ip].concat()
        };
        assert!(is_from_holder(&arp([3; 6], ip), ip.into(), own));
        assert!(!is_from_holder(&arp(own, ip), ip.into(), own));
        assert!(!is_from_holder(&arp([3; 6], [0; 4]), ip.into(), own));
        assert!(!is_from_holder(&ARP_HEADER, ip.into(), own));
        assert_eq!(broadcast(1).unwrap().domain(), Domain::PACKET);
    }
}
