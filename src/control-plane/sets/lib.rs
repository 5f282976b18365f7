//! Named sets of objects, which `pontoon apply` writes, and the watch that rolls a bad change back.
//!
//! The objects of a set are ordinary entries of the API's document. What is known about sets is in the same document, under
//! keys that begin with a dot, so that one command changes both, and the history and backups cover both:
//!
//! | key | content |
//! |---|---|
//! | `.owners/OBJECT` | the name of the set that owns the object |
//! | `.sets/SET` | its [`LastWrite`] |
//! | `.limited/SET` | present from the first write by a limited token until the set is deleted |
//! | `.writer/SET` | changes with each write of a set, so that the history names the set; only the last one is kept |
//! | `.watches/SET/ID` | a running [`watch::Watch`]; the entry has the revision of the watched change |
//! | `.verdicts/SET/REVISION` | the [`watch::WatchReport`] of one that has ended, until the next write of the set |

pub mod edits;
mod metadata;
pub mod watch;

pub use metadata::{
    Entries, InvalidName, LastWrite, all, check_name, is_transient, last_write, objects, owned_key,
    owner, reverted_by, written_by,
};
