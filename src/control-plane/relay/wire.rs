//! The relay's protocol: one request and one response, as frames of JSON.
//!
//! After a request with a destination, the connection carries the server's bytes, or its datagrams as frames. After one without,
//! it carries heartbeats of one byte, which the relaying peer echoes. Between the echoes come the verdicts of its health checks.

use std::io;
use std::time::Duration;

use pontoon_service::health::verdicts::{REASON_BYTES_MAX, Update};
use pontoon_upstream::peer::{Destination, frames};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

pub(crate) const HEARTBEAT: u8 = 0;
/// Instead of an echo: this process is stopping, and waits for its connections to be closed.
pub(crate) const DRAINING: u8 = 1;
/// A frame with a list of [`Update`]s follows.
pub(crate) const VERDICTS: u8 = 2;
/// As an echo: this process will close its ports soon, and relays only what no other peer can.
pub(crate) const STOPPING: u8 = 3;
/// JSON takes up to six bytes for each one of a reason, and the rest of an update takes less than that reason.
const UPDATES_PER_FRAME: usize = u16::MAX as usize / (7 * REASON_BYTES_MAX);
/// How long a connection may stay open without a request or a heartbeat.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_mins(1);
const KEEPALIVE: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) from: String,
    /// An address may have passed to another peer, which has other servers.
    pub(crate) to: String,
    pub(crate) destination: Option<Destination>,
    /// The caller understands [`VERDICTS`]. Release 0.3.0 neither sends nor reads this.
    #[serde(default)]
    pub(crate) verdicts: bool,
    /// The caller understands [`STOPPING`]. Those of release 0.4.0 get [`DRAINING`] instead.
    #[serde(default)]
    pub(crate) last_resort: bool,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Response {
    pub(crate) error: Option<Refusal>,
}

/// Why a peer does not relay. Nothing has reached the server.
#[derive(Debug, PartialEq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Refusal {
    #[error("the caller is not a member of its cluster")]
    NotMember,
    #[error("another peer has its address")]
    WrongPeer,
    #[error("it is starting or stopping")]
    NotServing,
    #[error("the server is not in its plan")]
    NotInPlan,
    #[error("it has too many connections: raise its limit on open files")]
    Overloaded,
    #[error("{0}")]
    Refused(String),
    #[error("connecting timed out")]
    TimedOut,
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            _ if pontoon_upstream::descriptors::is_local(&error) => Self::Overloaded,
            io::ErrorKind::ConnectionRefused => Self::Refused(error.to_string()),
            io::ErrorKind::TimedOut => Self::TimedOut,
            _ => Self::Failed(error.to_string()),
        }
    }
}

pub(crate) async fn read<T: DeserializeOwned>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    Ok(serde_json::from_slice(&frames::read(stream).await?)?)
}

pub(crate) async fn write(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    frames::write(stream, &serde_json::to_vec(message)?).await
}

pub(crate) async fn write_verdicts(
    stream: &mut (impl AsyncWrite + Unpin),
    updates: &[Update],
) -> io::Result<()> {
    for part in updates.chunks(UPDATES_PER_FRAME) {
        stream.write_u8(VERDICTS).await?;
        write(stream, &part).await?;
    }
    Ok(())
}

pub(crate) async fn signal(stream: &mut (impl AsyncWrite + Unpin), byte: u8) -> io::Result<()> {
    stream.write_u8(byte).await?;
    stream.flush().await
}

pub(crate) fn prepare(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    SockRef::from(tcp)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))
}
