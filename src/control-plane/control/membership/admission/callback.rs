//! Finds the address at which a joining machine is reached, if its request has passed NAT.
//!
//! The source address of the request proves nothing, because most gateways translate only outgoing connections. So the machine
//! listens on its peer port while it waits, and the inviting peer calls it back.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, select};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

/// This allows for two lost packets.
const TIMEOUT: Duration = Duration::from_secs(5);
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// A machine sends this if its advertised address is only a guess. Release 0.4 ignores it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Callback {
    /// The machine writes this to each caller, which tells it from another host at the same address.
    pub nonce: u64,
    /// The guess stands if no call gets through. A container may publish its port only when it runs the peer.
    pub is_optional: bool,
}

impl Callback {
    /// Answers calls on the joining machine, until it is dropped.
    pub async fn answer(self, listener: TcpListener) {
        loop {
            match listener.accept().await {
                Ok((mut stream, _)) => drop(stream.write_u64(self.nonce).await),
                Err(_) => sleep(ACCEPT_BACKOFF).await,
            }
        }
    }

    /// Returns the address to advertise, or the reason for a refusal. `source` is where the request has come from.
    pub(super) async fn find_address(
        self,
        guess: SocketAddr,
        source: IpAddr,
    ) -> Result<SocketAddr, String> {
        let translated = SocketAddr::new(source, guess.port());
        // The translated address is preferred, because peers at other sites reach it too.
        let is_direct =
            match select(pin!(self.reaches(translated)), pin!(self.reaches(guess))).await {
                Either::Left((true, _)) => return Ok(translated),
                Either::Left((false, direct)) => direct.await,
                Either::Right((is_direct, preferred)) => {
                    if preferred.await {
                        return Ok(translated);
                    }
                    is_direct
                }
            };
        if is_direct || self.is_optional {
            return Ok(guess);
        }
        Err(format!(
            "this machine is behind NAT, and the peer reaches it neither at {translated} nor at \
             {guess}: open or forward that TCP port and repeat the command, or pass --advertise \
             with an address that all peers reach, such as one in a VPN; the token was not used"
        ))
    }

    async fn reaches(self, address: SocketAddr) -> bool {
        let call = async { TcpStream::connect(address).await?.read_u64().await };
        matches!(timeout(TIMEOUT, call).await, Ok(Ok(nonce)) if nonce == self.nonce)
    }
}
