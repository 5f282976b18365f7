//! Merges the dynamic configuration of all files and Compose labels, and finds the file and line where an object or an
//! option is written, so that a finding can point there.
//!
//! For example, if the router `shop` names the missing service `wbe`, the compiler's message has no position.
//! [`DynamicConfiguration::locate`] then searches the definition of that router for the faulty value, `wbe`.
//!
//! A `kind` is the section of an object, such as `http/routers`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon_compile::source::split;
use pontoon_compile::{Source, Sources};
use pontoon_config::entry_key::entry_key;
use pontoon_config::node::{Document, Entry, Node, Position, Value};
use pontoon_config::reason::Reason;
use pontoon_dynamic::Configuration;
use pontoon_provider::compose::{Discovered, Location, Mapping};
use pontoon_provider::file::ParsedFile;

use super::findings::{Finding, Findings, add_unique};

/// Among the labels of an object, the entry with this key has the location of the object itself.
const WHOLE_OBJECT_KEY: &str = "";

/// The dynamic configuration of all files and labels. Of two objects with the same name in files, the first one wins.
#[derive(Default)]
pub(crate) struct DynamicConfiguration {
    /// The merged configuration of the files.
    pub(crate) configuration: Configuration,
    /// The environment variables that the Go templates in the files insert without a fallback, but that are not set.
    pub(crate) unset_variables: BTreeSet<String>,
    /// Whether some file cannot be used at all. If the proxy started now, it would ignore all files.
    pub(super) has_unusable_file: bool,
    /// The parsed files, with their source positions.
    documents: Vec<Document>,
    /// Where each object is defined, by a key such as `http/routers/shop`, whose kind is in lower case.
    definitions: BTreeMap<String, DefinitionIndex>,
    /// The configuration that was built from Compose labels, by provider.
    from_labels: BTreeMap<&'static str, Discovered>,
}

struct DefinitionIndex {
    /// The index in `DynamicConfiguration::documents`.
    document: usize,
    /// The index among that document's objects of the same kind.
    object: usize,
}

impl DynamicConfiguration {
    /// Merges one parsed file into the configuration, and adds its errors and warnings to `findings`.
    pub(super) fn add_file(
        &mut self,
        parsed: Result<ParsedFile, Vec<Finding>>,
        findings: &mut Findings,
    ) {
        self.has_unusable_file |= parsed.is_err();
        let ParsedFile { configuration, warnings, mistakes, document, unset } = match parsed {
            Ok(parsed) => parsed,
            Err(problems) => {
                return add_unique(
                    &mut findings.errors,
                    problems.into_iter().map(locate_template_error),
                );
            }
        };
        // `mistakes` are the errors of single objects. The file's other objects remain usable.
        add_unique(&mut findings.errors, mistakes);
        self.unset_variables.extend(unset);
        // Line 0 means that the warning has no position yet.
        let locate = |warning: Finding| {
            if warning.line == 0 {
                finding_at_option(Some(&document), warning.message)
            } else {
                warning
            }
        };
        add_unique(&mut findings.warnings, warnings.into_iter().map(locate));

        // `merge` returns the keys of the objects that an earlier file already defines, such as `http.routers.shop`.
        for key in self.configuration.merge(configuration) {
            let mut parts = key.splitn(3, '.');
            let kind = [parts.next(), parts.next()].map(Option::unwrap_or_default).join("/");
            let name = parts.next().unwrap_or_default();
            let earlier = self.find_definition(&kind, name);
            let other = earlier.map_or("another file", |(document, _)| &*document.source.name);
            let text = format!(
                "{key} is already defined in {other}, which takes precedence; this one is ignored: rename or remove it"
            );
            let duplicate =
                objects_of_kind(&document, &kind).iter().find(|entry| entry.key == name);
            findings.warnings.push(finding_at(
                &document,
                duplicate.map_or_default(|entry| entry.position),
                text,
            ));
        }

        // Index the file's objects, for `locate`.
        for section in document.root.entries().unwrap_or_default() {
            for kind in section.node.entries().unwrap_or_default() {
                let kind = format!("{}/{}", section.key, kind.key).to_ascii_lowercase();
                for (index, entry) in objects_of_kind(&document, &kind).iter().enumerate() {
                    let definition =
                        DefinitionIndex { document: self.documents.len(), object: index };
                    self.definitions.entry(entry_key(&kind, &entry.key)).or_insert(definition);
                }
            }
        }
        self.documents.push(document);
    }

    /// Adds the configuration that `provider` has built from labels, and moves its findings to `findings`.
    pub(super) fn add_labels(
        &mut self,
        provider: &'static str,
        mut discovered: Discovered,
        findings: &mut Findings,
    ) {
        findings.errors.append(&mut discovered.errors);
        findings.warnings.append(&mut discovered.warnings);
        findings.notes.append(&mut discovered.notes);
        self.from_labels.insert(provider, discovered);
    }

