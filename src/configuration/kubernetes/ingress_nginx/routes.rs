//! The ways that a request can take through one location: past its guards to the upstream or a canary, or to a reply.

use serde_json::{Value, json};

use super::guards::Guards;
use super::locations::{Action, Location};
use super::middlewares::{self, Named};
use super::place::Place;
use super::snippets::{Flag, Reply, Rewrite, Snippet, Step};
use super::translate::Context;
use super::{bodies, transports};
use crate::core::Secret;
use crate::draft::{Draft, SERVICES, TLS_OPTIONS};
use crate::names::Bearer;

/// Becomes a router without TLS and one with it.
#[derive(Default)]
pub(super) struct Route {
    /// Distinguishes it from the location's other routes.
    pub(super) suffix: String,
    /// Matchers in addition to the location's. Empty ones are skipped.
    pub(super) conditions: Vec<String>,
    pub(super) middlewares: Vec<Named>,
    /// Empty after a `rewrite` whose result selects the location.
    pub(super) service: String,
    pub(super) redirects_to_tls: bool,
    /// See [`Step::reads_request_uri`].
    pub(super) reads_request_uri: bool,
}

/// A location, with the names of its router and service.
pub(super) struct Target<'a> {
    pub(super) location: Location<'a>,
    pub(super) router: String,
    pub(super) service: String,
}

impl Route {
    pub(super) fn reply(reply: &Reply, target: &Target<'_>, draft: &mut Draft) -> Self {
        let Reply { status, body, headers, rewrite } = reply;
        let respond = json!({"respond": {"status": status, "body": body}});
        let service = draft.share(SERVICES, format!("{}-{status}", target.router), respond);
        let headers = middlewares::with_variables("headers", "customResponseHeaders", headers);
        let middlewares = headers.into_iter().chain(rewrite.as_ref().map(Rewrite::middleware));
        Self { service, middlewares: middlewares.collect(), ..Self::default() }
    }

    /// As in nginx, the guards are those of the location that the new path selects.
    pub(super) fn rewrite(rewrite: &Rewrite, place: &Place<'_>) -> Self {
        let middlewares = vec![rewrite.middleware()];
        Self { middlewares, redirects_to_tls: redirects_to_tls(place), ..Self::default() }
    }

    /// Returns 503, so that no broader location takes the requests.
    pub(super) fn unavailable(target: &Target<'_>, draft: &mut Draft) -> Self {
        let empty = json!({"loadBalancer": {"servers": []}});
        Self { service: draft.share(SERVICES, target.service.clone(), empty), ..Self::default() }
    }
}

