//! The gate never changes a verdict.
