//! The files of a rule set, in whichever layout they come.

use std::{
    collections::BTreeMap,
    fmt, fs,
    io::{self, Read},
    path::Path,
    sync::{Arc, OnceLock},
};

use crate::{
    Error, Options, Place, Rules, matcher,
    seclang::{self, Statement},
};

const FILES_MAX: usize = 2000;
const BYTES_MAX: usize = 32 << 20;
pub(crate) const SETUP: &str = "crs-setup.conf";
pub(crate) const SETUP_EXAMPLE: &str = "crs-setup.conf.example";

/// A rule set, and what has been compiled of it for [`Rules`] to share.
#[derive(Default)]
pub struct Library {
    /// By `rules/NAME`, `plugins/NAME`, or the name of the setup.
    files: BTreeMap<String, File>,
    version: Option<String>,
    pub(crate) cache: matcher::Cache,
}

pub(crate) struct File {
    pub(crate) name: Arc<str>,
    bytes: Vec<u8>,
    statements: OnceLock<Vec<Statement>>,
}

impl Library {
    pub fn empty() -> Self {
        Self::default()
    }

    /// Reads Debian's layout, a checkout, an unpacked release, or the `rules` folder of one of them.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let path =
            path.canonicalize().map_err(|source| Error::Read { path: path.into(), source })?;
        let rules = if path.join("rules").is_dir() { path.join("rules") } else { path };
        let root = rules.parent().filter(|_| rules.ends_with("rules")).unwrap_or(&rules);
        let mut files = Vec::new();
        read_folder(root, "", &mut files)?;
        read_folder(&rules, "rules/", &mut files)?;
        let mut further = vec![(root.join("plugins"), "plugins/")];
        if let Some(system) =
            root.ancestors().nth(3).filter(|_| root.ends_with("usr/share/modsecurity-crs"))
        {
            let local = system.join("etc/modsecurity/crs");
            further.extend([(local.join("plugins"), "plugins/"), (local, "rules/")]);
        }
        for (folder, prefix) in further.iter().filter(|(folder, _)| folder.is_dir()) {
            read_folder(folder, prefix, &mut files)?;
        }
        Self::from_files(files)
    }

    /// Takes the files of a release archive by their paths, under any top folder.
    pub fn from_files(mut files: Vec<(String, Vec<u8>)>) -> Result<Self, Error> {
        files.retain(|(path, _)| Self::wants(path));
        room(&files)?;
        // Tests and tools inside a release may have folders of the same names, further down.
        let top = files
            .iter()
            .filter_map(|(path, _)| split(path))
            .filter(|(_, name)| name.starts_with("rules/") && extension(name) == "conf")
            .map(|(top, _)| top.to_owned())
            .min_by_key(String::len)
            .ok_or(Error::NoRuleSet)?;
        let mut library = Self::default();
        for (path, mut bytes) in files {
            let Some((_, name)) = split(&path).filter(|(own, _)| *own == top) else { continue };
            if bytes.starts_with("\u{feff}".as_bytes()) {
                bytes.drain(..3);
            }
            library.files.insert(
                name.to_owned(),
                File { name: name.into(), bytes, statements: OnceLock::new() },
            );
        }
        library.version = library.files.values().find_map(File::version);
        match library.version {
            Some(version) if version.starts_with("2.") || version.starts_with("3.") => {
                Err(Error::TooOld { version })
            }
            _ => Ok(library),
        }
    }

    /// Whether a file of an archive may be part of the rule set.
    pub fn wants(path: &str) -> bool {
        split(path).is_some()
    }

    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Reads no file. The first call builds the automata, so it belongs on a blocking thread.
    pub fn compile(&self, options: &Options) -> Result<Rules, Error> {
        Rules::compile(self, options)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// The files of directives that a name with `*` stands for, in the order of their names.
    pub(crate) fn find(&self, pattern: &str) -> Vec<&File> {
        let pattern = pattern.trim_start_matches("@owasp_crs/").trim_start_matches('@');
        if matches!(pattern, SETUP | SETUP_EXAMPLE) {
            return self.files.get(SETUP).or(self.files.get(SETUP_EXAMPLE)).into_iter().collect();
        }
        let pattern =
            if pattern.contains('/') { pattern.to_owned() } else { format!("rules/{pattern}") };
        self.files
            .values()
            .filter(|file| extension(&file.name) == "conf" && glob(&pattern, &file.name))
            .collect()
    }

    pub(crate) fn data(&self, name: &str) -> Option<&[u8]> {
        let name = name.trim_start_matches("@owasp_crs/");
        let file = ["rules/", "plugins/", ""]
            .iter()
            .find_map(|folder| self.files.get(&format!("{folder}{name}")))?;
        Some(&file.bytes)
    }
}

