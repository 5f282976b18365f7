//! The static records of the zone, by name and type.

use std::collections::HashMap;

use hickory_proto::rr::rdata::{CAA, CNAME, MX, SRV, TXT};
use hickory_proto::rr::{Name, RData, RecordType};
use pontoon_settings::{Dns, RecordData};

use crate::Error;

/// The records of one name and type, which share a TTL (RFC 2181, section 5.2). Without data, it is that of their absence.
#[derive(Clone)]
pub(super) struct RecordSet {
    pub(super) ttl_seconds: u32,
    pub(super) data: Vec<RData>,
}

pub(super) struct Records(HashMap<Name, HashMap<RecordType, RecordSet>>);

impl Records {
    pub(super) fn new(options: &Dns) -> Result<Self, Error> {
        let mut names: HashMap<Name, HashMap<RecordType, RecordSet>> = HashMap::new();
        for record in options.static_records() {
            let (data, ttl_seconds) = (convert(record.data)?, record.ttl_seconds);
            let sets = names.entry(absolute(&record.name)?).or_default();
            let empty = RecordSet { ttl_seconds, data: Vec::new() };
            let set = sets.entry(data.record_type()).or_insert(empty);
            set.ttl_seconds = set.ttl_seconds.min(ttl_seconds);
            if !set.data.contains(&data) {
                set.data.push(data);
            }
        }
        Ok(Self(names))
    }

    pub(super) fn get(&self, name: &Name, kind: RecordType) -> Option<&RecordSet> {
        self.0.get(name)?.get(&kind)
    }

    pub(super) fn addresses(&self, name: &Name) -> impl Iterator<Item = &RecordSet> + use<'_> {
        [RecordType::A, RecordType::AAAA].map(|kind| self.get(name, kind)).into_iter().flatten()
    }
}

pub(super) fn absolute(text: &str) -> Result<Name, Error> {
    let name = format!("{}.", text.trim_end_matches('.').to_ascii_lowercase());
    Name::from_ascii(name).ok().ok_or_else(|| Error::Name(text.to_owned()))
}

/// Returns `None` if the value exceeds the 64 kB that a record can hold.
pub(super) fn text(value: &str) -> Option<RData> {
    TXT::try_new(value.as_bytes().chunks(255)).ok().map(RData::TXT)
}

fn convert(data: RecordData) -> Result<RData, Error> {
    Ok(match data {
        RecordData::Address(ip) => ip.into(),
        RecordData::Caa { is_critical, tag, value } => {
            let mut record = CAA::new_issue(is_critical, None, Vec::new());
            (record.tag, record.value) = (tag, value.into_bytes());
            RData::CAA(record)
        }
        RecordData::Cname(target) => RData::CNAME(CNAME(absolute(&target)?)),
        RecordData::Mx { preference, target } => RData::MX(MX::new(preference, absolute(&target)?)),
        RecordData::Srv { priority, weight, port, target } => {
            RData::SRV(SRV::new(priority, weight, port, absolute(&target)?))
        }
        RecordData::Txt(value) => text(&value).ok_or(Error::TextTooLong)?,
    })
}
