//! Routers that cannot be used as they are written. They keep what decides which requests they take, and reject those: a broader
//! router might admit whom they were to keep out.

use pontoon_config::decode::{Root, nearest, part};
use pontoon_config::node::{Document, Format, Node};
use pontoon_router as router;
use pontoon_tcp as tcp;
use serde::de::DeserializeOwned;

use super::{Configuration, Http, Tcp};

/// A router that can carry the reason why it is refused.
pub trait Refusable: Sized {
    /// What can be read of a router that does not decode.
    fn refused(document: &Document, node: &Node, mistake: &str) -> Self;

    /// What can be read of a stored entry that does not decode, which a newer release may have written. `None` if it has no rule.
    fn refused_entry(entry: &[u8], mistake: &str) -> Option<Self> {
        let document = Document::parse("", str::from_utf8(entry).ok()?, Format::Json).ok()?;
        document.root.get("rule").map(|_| Self::refused(&document, &document.root, mistake))
    }
}

impl Refusable for router::Options {
    fn refused(document: &Document, node: &Node, mistake: &str) -> Self {
        let fields = Fields { document, node };
        Self {
            rule: fields.read("rule"),
            rule_syntax: fields.read("ruleSyntax"),
            priority: fields.read("priority"),
            entry_points: fields.read("entryPoints"),
            parent_refs: fields.read("parentRefs"),
            middlewares: fields.read("middlewares"),
            service: fields.read("service"),
            tls: fields.tls(),
            mistake: Some(mistake.into()),
            ..Self::default()
        }
    }
}

impl Refusable for tcp::options::Router {
    fn refused(document: &Document, node: &Node, mistake: &str) -> Self {
        let fields = Fields { document, node };
        Self {
            rule: fields.read("rule"),
            rule_syntax: fields.read("ruleSyntax"),
            priority: fields.read("priority"),
            entry_points: fields.read("entryPoints"),
            middlewares: fields.read("middlewares"),
            service: fields.read("service"),
            tls: fields.tls(),
            mistake: Some(mistake.into()),
        }
    }
}

/// The fields of a router, each read by itself.
struct Fields<'a> {
    document: &'a Document,
    node: &'a Node,
}

impl Fields<'_> {
    /// The field, also under a misspelled key.
    fn find(&self, name: &'static str) -> Option<&Node> {
        let mut entries = self.node.entries().unwrap_or_default().iter();
        let meant = entries.find(|entry| nearest(&entry.key, &[name]).is_some());
        self.node.get(name).or(meant.map(|entry| &entry.node))
    }

    fn read<T: DeserializeOwned + Default>(&self, name: &'static str) -> T {
        let read = |node| part(self.document, node, "", Root::Strict).ok();
        self.find(name).and_then(read).unwrap_or_default()
    }

    /// A router whose `tls` cannot be read still takes requests over TLS.
    fn tls<T: DeserializeOwned + Default>(&self) -> Option<T> {
        let read = |node| part::<Option<T>>(self.document, node, "", Root::Strict);
        read(self.find("tls")?).unwrap_or_else(|_unreadable| Some(T::default()))
    }
}

impl Configuration {
    /// Only its HTTP and TCP routers, refused for `mistake` unless they have their own. For a source of which a part is unreadable.
    #[must_use]
    pub fn into_refused(self, mistake: &str) -> Self {
        let http = self.http.map(|http| Http { routers: http.routers, ..Http::default() });
        let tcp = self.tcp.map(|tcp| Tcp { routers: tcp.routers, ..Tcp::default() });
        let mut refused = Self {
            http: http.filter(|http| !http.routers.is_empty()),
            tcp: tcp.filter(|tcp| !tcp.routers.is_empty()),
            ..Self::default()
        };
        let http = refused.http.iter_mut().flat_map(|http| http.routers.values_mut());
        let tcp = refused.tcp.iter_mut().flat_map(|tcp| tcp.routers.values_mut());
        for own in
            http.map(|router| &mut router.mistake).chain(tcp.map(|router| &mut router.mistake))
        {
            own.get_or_insert_with(|| mistake.into());
        }
        refused
    }
}
