//! Notices another host that uses a held address (RFC 5227, section 2.4). The regular announcements defend it.

use std::time::Duration;

use super::neighbor::Sighting;

/// A host that never announces the address still answers probes.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Packets of the previous holder may arrive for this long.
const SETTLING: Duration = Duration::from_secs(1);
const MEMORY: Duration = Duration::from_secs(15);

/// Times are those of [`super::monotonic`].
#[derive(Default)]
pub(super) struct Conflict {
    ignored_until: Duration,
    last: Option<(String, Duration)>,
}

impl Conflict {
    /// Another peer may have the address now. What was seen stays on record, because a conflict can cause the move.
    pub(super) fn suspend(&mut self, now: Duration) {
        self.ignored_until = now + SETTLING;
    }

    pub(super) fn is_watching(&self, now: Duration) -> bool {
        now >= self.ignored_until
    }

    pub(super) fn record(&mut self, sighting: Sighting, now: Duration) {
        let mac = sighting.mac.map(|mac| mac.map(|byte| format!("{byte:02x}")).join(":"));
        if self.is_watching(now) && !mac.as_deref().is_some_and(is_own) {
            self.last = Some((mac.unwrap_or_else(|| "an unknown host".to_owned()), now));
        }
    }

    pub(super) fn host(&self, now: Duration) -> Option<String> {
        self.last.as_ref().filter(|(_, seen)| now < *seen + MEMORY).map(|(host, _)| host.clone())
    }
}

/// Linux answers ARP for an address on each of its interfaces on the segment.
fn is_own(mac: &str) -> bool {
    std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten().any(|interface| {
        std::fs::read_to_string(interface.path().join("address")).is_ok_and(|it| it.trim() == mac)
    })
}
