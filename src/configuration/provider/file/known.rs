//! The cache of parsed files. Only files that may have changed are read again, and only their objects are merged again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pontoon_base::clock;
use pontoon_config::decode;
use pontoon_dynamic::mistake;
use pontoon_state::{Document, Entry, Map, Value};
use pontoon_tls::certificate::Pair;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;
use tracing::debug;

use super::fingerprint::Fingerprint;
use super::last_known_good::StandIn;
use super::named_files::NamedFiles;
use super::{Place, Source, read, source_positions};
use crate::Entries;
use crate::invalid_objects::{self, shown};

/// How long a file is empty before that counts.
pub(super) const EMPTY_SETTLE: Duration = Duration::from_secs(1);
/// Once this many active entries have changed, the cached files are searched for equal ones to share.
const SHARE_FROM: usize = 256;
pub(super) const CERTIFICATES: &str = "tls/certificates/";

/// The last valid content of each file, and the merged result.
#[derive(Default)]
pub(super) struct FileCache {
    files: BTreeMap<PathBuf, File>,
    merged: Entries,
    /// The keys that are defined in more than one file.
    repeated: BTreeSet<Arc<str>>,
    digest: Option<(Entries, String)>,
    /// The active entries when the cache last shared their memory.
    active: Map<Arc<str>, Entry>,
    /// Set until this peer has read all its files successfully.
    stand_in: Option<StandIn>,
    /// `debugLogGeneratedTemplate`
    renderings: Option<Renderings>,
    unknown_keys: Option<read::UnknownKeys>,
}

/// The digest of each file's last logged rendering, so that polling does not log a template repeatedly.
#[derive(Default)]
struct Renderings(BTreeMap<PathBuf, [u8; 32]>);

impl Renderings {
    /// Logs a file's rendered template if it has changed.
    fn log(&mut self, path: &Path, template: &str, rendered: &str) {
        let digest = Sha256::new().chain_update(template).chain_update([0]).chain_update(rendered);
        let digest = digest.finalize().into();
        if self.0.insert(path.to_owned(), digest) != Some(digest) {
            let file = path.display();
            debug!(%file, template, "template content");
            debug!(%file, rendered, "rendering results");
        }
    }
}

#[derive(Default)]
struct File {
    /// Its metadata when it was read; `None` if it must be read every time.
    fingerprint: Option<Fingerprint>,
    /// The digest of its own text, without the files that it references.
    text: [u8; 32],
    /// While these and `text` stay the same, it is not parsed again. `None` where it has to be.
    named: Option<NamedFiles>,
    /// Digest of its template, and when that was first read, since the epoch.
    template: ([u8; 32], Duration),
    /// Sorted by their keys.
    entries: Box<[(Arc<str>, Value)]>,
    /// The line of each entry, in the same order; 0 if unknown.
    lines: Box<[u32]>,
    certificates: Box<[Value]>,
    /// The problems from the last read.
    problems: Vec<String>,
    /// Files that it names and that could not be read.
    unread: Box<[String]>,
    /// The file has been parsed successfully at least once.
    good: bool,
    /// Since when the file is empty, as long as that does not count.
    empty: Option<Instant>,
}

/// The result of one scan of the source.
pub(super) struct Scan {
    pub(super) entries: Entries,
    pub(super) problems: Vec<String>,
    /// A file may be in the middle of being written.
    pub(super) unsettled: bool,
    /// A file has never been parsed, and no active configuration can replace it. It may hold a guard, without which the other
    /// files would admit too much.
    pub(super) unknown: bool,
}

impl File {
    /// Whether it, and all files that it names, are as they were when it was parsed.
    fn is_current(&mut self, fingerprint: Option<Fingerprint>) -> bool {
        fingerprint.is_some()
            && self.fingerprint == fingerprint
            && self.named.as_mut().is_some_and(NamedFiles::are_unchanged)
    }

    fn is_empty(&self) -> bool {
        self.entries.is_empty() && self.certificates.is_empty()
    }

    fn place(&self, key: &str) -> Option<usize> {
        self.entries.binary_search_by(|(known, _)| (**known).cmp(key)).ok()
    }

    fn get(&self, key: &str) -> Option<&Value> {
        self.entries.get(self.place(key)?).map(|(_, bytes)| bytes)
    }

