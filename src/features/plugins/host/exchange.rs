//! The request and the response that an instance works on, and what the ABI allows at which time.

use std::net::{Ipv4Addr, SocketAddr};

use http::{Method, StatusCode, Uri, Version};
use wasmtime::{Result, bail, ensure};

use crate::content::{Piece, ReadError};
use crate::message::{Edit, Message, Section};
use crate::{Failure, Settings};

const BUFFER_REQUEST: u32 = 1;
const BUFFER_RESPONSE: u32 = 2;
const TRAILERS: u32 = 4;

pub(crate) struct Exchange {
    pub(crate) phase: Phase,
    pub(crate) method: Method,
    /// There if the guest is able to read it, or has set it.
    pub(crate) uri: Option<Uri>,
    pub(crate) version: Version,
    pub(crate) source: SocketAddr,
    pub(crate) status: Option<StatusCode>,
    pub(crate) request: Message,
    pub(crate) response: Message,
    pub(crate) body_bytes_max: usize,
    restores: bool,
    features: u32,
    /// Enabled by a start function, for all requests.
    lasting_features: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Start,
    BeforeNext,
    AfterNext,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Side {
    Request,
    Response,
}

/// A header kind of the ABI.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) side: Side,
    pub(crate) section: Section,
}

impl Exchange {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            phase: Phase::Start,
            method: Method::GET,
            uri: None,
            version: Version::HTTP_11,
            source: (Ipv4Addr::UNSPECIFIED, 0).into(),
            status: None,
            request: Message::default(),
            response: Message::default(),
            body_bytes_max: settings.limits.body_bytes,
            restores: settings.restores,
            features: 0,
            lasting_features: 0,
        }
    }

    /// Forgets what the next request does not overwrite.
    pub(crate) fn clear(&mut self) {
        self.uri = None;
        self.status = None;
        self.request = Message::default();
        self.response = Message::default();
        self.features = self.lasting_features;
    }

    pub(crate) fn enable_features(&mut self, features: u32) -> u32 {
        if self.phase != Phase::AfterNext {
            self.features |= features & (BUFFER_REQUEST | BUFFER_RESPONSE | TRAILERS);
        }
        if self.phase == Phase::Start {
            self.lasting_features = self.features;
        }
        self.features
    }

    pub(crate) fn buffers(&self, side: Side) -> bool {
        let feature = if side == Side::Request { BUFFER_REQUEST } else { BUFFER_RESPONSE };
        self.features & feature != 0
    }

    pub(crate) fn message(&mut self, side: Side) -> &mut Message {
        match side {
            Side::Request => &mut self.request,
            Side::Response => &mut self.response,
        }
    }

    /// Traps if it is too late to change `side`.
    pub(crate) fn check_change(&self, side: Side, verb: &str, noun: &str) -> Result<()> {
        let is_sent = side == Side::Request && self.phase == Phase::AfterNext;
        ensure!(!is_sent, "can't {verb} {noun} after next handler");
        self.check_buffered(side, verb, noun)
    }

    pub(crate) fn set_status(&mut self, code: u32) -> Result<()> {
        self.check_change(Side::Response, "set", "status code")?;
        match u16::try_from(code).ok().and_then(|code| StatusCode::from_u16(code).ok()) {
            Some(status) if !status.is_informational() || self.status == Some(status) => {
                self.status = Some(status);
                Ok(())
            }
            _ => bail!("invalid status code {code}: it must be from 200 to 999"),
        }
    }

    /// Waits until the fields of `kind` are there: trailers come behind the whole body.
    pub(crate) async fn receive(&mut self, kind: Kind) -> Result<&mut Message> {
        let limit = self.body_bytes_max;
        let message = self.message(kind.side);
        if kind.section == Section::Trailers {
            let filled = message.content.fill(usize::MAX, limit).await;
            filled.map_err(|error| kind.side.failure(error))?;
        }
        Ok(message)
    }

    pub(crate) async fn edit(
        &mut self,
        kind: Kind,
        edit: Edit,
        name: &[u8],
        value: &[u8],
    ) -> Result<()> {
        let verb = match edit {
            Edit::Set => "set",
            Edit::Add => "add",
            Edit::Remove => "remove",
        };
        self.check_change(kind.side, verb, kind.noun())?;
        let has_original = kind.side == Side::Request || self.phase == Phase::AfterNext;
        let keeps_original = self.restores && has_original;
        let message = self.receive(kind).await?;
        if keeps_original && message.original_headers.is_none() {
            message.original_headers = Some(message.headers.clone());
        }
        message.edit(kind.section, edit, name, value)
    }

    pub(crate) async fn read_body(&mut self, side: Side, length: usize) -> Result<Piece> {
        self.check_buffered(side, "read", side.body_noun())?;
        let limit = self.body_bytes_max;
        let read = self.message(side).content.read(length, limit).await;
        Ok(read.map_err(|error| side.failure(error))?)
    }

    pub(crate) fn write_body(&mut self, side: Side, data: &[u8]) -> Result<()> {
        self.check_change(side, "write", side.body_noun())?;
        let limit = self.body_bytes_max;
        self.message(side).content.write(data, limit)
    }

    fn check_buffered(&self, side: Side, verb: &str, noun: &str) -> Result<()> {
        let feature = if side == Side::Request { "buffer_request" } else { "buffer_response" };
        ensure!(
            self.phase != Phase::AfterNext || self.buffers(side),
            "can't {verb} {noun} after next handler unless {feature} is enabled"
        );
        Ok(())
    }
}

impl Side {
    pub(crate) fn of_body(kind: u32) -> Result<Self> {
        match kind {
            0 => Ok(Self::Request),
            1 => Ok(Self::Response),
            _ => bail!("unsupported body kind: {kind}"),
        }
    }

    fn body_noun(self) -> &'static str {
        match self {
            Self::Request => "request body",
            Self::Response => "response body",
        }
    }

    fn failure(self, error: ReadError) -> Failure {
        match (self, error) {
            (_, ReadError::Exhausted(error)) => error.into(),
            (Self::Request, ReadError::TooLarge) => Failure::RequestTooLarge,
            (Self::Request, ReadError::Body(error)) => Failure::RequestBody(error),
            (Self::Response, ReadError::TooLarge) => Failure::ResponseTooLarge,
            (Self::Response, ReadError::Body(error)) => Failure::ResponseBody(error),
        }
    }
}

impl Kind {
    pub(crate) fn of(kind: u32) -> Result<Self> {
        match kind {
            0 => Ok(Self { side: Side::Request, section: Section::Headers }),
            1 => Ok(Self { side: Side::Response, section: Section::Headers }),
            2 => Ok(Self { side: Side::Request, section: Section::Trailers }),
            3 => Ok(Self { side: Side::Response, section: Section::Trailers }),
            _ => bail!("unsupported header kind: {kind}"),
        }
    }

    fn noun(self) -> &'static str {
        match (self.side, self.section) {
            (Side::Request, Section::Headers) => "request header",
            (Side::Request, Section::Trailers) => "request trailer",
            (Side::Response, Section::Headers) => "response header",
            (Side::Response, Section::Trailers) => "response trailer",
        }
    }
}
