//! The log to the plan: compiles the documents, and applies the overrides of operators.

pub mod advice;
pub mod follow;
pub mod maintenance;
pub mod servers;
