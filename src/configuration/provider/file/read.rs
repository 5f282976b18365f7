//! One file to a configuration: templated, decoded, with the contents of the files that it names.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pontoon_base::clock;
use pontoon_config::decode;
use pontoon_config::machine;
use pontoon_config::node::{Document, Format, SIZE_MAX};
use pontoon_config::value::read_text;
use pontoon_dynamic::Configuration;
use pontoon_template as template;

use super::named_files::NamedFiles;
use super::{Source, credentials, inline, model_files, rule_files};
use crate::Entries;

/// Folders below the one that is read; links in circles end here.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 10_000;

/// Finds the keys at the root of a file that no configuration has. A file may hold startup configuration, too, which
/// providers do not know.
pub(crate) type UnknownKeys = fn(&Document) -> Vec<decode::Error>;

/// The files of a source.
#[derive(Default)]
pub(super) struct Files {
    /// In the order in which they count.
    pub(super) paths: Vec<PathBuf>,
    /// Folders below that cannot be read, such as `lost+found`, and why.
    pub(super) unread: Vec<(PathBuf, String)>,
}

pub(super) fn files(source: &Source) -> Result<Files, String> {
    match source {
        Source::File(file) => {
            if Format::of(file).is_none() {
                return Err(format!(
                    "{}: unsupported file extension: use .toml, .yaml or .yml",
                    file.display()
                ));
            }
            Ok(Files { paths: vec![file.clone()], unread: Vec::new() })
        }
        Source::Folder(folder) => {
            let mut files = Files::default();
            walk(folder, DEPTH_MAX, &mut files)?;
            files.paths.sort();
            Ok(files)
        }
    }
}

fn walk(folder: &Path, depth: usize, files: &mut Files) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
    for path in machine::list(folder).map_err(failed)? {
        // Kubernetes keeps the real files in hidden folders beside the links to them.
        let hidden = path.file_name().unwrap_or_default().to_string_lossy().starts_with("..");
        if hidden {
            continue;
        }
        if machine::is_directory(&path) {
            if depth > 0
                && let Err(problem) = walk(&path, depth - 1, files)
            {
                files.unread.push((path, problem));
            }
        } else if matches!(Format::of(&path), Some(Format::Toml | Format::Yaml))
            && files.paths.len() < FILES_MAX
        {
            files.paths.push(path);
        }
    }
    Ok(())
}

/// What a file says.
pub(super) struct Read {
    pub(super) configuration: Configuration,
    /// For what was left out of it.
    pub(super) warnings: Vec<decode::Error>,
    /// Of objects that cannot be used; the others can.
    pub(super) mistakes: Vec<decode::Error>,
    /// The other files whose contents it has taken in.
    pub(super) named: NamedFiles,
    /// Files that it names and that cannot be read.
    pub(super) unread: Vec<String>,
    /// The file itself, to say where something stands in it.
    pub(super) document: Document,
}

/// A file that is looked at alone: what it says, and where.
pub struct Looked {
    pub configuration: Configuration,
    /// For what was left out of it.
    pub warnings: Vec<decode::Error>,
    /// Of objects that cannot be used; the others can.
    pub mistakes: Vec<decode::Error>,
    pub document: Document,
    /// See [`template::Rendered::unset`].
    pub unset: BTreeSet<String>,
}

/// Reads a file.
pub fn read_file(path: &Path, unknown_keys: UnknownKeys) -> Result<Looked, Vec<decode::Error>> {
    Looked::at(Text::of_file(path, |_| clock::now())?, unknown_keys)
}

/// Reads `text` as if it stood in the file `name`.
pub fn read_as_file(
    name: &str,
    text: String,
    format: Format,
    unknown_keys: UnknownKeys,
) -> Result<Looked, Vec<decode::Error>> {
    Looked::at(Text::new(name.to_owned(), text, format, |_| clock::now())?, unknown_keys)
}

impl Read {
    /// Puts warnings about unknown keys in front of the others.
    pub(super) fn checked(mut self, unknown_keys: UnknownKeys) -> Self {
        self.warnings.splice(0..0, unknown_keys(&self.document));
        self
    }
}

impl Looked {
    fn at(text: Text, unknown_keys: UnknownKeys) -> Result<Self, Vec<decode::Error>> {
        let Read { configuration, warnings, mistakes, document, .. } =
            understand(&text)?.checked(unknown_keys);
        Ok(Self { configuration, warnings, mistakes, document, unset: text.unset })
    }
}

