//! Streams whose client falls silent after the response has begun, like one that listens to a gRPC stream.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use http::Method;
use http_body_util::BodyExt as _;
use tokio::time::sleep;

use super::client::{Client, Protocol};
use super::upstream::{self, Produced, streamed};
use crate::support::binary;
use crate::support::h2::{self, DATA, Peer, frame};
use crate::support::running::{CERTIFICATE, Running, STARTUP, everything_to};

const INTERNAL_ERROR: u32 = 2;
const SET: &str = "respondingTimeouts: {readTimeout: 3s}";

/// Its default timeout is 4 s, if the binary caps waits.
async fn start(scheme: &str, entry_point: &str, router: &str) -> Running {
    let routes = everything_to(&format!("{scheme}://{}", upstream::start(&Produced::default())))
        .replace("service: app", &format!("{router}service: app"));
    let startup = format!("{STARTUP}log: {{level: WARN}}")
        .replace("secure: {", &format!("secure: {{{entry_point}http3: {{}}, "))
        .replace("web: {", &format!("web: {{{entry_point}"));
    let folder = Running::prepare(&startup, &[("app.yml", &format!("{routes}{CERTIFICATE}"))]);
    let running = Running::start_with(folder, &[("PONTOON_TEST_WAIT_SECONDS_MAX", "4")]).await;
    running.until("/", |response| response.status == 200).await;
    running
}

/// Whether an echo is complete despite a `pause` in its request, over HTTP/1.1, HTTP/2 and HTTP/3.
async fn survives(running: &Running, pause: Duration) -> Vec<bool> {
    let echo = |protocol| async move {
        let pieces = stream::iter([Duration::ZERO, pause]).then(|pause| async move {
            sleep(pause).await;
            Ok(Bytes::from_static(b"ab"))
        });
        let client = Client::connect(protocol, running).await;
        let response = client.send(Method::POST, "/echo", streamed(pieces)).await.unwrap();
        response.collect().await.is_ok_and(|body| body.to_bytes() == "abab")
    };
    join_all([Protocol::Http1, Protocol::Http2, Protocol::Http3].map(echo)).await
}

#[tokio::test]
async fn the_default_read_timeout_ends_with_the_start_of_a_successful_response() {
    let pause = Duration::from_secs(if binary::caps_waits() { 6 } else { 62 });
    let check = async |scheme| {
        let running = start(scheme, "", "").await;
        assert_eq!(survives(&running, pause).await, [true; 3], "{scheme}");
    };
    tokio::join!(Box::pin(check("http")), Box::pin(check("h2c")));
}

#[tokio::test]
async fn a_read_timeout_that_is_set_aborts_the_response_visibly() {
    let check = async |scheme, entry_point, router| {
        let running = start(scheme, entry_point, router).await;
        let mut peer = Peer::connect(running.address("web")).await;
        peer.send(&[h2::post(1, "/echo"), frame(DATA, 0, 1, b"ab")].concat()).await;
        assert_eq!(survives(&running, Duration::from_hours(1)).await, [false; 3], "{scheme}");
        let seen = peer.until("the reset", |seen| seen.resets.contains_key(&1)).await;
        assert_eq!(seen.resets[&1], INTERNAL_ERROR, "{scheme}");
        let output = running.output_with("response aborted").await;
        assert!(output.contains("respondingTimeouts.readTimeout"), "{output}");
    };
    let (entry_point, router) = (format!("transport: {{{SET}}}, "), format!("{SET}, "));
    tokio::join!(
        Box::pin(check("http", &entry_point, "")),
        Box::pin(check("h2c", &entry_point, "")),
        Box::pin(check("h2c", "", &router))
    );
}
