//! Loads the startup configuration from a file, flags or the environment. As in Traefik, only the first of these that is present
//! is used.
//!
//! Traefik v3: install configuration. Differs: the file that `--configFile` names must exist. Traefik falls back to the default
//! directories, and then to flags.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use pontoon_config::decode::{self, Error, Root};
use pontoon_config::machine;
use pontoon_config::node::{Document, Format, Value, environment, flags};

use super::arguments::{Joined, join};
use super::{Startup, check, unsupported};

/// The possible sources of a configuration.
pub struct Inputs<'a> {
    /// Without the name of the program and without a command.
    pub arguments: &'a [String],
    pub environment: &'a [(String, String)],
    /// Reads a file; bounded by the caller.
    pub read: &'a dyn Fn(&Path) -> io::Result<String>,
}

/// A startup configuration, complete and checked.
#[derive(Debug)]
pub struct Loaded {
    pub startup: Startup,
    /// Logged once logging is set up, like `deprecated` and `warnings`.
    pub origin: Origin,
    /// Warnings about deprecated options.
    pub deprecated: Vec<String>,
    /// Warnings about options that have no effect.
    pub warnings: Vec<Error>,
    /// Dynamic configuration in the startup file that no provider reads.
    pub unserved: Vec<Error>,
    /// See [`check::ignored_names`].
    pub ignored_names: BTreeSet<String>,
}

impl Loaded {
    /// The warnings, formatted for display.
    pub fn warning_lines(&self) -> Vec<String> {
        self.warnings.iter().map(ToString::to_string).collect()
    }
}

/// The source of a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    File(PathBuf),
    Flags,
    Environment,
    /// Nothing was given.
    Defaults,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Flags => f.write_str("flags"),
            Self::Environment => f.write_str("environment"),
            Self::Defaults => f.write_str("defaults"),
        }
    }
}

/// Why there is no startup configuration.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("found no configuration, and may not read {}: run this as root, or use --configFile=FILE", .0.display())]
    Inaccessible(PathBuf),
    #[error("{}: the name of a configuration file must end in .toml, .yaml, .yml or .json", .0.display())]
    Format(PathBuf),
    #[error("{}: no startup configuration in it: `entryPoints`, for one, is missing", .0.display())]
    Nothing(PathBuf),
    #[error("{}", lines(.0))]
    Decode(Vec<Error>),
    #[error("{}", .0.join("\n"))]
    Refused(Vec<String>),
}

impl LoadError {
    /// One line without excerpts of the file, which may hold secrets.
    pub fn summary(&self) -> String {
        match self {
            Self::Decode(errors) => errors.iter().map(Error::line).collect::<Vec<_>>().join("; "),
            Self::Refused(problems) => problems.join("; "),
            Self::Read { .. } | Self::Inaccessible(_) | Self::Format(_) | Self::Nothing(_) => {
                self.to_string()
            }
        }
    }
}

impl From<Error> for LoadError {
    fn from(error: Error) -> Self {
        Self::Decode(vec![error])
    }
}

