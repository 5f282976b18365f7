//! Compiles the dynamic configuration, and reports what becomes of its objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_compile::source::{qualify, split};
use pontoon_compile::validation::judge;
use pontoon_compile::{Compiled, HINTS_MAX, Settings, Severity, Sources, Status, compile};
use pontoon_config::decode::Error;
use pontoon_config::entry_key::entry_key;
use pontoon_config::machine;
use pontoon_config::reason::{About, Kind, Reason};
use pontoon_dynamic::Configuration;
use pontoon_http::url::redact;

use super::Installation;
use super::findings::{self, Findings, Router};
use super::source_positions::Files;

/// Objects with the same mistake that are named.
const NAMED_MAX: usize = 3;

/// Objects by what is wrong with them: kind, reason, and whether it is an error.
type Faults = BTreeMap<(&'static str, Reason, bool), Vec<String>>;

pub(super) fn check(
    installation: &Installation,
    mut sources: Sources,
    settings: &Settings,
    findings: &mut Findings,
) {
    let files = &installation.files;
    let mut result = compile(&sources, settings, &Compiled::default());
    // An object that could not be decoded has been reported when its file or label was read.
    let decoding: Vec<String> = findings.errors.iter().map(Error::line).collect();
    let is_new = |text: &&String| {
        !decoding.iter().any(|known| text.contains(known)) && without_label_position(text).is_none()
    };
    let problems = result.report.problems.iter().filter(is_new);
    findings.errors.extend(problems.map(|text| problem(files, &result, text)));
    let faults = faults(installation, &sources, settings, &result);
    for (index, ((kind, reason, is_error), names)) in faults.into_iter().enumerate() {
        let hinting = Some(&result).filter(|_| index < HINTS_MAX);
        let mut found = describe(files, hinting, kind, &reason, &names);
        let provider = provider_of_missing(&reason);
        if provider == Some("docker") && installation.compose.is_some() && found.hint.is_none() {
            found.message.push_str("; if another Compose project defines it, pass that file too");
        }
        // An entry point with TLS makes a copy of a router, whose reason can differ in parts that are not shown.
        if is_error && provider.is_none_or(|it| installation.is_complete(it)) {
            findings::add(&mut findings.errors, [found]);
        } else {
            findings::add(&mut findings.warnings, [found]);
        }
    }
    if installation.is_refused {
        return;
    }
    for guard in result.client_addresses(settings) {
        findings
            .guards
            .push((guard.name.to_string(), remark(files, guard.kind, &guard.name, &guard.reason)));
    }
    let mut notes = result.notes();
    // An entry point, or an object that could not be decoded, may be the missing user.
    if installation.loaded.is_some() && findings.errors.is_empty() {
        notes.extend(result.unattached(settings));
    }
    for note in notes {
        let text = format!("{}: {}", note.name, note.reason);
        let location = files.locate(note.kind, &note.name, Some(&note.reason));
        findings
            .notes
            .push(location.map_or_else(|| Error::unplaced(text.clone()), |it| it.remark(&text)));
    }
    if files.has_unusable {
        sources.remove("file");
        result = compile(&sources, settings, &result);
    }
    findings.routers = routers(files, &result);
}

fn remark(files: &Files, kind: &str, name: &str, text: &str) -> Error {
    files
        .locate(kind, name, None)
        .map_or_else(|| Error::unplaced(text.to_owned()), |it| it.remark(text))
}

fn routers(files: &Files, result: &Compiled) -> Vec<Router> {
    let mut all = Vec::new();
    let mut add = |protocol: &'static str, name: &str, status: Status, rule: &str| {
        if split(name).1 != "internal" {
            let rule = remark(files, &format!("{protocol}/routers"), result.written_as(name), rule);
            let lacks_servers = protocol == "http" && unusable_service(result, name).is_some();
            let is_served = status != Status::Disabled && !lacks_servers;
            all.push(Router { name: name.to_owned(), protocol, status, is_served, rule });
        }
    };
    for (name, router) in result.report.routers.iter() {
        add("http", name, router.status, &router.options.rule);
    }
    for (name, router) in &result.report.streams.tcp.routers {
        add("tcp", name, router.report.status, &router.report.options.rule);
    }
    for (name, router) in &result.report.streams.udp.routers {
        add("udp", name, router.status, "");
    }
    all
}

