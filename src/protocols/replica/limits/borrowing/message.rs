//! The calls by which peers borrow from each other. Sources are keyed hashes.

use crate::limits::Rate;
use crate::limits::message::{LeaseOf, Reader};

/// Most items of a call, which stays below the megabyte that peers accept.
pub(super) const ITEMS_MAX: usize = 11_000;

const TOKENS: u8 = 0;
const YIELDING_TOKENS: u8 = 1;
const SLOTS: u8 = 2;
/// The value of `is_borrowing` on the wire that also sets `is_leveling`. Older releases read every value but 0 as true.
const LEVELING: u8 = 2;

/// One round's call, which is equal for all lenders.
#[derive(Debug, Clone, PartialEq)]
pub struct Request {
    /// Differs between peers that hash sources differently.
    pub(super) fingerprint: u64,
    /// Differs between processes. Of two that want the same slots, the higher one has priority.
    pub(super) boot: u64,
    /// The caller exits. The items are all of its buckets that are not full.
    pub(super) is_handover: bool,
    pub(super) items: Vec<(LeaseOf, Item)>,
}

/// Has one reply for each item, in their order.
#[derive(Debug, Clone, PartialEq)]
pub struct Response {
    pub(super) boot: u64,
    pub(super) replies: Vec<Reply>,
}

