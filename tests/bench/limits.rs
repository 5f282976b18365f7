//! What a request pays for a rate limit: one of its peer alone, and one that holds over all peers.

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use pontoon_replica::limits::{Identity, Limits, Rate, Timing};
use tokio::time::Instant;

const SOURCES: u32 = 10_000;

fn sources() -> Vec<Vec<u8>> {
    (0..SOURCES).map(|number| format!("10.1.{}.{}", number >> 8, number & 255).into()).collect()
}

fn take(criterion: &mut Criterion) {
    let sources = sources();
    let mut next = sources.iter().cycle();
    let mut group = criterion.benchmark_group("take");
    let who = Identity { kind: "rate", name: "limit@file", user: "app@file", options: b"{}" };
    let rate = Rate { interval: 1e-6, burst: 1e3, wait_max: 0.5 };
    let own = Limits::alone().rates(&who, rate);
    group.bench_function("a token of this peer", |bencher| {
        bencher.iter(|| own.take(black_box(next.next()?), Instant::now()).ok());
    });
    let interval = std::time::Duration::from_millis(50);
    let timing = Timing::new(interval, 10 * interval);
    let limits = Limits::shared(timing, &[7; 32], 1, 3, Instant::now());
    let all = limits.rates(&who, rate);
    group.bench_function("a token of all peers", |bencher| {
        bencher.iter(|| all.take(black_box(next.next()?), Instant::now()).ok());
    });
    group.finish();
}

criterion_group!(benches, take);
criterion_main!(benches);
