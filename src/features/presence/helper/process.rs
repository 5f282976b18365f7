//! The helper's main loop: adds, renews, announces and removes addresses as the proxy orders.

use std::io;
use std::os::fd::AsFd as _;
use std::time::Duration;

use caps::CapSet;
use pontoon_base::task::Group;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use super::conflict::{self, Conflict};
use super::hook::{self, Attachment, Goal, Hook};
use super::neighbor::Neighbors;
use super::netlink::{Link, Netlink};
use super::{Address, CAPABILITIES, Line, Local, Order, monotonic};
use crate::Error;
use crate::floating::{LIFETIME, LIFETIME_MAX};

/// How often the last orders are applied while the proxy is silent.
const TICK: Duration = Duration::from_millis(100);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(150);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// A new address is announced with each renewal for this long, and then at this interval. That also corrects neighbors
/// that have followed another holder during a partition.
const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// After a failure, other peers get this long to take the address.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);
const LINE_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("cannot find the interface: {0}")]
    Interface(io::Error),
    #[error("the interface is down or has no carrier")]
    Down,
    #[error("cannot open a socket for ARP or neighbor discovery: {0}")]
    Socket(io::Error),
    #[error("cannot add the address: {0}")]
    Add(io::Error),
}

/// Runs the helper until the proxy closes its standard input. `addresses` is the argument after [`super::COMMAND`].
pub fn main(addresses: &str) -> Result<(), Error> {
    let addresses: Vec<Address> =
        serde_json::from_str(addresses).map_err(|error| Error::Helper(error.into()))?;
    for set in [CapSet::Effective, CapSet::Permitted] {
        caps::set(None, set, &CAPABILITIES.into()).map_err(Error::Capabilities)?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.and_then(|runtime| runtime.block_on(serve(addresses))).map_err(Error::Helper)
}

async fn serve(addresses: Vec<Address>) -> io::Result<()> {
    // Service managers and terminals signal the whole group, but the proxy needs its helper during the drain.
    for kind in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGUSR1, libc::SIGUSR2] {
        drop(signal(SignalKind::from_raw(kind))?);
    }
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let socket = UnixStream::from_std(socket)?;
    let mut netlink = Netlink::open()?;
    let tasks = Group::new(tokio::runtime::Handle::current());
    let mut all: Vec<_> = addresses.into_iter().map(|it| Managed::new(it, &tasks)).collect();
    let result = follow(socket, &mut all, &mut netlink).await;
    for mut managed in all {
        managed.remove(&mut netlink);
    }
    tasks.end(hook::TIMEOUT).await;
    result
}

async fn follow(socket: UnixStream, all: &mut [Managed], netlink: &mut Netlink) -> io::Result<()> {
    let (mut socket, mut line) = (BufReader::new(socket), Vec::new());
    loop {
        let mut limited = (&mut socket).take(LINE_BYTES_MAX.saturating_sub(line.len() as u64));
        let has_orders = match timeout(TICK, limited.read_until(b'\n', &mut line)).await {
            Ok(Ok(0) | Err(_)) => return Ok(()),
            Ok(Ok(_)) => true,
            Err(_) => false,
        };
        let mut reply_id = None;
        if has_orders {
            let orders: Line<Order<Duration>> = serde_json::from_slice(&std::mem::take(&mut line))?;
            all.iter_mut().zip(orders.items).for_each(|(managed, order)| managed.order = order);
            reply_id = Some(orders.id);
        }
        for managed in &mut *all {
            managed.apply(netlink);
        }
        if let Some(id) = reply_id {
            let items: Vec<Local> = all.iter_mut().map(Managed::report).collect();
            let reply = serde_json::to_string(&Line { id, items })? + "\n";
            if !matches!(timeout(LIFETIME, socket.write_all(reply.as_bytes())).await, Ok(Ok(()))) {
                return Ok(());
            }
        }
    }
}

struct Managed {
    address: Address,
    order: Order<Duration>,
    hook: Hook,
    neighbors: Option<Neighbors>,
    held: Option<Held>,
    probed: Duration,
    answered: bool,
    conflict: Conflict,
    failure: Option<Failure>,
    paused_until: Duration,
}

struct Held {
    interface_index: u32,
    since: Duration,
    renewed: Duration,
    announced: Duration,
}