fn lines(errors: &[Error]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

/// The one source that a start uses, parsed.
pub struct Selected {
    pub document: Document,
    pub origin: Origin,
    /// About the arguments that have no effect.
    ignored: Vec<String>,
    search: Search,
}

impl Selected {
    pub fn find(inputs: &Inputs<'_>) -> Result<Self, LoadError> {
        let Joined { flags: arguments, ignored } = join(inputs.arguments)?;
        let mut ignored: Vec<String> = ignored.into_iter().collect();
        let mut flags = flags(&arguments)?.handmade();
        let named = take_config_file(&mut flags);
        let mut search = Search::default();
        let file = match named.filter(|path| !path.as_os_str().is_empty()) {
            Some(path) => match (inputs.read)(&path) {
                Ok(text) => Some((path, text)),
                Err(source) => return Err(LoadError::Read { path, source }),
            },
            None => search.run(inputs)?,
        };
        let (document, origin) = if let Some((path, text)) = file {
            let format = Format::of(&path).ok_or_else(|| LoadError::Format(path.clone()))?;
            let name = path.display().to_string();
            if has_keys(&flags) {
                ignored
                    .insert(0, format!("flags are ignored: the configuration is that of {name}"));
            }
            (Document::parse(&name, &text, format)?.handmade(), Origin::File(path))
        } else if has_keys(&flags) {
            (flags, Origin::Flags)
        } else {
            let environment = environment(inputs.environment).handmade();
            let origin =
                if has_keys(&environment) { Origin::Environment } else { Origin::Defaults };
            (environment, origin)
        };
        // A service that is locked out of its own directory must not start with the defaults.
        if let Some(directory) = search.inaccessible.first()
            && matches!(origin, Origin::Environment | Origin::Defaults)
            && !check::is_startup(&document)
        {
            return Err(LoadError::Inaccessible(directory.clone()));
        }
        Ok(Self { document, origin, ignored, search })
    }

    /// Names the source, and the paths that the search skipped. `None` if it skipped none.
    pub fn passed_over(&self) -> Option<String> {
        let directories = self.search.inaccessible.iter();
        let directories =
            directories.map(|directory| format!("{} (permission denied)", directory.display()));
        let files = self.search.shadowed.iter().map(|file| file.display().to_string());
        let (origin, all) = (&self.origin, directories.chain(files).collect::<Vec<_>>().join(", "));
        (!all.is_empty()).then(|| {
            format!("the startup configuration comes from {origin}; passed over {all}: choose with --configFile=FILE")
        })
    }

    pub fn load(&self, inputs: &Inputs<'_>) -> Result<Loaded, LoadError> {
        let root = if self.origin == Origin::Flags { Root::Strict } else { Root::Shared };
        let mut loaded = finish(inputs, &self.document, root, self.origin.clone())?;
        loaded.warnings.extend(self.ignored.iter().cloned().map(Error::unplaced));
        Ok(loaded)
    }
}

/// Loads the startup configuration.
pub fn load(inputs: &Inputs<'_>) -> Result<Loaded, LoadError> {
    Selected::find(inputs)?.load(inputs)
}

/// Loads the startup configuration of a file that is parsed already.
pub fn load_document(inputs: &Inputs<'_>, document: &Document) -> Result<Loaded, LoadError> {
    finish(inputs, document, Root::Shared, Origin::File(document.source.name.clone().into()))
}

fn finish(
    inputs: &Inputs<'_>,
    document: &Document,
    root: Root,
    origin: Origin,
) -> Result<Loaded, LoadError> {
    let removed = check::removed(document);
    if !removed.is_empty() {
        return Err(LoadError::Decode(removed));
    }
    if let Origin::File(path) = &origin
        && !check::is_startup(document)
    {
        return Err(LoadError::Nothing(path.clone()));
    }
    let (mut startup, ignored) = decoded(document, root)?;
    let mut warnings = startup.settle(inputs.read);
    let problems = check::refused(&startup);
    if !problems.is_empty() {
        return Err(LoadError::Refused(problems));
    }
    startup.complete();
    warnings.extend(check::ineffective(&startup));
    // Only near misses are reported for variables, because other programs may use the same prefix.
    let is_file = matches!(origin, Origin::File(_));
    let unknown = check::unknown(document).into_iter();
    let unknown = unknown.filter(|error| is_file || error.hint.is_some());
    let unserved = match &origin {
        Origin::File(path) => check::unserved(document, &startup, path),
        Origin::Flags | Origin::Environment | Origin::Defaults => Vec::new(),
    };
    let unused = unknown.chain(check::without_value(document));
    let warnings = ignored
        .into_iter()
        .chain(warnings.into_iter().map(Error::unplaced))
        .chain(unused)
        .collect();
    Ok(Loaded {
        startup,
        origin,
        deprecated: check::deprecated(document),
        warnings,
        unserved,
        ignored_names: check::ignored_names(document),
    })
}

/// The options, and a warning about each that is ignored.
fn decoded(document: &Document, root: Root) -> Result<(Startup, Vec<Error>), Error> {
    let (mut document, mut ignored) = (document.clone(), Vec::new());
    loop {
        match decode::document_and_warnings(&document, root) {
            Ok((startup, warnings)) => return Ok((startup, [ignored, warnings].concat())),
            Err(error) => ignored
                .push(Error::unplaced(unsupported::take_out(&mut document, &error).ok_or(error)?)),
        }
    }
}

fn has_keys(document: &Document) -> bool {
    document.root.entries().is_some_and(|entries| !entries.is_empty())
}

/// Takes `--configFile`, or `--config` or `-c` as other servers spell it, out of the flags: it does not count as one.
fn take_config_file(flags: &mut Document) -> Option<PathBuf> {
    let Value::Map(entries) = &mut flags.root.value else { return None };
    let names = ["configfile", "config", "c"];
    let at =
        entries.iter().position(|it| names.iter().any(|name| it.key.eq_ignore_ascii_case(name)))?;
    match entries.remove(at).node.value {
        Value::Scalar(scalar) => Some(scalar.text.into()),
        Value::List(items) => items.into_iter().rev().find_map(|item| match item.value {
            Value::Scalar(scalar) => Some(scalar.text.into()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }),
        Value::Null | Value::Map(_) => None,
    }
}

/// The paths that the search for a file skipped.
#[derive(Default)]
struct Search {
    /// Directories before the file that this user may not enter.
    inaccessible: Vec<PathBuf>,
    /// Later files with other content.
    shadowed: Vec<PathBuf>,
}

impl Search {
    /// The first file that exists. It is an error if that cannot be read.
    fn run(&mut self, inputs: &Inputs<'_>) -> Result<Option<(PathBuf, String)>, LoadError> {
        let mut candidates = candidates(inputs.environment).into_iter();
        while let Some(path) = candidates.next() {
            match (inputs.read)(&path) {
                Ok(text) => {
                    let differs = |later: &PathBuf| (inputs.read)(later).is_ok_and(|it| it != text);
                    self.shadowed = candidates.filter(differs).collect();
                    return Ok(Some((path, text)));
                }
                Err(source) => match source.kind() {
                    io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => {}
                    io::ErrorKind::PermissionDenied
                        if machine::path(&path).symlink_metadata().is_err() =>
                    {
                        self.inaccessible.extend(path.parent().map(Path::to_owned));
                        self.inaccessible.dedup();
                    }
                    _ => return Err(LoadError::Read { path, source }),
                },
            }
        }
        Ok(None)
    }
}

/// The directories that are searched for a file, in order.
pub fn directories(environment: &[(String, String)]) -> Vec<PathBuf> {
    let variable = |name: &str| {
        let (_, value) = environment.iter().find(|(n, value)| n == name && !value.is_empty())?;
        Some(PathBuf::from(value))
    };
    let directories = [
        Some(PathBuf::from("/etc/pontoon")),
        Some(PathBuf::from("/etc/traefik")),
        variable("XDG_CONFIG_HOME"),
        variable("HOME").map(|home| home.join(".config")),
        Some(PathBuf::from(".")),
    ];
    directories.into_iter().flatten().collect()
}

/// The names to try in each directory. Pontoon's precede Traefik's.
pub fn file_names() -> impl Iterator<Item = String> {
    let names = |stem| ["toml", "yaml", "yml"].map(|extension| format!("{stem}.{extension}"));
    ["pontoon", "traefik"].into_iter().flat_map(names)
}

/// The paths to try, in order.
fn candidates(environment: &[(String, String)]) -> Vec<PathBuf> {
    let paths = |directory: PathBuf| file_names().map(move |name| directory.join(name));
    directories(environment).into_iter().flat_map(paths).collect()
}
