//! `pontoon cluster init`: writes the files of a cluster's first peer, and prints join tokens for the others.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_config::node::Format;
use pontoon_config::value::Duration;
use pontoon_control::membership::admission::{TTL_MAX, USES_MAX, invite};
use serde_json::{Value, json};

use super::files::{Options, address};
use super::section::with_cluster;
use crate::cli::output;

const PORT: u16 = 7300;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Address at which the other peers reach this one; the port is 7300 by default
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: String,
    /// Add the certificate resolver `letsencrypt`, with this contact address
    #[arg(long)]
    email: Option<String>,
    /// Print this many join tokens, each for one machine
    #[arg(long, value_name = "NUMBER", default_value_t = 2, value_parser = clap::value_parser!(u32).range(..=i64::from(USES_MAX)))]
    tokens: u32,
    /// How long the join tokens are valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    ttl: Duration,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let (advertise, name) = (address(&arguments.advertise, PORT)?, arguments.options.name()?);
    let ttl = arguments
        .ttl
        .positive()
        .filter(|ttl| *ttl <= TTL_MAX)
        .context("--ttl must be from 1s to 168h")?;
    let place = arguments.options.place()?;
    let secrets = [pontoon_cluster::new_secret()?];
    let mut files = vec![(place.path("secret"), format!("{}\n", secrets.concat()))];
    let (path, mut text, format) = match &place.existing {
        Some(it) if it.text == PACKAGED => (it.path.clone(), with_api_port(PACKAGED), it.format),
        Some(it) => (it.path.clone(), it.text.clone(), it.format),
        None => (place.path("pontoon.yml"), with_api_port(ENTRY_POINTS), Format::Yaml),
    };
    let startup = place.existing.as_ref().map(|existing| &existing.startup);
    let is_extensible = format == Format::Yaml && !text.trim_start().starts_with('{');
    let adds_api = is_extensible && startup.is_none_or(|startup| startup.api.is_none());
    if adds_api {
        let (token, sha256) = pontoon_api::tokens::generate().context("no random numbers")?;
        files.push((place.path("tokens"), format!("admin admin sha256:{sha256}\n")));
        files.push((place.path("admin.token"), token + "\n"));
        // The operator's own configuration has no entry point that keeps the API on loopback.
        let is_on_port = place.existing.as_ref().is_none_or(|it| it.text == PACKAGED);
        write!(text, "{}", api(&place.path("tokens"), is_on_port))?;
    }
    if let Some(email) = &arguments.email {
        ensure!(
            is_extensible && startup.is_none_or(|it| it.certificates_resolvers.is_empty()),
            "{} exists: add the certificate resolver there, in the place of --email",
            path.display()
        );
        write!(
            text,
            "\ncertificatesResolvers:\n  letsencrypt:\n    acme:\n      email: {}\n      tlsChallenge: {{}}\n",
            json!(email)
        )?;
    }
    let mut cluster = place.cluster(&name, &advertise);
    // With `initialPeers` it would found another cluster whenever its data is lost.
    cluster.insert("join".to_owned(), json!([advertise]));
    files.push((path.clone(), with_cluster(&text, format, &cluster)?.0));
    let tokens = (0..arguments.tokens).map(|_| invite(&secrets, vec![advertise.clone()], ttl, 1));
    let tokens = tokens.collect::<Result<Vec<_>, _>>()?;
    place.write(&files)?;
    pontoon_cluster::permit_founding(&place.data)?;
    print_next_steps(&place.start_command(&path), &tokens, arguments.ttl);
    if adds_api {
        let file = output::quoted(&place.path("admin.token").display().to_string());
        output::line(&format!(
            "Commands that change the configuration need `--token-file {file}`."
        ));
    } else if startup.is_none_or(|startup| startup.api.as_ref().is_none_or(|api| !api.writable)) {
        output::line(
            "To change routes through the API, set `api.writable: true` before the start, and run `pontoon token create NAME` after it.",
        );
    }
    Ok(ExitCode::SUCCESS)
}