impl fmt::Debug for Library {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Library").field("version", &self.version).finish_non_exhaustive()
    }
}

impl File {
    pub(crate) fn statements(&self) -> Result<&[Statement], Error> {
        if let Some(statements) = self.statements.get() {
            return Ok(statements);
        }
        let place = |line| Place::File { name: self.name.clone(), line };
        let statements = seclang::parse(&String::from_utf8_lossy(&self.bytes), &place)?;
        Ok(self.statements.get_or_init(|| statements))
    }

    fn version(&self) -> Option<String> {
        const SIGNATURE: &[u8] = b"SecComponentSignature \"OWASP_CRS/";
        let rest =
            self.bytes.get(memchr::memmem::find(&self.bytes, SIGNATURE)? + SIGNATURE.len()..)?;
        let version = rest
            .iter()
            .take(32)
            .take_while(|byte| byte.is_ascii_alphanumeric() || b".-".contains(byte));
        Some(version.copied().map(char::from).collect())
    }
}

fn extension(name: &str) -> &str {
    name.rsplit_once('.').map_or("", |(_, extension)| extension)
}

/// The top folder of a file that matters, and its name in the library.
fn split(path: &str) -> Option<(&str, &str)> {
    let mut segments = path.rsplit('/');
    let name = segments.next().filter(|name| !name.starts_with('.'))?;
    let folder = segments.next().filter(|folder| matches!(*folder, "rules" | "plugins"));
    let (top, inside) =
        path.split_at(path.len() - name.len() - folder.map_or(0, |folder| folder.len() + 1));
    if matches!(name, SETUP | SETUP_EXAMPLE) {
        return Some((top, name));
    }
    (folder.is_some() && matches!(extension(name), "conf" | "data" | "txt"))
        .then_some((top, inside))
}

/// How many more bytes the library may take.
fn room(files: &[(String, Vec<u8>)]) -> Result<usize, Error> {
    BYTES_MAX
        .checked_sub(files.iter().map(|(_, bytes)| bytes.len()).sum())
        .filter(|_| files.len() <= FILES_MAX)
        .ok_or(Error::TooLarge { files: FILES_MAX, bytes: BYTES_MAX })
}

fn read_folder(
    folder: &Path,
    prefix: &str,
    files: &mut Vec<(String, Vec<u8>)>,
) -> Result<(), Error> {
    let failed = |path: &Path, source: io::Error| Error::Read { path: path.into(), source };
    for entry in fs::read_dir(folder).map_err(|error| failed(folder, error))? {
        let entry = entry.map_err(|error| failed(folder, error))?;
        let (path, name) = (entry.path(), format!("{prefix}{}", entry.file_name().display()));
        if Library::wants(&name) && path.metadata().map_err(|error| failed(&path, error))?.is_file()
        {
            let (limit, mut bytes) = (room(files)? as u64 + 1, Vec::new());
            fs::File::open(&path)
                .and_then(|file| file.take(limit).read_to_end(&mut bytes))
                .map_err(|error| failed(&path, error))?;
            files.push((name, bytes));
        }
    }
    Ok(())
}

fn glob(pattern: &str, name: &str) -> bool {
    let mut pieces = pattern.split('*');
    let Some(rest) = pieces.next().and_then(|first| name.strip_prefix(first)) else { return false };
    let Some(last) = pieces.next_back() else { return rest.is_empty() };
    pieces
        .try_fold(rest, |rest, piece| Some(rest.split_once(piece)?.1))
        .is_some_and(|rest| rest.ends_with(last))
}
