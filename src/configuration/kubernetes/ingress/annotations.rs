//! Parses the annotations `traefik.ingress.kubernetes.io/router.…` of an ingress and `…/service.…` of a service. They are
//! decoded as options of the dynamic configuration.

use std::collections::BTreeMap;

use pontoon_config::decode::nearest;
use pontoon_config::node::{Dotted, segments};
use pontoon_dynamic::Configuration;
use serde_json::{Value, json};

use crate::draft::{Draft, object};
use crate::ingress_nginx::annotations::parse_flag;
use crate::objects::Meta;

const PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// The object that annotations are about while they are decoded.
const IT: &str = "it";

/// The router options in an ingress's annotations.
#[derive(Debug, PartialEq, Default)]
pub(crate) struct OfRouter {
    /// A router without rule and service.
    pub(crate) router: Value,
    /// Matcher of paths whose type leaves it open, as it is written. Default: `PathPrefix`.
    pub(super) path_matcher: String,
}

/// The options in a service's annotations.
#[derive(Debug, PartialEq, Default)]
pub(crate) struct OfService {
    /// A load balancer without servers.
    pub(super) balancer: Value,
    pub(super) middlewares: Vec<String>,
    pub(super) scheme: String,
    pub(super) native: Option<bool>,
    pub(super) node_ports: bool,
}

/// The annotations that begin so, without that.
fn about<'a>(
    annotations: &'a BTreeMap<String, String>,
    kind: &'a str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    annotations.iter().filter_map(move |(key, value)| {
        let option = key.strip_prefix(PREFIX)?.strip_prefix(kind)?.strip_prefix('.')?;
        Some((option, value.trim()))
    })
}

fn decode(dotted: Dotted) -> Result<Configuration, String> {
    Configuration::decode(&dotted.ordered().finish("annotations")).map_err(|errors| {
        let texts = errors.iter().map(|error| {
            let annotation = error.excerpt.as_deref().unwrap_or(&error.path);
            let hint = error.hint.as_ref().map(|hint| format!("; did you mean `{hint}`?"));
            format!("annotation `{annotation}`: {}{}", error.message, hint.unwrap_or_default())
        });
        texts.collect::<Vec<_>>().join("; ")
    })
}

/// Whether an annotation of this kind, even a misspelled one, is about middlewares or TLS options.
pub(super) fn may_name_guard(annotations: &BTreeMap<String, String>, kind: &str) -> bool {
    let mut parts = about(annotations, kind).flat_map(|(option, _)| segments(option));
    parts.any(|part| nearest(part, &["middlewares", "options"]).is_some())
}

/// A message about the annotations for other ingress controllers, if there are any.
pub(crate) fn foreign(annotations: &BTreeMap<String, String>, own: &str) -> Option<String> {
    let prefixes = [PREFIX, "nginx.ingress.kubernetes.io/", "ingress.kubernetes.io/", "nginx.org/"];
    let keys = annotations.keys().map(String::as_str).filter(|key| !key.starts_with(own));
    let keys: Vec<&str> =
        keys.filter(|key| prefixes.iter().any(|it| key.starts_with(it))).collect();
    (!keys.is_empty()).then(|| {
        format!(
            "this provider reads only annotations of `{own}`, and ignores `{}`",
            keys.join("`, `")
        )
    })
}

/// The annotations of an `Ingress` or `Service` that are to be decoded. The others are reported: those that Traefik ignores
/// too, and invalid ones that neither select nor guard requests.
pub(super) fn usable(kind: &str, meta: &Meta, draft: &mut Draft) -> BTreeMap<String, String> {
    let is_ingress = kind == "Ingress";
    if let Some(message) = foreign(&meta.annotations, PREFIX).filter(|_| is_ingress) {
        draft.warn(kind, meta, message);
    }
    let section = if is_ingress { "router." } else { "service." };
    let mut usable = BTreeMap::new();
    for (key, value) in &meta.annotations {
        let Some(name) = key.strip_prefix(PREFIX) else { continue };
        let one = BTreeMap::from([(key.clone(), value.clone())]);
        let ignored = |reason: &str| Some(format!("annotation `{name}` is ignored: {reason}"));
        let option = name.strip_prefix(section).and_then(|option| option.split('.').next());
        let message = match option.map(str::to_ascii_lowercase).as_deref() {
            None if name.starts_with("router.") => ignored("put it on the Ingress"),
            None if name.starts_with("service.") => ignored("put it on the Service"),
            None if name.contains("middleware") => {
                ignored(&format!("write `{section}middlewares`"))
            }
            None => ignored(&format!("the names of Traefik v3 begin with `{section}`")),
            Some("rule" | "service" | "servers") => ignored("it follows from the Ingress"),
            Some("observability" | "responseforwarding" | "sticky") => {
                let error = OfRouter::read(&one).err().or_else(|| OfService::read(&one).err());
                error.map(|error| format!("ignoring {error}"))
            }
            Some(_) => None,
        };
        match message {
            Some(message) => draft.warn(kind, meta, message),
            None => usable.extend(one),
        }
    }
    usable
}

