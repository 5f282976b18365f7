//! README.md and docs/ agree with the binary. `tests/manual` does the checking.

use std::process::Command;

const BINARY: &str = env!("CARGO_BIN_EXE_pontoon");

fn check(arguments: &[&str]) {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/manual");
    let output = Command::new("python3").arg(script).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_configuration_example_is_valid() {
    check(&["examples", BINARY]);
}

#[test]
fn every_relative_link_resolves() {
    check(&["links"]);
}

/// These tests need curl and openssl.
mod real_peers {
    use super::{BINARY, check};

    #[test]
    fn the_tutorial_works_as_written() {
        check(&["tutorial", BINARY]);
    }
}
