//! `pontoon cluster init`: writes the files of a cluster's first peer, and prints join tokens for the others.
//!
//! It extends the machine's startup configuration, or else the *starter*, which is the package's default configuration.
//! It starts nothing: the operator does that with the printed command.
//!
//! A *single node* is a proxy that has a data directory, but no other peers. It keeps its data when this command makes
//! it the first peer of a cluster.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use pontoon_cluster::{Conversion, FoundingError};
use pontoon_config::node::Format;
use pontoon_config::value::Duration;
use pontoon_control::membership::admission::{Need, Requirements, TTL_MAX, USES_MAX, invite};
use pontoon_startup::Startup;
use serde_json::{Value, json};

use super::draft::ConfigDraft;
use super::files::{PeerLayout, SetupFlags, parse_advertise_address};
use super::section::{cluster_options, with_cluster, without_yaml_section};
use super::starter::{self, DASHBOARD_PORT, ROUTE_DIRECTORY};
use super::{additions, obstacles, records, search};
use crate::cli::output;

/// The port for traffic between peers, unless `--advertise` has another.
const DEFAULT_PEER_PORT: u16 = 7300;
/// Each join token lets one further machine fetch the cluster's secret and configuration, with `pontoon join`.
const USES_PER_TOKEN: u32 = 1;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Address at which the other peers reach this one; the port is 7300 by default
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: String,
    /// Startup configuration to extend; default: the one that a start reads, or the one in --dir
    #[arg(long = "configFile", value_name = "FILE")]
    config_file: Option<PathBuf>,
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
    options: SetupFlags,
}

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let advertise = parse_advertise_address(&arguments.advertise, DEFAULT_PEER_PORT)?;
    let ttl = arguments
        .ttl
        .positive()
        .filter(|ttl| *ttl <= TTL_MAX)
        .context("--ttl must be from 1s to 168h")?;
    let layout = arguments.options.layout_to_extend(arguments.config_file.as_deref())?;

    // A single node already has a section `cluster`. Keep its options, and also its name unless `--name` is given.
    let startup = layout.existing.as_ref().map(|existing| &existing.startup);
    let mut cluster = startup.map_or_default(cluster_options);
    let name = match cluster.get("name").and_then(Value::as_str) {
        Some(configured) if arguments.options.name.is_none() => configured.to_owned(),
        _ => arguments.options.name()?,
    };

    // A single node's data is encrypted with the node's secret, so the cluster has to keep that secret.
    let secrets = match &layout.single_node_secrets {
        Some(secrets) => secrets.clone(),
        None => vec![pontoon_cluster::new_secret()?],
    };
    let mut files = vec![(layout.path("secret"), secrets.join("\n") + "\n")];
    let path = match &layout.existing {
        Some(existing) => existing.path.clone(),
        None => layout.path("pontoon.yml"),
    };
    if let Some(existing) = &layout.existing {
        output::line(&format!("Extending {}, which keeps its sites.", existing.path.display()));
    } else {
        search::note_other_file(&path);
    }

    let requirements = site_requirements(&layout, &name)?;
    let draft = build_configuration(arguments, &layout, &advertise, &requirements)
        .with_context(|| format!("extending {}", path.display()))?;

    // If `api.tokenFile` has just been added to the configuration, generate a first admin token for that file.
    let adds_token = has_token_file(&draft.startup) && !startup.is_some_and(has_token_file);
    if adds_token {
        let (token, sha256) = pontoon_api::tokens::generate().context("no random numbers")?;
        // The proxy reads `tokens`, which has the token's name, role and hash. `admin.token` is for the operator.
        files.push((layout.path("tokens"), format!("admin admin sha256:{sha256}\n")));
        files.push((layout.path("admin.token"), token + "\n"));
    }

    // Complete the section `cluster`. The flags for DNS records add options to it, and may add a credentials file.
    files.extend(arguments.records.configure(&layout, &mut cluster)?);
    cluster.extend(layout.own_cluster_options(&name, &advertise));

    // The peer gets the option `join`, with its own address. The alternative, `initialPeers`, would make it found
    // another cluster whenever its data is lost. `mark_data_directory` permits it to found the cluster this one time.
    cluster.insert("join".to_owned(), json!([advertise]));
    let (text, _) = with_cluster(&draft.text, draft.format, &cluster)?;
    files.push((path.clone(), text));

    let tokens = (0..arguments.tokens)
        .map(|_| invite(&secrets, vec![advertise.clone()], ttl, USES_PER_TOKEN));
    let tokens = tokens.collect::<Result<Vec<_>, _>>()?;

    // Nothing has been changed so far. Write the files, and tell the operator what to do next.
    if layout.existing.is_none() && layout.is_system() {
        layout.create_directory(Path::new(ROUTE_DIRECTORY))?;
    }
    layout.write(&files)?;
    mark_data_directory(&layout)?;
    if arguments.docker {
        output::line(
            "On each machine, Pontoon's user needs access to the Docker socket: `usermod -aG docker pontoon`.",
        );
    }
    obstacles::print_local_servers(&requirements);
    let start_command = layout.start_command(&path, layout.working_directory.as_deref());
    print_next_steps(&start_command, &tokens, arguments.ttl);
    print_dashboard_access(&draft, adds_token.then(|| layout.path("admin.token")).as_deref());
    Ok(ExitCode::SUCCESS)
}

