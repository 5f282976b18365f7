//! The helper process, which holds `CAP_NET_ADMIN` and `CAP_NET_RAW` so that the proxy does not; this file is the proxy's
//! side of it.
//!
//! The helper gets its addresses, interfaces and hooks as an argument at startup. After that the proxy can only tell it to
//! hold, probe or release those: one line of JSON over a socket pair, and one line in reply. The helper outlives an
//! upgrade of the proxy, so fields of these lines may be added, with defaults, but not changed.

mod conflict;
pub(crate) mod hook;
pub(crate) mod neighbor;
mod netlink;
mod process;
pub(crate) mod program;

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use caps::{CapSet, Capability};
use pontoon_settings as settings;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

pub use process::main;

use crate::Error;
use hook::Attachment;

/// The first argument of the helper process.
pub const COMMAND: &str = "floating-address-helper";
const CAPABILITIES: [Capability; 2] = [Capability::CAP_NET_ADMIN, Capability::CAP_NET_RAW];
const REPLY_MAX: Duration = Duration::from_secs(1);

/// A validated entry of `cluster.floatingAddresses`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Address {
    pub(crate) ip: IpAddr,
    pub(crate) interface: String,
    pub(crate) require_quorum: bool,
    pub(crate) hook: String,
}

impl Address {
    pub(crate) fn all(options: &settings::Cluster) -> Vec<Self> {
        let address = |options: &settings::FloatingAddress| {
            Some(Self {
                ip: options.ip()?,
                interface: options.interface.clone(),
                require_quorum: options.require_quorum,
                hook: options.hook.clone(),
            })
        };
        options.floating_addresses.iter().filter_map(address).collect()
    }
}

/// What the helper is to do with an address. On the wire, the time is that of [`monotonic`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Order<Time = Instant> {
    /// Add or renew the address until then; `None` removes it.
    pub(crate) renew_until: Option<Time>,
    /// Ask the network whether another host has the address.
    pub(crate) probe: bool,
    /// Only keep the address for clients that the cloud still sends here: no announcements, and no calls of the hook.
    pub(crate) linger: bool,
}

impl<Time> Default for Order<Time> {
    fn default() -> Self {
        Self { renew_until: None, probe: false, linger: false }
    }
}

/// The state of an address on this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Local {
    /// `None` if the helper has not replied.
    pub(crate) held: Option<bool>,
    /// The interface exists and has a carrier.
    pub(crate) usable: bool,
    /// Another host has answered a probe since the last reply.
    pub(crate) answered: bool,
    pub(crate) error: Option<String>,
    pub(crate) attachment: Attachment,
    /// The address is held by an order to linger.
    pub(crate) lingering: bool,
    /// Another host that has recently used the held address.
    pub(crate) conflict: Option<String>,
}

impl Local {
    pub(crate) fn is_active(&self) -> bool {
        self.held == Some(true) && !self.lingering
    }
}

/// Orders, or the reply to them, with an item for each address.
#[derive(Serialize, Deserialize)]
struct Line<T> {
    /// After an upgrade, the first reply may be meant for the previous process.
    id: u32,
    items: Vec<T>,
}

/// A clock that both processes share, so that an order cannot be carried out late.
pub(crate) fn monotonic() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// The running helper. It releases its addresses and exits when this is dropped or the proxy dies.
pub struct Helper {
    /// `None` if an earlier process has started it.
    child: Option<Child>,
    socket: std::os::unix::net::UnixStream,
}

impl Helper {
    /// Starts the helper if there are floating addresses, and gives up its capabilities in this process.
    ///
    /// Capabilities belong to threads, so this must be called before a second thread starts.
    pub fn spawn(options: &settings::Cluster) -> Result<Option<Self>, Error> {
        let addresses = Address::all(options);
        if addresses.is_empty() {
            return Ok(None);
        }
        let effective = caps::read(None, CapSet::Effective).map_err(Error::Capabilities)?;
        if !CAPABILITIES.iter().all(|capability| effective.contains(capability)) {
            return Err(Error::Unprivileged);
        }
        let start = || -> io::Result<Self> {
            let (socket, theirs) = std::os::unix::net::UnixStream::pair()?;
            socket.set_nonblocking(true)?;
            let mut command = Command::new(std::env::current_exe()?);
            command.arg(COMMAND).arg(serde_json::to_string(&addresses)?);
            command.stdin(Stdio::from(OwnedFd::from(theirs)));
            Ok(Self { child: Some(command.spawn()?), socket })
        };
        let helper = start().map_err(Error::Helper)?;
        delegate(&addresses)?;
        Ok(Some(helper))
    }

