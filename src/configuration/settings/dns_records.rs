//! Options of `cluster.dns.records`, the zone's static records, and their syntax. Pontoon extension.

use std::collections::BTreeMap;
use std::net::IpAddr;

use pontoon_config::value::Duration;
use pontoon_options::options;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Dns;

const RECORDS_MAX: usize = 1000;
/// For all records of one name, so that each response fits into a TCP message.
const NAME_BYTES_MAX: usize = 16 << 10;
const TTL_SECONDS_MAX: u64 = 7 * 86_400;
/// Resolvers abandon longer chains.
const ALIASES_MAX: usize = 8;

/// A static record of the zone.
#[options]
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct DnsRecord {
    /// The name, with or without the zone: `mail` or `mail.example.com`. Default: `@`, the zone itself.
    pub name: String,
    /// `A`, `AAAA`, `CAA`, `CNAME`, `MX`, `SRV` or `TXT`. Required.
    #[serde(rename = "type")]
    pub kind: String,
    /// The data as in a zone file, such as `10 mail.example.com`. Names in it are complete, with or without the final dot.
    /// A text needs no quotes. Required.
    pub value: String,
    /// TTL in whole seconds, from 1 s to 7 days. Records of one name and type get the lowest of theirs. Default: 5 min.
    #[default(Duration::from_secs(300))]
    pub ttl: Duration,
}

/// A valid [`DnsRecord`]. Names are complete, in lower case, and without the final dot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StaticRecord {
    pub name: String,
    pub ttl_seconds: u32,
    pub data: RecordData,
}

/// An empty `target` is the root, which means that there is no such service (RFC 7505, RFC 2782).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordData {
    Address(IpAddr),
    Caa { is_critical: bool, tag: String, value: String },
    Cname(String),
    Mx { preference: u16, target: String },
    Srv { priority: u16, weight: u16, port: u16, target: String },
    Txt(String),
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("name: `{0}` is not a name in the zone, such as `mail` or `@`; there are no wildcards")]
    Name(String),
    #[error("type: `{0}` is not A, AAAA, CAA, CNAME, MX, SRV or TXT; for NS, set `nameServers`")]
    Type(String),
    #[error("value: `{value}` does not have the form `{example}`")]
    Value { value: String, example: &'static str },
    #[error("ttl: must be whole seconds, from 1 s to 7 days")]
    Ttl,
    #[error("type: a name with a CNAME cannot have other records, be the zone or be a name server")]
    AliasConflict,
    #[error("value: the CNAME begins a loop, or a chain of more than {ALIASES_MAX}")]
    AliasLoop,
    #[error("value: the records of this name exceed {NAME_BYTES_MAX} bytes")]
    Size,
}

impl Dns {
    /// The valid entries of `records`.
    pub fn static_records(&self) -> Vec<StaticRecord> {
        self.records.iter().filter_map(|record| record.parse(&self.zone).ok()).collect()
    }
}

impl DnsRecord {
    fn parse(&self, zone: &str) -> Result<StaticRecord, Error> {
        let ttl = std::time::Duration::from(self.ttl);
        let is_valid = (1..=TTL_SECONDS_MAX).contains(&ttl.as_secs()) && ttl.subsec_nanos() == 0;
        let ttl_seconds = u32::try_from(ttl.as_secs()).ok().filter(|_| is_valid);
        Ok(StaticRecord {
            name: owner(&self.name, zone).ok_or_else(|| Error::Name(self.name.clone()))?,
            ttl_seconds: ttl_seconds.ok_or(Error::Ttl)?,
            data: self.data()?,
        })
    }

