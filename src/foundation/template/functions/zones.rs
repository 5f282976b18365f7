//! Time zones as the system has them.

use jiff::Timestamp;
use jiff::tz::TimeZone;

/// What clocks show in a zone: seconds to the east of UTC, and what that is called.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shown {
    pub(super) offset: i32,
    pub(super) name: String,
}

/// A zone.
pub(super) struct Zone(TimeZone);

impl Zone {
    /// A zone by its name; `Local` is that of the system. One that there is not is UTC, as for sprig.
    pub(super) fn named(name: &str) -> Self {
        let zone = match name {
            // Tests give the same everywhere.
            "Local" if cfg!(test) => None,
            "Local" => TimeZone::try_system().ok(),
            // In the letters of the system, as for Go.
            name => TimeZone::get(name).ok().filter(|zone| zone.iana_name() == Some(name)),
        };
        Self(zone.unwrap_or(TimeZone::UTC))
    }

    /// What clocks show at a second since the epoch.
    pub(super) fn at(&self, second: i64) -> Shown {
        let second = Timestamp::from_second(second).unwrap_or_default();
        let shown = self.0.to_offset_info(second);
        Shown { offset: shown.offset().seconds(), name: shown.abbreviation().to_owned() }
    }

    /// What clocks show when they show `second`, counted as if that were UTC.
    pub(super) fn by_clock(&self, second: i64) -> Shown {
        let first = self.at(second);
        let guess = self.at(second - i64::from(first.offset));
        self.at(second - i64::from(guess.offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summer_time_begins_and_ends_as_the_rule_says() {
        for (rule, second, offset, name) in [
            // 2052-03-31, one second before two o'clock, and then.
            ("CET-1CEST,M3.5.0,M10.5.0/3", 2_595_459_599, 3600, "CET"),
            ("CET-1CEST,M3.5.0,M10.5.0/3", 2_595_459_600, 7200, "CEST"),
            ("AEST-10AEDT,M10.1.0,M4.1.0/3", 2_587_000_000, 39600, "AEDT"),
            ("AEST-10AEDT,M10.1.0,M4.1.0/3", 2_600_000_000, 36000, "AEST"),
            ("<-03>3", 2_600_000_000, -10800, "-03"),
            ("IST-5:30", 0, 19800, "IST"),
        ] {
            let shown = Zone(TimeZone::posix(rule).unwrap()).at(second);
            assert_eq!((shown.offset, shown.name.as_str()), (offset, name), "{rule} {second}");
        }
    }

    #[test]
    fn a_zone_that_there_is_not_is_utc() {
        for name in ["../../etc/passwd", "", "Nowhere"] {
            assert_eq!(Zone::named(name).at(0).name, "UTC", "{name}");
        }
    }
}
