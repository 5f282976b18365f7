//! Why a rule set cannot be read or compiled.

use std::{fmt, io, path::PathBuf, sync::Arc};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read `{}`: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error(
        "no rule set found: it is a directory with `rules/*.conf`, as a release of the Core Rule Set has"
    )]
    NoRuleSet,
    #[error(
        "the rule set has more than {files} files or {bytes} bytes: keep only rules in its directory"
    )]
    TooLarge { files: usize, bytes: usize },
    #[error("the Core Rule Set {version} is too old: use version 4")]
    TooOld { version: String },
    #[error("`crsEnabled` needs a rule set: set `waf.rules` or run `pontoon waf install`")]
    NotInstalled,
    #[error("{place}: {problem}")]
    Directive { place: Place, problem: Problem },
    #[error("`{name}` must be {expected}")]
    Option { name: &'static str, expected: &'static str },
    #[error("exclusion {number}: {remedy}")]
    Exclusion { number: usize, remedy: &'static str },
}

/// Where a directive stands. Numbers count from 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// A file of the rule set.
    File { name: Arc<str>, line: usize },
    /// A file of the operator.
    Own { name: Arc<str>, line: usize },
    /// An entry of `directives`; with a line if it has several.
    Entry { number: usize, line: Option<usize> },
}

impl Place {
    pub(crate) fn is_own(&self) -> bool {
        !matches!(self, Self::File { .. })
    }

    pub(crate) fn error(&self, problem: Problem) -> Error {
        Error::Directive { place: self.clone(), problem }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { name, line } | Self::Own { name, line } => {
                write!(formatter, "{name}, line {line}")
            }
            Self::Entry { number, line: None } => {
                write!(formatter, "entry {number} of `directives`")
            }
            Self::Entry { number, line: Some(line) } => {
                write!(formatter, "entry {number} of `directives`, line {line}")
            }
        }
    }
}

/// What is wrong with a directive.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    #[error("unknown or unsupported {kind} `{name}`: correct or remove it")]
    Unknown { kind: &'static str, name: String },
    #[error("found `{found}`: write {expected}")]
    Invalid { found: String, expected: &'static str },
    #[error("unterminated quote: close it")]
    OpenQuote,
    #[error("the expression does not compile ({0}): write it in the syntax of RE2")]
    Expression(String),
    #[error("the rule has no id: add `id:NUMBER` to its actions")]
    NoId,
    #[error("id {id} is already used ({first}): give each rule a unique id")]
    DuplicateId { id: u32, first: Place },
    #[error("no `SecRule` follows `chain`: add one, or remove `chain`")]
    OpenChain,
    #[error(
        "id, phase, skips and disruptive actions belong to the first rule of a chain: move them there"
    )]
    ActionInChain,
    #[error(
        "there is no file `{0}`: write the path of a file, or `@owasp_crs/NAME` for one of the rule set"
    )]
    NoFile(String),
    #[error(
        "the rule set has no file `{0}`, and only the file provider can name other files: put the content in `directives`"
    )]
    FilesNotAllowed(String),
    #[error("cannot read {0}")]
    Unreadable(String),
    #[error("`{0}` is part of the rule set: set `crsEnabled: true`")]
    NotEnabled(String),
    #[error("too many includes, or a file includes itself: include each file once")]
    Includes,
}

impl Problem {
    pub(crate) fn unknown(kind: &'static str, name: &str) -> Self {
        Self::Unknown { kind, name: crate::printable::printable(name.as_bytes(), 80) }
    }

    pub(crate) fn invalid(found: &str, expected: &'static str) -> Self {
        Self::Invalid { found: crate::printable::printable(found.as_bytes(), 80), expected }
    }
}
