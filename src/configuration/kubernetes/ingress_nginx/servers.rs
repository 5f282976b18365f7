//! nginx's `server` blocks: all Ingresses of a host form one, and a request reaches exactly one.
//!
//! A broad server's rules exclude the names of more specific ones. Priorities could do that too, but would also reorder the
//! routers relative to those of other providers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use pontoon_config::quote::{literal, quoted};
use pontoon_http::pattern::Pattern;

use super::annotations::Annotations;
use crate::draft::Draft;
use crate::ingress::resources::Ingress;
use crate::objects::Object;

/// Keeps an expression well below the size limit of compiled ones.
const NAMES_PER_EXPRESSION: usize = 64;

pub(super) struct Server<'a> {
    /// Empty for the default server.
    pub(super) host: &'a str,
    /// Oldest first, and without canaries.
    pub(super) ingresses: Vec<&'a Object<Ingress>>,
    pub(super) has_tls: bool,
    /// For each annotation, the oldest Ingress that has it.
    sources: BTreeMap<&'a str, &'a Object<Ingress>>,
}

impl<'a> Server<'a> {
    /// Ordered by host, which decides between equal aliases.
    pub(super) fn all(ingresses: &[&'a Object<Ingress>]) -> Vec<Self> {
        let mut by_host = BTreeMap::<&str, Vec<_>>::new();
        for &ingress in ingresses {
            let rules = &ingress.spec.rules;
            let hosts: BTreeSet<&str> = rules.iter().map(|rule| rule.host.as_str()).collect();
            for host in hosts.into_iter().chain(rules.is_empty().then_some("")) {
                by_host.entry(host).or_default().push(ingress);
            }
        }
        by_host.into_iter().map(|(host, ingresses)| Self::new(host, ingresses)).collect()
    }

    fn new(host: &'a str, ingresses: Vec<&'a Object<Ingress>>) -> Self {
        let mut sources = BTreeMap::new();
        for &ingress in ingresses.iter().filter(|it| !it.spec.rules.is_empty()) {
            for (name, _) in Annotations(&ingress.meta.annotations).all() {
                sources.entry(name).or_insert(ingress);
            }
        }
        let has_tls = !host.is_empty() && ingresses.iter().any(|it| !it.spec.tls.is_empty());
        Self { host, ingresses, has_tls, sources }
    }

    /// The Ingress whose annotation applies to the whole host.
    pub(super) fn source(&self, annotation: &str) -> Option<&'a Object<Ingress>> {
        self.sources.get(annotation).copied()
    }

    fn aliases(&self, taken: &mut BTreeSet<String>, draft: &mut Draft) -> Vec<Name> {
        let Some(source) = self.source("server-alias") else { return Vec::new() };
        let written = Annotations(&source.meta.annotations).list("server-alias");
        let expanded = written.into_iter().flatten().flat_map(|it| match it.strip_prefix('.') {
            Some(domain) => vec![domain.to_owned(), format!("*{it}")],
            None => vec![it],
        });
        let mut names = Vec::new();
        for alias in expanded.filter(|alias| alias != self.host) {
            let problem = match Name::of_alias(&alias) {
                Some(name) if taken.insert(alias.to_lowercase()) => {
                    names.push(name);
                    continue;
                }
                Some(_) => "another host has that name",
                None => "it is neither an ASCII name nor a regular expression in RE2 syntax",
            };
            let alias = alias.escape_debug();
            let message = format!("annotation `server-alias`: `{alias}` is ignored: {problem}");
            draft.warn("Ingress", &source.meta, message);
        }
        names
    }
}

/// A `server_name`.
#[derive(Clone)]
enum Name {
    Exact(String),
    /// The alias `*.example.com`, for any number of labels. Without the star.
    Suffix(String),
    /// The alias `www.*`, without the star.
    Prefix(String),
    /// The host `*.example.com`, for one label. Without the star.
    Wildcard(String),
    Regex(String),
    Any,
}

impl Name {
    fn of_host(host: &str) -> Self {
        match host.strip_prefix('*') {
            Some(suffix) => Self::Wildcard(suffix.to_owned()),
            None if host.is_empty() => Self::Any,
            None => Self::Exact(host.to_owned()),
        }
    }

    fn of_alias(alias: &str) -> Option<Self> {
        if !alias.is_ascii() || alias.len() > 253 {
            return None;
        }
        if let Some(regex) = alias.strip_prefix('~') {
            let group = format!("(?i:{regex})");
            return Pattern::new(regex).and(Pattern::new(&group)).ok().map(|_| Self::Regex(group));
        }
        match alias.split_once('*') {
            None => Some(Self::Exact(alias.to_owned())),
            Some(("", rest)) if rest.starts_with('.') => Some(Self::Suffix(rest.to_lowercase())),
            Some((rest, "")) if rest.ends_with('.') => Some(Self::Prefix(rest.to_lowercase())),
            Some(_) => None,
        }
    }

    /// nginx tries the lowest first. ingress-nginx writes a wildcard host as a regular expression.
    fn rank(&self) -> (u8, Reverse<usize>) {
        match self {
            Self::Exact(_) => (0, Reverse(0)),
            Self::Suffix(text) => (1, Reverse(text.len())),
            Self::Prefix(text) => (2, Reverse(text.len())),
            Self::Wildcard(_) | Self::Regex(_) => (3, Reverse(0)),
            Self::Any => (4, Reverse(0)),
        }
    }

    /// The common suffix of all matching hosts.
    fn ending(&self) -> &str {
        match self {
            Self::Exact(text) | Self::Suffix(text) | Self::Wildcard(text) => text,
            Self::Prefix(_) | Self::Regex(_) | Self::Any => "",
        }
    }

