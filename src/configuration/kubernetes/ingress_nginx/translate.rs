//! Ingresses with annotations of ingress-nginx to a document.

use std::collections::BTreeSet;

use pontoon_config::quote::quoted;
use pontoon_provider::labels::normalized;
use serde_json::{Value, json};

use super::KubernetesIngressNginx;
use super::annotations::Annotations;
use super::canaries::{Canaries, Canary, spot};
use super::middlewares::{self, Named, Place, reference};
use super::transports;
use crate::backends::{Backends, Found, Rules, Wish};
use crate::core::{ConfigMap, EndpointSlice, Namespace, Outside, PortRef, Secret, Service};
use crate::draft::{
    Draft, MIDDLEWARES, ROUTERS, SERVICES, TCP_ROUTERS, TCP_SERVICES, TLS_OPTIONS, TRANSPORTS,
    object,
};
use crate::follow::{Source, Translate, Translation};
use crate::gateway::EntryPoint;
use crate::ingress::metadata;
use crate::ingress::resources::{Backend, HttpPath, Ingress, IngressClass, IngressRule, status};
use crate::names::{Age, Bearer, Names};
use crate::objects::{Object, Objects, Watched};
use crate::status::Status;
use crate::{CLASS, NOT_OF_HELM, published};

const DEFAULT_BACKEND: &str = "default-backend";
/// After all rules.
const LAST: i64 = i32::MIN as i64;

/// The provider's options, and the entry points that there are.
#[derive(Clone)]
pub struct NginxIngresses {
    pub options: KubernetesIngressNginx,
    pub entry_points: Vec<EntryPoint>,
}

pub(super) struct Context<'a> {
    options: &'a KubernetesIngressNginx,
    objects: &'a Objects,
    names: &'a Names,
    backends: Backends<'a>,
    pub(super) canaries: Canaries<'a>,
    hosts: BTreeSet<&'a str>,
    /// Hosts whose paths are regular expressions: one ingress that says so, or rewrites, is enough, as in nginx.
    expressions: BTreeSet<&'a str>,
    /// There is a service for what no rule takes, by the provider's options.
    has_default: bool,
    plain: Vec<String>,
    secure: Vec<String>,
}

impl Translate for NginxIngresses {
    fn name(&self) -> &'static str {
        "kubernetesingressnginx"
    }

    fn source(&self) -> Source {
        let namespace = Some(self.options.watch_namespace.clone()).filter(|name| !name.is_empty());
        Source::new(self.options.common(), namespace.into_iter().collect())
    }

    fn watched(&self) -> Vec<Watched> {
        let mut watched = vec![
            Watched::all::<Ingress>(),
            Watched::all::<IngressClass>(),
            Watched::all::<Service>(),
            Watched::all::<EndpointSlice>(),
            Watched::all::<Secret>().selected(NOT_OF_HELM),
            Watched::all::<ConfigMap>().optional(),
        ];
        if !self.options.watch_namespace_selector.is_empty() {
            watched
                .push(Watched::all::<Namespace>().selected(&self.options.watch_namespace_selector));
        }
        watched
    }

    fn translate(&self, objects: &Objects) -> Translation {
        Translation::settled(|names| self.draft(objects, names))
    }
}

