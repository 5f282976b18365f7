//! Where tests and the benchmark find the Core Rule Set, which is not part of the repository.

use std::path::PathBuf;

pub(crate) fn core_rule_set() -> PathBuf {
    std::env::var_os("PONTOON_TEST_CRS")
        .expect("PONTOON_TEST_CRS names a directory with the Core Rule Set 4.28.0")
        .into()
}
