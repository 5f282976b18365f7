//! Prints the progress of a run to standard output.

use std::io::Write as _;

use crate::history::Timestamp;

/// A reader that has gone, as `head` does, is no reason to end a run.
pub(crate) fn line(text: &str) {
    drop(writeln!(std::io::stdout(), "{text}"));
}

/// A line with the time of the run before it.
pub(crate) fn progress(now: Timestamp, text: &str) {
    line(&format!("{:>10}  {text}", now.to_string()));
}
