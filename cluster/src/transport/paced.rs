//! A stream of requests and responses that keeps the queues of a slow link short.
//!
//! TCP fills whatever buffers lie on its path, and heartbeats on other connections then wait behind seconds of data. Here
//! requests travel in fragments, the receiver acknowledges them, and the sender limits the unacknowledged bytes by the delay
//! that it observes, as LEDBAT does (RFC 6817).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::MESSAGE_BYTES_MAX;
use super::client::Failure;
use crate::protocol::codec::proto::receipt::Kind;
use crate::protocol::codec::proto::{Fragment, Receipt};

/// The smallest window takes 130 ms at 2 Mbit/s.
const WINDOW_MIN: u64 = 32 << 10;
const WINDOW_MAX: u64 = 4 << 20;
const FRAGMENT_BYTES_MAX: u64 = 256 << 10;
/// Small requests are acknowledged together, once they have this size.
const ACKNOWLEDGE_BYTES: u64 = WINDOW_MIN / 4;
/// The queueing delay that is tolerated, or the round trip of the idle link if that is longer.
const DELAY_TARGET: Duration = Duration::from_millis(100);
/// Requests that may wait for their response.
const IN_FLIGHT_MAX: usize = 64;
/// Longest wait for a receipt or a response.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// A fragment whose receipt is awaited.
struct SentFragment {
    /// Bytes sent, up to its end.
    end: u64,
    at: Instant,
    /// Bytes that were unacknowledged when it was sent, its own included.
    in_flight: u64,
    /// No other receipt was awaited, so it met no queue of ours.
    alone: bool,
}

/// How many bytes may be unacknowledged.
struct Window {
    size: u64,
    sent: u64,
    acknowledged: u64,
    awaited: VecDeque<SentFragment>,
    /// The round trip without queueing.
    base: Duration,
}

impl Window {
    fn new() -> Self {
        let awaited = VecDeque::new();
        Self { size: WINDOW_MIN, sent: 0, acknowledged: 0, awaited, base: Duration::MAX }
    }

    fn has_room(&self) -> bool {
        self.sent - self.acknowledged < self.size
    }

    fn fragment_bytes(&self) -> usize {
        usize::try_from((self.size / 4).min(FRAGMENT_BYTES_MAX)).unwrap_or(usize::MAX)
    }

    /// Records a fragment; returns whether it needs a receipt.
    fn send(&mut self, bytes: usize, now: Instant) -> bool {
        self.sent += bytes as u64;
        let asked = self.awaited.back().map_or(self.acknowledged, |awaited| awaited.end);
        let acknowledge = self.sent - asked >= ACKNOWLEDGE_BYTES;
        if acknowledge {
            let (in_flight, alone) = (self.sent - self.acknowledged, self.awaited.is_empty());
            self.awaited.push_back(SentFragment { end: self.sent, at: now, in_flight, alone });
        }
        acknowledge
    }

    fn acknowledge(&mut self, received: u64, now: Instant) {
        while let Some(awaited) = self.awaited.pop_front_if(|awaited| awaited.end <= received) {
            let (round_trip, bytes) = (now - awaited.at, awaited.end - self.acknowledged);
            self.acknowledged = awaited.end;
            self.base = if awaited.alone { round_trip } else { self.base.min(round_trip) };
            let tolerated = self.base + self.base.max(DELAY_TARGET);
            // What the link delivers in the tolerated time, at the rate that this fragment saw.
            let fitting = u128::from(awaited.in_flight) * tolerated.as_micros()
                / round_trip.as_micros().max(1);
            let fitting = u64::try_from(fitting).unwrap_or(u64::MAX);
            self.size = if round_trip > tolerated {
                fitting.min(self.size)
            } else if 2 * awaited.in_flight > self.size {
                // At most doubling in each round trip: a short burst may pass faster than the link's rate.
                fitting.clamp(self.size, self.size + bytes)
            } else {
                self.size
            }
            .clamp(WINDOW_MIN, WINDOW_MAX);
        }
    }
}

