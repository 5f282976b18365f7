//! Why a guest does not load, and why a call fails.

use std::sync::Arc;

use wasmtime::WasmBacktrace;

use crate::BodyError;
use crate::log::printable;

/// A module or a mount cannot be used. The message includes its cause.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot start the WebAssembly engine: {0}")]
    Engine(String),
    #[error("compiling guest module: invalid magic number")]
    NotWasm,
    #[error("compiling guest module: {0}")]
    Compile(String),
    #[error("{0}; under systemd, plugins need MemoryDenyWriteExecute=no")]
    NoJit(String),
    #[error("wasm: guest doesn't export memory[memory]")]
    NoMemory,
    #[error("wasm: guest doesn't export func[{0}]")]
    NoFunction(&'static str),
    #[error("wasm: guest exports the wrong signature for func[{name}]. should be {wanted}")]
    Signature { name: &'static str, wanted: &'static str },
    #[error(
        "wasm: guest imports what is not provided: {0}; build it for http-wasm and WASI preview \
         1, without sockets"
    )]
    Imports(String),
    #[error("invalid mount `{0}`: write src[:dst][:ro]")]
    MountSyntax(String),
    #[error("cannot open the directory `{folder}` of a mount: {cause}")]
    MountFolder { folder: String, cause: std::io::Error },
    #[error(
        "mounts need the system call openat2: use Linux 5.6 or later, and under systemd RestrictSUIDSGID=no"
    )]
    MountsUnsupported,
}

/// A request or a response did not get through the guest.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("all instances of the plugin are busy")]
    Busy,
    #[error("the request body is larger than the plugin may read")]
    RequestTooLarge,
    #[error("the response body is larger than the plugin may read")]
    ResponseTooLarge,
    #[error(transparent)]
    Exhausted(#[from] pontoon_http::held::Exhausted),
    #[error("cannot read the request body")]
    RequestBody(#[source] BodyError),
    #[error("cannot read the response body")]
    ResponseBody(#[source] BodyError),
    #[error(transparent)]
    Trap(Trap),
}

/// A guest crashed, broke a rule of the ABI or reached a limit. One line for the log, not for the client.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct Trap(Arc<str>);

impl Trap {
    pub(crate) fn new(during: &str, error: &wasmtime::Error) -> Self {
        let frames = error.downcast_ref::<WasmBacktrace>().map(WasmBacktrace::frames);
        let mut parts = vec![format!("{during}: {}", error.root_cause())];
        parts.extend(frames.unwrap_or_default().iter().map(|frame| match frame.func_name() {
            Some(name) => format!("in {name}"),
            None => format!("in function {}", frame.func_index()),
        }));
        Self(printable(parts.join(", ").as_bytes()).into())
    }

    pub(crate) fn with_remedy(self, remedy: &str) -> Self {
        Self(format!("{self}; {remedy}").into())
    }
}