    /// An object's previous value. Certificates have no names, and are identified by `number`.
    fn before(&self, key: &str, number: usize) -> Option<&Value> {
        if key.starts_with(CERTIFICATES) { self.certificates.get(number) } else { self.get(key) }
    }
}

/// False if an object references a file in `unread`, or has a certificate that does not match its key: a renewal writes the two
/// files separately.
fn is_whole(object: &serde_json::Value, unread: &[String]) -> bool {
    match object {
        serde_json::Value::Object(members) => {
            let text = |name: &str| members.get(name).and_then(serde_json::Value::as_str);
            let pair = text("certFile").zip(text("keyFile"));
            pair.is_none_or(|(chain, key)| Pair::from_pem(chain, key).is_ok())
                && members.values().all(|member| is_whole(member, unread))
        }
        serde_json::Value::Array(items) => items.iter().all(|item| is_whole(item, unread)),
        serde_json::Value::String(text) => !unread.contains(text),
        _ => true,
    }
}

/// Whether an object is valid, and all files that it references were found.
pub(super) fn is_usable(object: &[u8], unread: &[String]) -> bool {
    mistake(object).is_none()
        && serde_json::from_slice(object).is_ok_and(|object| is_whole(&object, unread))
}

pub(super) fn certificate_key(number: usize) -> String {
    format!("{CERTIFICATES}{number:06}")
}

impl FileCache {
    /// `log_rendered`: logs files after templating.
    pub(super) fn new(log_rendered: bool, unknown_keys: read::UnknownKeys) -> Self {
        Self {
            unknown_keys: Some(unknown_keys),
            renderings: log_rendered.then(Renderings::default),
            ..Self::default()
        }
    }

    /// Called when this peer takes over: objects that it cannot read keep their active version.
    pub(super) fn resume(&mut self, active: &Document) {
        // The cached contents of such a file are older than the active configuration.
        let unclear = self.files.iter().filter(|(_, file)| !file.problems.is_empty());
        for path in unclear.map(|(path, _)| path.clone()).collect::<Vec<_>>() {
            self.replace(&path, None);
        }
        self.stand_in = (!active.entries.is_empty()).then(|| StandIn::new(active));
    }

    /// All objects, with the active version of those that have been unreadable since this peer started.
    fn complete(&mut self, partly: bool, problems: &mut Vec<String>) -> Entries {
        if let Some(stand_in) = &mut self.stand_in {
            let unread = self.files.values().flat_map(|file| file.unread.iter().cloned());
            let unread: Vec<String> = unread.collect();
            let (entries, kept) = stand_in.complete(&self.merged, partly, &unread);
            if kept > 0 {
                problems.push(format!(
                    "objects that keep their active version, because files cannot be used: {kept}"
                ));
                return entries;
            }
            self.stand_in = None;
        }
        self.merged.clone()
    }

    /// The position of an object's effective definition.
    pub(super) fn place(&self, key: &str) -> Option<Place> {
        let (path, file, place) =
            self.files.iter().find_map(|(path, file)| Some((path, file, file.place(key)?)))?;
        let line = file.lines.get(place).copied().filter(|line| *line > 0);
        Some(Place { file: path.display().to_string(), line })
    }

