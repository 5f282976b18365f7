//! Finds the startup configuration that `pontoon cluster init` extends: the one that a start reads.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use pontoon_startup::{Inputs, LoadError, Origin, Selected, file_names, is_startup};

use crate::app::socket::Socket;
use crate::cli::local::Proxies;
use crate::cli::{environment, output, read_bounded};

/// How to overrule a refusal.
const SEPARATE: &str = "For a separate cluster without those sites, pass --dir";

/// A machine's startup configuration.
#[derive(Default)]
pub(super) struct Found {
    /// An absolute path.
    pub(super) file: Option<PathBuf>,
    /// The directory at which its relative paths begin, if that is known.
    pub(super) working: Option<PathBuf>,
    /// The user and group id of the proxy that runs with it.
    pub(super) user: Option<(u32, u32)>,
}

/// A proxy that runs on this machine.
struct Running {
    pid: u32,
    source: Source,
    working: PathBuf,
    user: Option<(u32, u32)>,
}

enum Source {
    File(PathBuf),
    /// `pontoon proxy`, with these arguments.
    Command(Vec<String>),
    FlagsOrVariables,
}

/// Without `named` and `directory`, it is an error if a proxy on this machine has another configuration.
pub(super) fn find(named: Option<&Path>, directory: Option<&Path>) -> anyhow::Result<Found> {
    let file = match (named, directory) {
        (Some(named), _) => Some(named.to_owned()),
        (None, Some(directory)) => in_directory(directory),
        (None, None) => of_a_start()?,
    };
    let file = file.map(std::path::absolute).transpose()?;
    let proxies = Proxies::find().unwrap_or_default();
    let running = inspect(&proxies.trusted);
    let uses_it = |proxy: &&Running| matches!((&proxy.source, &file), (Source::File(one), Some(other)) if is_same(one, other));
    if let Some(proxy) = running.iter().find(uses_it) {
        return Ok(Found { file, working: Some(proxy.working.clone()), user: proxy.user });
    }
    // Any user can start a proxy with a readable file, so that must not earn them the cluster's secret.
    if let Some(Running { pid, .. }) = inspect(&proxies.foreign).iter().find(uses_it) {
        output::note(&format!(
            "note: process {pid} of another user runs with this file. The new files and the data directory get the owner of the configuration: `chown` them if that differs"
        ));
    }
    if named.is_none() && directory.is_none() {
        running.iter().try_for_each(|proxy| proxy.ensure_replaceable(file.as_deref()))?;
    }
    Ok(Found { file, working: None, user: None })
}

/// Says so if a start without arguments reads another file than `used`.
pub(super) fn note_other_file(used: &Path) {
    if let Ok(Selected { origin: Origin::File(other), .. }) = select()
        && other.parent().zip(used.parent()).is_some_and(|(one, own)| !is_same(one, own))
    {
        output::note(&output::one_line(&format!(
            "note: the sites of {} are not part of this configuration",
            other.display()
        )));
    }
}

pub(super) fn is_same(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

fn in_directory(directory: &Path) -> Option<PathBuf> {
    // A start reads JSON only with `--configFile`.
    let names = file_names().chain(["pontoon.json".to_owned()]);
    names.map(|name| directory.join(name)).find(|path| path.exists())
}

fn select() -> Result<Selected, LoadError> {
    Selected::find(&Inputs { arguments: &[], environment: &environment(), read: &read_bounded })
}

fn of_a_start() -> anyhow::Result<Option<PathBuf>> {
    let selected = match select() {
        // A start passes over such a directory once this user has a file of their own.
        Err(LoadError::Inaccessible(_)) => return Ok(None),
        selected => selected.context("looking for the startup configuration")?,
    };
    if let Some(text) = selected.passed_over() {
        output::note(&format!("note: {}", output::one_line(&text)));
    }
    if let Origin::File(path) = &selected.origin {
        return Ok(Some(path.clone()));
    }
    // Commands have variables too, such as `PONTOON_API`, which are no valid startup options.
    let inputs = Inputs { arguments: &[], environment: &[], read: &read_bounded };
    ensure!(
        !is_startup(&selected.document) || selected.load(&inputs).is_err(),
        "environment variables configure Pontoon here, and a file would replace them: move their options into pontoon.yml first. {SEPARATE}"
    );
    Ok(None)
}

fn inspect(sockets: &[Socket]) -> Vec<Running> {
    sockets.iter().filter_map(|socket| Running::inspect(socket.pid)).collect()
}

impl Running {
    /// Repeats the search of its start. `None` if it has no configuration, or this user may not look at the process.
    fn inspect(pid: u32) -> Option<Self> {
        let process = Path::new("/proc").join(pid.to_string());
        let words = |name: &str| {
            let bytes = fs::read(process.join(name)).ok()?;
            let text = String::from_utf8_lossy(&bytes);
            Some(text.split_terminator('\0').map(str::to_owned).collect::<Vec<_>>())
        };
        let working = fs::read_link(process.join("cwd")).ok()?;
        let arguments = words("cmdline")?.into_iter().skip(1).skip_while(|word| word == "traefik");
        let arguments: Vec<String> = arguments.collect();
        let source = match arguments.split_first() {
            Some((command, rest)) if command == "proxy" => Source::Command(rest.to_vec()),
            _ => Source::of(&arguments, &words("environ")?, &working)?,
        };
        let status = fs::read_to_string(process.join("status")).ok()?;
        let id = |label: &str| -> Option<u32> {
            let ids = status.lines().find_map(|line| line.strip_prefix(label))?;
            ids.split_whitespace().next()?.parse().ok()
        };
        Some(Self { pid, source, working, user: id("Uid:").zip(id("Gid:")) })
    }

    /// Fails if a cluster that is configured by `file` would lack the sites of this proxy.
    fn ensure_replaceable(&self, file: Option<&Path>) -> anyhow::Result<()> {
        let pid = self.pid;
        match &self.source {
            // The file is what the command has printed, as it recommends.
            Source::Command(_) if file.is_some() => Ok(()),
            Source::Command(arguments) => {
                let words: Vec<String> = arguments.iter().map(|it| output::quoted(it)).collect();
                bail!(
                    "process {pid} serves a site without a file: run `pontoon proxy --print {} > pontoon.yml` first. {SEPARATE}",
                    output::one_line(&words.join(" "))
                )
            }
            Source::File(path) => {
                let path = output::one_line(&output::quoted(&path.display().to_string()));
                bail!(
                    "process {pid} serves the sites of another file: to keep them, pass --configFile={path}. {SEPARATE}"
                )
            }
            Source::FlagsOrVariables => bail!(
                "flags or variables configure process {pid}, and a file would replace them: move their options into pontoon.yml first. {SEPARATE}"
            ),
        }
    }
}

impl Source {
    /// `variables` are written as `NAME=value`.
    fn of(arguments: &[String], variables: &[String], working: &Path) -> Option<Self> {
        let pairs = variables.iter().filter_map(|variable| variable.split_once('='));
        let environment: Vec<_> =
            pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let read = |path: &Path| read_bounded(&working.join(path));
        let inputs = Inputs { arguments, environment: &environment, read: &read };
        let selected = Selected::find(&inputs).ok()?;
        match selected.origin {
            Origin::File(path) => Some(Self::File(working.join(path).components().collect())),
            Origin::Flags | Origin::Environment | Origin::Defaults => {
                is_startup(&selected.document).then_some(Self::FlagsOrVariables)
            }
        }
    }
}
