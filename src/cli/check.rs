//! `pontoon check`: decodes and compiles configuration files without starting anything.

mod findings;
mod input;
mod installation;
mod source_positions;
mod startup;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::Args;
use pontoon_compile::source::split;
use pontoon_compile::validation::judge;
use pontoon_compile::{Compiled, HINTS_MAX, Settings, Severity, Source, Sources, Status, compile};
use pontoon_config::decode::Error;
use pontoon_config::entry_key::entry_key;
use pontoon_config::node::Document;
use pontoon_config::reason::{Kind, Reason};
use pontoon_dynamic::Configuration;
use pontoon_plan::near_name;
use pontoon_startup::{Inputs, Loaded, Startup, load, not_built};

use super::output;
use crate::app;
use findings::{Findings, add};

pub(super) use installation::Installation;

use source_positions::{Files, at_option};

/// Objects with the same mistake that are named.
const NAMED_MAX: usize = 3;

#[derive(Args)]
pub(super) struct Arguments {
    /// Files or directories with startup or dynamic configuration, in any order; `-` is standard input. Default: the files read at
    /// startup
    files: Vec<PathBuf>,
    /// Exit with code 2 if there are warnings
    #[arg(long)]
    strict: bool,
    /// Print JSON: severity, file, line, column, message and hint of each finding
    #[arg(long)]
    json: bool,
}

