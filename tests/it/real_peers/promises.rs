//! What earlier releases offered, as `tests/promises.txt` lists it.

use std::time::Duration;

use super::{PYTHON, output_within, program};
use crate::support::binary;

#[tokio::test]
async fn what_the_previous_release_offered_still_works() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/promises");
    let mut command = program(PYTHON, "python3");
    command.args([script, "check", binary::path()]);
    eprintln!("{}", output_within(Duration::from_mins(5), &mut command).await);
}
