//! Responses to well-formed, unusual and malformed queries.

use std::sync::Arc;

use pontoon_settings::DnsRecord;
use proptest::prelude::*;

use super::*;

fn zone() -> Zone {
    let txt = |name: &str| match name {
        "_acme-challenge.edge.test" => vec!["one".to_owned(), "two".to_owned()],
        "long.edge.test" => vec!["x".repeat(600)],
        "huge.edge.test" => vec!["x".repeat(1300)],
        _ => Vec::new(),
    };
    let record = |fields: [&str; 3]| {
        let [name, kind, value] = fields.map(str::to_owned);
        DnsRecord { name, kind, value, ..DnsRecord::default() }
    };
    let records = [
        ["ns1", "A", "192.0.2.1"],
        ["@", "MX", "10 mail.other.test"],
        ["@", "MX", "10 Mail.other.test."],
        ["@", "TXT", "v=spf1 mx -all"],
        ["@", "CAA", "0 issue \"ca.test\""],
        ["none", "MX", "0 ."],
        ["_imaps._tcp", "SRV", "0 1 993 mail.other.test"],
        ["key._domainkey", "CNAME", "key._domainkey.other.test"],
    ];
    let options = Dns {
        zone: "Edge.test".to_owned(),
        name_servers: ["ns1.edge.test", "ns2.edge.test"].map(str::to_owned).into(),
        records: records.map(record).into(),
        ..Dns::default()
    };
    Zone::new(&options, Arc::new(txt)).unwrap()
}

fn query(name: &str, kind: RecordType) -> Message {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    message
}

fn with_edns(mut message: Message, version: u8) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(4096).set_version(version).set_dnssec_ok(true);
    message.set_edns(edns);
    message
}

fn respond(bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let ip = |text: &str| text.parse::<IpAddr>().unwrap();
    let sites = ["192.0.2.1", "192.0.2.2", "2001:db8::1"].map(ip).into();
    let answers = Answers { sites, name_servers: [ip("192.0.2.3")].into(), is_cut_off: false };
    zone().respond(bytes, transport, &answers).1
}

fn ask(query: &Message, transport: Transport) -> Message {
    Message::from_vec(&respond(&query.to_vec().unwrap(), transport).unwrap()).unwrap()
}

fn data(name: &str, kind: RecordType) -> Vec<String> {
    let response = ask(&query(name, kind), Transport::Udp);
    let Metadata { id, authoritative, recursion_available, response_code, .. } = response.metadata;
    assert!(id == 7 && authoritative && !recursion_available);
    assert_eq!(response_code, ResponseCode::NoError);
    assert_eq!(response.queries[0].name.to_ascii(), name, "the case is kept");
    assert_eq!(response.authorities.len(), usize::from(response.answers.is_empty()));
    assert!(response.authorities.iter().all(|it| it.record_type() == RecordType::SOA));
    let mut data: Vec<_> = response.answers.iter().map(|it| it.data.to_string()).collect();
    data.sort();
    data
}

#[test]
fn every_name_in_the_zone_has_the_addresses() {
    for name in ["edge.test.", "a.B.eDgE.tEsT."] {
        assert_eq!(data(name, RecordType::A), ["192.0.2.1", "192.0.2.2"]);
        assert_eq!(data(name, RecordType::ANY), ["192.0.2.1", "192.0.2.2"]);
        assert_eq!(data(name, RecordType::AAAA), ["2001:db8::1"]);
    }
    assert_eq!(data("EDGE.test.", RecordType::NS), ["ns1.edge.test.", "ns2.edge.test."]);
    assert_eq!(data("edge.test.", RecordType::SOA).len(), 1);
    assert_eq!(data("_ACME-challenge.edge.test.", RecordType::TXT), ["one", "two"]);
}

#[test]
fn static_records_serve_name_servers_and_mail() {
    use RecordType::{A, AAAA, ANY, CAA, MX, NS, SRV, TXT};
    for (name, kind, expected) in [
        ("nS1.edge.test.", A, "192.0.2.1"),
        ("ns1.edge.test.", ANY, "192.0.2.1"),
        ("ns1.edge.test.", AAAA, ""),
        ("ns2.edge.test.", A, "192.0.2.3"),
        ("edge.test.", MX, "10 mail.other.test."),
        ("edge.test.", TXT, "v=spf1 mx -all"),
        ("edge.test.", CAA, "0 issue \"ca.test\""),
        ("none.edge.test.", MX, "0 ."),
        ("_imaps._tcp.edge.test.", SRV, "0 1 993 mail.other.test."),
        ("_tcp.edge.test.", SRV, ""),
        ("key._domainkey.edge.test.", TXT, "key._domainkey.other.test."),
        ("key._domainkey.edge.test.", A, "key._domainkey.other.test."),
    ] {
        assert_eq!(data(name, kind).join(","), expected, "{name} {kind}");
    }
    let glue = ask(&query("edge.test.", NS), Transport::Udp).additionals;
    let glue: Vec<_> =
        glue.iter().map(|it| format!("{} {} {}", it.name, it.ttl, it.data)).collect();
    assert_eq!(glue, ["ns1.edge.test. 300 192.0.2.1"]);
    assert_eq!(ask(&query("edge.test.", NS), Transport::UdpLimited).additionals, []);
}

