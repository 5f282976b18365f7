//! The digest of a compiled configuration (a *plan*): a hash by which peers check that they route alike. It is equal on
//! all peers that compiled the same configuration, in whatever order its changes arrived.
//!
//! Each object is hashed by itself, and the hashes are added up. Addition does not depend on order and can be undone,
//! so a change costs only the hashes of the changed objects. An object is hashed from its *report*, which has its
//! options and status. For a router, the entry points on which it listens and its errors are hashed too.

use std::sync::Arc;

use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::object_report::{ObjectReport, RouterReport};
use super::routers::compiled::CompiledRouter;

/// The sum of the SHA-256 hashes of all objects, as four words that wrap around independently.
#[derive(Clone, Default, PartialEq, Debug)]
pub struct HashSum([u64; 4]);

impl HashSum {
    pub(crate) fn add_router(&mut self, router: &CompiledRouter) {
        self.combine(hash_router(router), u64::wrapping_add);
    }

    pub(crate) fn remove_router(&mut self, router: &CompiledRouter) {
        self.combine(hash_router(router), u64::wrapping_sub);
    }

    pub(crate) fn add_object<O: Serialize>(
        &mut self,
        name: &str,
        object: Option<&ObjectReport<O>>,
    ) {
        self.combine(object.and_then(|object| hash_object(name, object)), u64::wrapping_add);
    }

    pub(crate) fn remove_object<O: Serialize>(
        &mut self,
        name: &str,
        object: Option<&ObjectReport<O>>,
    ) {
        self.combine(object.and_then(|object| hash_object(name, object)), u64::wrapping_sub);
    }

    /// Adds or subtracts a hash, word by word. `None` stands for an object that the digest leaves out.
    fn combine(&mut self, hash: Option<[u64; 4]>, operation: fn(u64, u64) -> u64) {
        for (total, word) in self.0.iter_mut().zip(hash.unwrap_or_default()) {
            *total = operation(*total, word);
        }
    }

    /// Adds a TCP or UDP router.
    pub(crate) fn add_stream_router<O: Serialize>(&mut self, name: &str, report: &RouterReport<O>) {
        if !is_in_digest(name) {
            return;
        }
        let mut hash = new_hasher("stream router", name);
        hash.update(serde_json::to_vec(&*report.options).unwrap_or_default());
        hash_outcome(&mut hash, report);
        self.combine(Some(words(&hash.finalize())), u64::wrapping_add);
    }

    /// Returns the plan's digest in hex. It covers this sum, the sum for TCP and UDP, and the report's `problems`.
    pub fn to_hex(&self, problems: &[String], streams: &Self) -> Arc<str> {
        let mut hash = Sha256::new();
        for word in self.0.iter().chain(&streams.0) {
            hash.update(word.to_le_bytes());
        }
        // Docker's problems are left out for the reason given at `is_in_digest`.
        for problem in problems.iter().filter(|problem| !problem.contains(" of provider docker")) {
            hash.update(problem.as_bytes());
            hash.update([0]);
        }
        pontoon_base::hex::lower(&hash.finalize()).into()
    }
}

/// Whether the object with the qualified `name` is part of the digest. Internal objects are not, because they follow
/// from the startup configuration, which may differ between peers. Nor are Docker's, since each peer may prefer its own
/// containers.
fn is_in_digest(name: &str) -> bool {
    // A qualified name is `NAME@PROVIDER`, and a Docker provider is named `docker` or `docker-PEER`.
    let (_, provider) = super::source::split(name);
    !matches!(provider.split('-').next(), Some("internal" | "docker"))
}

fn hash_router(router: &CompiledRouter) -> Option<[u64; 4]> {
    if !is_in_digest(&router.name) {
        return None;
    }
    let report = &router.report;
    let mut hash = new_hasher("router", &router.name);
    // The JSON is deterministic: options serialize in the order of their fields, and maps in the order of their keys.
    hash.update(serde_json::to_vec(&*report.options).unwrap_or_default());
    if let Some(applied) = &report.applied {
        hash.update(serde_json::to_vec(&applied.observability).unwrap_or_default());
        for entry_point in &applied.entry_points {
            hash.update(entry_point.as_bytes());
            hash.update([0]);
        }
    }
    hash_outcome(&mut hash, report);
    Some(words(&hash.finalize()))
}

/// Adds a router's status, entry points and errors to `hash`.
fn hash_outcome<O>(hash: &mut Sha256, report: &RouterReport<O>) {
    hash.update(report.status.as_str());
    let entry_points = report.valid_entry_points().iter().map(|name| &**name);
    for text in entry_points.chain(report.errors.iter().map(|reason| &**reason)) {
        hash.update(text.as_bytes());
        hash.update([0]);
    }
}

fn hash_object<O: Serialize>(name: &str, object: &ObjectReport<O>) -> Option<[u64; 4]> {
    if !is_in_digest(name) {
        return None;
    }
    let mut hash = new_hasher("object", name);
    hash.update(serde_json::to_vec(&*object.options).unwrap_or_default());
    hash.update(object.status.as_str());
    Some(words(&hash.finalize()))
}

/// Starts the hash of an object. A zero byte ends each string, so that their boundaries are unambiguous.
fn new_hasher(kind: &str, name: &str) -> Sha256 {
    let mut hash = Sha256::new();
    for text in [kind, name] {
        hash.update(text.as_bytes());
        hash.update([0]);
    }
    hash
}

fn words(hash: &[u8]) -> [u64; 4] {
    let mut words = [0; 4];
    let (chunks, _) = hash.as_chunks::<8>();
    for (word, bytes) in words.iter_mut().zip(chunks) {
        *word = u64::from_le_bytes(*bytes);
    }
    words
}