impl NginxIngresses {
    fn draft(&self, objects: &Objects, names: &Names) -> (Draft, Vec<Status>) {
        let options = &self.options;
        let rules = Rules {
            external_names: !options.disable_svc_external_name,
            empty: true,
            ..Rules::default()
        };
        let mut ours: Vec<_> =
            objects.all::<Ingress>().filter(|one| self.is_ours(objects, one)).collect();
        // What only one can have, the oldest gets.
        ours.sort_by_cached_key(|ingress| Age::of(&ingress.meta));
        let mut context = Context {
            options,
            objects,
            names,
            backends: Backends::new(objects, rules),
            canaries: Canaries::new(),
            hosts: BTreeSet::new(),
            expressions: BTreeSet::new(),
            has_default: false,
            plain: self.entry_points(&options.http_entry_point, false),
            secure: self.entry_points(&options.https_entry_point, true),
        };
        let is_canary =
            |one: &Object<Ingress>| Annotations(&one.meta.annotations).is_true("canary");
        for ingress in ours.iter().copied() {
            let says = Annotations(&ingress.meta.annotations);
            let expressions = says.is_true("use-regex") || says.text("rewrite-target").is_some();
            for rule in &ingress.spec.rules {
                context.hosts.insert(&rule.host);
                if expressions && !is_canary(ingress) {
                    context.expressions.insert(&rule.host);
                }
                for path in rule.http.paths.iter().filter(|_| is_canary(ingress)) {
                    let canary = context.canaries.entry(spot(ingress, rule, path));
                    canary.or_insert(Canary { ingress, backend: &path.backend });
                }
            }
        }
        let mut draft = Draft::default();
        context.default_backend(&mut draft);
        context.has_default = draft.has(SERVICES, DEFAULT_BACKEND);
        let outside = context.outside(&mut draft);
        let mut statuses = Vec::new();
        for ingress in ours {
            if !is_canary(ingress) {
                context.ingress(ingress, &mut draft);
            }
            statuses.extend(outside.as_deref().and_then(|outside| status(ingress, outside)));
        }
        (draft, statuses)
    }

    /// The one that is named; otherwise all with TLS, or all without. Empty: the default ones.
    fn entry_points(&self, named: &str, tls: bool) -> Vec<String> {
        if !named.is_empty() {
            return vec![named.to_owned()];
        }
        let fits = self.entry_points.iter().filter(|one| one.tls == tls && one.name != "traefik");
        fits.map(|one| one.name.clone()).collect()
    }

    fn is_ours(&self, objects: &Objects, ingress: &Object<Ingress>) -> bool {
        let options = &self.options;
        let selected = options.watch_namespace_selector.is_empty()
            || objects.get::<Namespace>("", &ingress.meta.namespace).is_some();
        let class = match (&ingress.spec.ingress_class_name, ingress.meta.annotations.get(CLASS)) {
            (Some(class), _) => {
                let by_name = options.ingress_class_by_name && *class == options.ingress_class;
                let found = objects.get::<IngressClass>("", class);
                found.is_some_and(|one| by_name || one.spec.controller == options.controller_class)
            }
            (None, Some(class)) => *class == options.ingress_class,
            (None, None) => options.watch_ingress_without_class,
        };
        selected && class
    }
}

