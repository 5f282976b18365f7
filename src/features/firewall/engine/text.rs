//! A value that remembers its transformations and its scan, so that each is done once for all rules.

use std::{
    cell::Cell,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use crate::{
    gate::{Found, Gate},
    transform::{self, Pipeline, Transformation},
};

pub(crate) struct Text {
    bytes: Vec<u8>,
    /// A bit for each transformation that may change it.
    changed_by: AtomicU64,
    /// Whether enough rules read it for a scan to pay.
    is_gated: bool,
    literals: OnceLock<Found>,
    derived: OnceLock<Box<Derived>>,
}

/// A list of what single transformations make of one text: a level in the trie of pipelines.
struct Derived {
    by: Transformation,
    text: Text,
    next: OnceLock<Box<Derived>>,
}

impl Text {
    pub(crate) fn new(bytes: Vec<u8>) -> Self {
        Self {
            changed_by: transform::may_change(&bytes).into(),
            is_gated: true,
            ..Self::ungated(bytes)
        }
    }

    /// A value that few rules read.
    pub(crate) fn ungated(bytes: Vec<u8>) -> Self {
        Self {
            bytes,
            changed_by: u64::MAX.into(),
            is_gated: false,
            literals: OnceLock::new(),
            derived: OnceLock::new(),
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    #[inline]
    pub(crate) fn literals(&self, gate: &Gate) -> Option<&Found> {
        self.is_gated.then(|| self.literals.get_or_init(|| gate.scan(&self.bytes)))
    }

    /// `kept_bytes` counts the memory of what is remembered.
    #[inline]
    pub(crate) fn through(&self, pipeline: &Pipeline, kept_bytes: &Cell<usize>) -> &Self {
        if self.changed_by.load(Relaxed) & pipeline.bits() == 0 {
            return self;
        }
        pipeline
            .steps()
            .iter()
            .fold(self, |text, &step| text.after(step, kept_bytes).unwrap_or(text))
    }

    /// What a transformation makes of it, unless that is the same.
    #[inline]
    pub(crate) fn after(&self, step: Transformation, kept_bytes: &Cell<usize>) -> Option<&Self> {
        if self.changed_by.load(Relaxed) & step.bit() == 0 {
            None
        } else {
            self.derive(step, kept_bytes)
        }
    }

    fn derive(&self, step: Transformation, kept_bytes: &Cell<usize>) -> Option<&Self> {
        let mut slot = &self.derived;
        while let Some(derived) = slot.get() {
            if derived.by == step {
                return Some(&derived.text);
            }
            slot = &derived.next;
        }
        let bytes = step.apply(&self.bytes);
        if bytes == self.bytes {
            self.changed_by.fetch_and(!step.bit(), Relaxed);
            return None;
        }
        kept_bytes.set(kept_bytes.get() + bytes.capacity() + size_of::<Derived>());
        let mut text = if self.is_gated { Self::new(bytes) } else { Self::ungated(bytes) };
        // The gate ignores case, so it would find the same again.
        if text.bytes.eq_ignore_ascii_case(&self.bytes) {
            text.literals.clone_from(&self.literals);
        }
        Some(&slot.get_or_init(|| Box::new(Derived { by: step, text, next: OnceLock::new() })).text)
    }

    pub(crate) fn forget_derived(&mut self) {
        self.derived.take();
    }
}
