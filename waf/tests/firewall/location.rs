//! Where tests and the benchmark find the Core Rule Set, which is no part of the repository.

use std::{
    io::Write,
    path::{Path, PathBuf},
};

pub(crate) fn core_rule_set() -> Option<PathBuf> {
    let beside = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/crs");
    let path = std::env::var_os("PONTOON_TEST_CRS")
        .map(PathBuf::from)
        .or(beside.is_dir().then_some(beside));
    if path.is_none() {
        let thread = std::thread::current();
        let name = thread.name().unwrap_or_default();
        // The test harness would swallow `eprintln!`.
        writeln!(
            std::io::stderr(),
            "NOT RUN: {name} needs the Core Rule Set 4.28.0 in $PONTOON_TEST_CRS"
        )
        .expect("stderr is open");
    }
    path
}
