//! Bodies that are held in memory. All of them are [`Buffer`]s, which count against the one [`BUDGET`] of the peer.
//!
//! | need | use | without memory |
//! |---|---|---|
//! | see a body before it goes on | [`peek`], [`read`], [`read_all`] | an error |
//! | see it afterwards | [`Recorder`] | the copy is cut |
//! | send it again | [`Replay`] | no further attempt |
//! | send it to two places at once | [`tee`] | the copy is aborted |

mod budget;
mod buffer;
mod reader;
mod replay;
mod stream_copy;
#[cfg(test)]
mod tests;

pub use budget::{BUDGET, Budget, Exhausted, Lease, Purpose};
pub use buffer::{Buffer, Prefix, Recorder};
pub use reader::{Error, peek, read, read_all, read_if_small};
pub use replay::Replay;
pub use stream_copy::tee;