struct Sender {
    /// None once they have ended.
    requests: Option<BoxStream<'static, Bytes>>,
    fragments: mpsc::Sender<Fragment>,
    receipts: BoxStream<'static, Result<Receipt, Status>>,
    /// What is left of the request that is being sent.
    rest: Option<Bytes>,
    window: Window,
    unanswered: usize,
    progressed: Instant,
}

impl Sender {
    /// Sends until the next response arrives; none when all requests have theirs.
    async fn next_response(&mut self) -> Result<Option<Bytes>, Failure> {
        while self.requests.is_some() || self.unanswered > 0 {
            let has_room = self.window.has_room();
            let takes_request = has_room && self.rest.is_none() && self.unanswered < IN_FLIGHT_MAX;
            let requests = self.requests.as_mut().filter(|_| takes_request);
            let next_request = async { Some(requests?.next().await) };
            tokio::select! {
                biased;
                receipt = self.receipts.next() => {
                    self.progressed = Instant::now();
                    match receipt.transpose()?.and_then(|receipt| receipt.kind) {
                        Some(Kind::Received(bytes)) => self.window.acknowledge(bytes, self.progressed),
                        Some(Kind::Response(response)) if self.unanswered > 0 => {
                            self.unanswered -= 1;
                            return Ok(Some(response));
                        }
                        Some(Kind::Response(_)) | None => return Err(Failure::Malformed("receipt")),
                    }
                }
                // If the call has ended, `receipts` says why.
                Ok(place) = self.fragments.reserve(), if has_room && self.rest.is_some() => {
                    let mut rest = self.rest.take().unwrap_or_default();
                    let data = rest.split_to(rest.len().min(self.window.fragment_bytes()));
                    let acknowledge = self.window.send(data.len(), Instant::now());
                    place.send(Fragment { data, last: rest.is_empty(), acknowledge });
                    self.rest = Some(rest).filter(|rest| !rest.is_empty());
                }
                Some(request) = next_request => {
                    if self.unanswered == 0 {
                        self.progressed = Instant::now();
                    }
                    match request {
                        Some(request) => (self.rest, self.unanswered) = (Some(request), self.unanswered + 1),
                        None => self.requests = None,
                    }
                }
                () = sleep_until(self.progressed + STALL_TIMEOUT), if self.unanswered > 0 => {
                    return Err(Failure::Timeout);
                }
            }
        }
        Ok(None)
    }
}

pub(super) fn stream_of<T: Send + 'static>(
    mut receiver: mpsc::Receiver<T>,
) -> BoxStream<'static, T> {
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
}

/// Sends `requests` through the call that `open` makes. The responses come in order, and end with the first failure.
pub(crate) fn call<Request: Message + 'static, Response: Message + Default + 'static>(
    requests: BoxStream<'static, Request>,
    open: impl FnOnce(BoxStream<'static, Fragment>) -> BoxStream<'static, Result<Receipt, Status>>,
) -> BoxStream<'static, Result<Response, Failure>> {
    let (fragments, outgoing) = mpsc::channel(8);
    let sender = Sender {
        requests: Some(requests.map(|request| request.encode_to_vec().into()).boxed()),
        fragments,
        receipts: open(stream_of(outgoing)),
        rest: None,
        window: Window::new(),
        unanswered: 0,
        progressed: Instant::now(),
    };
    let next = async |mut sender: Sender| {
        let Some(bytes) = sender.next_response().await? else { return Ok(None) };
        let response =
            Response::decode(bytes).map_err(|_undecodable| Failure::Malformed("response"))?;
        Ok(Some((response, sender)))
    };
    stream::try_unfold(sender, next).boxed()
}

