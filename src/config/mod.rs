//! Configuration: leaf values, the tree that every source decodes to, and the tables of contents.

pub(crate) mod decode;
pub(crate) mod entry_key;
pub(crate) mod node;
pub(crate) mod quote;
pub(crate) mod reason;
pub(crate) mod text;
pub(crate) mod value;
