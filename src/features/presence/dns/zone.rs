//! Turns a query into a response (RFC 1035, with EDNS as RFC 6891 and RFC 8906 require).
//!
//! Every name in the zone exists, so the negative answer is always NODATA and never NXDOMAIN (RFC 2308, RFC 8020).

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::{
    Edns, Header, Message, MessageType, Metadata, OpCode, Query, ResponseCode,
};
use hickory_proto::rr::rdata::{NS, SOA};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use pontoon_settings::Dns;
use rand::seq::SliceRandom as _;

use super::TxtSource;
use super::answers::Answers;
use super::records::{RecordSet, Records, absolute, text};
use crate::Error;

/// Fits into the smallest IPv6 packet, so that no response is fragmented.
const UDP_BYTES_MAX: u16 = 1232;
/// The limit without EDNS.
const UDP_BYTES_MIN: u16 = 512;
const NS_TTL_SECONDS: u32 = 3600;
/// ACME challenges come and go within seconds; this also applies to their absence.
const TXT_TTL_SECONDS: u32 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    /// The client is over the rate limit.
    UdpLimited,
    Tcp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Answered,
    NoData,
    Refused,
    Invalid,
    Limited,
    Failed,
}

impl Outcome {
    pub(crate) const ALL: [Self; 6] =
        [Self::Answered, Self::NoData, Self::Refused, Self::Invalid, Self::Limited, Self::Failed];

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::NoData => "no_data",
            Self::Refused => "refused",
            Self::Invalid => "invalid",
            Self::Limited => "limited",
            Self::Failed => "failed",
        }
    }
}

pub(crate) struct Zone {
    apex: Name,
    pub(super) ttl_seconds: u32,
    name_servers: Vec<Name>,
    soa: SOA,
    records: Records,
    txt: TxtSource,
}

impl Zone {
    pub(crate) fn new(options: &Dns, txt: TxtSource) -> Result<Self, Error> {
        let zone = &options.zone;
        let names = options.name_server_names();
        let primary = absolute(names.first().unwrap_or(zone))?;
        let ttl_seconds = u32::try_from(Duration::from(options.ttl).as_secs()).unwrap_or(u32::MAX);
        let mailbox = absolute(&format!("hostmaster.{zone}"))?;
        Ok(Self {
            apex: absolute(zone)?,
            ttl_seconds,
            name_servers: names.iter().map(|name| absolute(name)).collect::<Result<_, _>>()?,
            // The serial and the timers only concern zone transfers, which are refused.
            soa: SOA::new(primary, mailbox, 1, 7200, 1800, 1_209_600, ttl_seconds),
            records: Records::new(options)?,
            txt,
        })
    }

    pub(crate) fn respond(
        &self,
        bytes: &[u8],
        transport: Transport,
        answers: &Answers,
    ) -> (Outcome, Option<Vec<u8>>) {
        // Responding to a response could start a loop between two servers.
        let header = Header::from_bytes(bytes).ok();
        let Some(header) = header.filter(|it| it.metadata.message_type == MessageType::Query)
        else {
            return (Outcome::Invalid, None);
        };
        let mut response = Message::response(header.metadata.id, header.metadata.op_code);
        response.metadata = Metadata::response_from_request(&header.metadata);
        let Ok(request) = Message::from_vec(bytes) else {
            response.metadata.response_code = ResponseCode::FormErr;
            return (Outcome::Invalid, response.to_vec().ok());
        };
        let mut outcome = self.fill(&request, &mut response, answers);
        let bytes_max = match transport {
            Transport::Tcp => u16::MAX,
            Transport::Udp => request.max_payload().clamp(UDP_BYTES_MIN, UDP_BYTES_MAX),
            Transport::UdpLimited => {
                outcome = Outcome::Limited;
                0
            }
        };
        (outcome, encode(response, bytes_max.into()))
    }

