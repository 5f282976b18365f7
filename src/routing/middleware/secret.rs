//! The lists of users of `basicAuth` and `digestAuth`.

use pontoon_config::value::{FileOrContent, Secret};

use super::BuildError;

/// The error for an item of [`lines`] without the `expected` format. The item may be the name of a missing file.
pub(super) fn refused(file: &FileOrContent, line: &str, expected: &'static str) -> BuildError {
    if file.is_path() && line == file.as_str().trim() {
        BuildError::option("usersFile", "the file cannot be read")
    } else {
        BuildError::option("users", expected)
    }
}

/// The trimmed user entries of the file, then those of the option. If a name occurs twice, the later entry wins.
pub(super) fn lines<'a>(
    inline: &'a [Secret],
    file: &'a FileOrContent,
) -> impl Iterator<Item = &'a str> {
    let of_file = file.as_str().lines().map(str::trim);
    of_file
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .chain(inline.iter().map(|user| user.expose().trim()))
}
