//! The requests of a connection, each in a place of its own that a later one has again, and the order in which they send.
//!
//! While responses compete for the connection they take turns, one DATA frame each. Headers and trailers need no window, and go first.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Waker};

use pontoon_base::prefetch::Region;

use super::line::Line;
use super::ready::{Bell, Ready};
use super::stream::{Need, Stream};
use crate::Response;

struct Place<F> {
    bell: Arc<Bell>,
    waker: Waker,
    stream: Option<Stream<F>>,
}

/// Requests under way.
pub(super) struct Streams<F> {
    places: Vec<Place<F>>,
    free: Vec<usize>,
    /// Numbers of streams with their places. Numbers only grow, so they stand in order.
    numbers: VecDeque<(u32, usize)>,
    /// Places that wait for room in the output.
    for_room: VecDeque<usize>,
    /// Places that wait for their turn to send DATA.
    for_turn: VecDeque<usize>,
    ready: Arc<Ready>,
}

impl<F> Streams<F> {
    pub(super) fn new() -> Self {
        let (places, free, numbers, for_room, for_turn, ready) = Default::default();
        Self { places, free, numbers, for_room, for_turn, ready }
    }

    pub(super) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// The connection is being polled.
    pub(super) fn attend(&self) {
        self.ready.attend();
    }

    /// False where a request can go on already; otherwise the next one wakes the connection.
    pub(super) fn sleep(&self, cx: &Context<'_>) -> bool {
        self.ready.sleep(cx)
    }

    /// Places of requests that can go on.
    pub(super) fn take_ready(&self, places: &mut Vec<usize>) {
        self.ready.take(places);
    }

    /// A place for a new request, with the waker that it will have there.
    pub(super) fn reserve(&mut self) -> (usize, Waker) {
        let place = self.free.pop().unwrap_or_else(|| {
            let bell = Bell::new(self.places.len(), self.ready.clone());
            let waker = Waker::from(bell.clone());
            self.places.push(Place { bell, waker, stream: None });
            self.places.len() - 1
        });
        let waker = self.places.get(place).map_or(Waker::noop(), |place| &place.waker);
        (place, waker.clone())
    }

    /// Fills a place that was reserved, and has the request polled.
    pub(super) fn insert(&mut self, place: usize, stream: Stream<F>) {
        self.numbers.push_back((stream.id, place));
        if let Some(place) = self.places.get_mut(place) {
            place.stream = Some(stream);
            place.bell.ring();
        }
    }

    fn find(&self, id: u32) -> Option<(usize, usize)> {
        let at = self.numbers.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.numbers.get(at).map(|&(_, place)| (at, place))
    }

    pub(super) fn get(&mut self, id: u32) -> Option<&mut Stream<F>> {
        let (_, place) = self.find(id)?;
        self.places.get_mut(place)?.stream.as_mut()
    }

    /// The request at a place that has rung, to be polled.
    pub(super) fn at(&mut self, place: usize) -> Option<(&mut Stream<F>, &Waker)> {
        let place = self.places.get_mut(place)?;
        place.bell.rearm();
        Some((place.stream.as_mut()?, &place.waker))
    }

    /// Prefetches for the `upcoming` places, while another one is polled. A place holds the address of its future, so it comes first.
    pub(super) fn prefetch(&self, upcoming: &[usize])
    where
        F: Future<Output = Response>,
    {
        let mut upcoming = upcoming.iter().filter_map(|place| self.places.get(*place));
        if let Some(Place { stream: Some(stream), bell, .. }) = upcoming.next() {
            Region::of(&**bell).prefetch();
            stream.prefetch();
        }
        if let Some(place) = upcoming.next() {
            Region::of(place).prefetch();
        }
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<Stream<F>> {
        let (at, place) = self.find(id)?;
        self.numbers.remove(at);
        self.free.push(place);
        let stream = self.places.get_mut(place)?.stream.take()?;
        if let Some(need) = stream.queued {
            self.queue(need).retain(|queued| *queued != place);
        }
        Some(stream)
    }

    /// Has a request polled.
    pub(super) fn wake(&self, id: u32) {
        if let Some(place) = self.find(id).and_then(|(_, place)| self.places.get(place)) {
            place.bell.ring();
        }
    }

    fn queue(&mut self, need: Need) -> &mut VecDeque<usize> {
        match need {
            Need::Room => &mut self.for_room,
            Need::Turn => &mut self.for_turn,
        }
    }

    /// Puts the request at `place` at the end of a queue, unless it is in that queue already.
    pub(super) fn enqueue(&mut self, place: usize, need: Need) {
        let stream = self.places.get_mut(place).and_then(|place| place.stream.as_mut());
        match stream.map(|stream| stream.queued.replace(need)) {
            None => return,
            Some(Some(before)) if before == need => return,
            Some(Some(before)) => self.queue(before).retain(|queued| *queued != place),
            Some(None) => {}
        }
        self.queue(need).push_back(place);
    }

    /// Whether a response waits for its turn.
    pub(super) fn is_contended(&self) -> bool {
        !self.for_turn.is_empty()
    }

    /// Whether [`Self::next_queued`] would give a place.
    pub(super) fn has_queued(&self, line: &Line) -> bool {
        line.output.has_room()
            && (!self.for_room.is_empty() || self.is_contended() && line.allowance.room() > 0)
    }

    /// Takes the next request from the queues, if the connection lets it go on.
    pub(super) fn next_queued(&mut self, line: &Line) -> Option<(usize, Need)> {
        if !self.has_queued(line) {
            return None;
        }
        let place = self.for_room.pop_front().or_else(|| self.for_turn.pop_front())?;
        Some((place, self.places.get_mut(place)?.stream.as_mut()?.queued.take()?))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Stream<F>> {
        self.places.iter_mut().filter_map(|place| place.stream.as_mut())
    }

    pub(super) fn wake_all(&self) {
        for place in self.places.iter().filter(|place| place.stream.is_some()) {
            place.bell.ring();
        }
    }

    /// Gives memory back while there is no request.
    pub(super) fn park(&mut self) {
        if self.is_empty() && self.places.len() > PLACES_KEPT {
            // A waker that is still out there rings for a place that is empty, or another's.
            self.places.truncate(PLACES_KEPT);
            self.free = (0..PLACES_KEPT).collect();
            self.numbers = VecDeque::new();
            self.for_room = VecDeque::new();
            self.for_turn = VecDeque::new();
        }
    }
}

/// Places that a connection keeps while it is idle.
const PLACES_KEPT: usize = 1;