    /// Scans the files of a source, and returns all objects and problems. It blocks, so do not call it on a runtime thread.
    pub(super) fn scan(&mut self, source: &Source) -> Result<Scan, String> {
        let read::Files { paths, unread } = read::files(source)?;
        let wanted: BTreeSet<&PathBuf> = paths.iter().collect();
        let hidden = |path: &Path| unread.iter().any(|(directory, _)| path.starts_with(directory));
        let gone = self.files.keys().filter(|path| !wanted.contains(path) && !hidden(path));
        for path in gone.cloned().collect::<Vec<_>>() {
            self.replace(&path, None);
            if let Some(renderings) = &mut self.renderings {
                renderings.0.remove(&path);
            }
        }
        for path in &paths {
            let fingerprint = Fingerprint::of(path);
            if !self.files.get_mut(path).is_some_and(|file| file.is_current(fingerprint)) {
                self.read(path, fingerprint);
            }
        }
        let mut problems: Vec<String> =
            self.files.values().flat_map(|file| file.problems.iter().cloned()).collect();
        // `lost+found` never holds configuration.
        let partly = unread.iter().any(|(directory, _)| !directory.ends_with("lost+found"))
            || self.files.values().any(|file| !file.good);
        problems.extend(unread.into_iter().map(|(_, problem)| problem));
        for key in &self.repeated {
            let mut holders = self.files.iter().filter(|(_, file)| file.get(key).is_some());
            let first = holders.next().map(|(path, _)| path.display());
            for ((path, _), first) in holders.zip(first.iter().cycle()) {
                let (path, shown) = (path.display(), shown(key));
                problems.push(format!(
                    "{path}: {shown} is already defined in {first}, which takes precedence; this one is ignored: rename or remove it"
                ));
            }
        }
        let unsettled = self.files.values().any(|file| file.empty.is_some());
        let never = |file: &File| !file.good && !file.problems.is_empty();
        let unknown = self.stand_in.is_none() && self.files.values().any(never);
        if unknown {
            problems.push("until that is fixed, no changes from files are applied".to_owned());
        }
        let entries = self.complete(partly, &mut problems);
        Ok(Scan { entries, problems, unsettled, unknown })
    }

    fn read(&mut self, path: &Path, fingerprint: Option<Fingerprint>) {
        if let Err(found) = self.try_read(path, fingerprint) {
            let file = self.files.entry(path.to_owned()).or_default();
            (file.fingerprint, file.named, file.empty) = (None, None, None);
            let kept = if file.good { "; its last valid content is kept" } else { "" };
            let messages = found.iter().map(|problem| format!("{}{kept}", problem.line()));
            file.problems = messages.collect();
        }
    }

    fn try_read(
        &mut self,
        path: &Path,
        fingerprint: Option<Fingerprint>,
    ) -> Result<(), Vec<decode::Error>> {
        let known = self.files.get(path).map(|file| file.template);
        let mut seen = ([0; 32], Duration::ZERO);
        let now = |template: &str| {
            seen = (Sha256::digest(template).into(), clock::now());
            // An unchanged template renders the same text, however often it is read.
            seen = known.filter(|known| known.0 == seen.0).unwrap_or(seen);
            seen.1
        };
        let source = read::Text::of_file(path, now)?;
        if let Some(renderings) = &mut self.renderings {
            let rendered = &source.rendered;
            renderings.log(path, source.template.as_ref().unwrap_or(rendered), rendered);
        }
        let text = Sha256::digest(&source.rendered).into();
        // A template may render another text although its file is unchanged.
        let fingerprint = if source.template.is_none() { fingerprint } else { None };
        if let Some(file) = self.files.get_mut(path).filter(|file| file.text == text)
            && file.named.as_mut().is_some_and(NamedFiles::are_unchanged)
        {
            (file.fingerprint, file.template) = (fingerprint, seen);
            return Ok(());
        }
        let read = read::parse(&source)?.checked(self.unknown_keys.unwrap_or(|_| Vec::new()));
        let mut file = File { good: true, text, template: seen, ..File::default() };
        let found = read.warnings.iter().chain(&read.mistakes);
        file.problems = found.map(decode::Error::line).collect();
        file.fingerprint = fingerprint;
        let (mut entries, mut certificates) = (Vec::new(), Vec::new());
        let known = self.files.get(path);
        let before = |key: &str| known.and_then(|it| it.get(key)).map(|it| it.to_vec());
        let settled = invalid_objects::settle(&read.configuration, "file", before);
        let messages = settled.messages.iter().map(|what| format!("{}: {what}", path.display()));
        file.problems.extend(messages);
        let known = known.filter(|known| known.text == text);
        for (key, bytes) in settled.entries {
            let mut bytes: Value = bytes.into();
            if let Some(before) = known.and_then(|it| it.before(&key, certificates.len()))
                && *before != bytes
                && !is_usable(&bytes, &read.unread)
            {
                let (file_name, shown) = (path.display(), shown(&key));
                file.problems.push(format!(
                            "{file_name}: {shown} refers to files that cannot be used now; it keeps its last valid version"
                        ));
                bytes = before.clone();
            }
            if key.starts_with(CERTIFICATES) {
                certificates.push(bytes);
            } else {
                entries.push((key.into(), bytes));
            }
        }
        let lines = source_positions::lines(&read.document);
        let line = |(key, _): &(Arc<str>, Value)| lines.get(&**key).copied().unwrap_or(0);
        file.lines = entries.iter().map(line).collect();
        (file.entries, file.certificates) = (entries.into(), certificates.into());
        (file.named, file.unread) = (Some(read.named), read.unread.into());
        self.put(path, file, Instant::now());
        Ok(())
    }

