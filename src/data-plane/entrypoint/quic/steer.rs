//! Keeps a QUIC connection on its core when its client's address changes.
//!
//! The kernel picks a core's socket by source and destination address. So each connection id encodes its core, and a core
//! forwards the datagrams that belong to another.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::forward::Forwarder;
use super::ids::{ConnectionIds, destination_id};
use crate::drops::{Drops, Reason};
use crate::socket_buffers::Overflows;

/// The limit on memory queued for one core, like that of its socket. Further datagrams are dropped.
const QUEUED_BYTES_MAX: usize = 4 * 1024 * 1024;
const ENTRY_BYTES: usize = size_of::<(Box<[u8]>, RecvMeta)>();

/// What other cores have received for one of them.
#[derive(Default)]
pub(super) struct Mailbox(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    buffers: VecDeque<(Box<[u8]>, RecvMeta)>,
    bytes: usize,
    reader: Option<Waker>,
    /// Another process reads the socket.
    is_closed: bool,
}

impl Mailbox {
    /// Returns false if it is full.
    pub(super) fn put(&self, bytes: &[u8], meta: RecvMeta) -> bool {
        let mut queue = self.0.lock();
        if queue.bytes + bytes.len() + ENTRY_BYTES > QUEUED_BYTES_MAX {
            return false;
        }
        queue.bytes += bytes.len() + ENTRY_BYTES;
        queue.buffers.push_back((bytes.into(), meta));
        let reader = queue.reader.take();
        drop(queue);
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }

    pub(super) fn close(&self) {
        self.0.lock().is_closed = true;
    }

    /// Fills in what is queued. If that is nothing, the caller is woken when there is something. `None` once it is closed.
    fn take(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Option<usize> {
        let mut queue = self.0.lock();
        if queue.is_closed {
            return None;
        }
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let Some((bytes, queued)) = queue.buffers.pop_front() else { break };
            queue.bytes -= bytes.len() + ENTRY_BYTES;
            // The buffers of all cores have the same size.
            let Some(space) = buffer.get_mut(..bytes.len()) else { break };
            space.copy_from_slice(&bytes);
            *meta = queued;
            count += 1;
        }
        if count == 0 {
            queue.reader = Some(cx.waker().clone());
        }
        Some(count)
    }
}

/// A core's socket, which forwards datagrams to the core or peer that owns their connection.
pub(super) struct SteeringSocket {
    pub(super) socket: Arc<dyn AsyncUdpSocket>,
    pub(super) overflows: Overflows,
    pub(super) core: u8,
    pub(super) ids: Arc<ConnectionIds>,
    /// By core.
    pub(super) mailboxes: Arc<[Mailbox]>,
    pub(super) drops: Arc<Drops>,
    /// Only in a cluster.
    pub(super) forwarder: Option<Forwarder>,
}

impl SteeringSocket {
    fn owner(&self, datagram: &[u8]) -> usize {
        let core = destination_id(datagram).and_then(|id| self.ids.core(id)).map(usize::from);
        core.filter(|core| *core < self.mailboxes.len()).unwrap_or(usize::from(self.core))
    }

    /// Moves a batch to the mailboxes, unless all of it is for this core. The kernel batches by sender, who may have several
    /// connections.
    fn steer(&self, batch: &[u8], meta: &mut RecvMeta) {
        let datagrams = batch.chunks(meta.stride.max(1));
        let other_peer = |datagram: &[u8]| {
            let forwarder = self.forwarder.as_ref()?;
            Some((forwarder, forwarder.recipient(&self.ids, datagram)?))
        };
        let stays = |datagram: &[u8]| {
            self.owner(datagram) == usize::from(self.core) && other_peer(datagram).is_none()
        };
        if datagrams.clone().all(stays) {
            return;
        }
        for datagram in datagrams {
            if let Some((forwarder, issuer)) = other_peer(datagram) {
                forwarder.send(issuer, datagram, meta, &self.drops);
                continue;
            }
            meta.len = datagram.len();
            let mailbox = self.mailboxes.get(self.owner(datagram));
            if !mailbox.is_some_and(|mailbox| mailbox.put(datagram, *meta)) {
                self.drops.add(Reason::QueueFull, 1);
            }
        }
        meta.len = 0;
    }
}

