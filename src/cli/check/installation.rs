//! Both configurations, read from files, flags, variables and labels as a start would read them.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use pontoon_config::decode::Error;
use pontoon_config::machine;
use pontoon_config::node::{self, Document, Format};
use pontoon_provider::compose::{self, FILE_NAMES, is_compose};
use pontoon_provider::file::options::File;
use pontoon_provider::file::{read_as_file, read_file};
use pontoon_startup::unknown as unknown_keys;
use pontoon_startup::{Inputs, LoadError, Loaded, Origin, Selected, is_startup, load_document};

use super::Arguments;
use super::compose::Compose;
use super::container::Container;
use super::findings::{Findings, add};
use super::input::Input;
use super::source_positions::{Files, at_option};
use crate::{app, cli};

/// As deep as the file provider reads.
const DEPTH_MAX: usize = 16;

/// What all sources say together, and what could not be read of them.
#[derive(Default)]
pub(crate) struct Installation {
    pub(crate) loaded: Option<Loaded>,
    /// The source of `loaded`.
    pub(super) document: Option<Document>,
    pub(crate) files: Files,
    pub(crate) findings: Findings,
    pub(super) compose: Option<Compose>,
    /// A start would fail.
    pub(super) is_refused: bool,
    /// The file provider has files that cannot be read here.
    lacks_files: bool,
    /// The files that were read.
    pub(super) paths: BTreeSet<PathBuf>,
    /// Those that were read as dynamic configuration.
    dynamic_paths: BTreeSet<PathBuf>,
}

impl Installation {
    /// Reads files and directories, and what their `providers.file` names.
    pub(crate) fn read(paths: &[PathBuf]) -> Self {
        let mut all = Self::default();
        for input in all.inputs(paths) {
            all.read_both(input);
        }
        all.read_provider_files();
        all
    }

    /// Also reads flags, variables and Compose projects.
    pub(super) fn of_arguments(arguments: &Arguments) -> Self {
        let mut all = Self::default();
        if let Err(error) = all.read_arguments(arguments) {
            all.is_refused = true;
            all.findings.errors.push(Error::unplaced(cli::with_causes(&error)));
        }
        all
    }

    /// Whether all objects of a provider are known, so that a name that is missing here is missing at a start.
    pub(super) fn is_complete(&self, provider: &str) -> bool {
        match provider {
            "" | "internal" => true,
            "file" => !self.lacks_files && (self.compose.is_none() || self.loaded.is_some()),
            "docker" | "swarm" => self.container().is_some(),
            _ => false,
        }
    }

    fn container(&self) -> Option<&Container> {
        self.compose.as_ref()?.container.as_deref()
    }

    fn read_arguments(&mut self, arguments: &Arguments) -> anyhow::Result<()> {
        let Arguments { files, flags, .. } = arguments;
        let files = if files.is_empty() && flags.is_empty() {
            default_project(&arguments.env_file)
        } else {
            files.clone()
        };
        let (projects, inputs): (Vec<Input>, Vec<Input>) = self
            .inputs(&files)
            .into_iter()
            .partition(|it| is_compose(Path::new(&it.name), &it.text));
        if projects.is_empty() {
            ensure!(
                arguments.service.is_none() && arguments.env_file.is_empty(),
                "`--service` and `--env-file` need a Compose file"
            );
        } else {
            let projects = compose_files(projects, &files);
            let compose = Compose::enter(&projects, arguments, &mut self.findings)?;
            self.paths.extend(compose.paths.iter().map(|path| identity(path)));
            self.compose = Some(compose);
        }
        if let Some(container) = self.container() {
            let arguments: Vec<String> =
                container.arguments.iter().map(|it| &it.value).chain(flags).cloned().collect();
            let environment: Vec<_> = container
                .environment
                .iter()
                .map(|(name, it)| (name.clone(), it.value.clone()))
                .collect();
            self.read_as_start(&Inputs {
                arguments: &arguments,
                environment: &environment,
                read: &cli::read_bounded,
            });
        } else if files.is_empty() || !flags.is_empty() {
            self.read_as_start(&Inputs {
                arguments: flags,
                environment: &cli::environment(),
                read: &cli::read_bounded,
            });
        }
        for input in inputs {
            self.read_both(input);
        }
        if self.loaded.is_none() && !self.is_refused && self.compose.is_none() {
            self.read_variables();
        }
        if self.loaded.as_ref().is_some_and(|it| it.origin == Origin::Defaults) {
            let text = "no configuration found in the standard locations: specify files, or `-` for standard input";
            self.findings.warnings.push(Error::unplaced(text.to_owned()));
        }
        self.read_provider_files();
        // Without its entry points and plugins, correct labels would appear to be wrong.
        if let Some(compose) = self.compose.as_ref().filter(|_| !self.is_refused) {
            for (provider, discovered) in
                compose.discover(self.loaded.as_ref().map(|it| &it.startup))?
            {
                self.files.add_labels(provider, discovered, &mut self.findings);
            }
        }
        Ok(())
    }

