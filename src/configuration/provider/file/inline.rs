//! Names of files are replaced by their contents, so that every peer has them.

use std::fs;

use pontoon_config::machine;
use pontoon_config::value::FileOrContent;
use pontoon_dynamic::Configuration;

use super::named_files::NamedFiles;

/// Largest file that is taken in.
const SIZE_MAX: u64 = 4 << 20;

/// The result of replacing paths with file contents.
#[derive(Default)]
pub(crate) struct Inlined {
    pub problems: Vec<String>,
    /// The paths that remain because their files are unreadable.
    pub unread: Vec<String>,
    pub files: NamedFiles,
}

impl Inlined {
    /// Puts the content in the place of a file's name.
    pub(super) fn content(&mut self, value: &mut FileOrContent) -> Result<(), String> {
        if !value.is_path() {
            return Ok(());
        }
        let read = read(value.as_str());
        self.files.note(value.as_str(), read.as_deref());
        *value = FileOrContent(read?);
        Ok(())
    }
}

/// Puts contents in the place of names. What cannot be read stays a name and is reported.
pub(crate) fn contents(configuration: &mut Configuration) -> Inlined {
    let mut inlined = Inlined::default();
    configuration.each_file(|place, option, value| {
        if let Err(problem) = inlined.content(value) {
            // A single `name:hash` looks like the name of a file.
            let is_user = option.ends_with("usersFile") && value.as_str().contains(':');
            let problem = if is_user { problem.replace(value.as_str(), "…") } else { problem };
            inlined.problems.push(format!("{place}.{option}: {problem}"));
            inlined.unread.push(value.as_str().to_owned());
        }
    });
    inlined
}

pub(super) fn read(name: &str) -> Result<String, String> {
    let size = fs::metadata(machine::path(name)).map_err(|error| format!("{name}: {error}"))?.len();
    if size > SIZE_MAX {
        return Err(format!("{name}: {size} bytes, {SIZE_MAX} at most"));
    }
    let read = FileOrContent(name.to_owned()).read();
    let FileOrContent(mut text) = read.map_err(|error| format!("{name}: {error}"))?;
    // A content of one line must not look like a name to the next reader.
    if !text.contains('\n') {
        text.push('\n');
    }
    Ok(text)
}
