//! Constructs boxed values in place.
//!
//! `Box::new` and `Box::pin` build a value on the stack and copy it to the heap. Most of a future is uninitialized space for
//! later states, so the copy costs more than the construction, and writes to uncached memory.
//!
//! Futures on the path of every request use [`pinned`]; others use `async_methods`.

use std::pin::Pin;

/// What `make` gives, in a box.
pub fn boxed<T>(make: impl FnOnce() -> T) -> Box<T> {
    Box::write(Box::new_uninit(), make())
}

/// The future that `make` gives, in a box.
pub fn pinned<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(boxed(make))
}