    fn may_overlap(&self, other: &Self) -> bool {
        let mut pairs = self.ending().bytes().rev().zip(other.ending().bytes().rev());
        pairs.all(|(one, other)| one.eq_ignore_ascii_case(&other))
    }

    fn regex(&self) -> String {
        match self {
            Self::Exact(name) => format!("^{}$", literal(&name.to_lowercase())),
            Self::Suffix(suffix) => format!(".{}$", literal(suffix)),
            Self::Prefix(prefix) => format!("^{}", literal(prefix)),
            Self::Wildcard(suffix) => format!("^[^.]+{}$", literal(suffix)),
            Self::Regex(regex) => regex.clone(),
            Self::Any => String::new(),
        }
    }

    fn matcher(&self) -> String {
        let host = |name: &str| format!("Host({})", quoted(name));
        match self {
            Self::Exact(name) => host(name),
            Self::Suffix(suffix) => host(&format!("**{suffix}")),
            Self::Wildcard(suffix) => host(&format!("*{suffix}")),
            Self::Prefix(_) | Self::Regex(_) => format!("HostRegexp({})", quoted(&self.regex())),
            Self::Any => String::new(),
        }
    }
}

/// Names of a server that share routers: all exact ones, or one other.
pub(super) struct Site<'a> {
    pub(super) server: &'a Server<'a>,
    names: Vec<Name>,
    /// Distinguishes its routers from those of the server's other sites.
    pub(super) suffix: String,
    /// The name that `from-to-www-redirect` redirects to this site.
    pub(super) redirected: Option<String>,
}

impl<'a> Site<'a> {
    /// In the order in which nginx tries them.
    pub(super) fn all(servers: &'a [Server<'a>], draft: &mut Draft) -> Vec<Self> {
        let mut taken: BTreeSet<String> = servers.iter().map(|it| it.host.to_owned()).collect();
        let mut sites = Vec::new();
        for server in servers {
            let mut groups = vec![vec![Name::of_host(server.host)]];
            for alias in server.aliases(&mut taken, draft) {
                let exact = groups.iter_mut().find(|names| matches!(names[0], Name::Exact(_)));
                match exact {
                    Some(names) if matches!(alias, Name::Exact(_)) => names.push(alias),
                    _ => groups.push(vec![alias]),
                }
            }
            for (number, names) in groups.into_iter().enumerate() {
                let suffix = if number == 0 { String::new() } else { format!("-alias-{number}") };
                sites.push(Self { server, names, suffix, redirected: None });
            }
        }
        for site in sites.iter_mut().filter(|site| site.suffix.is_empty()) {
            let Name::Exact(host) = &site.names[0] else { continue };
            let mut all = site.server.ingresses.iter().map(|it| Annotations(&it.meta.annotations));
            if all.any(|annotations| annotations.is_true("from-to-www-redirect")) {
                let other = host.strip_prefix("www.").map(str::to_owned);
                let other = other.unwrap_or_else(|| format!("www.{host}"));
                site.redirected = Some(other).filter(|other| !taken.contains(other));
            }
        }
        sites.sort_by_key(|site| site.names[0].rank());
        sites
    }

    pub(super) fn only_host(&self) -> Option<&str> {
        match self.names.as_slice() {
            [Name::Exact(host)] => Some(host),
            _ => None,
        }
    }

    /// False if a client could reach it with a name in a domain of its own.
    pub(super) fn has_fixed_domain(&self) -> bool {
        !self.names[0].ending().is_empty()
    }

    /// The rule for the requests that also satisfy `matcher`, which may be empty.
    pub(super) fn rule(&self, matcher: &str) -> String {
        let hosts: Vec<String> = self.names.iter().map(Name::matcher).collect();
        let hosts = match hosts.as_slice() {
            [host] => host.clone(),
            hosts => format!("({})", hosts.join(" || ")),
        };
        match (hosts.as_str(), matcher) {
            ("", "") => r#"PathPrefix("/")"#.to_owned(),
            (only, "") | ("", only) => only.to_owned(),
            _ => format!("{hosts} && {matcher}"),
        }
    }
}

/// The names of the sites that nginx tries earlier, each with the priority of its router for all paths, if it has one.
#[derive(Default)]
pub(super) struct Claims(Vec<(Name, Option<i64>)>);

impl Claims {
    pub(super) fn add(&mut self, site: &Site<'_>, root_priority: Option<i64>) {
        self.0.extend(site.names.iter().map(|name| (name.clone(), root_priority)));
        self.0.extend(site.redirected.iter().map(|name| (Name::Exact(name.clone()), None)));
    }

    /// What to append to a rule of `site` with this priority, so that it takes no request of those sites.
    pub(super) fn exclusions(&self, site: &Site<'_>, priority: i64) -> String {
        let own = &site.names[0];
        if matches!(own, Name::Exact(_)) {
            return String::new();
        }
        let exposed = self.0.iter().filter(|(name, root)| {
            root.is_none_or(|root| root <= priority) && name.may_overlap(own)
        });
        // Users' expressions stay apart, since the names of their groups could collide.
        let (regexes, plain): (Vec<&Name>, Vec<&Name>) =
            exposed.map(|(name, _)| name).partition(|name| matches!(name, Name::Regex(_)));
        let mut text = String::new();
        for names in plain.chunks(NAMES_PER_EXPRESSION).chain(regexes.chunks(1)) {
            let regexes: Vec<String> = names.iter().map(|name| name.regex()).collect();
            text.extend([" && !HostRegexp(", quoted(&regexes.join("|")).as_str(), ")"]);
        }
        text
    }
}
