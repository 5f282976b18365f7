//! How peers reach each other: gRPC over mutual TLS.

pub(crate) mod admission;
pub(crate) mod client;
pub(crate) mod connection;
pub(crate) mod invitation;
mod kept_stream;
pub(crate) mod paced;
pub(crate) mod refusals;
pub(crate) mod relay;
pub(crate) mod sockets;
pub(crate) mod tls;

use pontoon_state::command::COMMAND_BYTES_MAX;

/// Largest message between peers: a command, or a share of the log that ends with one.
pub(crate) const MESSAGE_BYTES_MAX: usize = COMMAND_BYTES_MAX + (16 << 20);
/// HTTP/2 windows. They bound only the large calls of older releases; [`paced`] keeps the others below them.
pub(crate) const STREAM_WINDOW: u32 = 2 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 8 << 20;