    /// Stores a file's new contents. If it has just become empty, the previous ones are kept briefly.
    fn put(&mut self, path: &Path, new: File, now: Instant) {
        if new.is_empty()
            && let Some(known) = self.files.get_mut(path).filter(|known| !known.is_empty())
            && now.saturating_duration_since(*known.empty.get_or_insert(now)) < EMPTY_SETTLE
        {
            (known.fingerprint, known.named) = (None, None);
            return;
        }
        self.replace(path, Some(new));
    }

    /// Replaces or removes a cached file.
    fn replace(&mut self, path: &Path, new: Option<File>) {
        let old = match new.map(|new| self.sharing(new)) {
            Some(new) => self.files.insert(path.to_owned(), new),
            None => self.files.remove(path),
        };
        let old = old.unwrap_or_default();
        let mut certificates = old.certificates.len();
        let nothing = File::default();
        let new = self.files.get(path).unwrap_or(&nothing);
        certificates += new.certificates.len();
        let gone = old.entries.iter().filter(|(key, _)| new.get(key).is_none());
        let mut unclear: Vec<Arc<str>> = Vec::new();
        for (key, _) in gone {
            if self.repeated.contains(key) {
                unclear.push(key.clone());
            } else {
                self.merged.remove(&**key);
            }
        }
        for (key, bytes) in &new.entries {
            let ours = old.get(key).is_some();
            match self.merged.get(&**key) {
                _ if self.repeated.contains(key) => unclear.push(key.clone()),
                Some(_) if !ours => unclear.push(key.clone()),
                Some(known) if known == bytes => {}
                Some(_) | None => drop(self.merged.insert(key.clone(), bytes.clone())),
            }
        }
        for key in unclear {
            self.settle(&key);
        }
        if certificates > 0 {
            self.number_certificates();
        }
    }

    /// Makes the file share memory with equal cached entries.
    fn sharing(&self, mut file: File) -> File {
        for (key, bytes) in &mut file.entries {
            if let Some((known, same)) = self.merged.get_key_value(&**key)
                && same == bytes
            {
                (*key, *bytes) = (known.clone(), same.clone());
            }
        }
        file
    }

    /// The first file that has an object wins.
    fn settle(&mut self, key: &Arc<str>) {
        let mut holders = self.files.values().filter_map(|file| file.get(key));
        let first = holders.next().cloned();
        if holders.next().is_some() {
            self.repeated.insert(key.clone());
        } else {
            self.repeated.remove(key);
        }
        match first {
            None => drop(self.merged.remove(&**key)),
            Some(bytes) if self.merged.get(&**key) == Some(&bytes) => {}
            Some(bytes) => drop(self.merged.insert(key.clone(), bytes)),
        }
    }

    /// Certificates have no names: those of all files are numbered.
    fn number_certificates(&mut self) {
        let key = certificate_key;
        let all = self.files.values().flat_map(|file| file.certificates.iter());
        let mut count = 0;
        for (number, bytes) in all.enumerate() {
            count = number + 1;
            if self.merged.get(key(number).as_str()) != Some(bytes) {
                self.merged.insert(key(number).into(), bytes.clone());
            }
        }
        while self.merged.remove(key(count).as_str()).is_some() {
            count += 1;
        }
    }

    /// Shares memory with equal active entries, and returns whether it did. This is slow, so it waits until several changes have
    /// accumulated.
    pub(super) fn share(&mut self, active: &Map<Arc<str>, Entry>) -> bool {
        let known = |old: &Entry, new: &Entry| old.bytes.is_copy_of(&new.bytes);
        if self.active.differences(active, known).len() < SHARE_FROM {
            return false;
        }
        self.active = active.clone();
        let share = |key: &mut Arc<str>, bytes: &mut Value| {
            if let Some((known, same)) = active.get_key_value(&**key)
                && same.bytes == *bytes
            {
                (*key, *bytes) = (known.clone(), same.bytes.clone());
            }
        };
        for file in self.files.values_mut() {
            file.entries.iter_mut().for_each(|(key, bytes)| share(key, bytes));
        }
        let merged = self.merged.iter().map(|(key, bytes)| {
            let (mut key, mut bytes) = (key.clone(), bytes.clone());
            share(&mut key, &mut bytes);
            (key, bytes)
        });
        let merged: Entries = merged.collect();
        let before = std::mem::replace(&mut self.merged, merged);
        let digest = self.digest.take().filter(|(entries, _)| entries.is_copy_of(&before));
        self.digest = digest.map(|(_, text)| (self.merged.clone(), text));
        true
    }

