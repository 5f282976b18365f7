//! Invariants that hold for the connection id of any datagram.

use super::ids::{ConnectionIds, ResetPolicy, destination_id};

/// An id gets a stateless reset from its own core only, and an altered one from none.
pub fn connection_id(datagram: &[u8]) {
    let Some(change) = destination_id(datagram) else { return };
    // The MAC has three bytes, so a forgery can pass under one key by chance, but not under three.
    let is_reset = [1, 2, 3].map(|secret| {
        let ids = ConnectionIds::new(ResetPolicy::exclusive([secret; 32]), "web");
        let id = ids.generate(7);
        assert!(ids.may_reset(&id, 7) && !ids.may_reset(&id, 8));
        let altered: Vec<u8> = id.iter().zip(change).map(|(byte, change)| byte ^ change).collect();
        ids.may_reset(&altered, 7)
    });
    assert_eq!(is_reset == [true; 3], change.iter().all(|byte| *byte == 0));
}
