//! Without a command: runs the proxy.
//!
//! Differs: who starts it at a terminal is told what it serves. Without any configuration it says there what it has looked
//! for, and ends; Traefik, and it as well where it is a service, then listens on port 80 of all addresses. With nothing but
//! misspelt variables a service ends, too.

use std::io::{self, IsTerminal as _, stdin, stdout};
use std::path::Path;
use std::process::ExitCode;

use pontoon_compile::Compiled;
use pontoon_startup::{Inputs, Loaded, Origin, directories, load};

use super::output;
use crate::app::handover::Inherited;
use crate::app::{self, Start, Started};

/// Objects with mistakes that are named.
const NAMED_MAX: usize = 5;

/// Runs until it is told to end.
pub(super) fn run(arguments: &[String]) -> anyhow::Result<ExitCode> {
    let inherited = Inherited::receive()?;
    let loaded = match inherited.as_ref().and_then(Inherited::fallback) {
        Some(running) => running?,
        None => super::load(arguments)?,
    };
    let by_hand = stdout().is_terminal();
    // A container's only process may have a terminal and is a service all the same.
    let is_service = !by_hand || !stdin().is_terminal() || std::process::id() == 1;
    // Whoever has misspelt all of their variables did not mean port 80 of all addresses.
    let is_misspelt = loaded.warnings.iter().any(|warning| warning.hint.is_some());
    if (!is_service || is_misspelt) && says_nothing(&loaded) {
        loaded.warning_lines().iter().for_each(|warning| output::error(warning));
        output::line(&nothing_found(&super::environment()));
        return Ok(ExitCode::FAILURE);
    }
    let origin = loaded.origin.clone();
    let started = |started: &Started<'_>| {
        if by_hand {
            for line in told(started, &origin) {
                output::line(&line);
            }
        }
    };
    app::run(Start {
        loaded,
        inherited,
        arguments: Some(arguments),
        routes: None,
        started: &started,
    })?;
    Ok(ExitCode::SUCCESS)
}

/// True where all is as it is without files, flags and variables. Variables may be there, for tests or of other names.
fn says_nothing(loaded: &Loaded) -> bool {
    let read = |_: &Path| Err(io::Error::from(io::ErrorKind::NotFound));
    let nothing = load(&Inputs { arguments: &[], environment: &[], read: &read });
    !matches!(loaded.origin, Origin::File(_) | Origin::Flags)
        && nothing.is_ok_and(|nothing| nothing.startup == loaded.startup)
}

/// What was looked for, and what to type instead.
fn nothing_found(environment: &[(String, String)]) -> String {
    let directories = directories(environment);
    let directories: Vec<String> =
        directories.iter().map(|one| one.display().to_string()).collect();
    let directories = directories.join("\n  ");
    format!(
        "No configuration: no flags, no known TRAEFIK_ variables, and no file named pontoon or traefik with
.toml, .yaml or .yml in these directories:
  {directories}

Try one of these:
  pontoon proxy shop.localhost localhost:3000    proxy one host to one server, without a file
  pontoon proxy --print shop.localhost localhost:3000 > pontoon.yml
                                                 write that as a file, which `pontoon` then finds here
  pontoon --configFile=FILE                      use another file, including Traefik's
  pontoon demo                                   run a local demo with three peers"
    )
}

/// What is served, in lines.
fn told(started: &Started<'_>, origin: &Origin) -> Vec<String> {
    let mut lines = vec![format!("Pontoon {}, configured by {origin}", env!("CARGO_PKG_VERSION"))];
    let row = |what: &str, text: &str| format!("  {what:<12}{text}");
    for (name, address) in started.addresses {
        lines.push(row(name, address));
    }
    if let Some(dashboard) = dashboard(started) {
        lines.push(row("dashboard", &dashboard));
    }
    let providers = started.startup.providers.names().join(", ").to_lowercase();
    let none = "none: no provider is configured; `providers.file` reads routers from a file";
    let has_api = started.startup.api.as_ref().is_some_and(|api| api.writable == Some(true));
    match (providers.is_empty(), has_api) {
        (false, _) => lines.push(row("routes from", &providers)),
        (true, true) => lines.push(row("routes from", "the API")),
        (true, false) => lines.push(row("routes from", none)),
    }
    lines.extend(faults(started.compiled));
    lines
}

/// Where the dashboard is, by its link or by the rule of its router.
fn dashboard(started: &Started<'_>) -> Option<String> {
    let api = started.startup.api.as_ref().filter(|api| api.dashboard)?;
    if api.insecure {
        let (_, address) = started.addresses.iter().find(|(name, _)| name == "traefik")?;
        let path = api.base_path.trim_end_matches('/');
        return Some(format!("http://{}{path}/dashboard/", reachable(address)));
    }
    let routers = &started.compiled.report.routers;
    let own = routers.iter().find(|(_, router)| &*router.options.service == "api@internal");
    Some(match own {
        Some((name, router)) => {
            format!("served by the router {name}: {}", router.options.rule)
        }
        None => "not exposed: `api.insecure`, or a router to `api@internal`, opens it".to_owned(),
    })
}

/// An address that a browser on this machine can open.
fn reachable(address: &str) -> String {
    let port = address.rsplit_once(':').map_or("", |(_, port)| port);
    match address.strip_suffix(port) {
        Some("0.0.0.0:" | "[::]:") => format!("localhost:{port}"),
        _ => address.to_owned(),
    }
}

/// Objects that do not work as they are written.
fn faults(compiled: &Compiled) -> Vec<String> {
    let report = &compiled.report;
    let routers = report.faulty.iter().map(|(name, router)| {
        let errors: Vec<&str> = router.errors.iter().map(|error| &**error).collect();
        format!("router {name}: {}", errors.join("; "))
    });
    let mut lines: Vec<String> = routers.chain(report.problems.iter().cloned()).collect();
    let more = lines.len().saturating_sub(NAMED_MAX);
    lines.truncate(NAMED_MAX);
    let mut lines: Vec<String> =
        lines.iter().map(|line| format!("  wrong       {}", output::plain(line))).collect();
    if more > 0 {
        lines.push(format!("  and {more} more: `pontoon check` lists them"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::reachable;

    #[test]
    fn an_address_of_all_is_reached_by_name() {
        assert_eq!(reachable("0.0.0.0:80"), "localhost:80");
        assert_eq!(reachable("[::]:8080"), "localhost:8080");
        assert_eq!(reachable("10.0.0.1:80"), "10.0.0.1:80");
    }
}