    /// Equal for equal objects.
    pub(super) fn digest(&mut self) -> String {
        if let Some((entries, text)) = &self.digest
            && entries.is_copy_of(&self.merged)
        {
            return text.clone();
        }
        let text = crate::digest_of(self.merged.iter().map(|(key, value)| (&**key, &**value)));
        self.digest = Some((self.merged.clone(), text.clone()));
        text
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use proptest::prelude::*;

    use super::*;

    /// The expected result of reading all files from scratch.
    fn at_once(files: &BTreeMap<PathBuf, Vec<(u8, u8)>>) -> BTreeMap<String, Vec<u8>> {
        let mut all = BTreeMap::new();
        let mut certificates = 0;
        for (key, value) in files.values().flatten() {
            if *key == 0 {
                all.insert(format!("{CERTIFICATES}{certificates:06}"), vec![*value]);
                certificates += 1;
            } else {
                all.entry(format!("http/routers/{key}")).or_insert_with(|| vec![*value]);
            }
        }
        all
    }

    fn file(content: &[(u8, u8)]) -> File {
        let entries: BTreeMap<String, u8> = (content.iter().rev())
            .filter(|(key, _)| *key > 0)
            .map(|(key, value)| (format!("http/routers/{key}"), *value))
            .collect();
        let certificates = content.iter().filter(|(key, _)| *key == 0);
        File {
            entries: entries
                .into_iter()
                .map(|(key, value)| (key.into(), vec![value].into()))
                .collect(),
            certificates: certificates.map(|(_, value)| vec![*value].into()).collect(),
            ..File::default()
        }
    }

    /// Opening a named pipe would block all further reads.
    #[test]
    fn a_pipe_is_not_waited_for() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("pipe.yml");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let found =
            FileCache::default().scan(&Source::Directory(directory.path().to_owned())).unwrap();
        assert!(found.unknown && found.problems.len() == 2, "{:?}", found.problems);
    }

    #[test]
    fn a_file_that_is_emptied_to_be_written_keeps_its_content_for_a_moment() {
        let (path, start) = (Path::new("app.yml"), Instant::now());
        let mut known = FileCache::default();
        let half = EMPTY_SETTLE / 2;
        let mut put = |content: &[(u8, u8)], halves: u32| {
            known.put(path, file(content), start + halves * half);
            let file = &known.files[path];
            (file.empty.is_some(), known.merged.len())
        };
        let full = [(1, 1)];
        assert_eq!(put(&[], 0), (false, 0), "it was never anything else");
        assert_eq!(put(&full, 1), (false, 1));
        assert_eq!(put(&[], 2), (true, 1));
        assert_eq!(put(&[], 3), (true, 1));
        assert_eq!(put(&full, 3), (false, 1));
        assert_eq!(put(&[], 10), (true, 1), "it counts from when it was seen");
        assert_eq!(put(&[], 12), (false, 0));
    }

