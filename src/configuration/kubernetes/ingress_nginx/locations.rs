//! The `location` blocks that ingress-nginx writes for a server, as matchers in the order in which nginx tries them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::quote::quoted;
use pontoon_http::pattern::Pattern;

use super::annotations::Annotations;
use super::servers::Server;
use super::snippets::{Block, Modifier, Reply, Rewrite, Step};
use crate::draft::Draft;
use crate::ingress::resources::{Backend, HttpPath, Ingress};
use crate::objects::Object;

/// A path of an Ingress, or the `/` that every server has.
#[derive(Clone, Copy)]
pub(super) struct Location<'a> {
    pub(super) ingress: &'a Object<Ingress>,
    pub(super) path: &'a str,
    path_type: &'a str,
    pub(super) backend: Option<&'a Backend>,
    /// The numbers of its rule and its path.
    pub(super) position: Option<[usize; 2]>,
}

impl<'a> Location<'a> {
    pub(super) fn root(ingress: &'a Object<Ingress>) -> Self {
        let backend = ingress.spec.default_backend.as_ref();
        Self { ingress, path: "/", path_type: "Prefix", backend, position: None }
    }

    pub(super) fn new(ingress: &'a Object<Ingress>, path: &'a HttpPath) -> Self {
        let HttpPath { path, path_type, backend } = path;
        let path = if path.is_empty() { "/" } else { path.as_str() };
        Self { ingress, path, path_type, backend: Some(backend), position: None }
    }

    pub(super) fn is_exact(&self) -> bool {
        self.path_type == "Exact"
    }

    fn annotations(&self) -> Annotations<'a> {
        Annotations(&self.ingress.meta.annotations)
    }

    /// The path, with the slash that ingress-nginx appends to a plain prefix.
    fn normalized(&self) -> String {
        let is_kept = self.is_exact() || self.path.ends_with('/') || self.is_regex(self.path);
        if is_kept { self.path.to_owned() } else { format!("{}/", self.path) }
    }

    fn is_regex(&self, path: &str) -> bool {
        let annotations = self.annotations();
        let rewrites = annotations.text("rewrite-target").is_some_and(|target| target != path);
        !self.ingress.spec.rules.is_empty() && (rewrites || annotations.is_true("use-regex"))
    }

    /// False for a `/` that would only return 404. Its requests are left to other providers and the default backend.
    fn needs_router(&self) -> bool {
        let has = |annotation| self.annotations().text(annotation).is_some();
        let has_paths = self.ingress.spec.rules.iter().any(|rule| !rule.http.paths.is_empty());
        self.backend.is_some()
            || has("permanent-redirect")
            || has("temporal-redirect")
            || (has("configuration-snippet") && !has_paths)
    }

    fn report(&self, host: &str, reason: &str, draft: &mut Draft) {
        let meta = &self.ingress.meta;
        let problem = format!("`{host}{}` is not served: {reason}", self.path);
        draft.problem("Ingress", &meta.namespace, &meta.name, problem);
    }

    fn report_hidden(&self, host: &str, first: &Self, draft: &mut Draft) {
        let (namespace, name) = (&first.ingress.meta.namespace, &first.ingress.meta.name);
        let reason = format!("Ingress `{namespace}/{name}` matches the same, and comes first");
        self.report(host, &reason, draft);
    }
}

/// The steps of nginx's search, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    /// Directives of the server, which run before a location is selected.
    Server,
    Exact,
    PreferredPrefix(Reverse<usize>),
    Regex,
    Prefix(Reverse<usize>),
}

#[derive(Clone)]
pub(super) enum Action {
    Proxy,
    Reply(Reply),
    Rewrite(Rewrite),
    /// Returns 503, for this reason.
    Reject(String),
}

