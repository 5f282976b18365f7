//! `ipAllowList`: lets only listed addresses connect. `ipWhiteList` is its deprecated name.
//!
//! Traefik v3: TCP middlewares, `IPAllowList`.

use std::net::IpAddr;

use pontoon_http::networks::Networks;

use super::{Admission, BuildError, Middleware};
use crate::options;

pub(super) struct IpAllowList(Networks);

impl IpAllowList {
    pub(super) fn new(options: &options::IpAllowList) -> Result<Self, BuildError> {
        if options.source_range.is_empty() {
            return Err(BuildError::NoRange);
        }
        let networks = Networks::parse(&options.source_range);
        networks.map(Self).map_err(|error| BuildError::Network(error.0))
    }
}

impl Middleware for IpAllowList {
    fn admit(&self, client: IpAddr) -> Admission {
        if self.0.contains(client) { Admission::Admitted(None) } else { Admission::Refused }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(ranges: &[&str]) -> Result<IpAllowList, BuildError> {
        let source_range = ranges.iter().map(ToString::to_string).collect();
        IpAllowList::new(&options::IpAllowList { source_range })
    }

    #[test]
    fn only_listed_addresses_pass() {
        let list = list(&["127.0.0.0/29", "::1", " 10.0.0.1"]).unwrap();
        for (client, passes) in [
            ("127.0.0.7", true),
            ("::ffff:127.0.0.7", true),
            ("127.0.0.9", false),
            ("::1", true),
            ("10.0.0.1", true),
            ("10.0.0.2", false),
        ] {
            let admission = list.admit(client.parse().unwrap());
            assert_eq!(matches!(admission, Admission::Admitted(_)), passes, "{client}");
        }
    }

    #[test]
    fn a_list_needs_addresses() {
        assert_eq!(list(&[]).err(), Some(BuildError::NoRange));
        assert_eq!(list(&["x"]).err(), Some(BuildError::Network("x".to_owned())));
    }
}
