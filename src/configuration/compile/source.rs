//! The decoded objects of one provider. An unchanged entry keeps its `Arc`, so the compiler detects changes by pointer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use pontoon_config::entry_key::entry_key;
use pontoon_config::reason::{Kind, Reason};
use pontoon_dynamic::{Object, Refusable, for_all_kinds, mistake};
use pontoon_state::Map;
use pontoon_tls as tls;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Objects of one kind by their name, without `@provider`.
pub type Objects<T> = Map<Arc<str>, Arc<T>>;

/// The provider of objects that follow from the startup configuration.
pub const INTERNAL: &str = "internal";

macro_rules! source {
    ($($place:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
        /// Everything that one provider configures.
        #[derive(Debug, Clone, Default)]
        pub struct Source {
            $(pub $source: Objects<$options>,)*
            pub(crate) tls_certificates: Objects<tls::options::CertificateOptions>,
            /// The errors of entries that cannot be decoded or exceed the budget, by key.
            pub errors: BTreeMap<Arc<str>, Arc<str>>,
            /// The keys of those that exceed the budget.
            pub(crate) rejected: BTreeSet<Arc<str>>,
            /// The keys of the objects in limited tokens' sets.
            pub(crate) limited: Map<Arc<str>, ()>,
        }

        impl Source {
            /// Sets or removes the object `name` of the kind at `place`.
            fn set(&mut self, place: &str, name: &str, bytes: Option<&[u8]>) -> Result<(), String> {
                match place {
                    $($place => set(&mut self.$source, name, bytes),)*
                    "tls/certificates" => set(&mut self.tls_certificates, name, bytes),
                    other => Err(format!("`{other}` is not a kind of object")),
                }
            }
        }
    };
}

for_all_kinds!(source);

impl Source {
    /// The source with `changes` applied: each an entry's key and its canonical JSON, or `None` where it is gone.
    #[must_use]
    pub fn with<'a>(&self, changes: impl IntoIterator<Item = (&'a str, Option<&'a [u8]>)>) -> Self {
        let mut next = self.clone();
        for (key, bytes) in changes {
            next.errors.remove(key);
            if let Err(error) = next.put(key, bytes) {
                next.errors.insert(key.into(), error.into());
            }
        }
        next
    }

    /// Records whether the entry `key`, which holds `bytes`, belongs to a limited token's set.
    pub fn set_limited(&mut self, key: &str, bytes: Option<&[u8]>, is_limited: bool) {
        if self.limited.contains_key(key) != is_limited {
            if is_limited {
                self.limited.insert(key.into(), ());
            } else {
                self.limited.remove(key);
            }
            // A new identity makes the compiler build the object again. Its error, if any, is known already.
            drop(self.put(key, bytes));
        }
    }

    /// Whether the object is defined but invalid. `kind` is a prefix such as `http/middlewares`.
    pub(crate) fn has_invalid(&self, kind: &str, name: &str) -> bool {
        !self.errors.is_empty() && self.errors.contains_key(entry_key(kind, name).as_str())
    }

    /// Removes an entry that exceeds the budget.
    pub(crate) fn reject(&mut self, key: Arc<str>, reason: Arc<str>) {
        self.put(&key, None).expect("the key is that of a decoded object");
        self.errors.insert(key.clone(), reason);
        self.rejected.insert(key);
    }

    fn put(&mut self, entry: &str, bytes: Option<&[u8]>) -> Result<(), String> {
        let (kind, name) =
            entry.rsplit_once('/').ok_or_else(|| format!("`{entry}` is not a key of an object"))?;
        let name = percent_decode_str(name)
            .decode_utf8()
            .map_err(|_error| format!("the name in `{entry}` is not UTF-8"))?;
        let result = self.set(kind, &name, bytes);
        if let (Err(error), Some(bytes)) = (&result, bytes) {
            match kind {
                "http/routers" => refuse(&mut self.routers, &name, bytes, error),
                "tcp/routers" => refuse(&mut self.tcp_routers, &name, bytes, error),
                _ => {}
            }
        }
        result
    }
}

/// Inserts a placeholder for a router that does not decode.
fn refuse<T: Refusable>(routers: &mut Objects<T>, name: &str, entry: &[u8], error: &str) {
    if let Some(router) = T::refused_entry(entry, error) {
        routers.insert(name.into(), Arc::new(router));
    }
}

/// Decodes one object. An unknown key is an error: a peer that does not know an option must not run without it.
fn set<T: Object + Serialize + DeserializeOwned>(
    objects: &mut Objects<T>,
    name: &str,
    bytes: Option<&[u8]>,
) -> Result<(), String> {
    let Some(bytes) = bytes else {
        objects.remove(name);
        return Ok(());
    };
    match decoded(bytes) {
        Ok(object) => drop(objects.insert(name.into(), Arc::new(object))),
        Err(error) => {
            objects.remove(name);
            return Err(mistake(bytes).unwrap_or(error));
        }
    }
    Ok(())
}

/// Entries are canonical, so an object that serializes to the same bytes has no unknown key. The strict decoder is several times
/// slower, so it runs only for the other entries, and produces the error message.
fn decoded<T: Object + Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match serde_json::from_slice::<T>(bytes) {
        Ok(object) if serde_json::to_vec(&object).is_ok_and(|again| again == bytes) => Ok(object),
        _ => T::decode(bytes),
    }
}

/// All providers by name. A provider keeps its `Arc` while its configuration is unchanged.
pub type Sources = BTreeMap<Arc<str>, Arc<Source>>;

/// Whether the object of a qualified name exceeds the budget.
pub(crate) fn is_rejected(sources: &Sources, kind: &str, name: &str) -> bool {
    let (name, provider) = split(name);
    let rejected = sources.get(provider).map(|source| &source.rejected);
    rejected.is_some_and(|keys| !keys.is_empty() && keys.contains(entry_key(kind, name).as_str()))
}

/// The error for the dependents of an object that exceeds the budget.
pub(crate) fn over_budget(object: &str) -> Reason {
    format!("{object} exceeds the limits of the plan").into()
}

/// Shortens the error of an object, which may quote its options, and is copied for each router that uses it.
pub(crate) fn abridged(reason: Reason) -> Reason {
    const END_CHARS: usize = 1024;
    let head = reason.char_indices().nth(END_CHARS).map(|(at, _)| at);
    let tail = reason.char_indices().nth_back(END_CHARS).map(|(at, _)| at);
    match head.zip(tail).filter(|(head, tail)| head < tail) {
        Some((head, tail)) => {
            let text = format!("{}…{}", reason.split_at(head).0, reason.split_at(tail).1);
            if reason.is_circle() { reason.reworded(text) } else { text.into() }
        }
        None => reason,
    }
}

/// `name@provider` for a reference made by an object of `provider`; absolute references stay as they are.
pub fn qualify(name: &str, provider: &str) -> String {
    if name.contains('@') { name.to_owned() } else { format!("{name}@{provider}") }
}

/// Name and provider of a qualified name.
pub fn split(qualified: &str) -> (&str, &str) {
    qualified.rsplit_once('@').unwrap_or((qualified, ""))
}

/// Traefik's error message for an unknown entry point.
pub(crate) fn no_entry_point(name: &str) -> Reason {
    let empty = if name.is_empty() { ": `entryPoints` contains an empty name" } else { "" };
    let text = format!("entryPoint \"{name}\" doesn't exist{empty}");
    Reason::missing(Kind::EntryPoint, name, text)
}
