//! Writes the report of a run: `report.html` for people, and `report.json` for programs.

mod digest;
mod finding;
mod html;
pub(crate) mod model;
mod plot;
#[cfg(test)]
mod tests;
mod text;

use std::io;
use std::path::Path;

use digest::Digest;
pub(crate) use model::Page;

/// Writes `report.html` and `report.json` into `directory`, which must exist.
pub(crate) fn write(directory: &Path, page: &Page) -> io::Result<()> {
    let digest = Digest::new(page);
    std::fs::write(directory.join("report.json"), serde_json::to_vec(&digest)?)?;
    std::fs::write(directory.join("report.html"), html::render(&digest)?)
}
