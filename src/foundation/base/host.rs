//! The machine that this process runs on.

/// Its host name. This is a system call, because a sandbox may hide `/proc/sys`.
pub fn name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}
