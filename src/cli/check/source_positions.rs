//! The dynamic configuration of all files and labels, and where in them something is written.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_compile::source::split;
use pontoon_compile::{Source, Sources};
use pontoon_config::decode::Error;
use pontoon_config::entry_key::entry_key;
use pontoon_config::node::{Document, Entry, Node, Position, Value};
use pontoon_config::reason::Reason;
use pontoon_dynamic::Configuration;
use pontoon_provider::compose::{Discovered, Location, Mapping};
use pontoon_provider::file::ParsedFile;

use super::findings::{Findings, add};

/// What files say together; of two objects with the same name, the first counts.
#[derive(Default)]
pub(crate) struct Files {
    pub(crate) configuration: Configuration,
    /// The environment variables that templates have printed, although they are not set.
    pub(crate) unset: BTreeSet<String>,
    /// A file cannot be used at all, so a start uses none.
    pub(super) has_unusable: bool,
    documents: Vec<Document>,
    /// By an object's key, with its kind in lower case: the indexes of its document, and of its entry among those of its kind.
    index: BTreeMap<String, (usize, usize)>,
    /// By provider.
    discovered: BTreeMap<&'static str, Discovered>,
}

impl Files {
    /// Adds what was read of a file.
    pub(super) fn add(&mut self, parsed: Result<ParsedFile, Vec<Error>>, findings: &mut Findings) {
        self.has_unusable |= parsed.is_err();
        let ParsedFile { configuration, warnings, mistakes, document, unset } = match parsed {
            Ok(parsed) => parsed,
            Err(problems) => {
                return add(&mut findings.errors, problems.into_iter().map(with_template_line));
            }
        };
        add(&mut findings.errors, mistakes);
        self.unset.extend(unset);
        let placed =
            |it: Error| if it.line == 0 { at_option(Some(&document), it.message) } else { it };
        add(&mut findings.warnings, warnings.into_iter().map(placed));
        for key in self.configuration.merge(configuration) {
            let mut parts = key.splitn(3, '.');
            let kind = [parts.next(), parts.next()].map(Option::unwrap_or_default).join("/");
            let name = parts.next().unwrap_or_default();
            let first = self.entry(&kind, name).map(|(document, _)| &*document.source.name);
            let other = first.unwrap_or("another file");
            let text = format!(
                "{key} is already defined in {other}, which takes precedence; this one is ignored: rename or remove it"
            );
            let here = objects(&document, &kind).iter().find(|entry| entry.key == name);
            findings.warnings.push(at(
                &document,
                here.map(|entry| entry.position).unwrap_or_default(),
                text,
            ));
        }
        for section in document.root.entries().unwrap_or_default() {
            for kind in section.node.entries().unwrap_or_default() {
                let kind = format!("{}/{}", section.key, kind.key).to_ascii_lowercase();
                for (index, entry) in objects(&document, &kind).iter().enumerate() {
                    self.index
                        .entry(entry_key(&kind, &entry.key))
                        .or_insert((self.documents.len(), index));
                }
            }
        }
        self.documents.push(document);
    }

    pub(super) fn add_labels(
        &mut self,
        provider: &'static str,
        mut discovered: Discovered,
        findings: &mut Findings,
    ) {
        findings.errors.append(&mut discovered.errors);
        findings.warnings.append(&mut discovered.warnings);
        findings.notes.append(&mut discovered.notes);
        self.discovered.insert(provider, discovered);
    }

    /// What misspelled sections were meant to define.
    pub(crate) fn ignored_names(&self) -> BTreeSet<String> {
        self.documents.iter().flat_map(pontoon_startup::ignored_names).collect()
    }

    /// What the compiler gets.
    pub(crate) fn sources(&self) -> Sources {
        let entries = self.configuration.entries();
        let changes = entries.iter().map(|(key, value)| (key.as_str(), Some(value.as_slice())));
        let mut sources =
            Sources::from([("file".into(), Arc::new(Source::default().with(changes)))]);
        for (provider, discovered) in &self.discovered {
            let changes = discovered.entries.iter().map(|(key, value)| (&**key, Some(&**value)));
            sources.insert((*provider).into(), Arc::new(Source::default().with(changes)));
        }
        sources
    }

    fn entry(&self, kind: &str, name: &str) -> Option<(&Document, &Entry)> {
        let (document, entry) = self.index.get(&entry_key(&kind.to_ascii_lowercase(), name))?;
        let document = self.documents.get(*document)?;
        Some((document, objects(document, kind).get(*entry)?))
    }

    /// Where a value stands in a `tls` section. Certificates have no names, only their files have.
    pub(super) fn locate_in_tls(&self, value: &str) -> Option<Location> {
        self.documents.iter().find_map(|document| {
            let position = find(document.root.get("tls")?, value)?;
            Some(Location { source: document.source.clone(), position })
        })
    }

    /// Certificates are numbered from 0 through all files.
    fn locate_certificate(&self, number: usize) -> Option<Location> {
        let lists = self.documents.iter().filter_map(|document| {
            let Value::List(items) = &document.root.get("tls")?.get("certificates")?.value else {
                return None;
            };
            Some(
                items
                    .iter()
                    .map(move |item| (document, item.get("certFile").unwrap_or(item).position)),
            )
        });
        let all: Vec<_> = lists.flatten().collect();
        // One that could not be decoded has no number, which shifts the others.
        let is_complete = all.len() == self.configuration.tls.as_ref()?.certificates.len();
        let (document, position) = *all.get(number).filter(|_| is_complete)?;
        Some(Location { source: document.source.clone(), position })
    }

