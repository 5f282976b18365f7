//! Translates the filters of routes and backends into middlewares and mirrors.

use pontoon_config::quote::literal;
use serde_json::{Map, Value, json};

use super::backends::{Finder, Route};
use super::conditions::Condition;
use super::resources::{Cors, Filter, HeaderFilter, Mirror, Pattern, RewriteFilter};
use crate::crd::resources::Middleware;
use crate::draft::{Draft, MIDDLEWARES, SERVICES, object};

/// The owner of filters and backends.
#[derive(Clone, Copy)]
pub(super) struct Owner<'a> {
    pub(super) route: Route<'a>,
    /// The name prefix of its middlewares and services.
    pub(super) name: &'a str,
    /// The path prefix of the match.
    pub(super) prefix: &'a str,
    pub(super) finder: &'a Finder<'a>,
}

/// The result of translating filters.
#[derive(Default)]
pub(super) struct Filtered {
    /// Names, in their order.
    pub(super) middlewares: Vec<String>,
    /// Services that get copies, as `mirroring` has them.
    mirrors: Vec<Value>,
    /// The error of a mirror, which does not affect the other filters.
    pub(super) problem: Option<Condition>,
}

impl Filtered {
    /// The name of a service that wraps `service` and mirrors its requests.
    pub(super) fn mirrored(self, service: String, name: &str, draft: &mut Draft) -> String {
        if self.mirrors.is_empty() {
            return service;
        }
        let mirroring = json!({"mirroring": {"service": service, "mirrors": self.mirrors}});
        draft.share(SERVICES, format!("{name}-mirroring"), mirroring)
    }
}

/// Translates `filters`, and adds the objects that do not exist yet.
pub(super) fn filtered(
    filters: &[Filter],
    owner: Owner<'_>,
    draft: &mut Draft,
) -> Result<Filtered, String> {
    let mut filtered = Filtered::default();
    for (number, filter) in filters.iter().enumerate() {
        let made = match filter.kind.as_str() {
            "RequestHeaderModifier" => {
                json!({"requestHeaderModifier": headers(&filter.request_header_modifier)})
            }
            "ResponseHeaderModifier" => {
                json!({"responseHeaderModifier": headers(&filter.response_header_modifier)})
            }
            "RequestRedirect" => {
                json!({"requestRedirect": redirect(&filter.request_redirect, owner.prefix)})
            }
            "URLRewrite" => json!({"urlRewrite": rewrite(&filter.url_rewrite, owner.prefix)}),
            "CORS" => json!({"headers": cors(&filter.cors)}),
            "RequestMirror" => {
                let name = format!("{}-mirror-{number}", owner.name);
                let to = &filter.request_mirror.backend_ref;
                match owner.finder.backend(Owner { name: &name, ..owner }, 0, to, draft) {
                    Ok((service, _)) => {
                        filtered.mirrors.push(mirror(&service, &filter.request_mirror)?);
                    }
                    Err(problem) => filtered.problem = Some(problem),
                }
                continue;
            }
            "ExtensionRef" => {
                filtered.middlewares.push(extension(filter, owner)?);
                continue;
            }
            other => return Err(format!("filters of the type `{other}` are not supported")),
        };
        let name = format!("{}-{}-{number}", owner.name, filter.kind.to_ascii_lowercase());
        filtered.middlewares.push(draft.share(MIDDLEWARES, name, made));
    }
    Ok(filtered)
}

/// A middleware of `kubernetesCRD`.
fn extension(filter: &Filter, owner: Owner<'_>) -> Result<String, String> {
    let to = &filter.extension_ref;
    if (to.group.as_str(), to.kind.as_str()) != ("traefik.io", "Middleware") {
        return Err(format!("filter `{}/{}`: use a Middleware of traefik.io", to.group, to.kind));
    }
    let found = owner.finder.custom::<Middleware>(MIDDLEWARES, owner.route.namespace, &to.name);
    found.ok_or_else(|| format!("Middleware `{}`: enable `kubernetesCRD`", to.name))
}

/// A mirror, with its share of the requests.
fn mirror(service: &str, filter: &Mirror) -> Result<Value, String> {
    let (percent, of) = match (&filter.percent, &filter.fraction) {
        (_, Some(fraction)) => (fraction.numerator, fraction.denominator.unwrap_or(100)),
        (Some(percent), None) => (*percent, 100),
        (None, None) => (100, 100),
    };
    if of <= 0 || !(0..=of).contains(&percent) {
        return Err(format!("requestMirror: {percent} of {of} requests cannot be copied"));
    }
    Ok(match of {
        100 => json!({"name": service, "percent": percent}),
        _ => json!({"name": service, "percent": percent, "of": of}),
    })
}

