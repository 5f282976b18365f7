//! The streams of a connection, stored in reusable slots, and the scheduling of their output.
//!
//! Responses that compete for the connection are served round-robin, one DATA frame each. Headers and trailers are not
//! flow-controlled, and go first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Waker};

use pontoon_base::prefetch::Region;

use super::ready::{ReadyQueue, StreamWaker};
use super::shared::Shared;
use super::stream::{BlockedOn, Stream};
use crate::Response;

struct Slot<F> {
    stream_waker: Arc<StreamWaker>,
    waker: Waker,
    stream: Option<Stream<F>>,
}

/// Requests under way.
pub(super) struct Streams<F> {
    slots: Vec<Slot<F>>,
    free: Vec<usize>,
    /// Numbers of streams with their places. Numbers only grow, so they stand in order.
    numbers: VecDeque<(u32, usize)>,
    /// Places that wait for room in the output.
    for_room: VecDeque<usize>,
    /// Places that wait for their turn to send DATA.
    for_turn: VecDeque<usize>,
    ready: Arc<ReadyQueue>,
}

impl<F> Streams<F> {
    pub(super) fn new() -> Self {
        let (slots, free, numbers, for_room, for_turn, ready) = Default::default();
        Self { slots, free, numbers, for_room, for_turn, ready }
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// The connection is being polled.
    pub(super) fn begin_poll(&self) {
        self.ready.begin_poll();
    }

    /// False where a request can go on already; otherwise the next one wakes the connection.
    pub(super) fn try_sleep(&self, cx: &Context<'_>) -> bool {
        self.ready.try_sleep(cx)
    }

    /// Places of requests that can go on.
    pub(super) fn take_ready(&self, slots: &mut Vec<usize>) {
        self.ready.take(slots);
    }

    /// A place for a new request, with the waker that it will have there.
    pub(super) fn reserve(&mut self) -> (usize, Waker) {
        let slot = self.free.pop().unwrap_or_else(|| {
            let stream_waker = StreamWaker::new(self.slots.len(), self.ready.clone());
            let waker = Waker::from(stream_waker.clone());
            self.slots.push(Slot { stream_waker, waker, stream: None });
            self.slots.len() - 1
        });
        let waker = self.slots.get(slot).map_or(Waker::noop(), |slot| &slot.waker);
        (slot, waker.clone())
    }

    /// Fills a place that was reserved, and has the request polled.
    pub(super) fn insert(&mut self, slot: usize, stream: Stream<F>) {
        self.numbers.push_back((stream.id, slot));
        if let Some(slot) = self.slots.get_mut(slot) {
            slot.stream = Some(stream);
            slot.stream_waker.notify();
        }
    }

    fn find(&self, id: u32) -> Option<(usize, usize)> {
        let at = self.numbers.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.numbers.get(at).map(|&(_, slot)| (at, slot))
    }

    pub(super) fn get(&mut self, id: u32) -> Option<&mut Stream<F>> {
        let (_, slot) = self.find(id)?;
        self.slots.get_mut(slot)?.stream.as_mut()
    }

    /// The stream in a slot that was woken, for polling.
    pub(super) fn at(&mut self, slot: usize) -> Option<(&mut Stream<F>, &Waker)> {
        let slot = self.slots.get_mut(slot)?;
        slot.stream_waker.clear_notified();
        Some((slot.stream.as_mut()?, &slot.waker))
    }

    /// Prefetches for the `upcoming` places, while another one is polled. A place holds the address of its future, so it comes first.
    pub(super) fn prefetch(&self, upcoming: &[usize])
    where
        F: Future<Output = Response>,
    {
        let mut upcoming = upcoming.iter().filter_map(|slot| self.slots.get(*slot));
        if let Some(Slot { stream: Some(stream), stream_waker, .. }) = upcoming.next() {
            Region::of(&**stream_waker).prefetch();
            stream.prefetch();
        }
        if let Some(slot) = upcoming.next() {
            Region::of(slot).prefetch();
        }
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<Stream<F>> {
        let (at, slot) = self.find(id)?;
        self.numbers.remove(at);
        self.free.push(slot);
        let stream = self.slots.get_mut(slot)?.stream.take()?;
        if let Some(need) = stream.queued {
            self.queue(need).retain(|queued| *queued != slot);
        }
        Some(stream)
    }

    /// Has a request polled.
    pub(super) fn wake(&self, id: u32) {
        if let Some(slot) = self.find(id).and_then(|(_, slot)| self.slots.get(slot)) {
            slot.stream_waker.notify();
        }
    }

    fn queue(&mut self, need: BlockedOn) -> &mut VecDeque<usize> {
        match need {
            BlockedOn::Window => &mut self.for_room,
            BlockedOn::Turn => &mut self.for_turn,
        }
    }

    /// Puts the request at `slot` at the end of a queue, unless it is in that queue already.
    pub(super) fn enqueue(&mut self, slot: usize, need: BlockedOn) {
        let stream = self.slots.get_mut(slot).and_then(|slot| slot.stream.as_mut());
        match stream.map(|stream| stream.queued.replace(need)) {
            None => return,
            Some(Some(before)) if before == need => return,
            Some(Some(before)) => self.queue(before).retain(|queued| *queued != slot),
            Some(None) => {}
        }
        self.queue(need).push_back(slot);
    }

    /// Whether a response waits for its turn.
    pub(super) fn is_contended(&self) -> bool {
        !self.for_turn.is_empty()
    }

    /// Whether [`Self::next_queued`] would give a place.
    pub(super) fn has_queued(&self, shared: &Shared) -> bool {
        shared.output.has_capacity()
            && (!self.for_room.is_empty()
                || self.is_contended() && shared.send_window.available() > 0)
    }

    /// Takes the next request from the queues, if the connection lets it go on.
    pub(super) fn next_queued(&mut self, shared: &Shared) -> Option<(usize, BlockedOn)> {
        if !self.has_queued(shared) {
            return None;
        }
        let slot = self.for_room.pop_front().or_else(|| self.for_turn.pop_front())?;
        Some((slot, self.slots.get_mut(slot)?.stream.as_mut()?.queued.take()?))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Stream<F>> {
        self.slots.iter_mut().filter_map(|slot| slot.stream.as_mut())
    }

    pub(super) fn wake_all(&self) {
        for slot in self.slots.iter().filter(|slot| slot.stream.is_some()) {
            slot.stream_waker.notify();
        }
    }

    /// Gives memory back while there is no request.
    pub(super) fn park(&mut self) {
        if self.is_empty() && self.slots.len() > IDLE_SLOTS_MAX {
            // A waker that is still out there rings for a place that is empty, or another's.
            self.slots.truncate(IDLE_SLOTS_MAX);
            self.free = (0..IDLE_SLOTS_MAX).collect();
            self.numbers = VecDeque::new();
            self.for_room = VecDeque::new();
            self.for_turn = VecDeque::new();
        }
    }
}

/// The slots that an idle connection keeps allocated.
const IDLE_SLOTS_MAX: usize = 1;
