//! What a limiter has admitted and denied.

use pontoon_base::cores::PerCore;

/// Counts of one middleware, each core for itself.
pub struct Tally(PerCore<[u64; 2]>);

impl Default for Tally {
    fn default() -> Self {
        Self(PerCore::new(Default::default))
    }
}

impl Tally {
    pub fn count(&self, admitted: bool) {
        let [yes, no] = &mut *self.0.local();
        *(if admitted { yes } else { no }) += 1;
    }

    /// Admitted, denied.
    pub fn sums(&self) -> [u64; 2] {
        let mut sums = [0; 2];
        self.0.each(|[yes, no]| {
            let [admitted, denied] = &mut sums;
            *admitted += *yes;
            *denied += *no;
        });
        sums
    }
}
