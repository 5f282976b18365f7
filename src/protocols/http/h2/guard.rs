//! Flood protection: limits frames and requests that cause work without making progress.
//!
//! Legitimate clients also send empty frames, pings and cancellations, but not thousands per second.

use std::time::Duration;

use pontoon_base::timer::coarse_now;
use tokio::time::Instant;

use crate::CancelLimit;

/// More idle frames within [`PERIOD`], less the useful ones, are a flood (CVE-2019-9512 to -9518, CVE-2024-27316).
const IDLE_FRAMES_MAX: u32 = 10_000;
const PERIOD: Duration = Duration::from_secs(10);
/// A window that grows by less is hardly worth the frame.
const STEP_MIN: u32 = 512;
/// Small `WINDOW_UPDATE` frames that a client may owe for responses that it has not read yet.
const UPDATES_DUE_MAX: u32 = 1 << 20;
/// A client that reads in small pieces may update both windows after so many bytes.
const BYTES_PER_UPDATE: usize = 64;

/// The client asks for too much.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Flood;

/// Counts the unproductive frames and canceled requests of one connection.
pub(super) struct FloodGuard {
    idle_frames: u32,
    since: Instant,
    updates_due: u32,
    cancels: CancelLimit,
}

impl FloodGuard {
    pub(super) fn new(streams_max: u32, now: Instant) -> Self {
        let cancels = CancelLimit::for_client(streams_max, now);
        Self { idle_frames: 0, since: now, updates_due: 0, cancels }
    }

    /// A frame that brings no progress.
    pub(super) fn idle_frame(&mut self) -> Result<(), Flood> {
        self.idle_frame_at(Instant::now)
    }

    /// Asks for the time only where it matters.
    fn idle_frame_at(&mut self, now: impl FnOnce() -> Instant) -> Result<(), Flood> {
        self.idle_frames += 1;
        if self.idle_frames <= IDLE_FRAMES_MAX {
            return Ok(());
        }
        let now = now();
        if now.saturating_duration_since(self.since) < PERIOD {
            return Err(Flood);
        }
        (self.idle_frames, self.since) = (0, now);
        Ok(())
    }

    /// A frame that makes up for `idle` others.
    pub(super) fn useful_frame(&mut self, idle: u32) {
        self.idle_frames = self.idle_frames.saturating_sub(idle);
    }

    /// A DATA frame was sent, after which the client may update two windows and ping. `is_whole`: no window has cut it short.
    pub(super) fn sent_data(&mut self, bytes: usize, is_whole: bool) {
        let pieces = u32::try_from(bytes / BYTES_PER_UPDATE).unwrap_or(0) + u32::from(is_whole);
        self.updates_due = (self.updates_due + 2 * pieces).min(UPDATES_DUE_MAX);
        self.useful_frame(pieces.min(2));
    }

    /// A `WINDOW_UPDATE` has arrived.
    pub(super) fn window_update(&mut self, increment: u32) -> Result<(), Flood> {
        if increment >= STEP_MIN {
            return Ok(());
        }
        let Some(left) = self.updates_due.checked_sub(1) else { return self.idle_frame() };
        self.updates_due = left;
        Ok(())
    }

    /// A request was canceled before its response, by the client or because of its error.
    pub(super) fn canceled(&mut self, begun: Instant) -> Result<(), Flood> {
        if self.cancels.allows_request(begun, coarse_now()) { Ok(()) } else { Err(Flood) }
    }

    pub(super) fn responded(&mut self) {
        self.cancels.refund();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floods_are_told_from_long_lives() {
        let start = Instant::now();
        let mut guard = FloodGuard::new(250, start);
        // A hundred a second, for an hour.
        for second in 0..3600 {
            let now = start + Duration::from_secs(second);
            assert!((0..100).all(|_| guard.idle_frame_at(|| now).is_ok()));
        }
        // Each with one that is of use.
        for _ in 0..100_000 {
            assert!(guard.idle_frame_at(|| start).is_ok());
            guard.useful_frame(1);
        }
        let taken = (0..100_000).take_while(|_| guard.idle_frame_at(|| start).is_ok()).count();
        assert!(taken <= 20_000, "{taken}");
    }

    #[test]
    fn a_late_reader_may_acknowledge_each_small_frame_but_not_dribble() {
        let mut guard = FloodGuard::new(250, Instant::now());
        for _ in 0..100_000 {
            guard.sent_data(25, true);
        }
        assert!((0..200_000).all(|_| guard.window_update(25).is_ok()));
        let dribbled = (0..100_000).take_while(|_| {
            guard.sent_data(1, false);
            guard.window_update(1).is_ok()
        });
        assert!(dribbled.count() <= 20_000);
    }
}
