//! Records to protobuf and back. Snapshots and backups hold them in batches, so that they are never encoded all at once.

use std::sync::Arc;

use bytes::Bytes;
use pontoon_state::Value;
use pontoon_state::command::{Operation, Revision, WriteRecords};
use pontoon_state::records::{Kind, Record, Records, Write};
use prost::Message as _;

use super::{Error, expected_of, expected_to, proto};

/// A batch ends with the record that reaches this size.
const BATCH_BYTES: usize = 256 << 10;
/// About what a record takes in a batch, beside its key and value.
const RECORD_BYTES: usize = 24;

pub(super) fn command_to(command: &WriteRecords) -> proto::WriteRecords {
    let write = |write: &Write| {
        let (expected, present) = expected_to(write.expected);
        proto::RecordWrite {
            kind: write.kind as u32,
            key: write.key.clone(),
            value: write.value.as_ref().map(Value::to_bytes),
            expected,
            present,
            ttl_ms: write.ttl_ms,
        }
    };
    let (fence_name, fence_term) = command.fence.clone().unwrap_or_default();
    let writes = command.writes.iter().map(write).collect();
    proto::WriteRecords { writes, fence_name, fence_term }
}

/// Makes values, of which equal neighbors share their memory: a list of bans has one reason.
fn sharing() -> impl FnMut(Bytes) -> Value {
    let mut last = Value::default();
    move |bytes| {
        if *last != *bytes {
            last = bytes.into();
        }
        last.clone()
    }
}

pub(super) fn command_of(message: proto::WriteRecords) -> Result<Operation, Error> {
    let mut shared = sharing();
    let write = |write: proto::RecordWrite| {
        Ok(Write {
            kind: Kind::from_number(write.kind).ok_or(Error::Newer)?,
            key: write.key,
            value: write.value.map(&mut shared),
            expected: expected_of(write.expected, write.present),
            ttl_ms: write.ttl_ms,
        })
    };
    Ok(Operation::Records(WriteRecords {
        writes: message.writes.into_iter().map(write).collect::<Result<_, Error>>()?,
        fence: Some((message.fence_name, message.fence_term)).filter(|(name, _)| !name.is_empty()),
    }))
}

/// Encodes all records, one `RecordBatch` at a time. Equal records give equal bytes.
pub(crate) fn batches(records: &Records) -> impl Iterator<Item = Vec<u8>> + Send + use<> {
    let records = records.clone();
    Kind::ALL.into_iter().flat_map(move |kind| {
        let table = records.of(kind).records().clone();
        let mut next: Option<Arc<str>> = table.keys().next().cloned();
        std::iter::from_fn(move || {
            let first = next.take()?;
            let (mut records, mut bytes) = (Vec::new(), 0);
            for (key, record) in table.iter_from(&*first) {
                if bytes >= BATCH_BYTES {
                    next = Some(key.clone());
                    break;
                }
                bytes += key.len() + record.value.len() + RECORD_BYTES;
                records.push(proto::StoredRecord {
                    key: key.to_string(),
                    value: record.value.to_bytes(),
                    revision: record.revision.0,
                    expires_ms: record.expires_ms,
                });
            }
            Some(proto::RecordBatch { kind: kind as u32, records }.encode_to_vec())
        })
    })
}

/// The kind of a batch, and its records.
pub(crate) fn batch_of(bytes: Bytes) -> Result<(Kind, Vec<(String, Record)>), Error> {
    let batch = proto::RecordBatch::decode(bytes)?;
    let mut shared = sharing();
    let record = |proto::StoredRecord { key, value, revision, expires_ms }| {
        (key, Record { revision: Revision(revision), expires_ms, value: shared(value) })
    };
    let kind = Kind::from_number(batch.kind).ok_or(Error::Newer)?;
    Ok((kind, batch.records.into_iter().map(record).collect()))
}

/// Adds the records of a batch.
pub(crate) fn load(records: &mut Records, batch: Bytes) -> Result<(), Error> {
    let (kind, all) = batch_of(batch)?;
    for (key, record) in all {
        records.load(kind, &key, record);
    }
    Ok(())
}

/// `count` records of a kilobyte in each of two kinds.
#[cfg(test)]
pub(crate) fn sample(count: u64) -> Records {
    let mut records = Records::default();
    for kind in [Kind::Certificates, Kind::Orders] {
        for number in 0..count {
            let value = format!("{number:1000}").into();
            let record = Record { revision: Revision(number + 1), expires_ms: 0, value };
            records.load(kind, &format!("key-{number}"), record);
        }
    }
    records
}
