//! Founding and joining a cluster, and changing its members.

pub(crate) mod address_check;
pub(crate) mod changes;
pub(crate) mod conversion;
pub(crate) mod founding;
pub(crate) mod joining;
pub(crate) mod retired;
