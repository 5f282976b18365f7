//! HTTP/1.0 and HTTP/1.1 (RFC 9112): the codec that both sides of the proxy share, and the server's connection.
//!
//! Parsing is strict: an ambiguous message is rejected, never repaired.
//!
//! This is not hyper's server, for three reasons: an ambiguous request must be rejected before
//! anything reads it, an invalid target must fail one request and not the connection, and an idle
//! connection must hold no buffer.

mod chunked;
pub(crate) mod common;
mod encode;
mod framing;
mod head;
mod incoming;
mod server;
mod value;
mod wire;

pub(crate) use chunked::clean_trailers;

pub use encode::{BodyEncoder, HEAD_WRITE, put_field, put_length};

pub use framing::Framing;

pub use framing::{DecodeError, Decoder};

pub use head::{
    InvalidResponse, Limits, ResponseHead, origin_form, parse_length, response as parse_response,
};

pub use head::{Rejection, RequestHead, request as parse_request};

pub use incoming::{Incoming, Interim};

pub use server::{Service, Settings, serve};

pub use wire::{Wire, poll_first_bytes};
