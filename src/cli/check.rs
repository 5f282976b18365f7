//! `pontoon check`: reads and compiles the configuration as the proxy does at its start, without running anything,
//! and reports the errors and warnings with their files and lines.
//!
//! `installation` loads all sources, through `compose` and `container` for a Compose project. `startup` and `rehearsal`
//! check the startup configuration, and `objects` the dynamic one. `findings` prints the result.
//!
//! The startup configuration (entry points, providers) is optional, because users may check route files alone.

mod compose;
mod container;
mod findings;
mod input;
mod installation;
mod objects;
mod rehearsal;
mod source_positions;
mod startup;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use pontoon_compile::Sources;
use pontoon_config::node::Document;
use pontoon_plan::split_local_address;
use pontoon_startup::{Inputs, Loaded, Startup, is_switch, load, not_built};

use super::output;
use crate::app;
use findings::{Finding, Findings, add_unique};

pub(super) use installation::Installation;

use source_positions::finding_at_option;

const EXAMPLES: &str = "\
Examples:
  pontoon check compose.yml
  pontoon check traefik.yml dynamic/
  pontoon check --entryPoints.web.address=:80 --providers.file.directory=dynamic";

#[derive(Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// Compose files, and files or directories with startup or dynamic configuration; `-` is standard input. Default: what a start
    /// reads, or else the Compose file in this directory
    files: Vec<PathBuf>,
    /// The proxy's startup flags; the `--` before them is optional
    #[arg(last = true)]
    flags: Vec<String>,
    /// The Compose service that is the proxy. Default: the one with Traefik's or Pontoon's image
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Read the variables of Compose files from this file instead of `.env`; can be repeated
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Exit with code 2 if there are warnings
    #[arg(long)]
    strict: bool,
    /// Print JSON: the findings, routers and guards, each with file and line
    #[arg(long)]
    json: bool,
}

/// Moves the proxy's startup flags behind a `--`, so that users can mix them freely with the command's own arguments.
pub(super) fn separate_flags(arguments: Vec<String>) -> Vec<String> {
    let command = Arguments::augment_args(clap::Command::new("check"));
    // The command's own arguments are file names, `-` (whose name is empty), the help flags, and its long options.
    let is_for_check = |argument: &str| {
        let name = argument.trim_start_matches('-').split('=').next().unwrap_or_default();
        !argument.starts_with('-')
            || ["", "h", "help"].contains(&name)
            || command.get_arguments().any(|known| known.get_long() == Some(name))
    };

    let mut check_arguments = Vec::new();
    let mut startup_flags = vec!["--".to_owned()];
    let mut rest = arguments.into_iter().filter(|argument| argument != "--").peekable();
    while let Some(argument) = rest.next() {
        if is_for_check(&argument) {
            check_arguments.push(argument);
        } else {
            // A startup flag takes the next argument as its value, unless it has an `=` or needs no value (a switch,
            // such as `--api.insecure`).
            let value = rest.next_if(|next| {
                !next.starts_with("--") && !argument.contains('=') && !is_switch(&argument)
            });
            startup_flags.extend(std::iter::once(argument).chain(value));
        }
    }
    [check_arguments, startup_flags].concat()
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let mut installation = Installation::from_arguments(arguments);
    let mut findings = std::mem::take(&mut installation.findings);
    check_all(&installation, &mut findings);
    let Installation { loaded_startup, compose, paths, .. } = installation;

    // Look for ACME storage files with unsafe permissions only after `check_all`. For a Compose project, `check_all`
    // reports every file that was looked up in the proxy's container and was missing. A storage file must not be
    // reported that way, because it need not exist before the first start.
    let storages =
        loaded_startup.iter().flat_map(|loaded| startup::storage_permission_notes(&loaded.startup));
    findings.notes.extend(storages.map(Finding::unplaced));

    if arguments.json {
        output::line(&format!("{:#}", findings.to_json(paths.len())));
    } else {
        let routers = &findings.routers;
        if compose.is_some() && !routers.is_empty() {
            findings.print_routers();
        }
        findings.print();

        // The startup file may hold dynamic configuration that no provider reads. Its routers are checked like all
        // others, so the count would wrongly include them. In that case the count is not printed.
        let has_unread_objects =
            loaded_startup.as_ref().is_some_and(|loaded| !loaded.unserved.is_empty());
        if !routers.is_empty() && !has_unread_objects {
            let served = routers.iter().filter(|router| router.is_served).count();
            output::line(&format!(
                "{served} of {} would be served",
                output::plural(routers.len(), "router")
            ));
        }
        if loaded_startup.is_none() && findings.errors.is_empty() {
            output::line(
                "no startup configuration among the files: routers were not checked against entry points and \
                 certificate resolvers",
            );
        }
        let counts = [
            output::plural(paths.len(), "file"),
            output::plural(findings.errors.len(), "error"),
            output::plural(findings.warnings.len(), "warning"),
        ];
        output::line(&counts.join(", "));
    }

    if !findings.errors.is_empty() {
        ExitCode::FAILURE
    } else if arguments.strict && !findings.warnings.is_empty() {
        ExitCode::from(2)
    } else {
        ExitCode::SUCCESS
    }
}

