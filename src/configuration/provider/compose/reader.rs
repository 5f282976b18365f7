//! The files of a project: overrides, `include`, `extends` and `.env`, down to the definitions of each service's attributes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, LazyLock};
use std::{fs, io};

use pontoon_config::decode::{Error, nearest};
use pontoon_config::node::{Document, Entry, Format, Node, Position, SIZE_MAX, Source, Value};
use pontoon_config::value::read_text;
use regex::Regex;

use super::syntax::{self, Expanded};
use super::{Location, Mapping, Service, Text, resolve};

/// The files that Compose looks for, in its order.
pub const FILE_NAMES: [&str; 4] =
    ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
/// Cycles of `include` and `extends` end here.
const DEPTH_MAX: usize = 16;
const READS_MAX: usize = 4096;

type Variables = Rc<BTreeMap<String, String>>;

pub struct File {
    pub path: PathBuf,
    pub text: String,
}

/// Distinguishes a Compose file from Traefik's, also from one whose `services` lack their `http`.
pub fn is_compose(path: &Path, text: &str) -> bool {
    const KEYS: [&str; 14] = [
        "image",
        "build",
        "extends",
        "command",
        "labels",
        "environment",
        "volumes",
        "deploy",
        "entrypoint",
        "env_file",
        "ports",
        "networks",
        "configs",
        "secrets",
    ];
    let is_named = path.file_name().is_some_and(|name| name.to_string_lossy().contains("compose"));
    let has_keyword = text.contains("services") || text.contains("include");
    if !(has_keyword || is_named || text.lines().any(|line| line.starts_with("service:"))) {
        return false;
    }
    // Parsing a large file of routes once more would take seconds.
    if text.lines().any(|line| line.starts_with("http:") || line.starts_with("[http")) {
        return false;
    }
    let Ok((Document { root, .. }, _)) = parse(path, text) else { return is_named && has_keyword };
    let sections =
        root.entries().unwrap_or_default().iter().filter(|it| resembles_services(&it.key));
    let mut services = sections.flat_map(|it| it.node.entries().unwrap_or_default());
    root.get("include").is_some_and(|it| matches!(it.value, Value::List(_)))
        || services
            .any(|service| is_named || KEYS.iter().any(|key| service.node.get(key).is_some()))
}