impl OfRouter {
    pub(crate) fn read(annotations: &BTreeMap<String, String>) -> Result<Self, String> {
        let (dotted, path_matcher, problem) = Self::collect(annotations);
        problem.map_or(Ok(()), Err)?;
        let http = decode(dotted)?.http.unwrap_or_default();
        let router = http.routers.get(IT).map_or(Ok(json!({})), serde_json::to_value);
        Ok(Self { router: router.map_err(|error| error.to_string())?, path_matcher })
    }

    /// For an ingress that cannot be served: routers that take the same requests, name nothing else, and reject them.
    pub(crate) fn refused(annotations: &BTreeMap<String, String>, mistake: &str) -> Self {
        let (dotted, path_matcher, _) = Self::collect(annotations);
        let (configuration, _) =
            Configuration::decode_each(&dotted.ordered().finish("annotations"));
        let read =
            configuration.http.and_then(|mut http| http.routers.remove(IT)).unwrap_or_default();
        let router = object([
            ("entryPoints", json!(read.entry_points)),
            ("ruleSyntax", json!(read.rule_syntax)),
            ("priority", read.priority.into()),
            ("tls", read.tls.map(|_| json!({})).into()),
            ("mistake", mistake.into()),
        ]);
        Self { router, path_matcher }
    }

    /// The options, the path matcher, and what is wrong with the first annotation that is no path.
    fn collect(annotations: &BTreeMap<String, String>) -> (Dotted, String, Option<String>) {
        let (mut dotted, mut problem) = (Dotted::default(), None);
        let mut path_matcher = "PathPrefix".to_owned();
        for (option, value) in about(annotations, "router") {
            if option.eq_ignore_ascii_case("pathmatcher") {
                if !value.is_empty() {
                    value.clone_into(&mut path_matcher);
                }
                continue;
            }
            let path = ["http", "routers", IT].into_iter().chain(segments(option));
            problem = problem.or(dotted.insert(path, value, format!("router.{option}")).err());
        }
        (dotted, path_matcher, problem)
    }
}

impl OfService {
    pub(crate) fn read(annotations: &BTreeMap<String, String>) -> Result<Self, String> {
        let mut dotted = Dotted::default();
        let mut read = Self::default();
        for (option, value) in about(annotations, "service") {
            let flag = || {
                parse_flag(value).ok_or_else(|| {
                    format!("annotation `service.{option}`: `{value}` is neither true nor false")
                })
            };
            let place = match option.to_ascii_lowercase().as_str() {
                "serversscheme" => {
                    value.clone_into(&mut read.scheme);
                    continue;
                }
                "nativelb" => {
                    read.native = Some(flag()?);
                    continue;
                }
                "nodeportlb" => {
                    read.node_ports = flag()?;
                    continue;
                }
                "middlewares" => None,
                _ => Some("loadBalancer"),
            };
            let path = ["http", "services", IT].into_iter().chain(place).chain(segments(option));
            dotted.insert(path, value, format!("service.{option}"))?;
        }
        let http = decode(dotted)?.http.unwrap_or_default();
        if let Some(service) = http.services.get(IT) {
            read.middlewares.clone_from(&service.middlewares);
            let balancer = service.load_balancer.as_ref().map(serde_json::to_value).transpose();
            read.balancer = balancer.map_err(|error| error.to_string())?.into();
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotations(list: &[(&str, &str)]) -> BTreeMap<String, String> {
        let all = list.iter().map(|(key, value)| (format!("{PREFIX}{key}"), (*value).to_owned()));
        all.chain([("other.test/router.rule".to_owned(), "x".to_owned())]).collect()
    }

    #[test]
    fn annotations_are_options_of_routers_and_services() {
        let read = OfRouter::read(&annotations(&[
            ("router.entrypoints", "web, websecure"),
            ("router.pathmatcher", "Path"),
            ("router.tls", "true"),
            ("router.tls.domains.0.main", "a.test"),
            ("router.priority", "42"),
        ]));
        let read = read.unwrap();
        assert_eq!(read.path_matcher, "Path");
        assert_eq!(
            read.router,
            json!({"entryPoints": ["web", "websecure"], "priority": 42, "tls": {"domains": [{"main": "a.test"}]}})
        );
        let read = OfService::read(&annotations(&[
            ("service.serversscheme", "h2c"),
            ("service.nativelb", "true"),
            ("service.sticky.cookie.name", "c"),
            ("service.passhostheader", "false"),
            ("service.middlewares", "a-b@kubernetescrd"),
        ]));
        let read = read.unwrap();
        assert_eq!((&*read.scheme, read.native), ("h2c", Some(true)));
        assert_eq!(read.middlewares, ["a-b@kubernetescrd"]);
        assert_eq!(read.balancer["sticky"]["cookie"]["name"], "c");
        assert_eq!(read.balancer["passHostHeader"], false);
    }

    #[test]
    fn mistakes_name_the_annotation() {
        let error = OfRouter::read(&annotations(&[("router.entrypoint", "web")])).unwrap_err();
        assert!(error.contains("`router.entrypoint`") && error.contains("entryPoints"), "{error}");
        let error = OfService::read(&annotations(&[("service.nativelb", "yes")])).unwrap_err();
        assert!(error.contains("neither true nor false"), "{error}");
    }
}
