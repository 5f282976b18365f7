//! What guests write to the log.

use std::fmt::Debug;

use parking_lot::Mutex;
use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

use crate::support::*;

static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Collects lines from `info` up.
struct Collector;

impl Subscriber for Collector {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::INFO
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = event.metadata().level().to_string();
        event.record(&mut |_: &Field, value: &dyn Debug| line.push_str(&format!(" {value:?}")));
        LINES.lock().push(line);
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

#[tokio::test]
async fn lines_have_levels_and_limits() {
    tracing::subscriber::set_global_default(Collector).unwrap();
    let code = "(call $is #0 (call $log_enabled #-1)) (call $is #1 (call $log_enabled #0))
        (call $is #0 (call $log_enabled #3)) (call $log #-1 'debug') (call $log #3 'none')
        (call $log #2 'two\nlines') (memory.fill #0 #122 #9000) (call $log #1 #0 #9000)
        (loop (call $log #0 'again') (br_if 0 (i32.lt_u (call $count) #5000)))";
    said(code).await;
    let lines = LINES.lock();
    assert_eq!(lines[0], r#"ERROR plugin log test@file "two lines""#);
    assert_eq!(lines[1], format!(r#"WARN plugin log test@file "{}""#, "z".repeat(4096)));
    assert!(lines.len() < 2500 && lines.iter().any(|line| line.contains("logs too much")));
}