    fn inputs(&mut self, paths: &[PathBuf]) -> Vec<Input> {
        let mut inputs = Vec::new();
        for path in paths {
            let directory = File { directory: path.display().to_string(), ..File::default() };
            let files = if path.is_dir() { self.list(&directory) } else { vec![path.clone()] };
            for file in files.iter().filter(|file| self.paths.insert(identity(file))) {
                match Input::read(file) {
                    Ok(input) => inputs.push(input),
                    Err(error) => self.findings.errors.push(error),
                }
            }
        }
        inputs
    }

    fn read_as_start(&mut self, inputs: &Inputs<'_>) {
        let selected = match Selected::find(inputs) {
            Ok(selected) => selected,
            Err(error) => return self.refuse(error, None),
        };
        let mut source = selected.passed_over();
        if let Origin::File(path) = &selected.origin {
            self.paths.insert(identity(&machine::path(path)));
            if source.is_none() && inputs.arguments.is_empty() && self.compose.is_none() {
                source = Some(format!("the startup configuration comes from {}", path.display()));
            }
        }
        self.findings.notes.extend(source.map(Error::unplaced));
        if matches!(selected.origin, Origin::File(_) | Origin::Flags)
            && has_startup_variables(inputs.environment)
        {
            let text = format!(
                "`TRAEFIK_` variables set no options, as in Traefik: the configuration is that of {}",
                selected.origin
            );
            self.findings.notes.push(Error::unplaced(text));
        }
        match selected.load(inputs) {
            Ok(loaded) => (self.loaded, self.document) = (Some(loaded), Some(selected.document)),
            Err(error) => self.refuse(error, Some(&selected.document)),
        }
    }

    /// For routes whose startup configuration is in the environment.
    fn read_variables(&mut self) {
        let environment = cli::environment();
        if has_startup_variables(&environment) {
            let read = |_: &Path| Err(io::Error::from(io::ErrorKind::NotFound));
            self.read_as_start(&Inputs { arguments: &[], environment: &environment, read: &read });
        }
    }

    fn read_provider_files(&mut self) {
        let Some(options) = self.loaded.as_ref().and_then(|it| it.startup.providers.file.clone())
        else {
            return;
        };
        let source = Path::new(if options.directory.is_empty() {
            &options.filename
        } else {
            &options.directory
        });
        self.lacks_files = !machine::path(source).exists()
            && self.container().is_some_and(|it| it.is_unknown(source));
        // The container reports that itself.
        if self.container().is_some_and(|it| it.lacks_source(source))
            && !machine::is_directory(source)
        {
            return;
        }
        for path in self.list(&options) {
            let file = identity(&machine::path(&path));
            self.paths.insert(file.clone());
            if self.dynamic_paths.insert(file) {
                self.files.add(read_file(&path, unknown_keys), &mut self.findings);
            }
        }
    }

    fn list(&mut self, options: &File) -> Vec<PathBuf> {
        let (paths, problems) = app::files_of(options);
        let placed = |problem| at_option(self.document.as_ref(), problem);
        add(&mut self.findings.errors, problems.into_iter().map(placed));
        if !options.directory.is_empty() {
            self.warn_of_text_files(Path::new(&options.directory), DEPTH_MAX);
        }
        paths
    }

    /// Editors append `.txt` unnoticed. Other suffixes, such as `.bak`, disable a file on purpose.
    fn warn_of_text_files(&mut self, directory: &Path, depth: usize) {
        for path in machine::list(directory).unwrap_or_default() {
            if path.extension().is_some_and(|it| it.eq_ignore_ascii_case("txt"))
                && matches!(Format::of(&path.with_extension("")), Some(Format::Toml | Format::Yaml))
            {
                let text = "this file is not read: remove `.txt` from its name";
                add(&mut self.findings.warnings, [Error::of_file(&path.to_string_lossy(), text)]);
            } else if depth > 0 && machine::is_directory(&path) {
                self.warn_of_text_files(&path, depth - 1);
            }
        }
    }