/// Some requests of a server, and what happens to them.
#[derive(Clone)]
pub(super) struct Entry<'a> {
    pub(super) location: Location<'a>,
    /// Distinguishes its routers from those of the location itself.
    pub(super) suffix: String,
    pub(super) rank: Rank,
    /// Empty for all requests.
    pub(super) matcher: String,
    /// The common prefix of all matching paths, in lower case.
    pub(super) stem: String,
    pub(super) action: Action,
    /// See [`Step::reads_request_uri`].
    pub(super) reads_request_uri: bool,
}

impl<'a> Entry<'a> {
    fn new(location: Location<'a>, rank: Rank, matcher: String, stem: &str) -> Self {
        let (suffix, stem) = (String::new(), stem.to_lowercase());
        Self {
            location,
            suffix,
            rank,
            matcher,
            stem,
            action: Action::Proxy,
            reads_request_uri: false,
        }
    }

    pub(super) fn of_server(
        ingress: &'a Object<Ingress>,
        suffix: String,
        matcher: String,
        action: Action,
    ) -> Self {
        let entry = Self::new(Location::root(ingress), Rank::Server, matcher, "");
        Self { suffix, action, ..entry }
    }

    /// The part of a snippet's `location` that takes one of its steps.
    fn for_step(&self, index: usize, step: &Step) -> Self {
        let is_last = step.condition.is_empty();
        Self {
            suffix: if is_last { self.suffix.clone() } else { format!("{}-{index}", self.suffix) },
            matcher: all_of([self.matcher.as_str(), step.condition.as_str()]),
            action: step.action.clone(),
            reads_request_uri: step.reads_request_uri,
            ..self.clone()
        }
    }

    pub(super) fn matches_all_paths(&self) -> bool {
        self.suffix.is_empty() && self.location.path == "/" && !self.location.is_exact()
    }
}

/// The locations of a server, longest path first.
pub(super) struct Locations<'a> {
    host: &'a str,
    all: Vec<Location<'a>>,
    /// One location with `use-regex` or `rewrite-target` turns all into regular expressions, even exact ones.
    pub(super) are_regexes: bool,
}

impl<'a> Locations<'a> {
    pub(super) fn new(server: &Server<'a>, draft: &mut Draft) -> Self {
        let host = server.host;
        let mut ingresses = server.ingresses.iter().copied();
        let first = ingresses.find(|it| !host.is_empty() || it.spec.rules.is_empty());
        let mut all: Vec<Location<'a>> = first.map(Location::root).into_iter().collect();
        let mut known = BTreeMap::new();
        known.extend(first.map(|_| (("/", false), 0)));
        for &ingress in &server.ingresses {
            let rules = ingress.spec.rules.iter().enumerate();
            for (number, rule) in rules.filter(|(_, rule)| rule.host == host) {
                for (at, path) in rule.http.paths.iter().enumerate() {
                    let position = Some([number, at]);
                    let new = Location { position, ..Location::new(ingress, path) };
                    let index: usize =
                        *known.entry((new.path, new.is_exact())).or_insert(all.len());
                    match all.get_mut(index) {
                        None => all.push(new),
                        Some(old) if old.position.is_none() && !host.is_empty() => *old = new,
                        Some(old) => new.report_hidden(host, old, draft),
                    }
                }
            }
        }
        let root = known.get(&("/", false)).map(|index| all[*index]);
        for ingress in server.ingresses.iter().filter(|it| it.spec.default_backend.is_some()) {
            let backend = ingress.spec.default_backend.as_ref();
            if !root.is_some_and(|root| root.position.is_some() || root.backend == backend) {
                let problem = format!(
                    "its default backend is not used for `{host}/`: only that of a host's oldest \
                     Ingress is, or of the oldest without rules; add the path `/` instead"
                );
                draft.problem("Ingress", &ingress.meta.namespace, &ingress.meta.name, problem);
            }
        }
        all.sort_by_key(|it| (Reverse((it.path.len(), it.path)), it.path == "/" && it.is_exact()));
        let are_regexes = all.iter().any(|it| it.is_regex(&it.normalized()));
        Self { host, all, are_regexes }
    }

