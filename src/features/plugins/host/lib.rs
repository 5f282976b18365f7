//! The plugin host: runs guests that are written for the http-wasm handler ABI, within limits.
//!
//! A [`Module`] is a compiled guest, and a [`Pool`] has its instances for one configuration. An instance belongs to one
//! request from [`Pool::handle_request`] to the end of [`Session::handle_response`].

mod abi;
mod body;
mod content;
mod descriptors;
mod error;
mod exchange;
mod instance;
mod log;
mod memory;
mod message;
mod meter;
mod module;
mod mount;
mod needs;
mod pool;
mod session;
mod settings;
mod state;
mod ticker;
mod wasi;

pub use body::{Body, BodyError};

pub use error::{Failure, LoadError, Trap};

pub use module::Module;

pub use mount::Mount;

pub use needs::Needs;

pub use pool::{Pool, Stats};

pub use session::{Session, Verdict};

pub use settings::{Limits, Settings};
