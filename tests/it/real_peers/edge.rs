//! Bans, countries, files, the cache, logins and the built-in Go plugins: the tests are those of the directory `edge`, each file with peers of its own.

use std::path::Path;

use tokio::process::Command;

use super::ai::passes;
use super::{PYTHON, kept, program};

/// `command` runs Python.
fn script(mut command: Command, name: &str) -> Command {
    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/real_peers");
    command
        .arg(here.join(format!("edge/{name}.py")))
        .env("PONTOON", env!("CARGO_BIN_EXE_pontoon"))
        .env("OIDC_PROVIDER", kept().join("oidc-provider"))
        .env("CROWDSEC", kept().join("crowdsec"))
        .env("PYTHONPATH", std::env::join_paths([here.join("ai"), kept().join("mmdb")]).unwrap())
        .env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

async fn file_passes(name: &str) {
    passes(&mut script(program(PYTHON, "python3"), name)).await;
}

#[tokio::test]
async fn bans_and_maintenance_hold_at_all_peers() {
    file_passes("bans").await;
}

#[tokio::test]
async fn files_fixed_responses_and_small_options_work() {
    file_passes("content").await;
}

#[tokio::test]
async fn countries_reach_rules_guards_and_logs() {
    file_passes("countries").await;
}

#[tokio::test]
async fn the_most_used_plugins_do_what_their_originals_did() {
    file_passes("originals").await;
}

#[tokio::test]
async fn adapters_stream_fail_closed_and_lack_the_known_bugs() {
    file_passes("adapters").await;
}

#[tokio::test]
async fn the_cache_never_gives_one_users_response_to_another() {
    file_passes("cache").await;
}

#[tokio::test]
async fn no_peer_misses_a_purge() {
    file_passes("purges").await;
}

#[tokio::test]
async fn logins_hold_at_all_peers_and_bad_tokens_are_rejected() {
    file_passes("logins").await;
}

#[tokio::test]
async fn chromium_logs_in_at_real_providers_while_leaders_are_killed() {
    file_passes("real_logins").await;
}

#[tokio::test]
async fn a_real_slapd_checks_passwords() {
    file_passes("ldap").await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn decisions_of_a_real_crowdsec_block_at_three_peers() {
    let mut isolated = program("unshare", "util-linux");
    isolated.args(["--net", PYTHON]);
    passes(&mut script(isolated, "crowdsec")).await;
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_full_disk_costs_the_cache_only_hits() {
    let mut isolated = program("unshare", "util-linux");
    isolated.args(["--mount", PYTHON]);
    passes(&mut script(isolated, "full_disk")).await;
}
