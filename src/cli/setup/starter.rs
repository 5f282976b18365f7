//! The starter configuration. Its source is the Debian package's file, from which `pontoon proxy` and `pontoon cluster init`
//! derive theirs.

use std::path::Path;

use serde_json::json;

/// What a first installation of the package gets.
pub(super) const PACKAGED: &str = include_str!("../../../deploy/package.d/pontoon.yml");
/// What installations of 0.3.0 and earlier keep through upgrades.
pub(super) const PACKAGED_0_3: &str = include_str!("packaged-0.3.yml");
pub(super) const RESOLVER: &str = "letsencrypt";

/// Comments out the lines that need an email address.
const HTTPS: &str = "#https ";
const EMAIL: &str = "\"you@example.com\"";
/// Begins the part that is only for the package.
const PACKAGE_PART: &str = "\n# Routers and services.";

/// The entry points and the resolver, without the package's paths.
pub(super) fn portable() -> &'static str {
    PACKAGED.split_once(PACKAGE_PART).map_or(PACKAGED, |(portable, _)| portable)
}

/// The entry points and the resolver of a process without a data directory.
pub(in crate::cli) fn standalone(email: &str, storage: &Path) -> String {
    let text = keep_lines(&with_https(portable(), email), |line| !line.starts_with('#'));
    format!("{text}      storage: {}\n", json!(storage.display().to_string()))
}

/// Does what the file's comment asks of the operator.
pub(super) fn with_https(text: &str, email: &str) -> String {
    let enabled = without_https(&text.replace(&format!("\n{HTTPS}"), "\n"));
    enabled.replace(EMAIL, &json!(email).to_string())
}

/// Removes the commented lines, and the comment about them.
pub(super) fn without_https(text: &str) -> String {
    keep_lines(text, |line| !(line.starts_with('#') && line.contains(HTTPS)))
}

/// Whether `text` is the packaged file, with HTTPS enabled for `email` if there is one.
pub(super) fn is_packaged(text: &str, email: Option<&str>) -> bool {
    email.map_or(text == PACKAGED, |email| without_https(text) == with_https(PACKAGED, email))
}

fn keep_lines(text: &str, is_kept: fn(&str) -> bool) -> String {
    text.split_inclusive('\n').filter(|line| is_kept(line)).collect()
}