    /// The entries of the paths. `is_strict` is the option `strictValidatePathType`.
    pub(super) fn entries(&self, is_strict: bool, draft: &mut Draft) -> Vec<Entry<'a>> {
        let mut entries = if self.are_regexes { self.regexes(draft) } else { self.literals() };
        entries.retain_mut(|entry| {
            let location = entry.location;
            if location.position.is_none() {
                entry.matcher.clear();
                return location.needs_router();
            }
            if is_strict && matches!(location.path_type, "Exact" | "Prefix") && !is_plain(location.path) {
                entry.action = Action::Reject(format!(
                    "a path of the type {} has only letters, digits and `/-_.`: use ImplementationSpecific",
                    location.path_type
                ));
            }
            if let Action::Reject(reason) = &entry.action
                && !location.annotations().may_restrict_access()
            {
                location.report(self.host, reason, draft);
                return false;
            }
            true
        });
        entries
    }

    fn literals(&self) -> Vec<Entry<'a>> {
        let mut paths: BTreeSet<&str> = self.all.iter().map(|it| it.path).collect();
        let mut entries = Vec::new();
        for &location in &self.all {
            let (path, prefix) = (location.path, location.normalized());
            let (exact, below) = (matcher("Path", path), matcher("PathPrefix", &prefix));
            let rank = Rank::Prefix(Reverse(prefix.len()));
            entries.push(if location.is_exact() {
                Entry::new(location, Rank::Exact, exact, path)
            } else if prefix == path {
                Entry::new(location, rank, below, path)
            } else {
                Entry::new(location, rank, format!("({exact} || {below})"), path)
            });
            // nginx adds a missing final slash by a redirect.
            if let Some(bare) = path.strip_suffix('/').filter(|bare| !bare.is_empty())
                && paths.insert(bare)
            {
                let target = format!("{}$is_args$args", path.replace('$', "$$"));
                entries.push(Entry {
                    suffix: "-slash".to_owned(),
                    action: Action::Reply(Reply::redirect(301, target)),
                    ..Entry::new(location, Rank::Exact, matcher("Path", bare), bare)
                });
            }
        }
        entries
    }

    fn regexes(&self, draft: &mut Draft) -> Vec<Entry<'a>> {
        let exact: BTreeSet<&str> =
            self.all.iter().filter(|it| it.is_exact()).map(|it| it.path).collect();
        let mut seen = BTreeMap::<String, Location<'a>>::new();
        let mut entries = Vec::new();
        for &location in &self.all {
            let path = location.path;
            let regex = if exact.contains(path) { location.normalized() } else { path.to_owned() };
            if let Some(first) = seen.get(&regex).or_else(|| seen.get(path)) {
                location.report_hidden(self.host, first, draft);
                continue;
            }
            // The default server always has a `/` in front of an exact one.
            if path == "/" && location.is_exact() {
                let reason =
                    "it cannot be Exact beside `use-regex` or `rewrite-target`: write `/$`";
                location.report(self.host, reason, draft);
                continue;
            }
            entries.push(regex_entry(location, "(?i)", &format!("^{regex}")));
            seen.insert(regex, location);
        }
        entries
    }

    /// The entries for the locations of a `server-snippet`.
    pub(super) fn of_snippet(
        &self,
        source: &'a Object<Ingress>,
        blocks: &[Block],
    ) -> Vec<Entry<'a>> {
        let location = Location::root(source);
        let prefixes = || self.all.iter().filter(|it| !self.are_regexes && !it.is_exact());
        let mut entries = Vec::new();
        for (number, Block { modifier, path, steps }) in blocks.iter().enumerate() {
            let new = |rank, name| Entry::new(location, rank, matcher(name, path), path);
            let mut entry = match modifier {
                Modifier::Exact => new(Rank::Exact, "Path"),
                // The expression for `/` matches everything first.
                Modifier::Prefix if self.are_regexes => continue,
                Modifier::Prefix => new(Rank::Prefix(Reverse(path.len())), "PathPrefix"),
                Modifier::Preferred => {
                    new(Rank::PreferredPrefix(Reverse(path.len())), "PathPrefix")
                }
                Modifier::Regex(flags) => regex_entry(location, flags, path),
            };
            let mut excluded = Vec::new();
            if matches!(modifier, Modifier::Preferred | Modifier::Regex(_)) {
                // ingress-nginx also writes an exact location for each prefix.
                let paths = prefixes().map(|it| it.path).filter(|path| *path != "/");
                let paths = paths.filter(|path| path.to_lowercase().starts_with(&entry.stem));
                excluded.extend(paths.map(|path| matcher("Path", path)));
            }
            if *modifier == Modifier::Preferred {
                // `^~` counts only if no longer prefix matches.
                let others = blocks.iter().filter(|it| it.modifier == Modifier::Prefix);
                let all =
                    prefixes().map(Location::normalized).chain(others.map(|it| it.path.clone()));
                let longer = all.filter(|other| other != path && other.starts_with(path));
                excluded.extend(longer.map(|other| matcher("PathPrefix", &other)));
            }
            if !excluded.is_empty() {
                entry.matcher = format!("{} && !({})", entry.matcher, excluded.join(" || "));
            }
            entry.suffix = format!("-location-{number}");
            if matches!(entry.action, Action::Proxy) {
                entries
                    .extend(steps.iter().enumerate().map(|(index, it)| entry.for_step(index, it)));
            } else {
                entries.push(entry);
            }
        }
        entries
    }
}

