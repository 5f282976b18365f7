//! Why a peer has no capacity to inspect a request.

use pontoon_http::held::Exhausted;

/// An operator reads these in the log and in incidents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Overload {
    #[error(transparent)]
    Memory(Exhausted),
    #[error("too many requests are waiting for inspection")]
    QueueFull,
    #[error("the request has waited too long for inspection")]
    Timeout,
}
