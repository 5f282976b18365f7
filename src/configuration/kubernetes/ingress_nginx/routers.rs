//! The routers of a site, with priorities that keep nginx's order.
//!
//! A priority is the length of the rule, as for other providers. It is raised only as far as is needed to precede the
//! site's later entries that may match the same request.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::locations::{Action, Entry, Location, Locations, Rank, all_of, matcher};
use super::place::Place;
use super::rewritten::{Child, Rewritten, Written};
use super::routes::{Route, Target};
use super::servers::{Claims, Site};
use super::snippets::{Modifier, Reply, Snippet};
use super::translate::{Context, DEFAULT_BACKEND, LAST};
use crate::draft::{Draft, MIDDLEWARES, ROUTERS, SERVICES, object};
use crate::ingress::metadata;

/// The options that a router without TLS and one with it are made from.
struct Router<'a> {
    name: String,
    rule: String,
    priority: i64,
    tls: &'a Value,
}

impl Context<'_> {
    pub(super) fn add_site(&self, site: &Site<'_>, claims: &mut Claims, draft: &mut Draft) {
        let snippet = self.server_snippet(site);
        let entries = self.entries(site, snippet.as_ref().ok(), draft);
        let mut later: Vec<(&str, i64)> = Vec::new();
        let mut root_priority = None;
        let mut rewritten = Rewritten::default();
        for entry in entries.iter().rev() {
            let place = self.place(site, &entry.location);
            let target = self.target(site, entry);
            let tls = self.client_tls(&place, draft).map(|(tls, _)| tls);
            let routes = match (&entry.action, &snippet, &tls) {
                (Action::Reject(problem), _, _) | (_, Err(problem), _) | (_, _, Err(problem)) => {
                    Err(problem.clone())
                }
                (Action::Reply(reply), _, _) => Ok(vec![Route::reply(reply, &target, draft)]),
                (Action::Rewrite(rewrite), _, _) => Ok(vec![Route::rewrite(rewrite, &place)]),
                (Action::Proxy, Ok(snippet), _) => self.routes(&place, &target, snippet, draft),
            };
            let routes = routes.unwrap_or_else(|problem| {
                place.report_closed(&problem, draft);
                vec![Route::unavailable(&target, draft)]
            });
            let (tls, rule) = (tls.unwrap_or_else(|_| json!({})), site.rule(&entry.matcher));
            let first = self.priority(entry, &rule, &later);
            if entry.matches_all_paths() {
                root_priority = Some(first);
            }
            let reads_request_uri =
                entry.reads_request_uri || routes.iter().any(|it| it.reads_request_uri);
            for (priority, route) in (first..).zip(&routes) {
                let with_conditions = |rule: &str| {
                    all_of([rule].into_iter().chain(route.conditions.iter().map(String::as_str)))
                };
                let rule = with_conditions(&rule) + &claims.exclusions(site, priority);
                let name = format!("{}{}", target.router, route.suffix);
                let router = Router { name, rule, priority, tls: &tls };
                let written = self.add_routers(&place, route, &router, draft);
                if route.service.is_empty() {
                    rewritten.add_parents(&written);
                }
                if entry.rank != Rank::Server {
                    // A condition on `$request_uri` would see the new path here.
                    let rule = if reads_request_uri {
                        entry.matcher.clone()
                    } else {
                        with_conditions(&entry.matcher)
                    };
                    let is_closed = reads_request_uri || route.service.is_empty();
                    let service = (!is_closed).then(|| route.service.clone());
                    rewritten.add_child(Child { rule, priority, service, written });
                }
                later.push((&entry.stem, priority));
            }
        }
        rewritten.write(draft);
        self.add_www_redirect(site, draft);
        claims.add(site, root_priority);
    }

    /// Fails if an unsupported annotation might restrict access to the whole host.
    fn server_snippet(&self, site: &Site<'_>) -> Result<Snippet, String> {
        let source = |name| Some(self.place(site, &Location::root(site.server.source(name)?)));
        let blame = |place: &Place<'_>, problem| {
            format!("Ingress `{}/{}` configures the host: {problem}", place.namespace, place.name)
        };
        if let Some(place) = source("auth-tls-match-cn") {
            place.annotations.check().map_err(|problem| blame(&place, problem))?;
        }
        match source("server-snippet").filter(|_| self.options.allow_snippet_annotations) {
            Some(place) => Snippet::read(&place, "server-snippet").map_err(|it| blame(&place, it)),
            None => Ok(Snippet::default()),
        }
    }

    /// In the order in which nginx tries them.
    fn entries<'s>(
        &self,
        site: &Site<'s>,
        snippet: Option<&Snippet>,
        draft: &mut Draft,
    ) -> Vec<Entry<'s>> {
        let locations = Locations::new(site.server, draft);
        let mut entries = Vec::new();
        if let Some((source, snippet)) = site.server.source("server-snippet").zip(snippet) {
            for (number, step) in snippet.steps.iter().cloned().enumerate() {
                let suffix = format!("-return-{number}");
                entries.push(Entry::of_server(source, suffix, step.condition, step.action));
            }
            entries.extend(locations.of_snippet(source, &snippet.blocks));
            let has_prefix = snippet.blocks.iter().any(|it| it.modifier == Modifier::Prefix);
            if has_prefix && locations.are_regexes {
                let problem = "as in nginx, the host's regular expressions precede a plain `location`: write `location ^~`";
                self.place(site, &Location::root(source)).warn("server-snippet", problem);
            }
        }
        if let Some(source) = site.server.source("app-root") {
            let place = self.place(site, &Location::root(source));
            match place.annotations.text("app-root").map(|root| place.template(root)) {
                Some(Ok(root)) => {
                    let reply = Reply::redirect(302, format!("$scheme://${{http_host}}{root}"));
                    let root = matcher("Path", "/");
                    entries.push(Entry::of_server(
                        source,
                        "-app-root".to_owned(),
                        root,
                        Action::Reply(reply),
                    ));
                }
                Some(Err(error)) => place.warn("app-root", format!("it is ignored: {error}")),
                None => {}
            }
        }
        entries.extend(locations.entries(self.options.strict_validate_path_type, draft));
        entries.sort_by_key(|entry| entry.rank);
        entries
    }

    /// `later` has the stems and priorities of the entries that nginx tries after this one.
    fn priority(&self, entry: &Entry<'_>, rule: &str, later: &[(&str, i64)]) -> i64 {
        let natural = if entry.location.ingress.spec.rules.is_empty() {
            LAST + i64::from(self.has_default)
        } else {
            i64::try_from(rule.len()).unwrap_or_default()
        };
        let own = entry.stem.as_str();
        let rivals =
            later.iter().filter(|(stem, _)| own.starts_with(stem) || stem.starts_with(own));
        rivals.map(|(_, priority)| priority + 1).fold(natural, i64::max)
    }

    /// Paths and default backends have Traefik's names.
    fn target<'s>(&self, site: &Site<'_>, entry: &Entry<'s>) -> Target<'s> {
        let location = entry.location;
        let (start, rules) = (self.start(location.ingress), &location.ingress.spec.rules);
        let (router, service) = match location.position {
            Some([rule, path]) => {
                let service = location.backend.and_then(|backend| backend.service.as_ref());
                let service = service.map(|it| format!("-{}-{}", it.name, it.port.wanted()));
                (format!("{start}-rule-{rule}-path-{path}"), start + &service.unwrap_or_default())
            }
            None if rules.is_empty() && !self.has_default => {
                (DEFAULT_BACKEND.to_owned(), DEFAULT_BACKEND.to_owned())
            }
            None => {
                let kind = if entry.suffix.is_empty() { DEFAULT_BACKEND } else { "server" };
                let hosts = rules.iter().map(|rule| rule.host.as_str());
                let before: BTreeSet<&str> = hosts.filter(|it| *it < site.server.host).collect();
                let service = format!("{start}-{kind}");
                match before.len() {
                    0 => (service.clone(), service),
                    number => (format!("{service}-{number}"), service),
                }
            }
        };
        Target { location, router: format!("{router}{}{}", site.suffix, entry.suffix), service }
    }

    /// As in Traefik, each of the two routers has its own middlewares.
    fn add_routers(
        &self,
        place: &Place<'_>,
        route: &Route,
        router: &Router<'_>,
        draft: &mut Draft,
    ) -> Vec<Written> {
        let annotations = place.annotations;
        let observability = object([
            ("accessLogs", annotations.flag("enable-access-log").into()),
            ("tracing", annotations.flag("enable-opentelemetry").into()),
            ("metadata", metadata(place.ingress, place.backend)),
        ]);
        // A client behind a proxy that has terminated TLS is not redirected, so the other middlewares must follow.
        let options = json!({"redirectScheme": {"scheme": "https", "statusCode": 308}});
        let to_tls = ("redirect-scheme", options);
        let mut written = Vec::new();
        for (suffix, entry_points, tls) in self.sides(router.tls) {
            if !tls.is_null() && annotations.is_true("ssl-passthrough") {
                continue;
            }
            let name = format!("{}{suffix}", router.name);
            let first = (route.redirects_to_tls && tls.is_null()).then_some(&to_tls);
            let mut names = Vec::new();
            for (kind, options) in first.into_iter().chain(&route.middlewares) {
                let middleware = format!("{name}-{kind}");
                draft.put(MIDDLEWARES, middleware.clone(), options.clone());
                names.push(middleware);
            }
            let options = object([
                ("entryPoints", entry_points),
                ("rule", router.rule.as_str().into()),
                ("priority", router.priority.into()),
                ("middlewares", names.clone().into()),
                ("service", route.service.as_str().into()),
                ("observability", observability.clone()),
                ("tls", tls.clone()),
            ]);
            draft.put(ROUTERS, name.clone(), options);
            written.push(Written { name, middlewares: names, tls });
        }
        written
    }

    fn add_www_redirect(&self, site: &Site<'_>, draft: &mut Draft) {
        let host = site.server.host;
        let Some((other, source)) =
            site.redirected.as_ref().zip(site.server.source("from-to-www-redirect"))
        else {
            return;
        };
        let number = source.spec.rules.iter().position(|rule| rule.host == host);
        let key = format!("{}-rule-{}-path-0", self.start(source), number.unwrap_or_default());
        let unused = json!({"respond": {"status": 404}});
        let service = draft.share(SERVICES, format!("{key}-from-to-www-redirect"), unused);
        for (suffix, entry_points, tls) in self.sides(&json!({})) {
            let name = format!("{key}{suffix}-from-to-www-redirect");
            let options = json!({"requestRedirect": {"hostname": host, "statusCode": 308}});
            draft.put(MIDDLEWARES, name.clone(), options);
            let router = object([
                ("entryPoints", entry_points),
                ("rule", matcher("Host", other).into()),
                ("middlewares", vec![name.clone()].into()),
                ("service", service.as_str().into()),
                ("tls", tls),
            ]);
            draft.put(ROUTERS, name, router);
        }
    }

    /// The end of the name, the entry points and the `tls` of the router without TLS, if there is one, and of that with it.
    pub(super) fn sides(&self, tls: &Value) -> Vec<(&'static str, Value, Value)> {
        let mut sides = vec![("-tls", json!(self.secure), tls.clone())];
        if !self.options.disable_non_tls_routers {
            sides.push(("", json!(self.plain), Value::Null));
        }
        sides
    }
}
