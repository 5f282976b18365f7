//! Properties of this crate's private parsers, for `tests/properties`. Each panics where it fails.

use std::net::IpAddr;
use std::sync::Arc;

use pontoon_settings::Dns;

use crate::dns::answers::Answers;
use crate::dns::zone::{Transport, Zone};
use crate::helper::neighbor::is_from_holder;

/// A DNS response has its query's id, fits a datagram, and gets no response. A limited client gets no records.
pub fn dns(bytes: &[u8]) {
    let options = Dns { zone: "a.test".to_owned(), ..Dns::default() };
    let txt = |name: &str| vec![name.repeat(40)];
    let zone = Zone::new(&options, Arc::new(txt)).expect("the name is valid");
    let sites = [IpAddr::from([1_u8; 4]), IpAddr::from([1_u8; 16])].into();
    let answers = Answers { sites, ..Answers::default() };
    for (transport, bytes_max) in
        [(Transport::Udp, 1232), (Transport::UdpLimited, 512), (Transport::Tcp, 65_535)]
    {
        let (_, Some(response)) = zone.respond(bytes, transport, &answers) else { continue };
        assert_eq!(response.get(..2), bytes.get(..2));
        assert!(response.len() <= bytes_max);
        assert!(transport != Transport::UdpLimited || response.get(6..10) == Some(&[0; 4]));
        assert_eq!(zone.respond(&response, transport, &answers).1, None);
    }
}

/// An ARP or neighbor discovery packet claims only an address that it contains.
pub fn neighbor(bytes: &[u8]) {
    for (ip, octets) in [(IpAddr::from([b'a'; 4]), 4), (IpAddr::from([b'a'; 16]), 16)] {
        let has_address = bytes.split(|byte| *byte != b'a').any(|run| run.len() >= octets);
        assert!(has_address || !is_from_holder(bytes, ip, [b'm'; 6]));
    }
}