    /// Replaces [`Helper::spawn`] in an upgrade: this process lacks the capabilities, so it continues with the helper from
    /// its predecessor's [`crate::Service::helper_socket`].
    pub fn adopt(
        options: &settings::Cluster,
        inherited: Option<(OwnedFd, String)>,
    ) -> Result<Option<Self>, Error> {
        let (socket, description) = inherited.unzip();
        let managed: Vec<Address> = serde_json::from_str(description.as_deref().unwrap_or("[]"))
            .map_err(|error| Error::Helper(error.into()))?;
        if managed != Address::all(options) {
            return Err(Error::FloatingChanged);
        }
        let Some(socket) = socket else { return Ok(None) };
        delegate(&managed)?;
        Ok(Some(Self { child: None, socket: socket.into() }))
    }

    pub(crate) fn duplicate_socket(&self) -> Result<OwnedFd, Error> {
        Ok(self.socket.try_clone().map_err(Error::Helper)?.into())
    }

    pub(crate) fn connect(self) -> Channel {
        let lines = UnixStream::from_std(self.socket).ok().map(|it| BufReader::new(it).lines());
        Channel { child: self.child, lines, unanswered: None }
    }
}

/// Leaves the capabilities to the helper, and lets this process listen on the helper's addresses.
fn delegate(addresses: &[Address]) -> Result<(), Error> {
    let effective = caps::read(None, CapSet::Effective).map_err(Error::Capabilities)?;
    // Programs that root starts would get them back from the bounding set.
    let bounding = effective.contains(&Capability::CAP_SETPCAP).then_some(CapSet::Bounding);
    for set in
        bounding.into_iter().chain([CapSet::Effective, CapSet::Inheritable, CapSet::Permitted])
    {
        for capability in CAPABILITIES {
            caps::drop(None, set, capability).map_err(Error::Capabilities)?;
        }
    }
    pontoon_entrypoint::allow_absent_addresses(addresses.iter().map(|it| it.ip).collect());
    Ok(())
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ChannelError {
    #[error("the helper process has exited")]
    Exited,
    #[error("the helper process does not respond")]
    Timeout,
}

pub(crate) struct Channel {
    child: Option<Child>,
    lines: Option<Lines<BufReader<UnixStream>>>,
    /// The id of the line in flight. There is only one, so that writes never block.
    unanswered: Option<u32>,
}

impl Channel {
    /// Returns the state of each address after its order was carried out.
    pub(crate) async fn exchange(&mut self, orders: &[Order]) -> Result<Vec<Local>, ChannelError> {
        let Ok(reply) = timeout(REPLY_MAX, self.call(orders)).await else {
            return Err(ChannelError::Timeout);
        };
        reply.ok_or_else(|| {
            self.lines = None;
            // Reaps the process.
            drop(self.child.as_mut().map(Child::try_wait));
            ChannelError::Exited
        })
    }

    async fn call(&mut self, orders: &[Order]) -> Option<Vec<Local>> {
        if self.unanswered.is_some() {
            self.reply().await?;
        }
        // In this order, a pause between the two readings only shortens the deadlines.
        let (clock, now) = (monotonic(), Instant::now());
        let convert = |until: Instant| {
            until.checked_duration_since(now).map_or(Duration::ZERO, |left| clock + left)
        };
        let on_wire = |&Order { renew_until, probe, linger }: &Order| Order {
            renew_until: renew_until.map(convert),
            probe,
            linger,
        };
        let line = Line { id: rand::random(), items: orders.iter().map(on_wire).collect() };
        let text = serde_json::to_string(&line).ok()? + "\n";
        self.unanswered = Some(line.id);
        self.lines.as_mut()?.get_mut().write_all(text.as_bytes()).await.ok()?;
        self.reply().await
    }

    async fn reply(&mut self) -> Option<Vec<Local>> {
        loop {
            let text = self.lines.as_mut()?.next_line().await.ok()??;
            if let Ok(Line { id, items }) = serde_json::from_str::<Line<Local>>(&text)
                && self.unanswered == Some(id)
            {
                self.unanswered = None;
                return Some(items);
            }
        }
    }
}
