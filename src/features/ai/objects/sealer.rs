//! Seals the ids in a provider's response: JSON, events, or the lines of a batch's file.

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as HttpBody, Frame};
use pontoon_ai_formats::references::{self, Kind, Reference};
use pontoon_ai_formats::{Failure, ids};
use pontoon_base::hex;
use pontoon_http::{Body, BodyError, Response};

use super::access::{Access, HOME_MARKER, Policy};
use super::account::Account;
use super::id::{Object, Ownership, Secret};
use crate::body;

/// A result with a generated picture is one line.
const LINE_BYTES_MAX: usize = 64 << 20;
const CACHED_IDS_MAX: usize = 1024;

pub(crate) struct Sealer {
    policy: Arc<Policy>,
    secret: Secret,
    ownership: Ownership,
    /// The client's ids by the provider's. Each event of a stream repeats one.
    known: HashMap<String, String>,
    /// What the response's own id names; `None` if no request can refer to it.
    own: Option<Kind>,
}

impl Sealer {
    /// What is reached through `parent` belongs to its owner, and anything else to the caller.
    pub(crate) fn new(
        access: &Access,
        account: &Account,
        parent: Option<&Object>,
        own: Option<Kind>,
    ) -> Self {
        Self {
            policy: access.policy.clone(),
            secret: access.sealing_secret(account),
            ownership: parent.map_or_else(|| access.ownership(account), |it| it.ownership),
            known: access.presented.clone(),
            own,
        }
    }

    pub(crate) fn id(&mut self, raw: &str, kind: Kind) -> String {
        let is_batch_file = kind == Kind::BatchFile;
        let sealed = Object { raw: raw.to_owned(), ownership: self.ownership, is_batch_file }
            .seal(&self.secret);
        if self.known.len() < CACHED_IDS_MAX {
            self.known.insert(raw.to_owned(), sealed.clone());
        }
        sealed
    }

    fn replacement(&mut self, Reference { kind, id, .. }: &Reference<'_>) -> Option<String> {
        if let Some(known) = self.known.get(&**id) {
            return Some(known.clone());
        }
        match kind {
            _ if ids::may_have_any(id.as_bytes()) => None,
            // A client could otherwise have any id sealed, by having the provider repeat it.
            Kind::External | Kind::Hint => None,
            Kind::Object | Kind::BatchFile if self.policy.is_shared(id) => None,
            Kind::Encrypted => self
                .policy
                .has_several_accounts()
                .then(|| format!("{HOME_MARKER}{}_{id}", hex::lower(&self.ownership.home.0))),
            Kind::Own => self.own.map(|kind| self.id(id, kind)),
            Kind::Object | Kind::BatchFile | Kind::Item => Some(self.id(id, *kind)),
        }
    }

    /// `text` consists of whole JSON values, or events.
    pub(crate) fn text(&mut self, text: Bytes) -> Result<Bytes, Failure> {
        let found = references::find(&text).map_err(|failure| Failure::broken(failure.message))?;
        let edits: Vec<_> = found
            .into_iter()
            .filter_map(|it| Some((it.range.clone(), self.replacement(&it)?)))
            .collect();
        Ok(if edits.is_empty() { text } else { references::replace(&text, edits).into() })
    }

    /// Providers quote ids in their error messages.
    fn message(&self, text: &[u8]) -> Bytes {
        let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"_-".contains(letter);
        let mut out = String::new();
        for piece in String::from_utf8_lossy(text).split_inclusive(is_separator) {
            let (word, separator) = piece.split_at(piece.trim_end_matches(is_separator).len());
            out.extend([self.known.get(word).map_or(word, String::as_str), separator]);
        }
        out.into()
    }

    pub(crate) async fn response(mut self, response: &mut Response) -> Result<(), Failure> {
        if body::is_stream(response) {
            self.lines(response);
            return Ok(());
        }
        let whole = body::of_response(response).await?;
        let sealed =
            if response.status().is_success() { self.text(whole)? } else { self.message(&whole) };
        body::replace(response, |_| sealed.into());
        Ok(())
    }

    /// Seals a body of any size as it passes.
    pub(crate) fn lines(self, response: &mut Response) {
        let has_events = body::is_stream(response);
        body::replace(response, |source| {
            Body::stream(Lines {
                source: Some(source),
                pending: Vec::new(),
                has_events,
                sealer: self,
            })
        });
    }
}

struct Lines {
    source: Option<Body>,
    pending: Vec<u8>,
    /// An event's data may span lines, and ends with an empty one.
    has_events: bool,
    sealer: Sealer,
}

impl Lines {
    /// The lines or events that `data` completes.
    fn complete(&mut self, data: &[u8]) -> Vec<u8> {
        let start = self.pending.len();
        self.pending.extend_from_slice(data);
        let is_end = |end: &usize| match self.pending.get(..*end) {
            Some([.., b'\n', b'\n'] | [.., b'\n', b'\r', b'\n']) => true,
            Some([.., b'\n']) => !self.has_events,
            _ => false,
        };
        let Some(end) = (start + 1..=self.pending.len()).rfind(is_end) else { return Vec::new() };
        let rest = self.pending.split_off(end);
        std::mem::replace(&mut self.pending, rest)
    }
}

impl HttpBody for Lines {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let broken = |message: String| BodyError::from(std::io::Error::other(message));
        while let Some(source) = &mut self.source {
            let whole = if let Some(frame) = ready!(Pin::new(source).poll_frame(cx)) {
                self.complete(&frame?.into_data().unwrap_or_default())
            } else {
                self.source = None;
                std::mem::take(&mut self.pending)
            };
            if self.pending.len() > LINE_BYTES_MAX {
                return Poll::Ready(Some(Err(broken(format!(
                    "a line is longer than {LINE_BYTES_MAX} bytes"
                )))));
            }
            if !whole.is_empty() {
                let sealed = self.sealer.text(whole.into());
                return Poll::Ready(Some(sealed.map(Frame::data).map_err(|it| broken(it.message))));
            }
        }
        Poll::Ready(None)
    }
}
