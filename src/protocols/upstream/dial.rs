//! Opens a TCP connection to a host name.
//!
//! A connect that fails or is slow may mean that the name has moved before its TTL has expired, as when a container is recreated.
//! The name is then looked up again, and its new addresses are tried.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::descriptors::{self, Permit};
use super::hedged_connect::{Dial, race};
use super::own_ports::{Reach, is_refusal};
use super::resolver::{Name, Registration};

/// More addresses of one name are not tried for one connection.
const ADDRESSES_MAX: usize = 16;
/// Shorter than the delay of hedging, so that the name is refreshed before another server wins.
const SLOW_CONNECT: Duration = Duration::from_millis(200);
/// How often the name is checked while a connect is pending.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of [`Reach::connect`].
type Connected = (TcpStream, bool);

pub(super) struct Dialer<'a> {
    pub(super) name: &'a Name,
    /// The address to use for as long as the name has it.
    pub(super) bound: Option<SocketAddr>,
    /// Covers the first attempt. Concurrent ones need their own.
    pub(super) permit: &'a Permit,
    pub(super) reach: Reach,
}

impl Dialer<'_> {
    pub(super) async fn connect(&self) -> io::Result<(Connected, Registration)> {
        let addresses = match self.bound {
            Some(address) => [address].into_iter().chain(self.name.fallback(address)).collect(),
            None => self.name.addresses().await?,
        };
        let mut attempt = pin!(self.connect_to_any(&addresses));
        let (address, stream) = match timeout(SLOW_CONNECT, &mut attempt).await {
            Ok(Err(error)) if !descriptors::is_local(&error) => {
                let moved = self.new_addresses(&addresses).await.ok_or(error)?;
                self.connect_to_any(&moved).await?
            }
            Ok(result) => result?,
            Err(_elapsed) => tokio::select! {
                result = attempt => result?,
                Ok(connected) = self.follow_move(&addresses) => connected,
            },
        };
        if self.bound.is_none() {
            self.name.prefer(address);
        }
        Ok((stream, self.name.register(address)))
    }

    async fn follow_move(&self, tried: &[SocketAddr]) -> io::Result<(SocketAddr, Connected)> {
        loop {
            if let Some(moved) = self.new_addresses(tried).await {
                let _permit = self.permit.try_clone()?;
                return self.connect_to_any(&moved).await;
            }
            sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Refreshes the name, and returns the addresses to try instead of `tried`, if there are any.
    async fn new_addresses(&self, tried: &[SocketAddr]) -> Option<Vec<SocketAddr>> {
        self.name.refreshed().await;
        if let Some(bound) = self.bound
            && !self.name.listing(bound)?.is_removed()
        {
            return None;
        }
        let mut addresses = self.name.addresses().await.ok()?;
        addresses.retain(|address| !tried.contains(address));
        (!addresses.is_empty()).then_some(addresses)
    }

    /// Staggered attempts, as in RFC 8305. If all fail, the error is that of a reserved port, or of the first address.
    async fn connect_to_any(
        &self,
        addresses: &[SocketAddr],
    ) -> io::Result<(SocketAddr, Connected)> {
        let first = addresses.first().copied();
        let mut remaining = addresses.iter().take(ADDRESSES_MAX);
        let next = || {
            let address = *remaining.next()?;
            let permit = (Some(address) != first).then(|| self.permit.try_clone());
            let reach = self.reach;
            let dial: Dial<'static, Connected, io::Error> = Box::pin(async move {
                let _permit = permit.transpose()?;
                reach.connect(address).await
            });
            Some((address, dial))
        };
        let mut failure: Option<io::Error> = None;
        let lost = |address: SocketAddr, error: Option<io::Error>| {
            if (Some(address) == first && failure.is_none())
                || error.as_ref().is_some_and(is_refusal)
            {
                failure = error;
            }
        };
        let winner = race(next, lost).await;
        winner.ok_or_else(|| failure.unwrap_or_else(|| io::ErrorKind::NotFound.into()))
    }
}
