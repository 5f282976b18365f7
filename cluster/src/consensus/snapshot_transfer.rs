//! Sends a snapshot in chunks, and puts it together again. A transfer that was interrupted resumes where it stopped.

use std::fmt::Write as _;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use futures_util::{StreamExt as _, stream};
use tokio::time::{Instant, sleep};

use super::network::{BACKOFF, Network};
use crate::common::host::Work;
use crate::protocol::codec::{self, proto};
use crate::protocol::snapshot_data::{Assembler, SnapshotData};
use crate::protocol::types::{Snapshot, Vote};
use crate::transport::client::{Failure, Link};

const CHUNK_BYTES: usize = 128 << 10;
/// Above the largest state: documents and both histories have 64 MiB each, and the limits of all records add up to 2.3 GiB.
const SNAPSHOT_BYTES_MAX: usize = 3 << 30;
/// How long the received part of a snapshot waits for the rest.
const PARTIAL_TTL: Duration = Duration::from_mins(10);
/// Attempts in a row without progress that are repeated at once. A far link may be reset before the first chunk is acknowledged.
const STALLS_MAX: u32 = 2;
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The id and the size of a snapshot. The id depends on its content, so that a transfer never continues with other bytes.
fn measure(data: &SnapshotData) -> (String, usize) {
    let (mut digest, mut size) = (Context::new(&SHA256), 0);
    for piece in data.pieces() {
        digest.update(&piece);
        size += piece.len();
    }
    let id = digest.finish().as_ref().iter().take(16).fold(String::new(), |mut id, byte| {
        _ = write!(id, "{byte:02x}");
        id
    });
    (id, size)
}

/// Sends a snapshot, and returns the follower's vote.
pub(super) async fn send(
    network: &Network,
    link: impl Fn() -> Link,
    vote: Vote,
    snapshot: Snapshot,
) -> Result<Vote, Failure> {
    let Snapshot { meta, snapshot: data } = snapshot;
    let measured = data.clone();
    let measured = network.host.run(Work::Compute, move || measure(&measured)).await;
    let (id, size) = measured.map_err(|_stopped| Failure::Timeout)?;
    let header = proto::InstallRequest {
        vote: Some(codec::vote_to(&vote)),
        last: meta.last_log_id.as_ref().map(codec::log_id_to),
        membership: Some(codec::stored_membership_to(&meta.last_membership)),
        id,
        head_bytes: Some(data.head.len() as u64),
        ..Default::default()
    };
    let mut sending = OutgoingSnapshot { network, vote, header, data, size, delivered: 0 };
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
    while !responds(&link()).await {
        sleep(BACKOFF).await;
    }
    Err(failure)
}

/// Asks for a vote in term 0, which changes nothing at the follower and renews no lease.
async fn responds(link: &Link) -> bool {
    let request = proto::ElectRequest { vote: Some(proto::Vote::default()), ..Default::default() };
    link.elect(request, CALL_TIMEOUT).await.is_ok()
}

/// One snapshot on its way to one follower.
struct OutgoingSnapshot<'a> {
    network: &'a Network,
    vote: Vote,
    /// What each chunk repeats.
    header: proto::InstallRequest,
    data: SnapshotData,
    size: usize,
    /// The end of the farthest chunk that the follower has acknowledged.
    delivered: usize,
}

