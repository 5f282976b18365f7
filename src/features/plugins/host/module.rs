//! Compiles a guest, and checks its exports and imports.

use std::num::NonZeroUsize;
use std::sync::{Arc, OnceLock};

use wasmtime::{Config, Engine, ExternType, FuncType, InstancePre, Linker, Store};

use crate::log::printable;
use crate::state::{Host, State};
use crate::ticker::Ticker;
use crate::{LoadError, Needs, Settings, abi, wasi};

/// In the order in which they run.
pub(crate) const START_FUNCTIONS: [&str; 2] = ["_start", "_initialize"];
const STACK_BYTES_MAX: usize = 512 * 1024;
const BACKTRACE_FRAMES_MAX: usize = 12;

/// A compiled guest. Clones share the code.
#[derive(Clone)]
pub struct Module {
    pub(crate) linked: InstancePre<State>,
    pub(crate) ticker: &'static Ticker,
    pub(crate) reads: Reads,
}

/// What a guest is able to read, by its imports. Nothing else of a request is kept for `handle_response`.
#[derive(Clone, Copy)]
pub(crate) struct Reads {
    pub(crate) uri: bool,
    pub(crate) headers: bool,
    pub(crate) bodies: bool,
}

impl Module {
    /// Blocks, for seconds if the guest is large. Runs none of its code.
    pub fn compile(wasm: &[u8]) -> Result<Self, LoadError> {
        if !wasm.starts_with(b"\0asm") {
            return Err(LoadError::NotWasm);
        }
        let invalid = |error| match printable(format!("{error:#}").as_bytes()) {
            // wasmtime has no type for this error.
            text if text.starts_with("unable to make memory executable") => LoadError::NoJit(text),
            text => LoadError::Compile(text),
        };
        let Runtime { linker, ticker } = Runtime::get()?;
        let module = wasmtime::Module::from_binary(linker.engine(), wasm).map_err(invalid)?;
        check_exports(&module)?;
        check_imports(&module, linker)?;
        let imports = |name| module.imports().any(|import| import.name() == name);
        let reads = Reads {
            uri: imports("get_uri"),
            headers: imports("get_header_names") || imports("get_header_values"),
            bodies: imports("read_body"),
        };
        Ok(Self { linked: linker.instantiate_pre(&module).map_err(invalid)?, ticker, reads })
    }

    pub fn needs(&self) -> Needs {
        Needs::of(self.linked.module())
    }
}

/// One for the process, made with the first module.
struct Runtime {
    linker: Linker<State>,
    ticker: Ticker,
}

impl Runtime {
    fn get() -> Result<&'static Self, LoadError> {
        static RUNTIME: OnceLock<wasmtime::Result<Runtime>> = OnceLock::new();
        let runtime = RUNTIME.get_or_init(Self::start).as_ref();
        runtime.map_err(|error| LoadError::Engine(format!("{error:#}")))
    }

    fn start() -> wasmtime::Result<Self> {
        let mut config = Config::new();
        config
            .epoch_interruption(true)
            .max_wasm_stack(STACK_BYTES_MAX)
            // Smaller than a huge page, so that the kernel never backs a barely used stack with one.
            .async_stack_size(2 * STACK_BYTES_MAX)
            .wasm_backtrace_max_frames(NonZeroUsize::new(BACKTRACE_FRAMES_MAX))
            .generate_address_map(false)
            .wasm_multi_memory(false)
            .wasm_memory64(false);
        let engine = Engine::new(&config)?;
        let mut linker = Linker::new(&engine);
        abi::link(&mut linker)?;
        wasi::link(&mut linker)?;
        Ok(Self { linker, ticker: Ticker::start(engine)? })
    }
}

fn check_exports(module: &wasmtime::Module) -> Result<(), LoadError> {
    let check = |name, wanted| match module.get_export(name) {
        Some(ExternType::Func(found)) if signature(&found) == wanted => Ok(()),
        Some(_) => Err(LoadError::Signature { name, wanted }),
        None => Err(LoadError::NoFunction(name)),
    };
    check("handle_request", "() -> (i64)")?;
    check("handle_response", "(i32, i32) -> ()")?;
    for name in START_FUNCTIONS.into_iter().filter(|name| module.get_export(name).is_some()) {
        check(name, "() -> ()")?;
    }
    match module.get_export("memory") {
        Some(ExternType::Memory(_)) => Ok(()),
        _ => Err(LoadError::NoMemory),
    }
}

/// Names all imports that do not link; the linker itself stops at the first.
fn check_imports(module: &wasmtime::Module, linker: &Linker<State>) -> Result<(), LoadError> {
    let state = State::new(Arc::new(Host::new(Settings::empty())));
    let mut store = Store::new(linker.engine(), state);
    let mut wrong = Vec::new();
    for import in module.imports() {
        let name = format!("{}.{}", import.module(), import.name());
        let offered = linker.get_by_import(&mut store, &import).map(|found| found.ty(&store));
        match offered.as_ref().and_then(ExternType::func) {
            Some(offered) if import.ty().func().is_some_and(|asked| offered.matches(asked)) => {}
            Some(offered) => wrong.push(format!("{name} (should be {})", signature(offered))),
            None => wrong.push(name),
        }
    }
    if wrong.is_empty() {
        return Ok(());
    }
    Err(LoadError::Imports(printable(wrong.join(", ").as_bytes())))
}

fn signature(function: &FuncType) -> String {
    let parameters: Vec<_> = function.params().map(|kind| kind.to_string()).collect();
    let results: Vec<_> = function.results().map(|kind| kind.to_string()).collect();
    format!("({}) -> ({})", parameters.join(", "), results.join(", "))
}
