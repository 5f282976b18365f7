//! An entry as bytes, for the disk and for other peers: the length of the head, its checksum, the head in JSON, and the body.
//!
//! A large body does not follow: the head names its file (`blocks.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use pontoon_base::clock;
use pontoon_http::edge::ServerSet;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use crate::entry::{self, Entry, Head, Label};
use crate::key::{Digest, Privacy};
use crate::policy::{Freshness, KEPT_MAX};

/// Changes with the format. Entries of another format are dropped.
const MAGIC: [u8; 4] = *b"PHC1";
pub(crate) const PREFIX_BYTES: usize = 40;
const HEAD_BYTES_MAX: usize = 4 << 20;
/// A sample of a larger service's servers suffices to recognize it.
const SERVERS_MAX: usize = 16;

#[derive(Serialize, Deserialize)]
pub(crate) struct Record {
    /// The cluster whose revisions `unpurged` counts; empty without one.
    pub(crate) history: String,
    pub(crate) unpurged: u64,
    /// Since 1970.
    written_ms: u64,
    kept_ms: u64,
    url: Arc<str>,
    id: Digest,
    vary: Vec<String>,
    audience: Privacy,
    #[serde(default)]
    servers: Vec<u64>,
    tags: Box<str>,
    status: u16,
    /// Each byte of a value is one character.
    fields: Vec<(String, String)>,
    freshness: Freshness,
    pub(crate) body_bytes: u64,
    body_digest: Digest,
    /// The number of the file that has the body.
    #[serde(default)]
    pub(crate) body_file: Option<u64>,
    #[serde(default)]
    is_personal: bool,
    /// False in entries of releases that stored what middlewares had made of a response.
    #[serde(default)]
    is_unedited: bool,
}

/// All that precedes the body. It takes time in proportion to the body.
pub(crate) fn encode(entry: &Entry, history: &str) -> Vec<u8> {
    let (head, label) = (&entry.head, &entry.head.label);
    let field = |(name, value): &(HeaderName, HeaderValue)| {
        (name.to_string(), value.as_bytes().iter().copied().map(char::from).collect())
    };
    let record = Record {
        history: history.to_owned(),
        unpurged: label.unpurged.load(Relaxed),
        written_ms: clock::now_ms(),
        kept_ms: clock::milliseconds(head.kept_for(Instant::now())),
        url: label.url.clone(),
        id: label.id,
        vary: label.vary.iter().map(HeaderName::to_string).collect(),
        audience: label.audience,
        servers: label.servers.ids().iter().take(SERVERS_MAX).copied().collect(),
        tags: label.tags.clone(),
        status: head.status.as_u16(),
        fields: head.fields.iter().map(field).collect(),
        freshness: head.freshness,
        body_bytes: entry.size(),
        body_digest: Sha256::digest(inline_body(entry)).into(),
        body_file: entry.file().map(|file| file.number),
        is_personal: label.is_personal,
        is_unedited: true,
    };
    let json = serde_json::to_vec(&record).unwrap_or_default();
    [
        &MAGIC[..],
        &u32::try_from(json.len()).unwrap_or(0).to_le_bytes(),
        &Sha256::digest(&json),
        &json,
    ]
    .concat()
}

/// What follows the result of [`encode`].
pub(crate) fn inline_body(entry: &Entry) -> Bytes {
    entry.content().map_or_default(|content| content.bytes().clone())
}

impl Record {
    /// Reads all that precedes the body. `None` if that is damaged, or unsafe to serve.
    pub(crate) fn read(mut source: impl std::io::Read) -> Option<Self> {
        let mut prefix = [0; PREFIX_BYTES];
        source.read_exact(&mut prefix).ok()?;
        let (length, digest) = prefix.strip_prefix(&MAGIC)?.split_first_chunk::<4>()?;
        let mut json = vec![
            0;
            usize::try_from(u32::from_le_bytes(*length))
                .ok()
                .filter(|length| *length <= HEAD_BYTES_MAX)?
        ];
        source.read_exact(&mut json).ok()?;
        serde_json::from_slice::<Self>(&json)
            .ok()
            .filter(|record| record.is_unedited && *Sha256::digest(&json) == *digest)
    }

