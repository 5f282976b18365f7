//! Sends a snapshot in chunks, and puts it together again. A transfer that was interrupted resumes where it stopped.

use std::fmt::Write as _;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use super::network::{BACKOFF, Network};
use super::{Snapshot, Vote};
use crate::codec::{self, proto};
use crate::platform::Work;
use crate::transport::client::{Failure, Link};

const CHUNK_BYTES: usize = 128 << 10;
/// Far above the largest state: documents and both histories have 64 MiB each.
const SNAPSHOT_BYTES_MAX: usize = 2 << 30;
/// How long the received part of a snapshot waits for the rest.
const PARTIAL_KEPT: Duration = Duration::from_mins(10);
/// Attempts in a row without progress that are repeated at once. A far link may be reset before the first chunk is acknowledged.
const STALLS_MAX: u32 = 2;
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Names a snapshot by its content, so that a transfer never continues with other bytes.
fn content_id(bytes: &[u8]) -> String {
    digest(&SHA256, bytes).as_ref().iter().take(16).fold(String::new(), |mut id, byte| {
        _ = write!(id, "{byte:02x}");
        id
    })
}

/// Sends a snapshot, and returns the follower's vote.
pub(super) async fn send(
    network: &Network,
    link: impl Fn() -> Link,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, Failure> {
    let Snapshot { meta, snapshot: bytes } = snapshot;
    let hashed = bytes.clone();
    let id = network.host.run(Work::Compute, move || content_id(&hashed)).await;
    let header = proto::InstallRequest {
        vote: Some(codec::vote_to(&vote)),
        last: meta.last_log_id.as_ref().map(codec::log_id_to),
        membership: Some(codec::stored_membership_to(&meta.last_membership)),
        id: id.map_err(|_stopped| Failure::Timeout)?,
        ..Default::default()
    };
    let mut sending = Sending { network, vote, header, bytes, delivered: 0 };
    let mut stalls = 0;
    let failure = loop {
        let before = sending.delivered;
        match sending.attempt(&link()).await {
            Ok(theirs) => return Ok(theirs),
            // A transfer that gets on resumes at once: each way through openraft costs several round trips.
            Err(_) if sending.delivered > before => stalls = 0,
            Err(_) if stalls < STALLS_MAX => stalls += 1,
            Err(failure) => break failure,
        }
    };
    drop(sending);
    // openraft reads the snapshot from the disk for each attempt: it gets the error once another attempt can succeed.
    while !answers(&link()).await {
        sleep(BACKOFF).await;
    }
    Err(failure)
}

/// Asks for a vote in term 0, which changes nothing at the follower and renews no lease.
async fn answers(link: &Link) -> bool {
    let request = proto::ElectRequest { vote: Some(proto::Vote::default()), ..Default::default() };
    link.elect(request, CALL_TIMEOUT).await.is_ok()
}

/// One snapshot on its way to one follower.
struct Sending<'a> {
    network: &'a Network,
    vote: Vote,
    /// What each chunk repeats.
    header: proto::InstallRequest,
    bytes: Bytes,
    /// The end of the farthest chunk that the follower has acknowledged.
    delivered: usize,
}

