//! The official tests of the Gateway API, at a real API server.
//!
//! `PONTOON_TEST_GATEWAY_API` names the directory that holds the suite and the server (docs/CONTRIBUTING.md).

use std::path::Path;
use std::time::Duration;

use super::{PYTHON, output_within, program};
use crate::support::binary;
use crate::support::running::input;

/// Time for all tests, of which many wait for something to stay as it is.
const TIME_MAX: Duration = Duration::from_mins(15);

/// Each feature that the `GatewayClass` claims is one that the tests find.
#[tokio::test]
#[ignore = "needs PONTOON_TEST_GATEWAY_API"]
async fn what_a_gateway_class_claims_works() {
    let folder = input("PONTOON_TEST_GATEWAY_API");
    for (name, package) in [("etcd", "etcd-server"), ("ip", "iproute2"), ("unshare", "util-linux")]
    {
        program(name, package);
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/real_peers/gateway_api.py");
    let mut command = program(PYTHON, "python3");
    command.arg(script).arg(folder).arg(binary::path());
    let told = output_within(TIME_MAX, &mut command).await;
    let passed = told.lines().filter(|line| line.starts_with("passed ")).count();
    assert!(passed > 100, "{told}");
    eprintln!("{told}");
}
