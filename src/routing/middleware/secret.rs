//! Options that logs must not show.

use std::fmt;

use pontoon_config::value::FileOrContent;
use serde::{Deserialize, Serialize};

use super::BuildError;

/// A text that `Debug` hides.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// A list of texts that `Debug` hides.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(transparent)]
pub struct Secrets(pub Vec<String>);

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({} …)", self.0.len())
    }
}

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
    inline: &'a Secrets,
    file: &'a FileOrContent,
) -> impl Iterator<Item = &'a str> {
    let of_file = file.as_str().lines().map(str::trim);
    of_file
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .chain(inline.0.iter().map(|user| user.trim()))
}
