//! Who a request comes from, for rules, incidents and fair shares alike.

use std::net::{IpAddr, SocketAddr};

use pontoon_http::{Request, networks};

/// The only place where the firewall reads the client's address.
pub(super) fn address(request: &Request) -> SocketAddr {
    request.exchange().client_socket()
}

/// Who gets one share of what firewalls have in common: an IPv4 address, or an IPv6 /64, since one host has all of that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Client(IpAddr);

impl From<IpAddr> for Client {
    fn from(address: IpAddr) -> Self {
        Self(networks::of_host(address).addr())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_gains_no_share_by_changing_its_address() {
        let client = |text: &str| Client::from(text.parse::<IpAddr>().unwrap());
        assert_eq!(client("2001:db8::1"), client("2001:db8::ffff:2"));
        assert_eq!(client("::ffff:192.0.2.1"), client("192.0.2.1"));
        assert_ne!(client("2001:db8::1"), client("2001:db8:0:1::1"));
        assert_ne!(client("::ffff:192.0.2.1"), client("::ffff:192.0.2.2"));
    }
}
