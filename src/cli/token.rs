//! `pontoon token NAME --role write`: a new token, and its line for `api.tokenFile`.

use std::process::ExitCode;

use clap::{Args, ValueEnum};
use pontoon_api::tokens::is_name;
use pontoon_base::hex;
use sha2::{Digest as _, Sha256};

use super::output;

#[derive(Args)]
pub(super) struct Arguments {
    /// Name recorded in the history for changes made with the token
    name: String,
    /// Role of the token
    #[arg(long, value_enum, default_value_t = Role::Write)]
    role: Role,
}

#[derive(Clone, Copy, ValueEnum)]
enum Role {
    Read,
    Write,
    Admin,
}

pub(super) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    anyhow::ensure!(
        is_name(&arguments.name),
        "the name of a token must be one word of at most 128 bytes, without `#`"
    );
    let mut random = [0_u8; 32];
    aws_lc_rs::rand::fill(&mut random)
        .map_err(|_unspecified| anyhow::anyhow!("no random numbers"))?;
    let token = format!("pontoon_{}", hex::lower(&random));
    let role = match arguments.role {
        Role::Read => "read",
        Role::Write => "write",
        Role::Admin => "admin",
    };
    output::line(&format!("token: {token}"));
    output::line(&format!(
        "line for api.tokenFile: {} {role} sha256:{}",
        arguments.name,
        hex::lower(&Sha256::digest(&token))
    ));
    Ok(ExitCode::SUCCESS)
}