    /// Where an object with a qualified name is written: the value or option in it that `reason` is about, if there is one.
    pub(super) fn locate(
        &self,
        kind: &str,
        name: &str,
        reason: Option<&Reason>,
    ) -> Option<Location> {
        let (name, provider) = split(name);
        let suffix = format!("@{provider}");
        let word =
            reason.and_then(Reason::word).map(|word| word.strip_suffix(&suffix).unwrap_or(word));
        if let Some(discovered) = self.discovered.get(provider) {
            return find_label(discovered.labels.get(&entry_key(kind, name))?, word, reason);
        }
        if (kind, provider) == ("tls/certificates", "file") {
            return self.locate_certificate(name.parse().ok()?);
        }
        let (document, entry) =
            self.entry(kind, name).filter(|_| matches!(provider, "" | "file"))?;
        let within = word.and_then(|word| find(&entry.node, word).map(|place| (document, place)));
        // What it refers to may refer to what is missing.
        let elsewhere = || {
            let word = word?;
            self.documents
                .iter()
                .find_map(|document| Some((document, find(document.root.get("http")?, word)?)))
        };
        let option =
            || Some((document, quoted(reason).find_map(|name| find_option(&entry.node, name))?));
        let (document, position) =
            within.or_else(elsewhere).or_else(option).unwrap_or((document, entry.position));
        Some(Location { source: document.source.clone(), position })
    }
}

/// The error of a template has its line only in its text.
fn with_template_line(error: Error) -> Error {
    let rest = error.message.strip_prefix("template: line ");
    let line: Option<usize> = rest.and_then(|rest| rest.split(':').next()?.parse().ok());
    match line {
        Some(line) => Error { line, column: 1, ..error },
        None => error,
    }
}

/// What a reason has in backticks, which may be the name of an option.
fn quoted(reason: Option<&Reason>) -> impl Iterator<Item = &str> {
    let words = reason.into_iter().flat_map(|reason| reason.split('`').skip(1).step_by(2));
    words
        .filter_map(|word| word.split(':').next()?.rsplit('.').next())
        .filter(|word| !word.is_empty())
}

fn find_label(labels: &Mapping, word: Option<&str>, reason: Option<&Reason>) -> Option<Location> {
    let by_value = word.and_then(|word| {
        let is_item = |item: &str| item == word || split(item).0 == word;
        let exact = labels.values().find(|it| it.value.split(',').map(str::trim).any(is_item));
        exact.or_else(|| labels.values().find(|it| it.value.contains(word)))
    });
    let by_option = |option: &str| {
        let has_option = |name: &str| {
            name.split(['.', '['])
                .skip(if name.starts_with("plugin.") { 2 } else { 0 })
                .any(|it| it.eq_ignore_ascii_case(option))
        };
        labels.iter().find(|(name, _)| has_option(name)).map(|(_, text)| text)
    };
    let found = by_value.or_else(|| quoted(reason).find_map(by_option)).or_else(|| labels.get(""));
    found.map(|text| text.location.clone())
}

fn find_option(node: &Node, name: &str) -> Option<Position> {
    // A plugin's name is no option.
    let plugin = node.get("plugin").and_then(|it| it.entries()?.first());
    plugin.map_or(node, |it| &it.node).entries()?.iter().find_map(|entry| {
        if entry.key.eq_ignore_ascii_case(name) {
            Some(entry.position)
        } else {
            find_option(&entry.node, name)
        }
    })
}

/// A sentence at the option or the plugin that it begins with: `entryPoints.web.address: …`.
pub(super) fn at_option(document: Option<&Document>, sentence: String) -> Error {
    let Some(document) = document else { return Error::unplaced(sentence) };
    let start = match sentence.strip_prefix("plugin `").and_then(|rest| rest.split('`').next()) {
        Some(name) => {
            let is_local =
                objects(document, "experimental/localPlugins").iter().any(|it| it.key == name);
            format!("experimental.{}.{name}", if is_local { "localPlugins" } else { "plugins" })
        }
        None => sentence.trim_start_matches("not supported: ").to_owned(),
    };
    let path = start.trim_start_matches('`').split([':', '`', ' ', '[']).next().unwrap_or_default();
    let way = path.split('.').scan(&document.root, |node, key| {
        let entry = node.entries()?.iter().find(|entry| entry.key.eq_ignore_ascii_case(key))?;
        *node = &entry.node;
        Some(entry.position)
    });
    let position = way.last().unwrap_or_default();
    at(document, position, sentence)
}

fn at(document: &Document, position: Position, message: impl Into<String>) -> Error {
    Error::of_source(&document.source, position, message)
}

/// The objects of a kind, such as `http/routers`.
fn objects<'a>(document: &'a Document, kind: &str) -> &'a [Entry] {
    let node = kind.split('/').try_fold(&document.root, |node, key| node.get(key));
    node.and_then(Node::entries).unwrap_or_default()
}

/// Where a text that is `word`, or a rule that calls it, stands.
fn find(node: &Node, word: &str) -> Option<Position> {
    match &node.value {
        Value::Null => None,
        Value::Scalar(scalar) => {
            let text = scalar.text.strip_suffix("@file").unwrap_or(&scalar.text);
            let calls = || text.split_once(word).is_some_and(|(_, rest)| rest.starts_with('('));
            (text == word || calls()).then_some(node.position)
        }
        Value::List(items) => items.iter().find_map(|item| find(item, word)),
        Value::Map(entries) => entries.iter().find_map(|entry| find(&entry.node, word)),
    }
}
