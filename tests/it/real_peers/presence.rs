//! The DNS responder behind unbound, and floating addresses on a bridge; the scenarios are in `presence.py`.

use std::time::Duration;

use super::{output_within, program, python};
use crate::support::binary;

async fn scenario(name: &str) {
    program("ip", "iproute2");
    let mut command = python("presence.py", "json", "python3");
    command.args([binary::path(), name]);
    output_within(Duration::from_mins(3), &mut command).await;
}

#[tokio::test]
async fn unbound_resolves_the_zone_to_the_live_peers() {
    program("unbound", "unbound");
    program("dig", "bind9-dnsutils");
    scenario("dns").await;
}

#[tokio::test]
async fn addresses_leave_a_killed_frozen_or_unplugged_holder_before_another_takes_them() {
    scenario("failover").await;
}

#[tokio::test]
async fn a_planned_stop_moves_the_address_and_refuses_no_connection() {
    scenario("planned_stop").await;
}

#[tokio::test]
async fn a_peer_without_a_quorum_takes_addresses_only_once_nobody_answers_for_them() {
    scenario("survivor").await;
}

#[tokio::test]
async fn missing_capabilities_interfaces_hooks_and_helpers_are_reported() {
    scenario("failures").await;
}

#[tokio::test]
async fn probes_of_a_tcp_router_notice_a_leader_that_accepts_nothing() {
    scenario("probes").await;
}

#[tokio::test]
async fn http3_clients_are_reset_when_their_address_leaves_a_running_peer() {
    program("gtlsclient", "ngtcp2-client");
    scenario("http3").await;
}

#[tokio::test]
async fn a_stale_hook_is_cancelled_a_failing_one_yields_and_a_planned_stop_waits_for_one() {
    scenario("hooks").await;
}

#[tokio::test]
async fn another_host_with_a_floating_address_is_reported() {
    scenario("conflict").await;
}