impl Managed {
    fn new(address: Address, tasks: &Group) -> Self {
        Self {
            hook: Hook::start(&address, tasks),
            address,
            order: Order::default(),
            neighbors: None,
            held: None,
            probed: Duration::ZERO,
            answered: false,
            conflict: Conflict::default(),
            failure: None,
            paused_until: Duration::ZERO,
        }
    }

    fn report(&mut self) -> Local {
        Local {
            held: Some(self.held.is_some()),
            usable: self.failure.is_none(),
            answered: std::mem::take(&mut self.answered),
            error: self.failure.as_ref().map(ToString::to_string).or_else(|| self.hook.error()),
            attachment: self.hook.attachment(),
            lingering: self.held.is_some() && self.order.linger,
            conflict: self.conflict.host(monotonic()),
        }
    }

    fn apply(&mut self, netlink: &mut Netlink) {
        if monotonic() >= self.paused_until {
            self.failure = self.maintain(netlink).err();
            if matches!(self.failure, Some(Failure::Add(_) | Failure::Socket(_))) {
                self.paused_until = monotonic() + FAILURE_PAUSE;
            }
        }
        let has_expired = self.held.as_ref().is_some_and(|it| monotonic() >= it.renewed + LIFETIME);
        if has_expired || self.order.renew_until.is_none() || self.failure.is_some() {
            self.remove(netlink);
        }
        if self.held.is_some() {
            self.hook.set(if self.order.linger { Goal::Idle } else { Goal::Up });
        }
    }

    fn maintain(&mut self, netlink: &mut Netlink) -> Result<(), Failure> {
        let ip = self.address.ip;
        let link: Link = netlink.link(&self.address.interface).map_err(Failure::Interface)?;
        if !link.is_up {
            return Err(Failure::Down);
        }
        let neighbors = match self.neighbors.take().filter(|it| it.link == link) {
            Some(neighbors) => neighbors,
            None => Neighbors::open(ip, link).map_err(Failure::Socket)?,
        };
        self.watch_segment(&neighbors);
        let neighbors = self.neighbors.insert(neighbors);
        let now = monotonic();
        let is_due = match &self.held {
            Some(held) => now >= held.renewed + RENEWAL_INTERVAL,
            None => !self.order.linger,
        };
        if !is_due || self.order.renew_until.is_none_or(|until| now >= until) {
            return Ok(());
        }
        netlink.add(link.index, ip, LIFETIME).map_err(Failure::Add)?;
        let new = Held { interface_index: link.index, since: now, renewed: now, announced: now };
        let held = self.held.get_or_insert(new);
        (held.interface_index, held.renewed) = (link.index, now);
        let is_new = now < held.since + ANNOUNCEMENT_INTERVAL;
        if (is_new || now >= held.announced + ANNOUNCEMENT_INTERVAL)
            && !self.order.linger
            && neighbors.announce().is_ok()
        {
            held.announced = now;
        }
        Ok(())
    }

    /// Looks for other hosts with the address: for the election if it has ordered probes, and for conflicts.
    fn watch_segment(&mut self, neighbors: &Neighbors) {
        let (sighting, now) = (neighbors.other_holder(), monotonic());
        // A cloud's router replies on behalf of every address.
        let trusts_replies = self.address.hook.is_empty();
        let is_exclusive = self.held.is_some()
            && !self.order.linger
            && (trusts_replies || self.hook.attachment() == Attachment::Attached);
        if !is_exclusive {
            self.conflict.suspend(now);
        } else if let Some(sighting) = sighting.filter(|it| trusts_replies || !it.is_reply) {
            self.conflict.record(sighting, now);
        }
        let mut may_be_taken = sighting.is_some();
        let interval = if self.order.probe { PROBE_INTERVAL } else { conflict::PROBE_INTERVAL };
        let needs_probes = self.order.probe || (trusts_replies && self.conflict.is_watching(now));
        if needs_probes && now >= self.probed + interval {
            self.probed = now;
            // A probe that was not sent does not show that the address is free.
            may_be_taken |= neighbors.probe().is_err();
        }
        self.answered |= self.order.probe && may_be_taken;
    }

    fn remove(&mut self, netlink: &mut Netlink) {
        let Some(held) = &self.held else { return };
        let is_removed = netlink.remove(held.interface_index, self.address.ip).is_ok();
        if is_removed || monotonic() >= held.renewed + LIFETIME_MAX {
            self.held = None;
            self.hook.set(Goal::Down);
        }
    }
}
