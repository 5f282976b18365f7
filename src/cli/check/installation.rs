//! Files of both configurations, read as a start would read them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pontoon_config::decode::Error;
use pontoon_config::node::Document;
use pontoon_provider::file::options::File;
use pontoon_provider::file::{read_as_file, read_file};
use pontoon_startup::unknown as unknown_keys;
use pontoon_startup::{Inputs, LoadError, Loaded, Origin, load_document};

use super::findings::{Findings, add};
use super::input::Input;
use super::source_positions::{Files, at_option};
use crate::{app, cli};

/// What files say together, and what could not be read of them.
#[derive(Default)]
pub(crate) struct Installation {
    pub(crate) loaded: Option<Loaded>,
    /// The file that `loaded` is of.
    pub(super) document: Option<Document>,
    pub(crate) files: Files,
    pub(crate) findings: Findings,
    /// The files that were read.
    pub(super) paths: BTreeSet<PathBuf>,
}

impl Installation {
    /// Reads files and folders, and what their `providers.file` names. Without any: what a start would read.
    pub(crate) fn read(paths: &[PathBuf]) -> Self {
        let mut all = Self::default();
        if paths.is_empty() {
            all.read_as_start();
        }
        for path in paths {
            if path.is_dir() {
                let folder = File { directory: path.display().to_string(), ..File::default() };
                all.list(&folder).iter().for_each(|path| all.read_both(path));
            } else {
                all.read_both(path);
            }
        }
        if let Some(file) = all.loaded.as_ref().and_then(|it| it.startup.providers.file.clone()) {
            for path in all.list(&file) {
                if all.is_new(&path) {
                    all.files.add(read_file(&path, unknown_keys), &mut all.findings);
                }
            }
        }
        all
    }

    fn read_as_start(&mut self) {
        let loaded = match cli::load(&[]) {
            Ok(loaded) => loaded,
            Err(error) => return self.refused(error, None),
        };
        match &loaded.origin {
            Origin::File(path) => self.read_both(path),
            Origin::Defaults => {
                let text = "no configuration found in the standard locations: specify files, or `-` for standard input";
                self.findings.warnings.push(Error::unplaced(text.to_owned()));
            }
            Origin::Flags | Origin::Environment => {}
        }
        self.loaded = Some(loaded);
    }

    fn list(&mut self, options: &File) -> Vec<PathBuf> {
        let (paths, problems) = app::files_of(options);
        let placed = |problem| at_option(self.document.as_ref(), problem);
        add(&mut self.findings.errors, problems.into_iter().map(placed));
        paths
    }

    /// Notes a file; false if it was read already, by whichever name.
    fn is_new(&mut self, path: &Path) -> bool {
        self.paths.insert(path.canonicalize().unwrap_or_else(|_| path.to_owned()))
    }

    fn read_both(&mut self, path: &Path) {
        if !self.is_new(path) {
            return;
        }
        match Input::read(path) {
            Ok(input) => {
                self.read_startup(&input);
                let looked = read_as_file(&input.name, input.text, input.format, unknown_keys);
                self.files.add(looked, &mut self.findings);
            }
            Err(error) => self.findings.errors.push(error),
        }
    }

    fn read_startup(&mut self, input: &Input) {
        // What does not parse may be a template: what is wrong with it is said of the dynamic configuration.
        let Ok(document) = input.parse() else { return };
        let inputs = Inputs { arguments: &[], environment: &[], read: &cli::read_bounded };
        match load_document(&inputs, &document) {
            Ok(loaded) => {
                if self.loaded.is_none() || app::has_startup_options(&loaded.startup) {
                    (self.loaded, self.document) = (Some(loaded), Some(document));
                }
            }
            Err(LoadError::Nothing(_)) => {}
            Err(error) => self.refused(error, Some(&document)),
        }
    }

    fn refused(&mut self, error: LoadError, document: Option<&Document>) {
        let errors = &mut self.findings.errors;
        match error {
            LoadError::Decode(all) => add(errors, all),
            LoadError::Refused(all) => {
                add(errors, all.into_iter().map(|it| at_option(document, it)));
            }
            LoadError::Read { .. } | LoadError::Format(_) | LoadError::Nothing(_) => {
                errors.push(Error::unplaced(error.to_string()));
            }
        }
    }
}