impl Context<'_> {
    /// A later route takes precedence. `server` is the host's `server-snippet`.
    pub(super) fn routes(
        &self,
        place: &Place<'_>,
        target: &Target<'_>,
        server: &Snippet,
        draft: &mut Draft,
    ) -> Result<Vec<Route>, String> {
        place.annotations.check()?;
        check_host_annotations(place)?;
        let own = Snippet::read(place, "configuration-snippet")?;
        let guards = Guards::new(place, server, &own)?;
        let mut before: Vec<Named> =
            self.error_pages(place, &target.router, draft).into_iter().collect();
        before.extend(middlewares::before_guards(place, server, &own));
        before.extend(self.client_tls(place, draft)?.1);
        // This can fail, and a closed location must not leave its service behind.
        middlewares::after_guards(place, server, &own, None)?;
        let upstreams = if let Some(backend) = target.location.backend {
            let name = target.service.clone() + &transports::service_suffix(place);
            let main = self.service(place, backend, name, draft)?;
            self.add_passthrough(place, draft);
            self.upstreams(place, &target.location, main, draft)
        } else {
            vec![Route::reply(&Reply::new(404), target, draft)]
        };
        let exempt = guards.exempt.map(|(clients, guards)| ("-allowed", clients, guards));
        let ways: Vec<_> =
            [("", String::new(), guards.middlewares)].into_iter().chain(exempt).collect();
        let proxied = |rewrite: Option<&Rewrite>| -> Result<Vec<Route>, String> {
            let after = middlewares::after_guards(place, server, &own, rewrite)?;
            let mut routes = Vec::new();
            for (suffix, clients, guards) in &ways {
                routes.extend(upstreams.iter().map(|upstream| Route {
                    suffix: format!("{}{suffix}", upstream.suffix),
                    conditions: upstream.conditions.iter().chain([clients]).cloned().collect(),
                    middlewares: before.iter().chain(guards).chain(&after).cloned().collect(),
                    service: upstream.service.clone(),
                    redirects_to_tls: redirects_to_tls(place),
                    reads_request_uri: false,
                }));
            }
            Ok(routes)
        };
        let mut routes = proxied(None)?;
        let too_large = bodies::too_large(place).map(|it| Step::reply(it, Reply::new(413)));
        for (number, step) in own.steps.iter().rev().chain(&too_large).enumerate() {
            let made = match &step.action {
                Action::Proxy => proxied(None)?,
                Action::Reply(reply) => vec![Route::reply(reply, target, draft)],
                Action::Rewrite(rewrite) if rewrite.flag == Flag::Break => proxied(Some(rewrite))?,
                Action::Rewrite(rewrite) => vec![Route::rewrite(rewrite, place)],
                Action::Reject(problem) => {
                    place.report_closed(problem, draft);
                    vec![Route::reply(&Reply::new(503), target, draft)]
                }
            };
            routes.extend(made.into_iter().map(|mut route| {
                route.suffix = format!("-return-{number}{}", route.suffix);
                route.conditions.push(step.condition.clone());
                Route { reads_request_uri: step.reads_request_uri, ..route }
            }));
        }
        Ok(routes)
    }

    /// The `tls` of the routers, and the middleware that reports the client's certificate. An Ingress without
    /// `auth-tls-secret` has that of its host.
    pub(super) fn client_tls(
        &self,
        place: &Place<'_>,
        draft: &mut Draft,
    ) -> Result<(Value, Vec<Named>), String> {
        let has_own = place.annotations.text("auth-tls-secret").is_some();
        let source = place.site.server.source("auth-tls-secret").filter(|_| !has_own);
        let place = &source.map_or(*place, |source| place.with(source));
        let Some(((namespace, name), kind, options)) = transports::client_auth(place)? else {
            return Ok((json!({}), middlewares::certificate(place, "")));
        };
        // The name depends only on the content, because the routers of a host must name the same options.
        let secret = Bearer::find::<Secret>(self.objects, namespace, name);
        let safe = format!("{namespace}_{name}");
        let authorities = self.names.of(TLS_OPTIONS, secret, format!("{namespace}-{name}"), &safe);
        let name = format!("{authorities}-{kind}");
        draft.put(TLS_OPTIONS, name.clone(), options);
        Ok((json!({"options": name}), middlewares::certificate(place, &authorities)))
    }
}

/// Reports the host-wide annotations that have no effect.
fn check_host_annotations(place: &Place<'_>) -> Result<(), String> {
    const REASON: &str = "a host has only that of its oldest Ingress with rules";
    let is_overridden = |name| {
        let own = place.annotations.written(name);
        let source = place.site.server.source(name);
        own.is_some() && own != source.and_then(|it| place.with(it).annotations.written(name))
    };
    for name in ["app-root", "server-alias"] {
        if is_overridden(name) {
            place.warn(name, format!("it is ignored: {REASON}"));
        }
    }
    if !place.options.allow_snippet_annotations {
        Snippet::read(place, "server-snippet")?;
    } else if is_overridden("server-snippet") {
        Snippet::skip(place, "server-snippet", REASON)?;
    }
    Ok(())
}

fn redirects_to_tls(place: &Place<'_>) -> bool {
    let has_tls = place.site.server.has_tls || !place.ingress.spec.tls.is_empty();
    let by_default = has_tls && place.annotations.flag("ssl-redirect") != Some(false);
    (by_default || place.annotations.is_true("force-ssl-redirect")) && !place.is_acme_challenge()
}