fn faults(
    installation: &Installation,
    sources: &Sources,
    settings: &Settings,
    result: &Compiled,
) -> Faults {
    let mut faults = Faults::new();
    let mut add = |kind, reason: &Reason, is_error: bool, name: &str| {
        let name = name.to_owned();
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
    let routers = result.report.routers.iter();
    let unusable: BTreeMap<_, _> =
        routers.filter_map(|(name, _)| unusable_service(result, name)).collect();
    for (name, reason) in &unusable {
        add("http/services", reason, true, name);
    }
    for one in result.advice(installation.loaded.is_some().then_some(settings)) {
        // That error replaces the warnings about the single servers.
        if one.kind != "http/services" || !unusable.contains_key(&*one.name) {
            add(one.kind, &one.reason, one.severity == Severity::Error, &one.name);
        }
    }
    for one in installation.loaded.iter().flat_map(|_| result.distrusted_headers(settings)) {
        add(one.kind, &one.reason, false, &one.name);
    }
    for (name, reason) in missing_sockets(&installation.files.configuration) {
        add("http/services", &reason, false, &format!("{name}@file"));
    }
    for provider in sources.keys() {
        for (kind, name, reason) in unused(sources, settings, result, provider) {
            let name = format!("{name}@{provider}");
            let middleware = result.report.middlewares.get(name.as_str());
            let is_disabled = middleware.is_some_and(|it| it.status == Status::Disabled);
            // A Compose project has its labels too, and a start builds nothing that no router uses.
            add(kind, &reason, is_disabled || installation.compose.is_none(), &name);
        }
    }
    faults
}

/// The service of an enabled HTTP router and the reason, if a start would skip all its servers for the scheme of their URLs.
/// While one server remains, the site works, and the others are only warnings.
fn unusable_service(result: &Compiled, router: &str) -> Option<(String, Reason)> {
    let report = result.report.routers.get(router).filter(|it| it.status != Status::Disabled)?;
    let name = qualify(&report.options.service, split(router).1);
    let service = &result.report.services.get(name.as_str())?.object.options;
    let servers = &service.load_balancer.as_ref()?.servers;
    let has_scheme = |url: &str| {
        let url = url.to_ascii_lowercase();
        ["http://", "https://", "h2c://", "unix:"].iter().any(|scheme| url.starts_with(scheme))
    };
    let url = &servers.first().filter(|_| !servers.iter().any(|it| has_scheme(&it.url)))?.url;
    let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
    let corrected = format!("http://{address}");
    let text = format!(
        "has no usable server, so its requests get 503: a URL begins with http://, https:// or h2c://, as in `{}`",
        redact(&corrected)
    );
    Some((name, Reason::new(text, About::Value(url.as_str().into()))))
}

/// Not part of a plan's report, which would keep the warning after the server has started.
fn missing_sockets(configuration: &Configuration) -> Vec<(&str, Reason)> {
    let mut found = Vec::new();
    for (name, service) in configuration.http.iter().flat_map(|http| &http.services) {
        let servers = service.load_balancer.iter().flat_map(|balancer| &balancer.servers);
        let sockets =
            servers.filter_map(|server| pontoon_upstream::Server::socket_path(&server.url));
        for path in sockets.filter(|path| matches!(machine::path(path).try_exists(), Ok(false))) {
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
    let problems = result.tls_problems();
    let location = problems
        .iter()
        .find(|it| it.text == text)
        .and_then(|it| files.locate(it.kind, &it.name, None));
    let mut words = text.split([' ', ':']).filter(|word| word.contains(['/', '.']));
    let location = location.or_else(|| words.find_map(|word| files.locate_in_tls(word)));
    location.map_or_else(|| Error::unplaced(text.to_owned()), |it| it.error(text))
}

/// The provider of the object that a reason is missing.
fn provider_of_missing(reason: &Reason) -> Option<&str> {
    match reason.missing_name()? {
        (Kind::EntryPoint | Kind::Matcher | Kind::TcpMatcher, _) => None,
        (_, name) => Some(split(name).1),
    }
}

/// A published mistake names a label by its rank among the container's, as `labels:3:1`, which is no line of any file.
fn without_label_position(text: &str) -> Option<String> {
    let (before, rest) = text.split_once("labels:")?;
    let (rank, after) = rest.split_once(":1: ")?;
    rank.parse::<usize>().is_ok().then(|| format!("{before}{after}"))
}

/// A line about objects that have the same mistake, with the place of the first.
fn describe(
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
    let shown = names.iter().take(NAMED_MAX).map(String::as_str);
    let shown = shown.collect::<Vec<_>>().join(", ");
    let more = names.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let what = if names.len() == 1 { what.trim_end_matches('s') } else { &what };
    let line = format!("{what} {shown}{more}: {}", reason.brief());
    let hint = result.and_then(|result| result.hint(reason)).map(Into::into);
    // The mistake of a middleware stands there.
    let middleware = reason
        .middlewares()
        .last()
        .and_then(|(name, _)| files.locate("http/middlewares", name, Some(reason)));
    let line = without_label_position(&line).unwrap_or(line);
    let found = match middleware.or_else(|| files.locate(kind, names.first()?, Some(reason))) {
        Some(location) => location.error(line),
        None => Error::unplaced(line),
    };
    Error { hint, ..found }
}

/// Mistakes that no router tells of, most of them in objects that none uses.
fn unused(
    sources: &Sources,
    settings: &Settings,
    result: &Compiled,
    provider: &str,
) -> Vec<(&'static str, String, Reason)> {
    let Some(source) = sources.get(provider) else { return Vec::new() };
    // Of the middlewares of a router, the first that does not work is told there.
    let broken = result.report.middlewares.iter().filter(|(_, one)| one.status == Status::Disabled);
    let is_reported = |name: &str, reason: &Reason| {
        let own = reason.of(name).unwrap_or(reason);
        let mut errors = result.report.faulty.iter().flat_map(|(_, router)| &router.errors);
        // Chains in a circle all have the same reason.
        errors.any(|it| it.of(name) == Some(own) || it.is_circle() && it == reason)
    };
    let unreported = broken.filter_map(|(name, one)| {
        let error = one.errors.first().filter(|error| !is_reported(name, error))?;
        Some((
            "http/middlewares",
            name.strip_suffix(provider)?.strip_suffix('@')?.to_owned(),
            error.clone(),
        ))
    });
    let free = |used: Option<bool>| used.unwrap_or(true);
    let report = &result.report;
    let qualified = |name: &Arc<str>| format!("{name}@{provider}");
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
    let faults = judge(sources, settings, result, provider, &texts).faults;
    let named = keys.into_iter().zip(&names).filter_map(|((kind, name), key)| {
        let fault = faults.iter().find(|fault| fault.key == *key)?;
        // Whoever uses a middleware names it.
        let own =
            fault.reason.of(&format!("{name}@{provider}")).filter(|_| kind == "http/middlewares");
        let reason = own.unwrap_or(&fault.reason).clone();
        Some((kind, name, reason))
    });
    named.chain(unreported).collect()
}
