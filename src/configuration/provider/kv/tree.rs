//! Keys to objects: `http/routers/NAME/rule`, with a number for each element of a list.
//!
//! As in Traefik v3. Only objects whose keys have changed are read again.

use std::collections::BTreeMap;
use std::sync::Arc;

use pontoon_config::entry_key::entry_key;
use pontoon_config::node::Dotted;
use pontoon_dynamic::Configuration;
use tracing::error;

use super::Pairs;
use crate::Entries;
use crate::file::inline;
use crate::file::named_files::NamedFiles;
use crate::labels::described;

/// Objects that are read before other tasks of the runtime have their turn.
const BATCH_SIZE: usize = 50;

/// The objects that keys make, each as it was last understood.
pub(super) struct Tree {
    provider: &'static str,
    objects: BTreeMap<String, Object>,
    entries: Entries,
}

/// An object, or all certificates.
#[derive(Default)]
struct Object {
    pairs: Vec<(String, String)>,
    /// Its keys in the document.
    keys: Vec<Arc<str>>,
    /// The files that it names.
    files: NamedFiles,
    /// It is invalid, and has no previous version.
    is_mistaken: bool,
    /// Its keys do not even identify its kind.
    is_unknown: bool,
}

impl Tree {
    pub(super) fn new(provider: &'static str) -> Self {
        Self { provider, objects: BTreeMap::new(), entries: Entries::new() }
    }

    /// All objects, or `None` while some keys cannot be identified. They may define a guard, without which another router would
    /// admit its clients.
    pub(super) fn entries(&self) -> Option<&Entries> {
        let is_known = self.objects.values().all(|object| !object.is_unknown);
        is_known.then_some(&self.entries)
    }