fn resembles_services(key: &str) -> bool {
    !key.starts_with("x-") && nearest(key, &["services"]).is_some()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tag {
    Reset,
    Override,
}

/// The tree has no tags, so Compose's are taken out first, and returned by line number.
fn parse(path: &Path, text: &str) -> Result<(Document, BTreeMap<usize, Tag>), Error> {
    static TAG: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^([^#{]*?:\s+)!(reset|override)\b").expect("it is a constant")
    });
    let (mut plain, mut tags) = (String::new(), BTreeMap::new());
    for (line, number) in text.split_inclusive('\n').zip(1..) {
        if let Some(name) = TAG.captures(line).and_then(|found| found.get(2)) {
            tags.insert(number, if name.as_str() == "reset" { Tag::Reset } else { Tag::Override });
        }
        plain.push_str(&TAG.replace(line, "$1"));
    }
    Ok((Document::parse(&path.display().to_string(), &plain, Format::Yaml)?, tags))
}

/// What the values of one file depend on.
struct Scope {
    document: Document,
    tags: BTreeMap<usize, Tag>,
    directory: PathBuf,
    variables: Variables,
}

/// A key and its value in one file.
#[derive(Clone)]
pub(super) struct Part {
    scope: Rc<Scope>,
    pub(super) entry: Entry,
}

impl Part {
    fn root(scope: Rc<Scope>) -> Self {
        Self { entry: unnamed(&scope.document.root), scope }
    }

    fn with(&self, entry: Entry) -> Self {
        Self { scope: self.scope.clone(), entry }
    }

    pub(super) fn get(&self, key: &str) -> Option<Self> {
        Some(self.with(self.entry.node.entries()?.iter().find(|entry| entry.key == key)?.clone()))
    }

    /// The entries of a mapping, or, with empty keys, the items of a list or a single value.
    pub(super) fn children(&self) -> Vec<Self> {
        match &self.entry.node.value {
            Value::Null => Vec::new(),
            Value::Scalar(_) => vec![self.with(unnamed(&self.entry.node))],
            Value::List(items) => items.iter().map(|item| self.with(unnamed(item))).collect(),
            Value::Map(entries) => entries.iter().map(|entry| self.with(entry.clone())).collect(),
        }
    }

    /// The member `key` in the long syntax, or the value itself in the short one.
    pub(super) fn long_or_short(&self, key: &str) -> Self {
        self.get(key).unwrap_or_else(|| self.clone())
    }

    pub(super) fn tag(&self) -> Option<Tag> {
        self.scope.tags.get(&self.entry.position.line).copied()
    }

    pub(super) fn location(&self) -> Location {
        Location { source: self.scope.document.source.clone(), position: self.entry.position }
    }

    pub(super) fn variable(&self, name: &str) -> Option<String> {
        self.scope.variables.get(name).cloned()
    }

    pub(super) fn path(&self, written: &str) -> PathBuf {
        // Only a project for Windows has such a path.
        if written.starts_with(".\\") || written.starts_with("..\\") {
            return resolve(&self.scope.directory, &written.replace('\\', "/"));
        }
        match written.strip_prefix("~/").zip(self.variable("HOME")) {
            Some((rest, home)) => Path::new(&home).join(rest),
            None => resolve(&self.scope.directory, written),
        }
    }
}

fn unnamed(node: &Node) -> Entry {
    Entry { key: String::new(), position: node.position, node: node.clone() }
}

/// The definitions of `key` that count, in the order in which they are merged.
pub(super) fn definitions(parents: &[Part], key: &str) -> Vec<Part> {
    let mut found = Vec::new();
    for part in parents.iter().filter_map(|parent| parent.get(key)) {
        if part.tag().is_some() {
            found.clear();
        }
        if part.tag() != Some(Tag::Reset) {
            found.push(part);
        }
    }
    found
}

/// Reads projects, and collects their errors.
#[derive(Default)]
pub struct Reader {
    errors: RefCell<Vec<Error>>,
    paths: RefCell<BTreeSet<PathBuf>>,
    reads: Cell<usize>,
}

impl Reader {
    /// The services of `files`, of which later ones override earlier ones. `env_files` replace `.env`.
    pub fn project(
        &self,
        files: &[File],
        env_files: &[PathBuf],
        environment: &[(String, String)],
    ) -> Vec<Service> {
        let Some(first) = files.first() else { return Vec::new() };
        let directory = directory_of(&first.path);
        let absolute = fs::canonicalize(&directory).unwrap_or_default();
        let mut outer: BTreeMap<_, _> = environment.iter().cloned().collect();
        // Compose is usually run in the project's directory, wherever the check runs.
        outer.insert("PWD".to_owned(), absolute.display().to_string());
        let mut variables = self.variables(&outer, &directory, env_files);
        let implied = implied_files(files, &variables);
        let implied: Vec<File> = implied.iter().filter_map(|path| self.file(path, None)).collect();
        let files: Vec<&File> = if implied.is_empty() { files } else { &implied }.iter().collect();
        let named = |file: &&File| self.member(&self.root(file, &directory, &variables)?, "name");
        let name = variables.get("COMPOSE_PROJECT_NAME").filter(|name| !name.is_empty()).cloned();
        let name = name.or_else(|| files.iter().rev().find_map(named));
        let mut project = name.unwrap_or_else(|| {
            absolute.file_name().unwrap_or_default().to_string_lossy().to_lowercase()
        });
        project.retain(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'));
        Rc::make_mut(&mut variables).insert("COMPOSE_PROJECT_NAME".to_owned(), project.clone());

        let mut roots = Vec::new();
        for root in files.iter().filter_map(|file| self.root(file, &directory, &variables)) {
            self.add_with_includes(root, &mut roots, &[]);
        }
        for part in roots.iter().flat_map(Part::children) {
            let key = part.entry.key.as_str();
            if key != "services" && resembles_services(key) {
                let message = format!("Compose has no section `{key}`; did you mean `services`?");
                self.fail(part.location().error(message));
            }
        }
        let sections = definitions(&roots, "services");
        let names: BTreeSet<String> =
            sections.iter().flat_map(Part::children).map(|it| it.entry.key).collect();
        let service = |name: String| {
            let own = definitions(&sections, &name);
            let location = own.first()?.location();
            let parts: Vec<Part> = own.into_iter().flat_map(|part| self.with_bases(part)).collect();
            Some(Service {
                project: project.clone(),
                name,
                location,
                attributes: self.attributes(&parts, &roots),
            })
        };
        names.into_iter().filter_map(service).collect()
    }

    /// A file of the project that a plain `docker compose up` would run in the working directory.
    pub fn default_file(
        env_files: &[PathBuf],
        environment: &[(String, String)],
    ) -> Option<PathBuf> {
        let here = Path::new(".");
        let variables =
            Self::default().variables(&environment.iter().cloned().collect(), here, env_files);
        let listed =
            listed_files(here, &variables).into_iter().filter(|path| directory_of(path) == here);
        listed.chain(FILE_NAMES.map(PathBuf::from)).find(|path| path.is_file())
    }

    /// The errors, and the files that were read beside the given ones.
    pub fn finish(self) -> (Vec<Error>, BTreeSet<PathBuf>) {
        (self.errors.into_inner(), self.paths.into_inner())
    }

    pub(super) fn fail(&self, error: Error) {
        self.errors.borrow_mut().push(error);
    }

    /// A single value, interpolated.
    pub(super) fn text(&self, part: &Part) -> Option<Text> {
        let Value::Scalar(scalar) = &part.entry.node.value else { return None };
        let location = part.location();
        let expanded = syntax::interpolate(&scalar.text, &|name| part.variable(name));
        let Expanded { value, unset } =
            expanded.map_err(|error| self.fail(location.error(error.to_string()))).ok()?;
        Some(Text { value, location, unset })
    }

    pub(super) fn member(&self, part: &Part, key: &str) -> Option<String> {
        Some(self.text(&part.get(key)?)?.value)
    }

    fn root(&self, file: &File, directory: &Path, variables: &Variables) -> Option<Part> {
        let (document, tags) =
            parse(&file.path, &file.text).map_err(|error| self.fail(error)).ok()?;
        Some(Part::root(Rc::new(Scope {
            document,
            tags,
            directory: directory.to_owned(),
            variables: variables.clone(),
        })))
    }

    /// `parents` are the files that include `root`.
    fn add_with_includes(&self, root: Part, roots: &mut Vec<Part>, parents: &[PathBuf]) {
        let paths = |part: Part| -> Vec<PathBuf> {
            part.children().iter().filter_map(|it| Some(it.path(&self.text(it)?.value))).collect()
        };
        for include in root.get("include").iter().flat_map(Part::children) {
            let files = paths(include.long_or_short("path"));
            let directory = self.member(&include, "project_directory").map(|it| include.path(&it));
            let Some(directory) = directory.or_else(|| Some(directory_of(files.first()?))) else {
                continue;
            };
            let env_files = include.get("env_file").map_or_default(paths);
            let variables = self.variables(&root.scope.variables, &directory, &env_files);
            for path in files {
                if parents.contains(&path) || parents.len() >= DEPTH_MAX {
                    self.fail(
                        include
                            .location()
                            .error("`include` leads back to this file: remove the cycle"),
                    );
                } else if let Some(file) = self.file(&path, Some(&include))
                    && let Some(included) = self.root(&file, &directory, &variables)
                {
                    self.add_with_includes(included, roots, &[parents, &[path]].concat());
                }
            }
        }
        roots.push(root);
    }

    /// A service after those that it `extends`.
    fn with_bases(&self, service: Part) -> Vec<Part> {
        let location = service.location();
        let chain = std::iter::successors(Some(service), |it| self.base(&it.get("extends")?));
        let mut chain: Vec<Part> = chain.take(DEPTH_MAX).collect();
        if chain.len() == DEPTH_MAX {
            self.fail(location.error("`extends` does not end: remove the cycle"));
        }
        chain.reverse();
        chain
    }

    fn base(&self, extends: &Part) -> Option<Part> {
        let name = self.text(&extends.long_or_short("service"))?.value;
        let root = match self.member(extends, "file").map(|file| extends.path(&file)) {
            Some(path) => self.root(
                &self.file(&path, Some(extends))?,
                &directory_of(&path),
                &extends.scope.variables,
            )?,
            None => Part::root(extends.scope.clone()),
        };
        let base = root.get("services").and_then(|services| services.get(&name));
        if base.is_none() {
            self.fail(extends.location().error(format!("`extends`: there is no service `{name}`")));
        }
        base
    }

    /// The variables in `outer` take precedence over those in files.
    fn variables(
        &self,
        outer: &BTreeMap<String, String>,
        directory: &Path,
        env_files: &[PathBuf],
    ) -> Variables {
        let default =
            Some(resolve(directory, ".env")).filter(|path| env_files.is_empty() && path.is_file());
        let mut all = outer.clone();
        for file in env_files.iter().chain(&default).filter_map(|path| self.file(path, None)) {
            let found = dotenv(&file, &|name| all.get(name).cloned(), false);
            let found = found.map_err(|error| self.fail(error)).unwrap_or_default().into_iter();
            all.extend(
                found
                    .filter(|(name, _)| !outer.contains_key(name))
                    .map(|(name, text)| (name, text.value)),
            );
        }
        Rc::new(all)
    }

    fn file(&self, path: &Path, reference: Option<&Part>) -> Option<File> {
        self.try_file(path, reference).map_err(|error| self.fail(error)).ok()
    }

    pub(super) fn try_file(&self, path: &Path, reference: Option<&Part>) -> Result<File, Error> {
        self.reads.set(self.reads.get() + 1);
        let text = fs::metadata(path).and_then(|metadata| {
            if self.reads.get() > READS_MAX {
                Err(io::Error::other(format!("the project names more than {READS_MAX} files")))
            } else if !metadata.is_file() || metadata.len() > SIZE_MAX as u64 {
                Err(io::Error::other(format!("not a regular file of at most {SIZE_MAX} bytes")))
            } else {
                read_text(path)
            }
        });
        let text = text.map_err(|error| {
            let message = format!("cannot read {}: {error}", path.display());
            match reference {
                Some(part) => part.location().error(message),
                None => Error::unplaced(message),
            }
        })?;
        self.paths.borrow_mut().insert(path.to_owned());
        Ok(File { path: path.to_owned(), text })
    }
}

pub(super) fn dotenv(
    file: &File,
    lookup: syntax::Lookup<'_>,
    is_raw: bool,
) -> Result<Mapping, Error> {
    // Without the text, so that no finding quotes a secret.
    let source = Arc::new(Source::new(file.path.display().to_string(), ""));
    let at = |line| Location { source: source.clone(), position: Position { line, column: 1 } };
    let found = syntax::dotenv(&file.text, lookup, is_raw)
        .map_err(|(line, error)| at(line).error(error.to_string()))?;
    Ok(found
        .into_iter()
        .map(|(name, (line, Expanded { value, unset }))| {
            (name, Text { value, location: at(line), unset })
        })
        .collect())
}

fn directory_of(path: &Path) -> PathBuf {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
        .to_owned()
}

/// The files in `COMPOSE_FILE`.
fn listed_files(directory: &Path, variables: &Variables) -> Vec<PathBuf> {
    let variable = |name: &str| variables.get(name).map(String::as_str).filter(|it| !it.is_empty());
    let separator = variable("COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    let names = variable("COMPOSE_FILE").unwrap_or_default().split(separator);
    names.filter(|name| !name.is_empty()).map(|name| resolve(directory, name)).collect()
}

/// All files that a plain `docker compose up` merges, if a single one of them is given.
fn implied_files(files: &[File], variables: &Variables) -> Vec<PathBuf> {
    let [File { path, .. }] = files else { return Vec::new() };
    let Ok(given) = fs::canonicalize(path) else { return Vec::new() };
    let listed = listed_files(&directory_of(path), variables);
    if listed.iter().any(|it| fs::canonicalize(it).is_ok_and(|it| it == given)) {
        return listed;
    }
    let is_standard = FILE_NAMES.iter().any(|name| path.ends_with(name));
    let overrides = FILE_NAMES.map(|name| path.with_file_name(name.replace('.', ".override.")));
    let found = overrides.into_iter().find(|it| is_standard && it.is_file());
    found.map_or_default(|it| vec![path.clone(), it])
}
