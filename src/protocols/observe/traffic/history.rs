//! What was counted in the last hour: for the whole in steps of ten seconds, for each name in steps of a minute.

use super::RouterCounts;
use super::durations::Durations;

/// Steps of a moment: seconds from which the present rate is made.
const MOMENT: u32 = 8;
/// Seconds after which durations weigh half as much.
const FADES_AFTER: u32 = 60;
const HOUR: u32 = 3600;
/// A moment with fewer requests is not representative, so [`RECENT_STEPS`] stand in for it.
const REPRESENTATIVE_REQUESTS: u32 = 20;
const RECENT_STEPS: u32 = 5;

/// Requests that have ended, and those of them with a status of 5xx, 4xx and 3xx.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) requests: u32,
    pub(super) errors: u32,
    pub(super) client_errors: u32,
    pub(super) redirects: u32,
}

impl Count {
    pub(super) fn of(status: u16) -> Self {
        Self {
            requests: 1,
            errors: u32::from(status >= 500),
            client_errors: u32::from((400..500).contains(&status)),
            redirects: u32::from((300..400).contains(&status)),
        }
    }

    fn successes(self) -> u32 {
        self.requests.saturating_sub(self.errors).saturating_sub(self.client_errors)
    }

    pub(super) fn add(&mut self, other: Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.errors = self.errors.saturating_add(other.errors);
        self.client_errors = self.client_errors.saturating_add(other.client_errors);
        self.redirects = self.redirects.saturating_add(other.redirects);
    }
}

/// The last `LEN` steps of time. What was not counted in has no requests.
#[derive(Debug)]
struct Ring<const LEN: usize> {
    /// The newest step that something was counted in.
    last: u32,
    counts: [Count; LEN],
}

fn place<const LEN: usize>(step: u32) -> usize {
    usize::try_from(step).unwrap_or(0) % LEN
}

impl<const LEN: usize> Ring<LEN> {
    fn new(step: u32) -> Self {
        Self { last: step, counts: [Count::default(); LEN] }
    }

    fn add(&mut self, step: u32, count: Count) {
        let passed = step.saturating_sub(self.last);
        for gone in (self.last + 1..=step).take(LEN) {
            if let Some(old) = self.counts.get_mut(place::<LEN>(gone)) {
                *old = Count::default();
            }
        }
        // After a whole turn every place has been emptied, whichever steps they were.
        self.last += passed;
        if let Some(sum) = self.counts.get_mut(place::<LEN>(self.last)) {
            sum.add(count);
        }
    }

    fn at(&self, step: u32) -> Count {
        let is_kept =
            step <= self.last && usize::try_from(self.last - step).is_ok_and(|it| it < LEN);
        let count = self.counts.get(place::<LEN>(step)).filter(|_| is_kept);
        count.copied().unwrap_or_default()
    }
}

/// The last hour of one thing, in `LEN` steps.
#[derive(Debug)]
pub(super) struct Hour<const LEN: usize> {
    /// The second in which it was first counted.
    since: u32,
    moment: Ring<{ MOMENT as usize }>,
    steps: Ring<LEN>,
    durations: Durations,
    /// When durations last faded, in [`FADES_AFTER`].
    faded: u32,
}

/// Rates of something, oldest first, and how long its requests take.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Series {
    /// Seconds between two points.
    pub step: u32,
    /// Requests a second; the last point is that of this moment.
    pub rate: Vec<f64>,
    /// Those of them that failed.
    pub errors: Vec<f64>,
    /// Those with a status of 4xx, and of 3xx.
    pub client_errors: Vec<f64>,
    pub redirects: Vec<f64>,
    pub durations: Durations,
}

impl<const LEN: usize> Hour<LEN> {
    #[expect(clippy::cast_possible_truncation, reason = "a constant below 3600")]
    const STEP: u32 = HOUR / LEN as u32;

    pub(super) fn new(now: u32) -> Self {
        Self {
            since: now,
            moment: Ring::new(now),
            steps: Ring::new(now / Self::STEP),
            durations: Durations::default(),
            faded: now / FADES_AFTER,
        }
    }

    /// Adds what was counted in the second `now`.
    pub(super) fn add(&mut self, now: u32, count: Count, durations: &Durations) {
        self.moment.add(now, count);
        self.steps.add(now / Self::STEP, count);
        self.durations.fade((now / FADES_AFTER).saturating_sub(self.faded));
        self.faded = self.faded.max(now / FADES_AFTER);
        self.durations.add(durations);
    }

    /// True if the last request is more than an hour ago.
    pub(super) fn is_over(&self, now: u32) -> bool {
        now.saturating_sub(self.moment.last) > HOUR
    }