/// `pontoon cluster found`
pub(crate) fn found(config_file: Option<&Path>) -> anyhow::Result<ExitCode> {
    let missing = "no startup configuration with `cluster` was found: use --configFile, or `pontoon cluster init`";
    let cluster = crate::cli::secret::cluster_options(config_file)?.context(missing)?;
    pontoon_cluster::permit_founding(Path::new(&cluster.data_dir))?;
    output::line(
        "This peer founds a new cluster as soon as it runs, unless it finds a member of its former one. Do this on no other peer.",
    );
    Ok(ExitCode::SUCCESS)
}

fn print_next_steps(start_command: &str, tokens: &[String], ttl: Duration) {
    output::line(&format!("\nStart this peer:\n  {start_command}"));
    if !tokens.is_empty() {
        output::line(&format!(
            "\nThen run one of these on each further machine. Each works once, within {ttl}:"
        ));
        for token in tokens {
            output::line(&format!("  pontoon join {token}"));
        }
    }
    output::line("\n`pontoon cluster token` prints another join token.");
}

/// The configuration that the Debian package installs.
const PACKAGED: &str = include_str!("../../../deploy/package.d/pontoon.yml");

const ENTRY_POINTS: &str = r#"# The startup configuration. `pontoon check` validates it; a change needs a restart.
entryPoints:
  web:
    address: ":80"
  websecure:
    address: ":443"
"#;

const API_ENTRY_POINT: &str = r#"
entryPoints:
  # The API, the dashboard and /ping, for this machine only.
  traefik:
    address: "127.0.0.1:8080"
"#;

/// Adds the loopback entry point and `ping` to [`ENTRY_POINTS`] or [`PACKAGED`].
fn with_api_port(text: &str) -> String {
    text.replacen("\nentryPoints:\n", API_ENTRY_POINT, 1) + "\nping: {}\n"
}

fn api(token_file: &Path, is_on_port: bool) -> String {
    let token_file = Value::from(token_file.display().to_string());
    format!("\napi:\n  insecure: {is_on_port}\n  writable: true\n  tokenFile: {token_file}\n")
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;
    use pontoon_startup::Startup;

    use super::*;
    use crate::cli::setup::section::parse;

    /// What `init --email` makes of the `existing` configuration.
    fn initialize(existing: Option<&str>) -> Startup {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pontoon.yml");
        if let Some(text) = existing {
            std::fs::write(&path, text).unwrap();
        }
        let place = format!("--dir={}", directory.path().display());
        let words =
            ["init", "--advertise=10.0.0.1", "--name=a", "--email=a@example.com", place.as_str()];
        let command = Arguments::augment_args(clap::Command::new("init"));
        let matches = command.try_get_matches_from(words).unwrap();
        assert_eq!(
            run(&Arguments::from_arg_matches(&matches).unwrap()).unwrap(),
            ExitCode::SUCCESS
        );
        parse(&std::fs::read_to_string(path).unwrap(), Format::Yaml).unwrap()
    }

    #[test]
    fn the_packaged_configuration_gets_all_that_a_new_one_has() {
        for existing in [None, Some(PACKAGED)] {
            let startup = initialize(existing);
            assert_eq!(startup.entry_points["traefik"].address, "127.0.0.1:8080");
            assert_eq!(startup.providers.file.is_some(), existing.is_some());
            assert!(startup.certificates_resolvers.contains_key("letsencrypt"));
            assert!(startup.ping.is_some() && startup.api.unwrap().insecure);
        }
    }

    #[test]
    fn an_edited_configuration_gets_a_resolver_but_no_port() {
        let startup = initialize(Some(&PACKAGED.replace("INFO", "WARN")));
        assert!(startup.certificates_resolvers.contains_key("letsencrypt"));
        assert!(!startup.entry_points.contains_key("traefik"));
    }
}