/// The entries of a text that stands in no file.
pub fn entries_of(text: &str) -> Result<Entries, String> {
    let failed = |error: decode::Error| error.to_string();
    let document = Document::parse("routes", text, Format::Yaml).map_err(failed)?.handmade();
    let (mut configuration, _) = Configuration::decode_whole(&document).map_err(failed)?;
    if let Some(problem) = inline::contents(&mut configuration).problems.into_iter().next() {
        return Err(problem);
    }
    let entries = configuration.entries().into_iter();
    Ok(entries.map(|(key, value)| (key.into(), value.into())).collect())
}

/// The text of a file, before anything of it is understood.
pub(super) struct Text {
    shown: String,
    format: Format,
    /// As it is written, if that is a template.
    pub(super) template: Option<String>,
    pub(super) rendered: String,
    unset: BTreeSet<String>,
}

impl Text {
    /// `now` says what time it is for a template, since the epoch.
    pub(super) fn of_file(
        path: &Path,
        now: impl FnOnce(&str) -> Duration,
    ) -> Result<Self, Vec<decode::Error>> {
        let shown = path.display().to_string();
        let other = |message: String| vec![decode::Error::of_file(&shown, message)];
        let format =
            Format::of(path).ok_or_else(|| other("unsupported file extension".to_owned()))?;
        let facts = fs::metadata(machine::path(path)).map_err(|error| other(error.to_string()))?;
        if facts.file_type().is_fifo() {
            // It would be waited for.
            return Err(other("is a pipe".to_owned()));
        }
        let size = facts.len();
        if size > SIZE_MAX as u64 {
            return Err(other(format!("{size} bytes, {SIZE_MAX} at most")));
        }
        let text = read_text(path).map_err(|error| other(error.to_string()))?;
        Self::new(shown, text, format, now)
    }

    fn new(
        shown: String,
        text: String,
        format: Format,
        now: impl FnOnce(&str) -> Duration,
    ) -> Result<Self, Vec<decode::Error>> {
        if !text.contains("{{") {
            return Ok(Self {
                shown,
                format,
                template: None,
                rendered: text,
                unset: BTreeSet::new(),
            });
        }
        let template::Rendered { text: rendered, unset } =
            template::render(&shown, text.clone(), now(&text)).map_err(|error| vec![error])?;
        Ok(Self { shown, format, template: Some(text), rendered, unset })
    }
}

/// What a text says.
pub(super) fn understand(text: &Text) -> Result<Read, Vec<decode::Error>> {
    let shown = text.shown.as_str();
    let document = Document::parse(shown, &text.rendered, text.format)
        .map_err(|error| vec![error])?
        .handmade();
    let decoded = Configuration::decode_whole(&document);
    let ((mut configuration, passed_over), mistakes) = match decoded {
        Ok(decoded) => (decoded, Vec::new()),
        Err(first) => {
            let (configuration, mistakes) = sound(&document, first)?;
            ((configuration, Vec::new()), mistakes)
        }
    };
    let mut inlined = inline::contents(&mut configuration);
    credentials::resolve(&mut configuration, &mut inlined);
    model_files::resolve(&mut configuration, &mut inlined);
    rule_files::resolve(&mut configuration, &mut inlined);
    let left_out = inlined.problems.into_iter().map(|text| decode::Error::of_file(shown, text));
    let warnings = passed_over.into_iter().chain(left_out);
    Ok(Read {
        configuration,
        warnings: warnings.collect(),
        mistakes,
        named: inlined.files,
        unread: inlined.unread,
        document,
    })
}

/// What can be used of a document that has `first` among its mistakes, and all of them: whoever mends a file wants to know
/// them at once. An error if one of them is not an object's own.
fn sound(
    document: &Document,
    first: decode::Error,
) -> Result<(Configuration, Vec<decode::Error>), Vec<decode::Error>> {
    let (configuration, mut mistakes) = Configuration::decode_each(document);
    if mistakes.is_empty() {
        mistakes.push(first);
    }
    let in_objects = mistakes.iter().all(|mistake| mistake.in_object);
    if in_objects { Ok((configuration, mistakes)) } else { Err(mistakes) }
}