/// Checks the loaded configuration by building what a start would build from it.
fn check_all(installation: &Installation, findings: &mut Findings) {
    let loaded = installation.loaded_startup.as_ref();
    let document = installation.startup_document.as_ref();
    if let Some(loaded) = loaded {
        check_startup(loaded, document, findings);
    }

    let sources = installation.dynamic.sources();
    let startup =
        loaded.map_or_else(|| placeholder_startup(&sources), |loaded| loaded.startup.clone());
    if installation.compose.is_some() {
        startup::downgrade_unused_plugin_errors(&startup, &sources, findings);
    }
    match app::settings(&startup, app::names_of_internal_services(&startup)) {
        Ok(settings) => {
            // Warn of lists of trusted proxies that restrict nothing, such as `0.0.0.0/0` in `forwardedHeaders`.
            let weak_options = settings.weak_entry_points().into_iter();
            findings
                .warnings
                .extend(weak_options.map(|(_, text)| finding_at_option(document, text)));
            objects::check(installation, sources, &settings, findings);
        }
        Err(error) => {
            findings.errors.push(finding_at_option(document, output::with_causes(&error)));
        }
    }

    // The remaining checks concern the proxy's container.
    let Some(compose) = &installation.compose else { return };
    if loaded.is_some() {
        findings.warnings.extend(
            compose
                .missing_credentials_and_sockets(&startup)
                .into_iter()
                .map(|text| finding_at_option(document, text)),
        );
        compose.warn_of_unread_labels(&startup, findings);
    }
    compose.report_image_differences(&startup, findings);
    if let Some(container) = &compose.container {
        if installation.start_would_fail {
            findings.notes.push(
                container
                    .location
                    .remark("labels are checked once the startup configuration can be loaded"),
            );
        }
        container.explain_missing_files(findings);
        // Point each finding at the Compose file or the mounted file, instead of a path or a flag in the container.
        findings.all_mut().for_each(|finding| container.relocate(finding));
    }
}

/// Adds the findings about the startup configuration: what a start would reject, and what it would run without.
fn check_startup(loaded: &Loaded, document: Option<&Document>, findings: &mut Findings) {
    let startup = &loaded.startup;
    let locate = |message| finding_at_option(document, message);

    // Errors. The first are for dynamic configuration in the startup file that no provider reads.
    add_unique(&mut findings.errors, loaded.unserved.iter().cloned());
    let (_, problems) = app::providers(startup);
    let mut errors: Vec<String> = problems.into_iter().map(|(_, error)| error).collect();
    errors.extend(app::startup_errors(startup));
    errors.extend(startup::port_conflicts(startup));
    errors.extend(startup::resolver_errors(startup));
    let dns_account = startup::check_dns_account(startup);
    errors.extend(dns_account.error);
    add_unique(&mut findings.errors, errors.into_iter().map(locate));

    // Warnings. A warning from the loader may already name its file. If it does not, look up its position.
    let load_warnings = loaded.warnings.iter().cloned();
    add_unique(
        &mut findings.warnings,
        load_warnings
            .map(|warning| if warning.file.is_empty() { locate(warning.message) } else { warning }),
    );
    let mut warnings = loaded.deprecated.clone();
    warnings.extend(startup::log_format_warnings(startup));
    warnings.extend(dns_account.warning);
    // Build the logs, metrics, tracing and entry points in a dry run, which adds what they log to `warnings`.
    if let Err(error) = rehearsal::build_in_dry_run(startup, &mut warnings) {
        findings.errors.push(locate(output::with_causes(&error)));
    }
    // Add the `rootCAs` files that cannot be read, and the options that are accepted but not implemented.
    warnings.extend(app::unread_authorities(startup));
    warnings.extend(not_built(startup).iter().map(|option| format!("not supported: {option}")));
    add_unique(&mut findings.warnings, warnings.into_iter().map(locate));
    #[cfg(feature = "adapters")]
    findings
        .notes
        .extend(pontoon_adapters::version_notes(&startup.settings()).into_iter().map(locate));
    findings.notes.extend(startup::unpublished_peer_note(startup).map(locate));
    findings.notes.extend(startup::egress_proxy_note().map(Finding::unplaced));
}

/// Makes up a startup configuration for files that have none: the defaults, with all internal services enabled, and
/// with every entry point that the routers name.
pub(super) fn placeholder_startup(sources: &Sources) -> Startup {
    const ALL_INTERNAL_SERVICES: &str =
        "{api: {dashboard: true}, ping: {}, metrics: {prometheus: {}}, providers: {rest: {}}}";
    // Load it through the normal loader, from a file that exists only in this closure.
    let read = |path: &Path| match path.to_str() {
        Some("all.yml") => Ok(ALL_INTERNAL_SERVICES.to_owned()),
        _ => Err(std::io::Error::from(std::io::ErrorKind::NotFound)),
    };
    let arguments = ["--configFile=all.yml".to_owned()];
    let inputs = Inputs { arguments: &arguments, environment: &[], read: &read };
    let mut startup = load(&inputs).map_or_default(|loaded| loaded.startup);

    // Add the entry points of the HTTP and TCP routers.
    let http = sources.values().flat_map(|source| source.routers.values());
    let http = http.flat_map(|router| &router.entry_points).map(ToString::to_string);
    let tcp = sources.values().flat_map(|source| source.tcp_routers.values());
    for name in http.chain(tcp.flat_map(|router| router.entry_points.clone())) {
        // A name such as `web@192.0.2.7` means the entry point `web` at one local address.
        let base_name = split_local_address(&name).map(|(base_name, _)| base_name.to_owned());
        startup.entry_points.entry(base_name.unwrap_or(name)).or_default();
    }

    // UDP routers need UDP entry points. A router that names none gets one called `udp`.
    let udp = sources.values().flat_map(|source| source.udp_routers.values());
    for router in udp {
        let fallback = router.entry_points.is_empty().then(|| "udp".to_owned());
        for name in router.entry_points.iter().cloned().chain(fallback) {
            let entry_point = startup.entry_points.entry(name).or_default();
            ":0/udp".clone_into(&mut entry_point.address);
        }
    }
    startup
}