impl OutgoingSnapshot<'_> {
    /// Where the follower's part of this snapshot ends.
    async fn resume_at(&self, link: &Link) -> Result<usize, Failure> {
        if !link.serves_streams() {
            return Ok(0);
        }
        let checkpoints = self.network.shared.read().hashes.checkpoints();
        let request = proto::InstallRequest { resume: true, checkpoints, ..self.header.clone() };
        let expected = link.install(request, CALL_TIMEOUT).await?.expected;
        let offset = expected.and_then(|segment| usize::try_from(segment.offset).ok());
        Ok(offset.filter(|offset| *offset < self.size).unwrap_or(0))
    }

    async fn attempt(&mut self, link: &Link) -> Result<Vote, Failure> {
        let (start, size) = (self.resume_at(link).await?, self.size);
        *self.network.shared.snapshot_sent.lock() = Some(Instant::now());
        tracing::info!(bytes = size, offset = start, "sending a snapshot to a follower");
        let (data, header) = (self.data.clone(), self.header.clone());
        let chunks = self.network.host.run(Work::Compute, move || data.chunks(start, CHUNK_BYTES));
        let chunks = chunks.await.map_err(|_stopped| Failure::Timeout)?;
        let chunks = (start..size).step_by(CHUNK_BYTES).zip(chunks).map(move |(offset, data)| {
            let done = offset + data.len() == size;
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
#[derive(Debug)]
pub(crate) enum Received {
    Partial,
    Whole(Box<SnapshotData>),
    /// It does not continue what has been received.
    Unexpected,
}

/// The part of a snapshot that has been received.
#[derive(Default)]
pub(crate) struct Partial {
    id: String,
    received: usize,
    assembler: Assembler,
    updated: Option<Instant>,
}

impl Partial {
    /// Where the transfer of the snapshot `id` continues.
    pub(crate) fn offset(&self, id: &str) -> u64 {
        if self.id == id { self.received as u64 } else { 0 }
    }

    pub(crate) fn push(&mut self, chunk: &proto::InstallRequest) -> Received {
        // A chunk of an abandoned attempt may arrive late, and repeat what has been received.
        let offset = usize::try_from(chunk.offset).unwrap_or(usize::MAX);
        let too_large = offset.saturating_add(chunk.data.len()) > SNAPSHOT_BYTES_MAX;
        if chunk.offset > self.offset(&chunk.id) || too_large {
            return Received::Unexpected;
        }
        if offset == 0 {
            *self = Self { id: chunk.id.clone(), ..Self::default() };
        }
        let new = chunk.data.get(self.received - offset..).unwrap_or_default();
        let head_bytes = chunk.head_bytes.and_then(|size| usize::try_from(size).ok());
        if let Err(error) = self.assembler.push(new, head_bytes.unwrap_or(usize::MAX)) {
            tracing::error!(%error, "cannot read the leader's snapshot");
            *self = Self::default();
            return Received::Unexpected;
        }
        self.received += new.len();
        self.updated = Some(Instant::now());
        if !chunk.done {
            return Received::Partial;
        }
        let whole = std::mem::take(self).assembler.finish();
        whole.map_or(Received::Unexpected, |data| Received::Whole(Box::new(data)))
    }

    /// Frees the memory of a transfer that does not continue.
    pub(crate) fn expire(&mut self, now: Instant) {
        if self.updated.is_some_and(|updated| now - updated > PARTIAL_TTL) {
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
        assert!(matches!(partial.push(&chunk("a", 0, "012", false)), Received::Partial));
        assert_eq!((partial.offset("a"), partial.offset("b")), (3, 0));
        assert!(matches!(partial.push(&chunk("b", 3, "xyz", true)), Received::Unexpected));
        assert!(matches!(partial.push(&chunk("a", 4, "45", true)), Received::Unexpected));
        partial.expire(Instant::now());
        assert!(matches!(partial.push(&chunk("a", 2, "23", false)), Received::Partial));
        let whole = partial.push(&chunk("a", 4, "4", true));
        assert!(matches!(whole, Received::Whole(data) if data.head == "01234"));

        partial.push(&chunk("a", 0, "012", false));
        let whole = partial.push(&chunk("b", 0, "x", true));
        assert!(matches!(whole, Received::Whole(data) if data.head == "x"));
        partial.push(&chunk("a", 0, "012", false));
        partial.expire(Instant::now() + 2 * PARTIAL_TTL);
        assert_eq!(partial.offset("a"), 0);
    }
}