    /// Takes all that the store has.
    pub(super) async fn replace(&mut self, pairs: &Pairs) {
        let mut found: BTreeMap<String, Vec<(&String, &String)>> = BTreeMap::new();
        for (key, value) in pairs {
            if let Some(object) = object_of(key) {
                found.entry(object).or_default().push((key, value));
            }
        }
        let gone: Vec<String> =
            self.objects.keys().filter(|name| !found.contains_key(*name)).cloned().collect();
        for name in gone {
            for key in self.objects.remove(&name).unwrap_or_default().keys {
                self.entries.remove(&*key);
            }
        }
        let mut read = 0;
        for (name, pairs) in found {
            let same = self.objects.get_mut(&name).is_some_and(|known| {
                known.pairs.iter().map(|(key, value)| (key, value)).eq(pairs.iter().copied())
                    && known.files.are_unchanged()
            });
            if same {
                continue;
            }
            self.read(name, pairs);
            read += 1;
            if read % BATCH_SIZE == 0 {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Decodes an object again. If it is invalid, it keeps its previous version.
    fn read(&mut self, name: String, pairs: Vec<(&String, &String)>) {
        let (mut configuration, problems, is_known) = decode(&name, &pairs);
        let known = self.objects.entry(name).or_default();
        let stays = !problems.is_empty() && !known.keys.is_empty() && !known.is_mistaken;
        let own = |(key, value): (&String, &String)| (key.clone(), value.clone());
        let pairs: Vec<_> = pairs.into_iter().map(own).collect();
        let changed = known.pairs != pairs;
        known.is_mistaken = !problems.is_empty() && !stays;
        known.is_unknown = known.is_mistaken && !is_known;
        known.pairs = pairs;
        let inlined = inline::contents(&mut configuration);
        known.files = inlined.files;
        for problem in problems.iter().chain(&inlined.problems).filter(|_| changed) {
            let outcome = match (stays, known.is_unknown) {
                (true, _) => "; the object keeps its last valid version",
                (_, true) => "; until that is fixed, no changes from this provider are applied",
                _ if known.is_mistaken => "; the object is disabled",
                _ => "",
            };
            error!(provider = self.provider, "{problem}{outcome}");
        }
        if stays {
            return;
        }
        let new = configuration.entries();
        for key in known.keys.extract_if(.., |key| !new.contains_key(&**key)) {
            self.entries.remove(&*key);
        }
        for (key, bytes) in new {
            if self.entries.get(key.as_str()).is_some_and(|known| **known == *bytes) {
                continue;
            }
            let key: Arc<str> = key.into();
            if !known.keys.contains(&key) {
                known.keys.push(key.clone());
            }
            self.entries.insert(key, bytes.into());
        }
    }
}

/// The object that a key belongs to, if any.
pub(super) fn object_of(key: &str) -> Option<String> {
    let mut parts = key.splitn(4, '/');
    let section = parts.next()?.to_ascii_lowercase();
    let kind = parts.next()?.to_ascii_lowercase();
    let name = parts.next().filter(|name| !name.is_empty())?;
    match section.as_str() {
        // Consul's UI represents directories as keys that end with a slash.
        _ if key.ends_with('/') => None,
        // Numbers of certificates are places in one list.
        "tls" if kind == "certificates" => Some("tls/certificates".to_owned()),
        "http" | "tcp" | "udp" | "tls" => Some(format!("{section}/{kind}/{name}")),
        _ => None,
    }
}

/// String maps, below which the rest of a key is a single name.
const TEXTS: [&str; 4] =
    ["customrequestheaders", "customresponseheaders", "sslproxyheaders", "healthcheck/headers"];

/// The parts of a key. In the name of a header, a slash stands for a dot.
fn parts(key: &str) -> Vec<String> {
    let lower = key.to_ascii_lowercase();
    let end = TEXTS.iter().find_map(|map| Some(lower.find(&format!("/{map}/"))? + map.len() + 1));
    let (path, name) = match end.and_then(|end| Some((key.get(..end)?, key.get(end + 1..)?))) {
        Some((path, name)) => (path, Some(name.replace('/', "."))),
        None => (key, None),
    };
    path.split('/').map(str::to_owned).chain(name).collect()
}

/// Values by key, where the elements of a list of texts are one text with commas: as in Traefik, each may be several.
/// A value of the list itself does not count then.
fn joined<'a>(pairs: &[(&'a String, &'a String)]) -> BTreeMap<&'a str, String> {
    let mut joined = BTreeMap::new();
    let mut lists: BTreeMap<&str, String> = BTreeMap::new();
    for (key, value) in pairs {
        let is_number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        match key.rsplit_once('/').filter(|(_, last)| is_number(last)) {
            Some((list, _)) => {
                let known = lists.entry(list).or_default();
                if !known.is_empty() {
                    known.push(',');
                }
                known.push_str(value);
            }
            None => drop(joined.insert(key.as_str(), (*value).clone())),
        }
    }
    joined.extend(lists);
    joined
}

/// Decodes the keys of the object `name`. Also returns their errors, and whether the object could be identified.
pub(super) fn decode(
    name: &str,
    pairs: &[(&String, &String)],
) -> (Configuration, Vec<String>, bool) {
    let mut dotted = Dotted::default();
    let mut problems = Vec::new();
    for (key, value) in joined(pairs) {
        // Messages show the key only: the value may be a secret.
        if let Err(problem) = dotted.insert(parts(key).iter().map(String::as_str), &value, key) {
            problems.push(format!("key `{key}`: {problem}"));
        }
    }
    // Not in the order of numbers: in that of the keys, as Traefik has it.
    let (mut configuration, errors) = Configuration::decode_each(&dotted.finish("keys").handmade());
    problems.extend(errors.iter().map(|error| described("key", error)));
    if let Some(problem) = problems.first()
        && configuration.mistaken().is_empty()
    {
        // A partly decoded object must not be served as if it were complete.
        let (kind, name) = name.rsplit_once('/').unwrap_or_default();
        let kind = kind.replace("serverstransports", "serversTransports");
        let key = entry_key(&kind, name);
        configuration = configuration.into_refused(problem);
        if configuration.mistaken().is_empty() {
            configuration.mistakes.insert(key, problem.clone());
        }
    }
    (configuration, problems, errors.iter().all(|error| error.in_object))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pairs(all: &[(&str, &str)]) -> Pairs {
        all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    fn object(tree: &Tree, key: &str) -> Value {
        let bytes = tree.entries().unwrap().get(key).unwrap_or_else(|| panic!("there is no {key}"));
        serde_json::from_slice(bytes).unwrap()
    }

    async fn tree(all: &[(&str, &str)]) -> Tree {
        let mut tree = Tree::new("test");
        tree.replace(&pairs(all)).await;
        tree
    }

    /// Case, lists of scalars and of objects, empty objects, what is settable.
    #[tokio::test]
    async fn keys_become_objects_as_in_traefik() {
        let tree = tree(&[
            ("http/routers/App.one/Rule", "Host(`a.test`)"),
            ("http/routers/App.one/entryPoints/0", "web"),
            ("http/routers/App.one/entrypoints/1", "secure"),
            ("http/routers/App.one/middlewares", "gzip, auth"),
            ("http/routers/App.one/service", "app"),
            ("http/routers/App.one/tls", "true"),
            ("HTTP/Services/app/loadBalancer/servers/0/url", "http://10.0.0.1"),
            ("http/services/app/loadbalancer/servers/1/url", "http://10.0.0.2"),
            ("http/services/app/loadbalancer/sticky/cookie/name", "s"),
            ("http/services/both/weighted/services/0/name", "app"),
            ("http/services/both/weighted/services/0/weight", "3"),
            ("http/middlewares/gzip/compress", ""),
            ("http/middlewares/own/headers/customRequestHeaders/X-Own", "1"),
            ("http/serversTransports/t/insecureSkipVerify", "true"),
            ("tcp/routers/db/rule", "HostSNI(`*`)"),
            ("tcp/services/db/loadbalancer/servers/0/address", "10.0.0.1:5432"),
            ("udp/services/dns/loadbalancer/servers/0/address", "10.0.0.1:53"),
            ("tls/options/strict/minVersion", "VersionTLS13"),
            ("tls/options/strict/cipherSuites", "a,b"),
            ("log/level", "DEBUG"),
        ])
        .await;
        let router = object(&tree, "http/routers/App.one");
        assert_eq!(router["rule"], "Host(`a.test`)");
        assert_eq!(router["entryPoints"], json!(["web", "secure"]));
        assert_eq!(router["middlewares"], json!(["gzip", "auth"]));
        assert!(router["tls"].is_object());
        let servers = &object(&tree, "http/services/app")["loadBalancer"]["servers"];
        assert_eq!(servers, &json!([{"url": "http://10.0.0.1"}, {"url": "http://10.0.0.2"}]));
        let weighted = &object(&tree, "http/services/both")["weighted"]["services"];
        assert_eq!(weighted, &json!([{"name": "app", "weight": 3}]));
        assert!(object(&tree, "http/middlewares/gzip")["compress"].is_object());
        let own = &object(&tree, "http/middlewares/own")["headers"]["customRequestHeaders"];
        assert_eq!(own, &json!({"X-Own": "1"}));
        assert_eq!(object(&tree, "http/serversTransports/t")["insecureSkipVerify"], true);
        assert_eq!(object(&tree, "tls/options/strict")["cipherSuites"], json!(["a", "b"]));
        let entries = tree.entries().unwrap();
        assert_eq!(entries.len(), 10, "{:?}", entries.keys().collect::<Vec<_>>());
    }

    /// "Order".
    #[tokio::test]
    async fn elements_are_in_the_order_of_their_keys_and_numbers_win() {
        let tree = tree(&[
            ("http/routers/r/middlewares", "all,others"),
            ("http/routers/r/middlewares/0", "first"),
            ("http/routers/r/middlewares/10", "second"),
            ("http/routers/r/middlewares/2", "third"),
        ])
        .await;
        let middlewares = &object(&tree, "http/routers/r")["middlewares"];
        assert_eq!(middlewares, &json!(["first", "second", "third"]));
    }

    #[tokio::test]
    async fn certificates_are_one_list_and_their_files_are_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "-----BEGIN one").unwrap();
        let path = file.path().display().to_string();
        let all = [
            ("tls/certificates/0/certFile", path.as_str()),
            ("tls/certificates/0/keyFile", "-----BEGIN key"),
            ("tls/certificates/0/stores/0", "default"),
            ("tls/certificates/1/certFile", "-----BEGIN two"),
        ];
        let mut tree = tree(&all).await;
        let first = object(&tree, "tls/certificates/000000");
        assert_eq!(
            (&first["certFile"], &first["stores"][0]),
            (&json!("-----BEGIN one\n"), &json!("default"))
        );
        std::fs::write(file.path(), "-----BEGIN new").unwrap();
        tree.replace(&pairs(&all)).await;
        assert_eq!(object(&tree, "tls/certificates/000000")["certFile"], "-----BEGIN new\n");
        tree.replace(&pairs(&all[3..])).await;
        assert_eq!(tree.entries().unwrap().len(), 1);
    }

    /// One misspelled key must not block the whole store.
    #[tokio::test]
    async fn a_new_object_with_a_mistake_is_there_with_it_and_costs_no_other() {
        let router = ("http/routers/r/rule", "Path(`/`)");
        let mut tree = tree(&[router, ("http/middlewares/auth/basicAuth/user", "ann:x")]).await;
        assert_eq!(object(&tree, "http/routers/r")["rule"], "Path(`/`)");
        let mistake = object(&tree, "http/middlewares/auth")["mistake"].to_string();
        assert!(mistake.contains("did you mean `users`?") && !mistake.contains("ann"), "{mistake}");
        tree.replace(&pairs(&[router, ("http/router/s/rule", "Path(`/s`)")])).await;
        assert!(tree.entries().is_none(), "it may be what keeps somebody out");
        tree.replace(&pairs(&[router, ("http/middlewares/auth/basicAuth/users", "ann:x")])).await;
        assert_eq!(tree.entries().unwrap().len(), 2);
    }

    #[tokio::test]
    async fn what_is_gone_goes_and_what_is_the_same_stays_the_same_memory() {
        let one = ("http/routers/one/rule", "Path(`/1`)");
        let two = ("http/routers/two/rule", "Path(`/2`)");
        let mut tree = tree(&[one, two, ("http/routers/folder/", "")]).await;
        assert_eq!(tree.entries().unwrap().len(), 2);
        let before = tree.entries().unwrap().clone();
        tree.replace(&pairs(&[one, two])).await;
        assert!(tree.entries().unwrap().is_copy_of(&before));
        tree.replace(&pairs(&[two])).await;
        assert_eq!(
            tree.entries().unwrap().keys().map(|key| &**key).collect::<Vec<_>>(),
            ["http/routers/two"]
        );
        tree.replace(&Pairs::new()).await;
        assert!(tree.entries().unwrap().is_empty() && tree.objects.is_empty());
    }

    #[tokio::test]
    async fn odd_keys_say_what_they_say_in_traefik() {
        let tree = tree(&[
            ("http/routers/r/entryPoints/0", "web,secure"),
            ("http/routers/r/entryPoints/1", "other"),
            ("http/routers/r/rule", "Path(`/`)"),
            ("http/services/s/loadBalancer/servers/a/url", "http://10.0.0.1"),
            ("http/services/s/loadBalancer/servers/b/url", "http://10.0.0.2"),
            ("http/services/s/loadBalancer/healthCheck/path", "/"),
            ("http/services/s/loadBalancer/healthCheck/headers/x/y", "1"),
            ("http/middlewares/m/headers/customRequestHeaders/x/y", "1"),
        ])
        .await;
        let router = object(&tree, "http/routers/r");
        assert_eq!(router["entryPoints"], json!(["web", "secure", "other"]));
        let service = &object(&tree, "http/services/s")["loadBalancer"];
        assert_eq!(
            service["servers"],
            json!([{"url": "http://10.0.0.1"}, {"url": "http://10.0.0.2"}])
        );
        assert_eq!(service["healthCheck"]["headers"], json!({"x.y": "1"}));
        let headers = &object(&tree, "http/middlewares/m")["headers"];
        assert_eq!(headers["customRequestHeaders"], json!({"x.y": "1"}));
    }

    #[tokio::test]
    async fn an_object_with_a_mistake_stays_as_it_was() {
        let good = ("http/routers/r/priority", "7");
        let rule = |path: &'static str| ("http/routers/r/rule", path);
        let mut tree = tree(&[good, rule("Path(`/a`)")]).await;
        let other = ("http/routers/other/rule", "Path(`/o`)");
        tree.replace(&pairs(&[("http/routers/r/priority", "high"), rule("Path(`/b`)"), other]))
            .await;
        assert_eq!(object(&tree, "http/routers/r")["rule"], "Path(`/a`)");
        assert_eq!(object(&tree, "http/routers/other")["rule"], "Path(`/o`)");
        tree.replace(&pairs(&[good, rule("Path(`/b`)")])).await;
        assert_eq!(object(&tree, "http/routers/r")["rule"], "Path(`/b`)");
        assert_eq!(tree.entries().unwrap().len(), 1);
    }

    #[test]
    fn messages_name_the_key_and_not_its_value() {
        let all = pairs(&[
            ("http/middlewares/m/basicAuth/usrs", "ann:secret"),
            ("http/routers//rule", "x"),
        ]);
        let (_, problems, _) = decode("http/middlewares/m", &all.iter().collect::<Vec<_>>());
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(problems[0].starts_with("key `http/routers//rule`: "), "{problems:?}");
        assert!(problems[1].contains("key `http/middlewares/m/basicAuth/usrs`: "), "{problems:?}");
        assert!(!problems[1].contains("secret"));
    }

    #[tokio::test]
    async fn a_router_with_an_unreadable_key_keeps_its_rule() {
        for section in ["http", "tcp"] {
            let router = format!("{section}/routers/a");
            let (rule, bad) = (format!("{router}/rule"), format!("{router}//middlewares"));
            let router = object(&tree(&[(&rule, "x"), (&bad, "auth")]).await, &router);
            assert!(router["rule"] == "x" && router["mistake"].is_string(), "{router}");
        }
    }
}
