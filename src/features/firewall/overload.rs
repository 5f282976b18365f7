//! Why a peer has no capacity to inspect a request.

/// An operator reads these in the log and in incidents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Overload {
    #[error("other bodies of this client hold its share of the memory for inspection")]
    ClientShare,
    #[error("other bodies on this router hold its share of the memory for inspection")]
    RouterShare,
    #[error("the memory for inspecting bodies on this peer is used up")]
    Memory,
    #[error("too many requests are waiting for inspection")]
    QueueFull,
    #[error("the request has waited too long for inspection")]
    Timeout,
}