/// It includes the limit's numbers, because the lender's plan may not have the limiter.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Item {
    Tokens(TokenRequest),
    Slots(SlotRequest),
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct TokenRequest {
    pub(crate) rate: Rate,
    pub(crate) yields: bool,
    /// Of two peers whose requests wait for the same token, the higher rank gets it.
    pub(crate) rank: u64,
    /// The borrower's tokens, less its waiting requests.
    pub(crate) balance: f64,
    /// What waiting requests need from each lender.
    pub(crate) least: f64,
    /// What the borrower has room for from each lender.
    pub(crate) most: f64,
    /// The borrower's estimate of the whole bucket.
    pub(crate) whole: f64,
    /// Requests that it has admitted since its last round.
    pub(crate) spent: f64,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct SlotRequest {
    pub(crate) amount: u32,
    /// Each lender gives up its unused slots above this number.
    pub(crate) keep: u32,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Reply {
    Tokens(TokenReply),
    /// The lender will not use more than this without a round of its own.
    Slots(u32),
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct TokenReply {
    pub(crate) given: f64,
    pub(crate) left: f64,
    /// The lender's share of the refill.
    pub(crate) part: f64,
    /// The lender's estimate of the whole bucket.
    pub(crate) whole: f64,
    /// Tokens may be on their way to the lender, so that no reply shows them.
    pub(crate) is_borrowing: bool,
    /// No request of the lender waits for those tokens, so it can lend them once they have arrived.
    pub(crate) is_leveling: bool,
    /// The lender has just started, and does not have its share yet.
    pub(crate) is_starting: bool,
}

impl Request {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = [self.fingerprint, self.boot].map(u64::to_le_bytes).concat();
        bytes.push(self.is_handover.into());
        for (of, item) in &self.items {
            of.write(&mut bytes);
            match *item {
                Item::Tokens(it @ TokenRequest { rate, yields, .. }) => {
                    bytes.push(if yields { YIELDING_TOKENS } else { TOKENS });
                    write_floats(&mut bytes, &[rate.interval, rate.burst, rate.wait_max]);
                    write_floats(&mut bytes, &[it.balance, it.least, it.most, it.whole, it.spent]);
                    bytes.extend(it.rank.to_le_bytes());
                }
                Item::Slots(SlotRequest { amount, keep }) => {
                    bytes.push(SLOTS);
                    bytes.extend(amount.to_le_bytes());
                    bytes.extend(keep.to_le_bytes());
                }
            }
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let (fingerprint, boot, [handover]) = (reader.long()?, reader.long()?, reader.take()?);
        let mut items = Vec::new();
        while !reader.0.is_empty() && items.len() < ITEMS_MAX {
            items.push((reader.of()?, read_item(&mut reader)?));
        }
        reader.0.is_empty().then_some(Self { fingerprint, boot, is_handover: handover != 0, items })
    }
}

impl Response {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.boot.to_le_bytes().to_vec();
        for reply in &self.replies {
            match reply {
                Reply::Tokens(reply) => {
                    let round =
                        if reply.is_leveling { LEVELING } else { reply.is_borrowing.into() };
                    bytes.extend([TOKENS, round, reply.is_starting.into()]);
                    write_floats(&mut bytes, &[reply.given, reply.left, reply.part, reply.whole]);
                }
                Reply::Slots(slots) => {
                    bytes.push(SLOTS);
                    bytes.extend(slots.to_le_bytes());
                }
            }
        }
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let (boot, mut replies) = (reader.long()?, Vec::new());
        while !reader.0.is_empty() && replies.len() < ITEMS_MAX {
            replies.push(read_reply(&mut reader)?);
        }
        reader.0.is_empty().then_some(Self { boot, replies })
    }
}

fn write_floats(bytes: &mut Vec<u8>, numbers: &[f64]) {
    for number in numbers {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
}

fn read_item(reader: &mut Reader<'_>) -> Option<Item> {
    match reader.take()? {
        [kind @ (TOKENS | YIELDING_TOKENS)] => {
            let [interval, burst, wait_max] = reader.floats()?;
            let [balance, least, most, whole, spent] = reader.floats()?;
            let (rate, yields) = (Rate { interval, burst, wait_max }, kind == YIELDING_TOKENS);
            let rank = reader.long()?;
            let request = TokenRequest { rate, yields, rank, balance, least, most, whole, spent };
            (interval > 0.0 && burst >= 1.0).then_some(Item::Tokens(request))
        }
        [SLOTS] => {
            let [amount, keep] = [reader.take()?, reader.take()?].map(u32::from_le_bytes);
            Some(Item::Slots(SlotRequest { amount, keep }))
        }
        _ => None,
    }
}

fn read_reply(reader: &mut Reader<'_>) -> Option<Reply> {
    match reader.take()? {
        [TOKENS] => {
            let [round, starting] = reader.take()?;
            let [given, left, part, whole] = reader.floats()?;
            Some(Reply::Tokens(TokenReply {
                given,
                left,
                part,
                whole,
                is_borrowing: round != 0,
                is_leveling: round == LEVELING,
                is_starting: starting != 0,
            }))
        }
        [SLOTS] => reader.take().map(u32::from_le_bytes).map(Reply::Slots),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn request() -> Request {
        let tokens = TokenRequest {
            rate: Rate { interval: 12.0, burst: 5.0, wait_max: 0.5 },
            yields: true,
            rank: 9,
            balance: -1.0,
            least: 0.5,
            most: 1.5,
            whole: 4.0,
            spent: 1.0,
        };
        let items = [Item::Tokens(tokens), Item::Slots(SlotRequest { amount: 8, keep: 1 })];
        let items = items.map(|item| (LeaseOf { limiter: 3, source: 4 }, item)).into();
        Request { fingerprint: 1, boot: 2, is_handover: true, items }
    }

    fn response() -> Response {
        let tokens = TokenReply { given: 0.5, left: 1.0, is_starting: true, ..Default::default() };
        let borrowing = TokenReply { is_borrowing: true, ..tokens };
        let leveling = TokenReply { is_leveling: true, ..borrowing };
        let replies = [tokens, borrowing, leveling].map(Reply::Tokens);
        Response { boot: 1, replies: [&replies[..], &[Reply::Slots(3)]].concat() }
    }

    #[test]
    fn messages_survive_the_wire_and_the_largest_fits() {
        assert_eq!(Request::decode(&request().encode()), Some(request()));
        assert_eq!(Response::decode(&response().encode()), Some(response()));
        let of_size =
            |size| Request { items: vec![request().items[0]; size], ..request() }.encode();
        assert!(of_size(ITEMS_MAX).len() < 1_000_000);
        assert_eq!(Request::decode(&of_size(ITEMS_MAX + 1)), None);
    }

    proptest! {
        #[test]
        fn damaged_messages_cause_no_panic(at in 0..130_usize, damage: [u8; 2], end in 0..260_usize) {
            for mut bytes in [request().encode(), response().encode()] {
                bytes.iter_mut().skip(at).zip(damage).for_each(|(byte, new)| *byte = new);
                bytes.truncate(end);
                if let Some(request) = Request::decode(&bytes) {
                    prop_assert_eq!(Request::decode(&request.encode()), Some(request));
                }
                if let Some(response) = Response::decode(&bytes) {
                    prop_assert_eq!(Response::decode(&response.encode()), Some(response));
                }
            }
        }
    }
}
