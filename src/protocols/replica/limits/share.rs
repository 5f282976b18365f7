//! The part of a limit that this peer may use of one source, and for how long.

use super::Terms;

/// What all shares of this peer go by. Times are seconds since the start of the program.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rules {
    /// The share of each peer while nobody says otherwise.
    pub(super) even: f64,
    /// What a source begins with.
    pub(super) first: Share,
}

impl Rules {
    /// The whole limit is this peer's.
    pub(super) const ALONE: Self = Self { even: 1.0, first: Share::EVEN };
}

/// Peers whose shares the others use. Times are seconds since the start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Absence {
    /// How many of them there are for each peer that is present.
    pub(crate) parts: f64,
    /// Since when all of them are absent.
    pub(crate) since: f64,
}

/// A lease, or none.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Share {
    /// Of the whole limit.
    part: f32,
    /// When the lease was asked for; negative where there is none.
    renewed: f64,
    /// How long it lasts from then on if it is more than the even share, and if it is less. That can change with the members.
    more: f32,
    less: f32,
}

impl Share {
    pub(super) const EVEN: Self = Self { part: 0.0, renewed: -1.0, more: 0.0, less: 0.0 };

    /// A lease that was asked for at `sent`, and has arrived `now`.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    pub(super) fn lease(part: f32, sent: f64, now: f64, terms: &Terms) -> Self {
        let less = terms.less.as_secs_f32() + (now - sent).max(0.0) as f32;
        Self { part, renewed: sent, more: terms.more.as_secs_f32(), less }
    }

    /// What a process has for its first `seconds`, unless a leader tells it otherwise.
    #[expect(clippy::cast_possible_truncation, reason = "six digits are enough")]
    pub(super) const fn of_new_process(part: f64, seconds: f64) -> Self {
        Self { part: part as f32, renewed: 0.0, more: 0.0, less: seconds as f32 }
    }

    /// The part that a source had which came before this new process had heard of anybody.
    pub(super) fn first(self) -> Option<f64> {
        (0.0..1e-9).contains(&self.renewed).then_some(self.part.into())
    }

    /// Until when it counts.
    fn end(self, rules: &Rules) -> f64 {
        if self.renewed < 0.0 {
            return f64::NEG_INFINITY;
        }
        let is_more = f64::from(self.part) > rules.even;
        self.renewed + f64::from(if is_more { self.more } else { self.less })
    }

    /// True while a lease on another share than the even one counts.
    pub(super) fn is_leased(self, now: f64, rules: &Rules) -> bool {
        now < self.end(rules) && (f64::from(self.part) - rules.even).abs() > 1e-4
    }

    /// The part at `now`.
    pub(super) fn part(self, now: f64, rules: &Rules) -> f64 {
        if now < self.end(rules) { f64::from(self.part) } else { rules.even }
    }

    /// The part over a time, times that time.
    pub(super) fn over(self, from: f64, to: f64, rules: &Rules) -> f64 {
        let end = self.end(rules).clamp(from, to.max(from));
        f64::from(self.part) * (end - from) + rules.even * (to - end).max(0.0)
    }

    /// True if the last answer that was followed had it.
    pub(super) fn is_of(self, sent: f64) -> bool {
        self.renewed >= sent && self.renewed > 0.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Rules = Rules { even: 0.25, first: Share::EVEN };

    /// Asked for at second 10, and answered a second later.
    fn lease(part: f32) -> Share {
        let terms = crate::limits::tests::timing().terms(crate::limits::Protocol::Pipelined);
        Share::lease(part, 10.0, 11.0, &terms)
    }

    fn close(one: f64, other: f64) -> bool {
        (one - other).abs() < 1e-6
    }

    #[test]
    fn more_than_even_ends_before_less_than_even() {
        let (more, less) = (lease(0.5), lease(0.125));
        assert!(close(more.part(10.9, &RULES), 0.5) && close(more.part(11.0, &RULES), 0.25));
        assert!(close(less.part(12.9, &RULES), 0.125) && close(less.part(13.0, &RULES), 0.25));
        assert!(close(Share::EVEN.part(0.0, &RULES), 0.25));
    }

    #[test]
    fn a_time_that_a_lease_ends_in_is_counted_in_two_pieces() {
        let more = lease(0.5);
        assert!(close(more.over(10.0, 10.5, &RULES), 0.25));
        assert!(close(more.over(10.5, 12.0, &RULES), 0.25 + 0.25));
        assert!(close(more.over(12.0, 14.0, &RULES), 0.5));
        assert!(close(more.over(12.0, 11.0, &RULES), 0.0));
        assert!(close(Share::EVEN.over(1.0, 2.0, &RULES), 0.25));
    }
}