pub(super) fn run(arguments: &Arguments) -> ExitCode {
    let Installation { loaded, document, files, mut findings, paths } =
        Installation::read(&arguments.files);
    if let Some(loaded) = &loaded {
        startup_findings(loaded, document.as_ref(), &mut findings);
    }
    let is_alone = loaded.is_none();
    let startup = loaded.map_or_else(|| standing_in(&files.configuration), |loaded| loaded.startup);
    match app::settings(&startup, app::names_of_internal_services(&startup)) {
        Ok(settings) => {
            let weak = settings.weak_entry_points().into_iter();
            findings.warnings.extend(weak.map(|(_, text)| at_option(document.as_ref(), text)));
            compiled(&settings, &files, is_alone, &mut findings);
        }
        Err(error) => {
            findings.errors.push(at_option(document.as_ref(), output::with_causes(&error)));
        }
    }
    if arguments.json {
        output::line(&format!("{:#}", findings.to_json(paths.len())));
    } else {
        findings.print();
        if is_alone && findings.errors.is_empty() {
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
    match (findings.errors.is_empty(), findings.warnings.is_empty()) {
        (false, _) => ExitCode::FAILURE,
        (true, false) if arguments.strict => ExitCode::from(2),
        _ => ExitCode::SUCCESS,
    }
}

/// What a start would refuse, or do without.
fn startup_findings(loaded: &Loaded, document: Option<&Document>, findings: &mut Findings) {
    let startup = &loaded.startup;
    let placed = |sentence| at_option(document, sentence);
    add(&mut findings.errors, loaded.unserved.iter().cloned());
    let (_, problems) = app::providers(startup);
    let mut errors: Vec<String> = problems.iter().map(ToString::to_string).collect();
    errors.extend(app::startup_errors(startup));
    errors.extend(startup::ports(startup));
    errors.extend(startup::resolvers(startup));
    add(&mut findings.errors, errors.into_iter().map(placed));
    let vain = loaded.warnings.iter().cloned();
    add(
        &mut findings.warnings,
        vain.map(|it| if it.file.is_empty() { placed(it.message) } else { it }),
    );
    let mut warnings = loaded.deprecated.clone();
    warnings.extend(startup::log_formats(startup));
    warnings.extend(app::unread_authorities(startup));
    warnings.extend(not_built(startup).iter().map(|it| format!("not supported: {it}")));
    add(&mut findings.warnings, warnings.into_iter().map(placed));
}

/// For files without startup configuration: the defaults, all internal services, and what routers name.
pub(super) fn standing_in(dynamic: &Configuration) -> Startup {
    const ALL: &str =
        "{api: {dashboard: true}, ping: {}, metrics: {prometheus: {}}, providers: {rest: {}}}";
    let read = |path: &Path| match path.to_str() {
        Some("all.yml") => Ok(ALL.to_owned()),
        _ => Err(std::io::Error::from(std::io::ErrorKind::NotFound)),
    };
    let arguments = ["--configFile=all.yml".to_owned()];
    let inputs = Inputs { arguments: &arguments, environment: &[], read: &read };
    let mut startup = load(&inputs).map(|loaded| loaded.startup).unwrap_or_default();
    let http = dynamic.http.iter().flat_map(|http| http.routers.values());
    let http = http.flat_map(|router| &router.entry_points).map(ToString::to_string);
    let tcp = dynamic.tcp.iter().flat_map(|tcp| tcp.routers.values());
    for name in http.chain(tcp.flat_map(|router| router.entry_points.clone())) {
        let whole = near_name(&name).map(|(whole, _)| whole.to_owned());
        startup.entry_points.entry(whole.unwrap_or(name)).or_default();
    }
    let udp = dynamic.udp.iter().flat_map(|udp| udp.routers.values());
    for router in udp {
        let unnamed = router.entry_points.is_empty().then(|| "udp".to_owned());
        for name in router.entry_points.iter().cloned().chain(unnamed) {
            let entry_point = startup.entry_points.entry(name).or_default();
            ":0/udp".clone_into(&mut entry_point.address);
        }
    }
    startup
}

/// Objects by what is wrong with them: kind, reason, and whether it is an error.
type Faults = BTreeMap<(&'static str, Reason, bool), Vec<String>>;

/// Compiles it all and notes what does not work.
fn compiled(settings: &Settings, files: &Files, is_alone: bool, findings: &mut Findings) {
    let entries = files.configuration.entries();
    let changes = entries.iter().map(|(key, value)| (key.as_str(), Some(value.as_slice())));
    let source = Source::default().with(changes);
    let mut sources = Sources::new();
    sources.insert("file".into(), Arc::new(source));
    let result = compile(&sources, settings, &Compiled::default());
    // An object that could not be decoded has been reported when its file was read.
    let decoding: Vec<String> = findings.errors.iter().map(Error::line).collect();
    let is_new = |text: &&String| !decoding.iter().any(|known| text.contains(known));
    let problems = result.report.problems.iter().filter(is_new);
    findings.errors.extend(problems.map(|text| problem(files, &result, text)));
    let mut faults = Faults::new();
    let mut add = |kind, reason: &Reason, is_error: bool, name: &str| {
        let name = name.strip_suffix("@file").unwrap_or(name).to_owned();
        let names: &mut Vec<String> = faults.entry((kind, reason.clone(), is_error)).or_default();
        if !names.contains(&name) {
            names.push(name);
        }
    };
    for (name, router) in result.report.routers.iter() {
        for error in &router.errors {
            let is_error = router.status == Status::Disabled;
            add("http/routers", error, is_error, result.written_as(name));
        }
    }
    for (name, router) in &result.report.streams.tcp.routers {
        for error in &router.report.errors {
            add("tcp/routers", error, router.report.status == Status::Disabled, name);
        }
    }
    for (name, router) in &result.report.streams.udp.routers {
        for error in &router.errors {
            add("udp/routers", error, router.status == Status::Disabled, name);
        }
    }
    for (name, one) in &result.report.middlewares {
        for warning in one.errors.iter().filter(|_| one.status == Status::Warning) {
            add("http/middlewares", warning, false, name);
        }
    }
    for one in result.advice(Some(settings).filter(|_| !is_alone)) {
        add(one.kind, &one.reason, one.severity == Severity::Error, &one.name);
    }
    for (name, reason) in missing_sockets(&files.configuration) {
        add("http/services", &reason, false, name);
    }
    for (kind, name, reason) in unused(&sources, settings, &result) {
        add(kind, &reason, true, &name);
    }
    for (place, ((kind, reason, is_error), names)) in faults.into_iter().enumerate() {
        let hinting = Some(&result).filter(|_| place < HINTS_MAX);
        let line = told(files, hinting, kind, &reason, &names);
        if is_error && !misses_another_provider(&reason) {
            findings.errors.push(line);
        } else {
            findings.warnings.push(line);
        }
    }
}

/// Not part of a plan's report, which would keep the warning after the server has started.
fn missing_sockets(configuration: &Configuration) -> Vec<(&str, Reason)> {
    let mut found = Vec::new();
    for (name, service) in configuration.http.iter().flat_map(|http| &http.services) {
        let servers = service.load_balancer.iter().flat_map(|balancer| &balancer.servers);
        let sockets =
            servers.filter_map(|server| pontoon_upstream::Server::socket_path(&server.url));
        for path in sockets.filter(|path| matches!(path.try_exists(), Ok(false))) {
            let path = path.display();
            let text =
                format!("the socket `{path}` does not exist: start its server, or fix the path");
            found.push((&**name, text.into()));
        }
    }
    found
}

/// A problem of the report, with its place where it is one of a TLS object.
fn problem(files: &Files, result: &Compiled, text: &str) -> Error {
    match result.tls_problems().iter().find(|problem| problem.text == text) {
        Some(problem) => files.tell(problem.kind, split(&problem.name).0, None, text),
        None => Error::unplaced(text.to_owned()),
    }
}

/// True if what is missing may be there: objects of other providers are not here.
fn misses_another_provider(reason: &Reason) -> bool {
    match reason.missing_name() {
        None | Some((Kind::EntryPoint | Kind::Matcher | Kind::TcpMatcher, _)) => false,
        Some((_, name)) => !matches!(split(name).1, "" | "file" | "internal"),
    }
}

/// A line about objects that have the same mistake, with the place of the first.
fn told(
    files: &Files,
    result: Option<&Compiled>,
    kind: &str,
    reason: &Reason,
    names: &[String],
) -> Error {
    let (section, what) = kind.split_once('/').unwrap_or_default();
    let what = match section {
        "http" => what.to_owned(),
        _ => format!("{} {what}", section.to_uppercase()),
    };
    let shown = names.iter().take(NAMED_MAX).map(|name| format!("{name}@file"));
    let shown = shown.collect::<Vec<_>>().join(", ");
    let more = names.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let what = if names.len() == 1 { what.trim_end_matches('s') } else { &what };
    let line = format!("{what} {shown}{more}: {}", reason.brief());
    let hint = result.and_then(|result| result.hint(reason)).map(Into::into);
    // The mistake of a middleware stands there.
    let middleware = reason.middlewares().last().and_then(|(name, _)| name.strip_suffix("@file"));
    let (kind, name) = match middleware {
        Some(name) => ("http/middlewares", name),
        None => (kind, names.first().map(String::as_str).unwrap_or_default()),
    };
    Error { hint, ..files.tell(kind, name, reason.word(), &line) }
}

/// Mistakes that no router tells of, most of them in objects that none uses.
fn unused(
    sources: &Sources,
    settings: &Settings,
    result: &Compiled,
) -> Vec<(&'static str, String, Reason)> {
    let Some(source) = sources.get("file") else { return Vec::new() };
    // Of the middlewares of a router, the first that does not work is told there.
    let broken = result.report.middlewares.iter().filter(|(_, one)| one.status == Status::Disabled);
    let told = |name: &str, reason: &Reason| {
        let own = reason.of(name).unwrap_or(reason);
        let mut errors = result.report.faulty.iter().flat_map(|(_, router)| &router.errors);
        // Chains in a circle all have the same reason.
        errors.any(|it| it.of(name) == Some(own) || it.is_circle() && it == reason)
    };
    let untold = broken.filter_map(|(name, one)| {
        let error = one.errors.first().filter(|error| !told(name, error))?;
        Some(("http/middlewares", name.strip_suffix("@file")?.to_owned(), error.clone()))
    });
    let free = |used: Option<bool>| used.unwrap_or(true);
    let report = &result.report;
    let qualified = |name: &Arc<str>| format!("{name}@file");
    let mut keys: Vec<(&'static str, String)> = Vec::new();
    for name in source.services.keys() {
        let one = report.services.get(&*qualified(name));
        if free(one.map(|one| one.object.used_by.is_empty() && one.built.is_none())) {
            keys.push(("http/services", name.to_string()));
        }
    }
    for name in source.middlewares.keys() {
        let one = report.middlewares.get(&*qualified(name));
        if free(one.map(|one| one.used_by.is_empty() && one.errors.is_empty())) {
            keys.push(("http/middlewares", name.to_string()));
        }
    }
    for name in source.tcp_services.keys() {
        let one = report.streams.tcp.services.get(&*qualified(name));
        if free(one.map(|one| one.object.used_by.is_empty() && one.built.is_none())) {
            keys.push(("tcp/services", name.to_string()));
        }
    }
    let names: Vec<String> = keys.iter().map(|(kind, name)| entry_key(kind, name)).collect();
    let texts: Vec<&str> = names.iter().map(String::as_str).collect();
    let faults = judge(sources, settings, result, "file", &texts).faults;
    let named = keys.into_iter().zip(&names).filter_map(|((kind, name), key)| {
        let fault = faults.iter().find(|fault| fault.key == *key)?;
        // Whoever uses a middleware names it.
        let own = fault.reason.of(&format!("{name}@file")).filter(|_| kind == "http/middlewares");
        let reason = own.unwrap_or(&fault.reason).clone();
        Some((kind, name, reason))
    });
    named.chain(untold).collect()
}