fn has_token_file(startup: &Startup) -> bool {
    startup.api.as_ref().is_some_and(|api| !api.token_file.is_empty())
}

/// Lists what the sites in the existing route files need on each machine, such as local servers and directories.
fn site_requirements(layout: &PeerLayout, name: &str) -> anyhow::Result<Requirements> {
    let Some(existing) = &layout.existing else { return Ok(Requirements::default()) };

    // Relative paths in the configuration must mean what they mean to the running proxy. Changing the directory is
    // safe, because all paths of `layout` are absolute.
    if let Some(working_directory) = &layout.working_directory {
        std::env::set_current_dir(working_directory)
            .with_context(|| format!("entering {}", working_directory.display()))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let requirements = obstacles::route_file_requirements(&existing.path, name, &runtime);
    // A slow name lookup must not delay the command.
    runtime.shutdown_background();
    Ok(requirements)
}

/// Marks the data directory, so that the next start founds the cluster or converts the single node's data. Without
/// that marker, a peer with the option `join` never creates a cluster.
fn mark_data_directory(layout: &PeerLayout) -> anyhow::Result<()> {
    if layout.single_node_secrets.is_some() {
        Conversion::Init.request(&layout.data_dir)?;
        output::line("The cluster keeps this node's routes and certificates.");
    }
    match pontoon_cluster::permit_founding(&layout.data_dir) {
        // A single node is already the only member of a cluster, so it needs no permission to found one.
        Err(FoundingError::Member(_)) if layout.single_node_secrets.is_some() => Ok(()),
        permitted => Ok(permitted?),
    }
}

/// Returns the existing startup configuration, or the starter, with everything that a peer needs except the section
/// `cluster`.
fn build_configuration(
    arguments: &Arguments,
    layout: &PeerLayout,
    advertise: &str,
    requirements: &Requirements,
) -> anyhow::Result<ConfigDraft> {
    let (host, peer_port) = advertise.rsplit_once(':').unwrap_or_default();
    let peer_port: u16 = peer_port.parse()?;

    // The dashboard must take neither the port of a local server nor the peer port.
    let servers = requirements.all.iter().filter_map(|requirement| match &requirement.need {
        Need::Server(server) => Some(server.port),
        _ => None,
    });
    let reserved: Vec<u16> = servers.chain([peer_port]).collect();

    let mut draft = match &layout.existing {
        Some(existing) => ConfigDraft::new(&existing.text, existing.format)?,
        None => ConfigDraft::new(&starter_configuration(layout, &reserved), Format::Yaml)?,
    };
    if let Some(email) = &arguments.email {
        additions::add_https(&mut draft, email)?;
    }
    additions::add_docker(&mut draft, arguments.docker)?;
    add_if_possible(&mut draft, "the dashboard's port", |draft| {
        additions::add_api_entry_point(draft, &reserved)
    });
    if let Some(port) = arguments.monitoring_port {
        ensure!(
            port != peer_port,
            "--monitoring-port {port} is taken: choose another, such as 8082"
        );
        additions::add_monitoring_port(&mut draft, &format!("{host}:{port}"), port)?;
    }
    add_if_possible(&mut draft, "monitoring", additions::add_loopback_monitoring);
    add_if_possible(&mut draft, "the API", |draft| {
        additions::make_api_writable(draft, &layout.path("tokens"))
    });
    Ok(draft)
}

/// The starter configuration for a machine that has none.
fn starter_configuration(layout: &PeerLayout, reserved_ports: &[u16]) -> String {
    let text = starter::with_dashboard_port(starter::free_dashboard_port(reserved_ports));

    // The starter reads route files from `/etc/pontoon/dynamic`, and `pontoon join` copies that path to every machine.
    // The path suits only an installation in `/etc/pontoon`, so any other installation gets no file provider.
    if layout.is_system() { text } else { without_yaml_section(&text, "providers") }
}

/// Applies an addition that no flag has requested. If it fails, `draft` stays unchanged, and a note names the
/// `subject`.
fn add_if_possible(
    draft: &mut ConfigDraft,
    subject: &str,
    add: impl FnOnce(&mut ConfigDraft) -> anyhow::Result<()>,
) {
    let mut extended = draft.clone();
    match add(&mut extended) {
        Ok(()) => *draft = extended,
        Err(error) => output::note(&format!("note: left out {subject}: {error}")),
    }
}

/// `pontoon cluster found`: permits this peer to found a new cluster at its next start.
pub(crate) fn permit_founding(config_file: Option<&Path>) -> anyhow::Result<ExitCode> {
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

/// Prints how to reach the dashboard and make changes. `token_file` is the file with the admin token, if one has just
/// been generated.
fn print_dashboard_access(draft: &ConfigDraft, token_file: Option<&Path>) {
    let api = draft.startup.api.as_ref();
    // With `api.insecure`, the dashboard needs no router. Its address is printed only if the port is not the default.
    let is_insecure = api.is_some_and(|api| api.insecure);
    match (is_insecure, additions::api_loopback_address(draft)) {
        (true, Some(address)) if !address.ends_with(&format!(":{DASHBOARD_PORT}")) => {
            output::line(&format!("The dashboard is at http://{address}/dashboard/."));
        }
        (true, _) => {}
        (false, _) => output::line(
            "The dashboard needs a router to `api@internal`, or `api.insecure: true` with the entry point `traefik` on loopback.",
        ),
    }
    if let Some(file) = token_file {
        let file = output::quoted(&file.display().to_string());
        output::line(&format!("The token for changes in the dashboard is in {file}."));
    } else if api.is_none_or(|api| api.writable != Some(true)) {
        output::line(
            "To change routes through the API, set `api.writable: true` before the start, and run `pontoon token create NAME` after it.",
        );
    }
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::super::section::parse;
    use super::starter::PACKAGED;
    use super::*;

    /// Upgrades leave the starter of an earlier release in place.
    const PACKAGED_0_3: &str = include_str!("../../../tests/fixtures/starter/0.3.0.yml");
    const PACKAGED_0_4: &str = include_str!("../../../tests/fixtures/starter/0.4.0.yml");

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
    fn each_starter_gets_all_that_a_new_one_has_whether_or_not_it_is_edited() {
        let enabled = starter::with_https(PACKAGED, "a@example.com");
        let starters = [PACKAGED, &enabled, PACKAGED_0_4, PACKAGED_0_3];
        let edited = starters.map(|text| format!("{text}accessLog: {{}}\n").replace('\n', "\r\n"));
        let all = starters.into_iter().chain(edited.iter().map(String::as_str));
        for existing in all.map(Some).chain([None]) {
            let startup = initialize(existing, &[]);
            assert!(startup.entry_points["traefik"].address.starts_with("127.0.0.1:"));
            assert_eq!(startup.providers.file.is_some(), existing.is_some());
            let acme = startup.certificates_resolvers["letsencrypt"].acme.as_ref().unwrap();
            assert_eq!(acme.key_type, "EC256");
            assert_eq!(acme.http_challenge.as_ref().unwrap().entry_point, "web");
            assert!(acme.tls_challenge.is_some());
            assert_eq!(json!(startup)["metrics"]["prometheus"]["entryPoint"], "traefik");
            assert!(startup.providers.docker.is_none() && startup.ping.is_some());
            let api = startup.api.unwrap();
            assert!(api.insecure && api.writable == Some(true) && !api.token_file.is_empty());
        }
    }

    #[test]
    fn the_monitoring_port_serves_neither_the_api_nor_sites() {
        for (existing, default) in
            [(None, "websecure"), (Some(PACKAGED), "websecure"), (Some(PACKAGED_0_3), "web")]
        {
            let startup = initialize(existing, &["--monitoring-port=8080"]);
            assert_eq!(startup.entry_points["monitoring"].address, "10.0.0.1:8080");
            assert!(startup.entry_points["traefik"].address.starts_with("127.0.0.1:"));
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
            assert_eq!(docker["localFirst"] == true, flag == "--docker");
        }
    }

    #[test]
    fn a_chosen_docker_mode_and_a_remote_engine_stay() {
        for docker in ["{runsOn: leader}", "{endpoint: 'tcp://10.0.0.9:2376'}"] {
            let text = format!("providers: {{docker: {docker}}}");
            let before = parse(&text, Format::Yaml).unwrap();
            assert_eq!(initialize(Some(&text), &[]).providers, before.providers);
        }
    }

    #[test]
    fn the_default_entry_point_stays() {
        let startup = initialize(Some("log: {level: WARN}"), &[]);
        assert_eq!(startup.entry_points["http"].address, ":80");
    }

    #[test]
    fn nothing_is_exposed_on_a_public_port() {
        for existing in ["ping: {}", "entryPoints: {traefik: {address: ':8080'}}"] {
            let startup = initialize(Some(existing), &[]);
            assert_eq!(startup.entry_points["traefik"].address, ":8080");
            assert!(startup.metrics.is_none() && !startup.api.unwrap().insecure);
        }
        for api in ["{insecure: true}", "{}", "{writable: false}"] {
            let text = format!("api: {api}");
            assert_eq!(initialize(Some(&text), &[]).api, parse(&text, Format::Yaml).unwrap().api);
        }
    }
}
