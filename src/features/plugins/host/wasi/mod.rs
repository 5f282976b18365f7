//! WASI preview 1. All its functions link; those for sockets, signals, links and times of files say "not supported".
//!
//! `wasmtime-wasi` is not used, because it would add the component model to every build.

mod call;
mod descriptors;
mod files;
mod paths;
mod process;

use rustix::io::Errno;
use wasmtime::{Engine, FuncType, Linker, Result, ValType};

use self::call::{Call, finish};
use crate::state::State;

const MODULE: &str = "wasi_snapshot_preview1";

/// Names and parameters, as for [`signature`].
const UNSUPPORTED: [(&str, &str); 11] = [
    ("fd_allocate", "iII"),
    ("fd_fdstat_set_rights", "iII"),
    ("fd_filestat_set_times", "iIIi"),
    ("path_filestat_set_times", "iiiiIIi"),
    ("path_link", "iiiiiii"),
    ("path_symlink", "iiiii"),
    ("proc_raise", "i"),
    ("sock_accept", "iii"),
    ("sock_recv", "iiiiii"),
    ("sock_send", "iiiii"),
    ("sock_shutdown", "ii"),
];

/// A guest called `proc_exit`.
#[derive(Debug, thiserror::Error)]
#[error("the guest exited with code {0}")]
pub(crate) struct Exit(pub(crate) u32);

/// Links methods of [`Call`] under their own names.
macro_rules! link {
    ($linker:ident: $($name:ident $parameters:literal),+) => {$(
        let kind = signature($linker.engine(), $parameters);
        $linker.func_new(MODULE, stringify!($name), kind, |mut caller, arguments, results| {
            finish(Call::new(&mut caller, arguments)?.$name(), results)
        })?;
    )+};
    ($linker:ident async: $($name:ident $parameters:literal),+) => {$(
        let kind = signature($linker.engine(), $parameters);
        $linker.func_new_async(MODULE, stringify!($name), kind, |mut caller, arguments, results| {
            Box::new(async move { finish(Call::new(&mut caller, arguments)?.$name().await, results) })
        })?;
    )+};
}

pub(crate) fn link(linker: &mut Linker<State>) -> Result<()> {
    link!(linker:
        args_sizes_get "ii", environ_get "ii", environ_sizes_get "ii", clock_res_get "ii", clock_time_get "iIi",
        fd_advise "iIIi", fd_fdstat_get "ii", fd_fdstat_set_flags "ii", fd_prestat_get "ii",
        fd_prestat_dir_name "iii", fd_renumber "ii"
    );
    link!(linker async:
        poll_oneoff "iiii", random_get "ii",
        fd_close "i", fd_read "iiii", fd_pread "iiiIi", fd_write "iiii", fd_pwrite "iiiIi", fd_seek "iIii",
        fd_tell "ii", fd_sync "i", fd_filestat_get "ii", fd_filestat_set_size "iI", fd_readdir "iiiIi",
        path_open "iiiiiIIii", path_filestat_get "iiiii", path_readlink "iiiiii", path_rename "iiiiii",
        path_create_directory "iii", path_remove_directory "iii", path_unlink_file "iii"
    );
    linker.alias(MODULE, "fd_sync", MODULE, "fd_datasync")?;
    // There are no arguments to write, and a guest that spins yields at the next tick.
    linker.func_wrap(MODULE, "args_get", |_: u32, _: u32| 0_u32)?;
    linker.func_wrap(MODULE, "sched_yield", || 0_u32)?;
    linker.func_wrap(MODULE, "proc_exit", |code: u32| -> Result<()> { Err(Exit(code).into()) })?;
    for (name, parameters) in UNSUPPORTED {
        let kind = signature(linker.engine(), parameters);
        linker.func_new(MODULE, name, kind, |_, _, results| {
            finish(Err(Errno::NOTSUP.into()), results)
        })?;
    }
    Ok(())
}

/// A function that returns an error number. Each letter is a parameter: `i` has 32 bits, `I` has 64.
fn signature(engine: &Engine, parameters: &str) -> FuncType {
    let kind = |letter| if letter == 'I' { ValType::I64 } else { ValType::I32 };
    FuncType::new(engine, parameters.chars().map(kind), [ValType::I32])
}
