//! Histograms whose buckets grow by a constant factor, as OpenTelemetry's `base2_exponential_bucket_histogram`.
//!
//! Traefik v3: `OTEL_EXPORTER_OTLP_METRICS_DEFAULT_HISTOGRAM_AGGREGATION`; `explicitBoundaries` has no effect then.

use super::family::Durations;
use crate::otlp::messages::{Buckets, ExponentialHistogramDataPoint, KeyValue};

/// Buckets for each doubling: 2 to the power of [`SCALE`].
const PER_DOUBLING: i32 = 1 << SCALE;
const SCALE: i32 = 3;
/// The shortest time that is told from none is 2 to the power of this, in seconds: 8 µs.
const SHORTEST: i32 = -17;
/// So is the longest: 68 minutes.
const LONGEST: i32 = 12;
/// As in OpenTelemetry's own libraries. Where there would be more, two become one.
const BUCKETS_MAX: usize = 160;

/// Whether the variable's value asks for such histograms.
pub(super) fn is_asked_for(value: Option<&str>) -> bool {
    let value = value.unwrap_or_default().trim();
    value.eq_ignore_ascii_case("base2_exponential_bucket_histogram")
}

/// The upper bounds of all buckets, in seconds.
pub(super) fn bounds() -> Vec<f64> {
    let places = SHORTEST * PER_DOUBLING..=LONGEST * PER_DOUBLING;
    places.map(|place| (f64::from(place) / f64::from(PER_DOUBLING)).exp2()).collect()
}

/// The point of durations that were counted by [`bounds`].
pub(super) fn point(
    durations: &Durations,
    attributes: Vec<KeyValue>,
    since: u64,
    now: u64,
) -> ExponentialHistogramDataPoint {
    let counts: Vec<u64> = durations.buckets.iter().map(|(_, count)| *count).collect();
    let (shortest, counts) = counts.split_first().unwrap_or((&0, &[]));
    let above = durations.count.saturating_sub(*shortest + counts.iter().sum::<u64>());
    let mut counts = counts.to_vec();
    if let Some(last) = counts.last_mut() {
        *last += above;
    }
    let empty = counts.iter().take_while(|count| **count == 0).count();
    counts.drain(..empty);
    let used = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
    counts.truncate(used);
    let mut offset = SHORTEST * PER_DOUBLING + i32::try_from(empty).unwrap_or(i32::MAX);
    let mut scale = SCALE;
    while counts.len() > BUCKETS_MAX {
        // Two neighbours are one bucket of the coarser scale, if the first has an even place.
        let padding = (offset & 1 != 0).then_some(0);
        let padded: Vec<u64> = padding.into_iter().chain(counts).collect();
        counts = padded.chunks(2).map(|two| two.iter().sum()).collect();
        (offset, scale) = (offset >> 1, scale - 1);
    }
    ExponentialHistogramDataPoint {
        attributes,
        start_time_unix_nano: since,
        time_unix_nano: now,
        count: durations.count,
        sum: Some(durations.sum),
        scale,
        zero_count: *shortest,
        zero_threshold: f64::from(SHORTEST).exp2(),
        positive: Some(Buckets { offset, bucket_counts: counts }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::cells::Counts;

    fn told(seconds: &[f64]) -> ExponentialHistogramDataPoint {
        let bounds = bounds();
        let mut counts = Counts::new(bounds.len());
        for one in seconds {
            counts.note(*one, &bounds);
        }
        let buckets = bounds.into_iter().zip(counts.buckets.iter().copied()).collect();
        let durations =
            Durations { count: counts.requests, sum: counts.seconds, buckets, samples: Vec::new() };
        point(&durations, Vec::new(), 1, 2)
    }

    #[test]
    fn each_time_falls_into_the_bucket_around_it() {
        for seconds in [0.000_01, 0.003, 0.25, 1.0, 1.01, 700.0] {
            let point = told(&[seconds]);
            let buckets = point.positive.unwrap();
            assert_eq!((buckets.bucket_counts.as_slice(), point.zero_count), (&[1][..], 0));
            let base = f64::from(-point.scale).exp2().exp2();
            let (low, high) = (base.powi(buckets.offset), base.powi(buckets.offset + 1));
            assert!(low < seconds * 1.000_001 && seconds <= high * 1.000_001, "{seconds}: {low}");
        }
    }

    #[test]
    fn what_lies_far_apart_has_coarser_buckets() {
        let point = told(&[0.0, 0.000_02, 1.0, 1.0, 5000.0]);
        let buckets = point.positive.unwrap();
        assert!(buckets.bucket_counts.len() <= BUCKETS_MAX && point.scale == SCALE - 1);
        assert_eq!((buckets.bucket_counts.iter().sum::<u64>(), point.zero_count), (4, 1));
    }

    #[test]
    fn the_variable_names_the_kind() {
        assert!(is_asked_for(Some("BASE2_exponential_bucket_histogram ")));
        assert!(!is_asked_for(Some("explicit_bucket_histogram")) && !is_asked_for(None));
    }
}
