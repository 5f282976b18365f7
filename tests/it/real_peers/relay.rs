//! The relay between peers on separate networks; the scenarios are in `relay.py`.

use std::time::Duration;

use super::{output_within, program, python};
use crate::support::binary;

async fn scenario(name: &str) {
    program("ip", "iproute2");
    let mut command = python("relay.py", "json", "python3");
    command.args([binary::path(), name]);
    output_within(Duration::from_mins(3), &mut command).await;
}

#[tokio::test]
async fn every_protocol_reaches_the_owners_server_and_nothing_outside_its_plan() {
    program("openssl", "openssl");
    scenario("protocols").await;
}

#[tokio::test]
async fn no_request_fails_when_an_owner_is_unplugged_frozen_killed_or_stopped() {
    scenario("lost_hosts").await;
}

#[tokio::test]
async fn a_peer_without_a_route_relays_until_it_has_one_again() {
    scenario("fallback").await;
}

#[tokio::test]
async fn the_fallback_never_tries_a_host_local_address_on_another_peer() {
    scenario("host_local").await;
}

#[tokio::test]
async fn probes_and_detours_end_without_requests() {
    scenario("idle").await;
}

#[tokio::test]
async fn upstreams_make_a_peer_unfit_only_if_it_serves_nothing() {
    scenario("fitness").await;
}
