//! A fully buffered body: its start in memory, as far as the budget allows, and the rest in a temporary file.
//!
//! The file has no name, so that it is gone with the last handle, even if the process is killed.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use ::http::HeaderMap;
use bytes::Bytes;
use http_body::Body as _;
use http_body_util::BodyExt;
use pontoon_http::held::{Buffer, Lease};
use pontoon_http::{Body, BodyError, blocks};
use tokio::task::spawn_blocking;

/// The size of one write to the file.
const WRITE: usize = 256 * 1024;

/// The size limits of a buffered body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// Bytes that are held in memory.
    pub memory: usize,
    /// Bytes; `None`: no limit.
    pub max: Option<u64>,
}

impl Limits {
    fn allow(self, bytes: u64) -> bool {
        self.max.is_none_or(|max| bytes <= max)
    }
}

/// Why a body could not be taken in.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the body is too large")]
    TooLarge,
    #[error("reading the body: {0}")]
    Source(#[source] BodyError),
    #[error("keeping the body in a temporary file: {0}")]
    Disk(#[from] io::Error),
}

/// A body that has been read to its end. It can be sent any number of times.
#[derive(Debug, Default)]
pub(crate) struct Whole {
    memory: Bytes,
    file: Option<Spilled>,
    trailers: Option<HeaderMap>,
}

/// The part of a body that is in a file.
#[derive(Debug, Clone)]
struct Spilled {
    file: Arc<File>,
    length: u64,
}

impl Whole {
    /// Reads `body` to its end.
    pub(crate) async fn read(
        mut body: Body,
        limits: Limits,
        lease: Lease,
    ) -> Result<Self, Failure> {
        if !limits.allow(body.size_hint().lower()) {
            return Err(Failure::TooLarge);
        }
        match &mut body {
            Body::Empty => return Ok(Self::default()),
            // It is in memory already: a file would save none.
            Body::Full(data) => {
                return Ok(Self { memory: std::mem::take(data), ..Self::default() });
            }
            Body::Client(_) | Body::Stream(_) => {}
        }
        let lease = lease.expecting(body.size_hint().lower(), usize::MAX);
        let mut memory = Buffer::new(lease.another());
        let mut writer = None;
        let mut trailers = None;
        let mut total = 0_u64;
        while let Some(frame) = body.frame().await {
            let data = match frame.map_err(Failure::Source)?.into_data() {
                Ok(data) => data,
                Err(frame) => {
                    trailers = frame.into_trailers().ok();
                    continue;
                }
            };
            total = total.saturating_add(data.len() as u64);
            if !limits.allow(total) {
                return Err(Failure::TooLarge);
            }
            let fits = writer.is_none() && memory.len().saturating_add(data.len()) <= limits.memory;
            if !fits || memory.push(&data).is_err() {
                writer.get_or_insert_with(|| Writer::new(lease.another())).put(data).await?;
            }
        }
        let file = match writer {
            Some(writer) => Some(writer.finish().await?),
            None => None,
        };
        Ok(Self { memory: memory.take(), file, trailers })
    }

    /// The body, once more.
    pub(crate) fn body(&self) -> Body {
        if self.file.is_none() && self.trailers.is_none() {
            return Body::from(self.memory.clone());
        }
        let rest = self
            .file
            .clone()
            .map_or(Body::Empty, |Spilled { file, length }| blocks::body(file, 0..length));
        let body = rest.behind(self.memory.clone(), self.trailers.clone());
        // Trailers need a framing that does not end with the data.
        if self.trailers.is_some() { body.without_length() } else { body }
    }
}

/// Creates its file on the first write.
struct Writer {
    file: Option<Arc<File>>,
    written: u64,
    pending: Buffer,
}

impl Writer {
    fn new(lease: Lease) -> Self {
        Self { file: None, written: 0, pending: Buffer::new(lease) }
    }

    async fn put(&mut self, data: Bytes) -> io::Result<()> {
        if self.pending.len() + data.len() < WRITE && self.pending.push(&data).is_ok() {
            return Ok(());
        }
        self.write(data).await
    }

    /// Writes what is pending, then `data`.
    async fn write(&mut self, data: Bytes) -> io::Result<()> {
        let (pending, offset) = (self.pending.take(), self.written);
        self.written += (pending.len() + data.len()) as u64;
        let known = self.file.clone();
        let writing = spawn_blocking(move || {
            let file = match known {
                Some(file) => file,
                None => Arc::new(tempfile::tempfile()?),
            };
            file.write_all_at(&pending, offset)?;
            file.write_all_at(&data, offset + pending.len() as u64)?;
            Ok::<_, io::Error>(file)
        });
        self.file = Some(writing.await.map_err(io::Error::other)??);
        Ok(())
    }

    async fn finish(mut self) -> io::Result<Spilled> {
        if self.file.is_none() || !self.pending.is_empty() {
            self.write(Bytes::new()).await?;
        }
        let file = self.file.ok_or_else(|| io::Error::other("nothing was written"))?;
        Ok(Spilled { file, length: self.written })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::StreamBody;

    use super::*;

    const SMALL: Limits = Limits { memory: 10, max: Some(600_000) };

    /// A body with chunks of these sizes.
    fn parts(sizes: &[usize]) -> Body {
        let frame = |(number, &size): (usize, &usize)| {
            let letter = b'a' + u8::try_from(number % 26).unwrap();
            Ok(Frame::data(Bytes::from(vec![letter; size])))
        };
        let frames: Vec<_> = sizes.iter().enumerate().map(frame).collect();
        Body::stream(StreamBody::new(stream::iter(frames)))
    }

    async fn bytes(body: Body) -> Bytes {
        body.collect().await.unwrap().to_bytes()
    }

    #[tokio::test]
    async fn what_fits_stays_in_memory() {
        let whole = Whole::read(parts(&[4, 0, 6]), SMALL, Lease::default()).await.unwrap();
        assert!(whole.file.is_none());
        assert_eq!(bytes(whole.body()).await, "aaaacccccc");
        assert_eq!(bytes(whole.body()).await, "aaaacccccc");
    }

    #[tokio::test]
    async fn the_rest_goes_to_a_file_and_comes_back_any_number_of_times() {
        let sizes = [4, 8, 300_000, 1, 200_000, 3];
        let wanted = bytes(parts(&sizes)).await;
        let whole = Whole::read(parts(&sizes), SMALL, Lease::default()).await.unwrap();
        assert_eq!(whole.memory.len(), 4);
        assert_eq!(whole.file.as_ref().unwrap().length, 500_012);
        let (one, two) = (whole.body(), whole.body());
        drop(whole);
        assert_eq!(one.size_hint().exact(), Some(500_016));
        assert_eq!(bytes(one).await, wanted);
        assert_eq!(bytes(two).await, wanted);
    }

    #[tokio::test]
    async fn limits_are_kept() {
        let limits = Limits { memory: 10, max: Some(12) };
        for body in [parts(&[6, 7]), parts(&[13]), Body::from("a".repeat(13))] {
            assert!(matches!(
                Whole::read(body, limits, Lease::default()).await,
                Err(Failure::TooLarge)
            ));
        }
        for body in [parts(&[6, 6]), Body::from("a".repeat(12))] {
            assert_eq!(
                bytes(Whole::read(body, limits, Lease::default()).await.unwrap().body())
                    .await
                    .len(),
                12
            );
        }
    }

    #[tokio::test]
    async fn trailers_stay_and_leave_the_length_open() {
        let mut trailers = HeaderMap::new();
        trailers.insert("x-sum", "1".parse().unwrap());
        for size in [3, 30] {
            let frames = [
                Ok(Frame::data(Bytes::from(vec![b'a'; size]))),
                Ok(Frame::trailers(trailers.clone())),
            ];
            let body = Body::stream(StreamBody::new(stream::iter(frames)));
            let sent = Whole::read(body, SMALL, Lease::default()).await.unwrap().body();
            assert_eq!(sent.size_hint().exact(), None);
            let collected = sent.collect().await.unwrap();
            assert_eq!(collected.trailers(), Some(&trailers));
            assert_eq!(collected.to_bytes().len(), size);
        }
    }

    #[tokio::test]
    async fn a_body_error_is_reported() {
        let frames = [Ok(Frame::data(Bytes::from_static(b"abc"))), Err("gone".into())];
        let body = Body::stream(StreamBody::new(stream::iter(frames)));
        let failure = Whole::read(body, SMALL, Lease::default()).await.unwrap_err();
        assert_eq!(failure.to_string(), "reading the body: gone");
    }
}
