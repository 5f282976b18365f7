//! The files that a firewall's directives name, published with its options so that every peer has them.
//!
//! This only finds names and reads them; the firewall parses the directives, and reports what is missing.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fs, io};

use pontoon_config::machine;
use pontoon_config::value::FileOrContent;
use pontoon_dynamic::Configuration;
use pontoon_middleware::plugin::config::{FILES, SECRETS};
use regex::Regex;
use serde_json::{Value, json};

use super::inline::Inlined;

/// For one middleware.
const FILES_MAX: usize = 256;
const BYTES_MAX: usize = 8 << 20;

static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
    let include = r#"include(?<optional>optional)?[ \t]+["']?(?<rules>[^"']+)"#;
    let list = r#"secrule[ \t].*?["'][! \t]*@(?:pm|ipmatch)f(?:romfile)?[ \t]+(?<lists>[^"']+)"#;
    Regex::new(&format!("(?i)^(?:{include}|{list})")).expect("the expression is a constant")
});

pub(super) fn resolve(configuration: &mut Configuration, inlined: &mut Inlined) {
    let middlewares = configuration.http.iter_mut().flat_map(|http| http.middlewares.values_mut());
    for plugin in middlewares.filter_map(|middleware| middleware.plugin.as_mut()) {
        // The startup configuration chooses the firewall's name, so it is known by its option `directives`.
        let Some(options) = plugin.0.values_mut().find_map(Value::as_object_mut) else { continue };
        let directives = options.iter().find(|(key, _)| key.eq_ignore_ascii_case("directives"));
        let entries: Vec<&str> = match directives {
            Some((_, Value::Array(entries))) => entries.iter().filter_map(Value::as_str).collect(),
            Some((_, Value::String(entry))) => vec![entry],
            _ => continue,
        };
        let mut reader = Reader { inlined, files: Vec::new(), texts: BTreeMap::new() };
        reader.scan("", &entries.join("\n"));
        if !reader.files.is_empty() {
            options.insert(FILES.to_owned(), reader.files.into());
            // As secrets, the contents are hidden from the API.
            let texts =
                reader.texts.into_iter().map(|(name, value)| json!({"name": name, "value": value}));
            plugin.0.insert(SECRETS.to_owned(), texts.collect());
        }
    }
}

struct Reader<'a> {
    inlined: &'a mut Inlined,
    files: Vec<Value>,
    /// Keyed by each file's name in `files`.
    texts: BTreeMap<String, String>,
}

impl Reader<'_> {
    /// `from` is the path of the file that has `text`; empty for `directives`.
    fn scan(&mut self, from: &str, text: &str) {
        let lines = text.lines().map(str::trim_ascii).filter(|line| !line.starts_with('#'));
        let joined = lines.collect::<Vec<_>>().join("\n").replace("\\\n", "");
        for found in joined.lines().filter_map(|line| REFERENCE.captures(line)) {
            if let Some(name) = found.name("rules") {
                self.add(from, name.as_str(), found.name("optional").is_some(), true);
            }
            for name in found.name("lists").iter().flat_map(|it| it.as_str().split_whitespace()) {
                self.add(from, name, false, false);
            }
        }
    }

    fn add(&mut self, from: &str, name: &str, is_optional: bool, has_rules: bool) {
        if name.starts_with('@')
            || self.files.iter().any(|it| it["from"] == from && it["name"] == name)
        {
            return;
        }
        // A bare name that is not on the disk may be that of a file of the rule set.
        let may_be_missing =
            is_optional || !["/", "./", "../"].iter().any(|it| name.starts_with(it));
        let pattern = Path::new(from).parent().unwrap_or(Path::new("")).join(name);
        let paths = expand(&pattern);
        self.inlined.files.note_pattern(&pattern, &paths);
        let paths = match paths {
            Ok(paths) => paths,
            Err(error) if may_be_missing && error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => return self.fail(from, name, &format!("{}: {error}", pattern.display())),
        };
        for path in paths {
            let path = path.to_string_lossy();
            let text = match self.read(&path) {
                Ok(text) => text,
                Err(error) => return self.fail(from, name, &error),
            };
            let key = format!("urn:file:{path}");
            self.files.push(json!({"from": from, "name": name, "path": path, "text": key}));
            self.texts.insert(key, text.clone());
            if has_rules {
                self.scan(&path, &text);
            }
        }
    }

    fn read(&mut self, path: &str) -> Result<String, String> {
        // A pipe or a device would be waited for.
        if !machine::path(path).is_file() {
            let error = format!("{path}: it is not a regular file");
            self.inlined.files.note(path, Err(&error));
            return Err(error);
        }
        let mut file = FileOrContent(path.to_owned());
        self.inlined.content(&mut file)?;
        let bytes = self.texts.values().map(String::len).sum::<usize>() + file.0.len();
        if self.files.len() >= FILES_MAX || bytes > BYTES_MAX {
            return Err(format!(
                "{path}: a firewall can name {FILES_MAX} files and {BYTES_MAX} bytes at most"
            ));
        }
        Ok(file.0)
    }

    fn fail(&mut self, from: &str, name: &str, error: &str) {
        self.files.push(json!({"from": from, "name": name, "path": name, "error": error}));
        self.inlined.unread.push(name.to_owned());
    }
}

/// The files that match a path, sorted. Its last segment may have `*`, which matches no hidden file.
pub(super) fn expand(pattern: &Path) -> io::Result<Vec<PathBuf>> {
    let pattern: PathBuf = pattern.components().collect();
    let Some(name) = pattern.file_name().and_then(OsStr::to_str).filter(|it| it.contains('*'))
    else {
        return fs::metadata(machine::path(&pattern)).map(|_| vec![pattern]);
    };
    let wanted = Regex::new(&format!("^{}$", regex::escape(name).replace(r"\*", ".*")))
        .map_err(io::Error::other)?;
    let directory = super::watch::directory_of(&pattern);
    let mut paths = machine::list(&directory)?;
    paths.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with('.') && wanted.is_match(&name) && !machine::is_directory(path)
    });
    Ok(paths)
}
