//! Character sets for percent-encoding.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

/// What Go's `url.QueryEscape` leaves as it is is not in here. There are no blanks in what is escaped.
pub const NOT_IN_QUERY_VALUE: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