#[test]
fn a_peer_outside_its_cluster_fails_only_what_it_cannot_know() {
    use RecordType::{A, AAAA, CAA, MX, NS, SOA, TXT};
    let code = |name: &str, kind| {
        let answers = Answers { is_cut_off: true, ..Answers::default() };
        let bytes = query(&format!("{name}edge.test."), kind).to_vec().unwrap();
        let response = zone().respond(&bytes, Transport::Udp, &answers).1.unwrap();
        Message::from_vec(&response).unwrap().metadata.response_code
    };
    for (name, kind) in [("", A), ("www.", AAAA), ("_acme-challenge.www.", TXT)] {
        assert_eq!(code(name, kind), ResponseCode::ServFail, "{name} {kind}");
    }
    for (name, kind) in [("ns1.", A), ("", MX), ("", NS), ("", SOA), ("a.", CAA), ("a.", TXT)] {
        assert_eq!(code(name, kind), ResponseCode::NoError, "{name} {kind}");
    }
}

#[test]
fn missing_types_get_no_data_with_the_soa() {
    use RecordType::{CAA, HTTPS, NS, SOA, TXT, Unknown};
    for kind in [CAA, HTTPS, NS, SOA, TXT, Unknown(1000)] {
        assert_eq!(data("a.edge.test.", kind), [""; 0]);
    }
    let ttl = |kind| ask(&query("a.edge.test.", kind), Transport::Udp).authorities[0].ttl;
    assert_eq!([ttl(CAA), ttl(TXT)], [5, 1]);
}

#[test]
fn other_queries_get_an_error_code_and_no_records() {
    let changed = |change: fn(&mut Message)| {
        let mut message = query("edge.test.", RecordType::A);
        change(&mut message);
        message
    };
    for (query, code) in [
        (query("test.", RecordType::A), ResponseCode::Refused),
        (query("notedge.test.", RecordType::A), ResponseCode::Refused),
        (query("edge.test.", RecordType::AXFR), ResponseCode::Refused),
        (changed(|it| it.queries[0].query_class = DNSClass::CH), ResponseCode::Refused),
        (changed(|it| it.metadata.op_code = OpCode::Update), ResponseCode::NotImp),
        (changed(|it| it.queries.clear()), ResponseCode::FormErr),
        (with_edns(query("edge.test.", RecordType::A), 1), ResponseCode::BADVERS),
    ] {
        let response = ask(&query, Transport::Udp);
        assert_eq!(u16::from(response.metadata.response_code), u16::from(code), "{query}");
        assert!(!response.metadata.authoritative && response.answers.is_empty(), "{query}");
    }
    let response = changed(|it| it.metadata.message_type = MessageType::Response);
    assert_eq!(respond(&response.to_vec().unwrap(), Transport::Udp), None);
}

#[test]
fn responses_that_do_not_fit_are_truncated() {
    let (long, huge) =
        (query("long.edge.test.", RecordType::TXT), query("huge.edge.test.", RecordType::TXT));
    for (query, transport, fits) in [
        (long.clone(), Transport::Udp, false),
        (with_edns(long, 0), Transport::Udp, true),
        (with_edns(huge.clone(), 0), Transport::Udp, false),
        (huge, Transport::Tcp, true),
        (query("edge.test.", RecordType::A), Transport::UdpLimited, false),
    ] {
        let response = ask(&query, transport);
        assert_eq!((response.metadata.truncation, response.answers.is_empty()), (!fits, !fits));
        let edns = response.edns.map(|it| (it.max_payload(), it.flags().dnssec_ok));
        assert_eq!(edns, query.edns.map(|_| (UDP_BYTES_MAX, true)));
    }
}

proptest! {
    #[test]
    fn damaged_queries_never_panic_and_never_amplify_over_the_limit(
        damage in prop::collection::vec((0..40_usize, any::<u8>()), 0..4),
        length in 0..60_usize,
    ) {
        let mut bytes = with_edns(query("a.edge.test.", RecordType::A), 0).to_vec().unwrap();
        for (index, byte) in damage {
            bytes[index] = byte;
        }
        bytes.truncate(length);
        if let Some(response) = respond(&bytes, Transport::Udp) {
            prop_assert_eq!(&response[..2], &bytes[..2]);
            prop_assert!(response[2] & 0x80 != 0);
        }
        let limited = respond(&bytes, Transport::UdpLimited).unwrap_or_default();
        prop_assert!(limited.len() <= bytes.len());
    }
}