fn headers(filter: &HeaderFilter) -> Value {
    let pairs = |list: &[Pattern]| -> Value {
        // The first of duplicate headers wins.
        let mut pairs = Map::new();
        for one in list {
            if !pairs.keys().any(|name| name.eq_ignore_ascii_case(&one.name)) {
                pairs.insert(one.name.clone(), one.value.clone().into());
            }
        }
        Value::Object(pairs)
    };
    json!({"set": pairs(&filter.set), "add": pairs(&filter.add), "remove": filter.remove})
}

/// Origins with a `*` become regular expressions, in which it matches any number of labels.
fn cors(filter: &Cors) -> Value {
    let is_pattern = |origin: &&String| origin.len() > 1 && origin.contains('*');
    let (patterns, origins): (Vec<&String>, Vec<&String>) =
        filter.allow_origins.iter().partition(is_pattern);
    let patterns = patterns.into_iter().map(|origin| {
        let parts: Vec<String> = origin.split('*').map(literal).collect();
        format!("^{}$", parts.join("[A-Za-z0-9.-]+"))
    });
    let patterns: Value = patterns.collect();
    let depends = filter.allow_origins.iter().any(|origin| origin != "*");
    object([
        ("accessControlAllowOriginList", json!(origins)),
        ("accessControlAllowOriginListRegex", patterns),
        ("accessControlAllowMethods", json!(filter.allow_methods)),
        ("accessControlAllowHeaders", json!(filter.allow_headers)),
        ("accessControlExposeHeaders", json!(filter.expose_headers)),
        ("accessControlAllowCredentials", filter.allow_credentials.into()),
        ("accessControlMaxAge", filter.max_age.unwrap_or(5).into()),
        ("addVaryHeader", (depends || filter.allow_credentials).into()),
    ])
}

/// The new path, and the part of the old one that it takes the place of.
fn path(filter: &RewriteFilter, prefix: &str) -> [(&'static str, Value); 2] {
    let (path, prefix) = match &filter.path {
        None => (Value::Null, ""),
        Some(path) if path.kind == "ReplacePrefixMatch" => {
            (path.replace_prefix_match.as_str().into(), prefix)
        }
        Some(path) => (path.replace_full_path.as_str().into(), ""),
    };
    // An empty new path is `/`, and not the old one.
    let path = if path == "" { "/".into() } else { path };
    [("path", path), ("pathPrefix", prefix.into())]
}

fn rewrite(filter: &RewriteFilter, prefix: &str) -> Value {
    let [path, prefix] = path(filter, prefix);
    object([("hostname", filter.hostname.as_str().into()), path, prefix])
}

fn redirect(filter: &RewriteFilter, prefix: &str) -> Value {
    let [path, prefix] = path(filter, prefix);
    object([
        ("scheme", filter.scheme.to_ascii_lowercase().into()),
        ("hostname", filter.hostname.as_str().into()),
        ("port", filter.port.into()),
        path,
        prefix,
        ("statusCode", filter.status_code.unwrap_or(302).into()),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_with_a_star_stand_for_all_below() {
        let filter: Cors = serde_json::from_value(json!({
            "allowOrigins": ["https://a.test", "https://*.b.test:8443"], "allowMethods": ["GET"],
        }))
        .unwrap();
        let made = cors(&filter);
        assert_eq!(made["accessControlAllowOriginList"], json!(["https://a.test"]));
        let pattern = r"^https://[A-Za-z0-9.-]+\.b\.test:8443$";
        assert_eq!(made["accessControlAllowOriginListRegex"], json!([pattern]));
    }

    #[test]
    fn a_fraction_of_requests_is_kept_as_it_is() {
        let one = |filter: Value| mirror("s", &serde_json::from_value(filter).unwrap());
        assert_eq!(one(json!({})).unwrap()["percent"], 100);
        assert_eq!(one(json!({"percent": 0})).unwrap()["percent"], 0);
        let small = one(json!({"fraction": {"numerator": 1, "denominator": 1000}})).unwrap();
        assert_eq!(small, json!({"name": "s", "percent": 1, "of": 1000}));
        assert!(one(json!({"fraction": {"numerator": 3, "denominator": 2}})).is_err());
    }
}
