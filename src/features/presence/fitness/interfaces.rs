//! The machine's network interfaces, from getifaddrs(3), which needs no privilege.
#![expect(unsafe_code, reason = "the standard library cannot list interfaces")]

use std::collections::BTreeMap;
use std::ffi::CStr;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

/// `IFF_UP` and `IFF_LOWER_UP`. `IFF_RUNNING` follows the carrier up to a second late.
const UP_WITH_CARRIER: u32 = 0x1 | 0x1_0000;

#[derive(Debug, Clone, Default)]
pub(super) struct Interface {
    pub(super) has_carrier: bool,
    /// Without link-local IPv6 addresses, which other peers cannot dial.
    pub(super) addresses: Vec<IpAddr>,
    /// These are the same addresses with their prefix lengths.
    pub(super) networks: Vec<IpNet>,
}

/// All interfaces by name. It blocks while the kernel reconfigures the network.
pub(super) fn read() -> io::Result<BTreeMap<String, Interface>> {
    let mut list = std::ptr::null_mut();
    // SAFETY: `list` is a valid place for the pointer.
    if unsafe { libc::getifaddrs(&raw mut list) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let (mut interfaces, mut next) = (BTreeMap::<String, Interface>::new(), list);
    // SAFETY: `next` is null or an entry of the list, which lives until `freeifaddrs`.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        if entry.ifa_name.is_null() {
            continue;
        }
        // SAFETY: the name is a C string that the list owns.
        let name = unsafe { CStr::from_ptr(entry.ifa_name) };
        let interface = interfaces.entry(name.to_string_lossy().into_owned()).or_default();
        interface.has_carrier = entry.ifa_flags & UP_WITH_CARRIER == UP_WITH_CARRIER;
        // SAFETY: the address is null, or the list owns it.
        let Some(address) = (unsafe { ip_of(entry.ifa_addr) }) else { continue };
        // SAFETY: the mask is null, or the list owns it.
        let mask = unsafe { ip_of(entry.ifa_netmask) };
        interface.addresses.push(address);
        interface.networks.extend(mask.and_then(|mask| IpNet::with_netmask(address, mask).ok()));
    }
    // SAFETY: the list came from `getifaddrs`, and nothing refers to it any more.
    unsafe { libc::freeifaddrs(list) };
    Ok(interfaces)
}

/// # Safety
///
/// `address` is null, or points to a socket address of the size that its family implies.
unsafe fn ip_of(address: *const libc::sockaddr) -> Option<IpAddr> {
    // SAFETY: the caller guarantees that it is null or valid.
    let family = unsafe { address.as_ref() }?.sa_family;
    match i32::from(family) {
        libc::AF_INET => {
            // SAFETY: the family names the type.
            let address = unsafe { address.cast::<libc::sockaddr_in>().read_unaligned() };
            Some(address.sin_addr.s_addr.to_ne_bytes().into())
        }
        libc::AF_INET6 => {
            // SAFETY: the family names the type.
            let address = unsafe { address.cast::<libc::sockaddr_in6>().read_unaligned() };
            let ip = Ipv6Addr::from(address.sin6_addr.s6_addr);
            (!ip.is_unicast_link_local()).then_some(ip.into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_has_a_carrier_and_its_address() {
        let loopback = read().unwrap().remove("lo").unwrap();
        assert!(loopback.has_carrier);
        assert!(loopback.addresses.contains(&IpAddr::from([127, 0, 0, 1])));
        assert!(loopback.networks.contains(&"127.0.0.1/8".parse().unwrap()));
    }
}
