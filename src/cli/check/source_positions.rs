//! Files of dynamic configuration together, and where in them something stands.

use pontoon_config::decode::Error;
use pontoon_config::node::{Document, Entry, Node, Position, Value};
use pontoon_dynamic::Configuration;
use pontoon_provider::file::Looked;

use super::findings::{Findings, add};

/// What files say together; of two objects with the same name, the first counts.
#[derive(Default)]
pub(crate) struct Files {
    pub(crate) configuration: Configuration,
    documents: Vec<Document>,
}

impl Files {
    /// Adds what was read of a file.
    pub(super) fn add(&mut self, looked: Result<Looked, Vec<Error>>, findings: &mut Findings) {
        let looked = match looked {
            Ok(looked) => looked,
            Err(problems) => return add(&mut findings.errors, problems),
        };
        add(&mut findings.errors, looked.mistakes);
        add(&mut findings.warnings, looked.warnings);
        for key in self.configuration.merge(looked.configuration) {
            let mut parts = key.splitn(3, '.');
            let kind = [parts.next(), parts.next()].map(Option::unwrap_or_default).join("/");
            let name = parts.next().unwrap_or_default();
            let first = self.entry(&kind, name).map(|(document, _)| &*document.source.name);
            let other = first.unwrap_or("another file");
            let text = format!("{key} is already defined in {other}, which takes precedence");
            let here = object(&looked.document, &kind, name).map(|entry| entry.position);
            findings.warnings.push(at(&looked.document, here.unwrap_or_default(), text));
        }
        self.documents.push(looked.document);
    }

    fn entry(&self, kind: &str, name: &str) -> Option<(&Document, &Entry)> {
        self.documents.iter().find_map(|document| Some((document, object(document, kind, name)?)))
    }

    /// `message` about an object, with file and line: those of `word` in it, if it names one.
    pub(crate) fn tell(&self, kind: &str, name: &str, word: Option<&str>, message: &str) -> Error {
        let Some((document, entry)) = self.entry(kind, name) else {
            return Error::unplaced(message.to_owned());
        };
        let word = word.map(|word| word.strip_suffix("@file").unwrap_or(word));
        let within = word.and_then(|word| find(&entry.node, word).map(|place| (document, place)));
        // What it refers to may refer to what is missing.
        let elsewhere = || {
            let mut all = self.documents.iter();
            all.find_map(|document| Some((document, find(document.root.get("http")?, word?)?)))
        };
        let (document, position) = within.or_else(elsewhere).unwrap_or((document, entry.position));
        at(document, position, message)
    }
}

/// A sentence about the startup configuration, at the option that it begins with: `entryPoints.web.address: …`.
pub(super) fn at_option(document: Option<&Document>, sentence: String) -> Error {
    let Some(document) = document else { return Error::unplaced(sentence) };
    let path = sentence.trim_start_matches('`').split([':', '`', ' ']).next().unwrap_or_default();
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

/// An object of a document by its kind, such as `http/routers`.
fn object<'a>(document: &'a Document, kind: &str, name: &str) -> Option<&'a Entry> {
    let node = kind.split('/').try_fold(&document.root, |node, key| node.get(key))?;
    node.entries()?.iter().find(|entry| entry.key == name)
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