    fn data(&self) -> Result<RecordData, Error> {
        let value = self.value.trim();
        let words: Vec<&str> = value.split_whitespace().collect();
        let ip = value.parse::<IpAddr>().ok();
        let (data, example) = match self.kind.to_ascii_uppercase().as_str() {
            "A" => (ip.filter(IpAddr::is_ipv4).map(RecordData::Address), "192.0.2.1"),
            "AAAA" => (ip.filter(IpAddr::is_ipv6).map(RecordData::Address), "2001:db8::1"),
            "CAA" => (caa(&words), "0 issue letsencrypt.org"),
            "CNAME" => {
                let name = target(value).filter(|name| !name.is_empty());
                (name.map(RecordData::Cname), "host.example.com")
            }
            "MX" => (mx(&words), "10 mail.example.com"),
            "SRV" => (srv(&words), "0 1 993 mail.example.com"),
            "TXT" => (text(value).map(RecordData::Txt), "v=spf1 mx -all"),
            _ => return Err(Error::Type(self.kind.clone())),
        };
        data.ok_or_else(|| Error::Value { value: value.to_owned(), example })
    }
}

pub(super) fn check(dns: &Dns, problems: &mut Vec<String>) {
    let count = dns.records.len();
    if count > RECORDS_MAX {
        problems
            .push(format!("cluster.dns.records: has {count} entries; the limit is {RECORDS_MAX}"));
        return;
    }
    let valid = dns.static_records();
    let mut sizes = BTreeMap::<String, usize>::new();
    for (index, options) in dns.records.iter().enumerate() {
        let result = options.parse(&dns.zone).and_then(|record| {
            check_alias(&record, &valid, dns)?;
            let size = sizes.entry(record.name).or_default();
            *size += options.value.len();
            if *size > NAME_BYTES_MAX { Err(Error::Size) } else { Ok(()) }
        });
        problems.extend(result.err().map(|error| format!("cluster.dns.records[{index}].{error}")));
    }
}

/// RFC 2181, sections 10.1 and 10.3.
fn check_alias(record: &StaticRecord, all: &[StaticRecord], dns: &Dns) -> Result<(), Error> {
    let RecordData::Cname(first) = &record.data else { return Ok(()) };
    if canonical(&dns.zone) == record.name
        || dns.name_server_names().iter().any(|name| canonical(name) == record.name)
        || all.iter().any(|other| other.name == record.name && other.data != record.data)
    {
        return Err(Error::AliasConflict);
    }
    let mut name = first;
    for _ in 0..ALIASES_MAX {
        let data = all.iter().find(|other| other.name == *name).map(|other| &other.data);
        let Some(RecordData::Cname(next)) = data else { return Ok(()) };
        name = next;
    }
    Err(Error::AliasLoop)
}

