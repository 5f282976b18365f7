//! The code generated from `proto/` is committed, so that a build needs no protobuf compiler. This checks that it is current.

use std::error::Error;
use std::fs;
use std::path::Path;

const GENERATED: &str = "pontoon.cluster.v1.rs";

#[test]
fn generated_code_is_current() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("proto");
    let files = ["command", "raft", "state", "peer"]
        .map(|name| root.join(format!("pontoon/cluster/v1/{name}.proto")));
    let directory = tempfile::tempdir()?;
    let generator = tonic_prost_build::configure().bytes(".").out_dir(directory.path());
    generator.compile_fds(protox::compile(&files, [&root])?)?;
    let current = fs::read_to_string(directory.path().join(GENERATED))?;

    let committed = root.join("generated").join(GENERATED);
    if std::env::var_os("UPDATE").is_some() {
        fs::write(&committed, &current)?;
    }
    assert!(
        fs::read_to_string(&committed)? == current,
        "{GENERATED} is outdated: run `UPDATE=1 tests/run unit cluster`"
    );
    Ok(())
}
