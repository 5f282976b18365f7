//! What earlier releases offered, as `tests/promises.txt` lists it.

use std::time::Duration;

use super::{PYTHON, output_within, program};

#[tokio::test]
async fn what_the_previous_release_offered_still_works() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/promises");
    let mut command = program(PYTHON, "python3");
    command.args([script, "check", env!("CARGO_BIN_EXE_pontoon")]);
    eprintln!("{}", output_within(Duration::from_mins(5), &mut command).await);
}
