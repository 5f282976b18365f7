//! Configuration: leaf values, the tree that every source decodes to, and the decoder.

// The code that `#[options]` generates names this crate, here as elsewhere.
extern crate self as pontoon_config;

pub mod decode;
pub mod encoding;
pub mod entry_key;
pub mod host_pattern;
pub mod invisible;
pub mod local_names;
pub mod machine;
pub mod name;
pub mod node;
pub mod quote;
pub mod reason;
pub mod secret;
pub mod size;
pub mod text;
pub mod value;