    /// The names of the objects in sections that are ignored because the section's own name is misspelled.
    pub(crate) fn ignored_names(&self) -> BTreeSet<String> {
        self.documents.iter().flat_map(pontoon_startup::ignored_names).collect()
    }

    /// Builds the compiler's input: one source for all files, and one for each provider of labels.
    pub(crate) fn sources(&self) -> Sources {
        let entries = self.configuration.entries();
        let changes = entries.iter().map(|(key, value)| (key.as_str(), Some(value.as_slice())));
        let mut sources =
            Sources::from([("file".into(), Arc::new(Source::default().with(changes)))]);
        for (provider, discovered) in &self.from_labels {
            let changes = discovered.entries.iter().map(|(key, value)| (&**key, Some(&**value)));
            sources.insert((*provider).into(), Arc::new(Source::default().with(changes)));
        }
        sources
    }

    /// Finds the definition of an object in the files, by its kind and unqualified name.
    fn find_definition(&self, kind: &str, name: &str) -> Option<(&Document, &Entry)> {
        let index = self.definitions.get(&entry_key(&kind.to_ascii_lowercase(), name))?;
        let document = self.documents.get(index.document)?;
        Some((document, objects_of_kind(document, kind).get(index.object)?))
    }

    /// Finds `value` in a `tls` section. Certificates have no names, so they are located by the paths of their files.
    pub(super) fn locate_in_tls(&self, value: &str) -> Option<Location> {
        self.documents.iter().find_map(|document| {
            let position = find_scalar(document.root.get("tls")?, value)?;
            Some(Location { source: document.source.clone(), position })
        })
    }

    /// Finds a certificate by its number. Certificates are numbered from 0 across all files.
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
        let positions: Vec<_> = lists.flatten().collect();

        // A certificate that could not be decoded is in `positions`, but has no number. The numbers of later
        // certificates would then select the wrong positions, so no location is returned.
        let is_complete = positions.len() == self.configuration.tls.as_ref()?.certificates.len();
        if !is_complete {
            return None;
        }
        let (document, position) = *positions.get(number)?;
        Some(Location { source: document.source.clone(), position })
    }

    /// Finds where the object `name@provider` is defined. `reason` is the compiler's message about the object. If it
    /// names a faulty value or an option, this returns the location of that instead.
    pub(super) fn locate(
        &self,
        kind: &str,
        qualified_name: &str,
        reason: Option<&Reason>,
    ) -> Option<Location> {
        let (name, provider) = split(qualified_name);
        // The compiler appends the provider to the names in its messages, which the user need not have written.
        let suffix = format!("@{provider}");
        // `word` is the value that the message complains about, such as the name of a missing service.
        let reported_value = reason.and_then(Reason::word);
        let faulty_value = reported_value.map(|value| value.strip_suffix(&suffix).unwrap_or(value));
        if let Some(discovered) = self.from_labels.get(provider) {
            return find_label(
                discovered.labels.get(&entry_key(kind, name))?,
                faulty_value,
                reason,
            );
        }
        // The name of a certificate is its number.
        if (kind, provider) == ("tls/certificates", "file") {
            return self.locate_certificate(name.parse().ok()?);
        }
        // The objects of any other provider are not written in these files.
        if !matches!(provider, "" | "file") {
            return None;
        }

        // Try the most precise location first: the value in this object, the value in another object, an option that
        // the reason quotes, and finally the object itself.
        let (document, entry) = self.find_definition(kind, name)?;
        let value_in_this_object = || Some((document, find_scalar(&entry.node, faulty_value?)?));
        // The faulty reference may be in an object that this one refers to.
        let value_in_another_object = || {
            let faulty_value = faulty_value?;
            self.documents.iter().find_map(|document| {
                Some((document, find_scalar(document.root.get("http")?, faulty_value)?))
            })
        };
        let quoted_option = || {
            let position = option_names_in(reason).find_map(|name| find_key(&entry.node, name))?;
            Some((document, position))
        };
        let (document, position) = value_in_this_object()
            .or_else(value_in_another_object)
            .or_else(quoted_option)
            .unwrap_or((document, entry.position));
        Some(Location { source: document.source.clone(), position })
    }
}

/// Sets the line of a template error, which has it only in its message.
fn locate_template_error(error: Finding) -> Finding {
    let rest = error.message.strip_prefix("template: line ");
    let line: Option<usize> = rest.and_then(|rest| rest.split(':').next()?.parse().ok());
    match line {
        Some(line) => Finding { line, column: 1, ..error },
        None => error,
    }
}

/// Yields the words that `reason` has in backticks, as possible option names: `a.b: c` yields `b`.
fn option_names_in(reason: Option<&Reason>) -> impl Iterator<Item = &str> {
    // Every second piece of the text lies between two backticks.
    let quotes = reason.into_iter().flat_map(|reason| reason.split('`').skip(1).step_by(2));
    let paths = quotes.filter_map(|quote| quote.split(':').next());
    paths.filter_map(|path| path.rsplit('.').next()).filter(|name| !name.is_empty())
}

