//! A guest's lines in the proxy's log, limited in length and rate.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{Level, debug, enabled, error, info, warn};

const LINE_BYTES_MAX: usize = 4096;
/// For all instances of a pool together.
const LINES_PER_SECOND_MAX: u64 = 200;

pub(crate) const DEBUG: i32 = -1;
const INFO: i32 = 0;
const WARN: i32 = 1;
const ERROR: i32 = 2;

#[derive(Default)]
pub(crate) struct Log(Mutex<Window>);

#[derive(Default)]
struct Window {
    began: Option<Instant>,
    lines: u64,
}

impl Log {
    pub(crate) fn write(&self, middleware: &str, level: i32, text: &[u8]) {
        if !is_enabled(level) {
            return;
        }
        let line = self.count();
        if line == LINES_PER_SECOND_MAX + 1 {
            warn!(%middleware, "plugin logs too much, its lines are dropped for up to a second");
        }
        if line > LINES_PER_SECOND_MAX {
            return;
        }
        let text = printable(text);
        let text = text.trim_end();
        match level {
            DEBUG => debug!(%middleware, text, "plugin log"),
            INFO => info!(%middleware, text, "plugin log"),
            WARN => warn!(%middleware, text, "plugin log"),
            _ => error!(%middleware, text, "plugin log"),
        }
    }

    /// The number of a new line within its second.
    fn count(&self) -> u64 {
        let mut window = self.0.lock();
        if window.began.is_none_or(|began| began.elapsed() >= Duration::from_secs(1)) {
            *window = Window { began: Some(Instant::now()), lines: 0 };
        }
        window.lines += 1;
        window.lines
    }
}

pub(crate) fn is_enabled(level: i32) -> bool {
    match level {
        DEBUG => enabled!(Level::DEBUG),
        INFO => enabled!(Level::INFO),
        WARN => enabled!(Level::WARN),
        ERROR => enabled!(Level::ERROR),
        _ => false,
    }
}

/// A guest's text as one line of limited length, without control characters.
pub(crate) fn printable(text: &[u8]) -> String {
    let text = text.get(..LINE_BYTES_MAX).unwrap_or(text);
    String::from_utf8_lossy(text).replace(char::is_control, " ")
}
