//! The stored renewal information of a CA (RFC 9773), and when to refresh it.

use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::state::RenewalInfo;

const QUERY_MIN: u64 = 60;
/// After a long-term error, and at most after a temporary one (4.3.3).
const QUERY_AFTER_ERROR: u64 = 6 * 3600;
const QUERY_MAX: u64 = 24 * 3600;
const URL_BYTES_MAX: usize = 512;

/// The result of a query.
pub(crate) enum Response {
    Window {
        start: u64,
        end: u64,
        explanation_url: String,
        retry_after: Duration,
    },
    /// The CA has no such endpoint.
    Unsupported,
    /// A timeout, a connection error or a status of 5xx.
    TemporaryError,
    LongTermError,
}

/// A short stand-in for a certificate's identifier.
pub(crate) fn tag(identifier: &str) -> u64 {
    Sha256::digest(identifier).iter().take(6).fold(0, |tag, byte| tag << 8 | u64::from(*byte))
}

/// A time that a clock has stored while it was ahead does not count.
pub(crate) fn next_query(info: &RenewalInfo, now: u64) -> u64 {
    if info.next_query > now.saturating_add(QUERY_MAX + QUERY_MIN) { 0 } else { info.next_query }
}

/// The information after a query. A failed query keeps the known window.
pub(crate) fn updated(
    known: Option<RenewalInfo>,
    identifier: &str,
    response: Response,
    now: u64,
) -> RenewalInfo {
    let certificate = tag(identifier);
    let mut info = known.filter(|info| info.certificate == certificate).unwrap_or_default();
    let failures = std::mem::take(&mut info.failures);
    let wait = match response {
        // 4.2: a window that does not end after its start is invalid.
        Response::Window { start, end, explanation_url, retry_after } if start < end => {
            let is_url =
                explanation_url.starts_with("https://") || explanation_url.starts_with("http://");
            let is_kept = is_url && explanation_url.len() <= URL_BYTES_MAX;
            info.explanation_url = if is_kept { explanation_url } else { String::new() };
            info.window = Some((start, end));
            retry_after.as_secs().clamp(QUERY_MIN, QUERY_MAX)
        }
        Response::Window { .. } | Response::LongTermError => QUERY_AFTER_ERROR,
        Response::Unsupported => QUERY_MAX,
        Response::TemporaryError => {
            info.failures = failures.saturating_add(1);
            (QUERY_MIN << failures.min(16)).min(QUERY_AFTER_ERROR)
        }
    };
    // Queries in the same minute are stored in one write.
    let step = if wait < 3600 { 1 } else { QUERY_MIN };
    RenewalInfo { certificate, next_query: (now + wait).next_multiple_of(step), ..info }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(start: u64, end: u64) -> Response {
        let explanation_url = "https://ca.test/why".to_owned();
        Response::Window { start, end, explanation_url, retry_after: Duration::from_hours(2) }
    }

    #[test]
    fn temporary_errors_back_off_and_keep_the_window() {
        let mut info = updated(None, "a.b", window(5, 6), 0);
        assert_eq!((info.next_query, &*info.explanation_url), (7200, "https://ca.test/why"));
        let waits = [(); 11].map(|()| {
            info = updated(Some(info.clone()), "a.b", Response::TemporaryError, 0);
            info.next_query
        });
        assert_eq!((&waits[..3], waits[10]), (&[60, 120, 240][..], QUERY_AFTER_ERROR));
        assert_eq!(info.window, Some((5, 6)));
        assert_eq!(updated(Some(info), "a.c", Response::LongTermError, 0).window, None);
    }

    #[test]
    fn an_empty_window_is_no_answer() {
        let info = updated(None, "a.b", window(5, 5), 0);
        assert_eq!((info.window, info.next_query), (None, QUERY_AFTER_ERROR));
    }

    #[test]
    fn a_time_from_a_wrong_clock_does_not_delay_the_next_query() {
        let info = updated(None, "a.b", Response::Unsupported, 9 * QUERY_MAX + 1);
        assert_eq!(
            (next_query(&info, 9 * QUERY_MAX + 1), next_query(&info, 1)),
            (info.next_query, 0)
        );
    }
}
