//! The `Date` header (RFC 9110, 6.6.1), formatted once per second and thread, and the parsing of `Retry-After`.

use std::cell::RefCell;
use std::time::Duration;

use ::http::header::RETRY_AFTER;
use ::http::{HeaderMap, HeaderValue};
use pontoon_base::{clock, date};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

thread_local! {
    /// The formatted date, with the second for which it is valid.
    static CACHED_DATE: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
}

/// The current date as a header value.
pub(super) fn current() -> Option<HeaderValue> {
    with_current(HeaderValue::clone)
}

/// Writes the line for now, its end included.
pub(super) fn put(out: &mut Vec<u8>) {
    with_current(|value| {
        out.extend_from_slice(b"Date: ");
        out.extend_from_slice(value.as_bytes());
        out.extend_from_slice(b"\r\n");
    });
}

/// Calls `take` with the current date.
pub(super) fn with_current<T>(take: impl FnOnce(&HeaderValue) -> T) -> Option<T> {
    let second = clock::coarse_seconds();
    CACHED_DATE.with_borrow_mut(|today| match today {
        Some((made_for, value)) if *made_for == second => Some(take(value)),
        _ => {
            let value = HeaderValue::try_from(text(second)).ok()?;
            let (_, value) = today.insert((second, value));
            Some(take(value))
        }
    })
}

/// The delay in `Retry-After`, which is given in seconds or as a date (RFC 9110, section 10.2.3).
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    let seconds = match text.parse() {
        Ok(seconds) => seconds,
        Err(_no_number) => {
            let at = OffsetDateTime::parse(text, &Rfc2822).ok()?.unix_timestamp();
            u64::try_from(at).ok()?.saturating_sub(clock::now().as_secs())
        }
    };
    Some(Duration::from_secs(seconds))
}

/// RFC 9110, section 5.6.7.
pub fn text(second: u64) -> String {
    httpdate::fmt_http_date(date::utc(Duration::from_secs(second)).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_rfc() {
        assert_eq!(text(784_111_777), "Sun, 06 Nov 1994 08:49:37 GMT");
    }

    #[test]
    fn the_line_is_whole_and_says_the_same_as_the_value() {
        let mut line = Vec::new();
        put(&mut line);
        let line = String::from_utf8(line).unwrap();
        let value = line.strip_prefix("Date: ").and_then(|rest| rest.strip_suffix("\r\n"));
        assert_eq!(value.map(str::len), Some("Sun, 06 Nov 1994 08:49:37 GMT".len()));
        assert_eq!(current().unwrap().len(), line.len() - "Date: \r\n".len());
    }
}