fn canonical(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

/// Unlike a host name, it may have underscores.
pub(super) fn is_name(name: &str) -> bool {
    pontoon_config::name::is_dns_name(name) && !name.split('.').any(|label| label.starts_with('-'))
}

fn owner(written: &str, zone: &str) -> Option<String> {
    let (name, zone) = (canonical(written), canonical(zone));
    let complete = if matches!(written, "" | "@") || name == zone {
        zone
    } else if name.ends_with(&format!(".{zone}")) {
        name
    } else if written.ends_with('.') {
        return None;
    } else {
        format!("{name}.{zone}")
    };
    is_name(&complete).then_some(complete)
}

/// Rejects a single label, which a zone file would complete, and an IP address.
fn target(written: &str) -> Option<String> {
    let name = canonical(written);
    let is_complete = is_name(&name) && name.contains('.') && name.parse::<IpAddr>().is_err();
    (is_complete || written == ".").then_some(name)
}

fn mx(words: &[&str]) -> Option<RecordData> {
    let [preference, name] = words else { return None };
    Some(RecordData::Mx { preference: preference.parse().ok()?, target: target(name)? })
}

fn srv(words: &[&str]) -> Option<RecordData> {
    let [priority, weight, port, name] = words else { return None };
    Some(RecordData::Srv {
        priority: priority.parse().ok()?,
        weight: weight.parse().ok()?,
        port: port.parse().ok()?,
        target: target(name)?,
    })
}

fn caa(words: &[&str]) -> Option<RecordData> {
    let [flags, tag, value @ ..] = words else { return None };
    let is_tag = tag.len() <= 15 && tag.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let (tag, value) = (tag.to_ascii_lowercase(), text(&value.join(" "))?);
    let data = RecordData::Caa { is_critical: *flags == "128", tag, value };
    (is_tag && matches!(*flags, "0" | "128")).then_some(data)
}

/// Plain text, or quoted strings, which are joined: mail providers hand out long keys in that form.
fn text(written: &str) -> Option<String> {
    let inner = written.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    let quoted = inner.map_or(written, str::trim);
    if !quoted.starts_with('"') {
        return (!written.is_empty()).then(|| written.to_owned());
    }
    let (mut joined, mut is_inside, mut characters) = (String::new(), false, quoted.chars());
    while let Some(character) = characters.next() {
        match character {
            '"' => is_inside = !is_inside,
            '\\' if is_inside => joined.push(characters.next().filter(|it| !it.is_ascii_digit())?),
            _ if is_inside => joined.push(character),
            _ if character.is_whitespace() => {}
            _ => return None,
        }
    }
    (!is_inside && !joined.is_empty()).then_some(joined)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(records: &[[&str; 3]]) -> Dns {
        let record = |fields: &[&str; 3]| {
            let [name, kind, value] = fields.map(str::to_owned);
            DnsRecord { name, kind, value, ..DnsRecord::default() }
        };
        let records = records.iter().map(record).collect();
        Dns { zone: "A.test.".to_owned(), records, ..Dns::default() }
    }

    #[test]
    fn names_and_texts_are_accepted_as_providers_write_them() {
        for (name, value, complete) in [
            ("", "k=a; p=b", "a.test"),
            ("@", "\"k=a; p=b\"", "a.test"),
            ("a.test", "\"k=a\\; \" \"p=b\"", "a.test"),
            ("S._domainkey", "( \"k=a; \"\r\n\t\"p=b\" )\n", "s._domainkey.a.test"),
            ("b.a.test.", "k=a; p=b\n", "b.a.test"),
        ] {
            let data = RecordData::Txt("k=a; p=b".to_owned());
            let expected = StaticRecord { name: complete.to_owned(), ttl_seconds: 300, data };
            assert_eq!(zone(&[[name, "txt", value]]).static_records(), [expected]);
        }
    }

    #[test]
    fn each_mistake_names_its_record() {
        let long = "x".repeat(NAME_BYTES_MAX);
        for (record, expected) in [
            (["b.test.", "A", "192.0.2.1"], "name"),
            (["*", "A", "192.0.2.1"], "name"),
            (["@", "NS", "ns.a.test"], "type"),
            (["@", "A", "2001:db8::1"], "value"),
            (["@", "MX", "mail.a.test"], "value"),
            (["@", "MX", "10 mail"], "value"),
            (["@", "MX", "10 192.0.2.1"], "value"),
            (["@", "SRV", "0 1 65536 b.test"], "value"),
            (["@", "CAA", "0 issue"], "value"),
            (["@", "TXT", "\"open"], "value"),
            (["@", "CNAME", "b.test"], "type: a name with a CNAME"),
            (["ns", "CNAME", "b.test"], "type: a name with a CNAME"),
            (["taken", "CNAME", "b.test"], "type: a name with a CNAME"),
            (["b", "CNAME", "b.a.test"], "value: the CNAME begins a loop"),
            (["taken", "TXT", long.as_str()], "value: the records of this name exceed"),
        ] {
            let mut found = Vec::new();
            check(&zone(&[["taken", "MX", "0 ."], record]), &mut found);
            let prefix = format!("cluster.dns.records[1].{expected}");
            assert!(found.len() == 1 && found[0].starts_with(&prefix), "{record:?}: {found:?}");
        }
    }
}
