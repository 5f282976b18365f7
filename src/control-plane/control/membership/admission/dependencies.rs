//! The files that a peer's configuration needs, for a machine that joins: routes, certificates, passwords, databases.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pontoon_provider::file::FileProvider;
use pontoon_startup::Startup;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// All files together. In base64 they must fit into one response.
const BYTES_MAX: u64 = 48 << 20;
/// Startup options that name what a peer writes itself, or what a joining machine gets in another way.
const OWN_OPTIONS: [&str; 9] = [
    "accessLog",
    "api",
    "backups",
    "certificateExports",
    "dataDir",
    "file",
    "log",
    "secretFile",
    "storage",
];

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependencies {
    pub files: Vec<Dependency>,
    /// Directories, and files that are unreadable or too large: the operator has to copy them.
    pub omitted: Vec<PathBuf>,
    /// Relative paths begin at `dataDir`, as under the systemd unit.
    pub runs_in_data_dir: bool,
    /// Where relative paths begin on the peer. It is empty if the peer runs 0.4.0.
    #[serde(default)]
    pub working_directory: PathBuf,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Dependency {
    /// As the configuration names it.
    pub path: PathBuf,
    pub is_executable: bool,
    base64: String,
}

impl Dependency {
    pub fn content(&self) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(&self.base64).ok()
    }

    fn read(path: &Path, bytes_left: &mut u64) -> Option<Self> {
        let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        *bytes_left = bytes_left.checked_sub(metadata.len())?;
        let (is_executable, content) =
            (metadata.permissions().mode() & 0o111 != 0, fs::read(path).ok()?);
        Some(Self { path: path.to_owned(), is_executable, base64: BASE64_STANDARD.encode(content) })
    }
}

impl Dependencies {
    /// Blocks.
    pub(super) fn read(startup: &Startup, startup_file: &Path) -> Self {
        let is_same =
            |one: &Path, other: &Path| fs::canonicalize(one).ok() == fs::canonicalize(other).ok();
        let runs_in_data_dir =
            startup.cluster.iter().any(|it| is_same(it.data_dir.as_ref(), ".".as_ref()));
        let working_directory = std::env::current_dir().unwrap_or_default();
        let mut found = Self { runs_in_data_dir, working_directory, ..Self::default() };
        let (mut bytes_left, mut seen) = (BYTES_MAX, BTreeSet::new());
        for path in paths(startup)
            .into_iter()
            .filter(|path| seen.insert(path.clone()) && !is_same(path, startup_file))
        {
            match Dependency::read(&path, &mut bytes_left) {
                Some(file) => found.files.push(file),
                None => found.omitted.push(path),
            }
        }
        found
    }
}

/// Route files come first, so that they always fit. Objects from the API or from labels are not searched, because their
/// authors may not read this machine's files.
fn paths(startup: &Startup) -> Vec<PathBuf> {
    let provider = startup
        .providers
        .file
        .as_ref()
        .and_then(|file| FileProvider::new(file, |_| Vec::new()).ok());
    let (mut paths, objects) =
        provider.and_then(|provider| provider.dependencies().ok()).unwrap_or_default();
    for object in objects.values().filter_map(|bytes| serde_json::from_slice::<Value>(bytes).ok()) {
        visit("", &object, &[], &mut |option, path| {
            let option = option.to_ascii_lowercase();
            let names_file = option.ends_with("file")
                || option.ends_with("filepath") && !option.starts_with("log");
            if names_file && path.is_file() || option == "root" && path.is_dir() {
                paths.push(path.to_owned());
            }
        });
    }
    visit(
        "",
        &serde_json::to_value(startup).unwrap_or_default(),
        &OWN_OPTIONS,
        &mut |option, path| {
            if path.is_file() || ["path", "rules"].contains(&option) && path.is_dir() {
                paths.push(path.to_owned());
            }
        },
    );
    paths
}

/// Calls `found` with each text in `value`, and the name of its option.
fn visit(option: &str, value: &Value, skipped: &[&str], found: &mut dyn FnMut(&str, &Path)) {
    match value {
        _ if skipped.contains(&option) => {}
        Value::String(text) => found(option, Path::new(text)),
        Value::Array(items) => items.iter().for_each(|item| visit(option, item, skipped, found)),
        Value::Object(members) => {
            for (name, member) in members {
                visit(name, member, skipped, found);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
