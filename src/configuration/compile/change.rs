//! The difference between two states of all documents.

use std::collections::BTreeSet;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use pontoon_middleware::maintenance;

use super::reconfigured::Routers;
use super::source::{Objects, Source, Sources};

/// Another object that one holds, or an object that has changed: `KIND` and qualified name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Key {
    pub kind: Kind,
    pub name: Arc<str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Kind {
    Service,
    Middleware,
    Transport,
}

impl Kind {
    /// The prefix of its keys in documents.
    pub(crate) fn place(self) -> &'static str {
        match self {
            Self::Service => "http/services",
            Self::Middleware => "http/middlewares",
            Self::Transport => "http/serversTransports",
        }
    }
}

impl Key {
    pub(crate) fn new(kind: Kind, name: impl Into<Arc<str>>) -> Self {
        Self { kind, name: name.into() }
    }

    pub(crate) fn service(name: impl Into<Arc<str>>) -> Self {
        Self::new(Kind::Service, name)
    }

    pub(crate) fn middleware(name: impl Into<Arc<str>>) -> Self {
        Self::new(Kind::Middleware, name)
    }
}

/// Objects of HTTP and of TLS that are new, gone or have other options.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// Services, middlewares and transports.
    pub objects: BTreeSet<Key>,
    /// Qualified names.
    pub routers: Vec<Arc<str>>,
    pub all_routers: Routers,
    /// Something of certificates, stores or options.
    pub tls: bool,
}

impl Changes {
    pub(crate) fn between(old: &Sources, new: &Sources) -> Self {
        let mut changes = Self::default();
        let nothing = Arc::new(Source::default());
        let providers: BTreeSet<&Arc<str>> = old.keys().chain(new.keys()).collect();
        for provider in providers {
            let before = old.get(provider).unwrap_or(&nothing);
            let after = new.get(provider).unwrap_or(&nothing);
            if !Arc::ptr_eq(before, after) {
                changes.add(provider, before, after);
            }
        }
        changes
    }

    fn add(&mut self, provider: &Arc<str>, old: &Source, new: &Source) {
        let mut object = |kind, names: Vec<Arc<str>>| {
            self.objects.extend(names.into_iter().map(|name| Key::new(kind, name)));
        };
        object(Kind::Service, differing(provider, &old.services, &new.services));
        object(Kind::Middleware, differing(provider, &old.middlewares, &new.middlewares));
        object(Kind::Transport, differing(provider, &old.transports, &new.transports));
        let routers = differing(provider, &old.routers, &new.routers);
        self.routers.extend(routers);
        self.add_mistaken(provider, old, new);
        self.tls |= !old.tls_options.is_copy_of(&new.tls_options)
            || !old.tls_stores.is_copy_of(&new.tls_stores)
            || !old.tls_certificates.is_copy_of(&new.tls_certificates);
    }
}

impl Changes {
    /// All middlewares of the type `plugin`.
    pub(crate) fn add_plugins(&mut self, sources: &Sources) {
        for (provider, source) in sources {
            let plugins = source.middlewares.iter().filter(|(_, options)| options.plugin.is_some());
            self.objects
                .extend(plugins.map(|(name, _)| Key::middleware(format!("{name}@{provider}"))));
        }
    }

    /// Routers whose maintenance has begun, ended or changed.
    pub(crate) fn add_maintenance(
        &mut self,
        old: &maintenance::Routers,
        new: &maintenance::Routers,
    ) {
        let is_same = |name: &Arc<str>| {
            old.get(name).zip(new.get(name)).is_some_and(|(old, new)| Arc::ptr_eq(old, new))
        };
        self.routers.extend(old.keys().chain(new.keys()).filter(|name| !is_same(name)).cloned());
    }

    /// Adds the objects that are or were invalid, because their users report that error.
    fn add_mistaken(&mut self, provider: &Arc<str>, old: &Source, new: &Source) {
        let rejected = old.rejected.symmetric_difference(&new.rejected);
        let (old, new) = (&old.errors, &new.errors);
        let gone = old.keys().filter(|key| !new.contains_key(*key));
        for key in gone.chain(rejected).chain(new.keys().filter(|key| !old.contains_key(*key))) {
            let (kind, name) = key.rsplit_once('/').unwrap_or_default();
            let name = percent_decode_str(name).decode_utf8_lossy();
            let kind = match kind {
                "http/services" => Kind::Service,
                "http/middlewares" => Kind::Middleware,
                "http/serversTransports" => Kind::Transport,
                _ => {
                    self.tls |= kind.starts_with("tls/");
                    continue;
                }
            };
            self.objects.insert(Key::new(kind, format!("{name}@{provider}")));
        }
    }
}

/// Qualified names.
fn differing<T>(provider: &Arc<str>, old: &Objects<T>, new: &Objects<T>) -> Vec<Arc<str>> {
    let name = |short: &Arc<str>| format!("{short}@{provider}").into();
    old.differences(new, Arc::ptr_eq).into_iter().map(|found| name(found.key)).collect()
}
