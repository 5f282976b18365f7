//! Items that a command takes as arguments, or from a file with one on each line.

use std::path::Path;

use anyhow::Context as _;
use pontoon_config::value::{list_items, read_text};

/// `given`, then the lines of `file`, without blank ones and comments after `#`.
pub(super) fn items(given: &[String], file: Option<&Path>) -> anyhow::Result<Vec<String>> {
    let read = |path: &Path| read_text(path).with_context(|| format!("reading {}", path.display()));
    let text = file.map(read).transpose()?.unwrap_or_default();
    Ok(given.iter().cloned().chain(list_items(&text).map(str::to_owned)).collect())
}