/// Serves a [`call`]: `respond` turns the requests into one response each.
pub(crate) fn serve<Request: Message + Default + 'static, Response: Message + 'static>(
    fragments: impl Stream<Item = Result<Fragment, Status>> + Send + Unpin + 'static,
    respond: impl FnOnce(BoxStream<'static, Request>) -> BoxStream<'static, Result<Response, Status>>,
) -> BoxStream<'static, Result<Receipt, Status>> {
    let (requests, incoming) = mpsc::channel(1);
    let receiving = (fragments, requests, BytesMut::new(), 0);
    let receipts = stream::try_unfold(receiving, |receiving| async move {
        let (mut fragments, requests, mut request, mut received) = receiving;
        while let Some(fragment) = fragments.next().await {
            let Fragment { data, last, acknowledge } = fragment?;
            if request.len() + data.len() > MESSAGE_BYTES_MAX {
                return Err(Status::out_of_range("the request is too large"));
            }
            received += data.len() as u64;
            request.extend_from_slice(&data);
            if last {
                let whole = Request::decode(std::mem::take(&mut request).freeze());
                let whole = whole.map_err(|error| Status::invalid_argument(error.to_string()))?;
                if requests.send(whole).await.is_err() {
                    break;
                }
            }
            if acknowledge {
                return Ok(Some((
                    Kind::Received(received),
                    (fragments, requests, request, received),
                )));
            }
        }
        Ok(None)
    });
    let responses = respond(stream_of(incoming))
        .map(|response| Some(response.map(|one| Kind::Response(one.encode_to_vec().into()))));
    // The call ends with the responses, even if fragments still arrive.
    let both = stream::select(receipts.map(Some), responses.chain(stream::iter([None])));
    let kinds = both.scan((), |(), kind| std::future::ready(kind));
    kinds.map(|kind| kind.map(|kind| Receipt { kind: Some(kind) })).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends through a link with an unlimited queue. Returns the time taken and the longest wait in that queue.
    fn transfer(bytes: u64, bytes_per_second: u64, round_trip: Duration) -> (Duration, Duration) {
        let start = Instant::now();
        let (mut window, mut now, mut link_free) = (Window::new(), start, start);
        let (mut receipts, mut longest_wait) = (VecDeque::new(), Duration::ZERO);
        while window.acknowledged < bytes {
            while window.has_room() {
                let size = window.fragment_bytes();
                longest_wait = longest_wait.max(link_free.saturating_duration_since(now));
                let sending = Duration::from_micros(size as u64 * 1_000_000 / bytes_per_second);
                link_free = link_free.max(now) + sending;
                assert!(window.send(size, now));
                receipts.push_back((link_free + round_trip, window.sent));
            }
            let received;
            (now, received) = receipts.pop_front().unwrap();
            window.acknowledge(received, now);
        }
        (now - start, longest_wait)
    }

    #[test]
    fn a_transfer_fills_the_link_but_not_its_queue() {
        for bytes_per_second in [250_000, 5_000_000] {
            for round_trip in [0, 50, 300].map(Duration::from_millis) {
                let (took, waited) = transfer(40 * bytes_per_second, bytes_per_second, round_trip);
                let case = format!("{bytes_per_second} B/s, {round_trip:?}: {took:?}, {waited:?}");
                assert!(took < Duration::from_secs(43), "{case}");
                assert!(waited < round_trip + Duration::from_millis(250), "{case}");
            }
        }
    }

    #[tokio::test]
    async fn requests_of_any_size_arrive_whole_and_in_order() {
        let requests = [0, 1, 100_000, 5, 3_000_000].map(|size| vec![7; size]);
        let responses = call::<Vec<u8>, u64>(stream::iter(requests.clone()).boxed(), |fragments| {
            serve(fragments.map(Ok), |requests: BoxStream<'static, Vec<u8>>| {
                requests.map(|request| Ok(request.len() as u64)).boxed()
            })
        });
        let sizes: Vec<u64> = responses.map(Result::unwrap).collect().await;
        assert_eq!(sizes, requests.map(|request| request.len() as u64));
    }

    #[tokio::test]
    async fn a_call_that_ends_without_a_response_fails() {
        let requests = stream::iter([vec![7; 1_000_000]]).boxed();
        let mut responses = call::<Vec<u8>, u64>(requests, |_| stream::empty().boxed());
        assert!(matches!(responses.next().await, Some(Err(Failure::Malformed(_)))));
        assert!(responses.next().await.is_none());
    }
}
