//! A body and its trailers while a guest has them. It is read only as far as the guest asks, and the guest's changes
//! are kept beside the original.

use std::mem;

use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use pontoon_http::held::{Buffer, Exhausted, Lease};
use wasmtime::ensure;

use crate::body::{Recording, Stream, append_all};
use crate::{Body, BodyError, Failure};

#[derive(Default)]
pub(crate) struct Content {
    /// A body that was in memory already. Either this or `arrived` is empty.
    whole: Bytes,
    /// What has arrived, behind a prefix that the guest wrote before there was a response.
    arrived: Buffer,
    /// Why a recording lacks its end.
    exhausted: Option<Exhausted>,
    prefix_bytes: usize,
    /// What has yet to arrive.
    rest: Option<Stream>,
    trailers: Option<Box<HeaderMap>>,
    reader: Option<Reader>,
    written: Option<Buffer>,
    changed_trailers: Option<Box<HeaderMap>>,
}

/// Sees the body as it was at the first read.
struct Reader {
    /// How much the guest had written by then.
    written: Option<usize>,
    position: usize,
}

pub(crate) struct Piece {
    pub(crate) data: Bytes,
    pub(crate) is_last: bool,
}

pub(crate) enum ReadError {
    TooLarge,
    Exhausted(Exhausted),
    Body(BodyError),
}

impl Content {
    pub(crate) fn new(body: Body, lease: Lease) -> Self {
        match body {
            Body::Full(whole) => Self { whole, arrived: Buffer::new(lease), ..Self::default() },
            Body::Stream(rest) => {
                let arrived = Buffer::new(lease.expecting(rest.size_hint().lower(), usize::MAX));
                Self { arrived, rest: Some(rest), ..Self::default() }
            }
        }
    }

    pub(crate) fn recorded(Recording { data, trailers }: &mut Recording) -> Self {
        Self {
            whole: data.finish().bytes,
            exhausted: data.exhausted(),
            trailers: trailers.take(),
            ..Self::default()
        }
    }

    /// Puts `body` behind what the guest has written so far.
    pub(crate) fn continue_with(&mut self, body: Body) -> Result<(), Exhausted> {
        let lease = self.arrived.lease().another();
        let early = mem::replace(self, Self::new(body, lease));
        self.changed_trailers = early.changed_trailers;
        let Some(prefix) = early.written else { return Ok(()) };
        (self.prefix_bytes, self.arrived) = (prefix.len(), prefix);
        self.arrived.push(&mem::take(&mut self.whole))
    }

    /// The next `length` bytes, or fewer at the end. No byte beyond `limit` is given out.
    pub(crate) async fn read(&mut self, length: usize, limit: usize) -> Result<Piece, ReadError> {
        let mut reader = self.reader.take().unwrap_or_else(|| Reader {
            written: self.written.as_deref().map(<[u8]>::len),
            position: 0,
        });
        let wanted = reader.position.saturating_add(length);
        if reader.written.is_none() {
            self.fill(wanted, limit).await?;
        }
        let written = reader.written.and_then(|length| self.written.as_deref()?.get(..length));
        let data = written.unwrap_or(self.data());
        let end = wanted.min(data.len());
        let is_last = end == data.len() && (reader.written.is_some() || self.rest.is_none());
        let data = Bytes::copy_from_slice(data.get(reader.position..end).unwrap_or_default());
        reader.position = end;
        self.reader = Some(reader);
        Ok(Piece { data, is_last })
    }

    /// Waits until `wanted` bytes have arrived or the body has ended.
    pub(crate) async fn fill(&mut self, wanted: usize, limit: usize) -> Result<(), ReadError> {
        if let Some(error) = self.exhausted {
            return Err(ReadError::Exhausted(error));
        }
        loop {
            let length = self.data().len();
            if length.min(wanted) > limit {
                return Err(ReadError::TooLarge);
            }
            self.rest.take_if(|rest| rest.is_end_stream());
            let Some(rest) = &mut self.rest else { return Ok(()) };
            // Where no more data can come, the end is awaited too, so that the guest learns of it with the last bytes.
            if length >= wanted && rest.size_hint().upper() != Some(0) {
                return Ok(());
            }
            tokio::task::coop::consume_budget().await;
            match rest.frame().await.transpose().map_err(ReadError::Body)?.map(Frame::into_data) {
                Some(Ok(data)) => self.arrived.push(&data).map_err(ReadError::Exhausted)?,
                Some(Err(last)) => self.end(last.into_trailers().ok()).map_err(ReadError::Body)?,
                None => self.rest = None,
            }
        }
    }

    /// The first write replaces the body, later ones append.
    pub(crate) fn write(&mut self, data: &[u8], limit: usize) -> wasmtime::Result<()> {
        let written =
            self.written.get_or_insert_with(|| Buffer::new(self.arrived.lease().another()));
        ensure!(written.len() + data.len() <= limit, "the body limit of {limit} bytes is exceeded");
        written.push(data).map_err(Failure::Exhausted)?;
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
        let data = self.take_data();
        let Self { rest, trailers, written, changed_trailers, .. } = mem::take(self);
        let trailers = changed_trailers.or(trailers);
        match written {
            Some(mut written) => Body::chain(written.take(), None, trailers),
            None => Body::chain(data, rest, trailers),
        }
    }

    /// The body as it came.
    pub(crate) fn take_original(&mut self) -> Body {
        let data = self.take_data();
        let Self { prefix_bytes, rest, trailers, .. } = mem::take(self);
        Body::chain(data.slice(prefix_bytes..), rest, trailers)
    }

    fn data(&self) -> &[u8] {
        if self.whole.is_empty() { &self.arrived } else { &self.whole }
    }

    fn take_data(&mut self) -> Bytes {
        if self.whole.is_empty() { self.arrived.take() } else { mem::take(&mut self.whole) }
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