    /// Between the two steps of a renewal, and while its file was missing, a certificate was not served.
    #[test]
    fn an_object_stays_as_it_was_while_its_files_cannot_be_used() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = directory.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        };
        let pair = || {
            let key = rcgen::KeyPair::generate().unwrap();
            let names = vec!["a.test".to_owned()];
            let params = rcgen::CertificateParams::new(names).unwrap();
            (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
        };
        let ((old, old_key), (new, new_key)) = (pair(), pair());
        let (chain, key) = (write("a.crt", &old), write("a.key", &old_key));
        let users = write("users", "ann:{SHA}x\n");
        let text = format!(
            "tls: {{certificates: [{{certFile: {chain}, keyFile: {key}}}]}}\n\
             http: {{middlewares: {{staff: {{basicAuth: {{usersFile: {users}}}}}}}}}\n"
        );
        let source = Source::File(write("app.yml", &text).into());
        let mut known = FileCache::default();
        let mut scan = || {
            let found = known.scan(&source).unwrap();
            (found.entries, found.problems.len())
        };
        let (first, problems) = scan();
        assert_eq!((first.len(), problems), (2, 0));
        write("a.crt", &new);
        assert_eq!(scan(), (first.clone(), 1), "the key does not fit yet");
        write("a.key", &new_key);
        let (second, problems) = scan();
        assert!(second != first && problems == 0);
        for name in ["a.crt", "users"] {
            fs::remove_file(directory.path().join(name)).unwrap();
        }
        assert_eq!(scan(), (second, 4), "each file and each object is told");
    }

    #[test]
    fn a_file_is_parsed_again_only_if_it_or_a_file_that_it_names_has_changed() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        let text = r#"
            http:
              middlewares:
                staff: {basicAuth: {usersFile: HERE/users, realm: {{ "one" }} } }
                waf: {plugin: {coraza: {directives: ["Include HERE/*.conf", "IncludeOptional HERE/more"] } } }
        "#;
        let text = text.replace("HERE", directory.path().to_str().unwrap());
        write("app.yml", &text);
        write("users", "ann:{SHA}x\n");
        write("a.conf", "# a\n");
        let (path, mut known) = (directory.path().join("app.yml"), FileCache::default());
        // Only parsing sets the lines again.
        let mut is_parsed = || {
            let found = known.scan(&Source::File(path.clone())).unwrap();
            assert_eq!(found.problems, [""; 0]);
            !std::mem::take(&mut known.files.get_mut(&path).unwrap().lines).is_empty()
        };
        assert_eq!([is_parsed(), is_parsed()], [true, false]);
        let edited = text.replace("one", "two");
        for (name, text) in [
            ("users", "bob:{SHA}x\n"),
            ("a.conf", "# b\n"),
            ("b.conf", "# b\n"),
            ("more", "# c\n"),
            ("app.yml", &edited),
        ] {
            write(name, text);
            assert_eq!([is_parsed(), is_parsed()], [true, false], "{name}");
        }
    }

    #[test]
    fn a_missing_file_is_no_reason_to_parse_again_until_it_appears() {
        let directory = tempfile::tempdir().unwrap();
        let (path, users) = (directory.path().join("app.yml"), directory.path().join("users"));
        let middleware = serde_json::json!({"basicAuth": {"usersFile": users}});
        fs::write(&path, format!("http: {{middlewares: {{staff: {middleware} }} }}")).unwrap();
        let mut known = FileCache::default();
        // Only parsing sets the lines again.
        let mut scan = || {
            let problems = known.scan(&Source::File(path.clone())).unwrap().problems.len();
            (problems, std::mem::take(&mut known.files.get_mut(&path).unwrap().lines).len())
        };
        assert_eq!([scan(), scan()], [(1, 1), (1, 0)]);
        fs::write(&users, "ann:{SHA}x\n").unwrap();
        assert_eq!(scan(), (0, 1));
    }

    /// A new leader with an invalid file must not remove the routes of all peers.
    #[test]
    fn what_a_new_leader_cannot_read_stays_as_it_is_in_force() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str| directory.path().join(name);
        let router =
            |rule: &str| format!("http: {{routers: {{{rule}: {{rule: {rule}, service: app}}}}}}");
        fs::write(file("one.yml"), router("one")).unwrap();
        fs::write(file("two.yml"), router("two")).unwrap();
        let source = Source::Directory(directory.path().to_owned());
        let mut known = FileCache::default();
        assert_eq!(known.scan(&source).unwrap().entries.len(), 2);
        fs::write(file("two.yml"), "http: [").unwrap();
        assert_eq!(known.scan(&source).unwrap().entries.len(), 2);

        // Another peer was the leader in between, and published a newer version.
        let mut newest = known.merged.clone();
        newest.insert("http/routers/two".into(), "newer".into());
        let entry = |(key, bytes): (&Arc<str>, &Value)| {
            (key.clone(), Entry { revision: Default::default(), bytes: bytes.clone() })
        };
        let entries = newest.iter().map(entry).collect();
        known.resume(&Document { revision: Default::default(), entries });
        let found = known.scan(&source).unwrap();
        assert_eq!((found.entries, found.problems.len()), (newest, 2));
        fs::remove_file(file("two.yml")).unwrap();
        assert_eq!(known.scan(&source).unwrap().entries.len(), 1, "it was deleted");
    }

    /// A peer must not hold both the parsed and the replicated copy in memory.
    #[test]
    fn what_is_in_force_is_not_kept_a_second_time() {
        let mut known = FileCache::default();
        let content = |range: std::ops::Range<u16>, bytes: &str| File {
            entries: range
                .map(|key| (format!("http/routers/{key:03}").into(), bytes.into()))
                .collect(),
            ..File::default()
        };
        known.replace(Path::new("a"), Some(content(0..300, "1")));
        known.replace(Path::new("b"), Some(content(300..400, "2")));
        let digest = known.digest();
        let entry = |key: u16| {
            let bytes = if key < 300 { "1".into() } else { "other".into() };
            (format!("http/routers/{key:03}").into(), Entry { revision: Default::default(), bytes })
        };
        let few: Map<Arc<str>, Entry> = (0..10).map(entry).collect();
        assert!(!known.share(&few), "they are waited for");
        let all: Map<Arc<str>, Entry> = (0..400).map(entry).collect();
        assert!(known.share(&all) && !known.share(&all.clone()));
        for (key, bytes) in known.merged.iter().chain(
            known
                .files
                .values()
                .flat_map(|file| file.entries.iter().map(|(key, bytes)| (key, bytes))),
        ) {
            let (same, entry) = all.get_key_value(&**key).unwrap();
            let shared = Arc::ptr_eq(same, key) && entry.bytes.is_copy_of(bytes);
            assert_eq!(shared, **bytes == *b"1", "{key}");
        }
        assert!(known.digest.as_ref().unwrap().0.is_copy_of(&known.merged));
        assert_eq!(known.digest(), digest);
    }

    /// An unreadable subdirectory, such as `lost+found`, must not hide the other files.
    #[test]
    fn an_unreadable_directory_does_not_affect_the_others() {
        let directory = tempfile::tempdir().unwrap();
        let below = directory.path().join("below");
        fs::create_dir(&below).unwrap();
        let write = |path: &Path, name: &str| {
            let text =
                format!("http: {{routers: {{{name}: {{rule: 'Path(`/`)', service: app}}}}}}");
            fs::write(path.join(format!("{name}.yml")), text).unwrap();
        };
        write(&below, "one");
        let source = Source::Directory(directory.path().to_owned());
        let mut known = FileCache::default();
        assert_eq!(known.scan(&source).unwrap().entries.len(), 1);
        let lock = |mode| fs::set_permissions(&below, fs::Permissions::from_mode(mode)).unwrap();
        lock(0);
        write(directory.path(), "two");
        let may_all = fs::read_dir(&below).is_ok();
        let found = known.scan(&source).unwrap();
        lock(0o700);
        assert_eq!(found.entries.len(), 2, "what was known of it stays");
        assert_eq!(found.problems.len(), usize::from(!may_all), "root may read everything");
    }

    proptest! {
        #[test]
        fn file_by_file_comes_to_the_same_as_at_once(
            steps in prop::collection::vec(
                (0..4_u8, prop::option::weighted(0.8, prop::collection::vec((0..6_u8, 0..3_u8), 0..6))),
                1..20,
            ),
        ) {
            let mut known = FileCache::default();
            let mut files = BTreeMap::new();
            for (number, content) in steps {
                let path = PathBuf::from(number.to_string());
                known.replace(&path, content.as_deref().map(file));
                match content {
                    Some(content) => drop(files.insert(path, content)),
                    None => drop(files.remove(&path)),
                }
                let merged: BTreeMap<String, Vec<u8>> =
                    known.merged.iter().map(|(key, value)| (key.to_string(), value.to_vec())).collect();
                prop_assert_eq!(merged, at_once(&files));
                let twice = |key: &str| files.values().filter(|file| file.iter().any(|(one, _)| *one > 0 && format!("http/routers/{one}") == key)).count() > 1;
                prop_assert!(known.repeated.iter().all(|key| twice(key)));
            }
        }
    }
}
