//! The lists of users of `basicAuth` and `digestAuth`.

use pontoon_config::value::{FileOrContent, Secret};

use super::BuildError;

/// Why a line of [`lines`] is none of `expected`: a file that is missing is still its name.
pub(super) fn refused(file: &FileOrContent, line: &str, expected: &'static str) -> BuildError {
    if file.is_path() && line == file.as_str().trim() {
        BuildError::option("usersFile", "the file cannot be read")
    } else {
        BuildError::option("users", expected)
    }
}

/// The users of a file, then those of the option, without the blanks around them: of two with one name, the later
/// counts.
pub(super) fn lines<'a>(
    inline: &'a [Secret],
    file: &'a FileOrContent,
) -> impl Iterator<Item = &'a str> {
    let of_file = file.as_str().lines().map(str::trim);
    of_file
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .chain(inline.iter().map(|user| user.expose().trim()))
}
