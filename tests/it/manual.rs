//! README.md and docs/ agree with the binary. `tests/manual` and `tests/reference` do the checking.

use std::process::Command;

use crate::support::binary;

fn check(arguments: &[&str]) {
    run("manual", arguments);
}

fn run(script: &str, arguments: &[&str]) {
    let script = format!("{}/tests/{script}", env!("CARGO_MANIFEST_DIR"));
    let output = Command::new("python3").arg(script).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_configuration_example_is_valid() {
    check(&["examples", binary::path()]);
}

#[test]
fn the_reference_is_complete_and_current() {
    run(
        "reference",
        &[if std::env::var_os("UPDATE").is_some() { "write" } else { "check" }, binary::path()],
    );
}

#[test]
fn hand_written_pages_follow_the_style() {
    check(&["style"]);
}

#[test]
fn every_relative_link_resolves() {
    check(&["links"]);
}

/// These tests need curl and openssl.
mod real_peers {
    use super::{binary, check};

    #[test]
    fn the_tutorial_works_as_written() {
        check(&["tutorial", binary::path()]);
    }
}