impl fmt::Debug for SteeringSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steered").field("socket", &self.socket).finish_non_exhaustive()
    }
}

impl AsyncUdpSocket for SteeringSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.socket.try_send(transmit)
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let own = self.mailboxes.get(usize::from(self.core));
        match own.map_or(Some(0), |own| own.take(cx, buffers, metas)) {
            None => return Poll::Pending,
            Some(0) => {}
            Some(count) => return Poll::Ready(Ok(count)),
        }
        let polled = self.socket.poll_recv(cx, buffers, metas);
        if let Poll::Ready(Ok(count)) = polled {
            for (buffer, meta) in buffers.iter().zip(metas.iter_mut()).take(count) {
                self.drops.add(Reason::SocketBuffer, self.overflows.after_read(meta.len));
                self.steer(buffer.get(..meta.len).unwrap_or_default(), meta);
            }
        }
        polled
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use super::super::ResetPolicy;
    use super::*;

    const DATAGRAM_BYTES: usize = 1200;

    #[derive(Debug)]
    struct Arriving(Vec<u8>);

    impl AsyncUdpSocket for Arriving {
        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            panic!("nothing is sent")
        }

        fn try_send(&self, _: &Transmit<'_>) -> io::Result<()> {
            panic!("nothing is sent")
        }

        fn poll_recv(
            &self,
            _: &mut Context<'_>,
            buffers: &mut [IoSliceMut<'_>],
            metas: &mut [RecvMeta],
        ) -> Poll<io::Result<usize>> {
            buffers[0][..self.0.len()].copy_from_slice(&self.0);
            metas[0].len = self.0.len();
            metas[0].stride = DATAGRAM_BYTES;
            Poll::Ready(Ok(1))
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            panic!("nobody asks")
        }
    }

    #[test]
    fn datagrams_of_other_cores_are_handed_over_or_counted() {
        let ids = Arc::new(ConnectionIds::new(ResetPolicy::exclusive([0; 32]), "test"));
        let mailboxes: Arc<[Mailbox]> = (0..2).map(|_| Mailbox::default()).collect();
        let drops = Drops::of("steering");
        let [mine, theirs, foreign] = [0, 1, 9].map(|core| {
            let mut datagram = vec![0x40];
            datagram.extend_from_slice(&ids.generate(core));
            datagram.resize(DATAGRAM_BYTES, 0);
            datagram
        });
        let read = |core, arriving: &[u8]| {
            let socket = Arc::new(Arriving(arriving.to_vec()));
            let (ids, mailboxes, drops) = (ids.clone(), mailboxes.clone(), drops.clone());
            let overflows = Overflows::new(&-1_i32);
            let steered =
                SteeringSocket { socket, overflows, core, ids, mailboxes, drops, forwarder: None };
            let mut buffer = [0; 2 * DATAGRAM_BYTES];
            let mut metas = [RecvMeta::default()];
            let mut cx = Context::from_waker(Waker::noop());
            let polled =
                steered.poll_recv(&mut cx, &mut [IoSliceMut::new(&mut buffer)], &mut metas);
            assert!(matches!(polled, Poll::Ready(Ok(1))));
            buffer[..metas[0].len].to_vec()
        };
        assert_eq!(read(0, &mine), mine);
        assert_eq!(read(0, &foreign), foreign, "there is no such core");
        assert_eq!(read(0, &[mine.clone(), theirs.clone()].concat()), b"");
        assert_eq!(read(1, b""), theirs, "a batch is split");
        assert_eq!(read(0, b""), mine);
        let capacity = QUEUED_BYTES_MAX / (DATAGRAM_BYTES + ENTRY_BYTES);
        for _ in 0..capacity + 5 {
            read(0, &theirs);
        }
        assert_eq!(mailboxes[1].0.lock().buffers.len(), capacity);
        assert_eq!(drops.count(Reason::QueueFull), 5);
    }
}