    /// Only dynamic configuration is a template: the braces of a `defaultRule` are for the provider.
    fn read_both(&mut self, input: Input) {
        let (parsed, file) = (input.parse(), identity(Path::new(&input.name)));
        if let Ok(document) = &parsed {
            self.read_startup(document, &file);
            if is_only_startup(document) {
                return;
            }
        }
        self.dynamic_paths.insert(file);
        let has_default_rule =
            parsed.is_err() && input.text.to_ascii_lowercase().contains("defaultrule");
        let rendered = read_as_file(&input.name, input.text, input.format, unknown_keys);
        match parsed {
            Err(error)
                if rendered
                    .as_ref()
                    .map_or(has_default_rule, |it| is_only_startup(&it.document)) =>
            {
                self.refuse(error.into(), None);
            }
            _ => self.files.add(rendered, &mut self.findings),
        }
    }

    fn read_startup(&mut self, document: &Document, file: &Path) {
        let origin = self.loaded.as_ref().map(|it| it.origin.clone());
        if matches!(&origin, Some(Origin::File(path)) if identity(&machine::path(path)) == file) {
            return;
        }
        let inputs = Inputs { arguments: &[], environment: &[], read: &cli::read_bounded };
        match load_document(&inputs, document) {
            Ok(loaded) if origin.is_none() || app::has_startup_options(&loaded.startup) => {
                if origin == Some(Origin::Flags) {
                    let text = format!(
                        "flags are ignored: the configuration is that of {}",
                        loaded.origin
                    );
                    self.findings.warnings.push(Error::unplaced(text));
                }
                (self.loaded, self.document) = (Some(loaded), Some(document.clone()));
            }
            Ok(_) | Err(LoadError::Nothing(_)) => {}
            Err(error) => self.refuse(error, Some(document)),
        }
        if is_only_startup(document) {
            add(&mut self.findings.warnings, unknown_keys(document));
        }
    }

    fn refuse(&mut self, error: LoadError, document: Option<&Document>) {
        self.is_refused = true;
        let errors = &mut self.findings.errors;
        match error {
            LoadError::Decode(all) => add(errors, all),
            LoadError::Refused(all) => {
                add(errors, all.into_iter().map(|it| at_option(document, it)));
            }
            LoadError::Read { .. }
            | LoadError::Inaccessible(_)
            | LoadError::Format(_)
            | LoadError::Nothing(_) => {
                errors.push(Error::unplaced(error.to_string()));
            }
        }
    }
}

/// Equal for all names of a file.
fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

fn is_only_startup(document: &Document) -> bool {
    is_startup(document)
        && ["http", "tcp", "udp", "tls"].iter().all(|key| document.root.get(key).is_none())
}

/// Those that begin with `PONTOON_` do not count, because commands have such variables too.
fn has_startup_variables(environment: &[(String, String)]) -> bool {
    let variables: Vec<_> =
        environment.iter().filter(|(name, _)| name.starts_with("TRAEFIK_")).cloned().collect();
    is_startup(&node::environment(&variables))
}

/// The Compose file of the working directory, if a start would find no configuration.
fn default_project(env_files: &[PathBuf]) -> Vec<PathBuf> {
    let is_unconfigured = matches!(
        app::startup_file::load(&[]),
        Ok(Loaded { origin: Origin::Defaults, .. }) | Err(LoadError::Inaccessible(_))
    );
    let file = compose::Reader::default_file(env_files, &cli::environment());
    file.filter(|_| is_unconfigured).into_iter().collect()
}

/// In the order in which they are merged. `named` are the paths on the command line.
fn compose_files(inputs: Vec<Input>, named: &[PathBuf]) -> Vec<compose::File> {
    let mut files: Vec<_> = inputs
        .into_iter()
        .map(|it| compose::File { path: it.name.into(), text: it.text })
        .collect();
    // A directory lists `compose.override.yml` before `compose.yml`.
    if named.iter().any(|path| path.is_dir()) {
        files.sort_by_key(|it| {
            (
                it.path.parent().map(Path::to_owned),
                !FILE_NAMES.iter().any(|name| it.path.ends_with(name)),
            )
        });
    }
    files
}
