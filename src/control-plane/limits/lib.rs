//! The protocols by which peers share rate limits and quotas.
//!
//! They take their clocks and seeds as arguments and do not depend on the proxy, so that the simulation can build and replay
//! them alone.

mod checkpoint;
pub mod quota;
pub mod rate;