    /// Requests and errors a second, from the last seconds.
    pub(super) fn rate(&self, now: u32) -> (f64, f64) {
        let (sum, seconds) = self.moment(now);
        let seconds = f64::from(seconds);
        (f64::from(sum.requests) / seconds, f64::from(sum.errors) / seconds)
    }

    pub(super) fn counts(&self, now: u32) -> RouterCounts {
        let (mut sum, mut seconds) = self.moment(now);
        if sum.requests < REPRESENTATIVE_REQUESTS {
            let first = (now / Self::STEP).saturating_sub(RECENT_STEPS);
            sum = Count::default();
            for step in first..=now / Self::STEP {
                sum.add(self.steps.at(step));
            }
            seconds = now.saturating_sub(self.since.max(first * Self::STEP)) + 1;
        }
        RouterCounts {
            seconds,
            successes: sum.successes(),
            server_errors: sum.errors,
            client_errors: sum.client_errors,
            redirects: sum.redirects,
            duration_ms_p99: self.durations.percentile_ms(0.99),
        }
    }

    /// What the last seconds have counted, and how many they are.
    fn moment(&self, now: u32) -> (Count, u32) {
        let seconds = (now.saturating_sub(self.since) + 1).min(MOMENT);
        let mut sum = Count::default();
        for ago in 0..seconds {
            sum.add(now.checked_sub(ago).map_or_default(|step| self.moment.at(step)));
        }
        (sum, seconds)
    }

    /// At most `points` of the last hour, and at least two.
    pub(super) fn series(&self, now: u32, points: usize) -> Series {
        let group = LEN.div_ceil(points.clamp(2, LEN));
        let points = LEN / group;
        let group = u32::try_from(group).unwrap_or(1);
        let step = group * Self::STEP;
        let newest = now / step;
        let mut counts = Vec::with_capacity(points);
        for ago in (1..points).rev() {
            let mut sum = Count::default();
            // Before the program has started there is nothing.
            let start = u32::try_from(ago).ok().and_then(|ago| newest.checked_sub(ago));
            for part in start.map(|start| start * group..(start + 1) * group).into_iter().flatten()
            {
                sum.add(self.steps.at(part));
            }
            counts.push((sum, step));
        }
        counts.push(self.moment(now));
        let line = |part: fn(&Count) -> u32| {
            counts
                .iter()
                .map(|(count, seconds)| f64::from(part(count)) / f64::from(*seconds))
                .collect()
        };
        let mut durations = self.durations.clone();
        durations.fade((now / FADES_AFTER).saturating_sub(self.faded));
        Series {
            step,
            rate: line(|it| it.requests),
            errors: line(|it| it.errors),
            client_errors: line(|it| it.client_errors),
            redirects: line(|it| it.redirects),
            durations,
        }
    }
}

impl Series {
    /// That of something without requests, as one with requests would be.
    pub(super) fn nothing<const LEN: usize>(now: u32, points: usize) -> Self {
        Hour::<LEN>::new(now).series(now, points)
    }

    /// Adds what another peer has counted of the same thing. Its points are told back from now, so clocks need not agree.
    pub fn add(&mut self, other: &Self) {
        let add = |sums: &mut [f64], more: &[f64]| {
            for (sum, one) in sums.iter_mut().rev().zip(more.iter().rev()) {
                *sum += one;
            }
        };
        add(&mut self.rate, &other.rate);
        add(&mut self.errors, &other.errors);
        add(&mut self.client_errors, &other.client_errors);
        add(&mut self.redirects, &other.redirects);
        self.durations.add(&other.durations);
    }

    pub(super) fn lines_mut(&mut self) -> [&mut Vec<f64>; 4] {
        [&mut self.rate, &mut self.errors, &mut self.client_errors, &mut self.redirects]
    }

    /// Continues this series, `steps` later, with the newest points of the same source. Its length stays.
    pub fn advance(&mut self, steps: usize, mut newest: Self) {
        for (line, newest) in self.lines_mut().into_iter().zip(newest.lines_mut()) {
            let length = line.len();
            line.drain(..steps.min(length));
            line.resize(length, 0.0);
            for (point, new) in line.iter_mut().rev().zip(newest.iter().rev()) {
                *point = *new;
            }
        }
    }