impl Context<'_> {
    /// Where ingresses are reached, as their status is to say.
    fn outside(&self, draft: &mut Draft) -> Option<Vec<Outside>> {
        if !self.options.publish_status_address.is_empty() {
            let places = self.options.publish_status_address.iter().map(|address| {
                let is_ip = address.parse::<std::net::IpAddr>().is_ok();
                let (ip, hostname) = if is_ip {
                    (address.clone(), String::new())
                } else {
                    (String::new(), address.clone())
                };
                Outside { ip, hostname }
            });
            return Some(places.collect());
        }
        let service = Some(&self.options.publish_service).filter(|service| !service.is_empty())?;
        published::as_nginx(self.objects, service)
            .map_err(|problem| draft.problems.push(format!("publishService: {problem}")))
            .ok()?
    }

    /// Adds the service for what no rule takes.
    fn default_backend(&self, draft: &mut Draft) {
        let service = self.options.default_backend_service.as_str();
        if service.is_empty() {
            return;
        }
        let made =
            service.split_once('/').ok_or_else(|| format!("`{service}`: write `NAMESPACE/NAME`"));
        let made = made.and_then(|(namespace, name)| self.first_port(namespace, name));
        match made {
            Ok(found) => {
                let balancer = json!({"loadBalancer": {"servers": found.servers("http")}});
                draft.put(SERVICES, DEFAULT_BACKEND, balancer);
                let router = |entry_points: &[String], tls| {
                    object([
                        ("entryPoints", entry_points.into()),
                        ("rule", r#"PathPrefix("/")"#.into()),
                        ("priority", LAST.into()),
                        ("service", DEFAULT_BACKEND.into()),
                        ("tls", tls),
                    ])
                };
                if !self.options.disable_non_tls_routers {
                    draft.put(ROUTERS, DEFAULT_BACKEND, router(&self.plain, Value::Null));
                }
                draft.put(ROUTERS, "default-backend-tls", router(&self.secure, json!({})));
            }
            Err(problem) => draft.problems.push(format!("defaultBackendService: {problem}")),
        }
    }

    /// The servers of the first port of a service.
    fn first_port(&self, namespace: &str, name: &str) -> Result<Found, String> {
        let service = self.backends.service(namespace, name)?;
        let port = service.spec.ports.first().map_or(0, |port| port.port);
        self.backends.find(namespace, name, &PortRef::Number(port), Wish::default())
    }

    fn ingress(&self, ingress: &Object<Ingress>, draft: &mut Draft) {
        let (namespace, name) = (&ingress.meta.namespace, &ingress.meta.name);
        let annotations = Annotations(&ingress.meta.annotations);
        if let Err(problem) = annotations.check() {
            draft.problem("Ingress", namespace, name, problem);
        }
        let start = self.start(ingress);
        for problem in annotations.passed_over() {
            draft.problem("Ingress", namespace, name, problem);
        }
        for tls in ingress.spec.tls.iter().filter(|tls| !tls.secret_name.is_empty()) {
            if let Err(problem) =
                draft.certificate_of(self.objects, namespace, &tls.secret_name, &[])
            {
                draft.problem("Ingress", namespace, name, problem);
            }
        }
        if let Some(backend) = &ingress.spec.default_backend {
            self.rest(ingress, backend, draft);
        }
        for (number, rule) in ingress.spec.rules.iter().enumerate() {
            for (at, path) in rule.http.paths.iter().enumerate() {
                let key = format!("{start}-rule-{number}-path-{at}");
                let service = path.backend.service.as_ref();
                let service = service.map(|one| format!("-{}-{}", one.name, one.port.wanted()));
                let service = format!("{start}{}", service.unwrap_or_default());
                let location = Location { ingress, rule, path, key: &key, service: &service };
                self.add_location(location, draft);
            }
        }
    }

    /// What the names of all that is made of an ingress start with.
    fn start(&self, ingress: &Object<Ingress>) -> String {
        let (namespace, name) = (&ingress.meta.namespace, &ingress.meta.name);
        let bearer = Bearer::of("Ingress", &ingress.meta);
        let start = format!("{namespace}-{name}");
        self.names.of(ROUTERS, bearer, start, &format!("{namespace}_{name}"))
    }

    /// What the rules of an ingress leave of their hosts; without rules, what all leave.
    fn rest(&self, ingress: &Object<Ingress>, backend: &Backend, draft: &mut Draft) {
        let (namespace, name) = (&ingress.meta.namespace, &ingress.meta.name);
        let path = HttpPath { backend: backend.clone(), ..HttpPath::default() };
        let hosts: BTreeSet<&str> =
            ingress.spec.rules.iter().map(|rule| rule.host.as_str()).collect();
        if hosts.is_empty() {
            if draft.has(ROUTERS, DEFAULT_BACKEND) {
                let problem = "its default backend is not used: there is one already";
                return draft.problem("Ingress", namespace, name, problem);
            }
            let location = Location {
                ingress,
                rule: &IngressRule::default(),
                path: &path,
                key: DEFAULT_BACKEND,
                service: DEFAULT_BACKEND,
            };
            return self.add_location(location, draft);
        }
        let service = format!("{}-default-backend", self.start(ingress));
        for (number, host) in hosts.into_iter().enumerate() {
            let rule = IngressRule { host: host.to_owned(), ..IngressRule::default() };
            let key = if number == 0 { service.clone() } else { format!("{service}-{number}") };
            let location =
                Location { ingress, rule: &rule, path: &path, key: &key, service: &service };
            self.add_location(location, draft);
        }
    }

    /// Adds all that a path becomes, and reports what is wrong with it.
    fn add_location(&self, location: Location<'_>, draft: &mut Draft) {
        let Location { ingress, rule, path, .. } = location;
        let annotations = Annotations(&ingress.meta.annotations);
        let place = Place {
            options: self.options,
            objects: self.objects,
            annotations,
            namespace: &ingress.meta.namespace,
            name: &ingress.meta.name,
            host: &rule.host,
            path: &path.path,
            backend: &path.backend,
        };
        if annotations.check().is_err() {
            return self.refuse(&place, location, draft);
        }
        let passed = if annotations.is_true("ssl-passthrough") {
            self.passthrough(&place, ingress, rule, draft)
        } else {
            Ok(())
        };
        let made = self.add_routers(&place, location, draft);
        if made.is_err() {
            self.refuse(&place, location, draft);
        }
        for problem in [passed.err(), made.err()].into_iter().flatten() {
            let problem = format!("`{}{}`: {problem}", rule.host, path.path);
            draft.problem("Ingress", &ingress.meta.namespace, &ingress.meta.name, problem);
        }
    }

    /// A path that cannot be served as its ingress wants it answers 503, and leaves its requests to no other.
    fn refuse(&self, place: &Place<'_>, location: Location<'_>, draft: &mut Draft) {
        let Location { rule, path, key, service, .. } = location;
        let Ok(text) = self.rule(place.annotations, &rule.host, path) else { return };
        let nobody = json!({"loadBalancer": {"servers": []}});
        let service = draft.share(SERVICES, service.to_owned(), nobody);
        let alike = Alike {
            middlewares: Vec::new(),
            to_tls: false,
            tls: json!({}),
            observability: Value::Null,
            priority: (key == DEFAULT_BACKEND).then_some(LAST),
            passes_tls_on: place.annotations.is_true("ssl-passthrough"),
        };
        self.router(&alike, Router { name: key, rule: &text, service: &service }, draft);
    }

    /// TLS of a host goes to the servers of its path `/` as it comes. Requests without TLS have routers like others.
    fn passthrough(
        &self,
        place: &Place<'_>,
        ingress: &Object<Ingress>,
        rule: &IngressRule,
        draft: &mut Draft,
    ) -> Result<(), String> {
        let is_root = |path: &str| matches!(path, "" | "/");
        if rule.host.is_empty() {
            return Err("annotation `ssl-passthrough` needs a host".to_owned());
        }
        if !is_root(place.path) {
            if rule.http.paths.iter().any(|path| is_root(&path.path)) {
                return Ok(());
            }
            return Err("annotation `ssl-passthrough` needs the path `/`".to_owned());
        }
        let found = self.servers(place, place.backend)?;
        let servers = found.addresses.iter().map(|address| json!({"address": address}));
        let balancer = json!({"loadBalancer": {"servers": servers.collect::<Value>()}});
        let host = normalized(&rule.host);
        let bearer = Bearer::of("Ingress", &ingress.meta).part(&rule.host);
        let key = format!("{}-{}-{host}", place.namespace, place.name);
        let safe = format!("{}_{}_{host}", place.namespace, place.name);
        let key = self.names.of(TCP_ROUTERS, bearer, key, &safe);
        draft.put(TCP_SERVICES, key.clone(), balancer);
        let router = object([
            ("entryPoints", self.secure.clone().into()),
            ("rule", format!("HostSNI({})", quoted(&rule.host)).into()),
            ("service", key.as_str().into()),
            ("tls", json!({"passthrough": true})),
        ]);
        draft.put(TCP_ROUTERS, key, router);
        Ok(())
    }

    pub(super) fn servers(&self, place: &Place<'_>, backend: &Backend) -> Result<Found, String> {
        let wanted = backend.service.as_ref();
        let wanted = wanted.ok_or("names no service; other resources cannot be backends")?;
        let native = place.annotations.is_true("service-upstream").then_some(true);
        let wish = Wish { native, ..Wish::default() };
        let port = wanted.port.wanted();
        let mut found = self.backends.find(place.namespace, &wanted.name, &port, wish)?;
        // Names outside of the cluster are asked at the target port, as in nginx.
        if let (true, PortRef::Number(port @ 1..)) = (found.external, &found.port.target_port) {
            for address in &mut found.addresses {
                let host = address.rsplit_once(':').map_or("", |(host, _port)| host);
                *address = format!("{host}:{port}");
            }
        }
        Ok(found)
    }

    /// The servers of a path. Where there are none, those of the annotation `default-backend`.
    fn servers_or_default(&self, place: &Place<'_>, backend: &Backend) -> Result<Found, String> {
        let found = self.servers(place, backend)?;
        match place.annotations.text("default-backend") {
            Some(text) if found.addresses.is_empty() => {
                let (namespace, service) = reference(place, "default-backend", text)?;
                self.first_port(namespace, service)
            }
            _ => Ok(found),
        }
    }

    /// Adds a service, and returns its name.
    pub(super) fn service(
        &self,
        place: &Place<'_>,
        backend: &Backend,
        name: String,
        draft: &mut Draft,
    ) -> Result<String, String> {
        let scheme = place.annotations.scheme().unwrap_or("http");
        // As nginx does: without its service, a path answers 503, and not what another path has.
        let found = self.servers_or_default(place, backend).map(|found| found.servers(scheme));
        let servers = found.unwrap_or_else(|problem| {
            draft.problems.push(format!("`{name}` returns 503: {problem}"));
            json!([])
        });
        let transport = format!("{}-{}", place.namespace, place.name);
        let transport = draft.share(TRANSPORTS, transport, transports::transport(place, scheme)?);
        let mut balancer = transports::balancing(place);
        balancer["servers"] = servers;
        balancer["serversTransport"] = transport.into();
        Ok(draft.share(SERVICES, name, json!({"loadBalancer": balancer})))
    }

    fn add_routers(
        &self,
        place: &Place<'_>,
        location: Location<'_>,
        draft: &mut Draft,
    ) -> Result<(), String> {
        let Location { ingress, rule, path, key, service } = location;
        let annotations = place.annotations;
        let text = self.rule(annotations, &rule.host, path)?;
        let mut made: Vec<Named> = self.error_pages(place, key, draft)?.into_iter().collect();
        let mut tls = json!({});
        let mut authorities = String::new();
        if let Some(((namespace, name), kind, options)) = transports::client_auth(place)? {
            // It is the same wherever the same is asked for: routers of one host should name the same options.
            let secret = Bearer::find::<Secret>(self.objects, namespace, name);
            let safe = format!("{namespace}_{name}");
            authorities = self.names.of(TLS_OPTIONS, secret, format!("{namespace}-{name}"), &safe);
            let name = format!("{authorities}-{kind}");
            draft.put(TLS_OPTIONS, name.clone(), options);
            tls["options"] = name.into();
        }
        made.extend(middlewares::all(place, &authorities)?);
        let main = self.service(place, &path.backend, service.to_owned(), draft)?;
        let split = self.split(place, &spot(ingress, rule, path), &main, draft);
        let to_tls = annotations.is_true("force-ssl-redirect")
            || (!ingress.spec.tls.is_empty() && annotations.text("ssl-redirect") != Some("false"));
        let log = annotations.text("enable-access-log").map(|value| value != "false");
        let alike = Alike {
            middlewares: made,
            to_tls,
            tls,
            observability: object([
                ("accessLogs", log.into()),
                ("metadata", metadata(ingress, &path.backend)),
            ]),
            priority: (key == DEFAULT_BACKEND).then_some(LAST),
            passes_tls_on: annotations.is_true("ssl-passthrough"),
        };
        match &split {
            None => self.router(&alike, Router { name: key, rule: &text, service: &main }, draft),
            Some(split) => {
                self.router(
                    &alike,
                    Router { name: key, rule: &text, service: &split.shared },
                    draft,
                );
                for (name, condition, service) in &split.chosen {
                    let rule = format!("({text}) && ({condition})");
                    let name = format!("{key}-{name}");
                    self.router(&alike, Router { name: &name, rule: &rule, service }, draft);
                }
            }
        }
        self.add_www_redirect(place, &main, key, draft);
        Ok(())
    }

    /// Adds a router without and one with TLS. As in Traefik, each has its own middlewares.
    fn router(&self, alike: &Alike, router: Router<'_>, draft: &mut Draft) {
        let Router { name, rule, service } = router;
        // Whoever comes by a proxy that has ended TLS is not sent away, and has to pass the others, too.
        let options = json!({"redirectScheme": {"scheme": "https", "statusCode": 308}});
        let to_tls = [("redirect-scheme", options)];
        let to_tls = if alike.to_tls { &to_tls[..] } else { &[] };
        for (is_wanted, name, entry_points, tls, first) in [
            (
                !self.options.disable_non_tls_routers,
                name.to_owned(),
                &self.plain,
                Value::Null,
                to_tls,
            ),
            (!alike.passes_tls_on, format!("{name}-tls"), &self.secure, alike.tls.clone(), &[]),
        ] {
            if !is_wanted {
                continue;
            }
            let mut names = Vec::new();
            for (kind, options) in first.iter().chain(&alike.middlewares) {
                let middleware = format!("{name}-{kind}");
                draft.put(MIDDLEWARES, middleware.clone(), options.clone());
                names.push(middleware);
            }
            let router = object([
                ("entryPoints", entry_points.clone().into()),
                ("rule", rule.into()),
                ("priority", alike.priority.into()),
                ("middlewares", names.into()),
                ("service", service.into()),
                ("observability", alike.observability.clone()),
                ("tls", tls),
            ]);
            draft.put(ROUTERS, name, router);
        }
    }

    /// Sends those who ask for the host with `www.` to the one without, or the other way round.
    fn add_www_redirect(&self, place: &Place<'_>, service: &str, key: &str, draft: &mut Draft) {
        let Place { annotations, host, .. } = *place;
        let other = host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
        let wanted = annotations.is_true("from-to-www-redirect")
            && !host.is_empty()
            && !host.starts_with('*');
        if !wanted || self.hosts.contains(other.as_str()) {
            return;
        }
        for (key, entry_points, tls) in [
            (key.to_owned(), &self.plain, Value::Null),
            (format!("{key}-tls"), &self.secure, json!({})),
        ] {
            if tls.is_null() && self.options.disable_non_tls_routers {
                continue;
            }
            let name = format!("{key}-from-to-www-redirect");
            let options = json!({"requestRedirect": {"hostname": host, "statusCode": 308}});
            draft.put(MIDDLEWARES, name.clone(), options);
            let router = object([
                ("entryPoints", entry_points.clone().into()),
                ("rule", format!("Host({})", quoted(&other)).into()),
                ("middlewares", vec![name.clone()].into()),
                ("service", service.into()),
                ("tls", tls),
            ]);
            draft.put(ROUTERS, name, router);
        }
    }

    fn rule(
        &self,
        annotations: Annotations<'_>,
        host: &str,
        path: &HttpPath,
    ) -> Result<String, String> {
        let text = path.path.as_str();
        let regex = self.expressions.contains(host);
        let strict = self.options.strict_validate_path_type
            && matches!(path.path_type.as_str(), "Exact" | "Prefix");
        let usual = |letter: char| letter.is_ascii_alphanumeric() || "/-_.".contains(letter);
        if strict && !text.chars().all(usual) {
            return Err(format!(
                "a path of the type {} has only letters, digits and `/-_.`: use ImplementationSpecific",
                path.path_type
            ));
        }
        let path = match path.path_type.as_str() {
            "Exact" => format!("Path({})", quoted(text)),
            _ if regex && !text.is_empty() => {
                format!("PathRegexp({})", quoted(&format!("(?i)^{text}")))
            }
            _ if matches!(text, "" | "/") => r#"PathPrefix("/")"#.to_owned(),
            _ => {
                let text = text.strip_suffix('/').unwrap_or(text);
                let (exact, below) = (quoted(text), quoted(&format!("{text}/")));
                format!("(Path({exact}) || PathPrefix({below}))")
            }
        };
        if host.is_empty() {
            return Ok(path);
        }
        // A host that an ingress has rules for is nobody's alias.
        let mut more = annotations.list("server-alias").unwrap_or_default();
        more.retain(|alias| !self.hosts.contains(alias.to_lowercase().as_str()));
        let hosts = std::iter::once(host).chain(more.iter().map(String::as_str));
        let hosts: Vec<String> = hosts.map(|host| format!("Host({})", quoted(host))).collect();
        let hosts = match hosts.as_slice() {
            [host] => host.clone(),
            hosts => format!("({})", hosts.join(" || ")),
        };
        // Shorter than all with a path, so that it comes behind them.
        Ok(if text.is_empty() { hosts } else { format!("{hosts} && {path}") })
    }

    /// Pages of another service in the place of errors.
    fn error_pages(
        &self,
        place: &Place<'_>,
        key: &str,
        draft: &mut Draft,
    ) -> Result<Option<Named>, String> {
        let own = place.annotations.list("custom-http-errors");
        let general = || self.options.custom_http_errors.iter().map(ToString::to_string).collect();
        let statuses: Vec<String> = own.unwrap_or_else(general);
        if statuses.is_empty() {
            return Ok(None);
        }
        let service = match place.annotations.text("default-backend") {
            Some(text) => {
                let name = format!("default-backend-{key}");
                let (namespace, service) = reference(place, "default-backend", text)?;
                let found = self.first_port(namespace, service)?;
                let balancer = json!({"loadBalancer": {"servers": found.servers("http")}});
                draft.share(SERVICES, name, balancer)
            }
            None if self.has_default => DEFAULT_BACKEND.to_owned(),
            // Like nginx: without pages, errors stay as they are.
            None => return Ok(None),
        };
        let wanted = place.backend.service.as_ref();
        let told = object([
            ("X-Namespaces", place.namespace.into()),
            ("X-Ingress-Name", place.name.into()),
            ("X-Service-Name", wanted.map(|one| one.name.as_str()).into()),
            ("X-Service-Port", wanted.map(|one| one.port.wanted().to_string()).into()),
        ]);
        let options = json!({"status": statuses, "service": service, "nginxHeaders": told});
        Ok(Some(("custom-http-errors", json!({"errors": options}))))
    }
}

/// A path of a rule of an ingress: a `location` of nginx.
#[derive(Clone, Copy)]
struct Location<'a> {
    ingress: &'a Object<Ingress>,
    rule: &'a IngressRule,
    path: &'a HttpPath,
    /// The name of its router.
    key: &'a str,
    /// The name of its service.
    service: &'a str,
}

/// What the routers of a path differ in.
#[derive(Clone, Copy)]
struct Router<'a> {
    name: &'a str,
    rule: &'a str,
    service: &'a str,
}

/// What the routers of a path have alike.
struct Alike {
    middlewares: Vec<Named>,
    /// Requests without TLS are sent to where there is some.
    to_tls: bool,
    tls: Value,
    observability: Value,
    priority: Option<i64>,
    /// Whoever comes with TLS is the servers' business.
    passes_tls_on: bool,
}
