//! Decodes documents object by object, so that all bad objects are found at once.

use std::collections::BTreeMap;

use pontoon_config::decode::empty::refusal;
use pontoon_config::decode::{Error, Root, is_stray, nearest, part_and_warnings};
use pontoon_config::entry_key::entry_key;
use pontoon_config::node::{Document, Entry, Node, Position, Value};
use serde::de::DeserializeOwned;

use super::{Configuration, Http, Refusable, Tcp, Tls, Udp};

impl Configuration {
    /// Decodes a document with its warnings, or fails at its first mistake.
    pub fn decode_whole(document: &Document) -> Result<(Self, Vec<Error>), Error> {
        pontoon_config::decode::document_and_warnings(document, Root::Shared)
    }

    /// Decodes a document strictly: one bad object and nothing of it is used, as in Traefik. All errors are listed.
    pub fn decode(document: &Document) -> Result<Self, Vec<Error>> {
        let (configuration, errors) = Self::decode_each(document);
        if errors.is_empty() { Ok(configuration) } else { Err(errors) }
    }

    /// Decodes what can be decoded, with an error for each object that cannot, and for each key that a pruned document
    /// loses. What cannot be decoded is among the mistakes, and HTTP and TCP routers are there with their mistake, so that
    /// nobody does without either. Unknown keys at the root are ignored: a file may hold the startup configuration, too.
    pub fn decode_each(document: &Document) -> (Self, Vec<Error>) {
        let mut reader = Reader { document, errors: Vec::new(), mistakes: BTreeMap::new() };
        let mut configuration = Self::default();
        let mut read: Vec<String> = Vec::new();
        for Entry { key, position, node } in reader.object(&document.root, "") {
            let section = key.to_ascii_lowercase();
            match section.as_str() {
                "http" | "tcp" | "udp" | "tls" if read.contains(&section) => {
                    let message = format!("duplicate key `{key}`: keys are case-insensitive");
                    reader.fail(*position, "", message, None);
                }
                "http" => configuration.http = reader.http(node),
                "tcp" => configuration.tcp = reader.tcp(node),
                "udp" => configuration.udp = reader.udp(node),
                "tls" => configuration.tls = reader.tls(node),
                _ => {}
            }
            read.push(section);
        }
        configuration.mistakes = reader.mistakes;
        (configuration, reader.errors)
    }
}

/// Errors that are listed of one document; who has more starts with these.
const ERRORS_MAX: usize = 100;

struct Reader<'a> {
    document: &'a Document,
    errors: Vec<Error>,
    /// See [`Configuration::mistakes`].
    mistakes: BTreeMap<String, String>,
}

impl<'a> Reader<'a> {
    fn http(&mut self, node: &'a Node) -> Option<Http> {
        let kinds = ["routers", "services", "middlewares", "serversTransports"];
        let [routers, services, middlewares, transports] = self.section(node, "http", kinds)?;
        Some(Http {
            routers: self.routers(routers, "http.routers"),
            services: self.objects(services, "http.services"),
            middlewares: self.objects(middlewares, "http.middlewares"),
            servers_transports: self.objects(transports, "http.serversTransports"),
        })
    }

    fn tcp(&mut self, node: &'a Node) -> Option<Tcp> {
        let kinds = ["routers", "services", "middlewares", "serversTransports"];
        let [routers, services, middlewares, transports] = self.section(node, "tcp", kinds)?;
        Some(Tcp {
            routers: self.routers(routers, "tcp.routers"),
            services: self.objects(services, "tcp.services"),
            middlewares: self.objects(middlewares, "tcp.middlewares"),
            servers_transports: self.objects(transports, "tcp.serversTransports"),
        })
    }

    fn udp(&mut self, node: &'a Node) -> Option<Udp> {
        let [routers, services] = self.section(node, "udp", ["routers", "services"])?;
        Some(Udp {
            routers: self.objects(routers, "udp.routers"),
            services: self.objects(services, "udp.services"),
        })
    }

    fn tls(&mut self, node: &'a Node) -> Option<Tls> {
        let kinds = ["certificates", "options", "stores"];
        let [certificates, options, stores] = self.section(node, "tls", kinds)?;
        Some(Tls {
            certificates: certificates.map_or_default(|node| self.certificates(node)),
            options: self.objects(options, "tls.options"),
            stores: self.objects(stores, "tls.stores"),
        })
    }