pub(super) fn matcher(name: &str, argument: &str) -> String {
    format!("{name}({})", quoted(argument))
}

/// The matcher of the requests that all `matchers` match. An empty one matches all requests.
pub(super) fn all_of<'m>(matchers: impl IntoIterator<Item = &'m str>) -> String {
    let given = matchers.into_iter().filter(|it| !it.is_empty()).map(str::to_owned);
    given.reduce(|all, next| format!("({all}) && ({next})")).unwrap_or_default()
}

pub(super) fn is_plain(path: &str) -> bool {
    path.chars().all(|letter| letter.is_ascii_alphanumeric() || "/-_.".contains(letter))
}

/// An expression that only PCRE understands rejects all that it might match.
fn regex_entry<'a>(location: Location<'a>, flags: &str, regex: &str) -> Entry<'a> {
    let (stem, full) = (stem(regex), format!("{flags}{regex}"));
    let new = |regex: &str| Entry::new(location, Rank::Regex, matcher("PathRegexp", regex), stem);
    if !is_plain(regex.trim_start_matches('^'))
        && let Err(error) = Pattern::new(&full)
    {
        let action = Action::Reject(format!("{error}; use RE2 syntax"));
        return Entry { action, ..new(&format!("{flags}^{stem}")) };
    }
    new(&full)
}

/// Text that every match of `regex` has at the beginning of the path.
pub(super) fn stem(regex: &str) -> &str {
    let Some(regex) = regex.strip_prefix('^') else { return "" };
    let (mut depth, mut in_class, mut letters) = (0_usize, false, regex.chars());
    while let Some(letter) = letters.next() {
        match letter {
            '\\' => drop(letters.next()),
            '[' | ']' => in_class = letter == '[',
            '(' if !in_class => depth += 1,
            ')' if !in_class => depth = depth.saturating_sub(1),
            '|' if !in_class && depth == 0 => return "",
            _ => {}
        }
    }
    let rest =
        regex.trim_start_matches(|it: char| it.is_ascii_alphanumeric() || "/-_".contains(it));
    let optional = usize::from(rest.starts_with(['?', '*', '{']));
    regex.get(..(regex.len() - rest.len()).saturating_sub(optional)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stem_begins_every_match() {
        for (regex, expected) in [
            ("^/api(/|$)(.*)", "/api"),
            ("^/users?/", "/user"),
            ("^/a|/b", ""),
            (r"^/a[(]\(|/b", ""),
            ("/admin", ""),
        ] {
            assert_eq!(stem(regex), expected, "{regex}");
        }
    }
}
