//! `pontoon cluster init`: writes the files of a cluster's first peer, and prints join tokens for the others.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_cluster::{Conversion, FoundingError};
use pontoon_config::node::Format;
use pontoon_config::value::Duration;
use pontoon_control::membership::admission::{TTL_MAX, USES_MAX, invite};
use pontoon_startup::Startup;
use serde_json::{Value, json};

use super::files::{Existing, Options, Place, address};
use super::section::{cluster_options, parse, with_cluster};
use super::starter::{self, PACKAGED, PACKAGED_0_3, RESOLVER};
use super::{docker, records};
use crate::cli::output;

const PORT: u16 = 7300;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Address at which the other peers reach this one; the port is 7300 by default
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: String,
    /// Give every site a Let's Encrypt certificate and a redirect to HTTPS, with this contact address
    #[arg(long)]
    email: Option<String>,
    /// Serve the containers with the label `traefik.enable=true`, from the Docker socket of every peer
    #[arg(long)]
    docker: bool,
    /// Serve /ready, /ping and /metrics on this port of the advertised address, without authentication, instead of on loopback
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    monitoring_port: Option<u16>,
    /// Print this many join tokens, each for one machine
    #[arg(long, value_name = "NUMBER", default_value_t = 2, value_parser = clap::value_parser!(u32).range(..=i64::from(USES_MAX)))]
    tokens: u32,
    /// How long the join tokens are valid
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    ttl: Duration,
    #[command(flatten)]
    records: records::RecordOptions,
    #[command(flatten)]
    options: Options,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let advertise = address(&arguments.advertise, PORT)?;
    let ttl = arguments
        .ttl
        .positive()
        .filter(|ttl| *ttl <= TTL_MAX)
        .context("--ttl must be from 1s to 168h")?;
    let place = arguments.options.place()?;
    let startup = place.existing.as_ref().map(|existing| &existing.startup);
    let mut cluster = startup.map(cluster_options).unwrap_or_default();
    let name = match cluster.get("name").and_then(Value::as_str) {
        Some(configured) if arguments.options.name.is_none() => configured.to_owned(),
        _ => arguments.options.name()?,
    };
    // A single node's data is encrypted with its secret.
    let secrets = match &place.single_node_secrets {
        Some(secrets) => secrets.clone(),
        None => vec![pontoon_cluster::new_secret()?],
    };
    let mut files = vec![(place.path("secret"), secrets.join("\n") + "\n")];
    let (path, mut text, format) = configuration(arguments, &place, &advertise)?;
    let adds_api =
        is_extensible(&text, format) && startup.is_none_or(|startup| startup.api.is_none());
    if adds_api {
        let (token, sha256) = pontoon_api::tokens::generate().context("no random numbers")?;
        files.push((place.path("tokens"), format!("admin admin sha256:{sha256}\n")));
        files.push((place.path("admin.token"), token + "\n"));
        // The operator's own configuration has no entry point that keeps the API on loopback.
        let is_on_port = unedited(&place).is_some();
        write!(text, "{}", api(&place.path("tokens"), is_on_port))?;
    }
    files.extend(arguments.records.configure(&place, &mut cluster)?);
    cluster.extend(place.cluster(&name, &advertise));
    // With `initialPeers` it would found another cluster whenever its data is lost.
    cluster.insert("join".to_owned(), json!([advertise]));
    files.push((path.clone(), with_cluster(&text, format, &cluster)?.0));
    let tokens = (0..arguments.tokens).map(|_| invite(&secrets, vec![advertise.clone()], ttl, 1));
    let tokens = tokens.collect::<Result<Vec<_>, _>>()?;
    place.write(&files)?;
    prepare_data(&place)?;
    if arguments.docker {
        output::line(
            "On each machine, Pontoon's user needs access to the Docker socket: `usermod -aG docker pontoon`.",
        );
    }
    print_next_steps(&place.start_command(&path), &tokens, arguments.ttl);
    if adds_api {
        let file = output::quoted(&place.path("admin.token").display().to_string());
        output::line(&format!("The token for changes in the dashboard is in {file}."));
    } else if startup
        .is_none_or(|startup| startup.api.as_ref().is_none_or(|api| api.writable != Some(true)))
    {
        output::line(
            "To change routes through the API, set `api.writable: true` before the start, and run `pontoon token create NAME` after it.",
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn prepare_data(place: &Place) -> anyhow::Result<()> {
    if place.single_node_secrets.is_some() {
        Conversion::Init.request(&place.data)?;
        output::line("The cluster keeps this node's routes and certificates.");
    }
    match pontoon_cluster::permit_founding(&place.data) {
        // A single node is a cluster of one already.
        Err(FoundingError::Member(_)) if place.single_node_secrets.is_some() => Ok(()),
        permitted => Ok(permitted?),
    }
}

/// The starter configuration to build on; `None` if the operator has written or edited the existing one.
fn unedited(place: &Place) -> Option<String> {
    match &place.existing {
        None => Some(starter::portable().to_owned()),
        // Its sites may rely on plain HTTP.
        Some(it) if it.text == PACKAGED_0_3 => Some(starter::without_https(PACKAGED)),
        Some(it) => starter::is_packaged(&it.text, email(&it.startup)).then(|| it.text.clone()),
    }
}

fn email(startup: &Startup) -> Option<&str> {
    Some(&startup.certificates_resolvers.get(RESOLVER)?.acme.as_ref()?.email)
}

/// Whether sections can be appended.
fn is_extensible(text: &str, format: Format) -> bool {
    format == Format::Yaml && !text.trim_start().starts_with('{')
}

/// The startup configuration, with all but the sections `api` and `cluster`.
fn configuration(
    arguments: &Arguments,
    place: &Place,
    advertise: &str,
) -> anyhow::Result<(PathBuf, String, Format)> {
    let existing = place.existing.as_ref();
    let path = existing.map_or_else(|| place.path("pontoon.yml"), |it| it.path.clone());
    let format = existing.map_or(Format::Yaml, |it| it.format);
    let secure = |text: String| match &arguments.email {
        Some(address) => with_email(text, format, address).with_context(|| {
            format!(
                "{} exists: add the certificate resolver there, in the place of --email",
                path.display()
            )
        }),
        None => Ok(text),
    };
    let text = match (unedited(place), existing) {
        (None, Some(own)) => secure(adapt(own, arguments)?)?,
        (starter, _) => extend(secure(starter.unwrap_or_default())?, arguments, advertise)?,
    };
    Ok((path, text, format))
}

/// Enables the starter's lines for HTTPS, or else only adds the resolver. `None` if neither is possible.
fn with_email(text: String, format: Format, address: &str) -> Option<String> {
    let startup = parse(&text, format).ok()?;
    if email(&startup) == Some(address) {
        return Some(text);
    }
    if !is_extensible(&text, format) || !startup.certificates_resolvers.is_empty() {
        return None;
    }
    let enabled = starter::with_https(&text, address);
    if parse(&enabled, format).is_ok_and(|it| email(&it) == Some(address)) {
        return Some(enabled);
    }
    output::line(&format!(
        "The entry points stay as they are, without a new redirect. For a certificate, give a router `tls: {{certResolver: {RESOLVER}}}`."
    ));
    Some(format!(
        "{text}\ncertificatesResolvers:\n  {RESOLVER}:\n    acme:\n      email: {}\n      tlsChallenge: {{}}\n",
        json!(address)
    ))
}

/// Prepares the operator's own configuration for several machines.
fn adapt(own: &Existing, arguments: &Arguments) -> anyhow::Result<String> {
    let path = own.path.display();
    ensure!(
        !arguments.docker || own.startup.providers.docker.is_some(),
        "{path} exists: add `providers.docker` there, in the place of --docker"
    );
    ensure!(
        arguments.monitoring_port.is_none(),
        "{path} exists: set `ping.entryPoint` and `metrics.prometheus.entryPoint` there, in the place of --monitoring-port"
    );
    let mut text = own.text.clone();
    if docker::needs_each_peer(&text, &own.startup) {
        let edited = docker::with_each_peer(&text, own.format);
        let verb = if edited.is_some() { "this sets" } else { "before the start, set" };
        output::line(&format!(
            "Each machine has its own Docker engine, so {verb} `providers.docker.runsOn: eachPeer`."
        ));
        text = edited.unwrap_or(text);
    }
    Ok(text)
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

const API_ENTRY_POINT: &str = r#"
entryPoints:
  # The API and the dashboard, for this machine only.
  traefik:
    address: "127.0.0.1:8080"
    http: {aliasHeadersStrategy: keep}
"#;

const DOCKER: &str = "\nproviders:\n  docker: {runsOn: eachPeer, exposedByDefault: false}\n";

/// Adds the loopback entry point, monitoring and Docker to the starter configuration.
fn extend(mut text: String, arguments: &Arguments, advertise: &str) -> anyhow::Result<String> {
    let mut entry_points = API_ENTRY_POINT.to_owned();
    if arguments.docker {
        let section = "\nproviders:\n";
        text =
            if text.contains(section) { text.replacen(section, DOCKER, 1) } else { text + DOCKER };
    }
    let mut options = "{}";
    if let Some(port) = arguments.monitoring_port {
        let (host, peer_port) = advertise.rsplit_once(':').unwrap_or_default();
        ensure!(
            ![80, 443].contains(&port) && peer_port.parse() != Ok(port),
            "--monitoring-port {port} is taken: choose another, such as 8080"
        );
        write!(entry_points, "  monitoring:\n    address: {}\n", json!(format!("{host}:{port}")))?;
        entry_points.push_str("    http: {aliasHeadersStrategy: keep}\n");
        // Routers without `entryPoints` must not be served there.
        text = starter::without_https(&text);
        if !text.contains("asDefault:") {
            text = text.replace("\n    address:", "\n    asDefault: true\n    address:");
        }
        options = "{entryPoint: monitoring}";
    }
    write!(text, "\nping: {options}\n\nmetrics:\n  prometheus: {options}\n")?;
    Ok(text.replacen("\nentryPoints:\n", &entry_points, 1))
}

fn api(token_file: &Path, is_on_port: bool) -> String {
    let token_file = Value::from(token_file.display().to_string());
    format!("\napi:\n  insecure: {is_on_port}\n  writable: true\n  tokenFile: {token_file}\n")
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    /// What `init --email` makes of the `existing` configuration.
    fn initialize(existing: Option<&str>, flags: &[&str]) -> Startup {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pontoon.yml");
        if let Some(text) = existing {
            std::fs::write(&path, text).unwrap();
        }
        let place = format!("--dir={}", directory.path().display());
        let data = format!("--data-dir={}/data", directory.path().display());
        let words = [
            "init",
            "--advertise=10.0.0.1",
            "--name=a",
            "--email=a@example.com",
            place.as_str(),
            data.as_str(),
        ];
        let command = Arguments::augment_args(clap::Command::new("init"));
        let matches = command.try_get_matches_from(words.iter().chain(flags)).unwrap();
        assert_eq!(
            run(&Arguments::from_arg_matches(&matches).unwrap()).unwrap(),
            ExitCode::SUCCESS
        );
        parse(&std::fs::read_to_string(path).unwrap(), Format::Yaml).unwrap()
    }

    #[test]
    fn the_packaged_configuration_gets_all_that_a_new_one_has() {
        let enabled = starter::with_https(PACKAGED, "a@example.com");
        for existing in [None, Some(PACKAGED), Some(enabled.as_str()), Some(PACKAGED_0_3)] {
            let startup = initialize(existing, &[]);
            assert_eq!(startup.entry_points["traefik"].address, "127.0.0.1:8080");
            assert_eq!(startup.providers.file.is_some(), existing.is_some());
            assert!(startup.certificates_resolvers.contains_key("letsencrypt"));
            assert_eq!(json!(startup)["metrics"]["prometheus"]["entryPoint"], "traefik");
            assert!(startup.providers.docker.is_none());
            assert!(startup.ping.is_some() && startup.api.unwrap().insecure);
        }
    }

    #[test]
    fn the_monitoring_port_serves_neither_the_api_nor_sites() {
        for (existing, default) in
            [(None, "websecure"), (Some(PACKAGED), "websecure"), (Some(PACKAGED_0_3), "web")]
        {
            let startup = initialize(existing, &["--monitoring-port=8080"]);
            assert_eq!(startup.entry_points["monitoring"].address, "10.0.0.1:8080");
            assert_eq!(startup.entry_points["traefik"].address, "127.0.0.1:8080");
            for (name, entry_point) in &startup.entry_points {
                assert_eq!(entry_point.as_default, name.starts_with(default), "{name}");
            }
            assert_eq!(json!(startup)["metrics"]["prometheus"]["entryPoint"], "monitoring");
            assert_eq!(startup.ping.unwrap().entry_point, "monitoring");
        }
    }

    #[test]
    fn a_local_docker_socket_is_watched_by_each_peer() {
        let own = "providers:\n  docker:\n    exposedByDefault: false\n";
        for (existing, flag) in
            [(None, "--docker"), (Some(PACKAGED), "--docker"), (Some(own), "--tokens=1")]
        {
            let docker = json!(initialize(existing, &[flag]).providers.docker);
            assert_eq!(
                [&docker["runsOn"], &docker["exposedByDefault"]],
                [&json!("eachPeer"), &json!(false)]
            );
        }
    }

    #[test]
    fn an_edited_configuration_gets_a_resolver_but_no_port() {
        let startup = initialize(Some(&PACKAGED.replace("INFO", "WARN")), &[]);
        assert!(startup.certificates_resolvers.contains_key("letsencrypt"));
        assert!(!startup.entry_points.contains_key("traefik"));
    }
}
