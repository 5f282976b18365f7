//! The log to the plan: compiles the documents, and applies the overrides of operators.

pub mod advice;
pub mod follow;
pub mod limited_sets;
pub mod maintenance;
pub mod orphaned_states;
pub mod own_ports;
pub mod servers;