    /// This series as it looks `seconds` later if nothing has happened since, with the points of `shape`.
    #[must_use]
    pub fn aged(&self, seconds: u64, shape: &Self) -> Self {
        let step = u64::from(self.step.max(1));
        let shift = usize::try_from(seconds.div_ceil(step)).unwrap_or(usize::MAX).max(1);
        let group = usize::try_from(u64::from(shape.step) / step).unwrap_or(1).max(1);
        let line = |rates: &[f64]| {
            let rate =
                |ago: usize| ago.checked_sub(shift).and_then(|ago| rates.iter().nth_back(ago));
            let point = |ago: usize| {
                let parts = (ago * group + 1).saturating_sub(group)..=ago * group;
                parts.filter_map(rate).sum::<f64>() / group as f64
            };
            (0..shape.rate.len()).rev().map(point).collect()
        };
        Self {
            step: shape.step,
            rate: line(&self.rate),
            errors: line(&self.errors),
            client_errors: line(&self.client_errors),
            redirects: line(&self.redirects),
            durations: Durations::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn count(requests: u32) -> Count {
        Count { requests, errors: requests / 2, ..Count::default() }
    }

    #[test]
    fn an_aged_series_moves_into_the_past_and_ends_in_zero() {
        let series = |step, rate: &[f64]| Series { step, rate: rate.to_vec(), ..Series::default() };
        let last = series(10, &[0.0, 0.0, 0.0, 2.0, 4.0, 6.0]);
        assert_eq!(last.aged(15, &last).rate, [0.0, 2.0, 4.0, 6.0, 0.0, 0.0]);
        assert_eq!(last.aged(5, &series(20, &[0.0; 3])).rate, [1.0, 5.0, 0.0]);
    }

    #[test]
    fn a_copy_that_gets_only_the_newest_points_equals_the_original() {
        let (mut hour, mut then) = (Hour::<360>::new(0), 0);
        let mut copy = hour.series(0, 360);
        for now in [3, 9, 10, 21, 95, 3000, 3611, 9000] {
            hour.add(now, count(now), &Durations::default());
            let (mut newest, steps) = (hour.series(now, 360), (now / 10 - then / 10) as usize);
            for line in newest.lines_mut() {
                line.drain(..359_usize.saturating_sub(steps));
            }
            copy.advance(steps, newest);
            assert_eq!(copy, hour.series(now, 360), "{now}");
            then = now;
        }
    }

    proptest! {
        #[test]
        fn a_ring_holds_the_last_steps_and_nothing_else(
            steps in prop::collection::vec((0_u32..12, 1_u32..9), 1..40),
        ) {
            let mut ring = Ring::<5>::new(3);
            let mut all = std::collections::BTreeMap::<u32, u32>::new();
            let mut now = 3;
            for (passed, requests) in steps {
                now += passed;
                ring.add(now, count(requests));
                *all.entry(now).or_default() += requests;
            }
            for step in 0..now + 3 {
                let kept = step + 5 > now && step <= now;
                let expected = all.get(&step).copied().filter(|_| kept).unwrap_or(0);
                prop_assert_eq!(ring.at(step).requests, expected, "{}", step);
            }
        }
    }

    #[test]
    fn an_hour_has_its_rates_and_those_of_this_moment() {
        let mut hour = Hour::<60>::new(7200);
        let mut durations = Durations::default();
        durations.note(Duration::from_millis(20));
        for second in 7200..7200 + 600 {
            hour.add(second, count(10), &durations);
        }
        let series = hour.series(7799, 30);
        assert_eq!((series.step, series.rate.len(), series.errors.len()), (120, 30, 30));
        assert!(series.rate[25..].iter().all(|rate| (rate - 10.0).abs() < 0.01), "{series:?}");
        assert!(series.rate[..25].iter().all(|rate| rate.abs() < 0.01), "{series:?}");
        assert!((series.errors[29] - 5.0).abs() < 0.01);
        assert!((series.durations.percentile_ms(0.5) - 20.0).abs() < 2.0);
        // It ends as quickly as it began.
        assert!(hour.series(7799 + 9, 30).rate[29].abs() < 0.01);
        assert!(!hour.is_over(7799 + 3600) && hour.is_over(7799 + 3601));
    }

    #[test]
    fn what_has_just_begun_has_its_full_rate() {
        let mut hour = Hour::<360>::new(5);
        hour.add(5, count(40), &Durations::default());
        hour.add(6, count(40), &Durations::default());
        assert!((hour.rate(6).0 - 40.0).abs() < 0.01);
        assert_eq!(hour.series(6, 1000).rate.len(), 360);
        assert_eq!(hour.series(6, 0).rate.len(), 2);
    }

    #[test]
    fn peers_are_summed_from_now_backwards() {
        let mut hour = Hour::<60>::new(0);
        hour.add(0, count(8), &Durations::default());
        let mut sum = hour.series(1, 60);
        let other = Series { rate: vec![1.0, 2.0], errors: vec![0.0, 1.0], ..Series::default() };
        let before = sum.clone();
        sum.add(&other);
        assert!((sum.rate[59] - before.rate[59] - 2.0).abs() < 1e-9);
        assert!((sum.rate[58] - before.rate[58] - 1.0).abs() < 1e-9);
        assert!((sum.errors[59] - before.errors[59] - 1.0).abs() < 1e-9);
    }
}
