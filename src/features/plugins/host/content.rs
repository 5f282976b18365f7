//! A body and its trailers while a guest has them. It is read only as far as the guest asks, and the guest's changes
//! are kept beside the original.

use std::mem;

use bytes::{Bytes, BytesMut};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use wasmtime::ensure;

use crate::body::{Recording, Stream, append_all};
use crate::{Body, BodyError};

#[derive(Default)]
pub(crate) struct Content {
    /// What has arrived, behind a prefix that the guest wrote before there was a response.
    data: Bytes,
    prefix_bytes: usize,
    /// What has yet to arrive.
    rest: Option<Stream>,
    trailers: Option<Box<HeaderMap>>,
    reader: Option<Reader>,
    written: Option<Vec<u8>>,
    changed_trailers: Option<Box<HeaderMap>>,
}

/// Sees the body as it was at the first read.
struct Reader {
    /// What the guest had written by then.
    written: Option<Bytes>,
    position: usize,
}

pub(crate) struct Piece {
    pub(crate) data: Bytes,
    pub(crate) is_last: bool,
}

pub(crate) enum ReadError {
    TooLarge,
    Body(BodyError),
}

impl Content {
    pub(crate) fn new(body: Body) -> Self {
        match body {
            Body::Full(data) => Self { data, ..Self::default() },
            Body::Stream(rest) => Self { rest: Some(rest), ..Self::default() },
        }
    }

    pub(crate) fn recorded(recording: Recording) -> Self {
        Self { data: recording.data.into(), trailers: recording.trailers, ..Self::default() }
    }

    /// Puts `body` behind what the guest has written so far.
    pub(crate) fn continue_with(&mut self, body: Body) {
        let early = mem::replace(self, Self::new(body));
        self.changed_trailers = early.changed_trailers;
        if let Some(mut prefix) = early.written {
            self.prefix_bytes = prefix.len();
            prefix.extend_from_slice(&self.data);
            self.data = prefix.into();
        }
    }

    /// The next `length` bytes, or fewer at the end. No byte beyond `limit` is given out.
    pub(crate) async fn read(&mut self, length: usize, limit: usize) -> Result<Piece, ReadError> {
        let mut reader = self.reader.take().unwrap_or_else(|| Reader {
            written: self.written.as_deref().map(Bytes::copy_from_slice),
            position: 0,
        });
        let wanted = reader.position.saturating_add(length);
        if reader.written.is_none() {
            self.fill(wanted, limit).await?;
        }
        let data = reader.written.as_ref().unwrap_or(&self.data);
        let end = wanted.min(data.len());
        let is_last = end == data.len() && (reader.written.is_some() || self.rest.is_none());
        let piece = Piece { data: data.slice(reader.position..end), is_last };
        reader.position = end;
        self.reader = Some(reader);
        Ok(piece)
    }

    /// Waits until `wanted` bytes have arrived or the body has ended.
    pub(crate) async fn fill(&mut self, wanted: usize, limit: usize) -> Result<(), ReadError> {
        loop {
            if self.data.len().min(wanted) > limit {
                return Err(ReadError::TooLarge);
            }
            self.rest.take_if(|rest| rest.is_end_stream());
            let Some(rest) = &mut self.rest else { return Ok(()) };
            // Where no more data can come, the end is awaited too, so that the guest learns of it with the last bytes.
            if self.data.len() >= wanted && rest.size_hint().upper() != Some(0) {
                return Ok(());
            }
            tokio::task::coop::consume_budget().await;
            match rest.frame().await.transpose().map_err(ReadError::Body)?.map(Frame::into_data) {
                Some(Ok(data)) => self.append(data),
                Some(Err(last)) => self.end(last.into_trailers().ok()).map_err(ReadError::Body)?,
                None => self.rest = None,
            }
        }
    }

    /// The first write replaces the body, later ones append.
    pub(crate) fn write(&mut self, data: &[u8], limit: usize) -> wasmtime::Result<()> {
        let written = self.written.get_or_insert_default();
        ensure!(written.len() + data.len() <= limit, "the body limit of {limit} bytes is exceeded");
        written.extend_from_slice(data);
        Ok(())
    }

    pub(crate) fn trailers(&self) -> Option<&HeaderMap> {
        self.changed_trailers.as_deref().or(self.trailers.as_deref())
    }

    pub(crate) fn trailers_mut(&mut self) -> &mut HeaderMap {
        self.changed_trailers.get_or_insert_with(|| self.trailers.clone().unwrap_or_default())
    }

    pub(crate) fn is_written(&self) -> bool {
        self.written.is_some()
    }

    pub(crate) fn is_changed(&self) -> bool {
        self.is_written() || self.prefix_bytes > 0 || self.changed_trailers.is_some()
    }

    /// The body with the guest's changes.
    pub(crate) fn take(&mut self) -> Body {
        let Self { data, rest, trailers, written, changed_trailers, .. } = mem::take(self);
        let trailers = changed_trailers.or(trailers);
        match written {
            Some(written) => Body::chain(written.into(), None, trailers),
            None => Body::chain(data, rest, trailers),
        }
    }

    /// The body as it came.
    pub(crate) fn take_original(&mut self) -> Body {
        let Self { data, prefix_bytes, rest, trailers, .. } = mem::take(self);
        Body::chain(data.slice(prefix_bytes..), rest, trailers)
    }

    fn append(&mut self, more: Bytes) {
        if self.data.is_empty() {
            self.data = more;
            return;
        }
        // Copies only the first time: from then on the buffer has no other owner.
        let mut data = BytesMut::from(mem::take(&mut self.data));
        data.extend_from_slice(&more);
        self.data = data.freeze();
    }

    fn end(&mut self, trailers: Option<HeaderMap>) -> Result<(), BodyError> {
        self.rest = None;
        self.trailers = trailers.map(Box::new);
        match (&mut self.changed_trailers, &self.trailers) {
            (Some(early), Some(arrived)) => append_all(early, arrived),
            _ => Ok(()),
        }
    }
}