impl Sending<'_> {
    /// Where the follower's part of this snapshot ends.
    async fn resume_at(&self, link: &Link) -> Result<usize, Failure> {
        if !link.serves_streams() {
            return Ok(0);
        }
        let checkpoints = self.network.shared.read().hashes.checkpoints();
        let request = proto::InstallRequest { resume: true, checkpoints, ..self.header.clone() };
        let expected = link.install(request, CALL_TIMEOUT).await?.expected;
        let offset = expected.and_then(|segment| usize::try_from(segment.offset).ok());
        Ok(offset.filter(|offset| *offset < self.bytes.len()).unwrap_or(0))
    }

    async fn attempt(&mut self, link: &Link) -> Result<Vote, Failure> {
        let (start, size) = (self.resume_at(link).await?, self.bytes.len());
        *self.network.shared.snapshot_sent.lock() = Some(Instant::now());
        tracing::info!(bytes = size, offset = start, "sending a snapshot to a follower");
        let (bytes, header) = (self.bytes.clone(), self.header.clone());
        let chunks = (start..size).step_by(CHUNK_BYTES).map(move |offset| {
            let end = size.min(offset + CHUNK_BYTES);
            let (data, done) = (bytes.slice(offset..end), end == size);
            proto::InstallRequest { offset: offset as u64, data, done, ..header.clone() }
        });
        let (mut responses, mut end) = (link.install_all(stream::iter(chunks).boxed()), start);
        while let Some(response) = responses.next().await {
            // There is no vote if the follower expected another chunk.
            let theirs = codec::vote_of(&response?.vote.ok_or(Failure::Malformed("vote"))?);
            *self.network.shared.snapshot_sent.lock() = Some(Instant::now());
            end += CHUNK_BYTES;
            self.delivered = self.delivered.max(end);
            if end >= size || theirs > self.vote {
                return Ok(theirs);
            }
        }
        Err(Failure::Malformed("response"))
    }
}

/// What a chunk has led to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Received {
    Partial,
    Whole(Bytes),
    /// It does not continue what has been received.
    Unexpected,
}

/// The part of a snapshot that has been received.
#[derive(Default)]
pub(crate) struct Partial {
    id: String,
    bytes: Vec<u8>,
    updated: Option<Instant>,
}

impl Partial {
    /// Where the transfer of the snapshot `id` continues.
    pub(crate) fn offset(&self, id: &str) -> u64 {
        if self.id == id { self.bytes.len() as u64 } else { 0 }
    }

    pub(crate) fn push(&mut self, chunk: &proto::InstallRequest) -> Received {
        // A chunk of an abandoned attempt may arrive late, so an earlier offset replaces what follows it.
        let offset = usize::try_from(chunk.offset).unwrap_or(usize::MAX);
        let too_large = offset.saturating_add(chunk.data.len()) > SNAPSHOT_BYTES_MAX;
        if chunk.offset > self.offset(&chunk.id) || too_large {
            return Received::Unexpected;
        }
        self.id.clone_from(&chunk.id);
        self.bytes.truncate(offset);
        self.bytes.extend_from_slice(&chunk.data);
        self.updated = Some(Instant::now());
        if chunk.done {
            Received::Whole(std::mem::take(self).bytes.into())
        } else {
            Received::Partial
        }
    }

    /// Frees the memory of a transfer that does not continue.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.updated.is_some_and(|updated| now - updated > PARTIAL_KEPT) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(id: &str, offset: u64, data: &'static str, done: bool) -> proto::InstallRequest {
        let (id, data) = (id.to_owned(), data.into());
        proto::InstallRequest { id, offset, data, done, ..Default::default() }
    }

    #[test]
    fn a_transfer_continues_only_with_the_same_snapshot() {
        let mut partial = Partial::default();
        assert_eq!(partial.push(&chunk("a", 0, "012", false)), Received::Partial);
        assert_eq!((partial.offset("a"), partial.offset("b")), (3, 0));
        assert_eq!(partial.push(&chunk("b", 3, "xyz", true)), Received::Unexpected);
        assert_eq!(partial.push(&chunk("a", 4, "45", true)), Received::Unexpected);
        partial.expire(Instant::now());
        assert_eq!(partial.push(&chunk("a", 2, "23", false)), Received::Partial);
        assert_eq!(partial.push(&chunk("a", 4, "4", true)), Received::Whole("01234".into()));

        partial.push(&chunk("a", 0, "012", false));
        assert_eq!(partial.push(&chunk("b", 0, "x", true)), Received::Whole("x".into()));
        partial.push(&chunk("a", 0, "012", false));
        partial.expire(Instant::now() + 2 * PARTIAL_KEPT);
        assert_eq!(partial.offset("a"), 0);
    }
}
