//! `pontoon cluster secret`, and where commands that need no running peer find the secret.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;

use super::output;

pub(super) fn run() -> anyhow::Result<ExitCode> {
    output::line(&pontoon_cluster::new_secret()?);
    Ok(ExitCode::SUCCESS)
}

#[derive(Args)]
pub(super) struct SecretSource {
    /// File with the cluster secret; default: from the startup configuration
    #[arg(long = "secretFile", value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Startup configuration that specifies the secret; default: the standard locations
    #[arg(long = "configFile", value_name = "FILE", conflicts_with = "secret_file")]
    config_file: Option<PathBuf>,
}

impl SecretSource {
    pub(super) fn read(&self) -> anyhow::Result<Vec<String>> {
        if let Some(file) = &self.secret_file {
            let text = pontoon_config::value::read_text(file);
            return Ok(vec![text.with_context(|| format!("reading {}", file.display()))?]);
        }
        let missing =
            "no startup configuration with `cluster` was found: pass the secret with --secretFile";
        let cluster = cluster_options(self.config_file.as_deref())?.context(missing)?;
        Ok(pontoon_control::cluster::secrets(&cluster)?)
    }
}

/// The section `cluster` of this startup configuration, or of the one in the standard locations.
pub(super) fn cluster_options(
    file: Option<&Path>,
) -> anyhow::Result<Option<pontoon_startup::Cluster>> {
    let arguments = Vec::from_iter(file.map(|file| format!("--configFile={}", file.display())));
    Ok(super::load(&arguments)?.startup.cluster)
}
