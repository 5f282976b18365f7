//! What one sink has been told: sums of its own, so that each sink takes them at its own pace.

use super::cells::{Cell, Counts, Scope, Totals, Wanted};
use super::conventions::{Conventions, Sums};

/// What a sink asks for.
#[derive(Debug, Clone)]
pub(crate) struct Reading {
    pub(crate) id: ReaderId,
    pub wanted: Wanted,
    /// Upper bounds of durations, in seconds.
    pub(crate) bounds: Vec<f64>,
    pub keeps: Keeps,
}

/// From when on sums count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeps {
    /// From the start of the process.
    Sums,
    /// From when the sink read last, and single durations with them.
    Changes,
}

/// The option that enables a sink. Its sums keep this identity across reloads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReaderId(pub(super) &'static str);

impl ReaderId {
    pub(crate) const PROMETHEUS: Self = Self("metrics.prometheus");
}

/// Sums for one sink.
pub(super) struct Reader {
    pub(super) id: ReaderId,
    pub(super) wanted: Wanted,
    pub(super) keeps: Keeps,
    pub(super) bounds: Box<[f64]>,
    /// For each bucket of the cells, the one of this reader.
    places: Box<[usize]>,
    pub(super) totals: Totals,
    pub(super) conventions: Sums,
    /// Reloads that were told, where only changes are.
    pub(super) reloads: u64,
}

impl Reader {
    /// `all` are the bounds of the cells, which this reader's are among.
    pub(super) fn new(reading: &Reading, all: &[f64]) -> Self {
        let bounds = clean(&reading.bounds);
        let places = places(all, &bounds);
        Self {
            id: reading.id,
            wanted: reading.wanted,
            keeps: reading.keeps,
            places,
            bounds: bounds.into(),
            totals: Totals::default(),
            conventions: Sums::default(),
            reloads: 0,
        }
    }

    /// Continues the sums of `previous`, as far as they are still wanted.
    pub(super) fn inherit(&mut self, previous: Self) {
        let (places, wanted) = (places(&previous.bounds, &self.bounds), self.wanted);
        (self.totals, self.conventions, self.reloads) =
            (previous.totals, previous.conventions, previous.reloads);
        self.totals.retain(|scope| match scope {
            Scope::EntryPoint(_) => wanted.entry_points,
            Scope::Router { .. } => wanted.routers,
            Scope::Service(_) => wanted.services,
        });
        for counts in self.totals.calls.values_mut().chain(self.conventions.counts_mut()) {
            let old = std::mem::replace(counts, Counts::new(self.bounds.len()));
            counts.add(&old, &places);
            counts.samples = old.samples;
        }
    }

    pub(super) fn add_conventions(&mut self, more: &Conventions) {
        if self.wanted.conventions {
            self.conventions.add(more, &self.places, self.bounds.len());
        }
    }

    pub(super) fn add(&mut self, cell: &Cell) {
        self.totals.add(cell, self.wanted, &self.places, self.bounds.len());
    }
}

/// For each bucket of `from`, the bucket of `to` that holds its upper bound.
fn places(from: &[f64], to: &[f64]) -> Box<[usize]> {
    let place = |bound: &f64| to.iter().take_while(|own| *own < bound).count();
    from.iter().map(place).chain([to.len()]).collect()
}

/// Finite bounds, rising, each once.
pub(super) fn clean(bounds: &[f64]) -> Vec<f64> {
    let mut bounds = bounds.to_vec();
    bounds.retain(|bound| bound.is_finite());
    bounds.sort_by(f64::total_cmp);
    bounds.dedup();
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_of_all_fall_into_those_of_one() {
        let wanted = Wanted {
            entry_points: true,
            routers: false,
            services: false,
            by_header: false,
            conventions: false,
        };
        let reading = Reading {
            id: ReaderId::PROMETHEUS,
            wanted,
            bounds: vec![1.0, f64::NAN, 0.1],
            keeps: Keeps::Sums,
        };
        let reader = Reader::new(&reading, &[0.05, 0.1, 0.5, 1.0, 5.0]);
        assert_eq!(*reader.bounds, [0.1, 1.0]);
        assert_eq!(*reader.places, [0, 0, 1, 1, 2, 2]);
    }
}
