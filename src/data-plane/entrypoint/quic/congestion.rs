//! Congestion control for QUIC: CUBIC, with a lower bound on its window for paths that lose packets at random.
//!
//! Under frequent loss CUBIC grows by half a packet per round trip, whereas the Reno of Traefik and Caddy grows by a whole one.
//! The lower bound is such a Reno window. As in TCP Veno, it shrinks less if the round-trip time shows no queue.
//!
//! quinn's BBR is not an alternative: its estimate of the bandwidth never falls.

use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quinn::congestion::{Controller, ControllerFactory, Cubic, CubicConfig};
use quinn_proto::RttEstimator;

/// 32 packets, as in Traefik and Caddy. quinn's ten cost a first response up to two more round trips.
const INITIAL_WINDOW_BYTES: u64 = 32 * 1280;
/// With this many of the connection's packets queued on the path, a loss is attributed to congestion.
const CONGESTED_PACKETS: u64 = 3;
const PERCENT_AFTER_CONGESTION: u64 = 70;
const PERCENT_AFTER_RANDOM_LOSS: u64 = 80;

/// Creates the controller of each connection.
pub(super) struct Factory(Arc<CubicConfig>);

impl Default for Factory {
    fn default() -> Self {
        let mut config = CubicConfig::default();
        config.initial_window(INITIAL_WINDOW_BYTES);
        Self(Arc::new(config))
    }
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, current_mtu: u16) -> Box<dyn Controller> {
        Box::new(Hybrid::new(&self, now, current_mtu))
    }
}

/// The lower bound since the last loss.
#[derive(Clone, Copy)]
struct Reno {
    window: u64,
    /// Bytes acknowledged since the window last changed.
    acknowledged: u64,
    /// Packets that were sent until then change nothing.
    reduced_at: Instant,
}

impl Reno {
    fn on_ack(&mut self, sent: Instant, bytes: u64, mtu: u64) {
        if sent <= self.reduced_at {
            return;
        }
        self.acknowledged += bytes;
        if self.acknowledged >= self.window {
            self.acknowledged -= self.window;
            self.window += mtu;
        }
    }
}

#[derive(Clone)]
struct Hybrid {
    cubic: Cubic,
    /// `None` in slow start.
    reno: Option<Reno>,
    mtu: u64,
    rtt: Duration,
    rtt_min: Duration,
}

impl Hybrid {
    fn new(factory: &Factory, now: Instant, mtu: u16) -> Self {
        let cubic = Cubic::new(Arc::clone(&factory.0), now, mtu);
        Self { cubic, reno: None, mtu: mtu.into(), rtt: Duration::ZERO, rtt_min: Duration::ZERO }
    }

    /// The queued share of the window equals the share of the round-trip time that exceeds its minimum.
    fn has_queue(&self) -> bool {
        u128::from(self.window()) * self.rtt.saturating_sub(self.rtt_min).as_micros()
            >= u128::from(CONGESTED_PACKETS * self.mtu) * self.rtt.as_micros()
    }
}

impl Controller for Hybrid {
    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        self.cubic.on_ack(now, sent, bytes, app_limited, rtt);
        (self.rtt, self.rtt_min) = (rtt.get(), rtt.min());
        if !app_limited && let Some(reno) = &mut self.reno {
            reno.on_ack(sent, bytes, self.mtu);
        }
    }

    fn on_congestion_event(
        &mut self,
        now: Instant,
        sent: Instant,
        is_persistent_congestion: bool,
        lost_bytes: u64,
    ) {
        if is_persistent_congestion {
            self.reno = None;
        } else if self.reno.is_none_or(|reno| sent > reno.reduced_at) {
            // An event without a loss is a router's explicit congestion notification.
            let percent = if lost_bytes == 0 || self.has_queue() {
                PERCENT_AFTER_CONGESTION
            } else {
                PERCENT_AFTER_RANDOM_LOSS
            };
            let window = self.window().saturating_mul(percent) / 100;
            self.reno = Some(Reno { window, acknowledged: 0, reduced_at: now });
        }
        self.cubic.on_congestion_event(now, sent, is_persistent_congestion, lost_bytes);
    }

    fn on_mtu_update(&mut self, new_mtu: u16) {
        self.mtu = new_mtu.into();
        self.cubic.on_mtu_update(new_mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(self.reno.map_or(0, |reno| reno.window))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RTT: Duration = Duration::from_millis(100);

    #[test]
    fn the_window_shrinks_once_per_round_trip_and_less_for_random_loss() {
        for (rtt, lost_bytes, window) in
            [(RTT, 1200, 32_768), (2 * RTT, 1200, 28_672), (RTT, 0, 28_672)]
        {
            let start = tokio::time::Instant::now().into_std();
            let mut hybrid =
                Hybrid { rtt, rtt_min: RTT, ..Hybrid::new(&Factory::default(), start, 1200) };
            for _ in 0..2 {
                hybrid.on_congestion_event(start + RTT, start, false, lost_bytes);
                assert_eq!(hybrid.window(), window);
            }
            hybrid.on_congestion_event(start + 3 * RTT, start + 2 * RTT, false, lost_bytes);
            assert!(hybrid.window() < window);
            hybrid.on_congestion_event(start + 9 * RTT, start + 8 * RTT, true, 1200);
            assert_eq!(hybrid.window(), 2400);
        }
    }

    #[test]
    fn the_lower_bound_grows_by_a_packet_per_window_after_recovery() {
        let start = tokio::time::Instant::now().into_std();
        let mut reno = Reno { window: 12_000, acknowledged: 0, reduced_at: start };
        reno.on_ack(start, 12_000, 1200);
        reno.on_ack(start + RTT, 10_800, 1200);
        assert_eq!(reno.window, 12_000);
        reno.on_ack(start + RTT, 1200, 1200);
        assert_eq!(reno.window, 13_200);
    }
}
