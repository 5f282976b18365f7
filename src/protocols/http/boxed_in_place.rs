//! Boxes that are filled where they stay.
//!
//! `Box::new` and `Box::pin` make a value on the stack and copy all of it. A future is mostly room for what it will hold
//! later: copying that costs more than the rest of its making, and writes memory that is not in the cache.
//!
//! Futures that every request passes use [`pinned`]; others use `async_trait`.

use std::pin::Pin;

/// What `make` gives, in a box.
pub fn boxed<T>(make: impl FnOnce() -> T) -> Box<T> {
    Box::write(Box::new_uninit(), make())
}

/// The future that `make` gives, in a box.
pub fn pinned<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(boxed(make))
}