    pub(crate) fn has_body(&self, body: &[u8]) -> bool {
        *Sha256::digest(body) == self.body_digest
    }

    /// The time since it was written. `None` if the clock has been set back since, or the entry is too old.
    pub(crate) fn time_on_disk(&self) -> Option<Duration> {
        let elapsed = Duration::from_millis(
            (clock::now_ms() + 1000).checked_sub(self.written_ms)?.saturating_sub(1000),
        );
        ((elapsed + Duration::from_millis(self.kept_ms)).as_secs() < KEPT_MAX).then_some(elapsed)
    }

    pub(crate) fn label(&self) -> Option<Arc<Label>> {
        Some(Arc::new(Label {
            url: self.url.clone(),
            id: self.id,
            vary: self.vary.iter().map(|name| name.parse().ok()).collect::<Option<_>>()?,
            audience: self.audience,
            servers: Arc::new(ServerSet::new(self.servers.clone(), None)),
            tags: self.tags.clone(),
            unpurged: self.unpurged.into(),
            is_personal: self.is_personal,
            is_reused: false.into(),
        }))
    }

    /// `elapsed` is the time since it was encoded.
    pub(crate) fn head(&self, label: Arc<Label>, elapsed: Duration) -> Option<Arc<Head>> {
        let field = |(name, value): &(String, String)| {
            let bytes: Option<Vec<u8>> =
                value.chars().map(|letter| u8::try_from(letter).ok()).collect();
            Some((name.parse::<HeaderName>().ok()?, HeaderValue::from_bytes(&bytes?).ok()?))
        };
        Some(Arc::new(Head {
            label,
            status: StatusCode::from_u16(self.status).ok()?,
            fields: entry::stored_fields(
                &self.fields.iter().map(field).collect::<Option<HeaderMap>>()?,
                &[],
            ),
            freshness: self.freshness,
            arrived: Instant::now(),
            kept_before: Duration::from_millis(self.kept_ms) + elapsed,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_entry_comes_back_whole_and_no_damaged_byte_goes_unnoticed() {
        let label = Label {
            servers: Arc::default(),
            url: "a/é".into(),
            id: [1; 32],
            vary: [http::header::ORIGIN].into(),
            audience: Privacy::Cookie,
            tags: "t".into(),
            unpurged: 7.into(),
            is_personal: false,
            is_reused: false.into(),
        };
        let head = Head {
            label: Arc::new(label),
            status: StatusCode::GONE,
            fields: [(http::header::ETAG, HeaderValue::from_bytes(b"\"\xe9\"").unwrap())].into(),
            freshness: Freshness {
                age: 1,
                lifetime: 9,
                while_revalidating: 2,
                if_error: 3,
                may_be_stale: true,
            },
            arrived: Instant::now(),
            kept_before: Duration::from_secs(2),
        };
        let content = pontoon_http::content::Content::Heap("body".into());
        let entry = Entry::new(Arc::new(head), entry::Payload::Memory(content));
        let bytes = encode(&entry, "");
        let record = Record::read(&*bytes).unwrap();
        let head = record.head(record.label().unwrap(), Duration::from_secs(4)).unwrap();
        assert_eq!(
            (&head.fields, head.ttl(head.arrived), &head.label.vary),
            (&entry.head.fields, 2, &entry.head.label.vary)
        );
        assert!(record.has_body(b"body") && !record.has_body(b"bodY"));
        for place in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1;
            assert!(
                Record::read(&*damaged).is_none() && Record::read(&bytes[..place]).is_none(),
                "{place}"
            );
        }
    }
}
