//! Reads one file: renders its template, decodes it, and inlines the files that it references.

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

/// The maximum depth of subdirectories, which also ends symlink loops.
const DEPTH_MAX: usize = 16;
const FILES_MAX: usize = 10_000;

/// Finds the keys at the root of a file that no configuration has. A file may hold startup configuration, too, which
/// providers do not know.
pub(crate) type UnknownKeys = fn(&Document) -> Vec<decode::Error>;

/// The files of a source.
#[derive(Default)]
pub(super) struct Files {
    /// In order of precedence.
    pub(super) paths: Vec<PathBuf>,
    /// Unreadable subdirectories, such as `lost+found`, with their errors.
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
        Source::Directory(directory) => {
            let mut files = Files::default();
            walk(directory, DEPTH_MAX, &mut files)?;
            files.paths.sort();
            Ok(files)
        }
    }
}

fn walk(directory: &Path, depth: usize, files: &mut Files) -> Result<(), String> {
    let failed = |error: std::io::Error| format!("{}: {error}", directory.display());
    for path in machine::list(directory).map_err(failed)? {
        // Kubernetes keeps the real files in hidden directories, next to the symlinks to them.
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

/// A decoded file, with the details that the provider's cache needs.
pub(super) struct Read {
    pub(super) configuration: Configuration,
    /// Warnings about ignored parts.
    pub(super) warnings: Vec<decode::Error>,
    /// The errors of invalid objects. The other objects are usable.
    pub(super) mistakes: Vec<decode::Error>,
    /// The files whose contents were inlined.
    pub(super) named: NamedFiles,
    /// Referenced files that cannot be read.
    pub(super) unread: Vec<String>,
    /// The syntax tree, for source positions.
    pub(super) document: Document,
}

/// A file that was parsed on its own, with its source positions.
pub struct ParsedFile {
    pub configuration: Configuration,
    /// Warnings about ignored parts.
    pub warnings: Vec<decode::Error>,
    /// The errors of invalid objects. The other objects are usable.
    pub mistakes: Vec<decode::Error>,
    pub document: Document,
    /// See [`template::Rendered::unset`].
    pub unset: BTreeSet<String>,
}

/// Reads a file.
pub fn read_file(path: &Path, unknown_keys: UnknownKeys) -> Result<ParsedFile, Vec<decode::Error>> {
    ParsedFile::new(Text::of_file(path, |_| clock::now())?, unknown_keys)
}

/// Parses `text` as the content of the file `name`.
pub fn read_as_file(
    name: &str,
    text: String,
    format: Format,
    unknown_keys: UnknownKeys,
) -> Result<ParsedFile, Vec<decode::Error>> {
    ParsedFile::new(Text::new(name.to_owned(), text, format, |_| clock::now())?, unknown_keys)
}

impl Read {
    /// Puts warnings about unknown keys in front of the others.
    pub(super) fn checked(mut self, unknown_keys: UnknownKeys) -> Self {
        self.warnings.splice(0..0, unknown_keys(&self.document));
        self
    }
}

impl ParsedFile {
    fn new(text: Text, unknown_keys: UnknownKeys) -> Result<Self, Vec<decode::Error>> {
        let Read { configuration, warnings, mistakes, document, .. } =
            parse(&text)?.checked(unknown_keys);
        Ok(Self { configuration, warnings, mistakes, document, unset: text.unset })
    }
}

/// Decodes YAML that does not come from a file.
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

/// The text of a file, before parsing.
pub(super) struct Text {
    shown: String,
    format: Format,
    /// The original text, if it is a template.
    pub(super) template: Option<String>,
    pub(super) rendered: String,
    unset: BTreeSet<String>,
}

impl Text {
    /// `now` returns the Unix time to render a template with.
    pub(super) fn of_file(
        path: &Path,
        now: impl FnOnce(&str) -> Duration,
    ) -> Result<Self, Vec<decode::Error>> {
        let shown = path.display().to_string();
        let other = |message: String| vec![decode::Error::of_file(&shown, message)];
        let format =
            Format::of(path).ok_or_else(|| other("unsupported file extension".to_owned()))?;
        let metadata =
            fs::metadata(machine::path(path)).map_err(|error| other(error.to_string()))?;
        if metadata.file_type().is_fifo() {
            // Reading it would block.
            return Err(other("is a pipe".to_owned()));
        }
        let size = metadata.len();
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

/// Parses and decodes a text, and inlines the files that it references.
pub(super) fn parse(text: &Text) -> Result<Read, Vec<decode::Error>> {
    let shown = text.shown.as_str();
    let document = Document::parse(shown, &text.rendered, text.format)
        .map_err(|error| vec![error])?
        .handmade();
    let decoded = Configuration::decode_whole(&document);
    let ((mut configuration, ignored), mistakes) = match decoded {
        Ok(decoded) => (decoded, Vec::new()),
        Err(first) => {
            let (configuration, mistakes) = decode_valid_objects(&document, first)?;
            ((configuration, Vec::new()), mistakes)
        }
    };
    let mut inlined = inline::contents(&mut configuration);
    credentials::resolve(&mut configuration, &mut inlined);
    model_files::resolve(&mut configuration, &mut inlined);
    rule_files::resolve(&mut configuration, &mut inlined);
    let left_out = inlined.problems.into_iter().map(|text| decode::Error::of_file(shown, text));
    let warnings = ignored.into_iter().chain(left_out);
    Ok(Read {
        configuration,
        warnings: warnings.collect(),
        mistakes,
        named: inlined.files,
        unread: inlined.unread,
        document,
    })
}

/// Returns the valid objects of a document that failed with `first`, and all errors, so that they can be fixed in one pass. Fails
/// if an error is not confined to one object.
fn decode_valid_objects(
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