    /// Certificates are a list: of objects one by one, of a dotted path by their indexes.
    fn certificates<T: DeserializeOwned>(&mut self, node: &'a Node) -> Vec<T> {
        let path = "tls.certificates";
        let items: Vec<&Node> = match &node.value {
            Value::List(items) => items.iter().collect(),
            Value::Map(entries) => entries.iter().map(|entry| &entry.node).collect(),
            Value::Null => Vec::new(),
            Value::Scalar(_) => return self.part(node, path).unwrap_or_default(),
        };
        let numbered = items.into_iter().enumerate();
        let part = |(i, item)| self.part(item, &format!("{path}.{i}")).ok();
        numbered.filter_map(part).collect()
    }

    /// The kinds of objects of a section; `None` where the section itself is absent.
    fn section<const N: usize>(
        &mut self,
        node: &'a Node,
        section: &'static str,
        kinds: [&'static str; N],
    ) -> Option<[Option<&'a Node>; N]> {
        if matches!(node.value, Value::Null) || self.is_refused_as_empty(node, section) {
            return None;
        }
        let mut found = [None; N];
        let entries = self.object(node, section);
        for entry @ Entry { key, position, node: inner } in entries {
            let slot = kinds.iter().position(|kind| kind.eq_ignore_ascii_case(key));
            match slot.and_then(|slot| found.get_mut(slot)) {
                Some(slot) if slot.is_none() => *slot = Some(inner),
                Some(_) => self.fail(*position, section, format!("duplicate key `{key}`"), None),
                None if self.document.is_handmade && is_stray(entry, entries) => {}
                None => {
                    let hint = nearest(key, &kinds);
                    self.fail(*position, section, format!("field not found, node: {key}"), hint);
                }
            }
        }
        Some(found)
    }

    fn is_refused_as_empty(&mut self, node: &'a Node, path: &str) -> bool {
        let problem = self.document.is_handmade.then(|| refusal(node, path)).flatten();
        let is_refused = problem.is_some();
        if let Some(problem) = problem {
            self.fail(node.position, path, problem, None);
        }
        is_refused
    }

    /// HTTP or TCP routers. One with a mistake is there with what can be read of it: it keeps its place among the others.
    fn routers<T: DeserializeOwned + Refusable>(
        &mut self,
        node: Option<&'a Node>,
        path: &str,
    ) -> BTreeMap<String, T> {
        let mut routers = self.objects(node, path);
        for Entry { key: name, node: inner, .. } in node.and_then(Node::entries).unwrap_or_default()
        {
            let key = entry_key(&path.replace('.', "/"), name);
            if let Some(mistake) = self.mistakes.remove(&key) {
                routers.insert(name.clone(), T::refused(self.document, inner, &mistake));
            }
        }
        routers
    }

    /// The objects of one kind by name.
    fn objects<T: DeserializeOwned>(
        &mut self,
        node: Option<&'a Node>,
        path: &str,
    ) -> BTreeMap<String, T> {
        let mut objects = BTreeMap::new();
        let Some(node) = node.filter(|node| !self.is_refused_as_empty(node, path)) else {
            return objects;
        };
        for Entry { key: name, node: inner, .. } in self.object(node, path) {
            if matches!(inner.value, Value::Null) {
                continue;
            }
            match self.part(inner, &format!("{path}.{name}")) {
                Ok(object) => drop(objects.insert(name.clone(), object)),
                Err(mistake) => {
                    let key = entry_key(&path.replace('.', "/"), name);
                    self.mistakes.insert(key, mistake);
                }
            }
        }
        objects
    }

    /// One object, or what is wrong with it, which is reported.
    fn part<T: DeserializeOwned>(&mut self, node: &'a Node, path: &str) -> Result<T, String> {
        match part_and_warnings(self.document, node, path, Root::Strict) {
            Ok((object, warnings)) => {
                if self.document.is_pruned {
                    let here = |warning| Error { path: path.to_owned(), ..warning };
                    warnings.into_iter().map(here).for_each(|warning| self.report(warning));
                }
                Ok(object)
            }
            Err(error) => {
                let mistake = error.line();
                self.report(Error { in_object: true, ..error });
                Err(mistake)
            }
        }
    }

    /// The entries of an object.
    fn object(&mut self, node: &'a Node, path: &str) -> &'a [Entry] {
        if let Some(entries) = node.entries() {
            return entries;
        }
        let message = format!("expected an object, found {}", node.describe());
        self.fail(node.position, path, message, None);
        &[]
    }

    fn fail(&mut self, at: Position, path: &str, message: String, hint: Option<&str>) {
        let error = Error::of_source(&self.document.source, at, message);
        let (path, hint) = (path.to_owned(), hint.map(Into::into));
        // What costs more than an object must not be the one that is left out.
        self.errors.truncate(ERRORS_MAX - 1);
        self.report(Error { path, hint, ..error });
    }

    fn report(&mut self, error: Error) {
        if self.errors.len() < ERRORS_MAX {
            self.errors.push(error);
        }
    }
}
