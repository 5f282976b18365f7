//! Converts between Unix time and dates in UTC.
//!
//! Times come from certificates, files and other peers, so no value panics: each function says what it returns for a time
//! outside the years 0 to 9999.

use std::time::Duration;

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The calendar date and time. The epoch stands in for a time that is out of range.
pub fn utc(since_epoch: Duration) -> OffsetDateTime {
    checked_utc(since_epoch).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

fn checked_utc(since_epoch: Duration) -> Option<OffsetDateTime> {
    OffsetDateTime::UNIX_EPOCH.checked_add(since_epoch.try_into().ok()?)
}

/// Formats Unix seconds like `2015-08-30T12:36:00Z`. Empty if the time is out of range.
pub fn rfc3339(seconds: impl TryInto<i64>) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds.try_into().unwrap_or(i64::MAX));
    time.ok().and_then(format).unwrap_or_default()
}

/// Formats a time like `2015-08-30T12:36:00.25Z`, without trailing zeros. `None` if it is out of range.
pub fn rfc3339_precise(since_epoch: Duration) -> Option<String> {
    format(checked_utc(since_epoch)?)
}

fn format(time: OffsetDateTime) -> Option<String> {
    time.format(&Rfc3339).ok()
}

/// Formats Unix seconds like `20150830T123600Z`. Empty if the time is out of range.
pub fn compact(seconds: u64) -> String {
    rfc3339(seconds).replace(['-', ':'], "")
}

/// Parses a time with any offset to Unix seconds. `None` if it is invalid or does not fit `T`.
pub fn parse_rfc3339<T: TryFrom<i64>>(text: &str) -> Option<T> {
    T::try_from(OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp()).ok()
}

/// Parses exactly what [`compact`] writes.
pub fn parse_compact(text: &str) -> Option<u64> {
    let (year, month, day_and_hour) = (text.get(..4)?, text.get(4..6)?, text.get(6..11)?);
    let (minute, second) = (text.get(11..13)?, text.get(13..)?);
    let seconds = parse_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{second}"))?;
    (compact(seconds) == text).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECONDS: u64 = 1_440_938_161;

    #[test]
    fn a_fraction_is_written_only_if_there_is_one() {
        let precise = |nanoseconds| rfc3339_precise(Duration::new(SECONDS, nanoseconds)).unwrap();
        assert_eq!(rfc3339(SECONDS), "2015-08-30T12:36:01Z");
        assert_eq!(precise(0), "2015-08-30T12:36:01Z");
        assert_eq!(precise(250_000_000), "2015-08-30T12:36:01.25Z");
        assert_eq!(precise(1), "2015-08-30T12:36:01.000000001Z");
    }

    #[test]
    fn extreme_times_do_not_panic() {
        assert_eq!(rfc3339(-1), "1969-12-31T23:59:59Z");
        // The expiry of a certificate that never expires (RFC 5280).
        assert_eq!(rfc3339(253_402_300_799_i64), "9999-12-31T23:59:59Z");
        assert_eq!(rfc3339(i64::MIN), "");
        for seconds in [253_402_300_800, u64::MAX / 2, u64::MAX] {
            assert_eq!(rfc3339(seconds), "");
            assert_eq!(rfc3339_precise(Duration::from_secs(seconds)), None);
            assert_eq!(utc(Duration::from_secs(seconds)), OffsetDateTime::UNIX_EPOCH);
        }
    }

    #[test]
    fn parsing_applies_the_offset_and_checks_the_range() {
        assert_eq!(parse_rfc3339("2015-08-30T14:36:01.9+02:00"), Some(SECONDS));
        assert_eq!(parse_rfc3339::<i64>("1969-12-31T23:59:59Z"), Some(-1));
        assert_eq!(parse_rfc3339::<u64>("1969-12-31T23:59:59Z"), None);
    }

    #[test]
    fn a_time_has_one_compact_form() {
        assert_eq!(compact(SECONDS), "20150830T123601Z");
        assert_eq!(parse_compact("20150830T123601Z"), Some(SECONDS));
        for text in ["", "20150830t123601z", "20150830T123601.5Z", "201é830T123601Z"] {
            assert_eq!(parse_compact(text), None, "{text}");
        }
    }
}
