//! What the data plane reads and adds to without waiting, and what peers bring in line behind its back.

pub mod challenges;
pub mod limits;
pub mod sessions;