    fn fill(&self, request: &Message, response: &mut Message, answers: &Answers) -> Outcome {
        if let Some(theirs) = &request.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_BYTES_MAX).set_dnssec_ok(theirs.flags().dnssec_ok);
            response.set_edns(edns);
        }
        if let [query] = request.queries.as_slice() {
            response.add_query(query.clone());
        }
        let (code, outcome) = match request.queries.as_slice() {
            _ if request.version() != 0 => (ResponseCode::BADVERS, Outcome::Invalid),
            _ if request.metadata.op_code != OpCode::Query => {
                (ResponseCode::NotImp, Outcome::Refused)
            }
            [query] if self.serves(query) => match self.lookup(query, answers) {
                Some(set) => (ResponseCode::NoError, self.answer(query, set, response)),
                None => (ResponseCode::ServFail, Outcome::Failed),
            },
            [_] => (ResponseCode::Refused, Outcome::Refused),
            _ => (ResponseCode::FormErr, Outcome::Invalid),
        };
        response.metadata.response_code = code;
        outcome
    }

    fn serves(&self, query: &Query) -> bool {
        query.query_class == DNSClass::IN
            && self.apex.zone_of(&query.name)
            && !matches!(query.query_type, RecordType::AXFR | RecordType::IXFR)
    }

    fn answer(&self, query: &Query, set: RecordSet, response: &mut Message) -> Outcome {
        response.metadata.authoritative = true;
        if set.data.is_empty() {
            let soa = RData::SOA(self.soa.clone());
            response.add_authority(Record::from_rdata(self.apex.clone(), set.ttl_seconds, soa));
            return Outcome::NoData;
        }
        for data in &set.data {
            if let RData::NS(NS(server)) = data {
                let glue = self.records.addresses(server).cloned();
                response.additionals.extend(glue.flat_map(|set| owned_by(server, set)));
            }
        }
        response.add_answers(owned_by(&query.name, set));
        Outcome::Answered
    }

    /// `None` if another peer must answer.
    fn lookup(&self, query: &Query, answers: &Answers) -> Option<RecordSet> {
        let (name, kind) = (&query.name, query.query_type);
        // Resolvers follow an alias themselves.
        if let Some(alias) = self.records.get(name, RecordType::CNAME) {
            return Some(alias.clone());
        }
        let fixed = self.records.get(name, kind).cloned();
        let fixed_address = self.records.addresses(name).next();
        let set = |data| RecordSet { ttl_seconds: self.ttl_seconds, data };
        match kind {
            RecordType::A | RecordType::AAAA | RecordType::ANY if fixed_address.is_none() => {
                let is_server = *name != self.apex && self.name_servers.contains(name);
                let addresses = if is_server { &answers.name_servers } else { &answers.sites };
                (!answers.sites.is_empty()).then(|| set(shuffled(addresses, kind)))
            }
            // One record set is enough (RFC 8482).
            RecordType::ANY => fixed_address.cloned(),
            RecordType::SOA if *name == self.apex => Some(set(vec![RData::SOA(self.soa.clone())])),
            RecordType::NS if *name == self.apex => {
                let data = self.name_servers.iter().cloned().map(NS).map(RData::NS).collect();
                Some(RecordSet { ttl_seconds: NS_TTL_SECONDS, data })
            }
            RecordType::TXT => self.texts(name, fixed, answers),
            _ => Some(fixed.unwrap_or_else(|| set(Vec::new()))),
        }
    }

    fn texts(&self, name: &Name, fixed: Option<RecordSet>, answers: &Answers) -> Option<RecordSet> {
        let name = name.to_lowercase().to_ascii();
        let is_challenge = name.starts_with("_acme-challenge.");
        let values = (self.txt)(name.strip_suffix('.').unwrap_or(&name));
        let mut set = fixed.unwrap_or(RecordSet { ttl_seconds: TXT_TTL_SECONDS, data: Vec::new() });
        if is_challenge {
            set.ttl_seconds = TXT_TTL_SECONDS;
        }
        let values = values.iter().filter(|value| !value.is_empty());
        set.data.extend(values.filter_map(|value| text(value)));
        (!(is_challenge && answers.is_cut_off && set.data.is_empty())).then_some(set)
    }
}

fn owned_by(name: &Name, RecordSet { ttl_seconds, data }: RecordSet) -> Vec<Record> {
    data.into_iter().map(|data| Record::from_rdata(name.clone(), ttl_seconds, data)).collect()
}

/// Leaves out the additional records, and then all, until the response fits (RFC 2181, section 9).
fn encode(mut response: Message, bytes_max: usize) -> Option<Vec<u8>> {
    loop {
        if let Some(bytes) = response.to_vec().ok().filter(|bytes| bytes.len() <= bytes_max) {
            return Some(bytes);
        }
        if std::mem::take(&mut response.additionals).is_empty() {
            break;
        }
    }
    response.answers.clear();
    response.authorities.clear();
    response.metadata.truncation = true;
    response.to_vec().ok()
}

/// The addresses of one family in random order, because some clients always take the first.
fn shuffled(addresses: &BTreeSet<IpAddr>, kind: RecordType) -> Vec<RData> {
    let is_ipv4 =
        kind == RecordType::A || (kind == RecordType::ANY && addresses.iter().any(IpAddr::is_ipv4));
    let family = addresses.iter().copied().filter(|address| address.is_ipv4() == is_ipv4);
    let mut data: Vec<RData> = family.map(RData::from).collect();
    data.shuffle(&mut rand::rng());
    data
}

#[cfg(test)]
mod tests;
