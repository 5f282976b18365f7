//! The AI gateway, with the official SDKs: the tests are those of the folder `ai`, each file with peers of its own.

use std::time::Duration;

use tokio::process::Command;

use super::{kept, output_within, program, python};
use crate::support::running::input;

fn script(name: &str) -> Command {
    let sdks = kept().join("sdks");
    assert!(sdks.join("openai").is_dir(), "the SDKs are missing: run tests/run");
    let mut command = python(&format!("ai/{name}.py"), "unittest", "python3");
    command
        .env("PONTOON", env!("CARGO_BIN_EXE_pontoon"))
        .env("PYTHONPATH", sdks)
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .env("no_proxy", "*");
    command
}

pub(super) async fn passes(command: &mut Command) {
    let told = output_within(Duration::from_mins(10), command).await;
    assert!(told.trim_end().ends_with("OK") && !told.contains("Ran 0 tests"), "{told}");
}

#[tokio::test]
async fn each_sdk_works_with_each_family_of_providers() {
    passes(&mut script("formats")).await;
}

#[tokio::test]
async fn agent_frameworks_complete_a_tool_loop_with_each_strict_provider() {
    let mut command = script("frameworks");
    command.env("PYTHONPATH", kept().join("frameworks"));
    passes(command.env("NODE_FRAMEWORKS", kept().join("node-frameworks"))).await;
}

#[tokio::test]
async fn targets_know_their_models_and_spend_is_kept() {
    passes(&mut script("models")).await;
}

#[tokio::test]
async fn other_endpoints_and_vertex_work_under_the_same_keys() {
    passes(&mut script("endpoints")).await;
}

#[tokio::test]
async fn targets_fall_back_and_no_text_is_doubled() {
    passes(&mut script("fallback")).await;
}

#[tokio::test]
async fn budgets_hold_over_all_peers() {
    passes(&mut script("budgets")).await;
}

#[tokio::test]
async fn keys_and_tokens_decide_who_may_ask() {
    passes(&mut script("access")).await;
}

#[tokio::test]
async fn guards_block_and_mask() {
    passes(&mut script("guards")).await;
}

#[tokio::test]
async fn caches_keep_users_and_questions_apart() {
    passes(&mut script("caches")).await;
}

#[tokio::test]
async fn mcp_keeps_sessions_and_policies() {
    passes(&mut script("tools")).await;
}

#[tokio::test]
async fn tokens_and_money_are_seen() {
    passes(&mut script("telemetry")).await;
}

#[tokio::test]
#[ignore = "needs PONTOON_TEST_MODEL"]
async fn a_real_model_answers_in_all_formats() {
    let (server, model) = (program("llama-server", "llama.cpp"), input("PONTOON_TEST_MODEL"));
    passes(
        script("real_model").env("LLAMA_SERVER", server.as_std().get_program()).env("MODEL", model),
    )
    .await;
}
