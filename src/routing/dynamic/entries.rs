//! A configuration as entries: one key and one value for each object, as it is replicated.
//!
//! Keys are `http/routers/NAME`, `tls/certificates/000000`; in names `/` and `%` are percent-encoded. Values are JSON,
//! equal for equal objects.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::entry_key::entry_key;
use serde::{Deserialize, Serialize};

use super::{Configuration, for_all_kinds};

/// What stands in the place of an object that cannot be decoded: it is there, and who names it cannot do without it.
/// HTTP and TCP routers have the same member beside what can be read of them.
#[derive(Serialize, Deserialize)]
struct Mistaken<'a> {
    #[serde(borrow)]
    mistake: Cow<'a, str>,
}

/// What is wrong with an object, where its entry was made of one that could not be decoded.
pub fn mistake(entry: &[u8]) -> Option<String> {
    serde_json::from_slice::<Mistaken<'_>>(entry).ok().map(|said| said.mistake.into_owned())
}

/// An object that is replicated as one entry.
pub trait Object: Sized {
    /// Decodes it, and rejects unknown keys. Unlike a generic function, this is compiled only in this crate.
    fn decode(json: &[u8]) -> Result<Self, String>;
}

macro_rules! decodable {
    ($($place:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
        $(decodable!($options);)*
    };
    ($options:ty) => {
        impl Object for $options {
            fn decode(json: &[u8]) -> Result<Self, String> {
                pontoon_config::decode::json(json)
            }
        }
    };
}

for_all_kinds!(decodable);
decodable!(pontoon_tls::options::CertificateOptions);

type Entries = BTreeMap<String, Vec<u8>>;

impl Configuration {
    /// Keys of the objects that have mistakes.
    pub fn mistaken(&self) -> BTreeSet<String> {
        let routers = self.http.iter().flat_map(|http| &http.routers);
        let routers = routers.filter(|(_, router)| router.mistake.is_some());
        let routers = routers.map(|(name, _)| entry_key("http/routers", name));
        let tcp = self.tcp.iter().flat_map(|tcp| &tcp.routers);
        let tcp = tcp.filter(|(_, router)| router.mistake.is_some());
        let tcp = tcp.map(|(name, _)| entry_key("tcp/routers", name));
        self.mistakes.keys().cloned().chain(routers).chain(tcp).collect()
    }

    /// All objects. Sections without objects leave nothing behind.
    pub fn entries(&self) -> Entries {
        let mut entries = Entries::new();
        for (key, mistake) in &self.mistakes {
            let value = serde_json::to_vec(&Mistaken { mistake: mistake.into() });
            entries.insert(key.clone(), value.expect("a text always has a JSON form"));
        }
        if let Some(tls) = &self.tls {
            let numbered = tls.certificates.iter().enumerate();
            let certificates = numbered.map(|(i, pair)| (format!("{i:06}"), pair)).collect();
            put(&mut entries, "tls/certificates", &certificates);
        }
        macro_rules! put_all {
            ($($place:literal $section:ident.$field:ident $source:ident: $options:ty;)*) => {
                $(if let Some(section) = &self.$section {
                    put(&mut entries, $place, &section.$field);
                })*
            };
        }
        for_all_kinds!(put_all);
        entries
    }
}

/// Adds the objects of one kind.
fn put<T: Serialize>(entries: &mut Entries, kind: &str, objects: &BTreeMap<String, T>) {
    for (name, object) in objects {
        let value = serde_json::to_vec(object).expect("options have text keys and no own failures");
        entries.insert(entry_key(kind, name), value);
    }
}