/// Finds, among the labels of one object, the one that has `faulty_value`, or else an option that `reason` quotes.
/// Falls back to the location of the object itself.
fn find_label(
    labels: &Mapping,
    faulty_value: Option<&str>,
    reason: Option<&Reason>,
) -> Option<Location> {
    // Prefer a label whose comma-separated list has the value as an item, with or without `@provider`, to a label that
    // merely contains the value.
    let by_value = faulty_value.and_then(|faulty_value| {
        let is_item = |item: &str| {
            let (without_provider, _) = split(item);
            item == faulty_value || without_provider == faulty_value
        };
        let exact =
            labels.values().find(|label| label.value.split(',').map(str::trim).any(is_item));
        exact.or_else(|| labels.values().find(|label| label.value.contains(faulty_value)))
    });
    let by_option = |option: &str| {
        // In `plugin.NAME.option`, the first two segments are skipped, because a plugin's name is not an option.
        let has_option = |name: &str| {
            let skipped_segments = if name.starts_with("plugin.") { 2 } else { 0 };
            let mut segments = name.split(['.', '[']).skip(skipped_segments);
            segments.any(|segment| segment.eq_ignore_ascii_case(option))
        };
        labels.iter().find(|(name, _)| has_option(name)).map(|(_, text)| text)
    };
    let found = by_value
        .or_else(|| option_names_in(reason).find_map(by_option))
        .or_else(|| labels.get(WHOLE_OBJECT_KEY));
    found.map(|text| text.location.clone())
}

/// Finds the first key `name` in `node` or below it, ignoring case.
fn find_key(node: &Node, name: &str) -> Option<Position> {
    // In `plugin: {NAME: {…}}`, search only inside `NAME`, so that a plugin's name is not mistaken for an option.
    let plugin = node.get("plugin").and_then(|plugins| plugins.entries()?.first());
    plugin.map_or(node, |plugin| &plugin.node).entries()?.iter().find_map(|entry| {
        if entry.key.eq_ignore_ascii_case(name) {
            Some(entry.position)
        } else {
            find_key(&entry.node, name)
        }
    })
}

/// Turns a message into a finding at the option that it begins with, such as `entryPoints.web.address: …`.
///
/// A message that begins with a plugin's name is located at the plugin's declaration. If the option itself is not
/// written, the finding is at its closest parent that is.
pub(super) fn finding_at_option(document: Option<&Document>, message: String) -> Finding {
    let Some(document) = document else { return Finding::unplaced(message) };
    let path = leading_option_path(document, &message);
    // Follow the path as far as the document has it.
    let positions = path.split('.').scan(&document.root, |node, key| {
        let entry = node.entries()?.iter().find(|entry| entry.key.eq_ignore_ascii_case(key))?;
        *node = &entry.node;
        Some(entry.position)
    });
    let position = positions.last().unwrap_or_default();
    finding_at(document, position, message)
}

/// The dotted path of the option that `message` begins with. For a plugin, that is the path of its declaration.
fn leading_option_path(document: &Document, message: &str) -> String {
    let plugin_name = message.strip_prefix("plugin `").and_then(|rest| rest.split('`').next());
    let text = match plugin_name {
        Some(name) => {
            let local_plugins = objects_of_kind(document, "experimental/localPlugins");
            let is_local = local_plugins.iter().any(|entry| entry.key == name);
            format!("experimental.{}.{name}", if is_local { "localPlugins" } else { "plugins" })
        }
        None => message.trim_start_matches("not supported: ").to_owned(),
    };
    // The path is the first word, without backticks and without a list index.
    text.trim_start_matches('`').split([':', '`', ' ', '[']).next().unwrap_or_default().to_owned()
}

/// Creates a finding at `position` in `document`.
fn finding_at(document: &Document, position: Position, message: impl Into<String>) -> Finding {
    Finding::of_source(&document.source, position, message)
}

/// The objects of one kind in `document`, such as `http/routers`.
fn objects_of_kind<'a>(document: &'a Document, kind: &str) -> &'a [Entry] {
    let node = kind.split('/').try_fold(&document.root, |node, key| node.get(key));
    node.and_then(Node::entries).unwrap_or_default()
}

/// Finds the first scalar in `node` that equals `faulty_value`, or is a rule that calls a matcher of that name.
fn find_scalar(node: &Node, faulty_value: &str) -> Option<Position> {
    match &node.value {
        Value::Null => None,
        Value::Scalar(scalar) => {
            let text = scalar.text.strip_suffix("@file").unwrap_or(&scalar.text);
            let calls_matcher =
                || text.split_once(faulty_value).is_some_and(|(_, rest)| rest.starts_with('('));
            (text == faulty_value || calls_matcher()).then_some(node.position)
        }
        Value::List(items) => items.iter().find_map(|item| find_scalar(item, faulty_value)),
        Value::Map(entries) => {
            entries.iter().find_map(|entry| find_scalar(&entry.node, faulty_value))
        }
    }
}
